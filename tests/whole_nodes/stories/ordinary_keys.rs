//! Redis keys under an exception, beside strong ones.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use quorate_lab::harness::Cluster;
use quorate_lab::harness::sites::link;
use quorate_lab::harness::treatment::Treatment;
use serde_json::json;
use tokio::time::sleep;

use super::both_ways;
use super::key_moves::strong;
use super::shard_http::HttpTalk;
use super::sites::unlinked_sites;
use super::tracking::TrackingTalk;
use super::{RedisTalk, numbered, start, talk, within};
use crate::commands::quorate;
use crate::seeds::for_seeds;
use crate::world::World;

/// The keys of database 0 that begin with `o` are ordinary.
async fn with_exception(world: &Rc<World>, nodes: u16) -> (Cluster, RedisTalk) {
    let cluster = start(world, nodes, "").await;
    strong(&cluster, "remove redis/0/o").await;
    let redis = RedisTalk::to(&cluster.all_nodes()[0]).await;
    (cluster, redis)
}

#[test]
fn p18_commands_on_several_keys_run_key_by_key_and_each_key_in_its_engine() {
    for_seeds(1..=1, |world| async move {
        let (_cluster, mut redis) = with_exception(&world, 3).await;
        for (commands, wanted) in [
            ("MSET o1 1 s1 2 o2 3|MGET s1 o1 o3", "+OK|*3|$1|2|$1|1|$-1|"),
            (
                "INCR o1|INCR s1|INCR o1|INCR o2|GET o1",
                ":2|:3|:3|:4|$1|3|",
            ),
            (
                "MULTI|INCR o1|PING|INCR s1|INCR o1|EXEC",
                "+OK|+QUEUED|+QUEUED|+QUEUED|+QUEUED|*4|:4|+PONG|:4|:5|",
            ),
            (
                "MULTI|SADD o4 a|EXPIRE o4 100|EXEC",
                "+OK|+QUEUED|+QUEUED|*2|:1|:1|",
            ),
            (
                "SADD s2 b|SUNIONSTORE s3 o4 s2|SMOVE s2 o4 b|SCARD o4",
                ":1|:2|:1|:2|",
            ),
            (
                "RENAME o1 s4|RENAME s1 o5|MGET o1 s4 s1 o5",
                "+OK|+OK|*4|$-1|$1|5|$-1|$1|4|",
            ),
            (
                "RPUSH s5 a b|LMOVE s5 o6 LEFT LEFT|LPOP o6|LPOP s5",
                ":2|$1|a|$1|a|$1|b|",
            ),
            (
                "MULTI|BLPOP s5 0|INCR o2|MGET o2 s5|EXEC",
                "+OK|+QUEUED|+QUEUED|+QUEUED|*3|*-1|:5|*2|$1|5|$-1|",
            ),
            ("DEL o2 s4 o7|EXISTS o2 s4 o5 s3", ":2|:2|"),
            ("EVAL \"return redis.call('INCR', KEYS[1])\" 1 o5", ":5|"),
            ("WATCH o5|MULTI|INCR o5|EXEC", "+OK|+OK|+QUEUED|*1|:6|"),
            (
                "WATCH o5|INCR o5|MULTI|INCR o5|EXEC",
                "+OK|:7|+OK|+QUEUED|*-1|",
            ),
            ("DBSIZE|FLUSHDB|DBSIZE|MGET o5 s3", ":3|+OK|:0|*2|$-1|$-1|"),
        ] {
            assert_eq!(redis.say(commands).await, wanted, "{commands}");
        }
    });
}

#[test]
fn p18_scripts_and_watches_on_several_keys_are_refused_before_their_first_write() {
    for_seeds(1..=1, |world| async move {
        let (_cluster, mut redis) = with_exception(&world, 3).await;
        let script = |first, second| {
            format!("EVAL \"redis.call('SET', '{first}', 1) redis.call('SET', '{second}', 1)\"")
        };
        for commands in [
            script("s", "o") + " 2 s o",
            script("o", "o2") + " 2 o o2",
            script("s", "o") + " 1 s",
            script("o", "s") + " 1 o",
            script("s", "o") + " 0",
            "WATCH o|MULTI|SET s 1|EXEC".to_owned(),
            "WATCH s|MULTI|SET s 1|SET o 1|EXEC".to_owned(),
            "WATCH o o2|MULTI|SET o 1|EXEC".to_owned(),
            "XADD o * f v".to_owned(),
            "BLPOP s o 1".to_owned(),
        ] {
            let reply = redis.say(&commands).await;
            assert!(
                reply.contains("-UNSUPPORTED") && reply.contains("ordinary"),
                "{commands}: {reply}"
            );
            assert_eq!(redis.say("EXISTS s o o2").await, ":0|", "{commands}");
        }
    });
}

#[test]
fn an_ordinary_key_keeps_the_limits_of_the_ring_and_the_advice_ends_its_exception() {
    for_seeds(1..=1, |world| async move {
        let (cluster, mut redis) = with_exception(&world, 3).await;
        redis.say("SETRANGE s 2000000 x").await;
        for command in ["RENAME s o", "COPY s o"] {
            assert!(redis.say(command).await.starts_with('-'), "{command}");
            assert_eq!(redis.say("STRLEN s|EXISTS o").await, ":2000001|:0|");
        }
        let refusal = redis.say("XADD o 1-1 f v").await;
        assert!(
            refusal.contains("`quorate strong set redis/0/o`"),
            "{refusal}"
        );
        strong(&cluster, "set redis/0/o").await;
        assert_eq!(redis.say("XADD o 1-1 f v").await, "$3|1-1|");
        let listed = quorate(&format!("strong list --admin {}", cluster.admin(0)))
            .await
            .unwrap();
        let rules = r#""rules":[{"caches":[],"prefix":"redis/","state":"strong"}]"#;
        assert!(listed.contains(rules), "{listed}");
    });
}

