//! Keys move between the ring and the shard when their rule changes.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::join_all;
use quorate::clock::Stamp;
use quorate_lab::harness::Cluster;
use quorate_lab::harness::treatment::Treatment;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::both_ways;
use super::shard::lines_with;
use super::shard_http::HttpTalk;
use super::shard_notices::WatchTalk;
use super::{RedisTalk, numbered, start, status, talk, within};
use crate::commands::{RunningCommand, new_path, quorate};
use crate::network::network;
use crate::seeds::for_seeds;
use crate::workloads::of_admin;
use crate::workloads::shard_backups::FollowingBackup;

const FLAGS: &str = "--tombstone-grace 1";

fn command(cluster: &Cluster, words: &str) -> String {
    format!("strong {words} --yes --admin {}", cluster.admin(1))
}

/// Runs `quorate strong` with these words, which waits for the move.
pub(super) async fn strong(cluster: &Cluster, words: &str) -> String {
    quorate(&command(cluster, words)).await.unwrap()
}

fn http(cluster: &Cluster, node: usize) -> HttpTalk {
    HttpTalk(cluster.all_nodes()[node].client())
}

/// Waits until the first node stores so many keys on the ring, and so many on the shard.
pub(super) async fn until_stored(cluster: &Cluster, wanted: [u64; 2]) {
    let node = &cluster.all_nodes()[0];
    within(
        60,
        &format!("the engines store {wanted:?} keys"),
        async || {
            let (own, shard) = (
                status(node).await,
                of_admin(&node.client(), "/shards").await,
            );
            own["keys"] == wanted[0] + wanted[1]
                && shard["shards"][0]["members"][0]["replica"]["keys"] == wanted[1]
        },
    )
    .await;
}

async fn stage(cluster: &Cluster, node: usize) -> Value {
    of_admin(&cluster.all_nodes()[node].client(), "/cluster/strong").await["stage"].take()
}

#[test]
fn every_type_moves_both_ways_with_its_lifetime_and_leaves_nothing_behind() {
    for_seeds(1..=1, |world| async move {
        let cluster = start(&world, 3, FLAGS).await;
        let mut redis = RedisTalk::to(&cluster.all_nodes()[2]).await;
        let large = numbered(6000, |n| format!("field{n} {n}"));
        redis.say(&format!("HSET large {large}|SET text hi EX 500|INCRBY count 7|HSET map a 1 b x|EXPIRE map 500")).await;
        redis
            .say("SADD set b a|ZADD ranks 2 a 1.5 b|RPUSH list a b|PFADD seen a b|SETBIT bits 0 1")
            .await;
        let reads = "HGET large field5999|HLEN large|GET text|GET count|HMGET map a b|SMISMEMBER set a b c|\
            ZRANGE ranks 0 -1 WITHSCORES|LRANGE list 0 -1|PFCOUNT seen|GETBIT bits 0|PEXPIRETIME text|\
            PEXPIRETIME map|PEXPIRETIME set|DBSIZE";
        let writes = "HINCRBY large field5999 1|INCR count|HDEL map b|SADD set c|ZINCRBY ranks 1 b|LPUSH list z|\
            RPUSH list y|PFADD seen c|PERSIST text|EXPIRE set 300";
        for (verb, stored) in [("remove", [9, 0]), ("set", [0, 9]), ("remove", [9, 0])] {
            let before = redis.say(reads).await;
            strong(&cluster, &format!("{verb} redis/0/")).await;
            assert_eq!(redis.say(reads).await, before, "{verb}");
            until_stored(&cluster, stored).await;
            assert_eq!(redis.say(reads).await, before, "{verb}");
            assert!(!redis.say(writes).await.contains('-'));
        }
        assert_eq!(
            redis.say("GET count|LLEN list|TTL text").await,
            "$2|10|:8|:-1|"
        );
        sleep(Duration::from_secs(301)).await;
        assert_eq!(redis.say("EXISTS set|EXISTS map").await, ":0|:1|");
    });
}

