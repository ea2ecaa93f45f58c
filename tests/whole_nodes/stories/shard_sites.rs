//! Keys on the shard that sites share.

use std::rc::Rc;
use std::time::Duration;

use quorate_lab::harness::simulator::Simulator;
use quorate_lab::harness::sites::{link, until_linked};
use quorate_lab::harness::treatment::Treatment;
use quorate_lab::verify::SHARD_PREFIX;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::shard::lines_with;
use super::shard_http::HttpTalk;
use super::sites::{StorySite, unlinked_sites};
use super::tracking::TrackingTalk;
use super::{RedisTalk, numbered, set_rule, within};
use crate::scheduler::up_to;
use crate::seeds::{SeedOutcome, by_tier, for_seeds};
use crate::workloads::{self, ask};
use crate::world::World;

const SECOND: Duration = Duration::from_secs(1);
const ALL: &str = "redis/0/";

/// Sites that share a prefix, whose home is the first one.
async fn linked<const SITES: usize>(
    world: &Rc<World>,
    nodes: u16,
    prefix: &str,
) -> [StorySite; SITES] {
    with_home(world, nodes, prefix, true).await
}

/// The same. With `keeps_default`, Redis keys are strong and others ordinary; without it, all are ordinary.
pub(super) async fn with_home<const SITES: usize>(
    world: &Rc<World>,
    nodes: u16,
    prefix: &str,
    keeps_default: bool,
) -> [StorySite; SITES] {
    let sites = unlinked_sites(world, nodes, "--tombstone-grace 1").await;
    if !keeps_default {
        set_rule(&sites[0].cluster, prefix, false).await;
    }
    let prefixes = [prefix.to_owned()];
    link(
        &sites.each_ref().map(|it| it.operated.clone()),
        &prefixes,
        &prefixes,
    )
    .await
    .unwrap();
    sites
}

impl StorySite {
    pub(super) async fn name_home(&self, prefix: &str, site: &str) {
        self.change("home", json!({"prefix": prefix, "site": site}))
            .await;
    }

    pub(super) async fn until_reply(&self, commands: &str, wanted: &str) {
        within(30, &format!("{commands} gets {wanted}"), async || {
            self.say(commands).await == wanted
        })
        .await;
    }

    pub(super) async fn shown(&self) -> Value {
        ask(&self.cluster.admin(0), "GET", "/sites", None)
            .await
            .unwrap()
            .1
    }

    pub(super) async fn http(&self, header: &str, line: &str) -> Value {
        HttpTalk(self.cluster.all_nodes()[0].client())
            .with(header, line)
            .await
    }

    async fn client(&self) -> RedisTalk {
        RedisTalk::to(&self.cluster.all_nodes()[0]).await
    }
}

/// Cuts the links between the nodes of two sites. Without two, it heals them.
pub(super) fn cut(world: &World, pair: &[&StorySite]) {
    let names =
        |site: &StorySite| Vec::from_iter(site.cluster.member_nodes().map(|it| it.name.clone()));
    let mut links = Vec::new();
    for (from, to) in pair.iter().zip(pair.iter().rev()) {
        links.extend(
            names(from)
                .into_iter()
                .flat_map(|a| names(to).into_iter().map(move |b| [a.clone(), b])),
        );
    }
    world.treat("sites", links, Treatment::Cut);
}

/// The sites learn each new home at their own time, also during cuts and kills.
pub async fn under_moves_of_the_home(world: Rc<World>) -> SeedOutcome {
    let mut sites: [_; 3] = linked(&world, 3, SHARD_PREFIX).await;
    world.workloads.replace(vec![workloads::homes::WORKLOAD]);
    world.clients_begin(sites[0].cluster.endpoints());
    for _ in 0..4 {
        sleep(2 * SECOND + up_to(2 * SECOND)).await;
        let (harmed, other, node) = (
            fastrand::usize(..3),
            fastrand::usize(..3),
            fastrand::usize(..3),
        );
        if harmed != other {
            cut(&world, &[&sites[harmed], &sites[other]]);
        }
        let (home, mut order) = (sites[fastrand::usize(..3)].operated.name, [0, 1, 2]);
        fastrand::shuffle(&mut order);
        for place in order {
            sites[place].name_home(SHARD_PREFIX, home).await;
            sleep(up_to(SECOND / 2)).await;
        }
        sites[harmed].cluster.kill(node).unwrap();
        sleep(up_to(2 * SECOND)).await;
        cut(&world, &[]);
        sites[harmed].cluster.resume(node).await.unwrap();
    }
    sleep(4 * SECOND).await;
    world.clients_end();
    let endpoints = sites[0].cluster.endpoints().borrow().clone();
    world.conclude(endpoints).await;
    assert_eq!(world.complaints.take(), [""; 0]);
    SeedOutcome::Passed
}

