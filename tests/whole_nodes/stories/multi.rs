//! A MULTI without WATCH on several keys, and a script that deletes very many (P18, P21).

use std::time::Duration;

use quorate::client::{Client, Request};
use quorate_lab::harness::node::NodeProcess;
use serde_json::json;
use tokio::time::sleep;

use super::sites::two_sites;
use super::strong::start_strong;
use super::{in_parallel, numbered, start, talk, within};
use crate::network::network;
use crate::seeds::for_seeds;

/// How often a MULTI has run key by key on this node, although it should have been a transaction.
async fn fallbacks(node: &NodeProcess) -> u64 {
    let (request, time) = (Request::get("/metrics"), Duration::from_secs(5));
    let page = Client::new(node.admin()).ask(&request, time).await;
    let page = String::from_utf8(page.unwrap().body).unwrap();
    let name = "quorate_redis_multis_not_atomic_total ";
    let count = page.lines().find_map(|line| line.strip_prefix(name));
    count.unwrap().parse().unwrap()
}

/// The reply of the EXEC of these commands.
async fn multi(node: &NodeProcess, commands: &str) -> String {
    let replies = talk(node, &format!("MULTI|{commands}|EXEC")).await;
    replies.rsplit("+QUEUED|").next().unwrap().to_owned()
}

/// The second seed has the setting, and shows that the race is real.
#[test]
fn p18_concurrent_multis_leave_two_keys_equal_unless_they_run_per_key() {
    const SET: &str = "EVAL \"return redis.call('set', ARGV[1], ARGV[2])\" 0";
    for_seeds(1..=2, |world| async move {
        let is_isolated = world.seed == 1;
        network(|it| it.jitter = Duration::from_millis(5));
        let flags = if is_isolated {
            ""
        } else {
            "--redis-multi-per-key"
        };
        let cluster = start(&world, 3, flags).await;
        let (node, mut unequal) = (&cluster.all_nodes()[0], 0);
        for pair in 0..18 {
            in_parallel(&cluster, async |n, mut client| {
                let writes = match pair % 3 {
                    0 => format!("SET a{pair} {n}|SET b{pair} {n}"),
                    1 => format!("MSET a{pair} {n} b{pair} {n}"),
                    _ => format!("{SET} a{pair} {n}|{SET} b{pair} {n}"),
                };
                let replies = client.say(&format!("MULTI|{writes}|EXEC")).await;
                assert!(replies.ends_with("+OK|"), "{replies}");
                0
            })
            .await;
            let first = talk(node, &format!("GET a{pair}")).await;
            unequal += u32::from(first != talk(node, &format!("GET b{pair}")).await);
        }
        assert_eq!(unequal == 0, is_isolated, "{unequal}");
        let count = ["EVAL \"return redis.call('incr', 'count')\" 0"; 4].join("|");
        let gaps = in_parallel(&cluster, async |_, mut client| {
            let replies = client.say(&format!("MULTI|{count}|EXEC")).await;
            let sums = replies
                .split('|')
                .filter_map(|it| it.strip_prefix(':')?.parse().ok());
            let sums: Vec<i64> = sums.collect();
            sums[3] - sums[0] - 3
        });
        assert_eq!(gaps.await == 0, is_isolated);
        assert_eq!(fallbacks(node).await, 0);
    });
}

#[test]
fn p18_a_limit_refuses_a_whole_multi_and_a_wrong_type_only_its_command() {
    for_seeds(1..=1, |world| async move {
        let cluster = start(&world, 1, "").await;
        let node = &cluster.all_nodes()[0];
        talk(node, "SETRANGE tag 1048575 x").await;
        let refusal = multi(node, "HSET entry f v|APPEND tag x").await;
        assert!(refusal.starts_with("-UNSUPPORTED"), "{refusal}");
        assert_eq!(talk(node, "EXISTS entry").await, ":0|");
        let replies = multi(node, "HSET entry f v|SADD tag entry").await;
        assert!(replies.starts_with("*2|:1|-WRONGTYPE"), "{replies}");
    });
}

