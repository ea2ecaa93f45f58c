//! Large hashes on real nodes, of which only the changes travel and are stored.

use std::thread;

use serde_json::{Value, json};

use super::node::{SOON, talk};
use crate::support::connection::Connection;
use crate::support::eventually;
use crate::support::redis::start_cluster;

/// Fills the hash `h` with the fields `f0`, `f1` and so on.
fn fill(address: &str, fields: usize) {
    let pairs: Vec<_> = (0..fields).map(|n| format!("f{n} {n}")).collect();
    let set = format!("hset h {}\r\n", pairs.join(" "));
    assert_eq!(talk(address, &set), format!(":{fields}|"));
}

/// Their changes reach the replicas in any order.
#[test]
#[ignore = "make test"]
fn clients_of_all_nodes_change_one_large_hash_and_see_their_own_writes() {
    let (_cluster, addresses) = start_cluster(3, &[]);
    fill(&addresses[0], 2000);
    thread::scope(|scope| {
        for client in 0..6 {
            let (here, there) = (&addresses[client % 3], &addresses[(client + 1) % 3]);
            scope.spawn(move || {
                for old in (0..40).map(|round| 40 * client + round) {
                    let change = format!("hset h new{old} x\r\nhdel h f{old}\r\nhincrby h n 1\r\n");
                    assert!(talk(here, &change).starts_with(":1|:1|:"));
                    let read = format!("hget h new{old}\r\nhexists h f{old}\r\n");
                    assert_eq!(talk(there, &read), "$1|x|:0|");
                }
            });
        }
    });
    for address in &addresses {
        assert_eq!(talk(address, "hlen h\r\nhget h n\r\n"), ":2001|$3|240|");
        assert!(talk(address, "hkeys h\r\n").starts_with("*2001|"));
    }
}

#[test]
#[ignore = "make test"]
fn a_large_hash_shrinks_to_nothing_and_begins_anew() {
    let (_cluster, addresses) = start_cluster(3, &[]);
    fill(&addresses[0], 500);
    let names: Vec<_> = (1..500).map(|n| format!("f{n}")).collect();
    let remove = format!("hdel h {}\r\n", names.join(" "));
    assert_eq!(talk(&addresses[1], &remove), ":499|");
    assert_eq!(talk(&addresses[2], "hgetall h\r\n"), "*2|$2|f0|$1|0|");
    assert_eq!(talk(&addresses[0], "hdel h f0\r\nexists h\r\n"), ":1|:0|");
    fill(&addresses[1], 700);
    assert_eq!(
        talk(&addresses[2], "keys *\r\ndel h\r\nhlen h\r\n"),
        "*1|$1|h|:1|:0|"
    );
}

/// Each node is away in turn, so every one of them returns as a stale replica, and one as the deciding owner.
#[test]
#[ignore = "make test"]
fn a_node_that_has_missed_changes_of_a_large_hash_loses_none() {
    let (mut cluster, addresses) = start_cluster(3, &[]);
    fill(&addresses[0], 2000);
    // A node that has just been killed may still be asked to decide.
    let is_served = |address| talk(address, "hset h probe 1\r\n").starts_with(':');
    for away in 0..3 {
        let (here, back) = (&addresses[(away + 1) % 3], &addresses[away]);
        cluster.nodes[away].kill();
        eventually(SOON, "a write without the node", || is_served(here));
        for n in 10 * away..10 * (away + 1) {
            let change = format!("hdel h f{n}\r\nhincrby h n 1\r\n");
            assert_eq!(talk(here, &change), format!(":1|:{}|", n + 1));
        }
        cluster.nodes[away].spawn();
        cluster.wait_ready();
        eventually(SOON, "a write at the node", || is_served(back));
        let left = 2002 - 10 * (away + 1);
        assert_eq!(talk(back, "hlen h\r\n"), format!(":{left}|"));
    }
    cluster.kill_all();
    cluster.spawn_dead();
    cluster.wait_ready();
    for address in &addresses {
        eventually(SOON, "a write after the restart", || is_served(address));
        assert_eq!(talk(address, "hmget h n f0\r\n"), "*2|$2|30|$-1|");
        assert!(talk(address, "hkeys h\r\n").starts_with("*1972|"));
    }
}

#[test]
#[ignore = "make test"]
fn rest_reads_and_changes_single_entries_of_a_small_and_of_a_large_hash() {
    let (cluster, addresses) = start_cluster(3, &[]);
    let mut rest = Connection::to(&cluster.nodes[1].client);
    let mut call = |head: &str, lines: &str, body: &str| {
        let lines = format!("content-type: application/json\r\n{lines}");
        let answer = rest.call(head, &lines, body).unwrap();
        (
            answer.status,
            serde_json::from_str::<Value>(&answer.body).unwrap(),
        )
    };
    for fields in [3, 2000] {
        fill(&addresses[0], fields);
        let part = |value| {
            (
                200,
                json!({"value": [value], "type": "map", "entries": fields}),
            )
        };
        let add = r#"{"fields":{"f1":{"add":4}}}"#;
        let changed = call(
            "PATCH /v1/redis%2F0%2Fh",
            "Prefer: wait=1, Return=minimal\r\n",
            add,
        );
        assert_eq!(changed, part(json!({"f1": 5})));
        let read = call("GET /v1/redis%2F0%2Fh?entry=f2&entry=f1&entry=none", "", "");
        assert_eq!(read, part(json!({"f1": 5, "f2": 2})));
        assert_eq!(
            call("GET /v1/redis%2F0%2Fh?entry=none", "", ""),
            part(json!({}))
        );
        let (_, whole) = call("PATCH /v1/redis%2F0%2Fh", "", add);
        assert_eq!(whole["value"][0].as_object().unwrap().len(), fields);
        assert_eq!(talk(&addresses[0], "hset h 'a b+' 1"), ":1|");
        let spaced = call("GET /v1/redis%2F0%2Fh?entry=a+b%2B", "", "");
        assert_eq!(spaced.1["value"], json!([{"a b+": 1}]));
        assert_eq!(call("GET /kv/redis%2F0%2Fh?entry=f1", "", "").0, 400);
        assert_eq!(talk(&addresses[2], "del h\r\n"), ":1|");
        assert_eq!(call("GET /v1/redis%2F0%2Fh?entry=f1", "", "").0, 404);
    }
}