#[test]
fn a_scan_finds_every_key_although_keys_move_between_its_pages() {
    for_seeds(1..=1, |world| async move {
        let (cluster, mut redis) = with_exception(&world, 3).await;
        redis
            .say(&format!(
                "MSET {}",
                numbered(2500, |n| format!("o{n} 1 s{n} 1"))
            ))
            .await;
        let (mut cursor, mut found) = ("0".to_owned(), BTreeSet::new());
        let mut steps = ["set redis/0/o", "remove redis/0/s"].into_iter();
        loop {
            let mut page = redis.strings(&format!("SCAN {cursor}")).await;
            cursor = page.remove(0);
            found.extend(page);
            match steps.next() {
                _ if cursor == "0" => break,
                Some(words) => drop(strong(&cluster, words).await),
                None => {}
            }
        }
        assert_eq!((found.len(), steps.len()), (5000, 0));
        assert_eq!(redis.strings("KEYS *1").await.len(), 500);
        assert!(found.contains(&redis.strings("RANDOMKEY").await[0]));
    });
}

#[test]
fn a_list_has_the_keys_of_both_engines_in_their_order() {
    for_seeds(1..=1, |world| async move {
        let (cluster, _) = with_exception(&world, 3).await;
        let http = HttpTalk(cluster.all_nodes()[1].client());
        let keys = [
            "a",
            "r/a",
            "redis/0/a",
            "redis/0/o",
            "redis/0/z",
            "redis/16",
            "redis/2/a",
            "rz",
            "z",
        ];
        for key in keys {
            http.with("", &format!(r#"PUT /v1/{key}?clock=latest {{"value":1}}"#))
                .await;
        }
        strong(&cluster, "set r").await;
        for limit in [1, 2, 100] {
            let (mut found, mut after) = (Vec::new(), String::new());
            loop {
                let page = http
                    .with("", &format!("GET /v1/?limit={limit}{after}"))
                    .await;
                found.extend(
                    page["keys"]
                        .as_array()
                        .unwrap()
                        .iter()
                        .map(|it| it["key"].clone()),
                );
                let Some(next) = page["next"].as_str() else {
                    break;
                };
                after = format!("&after={next}");
            }
            assert_eq!(json!(found), json!(keys), "{limit}");
        }
    });
}

#[test]
fn p5_ordinary_keys_stay_writable_without_a_majority_of_the_shard() {
    for_seeds(1..=1, |world| async move {
        let (cluster, _) = with_exception(&world, 5).await;
        let cut = [(3, 0), (3, 1), (3, 2), (4, 0), (4, 1), (4, 2)];
        cluster.treat(&both_ways(&cut), Treatment::Cut);
        for node in [4, 0] {
            let mut redis = RedisTalk::to(&cluster.all_nodes()[node]).await;
            within(10, "the write succeeds", async || {
                redis.say(&format!("SADD o {node}")).await.starts_with(':')
            })
            .await;
        }
        cluster.treat(&[], Treatment::Cut);
        strong(&cluster, "set redis/0/o").await;
        assert_eq!(talk(&cluster.all_nodes()[1], "SCARD o").await, ":2|");
    });
}

#[test]
fn a_tracking_client_keeps_no_ordinary_key() {
    for_seeds(1..=1, |world| async move {
        let (cluster, _) = with_exception(&world, 3).await;
        let commands = "HELLO 3|CLIENT TRACKING ON|GET s|GET t";
        let mut client = TrackingTalk::to(&cluster.all_nodes()[1], commands).await;
        client.say("GET o").await;
        assert_eq!(client.told().await, "o");
        let commands = "HELLO 3|CLIENT TRACKING ON BCAST|GET s";
        let mut listener = TrackingTalk::to(&cluster.all_nodes()[1], commands).await;
        sleep(Duration::from_millis(1100)).await;
        assert!(listener.told().await.ends_with('*'));
        strong(&cluster, "remove redis/0/t").await;
        assert!(client.told().await.ends_with('*'));
    });
}

#[test]
fn p17_sites_share_ordinary_redis_keys_without_a_home() {
    for_seeds(1..=1, |world| async move {
        let sites: [_; 2] = unlinked_sites(&world, 3, "").await;
        let operated = sites.each_ref().map(|it| it.operated.clone());
        let shared = ["redis/0/".to_owned(), "redis/1/".to_owned()];
        for site in &sites {
            strong(&site.cluster, "remove redis/0/").await;
        }
        link(&operated, &shared, &shared[1..]).await.unwrap();
        for (number, site) in (1..).zip(&sites) {
            site.say("INCR likes").await;
            let wanted = format!("+OK|:{number}|");
            within(30, "the home answers", async || {
                site.say("SELECT 1|INCR id").await == wanted
            })
            .await;
        }
        for site in &sites {
            within(30, "both additions arrive", async || {
                site.say("GET likes").await == "$1|2|"
            })
            .await;
        }
        for (words, reason) in [
            ("set redis/0/", "without a home"),
            (
                "remove redis/1/a",
                "becoming ordinary while other sites share them",
            ),
        ] {
            let line = format!("strong {words} --yes --admin {}", sites[0].cluster.admin(0));
            let why = quorate(&line).await.unwrap_err();
            assert!(why.contains(reason), "{why}");
        }
    });
}
