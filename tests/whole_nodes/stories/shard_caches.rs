//! Caches on a shard, and what the nodes report of its keys.

use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use quorate::client::{Client, Request};
use quorate_lab::harness::Cluster;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::key_moves::until_stored;
use super::shard::lines_with;
use super::shard_http::HttpTalk;
use super::{RedisTalk, start, status, talk, within};
use crate::commands::quorate;
use crate::seeds::for_seeds;
use crate::workloads::caches::miscount;
use crate::workloads::{REPAIR_TIME, ask, of_admin};
use crate::world::World;

/// It holds 600 of the keys that [`fill`] writes.
const SIZE: u64 = 60_000;

/// Writes keys of 100 bytes each, if their prefix has one letter.
async fn fill(redis: &mut RedisTalk, prefix: &str, numbers: Range<u32>) {
    let sets = numbers.map(|it| format!("SET {prefix}{it:04} {:085}", 0));
    let replies = redis.say(&Vec::from_iter(sets).join("|")).await;
    assert!(!replies.contains('-'), "{replies}");
}

async fn read_hot_keys(redis: &mut RedisTalk) {
    let keys = String::from_iter((0..100).map(|it| format!(" h{it:04}")));
    assert_eq!(redis.number(&format!("EXISTS{keys}")).await, 100);
}

async fn set_rule(cluster: &Cluster, rule: Value) -> Value {
    let answer = ask(&cluster.admin(0), "POST", "/cluster/cache", Some(&rule)).await;
    let (code, answer) = answer.unwrap();
    assert_eq!(code, 200, "{answer}");
    answer
}

/// The figure in a line of `INFO` or of the metrics that begins with this name, or 0.
fn figure(text: &str, name: &str) -> u64 {
    let rest = text.split(['|', '\n']).find_map(|it| it.strip_prefix(name));
    rest.map_or(0, |rest| rest[1..].parse().unwrap())
}

/// The sums over all nodes of a field of `INFO`, and of a metric.
async fn sums(cluster: &Cluster, field: &str, metric: &str) -> [u64; 2] {
    let mut sums = [0; 2];
    for node in cluster.all_nodes() {
        let (mut client, request) = (Client::new(node.admin()), Request::get("/metrics"));
        let page = client.ask(&request, REPAIR_TIME).await.unwrap().body;
        sums[0] += figure(&talk(node, "INFO").await, field);
        sums[1] += figure(str::from_utf8(&page).unwrap(), metric);
    }
    sums
}

/// Waits until the cache fits by a scan, and requires its own counts to agree. Returns the keys with this prefix.
async fn kept(at: &str, prefix: &str) -> u64 {
    let usage = async |prefix: &str| {
        of_admin(at, &format!("/usage?prefix=redis/0/{prefix}")).await["total"].clone()
    };
    let fits =
        async || (SIZE * 9 / 10..=SIZE).contains(&usage("").await["bytes"].as_u64().unwrap_or(0));
    within(10, "the cache fits", fits).await;
    assert_eq!(miscount(at).await, None);
    usage(prefix).await["keys"].as_u64().unwrap()
}

