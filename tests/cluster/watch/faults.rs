//! Watchers while members die, stop and join.

use rustix::process::Signal;
use serde_json::{Value, json};

use super::{delete, listed, put};
use crate::support::connection::Connection;
use crate::support::redis::{RedisConnection, start_cluster};
use crate::support::watch::{PATIENCE, Watch, begin, metric, status};
use crate::support::{Client, Cluster, Node, eventually};

const KEYS: usize = 30;

/// Writes the same value to all keys, and returns them as a watcher should see them.
fn put_all(node: &Node, value: usize) -> Value {
    let write = |number| {
        let key = format!("k{number}");
        put(node, &key, &json!(value));
        (key, json!([value]))
    };
    (0..KEYS).map(write).collect()
}

/// A write that was tried twice may leave siblings, so the copy is compared with a list.
fn until_listed(watch: &mut Watch, node: &Node) {
    watch.until_it("copy of the list", |it| {
        Some(it.values()) == listed(node, "k")
    });
}

#[test]
#[ignore = "make test"]
fn kills_hints_and_a_join_lose_no_change_and_a_dead_member_causes_no_resets() {
    let mut cluster = Cluster::start(4);
    let mut watch = Watch::open(&cluster.nodes[0].client, "prefix=k", "");
    put_all(&cluster.nodes[1], 1);
    until_listed(&mut watch, &cluster.nodes[0]);
    cluster.nodes[3].kill();
    for round in 2..5 {
        put_all(&cluster.nodes[1], round);
        until_listed(&mut watch, &cluster.nodes[0]);
    }
    // On a busy machine the first reply of each member may come after the first page.
    let before = watch.resets.len();
    assert!(before <= 4, "{:?}", watch.resets);
    cluster.nodes[2].kill();
    put_all(&cluster.nodes[1], 5);
    delete(&cluster.nodes[1], "k0");
    until_listed(&mut watch, &cluster.nodes[0]);
    cluster.spawn_dead();
    watch.until_it("reset", |it| it.resets.len() > before);
    cluster.wait_ready();
    cluster.add().spawn();
    put_all(&cluster.nodes[2], 6);
    cluster.wait_ready();
    delete(&cluster.nodes[4], "k1");
    until_listed(&mut watch, &cluster.nodes[0]);
    assert_eq!(watch.entries.len(), KEYS - 1);
    let missed = r#"quorate_watch_resets_total{reason="missed"}"#;
    assert!(metric(&cluster.nodes[0].admin, missed) >= watch.resets.len());
}

/// Nothing is committed when the owners return, and their logs have no gap.
#[test]
#[ignore = "make test"]
fn keys_whose_owners_were_unreachable_at_the_start_come_when_they_return() {
    let cluster = Cluster::start(5);
    let node = &cluster.nodes[0];
    let mut earlier = Watch::open(&node.client, "prefix=k", "");
    put_all(node, 1);
    until_listed(&mut earlier, node);
    let signal_two = |signal| {
        for node in &cluster.nodes[3..] {
            node.signal(signal);
        }
    };
    signal_two(Signal::STOP);
    let mut watch = Watch::open(&node.client, "prefix=k", "");
    watch.until_it("ready", |_| true);
    signal_two(Signal::CONT);
    watch.until_it("reset", |it| {
        !it.resets.is_empty() && it.entries.len() == KEYS
    });
}

#[test]
#[ignore = "make test"]
fn all_clients_of_a_node_without_a_quorum_are_sent_away() {
    let (mut cluster, redis) = start_cluster(3, &[]);
    let mut watch = Watch::open(&cluster.nodes[0].client, "prefix=k", "");
    watch.until(&json!({}));
    let mut waiting = begin(&cluster.nodes[0].client, "/v1/other?wait=300", "");
    let mut idle = RedisConnection::to(&redis[0]);
    assert_eq!(idle.ask(&["PING"]).text(), "+PONG\r\n");
    cluster.nodes[1..].iter_mut().for_each(Node::kill);
    let node = &cluster.nodes[0];
    eventually(PATIENCE, "the node is not ready", || !node.is_ready());
    assert_eq!(Client::new().get(&node.url("?watch=true")).status, 503);
    let mut kept = Connection::to(&node.client);
    for (head, expected, closes) in [("GET /v1/k?quorum=1", 404, false), ("GET /v1/k", 503, true)] {
        let answer = kept.call(head, "", "").unwrap();
        let is_closed = answer.header("connection") == "close";
        assert_eq!((answer.status, is_closed), (expected, closes), "{head}");
    }
    let mut again = RedisConnection::to(&redis[0]);
    assert!(again.ask(&["PING"]).text().starts_with("-TRYAGAIN"));
    for connection in [&mut idle, &mut again] {
        let end = connection.try_receive().unwrap_err();
        assert_eq!(end.kind(), std::io::ErrorKind::UnexpectedEof);
    }
    assert_eq!(status(&mut waiting), 503);
    let error = watch.error();
    let code = error["code"].as_str().unwrap();
    assert!(["not_ready", "quorum_not_met"].contains(&code), "{error}");
}
