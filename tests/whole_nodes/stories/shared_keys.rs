//! Scripts whose keys the clients of all nodes share. Simulated time counts round trips, syncs and timers, and no
//! processor time.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_lab::harness::Cluster;
use serde_json::json;
use tokio::time::Instant;

use super::sites::two_sites;
use super::{RedisTalk, in_parallel, numbered, start, within};
use crate::network::network;
use crate::seeds::for_seeds;
use crate::world::World;

const SCRIPTS: usize = 120;

async fn start_nearby(world: &Rc<World>) -> Cluster {
    network(|it| it.delay = Duration::from_micros(100));
    network(|it| it.jitter = Duration::from_micros(100));
    start(world, 3, "").await
}

/// The scripts a second of so many clients, which are spread over the nodes. `script` gets the number of the call.
/// Each script must return a number that no other has returned.
async fn rate(cluster: &Cluster, clients: usize, script: impl Fn(usize) -> String) -> f64 {
    let nodes = cluster.all_nodes().iter().cycle().take(clients);
    let clients = join_all(nodes.map(RedisTalk::to)).await;
    let sent = Cell::new(0);
    let began = Instant::now();
    let run = async |mut client: RedisTalk| {
        let mut replies = Vec::new();
        while sent.get() < SCRIPTS {
            replies.push(client.number(&script(sent.replace(sent.get() + 1))).await);
        }
        replies
    };
    let replies = join_all(clients.into_iter().map(run)).await.concat();
    assert_eq!(BTreeSet::from_iter(replies).len(), SCRIPTS);
    f64::from(u32::try_from(SCRIPTS).unwrap()) / began.elapsed().as_secs_f64()
}

/// In the first load the keys that only some scripts share sort before those that all share.
#[test]
fn six_clients_on_shared_keys_are_faster_than_one() {
    const COUNT: &str = "EVAL \"for n = 3, #KEYS do redis.call('get', KEYS[n]) end \
        redis.call('incr', KEYS[1]) return redis.call('incr', KEYS[2])\"";
    for_seeds(1..=2, |world| async move {
        let cluster = start_nearby(&world).await;
        let pairs = |_| {
            let own = fastrand::u8(..4);
            format!("{COUNT} 4 key:{own}:count team:count key:{own}:window team:window")
        };
        let eight = |_| format!("{COUNT} 8 a b c d e f g h");
        let ratios = [
            rate(&cluster, 6, pairs).await / rate(&cluster, 1, pairs).await,
            rate(&cluster, 6, eight).await / rate(&cluster, 1, eight).await,
        ];
        assert!(ratios.iter().all(|it| *it > 1.3), "{ratios:?}");
    });
}

/// The undeclared key is named by the shared count, so each script of a round needs the effects of the earlier ones.
#[test]
fn p18_scripts_with_an_undeclared_key_share_their_rounds() {
    const ADD: &str = "EVAL \"local n = redis.call('incr', KEYS[1]) \
        redis.call('incr', KEYS[2] or 'job:' .. n) return n\"";
    for_seeds(1..=2, |world| async move {
        let cluster = start_nearby(&world).await;
        let declared = rate(&cluster, 12, |n| format!("{ADD} 2 stock buyer:{n}")).await;
        let undeclared = rate(&cluster, 12, |_| format!("{ADD} 1 id")).await;
        assert!(undeclared > 0.7 * declared, "{undeclared} of {declared}");
        let jobs = numbered(SCRIPTS, |n| format!("job:{}", n + 1));
        let mut client = RedisTalk::to(&cluster.all_nodes()[0]).await;
        assert_eq!(
            client.strings(&format!("MGET {jobs}")).await,
            ["1"; SCRIPTS]
        );
    });
}

/// Only its home can run the script atomically, so the calls must go there although the home has declined earlier ones.
#[test]
fn p18_a_script_on_one_key_of_a_distant_home_is_atomic_after_it_has_used_other_keys() {
    const COUNT: &str = "EVAL \"if ARGV[1] then redis.call('get', ARGV[1]) end \
        return redis.call('set', KEYS[1], redis.call('get', KEYS[1]) + 1) and 1\" 1 home:count";
    for_seeds(1..=1, |world| async move {
        let [eu, us] = two_sites(&world, 1).await;
        for site in [&eu, &us] {
            site.change("home", json!({"prefix": "redis/0/home:", "site": "eu"}))
                .await;
        }
        within(10, "the home opens", async || {
            us.say("INCRBY home:count 0").await == ":0|"
        })
        .await;
        for _ in 0..8 {
            assert_eq!(us.say(&format!("{COUNT} other")).await, ":1|");
        }
        in_parallel(&us.cluster, async |_, mut client| {
            client.number(COUNT).await
        })
        .await;
        assert_eq!(us.say("INCRBY home:count 0").await, ":14|");
    });
}

/// The commits of the other scripts keep all places taken, so a script seldom finds twenty free ones. A script that
/// needs them all waits until the load ends.
#[test]
fn scripts_on_many_keys_get_their_locks_on_a_node_at_its_limit_of_requests() {
    const SCRIPT: &str = "EVAL \"for n = 1, #KEYS do redis.call('incr', KEYS[n]) end return 1\" 20";
    for_seeds(1..=2, |world| async move {
        let cluster = start(&world, 3, "--max-in-flight 16").await;
        network(|it| it.delay = Duration::from_millis(2));
        let (until, longest) = (
            Instant::now() + Duration::from_secs(8),
            Cell::new(Duration::ZERO),
        );
        let count = async |client: usize| {
            let mut talk = RedisTalk::to(&cluster.all_nodes()[0]).await;
            let keys = numbered(20, |n| format!("{client}:{n}"));
            while Instant::now() < until {
                let began = Instant::now();
                assert_eq!(talk.number(&format!("{SCRIPT} {keys}")).await, 1);
                longest.update(|it| it.max(began.elapsed()));
            }
        };
        join_all((0..12).map(count)).await;
        println!("the longest script took {:?}", longest.get());
        assert!(longest.get() < Duration::from_secs(7));
    });
}