async fn evictions_through_elections(world: Rc<World>) {
    let mut cluster = start(&world, 4, "").await;
    let leader = || {
        lines_with(&world, "this node leads the shard")
            .last()
            .unwrap()
            .1
    };
    // The last node has no replica.
    let at = cluster.all_nodes()[3].client();
    let mut redis = RedisTalk::to(&cluster.all_nodes()[3]).await;
    fill(&mut redis, "c", 0..500).await;
    fill(&mut redis, "h", 0..100).await;
    fill(&mut redis, "d", 0..400).await;
    redis.say("SELECT 1|SET session 1|SELECT 0").await;
    let forecast = json!({"prefix": "redis/0/", "size": SIZE, "dry_run": true});
    let forecast = &set_rule(&cluster, forecast).await["cache"];
    let figures = ["keys", "bytes", "excess_bytes"].map(|it| &forecast[it]);
    assert_eq!(figures, [1000, 100_000, 40_000], "{forecast}");
    set_rule(&cluster, json!({"prefix": "redis/0/", "size": SIZE})).await;
    assert_eq!(kept(&at, "d").await, 400);
    let keys = kept(&at, "").await;
    let evicted = sums(&cluster, "evicted_keys", "quorate_evicted_keys_total").await;
    assert_eq!(evicted, [1000 - keys; 2]);
    let used = "quorate_cache_used_bytes{prefix=\"redis/0/\"}";
    let is_shown = async || sums(&cluster, "used_memory", used).await == [400 * keys, 100 * keys];
    within(5, "all nodes show the cache, and one counts it", is_shown).await;

    // A leader that stops passes on what it knows of the reads.
    read_hot_keys(&mut redis).await;
    let former = leader();
    assert!(cluster.stop(former).await.unwrap());
    fill(&mut redis, "e", 0..300).await;
    assert_eq!(kept(&at, "h").await, 100);
    cluster.resume(former).await.unwrap();

    // After a crash, the order of the writes decides.
    cluster.kill(leader()).unwrap();
    fill(&mut redis, "f", 0..500).await;
    assert_eq!([kept(&at, "f").await, kept(&at, "d").await], [500, 0]);
    assert_eq!(redis.say("SELECT 1|GET session").await, "+OK|$1|1|");
}

async fn puts_and_refusals(world: Rc<World>) {
    let cluster = start(&world, 3, "").await;
    let at = cluster.all_nodes()[1].client();
    let mut redis = RedisTalk::to(&cluster.all_nodes()[2]).await;
    let rule = json!({"prefix": "redis/0/c", "size": 2000, "only_expiring": true});
    set_rule(&cluster, rule).await;
    let cache = async || of_admin(&at, "/cluster/cache").await["rules"][0].clone();
    within(5, "the rule applies", async || cache().await["keys"] == 0).await;
    let put = async |key: &str, body: Value| {
        let path = format!("/v1/redis/0/{key}");
        ask(&at, "PUT", &path, Some(&body)).await.unwrap()
    };
    for (key, code, value) in [("cached", 200, 3), ("other", 412, 2)] {
        let (_, first) = put(key, json!({"value": 1, "clock": "latest"})).await;
        redis.say(&format!("INCR {key}")).await;
        let late = put(key, json!({"value": 3, "clock": first["clock"]})).await;
        assert_eq!(
            (late.0, redis.number(&format!("GET {key}")).await),
            (code, value)
        );
    }

    fill(&mut redis, "c", 0..20).await;
    assert!(redis.say("INCR cached").await.starts_with("-OOM eviction"));
    let (code, refusal) = put("cached", json!({"value": 1, "clock": "latest"})).await;
    assert_eq!((code, &refusal["reason"]), (507, &json!("cache")));
    assert_eq!(cache().await["refusing"][0]["reason"], "overfull");
    let is_found = async || {
        of_admin(&at, "/figures")
            .await
            .to_string()
            .contains("cache_full")
    };
    within(30, "a finding", is_found).await;
    redis.say("DEL c0000").await;
    assert_eq!(redis.number("INCR cached").await, 4);
    let lines = ["a cache refuses writes", "a cache accepts writes again"];
    assert!(lines.iter().all(|it| !lines_with(&world, it).is_empty()));
}