#[test]
fn p3_conflicts_move_with_their_key_and_stay_until_its_next_write() {
    for_seeds(1..=1, |world| async move {
        let cluster = start(&world, 3, FLAGS).await;
        let http = http(&cluster, 1);
        for key in ["cart/a", "cart/b"] {
            let first = http
                .with("", &format!(r#"POST /v1/{key} {{"value":0}}"#))
                .await;
            for value in [1, 2] {
                let body = json!({"value": value, "clock": first["clock"]});
                let ttl = if value == 1 { "?ttl=900" } else { "" };
                http.with("", &format!("PUT /v1/{key}{ttl} {body}")).await;
            }
        }
        let conflict = || json!([1, 2]);
        let values = async |key: &str| {
            let mut read = http.with("", &format!("GET /v1/{key}")).await;
            if let Some(all) = read["value"].as_array_mut() {
                all.sort_by_key(Value::as_u64);
            }
            (read["value"].take(), read["clock"].take())
        };
        assert_eq!(values("cart/a").await.0, conflict());
        let expiries = async || {
            let mut page = http.with("", "GET /v1/?prefix=cart/a").await;
            let mut all = page["keys"][0]["expires"].take();
            all.as_array_mut().unwrap().sort_by_key(Value::is_null);
            all
        };
        let on_ring = expiries().await;
        let set = RunningCommand::start(&command(&cluster, "set cart/"));
        set.until_said("siblings").await;
        assert!(set.has_said("found 2 keys with siblings"));
        set.end().await.unwrap();
        assert_eq!(expiries().await, on_ring);
        http.expect("PATCH /v1/cart/b?ttl=900 {}", json!({"status": 200}))
            .await;
        let merge = async |key: &str, (shown, clock): (Value, Value)| {
            assert_eq!(shown, conflict(), "{key}");
            http.with(
                "",
                &format!("PUT /v1/{key} {}", json!({"value": 3, "clock": clock})),
            )
            .await;
            assert_eq!(values(key).await.0, json!([3]), "{key}");
        };
        merge("cart/a", values("cart/a").await).await;
        let on_shard = values("cart/b").await;
        strong(&cluster, "remove cart/").await;
        assert_eq!(values("cart/b").await.0, conflict());
        // The clock is from before the move.
        merge("cart/b", on_shard).await;
    });
}

#[test]
fn p7_a_clock_or_a_tag_from_before_a_move_deletes_what_it_has_shown_or_is_refused() {
    for_seeds(1..=1, |world| async move {
        let cluster = start(&world, 3, FLAGS).await;
        let http = http(&cluster, 1);
        let create = async |key: &str| {
            http.with("", &format!(r#"POST /v1/m/{key} {{"value":1}}"#))
                .await
        };
        let by_clock = async |key: &str, seen: &Value| {
            let line = format!("DELETE /v1/m/{key} {}", json!({"clock": seen["clock"]}));
            let status = http.with("", &line).await["status"].take();
            json!([
                status,
                http.with("", &format!("GET /v1/m/{key}")).await["status"]
            ])
        };
        let old = create("old").await;
        for words in ["set m/", "remove m/"] {
            let [clocked, tagged, changed] = [
                create("clocked").await,
                create("tagged").await,
                create("changed").await,
            ];
            strong(&cluster, words).await;
            assert_eq!(
                by_clock("clocked", &clocked).await,
                json!([200, 404]),
                "{words}"
            );
            http.with("", r#"PUT /v1/m/changed?clock=latest {"value":2}"#)
                .await;
            for (key, seen, status) in [("tagged", tagged, 200), ("changed", changed, 412)] {
                let condition = format!("If-Match: {}", seen["etag"].as_str().unwrap());
                assert_eq!(
                    http.with(&condition, &format!("DELETE /v1/m/{key}")).await["status"],
                    status,
                    "{words}"
                );
            }
            http.with("", "DELETE /v1/m/changed").await;
        }
        assert_eq!(by_clock("old", &old).await, json!([412, 200]));
    });
}

#[test]
fn p19_no_request_fails_or_waits_long_while_keys_move() {
    for_seeds(1..=2, |world| async move {
        let cluster = start(&world, 4, FLAGS).await;
        network(|it| [it.delay, it.jitter] = [Duration::from_millis(2); 2]);
        talk(
            &cluster.all_nodes()[0],
            &format!("MSET {}", numbered(3000, |n| format!("m{n} {n}"))),
        )
        .await;
        let (is_over, longest) = (Cell::new(false), Cell::new(Duration::ZERO));
        let client = async |number: usize| {
            let mut redis = RedisTalk::to(&cluster.all_nodes()[number % 4]).await;
            let (http, mut count) = (http(&cluster, number % 4), 0);
            while !is_over.get() {
                let began = Instant::now();
                count += 1;
                if number < 4 {
                    let script = "EVAL \"return redis.call('INCR', KEYS[1])\" 1";
                    let commands = format!(
                        "INCR mc{number}|{script} mc{number}|MULTI|INCR mc{number}|EXEC|MGET mc{number} s"
                    );
                    let last = 3 * count;
                    let wanted = format!(
                        ":{}|:{}|+OK|+QUEUED|*1|:{last}|*2|${}|{last}|$-1|",
                        last - 2,
                        last - 1,
                        last.to_string().len()
                    );
                    assert_eq!(redis.say(&commands).await, wanted);
                } else {
                    let key = ["~mh", "/v1/moving/"][number % 2];
                    http.expect(
                        &format!(r#"PATCH {key}{number} {{"add":1}}"#),
                        json!({"value": [count]}),
                    )
                    .await;
                    http.expect(&format!("GET {key}{number}"), json!({"value": [count]}))
                        .await;
                    let page = http.with("", "GET /v1/?prefix=redis/0/m299").await;
                    assert_eq!(page["keys"].as_array().map(Vec::len), Some(11), "{page}");
                }
                longest.set(longest.get().max(began.elapsed()));
                sleep(Duration::from_millis(5)).await;
            }
        };
        let operator = async {
            for words in [
                "remove redis/0/m",
                "set moving/",
                "set redis/0/m",
                "remove moving/",
            ] {
                strong(&cluster, words).await;
                sleep(Duration::from_millis(500)).await;
            }
            is_over.set(true);
        };
        tokio::join!(join_all((0..8).map(client)), operator);
        assert!(longest.get() < Duration::from_secs(1), "{longest:?}");
    });
}

#[test]
fn a_stream_keeps_its_prefix_on_the_shard_and_is_named() {
    for_seeds(1..=1, |world| async move {
        let cluster = start(&world, 3, FLAGS).await;
        let mut redis = RedisTalk::to(&cluster.all_nodes()[0]).await;
        redis.say("XADD jobs 1-1 f v|SET other 1").await;
        let why = quorate(&command(&cluster, "remove redis/0/ --wait 5"))
            .await
            .unwrap_err();
        assert!(why.contains("the key redis/0/jobs to be deleted"), "{why}");
        until_stored(&cluster, [0, 2]).await;
        let mut worker = RedisTalk::to(&cluster.all_nodes()[1]).await;
        let ending = async {
            assert_eq!(redis.say("XLEN jobs|DEL jobs").await, ":1|:1|");
            strong(&cluster, "remove redis/0/").await;
        };
        let (blocked, ()) = tokio::join!(worker.say("BLPOP queue 0"), ending);
        assert!(blocked.starts_with("-UNSUPPORTED"), "{blocked}");
        until_stored(&cluster, [1, 0]).await;
    });
}

/// With `quorum=1`, a write can be at one owner alone, or at a fallback.
#[test]
fn p2_a_move_has_the_writes_that_only_one_node_holds() {
    for_seeds(1..=2, |world| async move {
        let cluster = start(&world, 5, FLAGS).await;
        cluster.treat(
            &both_ways(&[(4, 0), (4, 1), (4, 2), (4, 3)]),
            Treatment::Cut,
        );
        sleep(Duration::from_secs(3)).await;
        let lonely = http(&cluster, 4);
        let write = async |n| {
            let line = format!(r#"PATCH /v1/moving/{n}?quorum=1 {{"add":1}}"#);
            lonely.expect(&line, json!({"status": 200})).await
        };
        join_all((0..20).map(write)).await;
        let set = RunningCommand::start(&command(&cluster, "set moving/"));
        set.until_said("n5 to answer").await;
        cluster.treat(&both_ways(&[(4, 1), (4, 2), (4, 3)]), Treatment::Cut);
        set.until_said("n5 to deliver its hints").await;
        assert!(!set.has_ended());
        cluster.treat(&[], Treatment::Cut);
        set.end().await.unwrap();
        for n in 0..20 {
            let line = format!("GET /v1/moving/{n}?mode=strong");
            http(&cluster, 0).expect(&line, json!({"value": [1]})).await;
        }
    });
}

#[test]
fn p5_closed_keys_open_again_when_the_moving_node_dies() {
    for_seeds(1..=1, |world| async move {
        let mut cluster = start(&world, 3, FLAGS).await;
        network(|it| it.delay = Duration::from_millis(20));
        let http = http(&cluster, 1);
        let add = r#"PATCH /v1/moving/a {"add":1}"#;
        http.expect(add, json!({"value": [1]})).await;
        let set = RunningCommand::start(&command(&cluster, "set moving/"));
        while stage(&cluster, 2).await != "closed" {
            assert!(!set.has_ended());
        }
        cluster.kill(0).unwrap();
        http.expect(add, json!({"value": [2]})).await;
        cluster.resume(0).await.unwrap();
        set.end().await.unwrap();
        http.expect("GET /v1/moving/a?mode=strong", json!({"value": [2]}))
            .await;
    });
}

#[test]
fn p7_a_key_that_was_deleted_after_its_copy_does_not_return_with_the_next_attempt() {
    for_seeds(1..=2, |world| async move {
        let mut cluster = start(&world, 3, FLAGS).await;
        let (prefix, verb) = [("moving/", "set"), ("redis/0/", "remove")][world.seed as usize % 2];
        let http = http(&cluster, 1);
        http.with(
            "",
            &format!(r#"PUT /v1/{prefix}a?clock=latest {{"value":1}}"#),
        )
        .await;
        network(|it| it.delay = Duration::from_millis(20));
        let change = RunningCommand::start(&command(&cluster, &format!("{verb} {prefix}")));
        while stage(&cluster, 2).await != "closed" {
            assert!(!change.has_ended());
        }
        cluster.kill(0).unwrap();
        sleep(Duration::from_secs(4)).await;
        http.expect(&format!("DELETE /v1/{prefix}a"), json!({"status": 200}))
            .await;
        let page = http.with("", &format!("GET /v1/?prefix={prefix}")).await;
        assert_eq!(page["keys"], json!([]));
        cluster.resume(0).await.unwrap();
        change.end().await.unwrap();
        http.expect(&format!("GET /v1/{prefix}a"), json!({"status": 404}))
            .await;
    });
}

#[test]
fn a_watch_goes_on_through_moves() {
    for_seeds(1..=1, |world| async move {
        let cluster = start(&world, 3, FLAGS).await;
        let (http, mut watch) = (
            http(&cluster, 0),
            WatchTalk::to(&cluster.all_nodes()[2], "m/").await,
        );
        for (value, words) in (1..).zip(["set m/", "remove m/", "set m/"]) {
            strong(&cluster, words).await;
            watch.events().await;
            http.with(
                "",
                &format!(r#"PUT /v1/m/a?clock=latest {{"value":{value}}}"#),
            )
            .await;
            let events = watch.events().await;
            assert!(
                events.ends_with(&format!("m/a [{value}]")),
                "{words}: {events}"
            );
        }
    });
}

#[test]
fn p13_backups_have_each_key_from_the_engine_that_served_it() {
    for_seeds(1..=1, |world| async move {
        let cluster = start(&world, 3, FLAGS).await;
        let (http, admin) = (http(&cluster, 0), cluster.admin(0));
        sleep(Duration::from_secs(1)).await;
        let following = FollowingBackup::start(&world.dir, &admin);
        following.until_complete().await;
        let steps = ["set m/", "remove redis/0/", "remove m/", "set redis/0/"];
        for (value, words) in (1..).zip(steps) {
            strong(&cluster, words).await;
            for key in ["/v1/m/a", "~a"] {
                http.with(
                    "",
                    &format!(r#"PUT {key}?clock=latest {{"value":{value}}}"#),
                )
                .await;
            }
            let backup = new_path(&world.dir, "backup");
            quorate(&format!("backup {backup} --admin {admin}"))
                .await
                .unwrap();
            sleep(Duration::from_secs(8)).await;
            let now = http.with("", "POST /v1/?many=changes {}").await["cluster"]["time_ms"].take();
            for source in [
                backup,
                following.as_of(Stamp(now.as_u64().unwrap())).await.unwrap(),
            ] {
                let keys = quorate(&format!("export --backup {source}")).await.unwrap();
                let right = keys
                    .lines()
                    .filter(|it| it.contains(&format!("\"value\":[{value}]")));
                assert_eq!(
                    (right.count(), keys.lines().count()),
                    (2, 2),
                    "{words}: {keys}"
                );
            }
        }
        assert_eq!(lines_with(&world, "keys moved").len(), steps.len());
    });
}
