//! Lists of the keys on a shard, and reads that wait for its disk.

use std::rc::Rc;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{RedisTalk, numbered, start, talk};
use crate::seeds::for_seeds;
use crate::workloads::ask;
use crate::world::World;

/// All keys in byte order. Those of the databases 0 to 15 are on the shard.
const KEYS: [&str; 14] = [
    "cart/1",
    "redis/0",
    "redis/0/a",
    "redis/0/b/1",
    "redis/0/b/2",
    "redis/00",
    "redis/1/a",
    "redis/10/a",
    "redis/16/a",
    "redis/2/a",
    "redis/9/a/b",
    "redis/9/z",
    "redis/x",
    "user/1",
];

async fn page(at: &str, query: &str) -> Value {
    let (status, page) = ask(at, "GET", &format!("/v1/?{query}"), None)
        .await
        .unwrap();
    assert_eq!(status, 200, "{query}: {page}");
    page
}

/// The keys and folders of all pages. Each page but the last must be full.
async fn listed(at: &str, query: &str, limit: usize) -> Vec<String> {
    let (mut all, mut after) = (Vec::new(), String::new());
    loop {
        let page = page(at, &format!("{query}&limit={limit}{after}")).await;
        let keys = page["keys"].as_array().unwrap().iter().map(|it| &it["key"]);
        let names = keys.chain(page["prefixes"].as_array().into_iter().flatten());
        let mut names = Vec::from_iter(names.map(|it| it.as_str().unwrap().to_owned()));
        names.sort();
        all.extend_from_slice(&names);
        let Some(next) = page["next"].as_str() else {
            return all;
        };
        assert_eq!(names.len(), limit, "{query}: {page}");
        after = format!("&after={next}");
    }
}

async fn pages_have_the_keys_of_both_engines(at: &str) {
    for prefix in ["", "redis/", "redis/0", "redis/1", "redis/0/", "redis/0/b"] {
        let keys = KEYS.into_iter().filter(|key| key.starts_with(prefix));
        let folded = keys.clone().map(|key| {
            let slash = key[prefix.len()..].find('/');
            slash.map_or(key, |at| &key[..=prefix.len() + at])
        });
        let (keys, mut folded) = (Vec::from_iter(keys), Vec::from_iter(folded));
        folded.dedup();
        for limit in [1, 2, 3, 100] {
            let query = format!("prefix={prefix}");
            assert_eq!(listed(at, &query, limit).await, keys);
            let query = format!("{query}&delimiter=/");
            assert_eq!(listed(at, &query, limit).await, folded, "{query}");
        }
    }
    let rest = page(at, "prefix=redis/0/&after=redis/0/a&limit=1&estimate=true").await;
    assert_eq!(rest["estimate"], 2);
}

/// A map of the ring is the model for one of the shard.
async fn a_page_shows_values_as_a_read_does(at: &str, redis: &mut RedisTalk) {
    let change = json!({"fields": {"name": {"set": "Ada"}}});
    let mut entries = Vec::new();
    for key in ["map", "redis/3/map"] {
        let path = format!("/v1/{key}?ttl=100");
        ask(at, "PATCH", &path, Some(&change)).await.unwrap();
        let mut entry = page(at, &format!("prefix={key}")).await["keys"][0].take();
        assert!(entry["expires"][0].take().is_string() && entry["key"].take() == key);
        entries.push(entry);
    }
    assert_eq!(entries[0], entries[1]);
    let fill = "for i=1,9 do redis.call('hset','huge',i,string.rep('x',1000000)) end";
    redis.say(&format!("SELECT 3|EVAL \"{fill}\" 0")).await;
    let huge = page(at, "prefix=redis/3/&values=true").await;
    let shown = &huge["keys"][0];
    assert!(shown["huge"] == true && shown["entries"] == 9, "{shown}");
    assert_eq!(huge["next"], "redis/3/huge");
    let rest = page(at, "prefix=redis/&after=redis/3/huge&values=true").await;
    let (_, read) = ask(at, "GET", "/v1/redis/3/map", None).await.unwrap();
    for field in ["value", "type", "clock", "expires"] {
        assert_eq!(rest["keys"][0][field], read[field], "{field}");
    }
}

async fn lists(world: Rc<World>) {
    let cluster = start(&world, 3, "").await;
    let nodes = cluster.all_nodes();
    for (number, key) in KEYS.into_iter().enumerate() {
        // A checkpoint takes the first half.
        if number == KEYS.len() / 2 {
            sleep(Duration::from_secs(11)).await;
        }
        let (path, body) = (format!("/v1/{key}"), json!({"value": 1}));
        let created = ask(&nodes[0].client(), "POST", &path, Some(&body)).await;
        assert_eq!(created.unwrap().0, 201);
    }
    pages_have_the_keys_of_both_engines(&nodes[1].client()).await;
    let mut redis = RedisTalk::to(&nodes[0]).await;
    a_page_shows_values_as_a_read_does(&nodes[2].client(), &mut redis).await;
}

#[test]
fn a_list_has_the_keys_of_the_ring_and_of_the_shard_in_one_order() {
    for_seeds(1..=1, lists);
}

/// After a restart, all keys are only on the disk.
async fn slow_reads(world: Rc<World>) {
    const READ_TIME: Duration = Duration::from_millis(100);
    let mut cluster = start(&world, 1, "").await;
    let fill = format!("MSET {}", numbered(20, |it| format!("key{it} {it}")));
    assert_eq!(talk(&cluster.all_nodes()[0], &fill).await, "+OK|");
    sleep(Duration::from_secs(11)).await;
    cluster.kill(0).unwrap();
    cluster.resume(0).await.unwrap();
    let node = &cluster.all_nodes()[0];
    let mut busy = RedisTalk::to(node).await;
    assert_eq!(busy.number("INCR hot").await, 1);
    world.hosts.of("n1").disk.state().shard_read_time = READ_TIME;
    let slow_requests = async {
        assert_eq!(talk(node, "MGET key1 key2").await, "*2|$1|1|$1|2|");
        assert_eq!(talk(node, "KEYS key7").await, "*1|$4|key7|");
        let scanned = talk(node, "SCAN 0 MATCH key8").await;
        assert_eq!(scanned, "*2|$1|0|*1|$4|key8|");
        let keys = listed(&node.client(), "prefix=redis/0/key1", 100).await;
        assert_eq!(keys.len(), 11);
        let read = ask(&node.client(), "GET", "/v1/redis/0/key9", None).await;
        assert_eq!(read.unwrap().1["value"], json!([9]));
    };
    let hot_requests = async {
        loop {
            let began = Instant::now();
            busy.number("INCR hot").await;
            assert!(began.elapsed() < READ_TIME / 2, "{:?}", began.elapsed());
            sleep(READ_TIME / 10).await;
        }
    };
    tokio::select! {
        biased;
        () = hot_requests => {}
        () = slow_requests => {}
    }
}

#[test]
fn cold_keys_scans_and_lists_delay_no_other_client_of_a_slow_disk() {
    for_seeds(1..=2, slow_reads);
}