#[test]
fn p20_to_p22_hold_in_three_sites_while_the_home_moves_through_cuts_and_kills() {
    for_seeds(by_tier(1..=1, 1..=4), under_moves_of_the_home);
}

#[test]
fn p20_the_kill_of_a_node_in_the_home_only_delays_a_client_of_another_site() {
    for_seeds(1..=1, |world| async move {
        let [mut eu, us] = linked(&world, 3, ALL).await;
        let (mut client, mut count) = (us.client().await, 0);
        for node in 0..3 {
            let until = Instant::now() + 3 * SECOND;
            let counting = async {
                while Instant::now() < until {
                    count += 1;
                    assert_eq!(client.number("INCR id").await, count);
                    sleep(up_to(SECOND / 50)).await;
                }
            };
            tokio::join!(counting, async {
                sleep(up_to(SECOND)).await;
                eu.cluster.kill(node).unwrap();
            });
            eu.cluster.resume(node).await.unwrap();
        }
    });
}

#[test]
fn p17_a_wait_counts_the_sites_that_have_a_write_and_a_new_home_goes_on_from_it() {
    for_seeds(1..=1, |world| async move {
        let [mut eu, us] = linked(&world, 1, ALL).await;
        // The calls of eu still arrive, so only the shard's keys are held up.
        eu.refuse_calls(true);
        let mut client = eu.client().await;
        assert_eq!(client.say("INCRBY id 7|WAIT 1 2000").await, ":7|:0|");
        assert_eq!(
            eu.http("", "PATCH ~sum?sites=2 {\"add\":1}").await["status"],
            504
        );
        assert!(eu.shown().await["sites"][0]["backlog"].as_u64() > Some(0));
        assert!(
            us.say("GET id")
                .await
                .starts_with("-TRYAGAIN the key's home, site eu")
        );
        eu.refuse_calls(false);
        assert_eq!(client.number("WAIT 1 0").await, 1);
        us.until_reply("INCR id|WAIT 1 0", ":8|:1|").await;
        eu.cluster.kill(0).unwrap();
        us.refuses("/sites/forget", json!({"name": "eu"}), "quorate site home")
            .await;
        us.name_home(ALL, "us").await;
        sleep(3 * SECOND).await;
        assert!(us.say("INCR id").await.starts_with("-TRYAGAIN"));
        us.change("forget", json!({"name": "eu"})).await;
        us.until_reply("INCR id", ":9|").await;
    });
}

#[test]
fn p17_a_forgotten_home_shows_its_own_keys_until_its_rejoin_replaces_them() {
    for_seeds(1..=1, |world| async move {
        let [eu, us] = &linked(&world, 1, ALL).await;
        assert_eq!(eu.say("SET sent 1|WAIT 1 0").await, "+OK|:1|");
        cut(&world, &[eu, us]);
        assert_eq!(
            eu.say("SET unsent 1|SELECT 1|SET own 1").await,
            "+OK|+OK|+OK|"
        );
        us.name_home(ALL, "us").await;
        us.change("forget", json!({"name": "eu"})).await;
        us.until_reply("DEL sent|SET later 2", ":1|+OK|").await;
        cut(&world, &[]);
        us.operated.add(&eu.operated).await.unwrap();
        eu.change("close", json!({})).await;
        assert!(eu.say("SET more 1").await.starts_with("-TRYAGAIN"));
        let saved = eu.http("", "GET /v1/?prefix=redis/0/&values=true").await;
        assert_eq!(saved["keys"][1]["key"], "redis/0/unsent", "{saved}");
        eu.change("rejoin", json!({})).await;
        until_linked(&[eu.operated.clone(), us.operated.clone()])
            .await
            .unwrap();
        for site in [eu, us] {
            site.name_home(ALL, "eu").await;
        }
        eu.until_reply("KEYS *|SELECT 1|GET own", "*1|$5|later|+OK|$1|1|")
            .await;
    });
}

