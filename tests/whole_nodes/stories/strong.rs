//! Strong keys beside the other features (P20). `tests/whole_nodes/strong.rs` checks their order under random faults.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate::client::redis::RedisValue;
use quorate_lab::harness::Cluster;
use quorate_lab::harness::simulator::MachineFault::FullDisk;
use quorate_lab::harness::treatment::Treatment;
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{RedisTalk, first_owner, in_parallel, numbered, start, status, talk, within};
use crate::network::network;
use crate::seeds::for_seeds;
use crate::workloads::{ask, ask_redis, of_admin};
use crate::world::World;

pub(super) async fn ask_for_rule(cluster: &Cluster, prefix: &str, remove: bool) {
    let rule = json!({"prefix": prefix, "remove": remove});
    let answer = ask(&cluster.admin(0), "POST", "/cluster/strong", Some(&rule)).await;
    assert_eq!(answer.unwrap().0, 200);
}

async fn rules(cluster: &Cluster) -> Value {
    of_admin(&cluster.all_nodes()[0].client(), "/cluster/strong").await
}

pub(super) async fn until_in_force(cluster: &Cluster) {
    let is_done = async || rules(cluster).await["pending"] == false;
    within(30, "the rule is in force", is_done).await;
}

pub(super) async fn start_strong(
    world: &Rc<World>,
    nodes: u16,
    flags: &str,
    prefix: &str,
) -> Cluster {
    let cluster = start(world, nodes, flags).await;
    ask_for_rule(&cluster, prefix, false).await;
    until_in_force(&cluster).await;
    cluster
}

pub(super) fn both_ways(links: &[(usize, usize)]) -> Vec<(usize, usize)> {
    links.iter().flat_map(|&(a, b)| [(a, b), (b, a)]).collect()
}

#[test]
fn p20_a_client_sees_only_a_delay_when_the_holder_is_killed_hangs_or_is_cut_off() {
    for_seeds(1..=5, |world| async move {
        let mut cluster = start_strong(&world, 3, "", "redis/0/").await;
        let holder = first_owner(&cluster, "id").await;
        let (own, third) = ((holder + 1) % 3, (holder + 2) % 3);
        let mut client = RedisTalk::to(&cluster.all_nodes()[own]).await;
        assert_eq!(client.number("INCR id").await, 1);
        match world.seed % 5 {
            0 => drop(cluster.kill(holder).unwrap()),
            1 => drop(cluster.process(holder).signal(Signal::STOP).unwrap()),
            2 => cluster.treat(&both_ways(&[(holder, own)]), Treatment::Cut),
            3 => cluster.treat(&[(holder, own), (holder, third)], Treatment::Cut),
            _ => cluster.treat(
                &both_ways(&[(holder, own), (holder, third)]),
                Treatment::Cut,
            ),
        }
        for id in 2..200 {
            let began = Instant::now();
            assert_eq!(client.say("INCR id").await, format!(":{id}|"));
            assert_eq!(client.number("GET id").await, id);
            assert!(
                began.elapsed() < Duration::from_secs(2),
                "{:?}",
                began.elapsed()
            );
            sleep(Duration::from_millis(30)).await;
        }
    });
}

#[test]
fn p20_without_a_majority_a_strong_key_gives_an_error_that_names_the_silent_owners() {
    for_seeds(1..=1, |world| async move {
        let mut cluster =
            start_strong(&world, 3, "--read-quorum 1 --write-quorum 1", "redis/0/s").await;
        cluster.kill(1).and(cluster.kill(2)).unwrap();
        sleep(Duration::from_millis(1500)).await;
        let node = &cluster.all_nodes()[0];
        let path = "/v1/redis%2F0%2Fs?quorum=1&clock=latest";
        let (code, error) = ask(&node.client(), "PUT", path, Some(&json!({"value": 1})))
            .await
            .unwrap();
        assert_eq!(
            (code, &error["silent"]),
            (503, &json!(["n2", "n3"])),
            "{error}"
        );
        assert!(error.to_string().contains("The key is strong"), "{error}");
        assert_eq!(
            talk(node, "SET ordinary 1|GET s").await,
            "+OK|-TRYAGAIN the key is strong, and no majority of its owners answered, so nothing \
            was applied (quorum_not_met): no answer from n2, n3|"
        );
    });
}

/// Counts to 1 at the owners of the key `id`, cuts them off, and adds 10 at the fallbacks. Returns both groups of nodes.
async fn leave_hints(cluster: &Cluster) -> (Vec<usize>, Vec<usize>) {
    let nodes = cluster.all_nodes();
    let ring = of_admin(&nodes[0].client(), "/ring/redis%2F0%2Fid").await;
    let names = ring["owners"].as_array().unwrap();
    let is_owner = |node: &usize| names.contains(&json!(nodes[*node].name));
    let (owners, others): (Vec<usize>, Vec<usize>) = (0..5).partition(is_owner);
    let links: Vec<_> = (others.iter())
        .flat_map(|a| owners.iter().map(|b| (*a, *b)))
        .collect();
    assert_eq!(talk(&nodes[owners[0]], "INCR id").await, ":1|");
    cluster.treat(&both_ways(&links), Treatment::Cut);
    sleep(Duration::from_secs(3)).await;
    let added = talk(&nodes[others[0]], "INCRBY id 10").await;
    assert!(added.starts_with(':'), "{added}");
    (owners, others)
}