async fn reports_of_commands(world: Rc<World>) {
    let cluster = start(&world, 3, "--log-actions yes --log-keys yes").await;
    let nodes = cluster.all_nodes();
    let mut redis = RedisTalk::to(&nodes[1]).await;
    redis
        .say("SELECT 2|MSET hot 1 other 2|SET brief 1 PX 1|MGET other absent")
        .await;
    redis.say(&["GET hot"; 400].join("|")).await;
    // Hot keys are sampled, so the two counts must lie far apart.
    redis.say(&["RPUSH jobs 1"; 100].join("|")).await;
    redis
        .say("MULTI|GET missing|DEL other|EXEC|GET too many|SELECT 3|FLUSHDB")
        .await;

    let top = of_admin(&nodes[0].client(), "/top").await;
    assert_eq!(top["keys"][0]["key"], "redis/2/hot", "{top}");
    assert!((200..700).contains(&top["keys"][0]["reads"].as_u64().unwrap()));
    assert_eq!(top["queues"][0]["key"], "redis/2/jobs", "{top}");
    assert_eq!(top["slowest"][0]["protocol"], "redis", "{top}");
    let lines = [
        "redis/2/hot",
        "redis/2/other",
        "redis/2/too",
        "FLUSHDB of database 3",
    ];
    let [hot, other, invalid, flushes] = lines.map(|it| lines_with(&world, it).len());
    assert!(
        (hot, other, invalid) == (401, 3, 0) && flushes > 0,
        "{hot} {other} {invalid} {flushes}"
    );

    let has_expired =
        async || sums(&cluster, "expired_keys", "quorate_expired_keys_total").await == [1; 2];
    within(5, "the expired key counts", has_expired).await;
    let hits = sums(&cluster, "keyspace_hits", "quorate_keyspace_hits_total").await;
    let misses = sums(&cluster, "keyspace_misses", "quorate_keyspace_misses_total").await;
    assert_eq!([hits, misses], [[401; 2], [2; 2]]);
    for node in nodes {
        within(5, "its keys", async || status(node).await["keys"] == 2).await;
    }
    let create = json!({"value": 1});
    ask(&nodes[0].client(), "POST", "/v1/on-ring", Some(&create)).await;
    let usage = of_admin(&nodes[2].client(), "/usage").await;
    assert_eq!(usage["total"]["keys"], 3, "{usage}");
    assert_eq!(usage["groups"][0]["prefix"], "redis/", "{usage}");
}

#[test]
fn p2_a_cache_on_a_shard_keeps_its_size_and_its_hot_keys_through_elections() {
    for_seeds(1..=1, evictions_through_elections);
}

#[test]
fn p13_a_cache_on_a_shard_takes_a_put_with_an_old_clock_and_says_when_it_is_full() {
    for_seeds(1..=1, puts_and_refusals);
}

#[test]
fn the_commands_on_a_shard_show_in_top_the_log_the_metrics_and_the_status() {
    for_seeds(1..=1, reports_of_commands);
}

#[test]
fn p2_an_http_prefix_moves_to_the_shard_as_a_cache_and_back_to_the_ring_afterwards() {
    for_seeds(1..=1, |world| async move {
        let cluster = start(&world, 3, "").await;
        let at = cluster.all_nodes()[2].client();
        let http = HttpTalk(at.clone());
        let run = async |words: &str| {
            quorate(&format!("{words} --yes --admin {}", cluster.admin(1))).await
        };
        let write = async |prefix: &str, numbers: Range<u32>| {
            for number in numbers {
                let put = format!(r#"POST /v1/{prefix}{number} {{"value":"{number:01000}"}}"#);
                http.expect(&put, json!({"status": 201})).await;
            }
        };
        let pages = async || {
            let mut page = http
                .with("", "GET /v1/?prefix=pages/&values=true&limit=1000")
                .await;
            let keys = page["keys"].as_array_mut().unwrap().iter_mut();
            Vec::from_iter(keys.map(|it| [it["key"].take(), it["value"].take()]))
        };
        write("carts/", 0..5).await;
        write("pages/", 0..30).await;
        let on_ring = pages().await;

        run(&format!("cache set pages/ --size {SIZE}"))
            .await
            .unwrap();
        until_stored(&cluster, [5, 30]).await;
        assert_eq!(pages().await, on_ring);
        let why = run("strong remove pages/").await.unwrap_err();
        assert!(why.contains("quorate cache remove"), "{why}");
        write("pages/", 30..130).await;
        within(10, "the cache fits", async || pages().await.len() < 60).await;
        assert_eq!(miscount(&at).await, None);
        let cached = pages().await;
        assert!(cached.len() > 45, "{}", cached.len());

        run("cache remove pages/").await.unwrap();
        until_stored(&cluster, [5 + cached.len() as u64, 0]).await;
        assert_eq!(pages().await, cached);
        write("pages/", 130..230).await;
        sleep(Duration::from_secs(10)).await;
        assert_eq!(pages().await.len(), cached.len() + 100);
    });
}