#[test]
fn p17_the_late_answer_of_a_forgotten_home_acknowledges_nothing() {
    for_seeds(1..=2, |world| async move {
        let [eu, us] = &with_home::<2>(&world, 1, ALL, world.seed == 2).await;
        us.until_reply("INCR id|WAIT 1 0", ":1|:1|").await;
        let mut client = us.client().await;
        assert_eq!(client.say("GET id").await, "$1|1|");
        cut(&world, &[eu, us]);
        let losing = async {
            sleep(SECOND / 10).await;
            us.name_home(ALL, "us").await;
            us.change("forget", json!({"name": "eu"})).await;
            cut(&world, &[]);
        };
        let (late, ()) = tokio::join!(client.0.call(&["INCR", "id"]), losing);
        assert!(late.ok().is_none_or(|it| it.raw.starts_with(b"-")));
        us.until_reply("INCR id", ":2|").await;
        assert_eq!(eu.say("GET id").await, "$1|2|");
    });
}

/// One client writes in the home, on the ring or on the shard. On the shard, another one writes through a third site.
#[test]
fn p17_a_wait_never_confirms_a_write_that_a_rejoin_has_discarded() {
    for_seeds(1..=2, |world| async move {
        let is_strong = world.seed == 2;
        let sites: [_; 3] = with_home(&world, 1, ALL, is_strong).await;
        let operated = sites.each_ref().map(|it| it.operated.clone());
        let [eu, us, ap] = &sites;
        let mut clients = vec![eu.client().await, ap.client().await];
        clients.truncate(1 + usize::from(is_strong));
        us.until_reply("SET sent 1|WAIT 2 0", "+OK|:2|").await;
        cut(&world, &[eu, us]);
        // With a full disk, the third site still forwards requests, and takes no copies.
        let disk = world.hosts.of(&ap.cluster.all_nodes()[0].name).disk.clone();
        disk.state().left = Some(24 << 20);
        sleep(5 * SECOND).await;
        for client in &mut clients {
            assert_eq!(client.say("SET unsent 1|WAIT 1 1000").await, "+OK|:0|");
        }
        for site in [us, ap] {
            site.name_home(ALL, "us").await;
            site.change("forget", json!({"name": "eu"})).await;
        }
        disk.state().left = None;
        cut(&world, &[]);
        for site in [us, ap] {
            site.operated.add(&eu.operated).await.unwrap();
        }
        eu.change("close", json!({})).await;
        eu.change("rejoin", json!({})).await;
        until_linked(&operated).await.unwrap();
        us.until_reply("EXISTS sent unsent", ":1|").await;
        for client in &mut clients {
            let reply = client.0.call(&["WAIT", "1", "5000"]).await;
            assert!(reply.ok().is_none_or(|it| it.raw == b":0\r\n"[..]));
            assert!(client.0.call(&["PING"]).await.is_err());
        }
        assert_eq!(eu.say("SET later 1|WAIT 1 0").await, "+OK|:1|");
    });
}

#[test]
fn a_site_joins_only_without_such_keys_and_serves_once_it_has_all_of_them() {
    for_seeds(1..=1, |world| async move {
        let [mut eu, us] = unlinked_sites(&world, 1, "").await;
        let pairs = numbered(20_000, |n| format!("key{n} {n}"));
        eu.say(&format!("MSET {pairs}|HSET huge {pairs}")).await;
        eu.change("create", json!({"name": "eu", "share": [ALL]}))
            .await;
        eu.name_home(ALL, "eu").await;
        eu.operated.add(&us.operated).await.unwrap();
        assert_eq!(eu.say("GET key1").await, "$1|1|");
        us.say("SET own 1").await;
        let join = json!({"name": "us", "addresses": eu.operated.addresses});
        us.refuses(
            "/sites/join",
            join.clone(),
            "has keys under the shared prefixes",
        )
        .await;
        us.say("DEL own").await;
        // So the ring is compared long before the shard's keys have arrived.
        world.hosts.sync_time.set(SECOND / 5);
        us.change("join", join).await;
        assert!(us.say("GET key1").await.starts_with("-LOADING"));
        us.operated
            .until("copy", |it| it.is_in("linked"))
            .await
            .unwrap();
        eu.cluster.kill(0).unwrap();
        us.name_home(ALL, "us").await;
        us.change("forget", json!({"name": "eu"})).await;
        us.until_reply("DBSIZE|HLEN huge", ":20001|:20000|").await;
    });
}