/// All members answer, but the owners have no room for the hints.
#[test]
fn p20_a_pending_rule_waits_until_the_hints_are_delivered() {
    for_seeds(1..=1, |world| async move {
        let cluster = start(&world, 5, "").await;
        let (owners, others) = leave_hints(&cluster).await;
        let nodes = cluster.all_nodes();
        let leave_room = |bytes| {
            for owner in &owners {
                world.hosts.of(&nodes[*owner].name).disk.state().left = bytes;
            }
        };
        leave_room(Some(0));
        cluster.treat(&[], Treatment::Cut);
        sleep(Duration::from_secs(3)).await;
        ask_for_rule(&cluster, "redis/0/", false).await;
        sleep(Duration::from_secs(5)).await;
        let pending = rules(&cluster).await;
        let awaited = format!("{} to deliver its hints", nodes[others[0]].name);
        assert!(
            pending["waiting_for"].to_string().contains(&awaited),
            "{pending}"
        );
        leave_room(None);
        until_in_force(&cluster).await;
        assert_eq!(talk(&nodes[0], "GET id").await, "$2|11|");
    });
}

#[test]
fn p20_a_write_that_only_fallbacks_hold_survives_the_setting_of_the_rule() {
    for_seeds(1..=2, |world| async move {
        let cluster = start(&world, 5, "").await;
        let (owners, others) = leave_hints(&cluster).await;
        let nodes = cluster.all_nodes();
        let rule = json!({"prefix": "redis/0/"});
        let set = ask(
            &cluster.admin(owners[0]),
            "POST",
            "/cluster/strong",
            Some(&rule),
        )
        .await;
        assert_eq!(set.unwrap().0, 200);
        sleep(Duration::from_secs(3)).await;
        let pending = of_admin(&nodes[owners[0]].client(), "/cluster/strong").await;
        let awaited = format!("{} to answer", nodes[others[0]].name);
        assert!(
            pending["waiting_for"].to_string().contains(&awaited),
            "{pending}"
        );
        cluster.treat(&[], Treatment::Cut);
        let is_strong = async || rules(&cluster).await["rules"][0]["state"] == "strong";
        within(30, "the rule is in force", is_strong).await;
        assert_eq!(talk(&nodes[0], "INCR id").await, ":12|");
    });
}

#[test]
fn p20_no_request_fails_and_no_increment_is_lost_while_the_rule_comes_and_goes() {
    for_seeds(1..=2, |world| async move {
        let (cluster, is_over) = (start(&world, 4, "").await, std::cell::Cell::new(false));
        let changes = async {
            for remove in [false, true, false, true] {
                sleep(Duration::from_millis(300)).await;
                ask_for_rule(&cluster, "redis/0/", remove).await;
                until_in_force(&cluster).await;
            }
            is_over.set(true);
        };
        let clients = in_parallel(&cluster, async |_, mut client| {
            let mut count = 0;
            while !is_over.get() {
                client.number("INCR id").await;
                count += 1;
                sleep(Duration::from_millis(5)).await;
            }
            count
        });
        let (count, ()) = tokio::join!(clients, changes);
        assert_eq!(
            RedisTalk::to(&cluster.all_nodes()[0])
                .await
                .number("GET id")
                .await,
            count
        );
    });
}

#[test]
fn scripts_and_watch_work_on_a_strong_key_and_are_refused_if_they_write_an_ordinary_one_too() {
    for_seeds(1..=1, |world| async move {
        let cluster = start_strong(&world, 4, "", "redis/0/s").await;
        // The script does not declare its key, so it runs as a transaction.
        let undeclared =
            "EVAL \"return redis.call('SET', 's', (redis.call('GET', 's') or 0) + 1)\" 0";
        in_parallel(&cluster, async |_, mut client| {
            for _ in 0..10 {
                assert_eq!(client.say(undeclared).await, "+OK|");
            }
            0
        })
        .await;
        let [one, other] = [0, 1].map(|it| &cluster.all_nodes()[it]);
        let mut client = RedisTalk::to(one).await;
        assert_eq!(
            client.say("WATCH s|MULTI|INCR s|EXEC").await,
            "+OK|+OK|+QUEUED|*1|:61|"
        );
        assert_eq!(
            client.say("WATCH s").await + &talk(other, "INCR s").await,
            "+OK|:62|"
        );
        assert_eq!(client.say("MULTI|INCR s|EXEC").await, "+OK|+QUEUED|*-1|");
        let both = "\"redis.call('SET', 'plain', 1) redis.call('DEL', 's')\"";
        for refused in [
            format!("EVAL {both} 2 plain s"),
            format!("EVAL {both} 1 plain"),
            "RENAME s plain".to_owned(),
            "WATCH s|MULTI|SET plain 1|DEL s|EXEC".to_owned(),
        ] {
            let reply = client.say(&refused).await;
            assert!(
                reply.contains("-UNSUPPORTED") && reply.contains("strong"),
                "{refused}: {reply}"
            );
            assert_eq!(client.say("EXISTS plain|EXISTS s").await, ":0|:1|");
        }
    });
}