#[test]
fn a_multi_that_cannot_be_a_transaction_runs_key_by_key_and_is_counted() {
    const HOLD: &str = "EVAL \"redis.call('dbsize') \
        while not redis.call('get', 'stop') do redis.call('incr', KEYS[1]) end\" 1";
    for_seeds(1..=1, |world| async move {
        let cluster = start(&world, 1, "--memory 256MiB").await;
        let node = &cluster.all_nodes()[0];
        let absent = numbered(10_000, |n| format!("absent{n}"));
        let too_large = format!("INCR a|EXISTS {absent}");
        for (commands, reply, count) in [
            ("GET a|GET b|PUBLISH c 1", "*3|$-1|$-1|:0|", 0),
            ("INCR a|INCR b", "*2|:1|:1|", 0),
            ("INCR a|DBSIZE|INCR b", "*3|:2|:2|:2|", 1),
            ("INCR a|SELECT 1|INCR a", "*3|:3|+OK|:1|", 2),
            (too_large.as_str(), "*2|:4|:0|", 3),
        ] {
            assert_eq!(multi(node, commands).await, reply);
            assert_eq!(fallbacks(node).await, count, "{reply}");
        }
        // Two scripts take the node's turns for large transactions, so the MULTI cannot ask for its locks.
        world.hosts.of("n1").disk.state().sync_time = Duration::from_millis(50);
        let sets = numbered(40, |n| format!("k{n} 1"));
        let waiting = async {
            sleep(Duration::from_secs(1)).await;
            assert_eq!(multi(node, &format!("MSET {sets}")).await, "*1|+OK|");
            assert_eq!(fallbacks(node).await, 4);
            talk(node, "SET stop 1").await;
        };
        let [one, other] = ["one", "other"].map(|key| format!("{HOLD} {key}"));
        tokio::join!(talk(node, &one), talk(node, &other), waiting);
    });
}

#[test]
fn a_multi_on_a_key_with_a_distant_home_runs_key_by_key() {
    for_seeds(1..=1, |world| async move {
        let [eu, us] = &two_sites(&world, 1).await;
        for site in [eu, us] {
            let home = json!({"prefix": "redis/0/far", "site": "eu"});
            site.change("home", home).await;
        }
        let is_open = async || us.say("EXISTS far").await == ":0|";
        within(10, "the home opens", is_open).await;
        let node = &us.cluster.all_nodes()[0];
        assert_eq!(multi(node, "INCR near|INCR far").await, "*2|:1|:1|");
        assert_eq!(fallbacks(node).await, 1);
    });
}

#[test]
fn p21_a_multi_on_strong_keys_never_runs_key_by_key() {
    for_seeds(1..=1, |world| async move {
        let cluster = start_strong(&world, 1, "--redis-multi-per-key", "redis/0/s").await;
        let node = &cluster.all_nodes()[0];
        talk(node, "SETRANGE sfull 1048575 x").await;
        for commands in [
            "SET s 1|APPEND sfull x",
            "SET s 1|DBSIZE",
            "GET s|GET s2|DBSIZE",
            "ZUNION 2 s s2|DBSIZE",
            "SET s 1|SELECT 1|SET plain 1",
        ] {
            let reply = multi(node, commands).await;
            assert!(reply.starts_with("-UNSUPPORTED"), "{commands}: {reply}");
            assert_eq!(talk(node, "EXISTS s").await, ":0|", "{commands}");
        }
        let replies = talk(node, "MULTI|GET s|SELECT 1|EXEC|EXISTS sfull").await;
        assert!(replies.ends_with("nothing was applied|:1|"), "{replies}");
        assert_eq!(
            multi(node, "INCR s|PUBLISH c 1|INCR s").await,
            "*3|:1|:0|:2|"
        );
        assert_eq!(fallbacks(node).await, 0);
    });
}

/// The tags overlap, most of their entries are gone, and the others are too large to come with their locks.
#[test]
fn p18_a_script_on_two_tags_deletes_more_than_ten_thousand_entries() {
    const CLEAN: &str = "EVAL \"local n = 0 for _, tag in ipairs(KEYS) do \
        for _, entry in ipairs(redis.call('smembers', tag)) do n = n + redis.call('del', entry) end \
        redis.call('del', tag) end return n\" 2 first second";
    for_seeds(1..=1, |world| async move {
        let cluster = start(&world, 1, "").await;
        let node = &cluster.all_nodes()[0];
        let (value, all) = ("v".repeat(1000), numbered(10_500, |n| n.to_string()));
        let entries = numbered(100, |n| format!("{n} {value}"));
        let fill = format!("SADD first {all}|SADD second 1 2|MSET {entries}");
        assert_eq!(talk(node, &fill).await, ":10500|:2|+OK|");
        assert_eq!(talk(node, &format!("{CLEAN}|DBSIZE")).await, ":100|:0|");
    });
}