#[test]
fn p21_redis_clients_of_another_site_get_what_those_of_the_home_get() {
    for_seeds(1..=1, |world| async move {
        let [eu, us] = &linked(&world, 1, ALL).await;
        let mut client = us.client().await;
        for (commands, replies) in [
            (
                "SET a 1|SELECT 1|SET a 2|SELECT 0|GET a|DBSIZE",
                "+OK|+OK|+OK|+OK|$1|1|:1|",
            ),
            ("EVAL \"return redis.call('INCR', 'a')\" 0", ":2|"),
            ("WATCH a|MULTI|INCR a|EXEC", "+OK|+OK|+QUEUED|*1|:3|"),
            (
                "MULTI|GET a|SELECT 1|GET a|SELECT 0|EXEC",
                "+OK|+QUEUED|+QUEUED|+QUEUED|+QUEUED|-UNSUPPORTED different sites",
            ),
            (
                "FLUSHALL",
                "-UNSUPPORTED sites share a prefix of database 0",
            ),
            (
                "FLUSHDB|WAIT 1 0|SELECT 1|GET a|SELECT 0",
                "+OK|:1|+OK|$1|2|+OK|",
            ),
        ] {
            let got = client.say(commands).await;
            assert!(got.starts_with(replies), "{commands}: {got}");
        }
        let flushes = lines_with(&world, "FLUSHDB of database 0 from another site");
        assert_eq!(flushes.len(), 1);
        let pushing = async {
            sleep(SECOND).await;
            eu.say("RPUSH jobs one").await
        };
        assert_eq!(
            tokio::join!(client.say("BLPOP jobs 5"), pushing).0,
            "*2|$4|jobs|$3|one|"
        );

        let mut cache =
            TrackingTalk::to(&us.cluster.all_nodes()[0], "HELLO 3|CLIENT TRACKING ON").await;
        for value in 1..=3 {
            cache.say("GET k").await;
            assert_eq!(cache.told_within(500).await, "");
            eu.say(&format!("SET k {value}")).await;
            assert_eq!(cache.told_within(500).await, "k");
        }

        let mut subscriber = us.client().await;
        subscriber.say("SUBSCRIBE news").await;
        client
            .say("EVAL \"redis.call('PUBLISH', 'news', 'text')\" 1 a")
            .await;
        sleep(SECOND).await;
        assert_eq!(
            subscriber.say("PING").await,
            "*3|$7|message|$4|news|$4|text|"
        );

        // The new home has run more writes, so only the mask tells its versions from those of the former one.
        client.say("WATCH a").await;
        for site in [eu, us] {
            site.name_home(ALL, "us").await;
        }
        us.until_reply("EXISTS a", ":0|").await;
        us.say(&format!(
            "SELECT 1|MSET {}",
            numbered(500, |n| format!("{n} 0"))
        ))
        .await;
        assert_eq!(client.say("MULTI|SET a 1|EXEC").await, "+OK|+QUEUED|*-1|");
        // The former home still answers for the writes that it has decided.
        assert_eq!(client.say("WAIT 1 5000").await, ":1|");
    });
}

#[test]
fn p20_http_in_another_site_asks_the_home_also_for_lists_and_watches() {
    for_seeds(1..=1, |world| async move {
        let [eu, us] = &linked(&world, 1, ALL).await;
        let written = async {
            sleep(SECOND).await;
            eu.say("SET k first|WAIT 1 0").await
        };
        assert_eq!(
            tokio::join!(us.http("", "GET ~k?wait=4"), written).0["value"],
            json!(["first"])
        );
        let add = async || {
            us.http("Idempotency-Key: once", "PATCH ~sum?sites=2 {\"add\":5}")
                .await["value"]
                .take()
        };
        assert_eq!(add().await, json!([5]));

        let list = "GET /v1/?prefix=redis/0/k&values=true";
        assert_eq!(
            us.http("", list).await["keys"][0]["value"],
            json!(["first"])
        );
        eu.refuse_calls(true);
        assert_eq!(eu.say("SET k second").await, "+OK|");
        for read in ["GET ~k", "GET ~k?wait=1", list] {
            let answer = us.http("", read).await;
            assert!(answer["status"].as_u64() >= Some(503), "{read}: {answer}");
        }
        eu.refuse_calls(false);

        for site in [eu, us] {
            site.name_home(ALL, "us").await;
        }
        us.until_reply("GET k", "$6|second|").await;
        assert_eq!(add().await, json!([5]));
        assert_eq!(us.shown().await["homes"][0]["open"], true);
    });
}