#[test]
fn over_http_a_stale_clock_is_refused_and_a_client_can_insist_on_a_strong_key() {
    for_seeds(1..=1, |world| async move {
        let cluster = start_strong(&world, 3, "", "s").await;
        let at = cluster.all_nodes()[1].client();
        let put = async |path: &str| {
            ask(&at, "PUT", path, Some(&json!({"value": 1})))
                .await
                .unwrap()
        };
        let first = put("/v1/s?mode=strong&clock=latest").await.1;
        let clock = first["clock"].as_str().unwrap().replace('+', "%2B");
        let with_clock = format!("/v1/s?clock={clock}");
        assert_eq!(
            [put(&with_clock).await.0 / 100, put(&with_clock).await.0],
            [2, 412]
        );
        assert_eq!(put("/v1/plain?mode=strong&clock=latest").await.0, 400);
        assert_eq!(
            ask(&at, "GET", "/v1/plain?mode=strong", None)
                .await
                .unwrap()
                .0,
            400
        );
        assert_eq!(ask(&at, "GET", "/v1/plain", None).await.unwrap().0, 404);
    });
}

#[test]
fn strong_keys_are_listed_flushed_expired_and_reaped() {
    for_seeds(1..=1, |world| async move {
        let cluster = start_strong(&world, 3, "--tombstone-grace 2", "redis/").await;
        let node = &cluster.all_nodes()[0];
        let members = numbered(600, |n| format!("member:{n}"));
        let writes =
            format!("SET lock 1 PX 500|SET kept 1|SADD large {members}|PEXPIRE large 500|DBSIZE");
        assert_eq!(talk(node, &writes).await, "+OK|+OK|:600|:1|:3|");
        let counts = async |live: u64, deleted: u64| {
            let store = status(node).await;
            store["keys"] == live && store["tombstones"] == deleted
        };
        within(30, "unread values expire", async || counts(1, 2).await).await;
        assert_eq!(
            talk(node, "KEYS *|FLUSHDB|DBSIZE").await,
            "*1|$4|kept|+OK|:0|"
        );
        sleep(Duration::from_secs(100)).await;
        assert!(counts(0, 3).await, "{}", status(node).await);
        within(200, "the tombstones go", async || counts(0, 0).await).await;
        assert_eq!(talk(node, "GET kept|INCR kept").await, "$-1|:1|");
    });
}

#[test]
fn p13_strong_keys_are_written_beside_one_full_disk_and_deleted_beside_two() {
    for_seeds(1..=1, |world| async move {
        let mut cluster = start_strong(&world, 3, "", "redis/0/").await;
        let holder = first_owner(&cluster, "k").await;
        let mut client = RedisTalk::to(&cluster.all_nodes()[holder]).await;
        cluster.harm(holder, FullDisk, true);
        assert_eq!(client.say("SET k 1|INCR k").await, "+OK|:2|");
        // The first disk may have no byte left. This one must still have its reserve, or no majority can store a delete.
        let second = world
            .hosts
            .of(&format!("n{}", (holder + 1) % 3 + 1))
            .disk
            .clone();
        second.state().left = Some(24 << 20);
        sleep(Duration::from_secs(3)).await;
        assert!(client.say("APPEND k 0").await.starts_with("-OOM"));
        assert_eq!(
            client.say("GET k").await + &client.say("DEL k").await,
            "$1|2|:1|"
        );
    });
}

/// A recovering owner takes no write of a strong key, so each of its pulls finds a newer state. The recovery takes about
/// nine seconds, unless it waits for a gap between the writes.
#[test]
fn p20_a_node_recovers_its_lost_disk_while_a_strong_key_is_written_all_the_time() {
    for_seeds(1..=4, |world| async move {
        let mut cluster = start_strong(&world, 3, "", "redis/0/").await;
        network(|it| it.delay = Duration::from_millis(2));
        let (at, count) = (cluster.all_nodes()[0].client(), Cell::new(0));
        let write = async |_| {
            while let Some([RedisValue::Integer(new)]) =
                ask_redis(&at, &["INCR id"]).await.as_deref()
            {
                count.update(|it| it.max(*new));
            }
        };
        let recovery = async {
            sleep(Duration::from_millis(200)).await;
            cluster.kill(2).unwrap();
            cluster.process(2).wipe().unwrap();
            let began = Instant::now();
            cluster.resume(2).await.unwrap();
            assert!(
                began.elapsed() < Duration::from_secs(12),
                "{:?}",
                began.elapsed()
            );
        };
        tokio::select! {
            _ = join_all((0..4).map(write)) => panic!("the writers have got errors"),
            () = recovery => {}
        }
        cluster.kill(0).unwrap();
        let mut client = RedisTalk::to(&cluster.all_nodes()[2]).await;
        assert!(client.number("GET id").await >= count.get());
    });
}
