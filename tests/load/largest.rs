//! An ordinary hash at both of its limits, on nodes with the least memory.

use std::process::Command;

use serde_json::Value;

use super::memory::{MEMORY, PATIENCE, assert_within_memory, on_many_threads, succeed};
use crate::support::connection::Connection;
use crate::support::membership::change;
use crate::support::redis::{Frame, RedisConnection, start_cluster};
use crate::support::tools::this_build;
use crate::support::watch::Watch;
use crate::support::{Cluster, Node, eventually};

const FIELDS: usize = 100_000;
const RECORD: &str = "redis/0/h";

/// Repeats a command until it has a result. A busy machine may miss deadlines.
fn ask(address: &str, args: &[impl AsRef<[u8]>]) -> Frame {
    let mut last = None;
    eventually(PATIENCE, "a command succeeds", || {
        let answer = last.insert(RedisConnection::to(address).ask(args));
        !answer.is_error() || answer.text().contains("too large")
    });
    last.unwrap()
}

/// Runs a command of the program against a node, and returns all that it has said.
fn run(node: &Node, args: &[&str]) -> String {
    let mut command = Command::new(this_build());
    command.env("QUORATE_ENDPOINTS", &node.client);
    command.env("QUORATE_ADMIN_ENDPOINTS", &node.admin);
    let output = command.args(args).output().unwrap();
    let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(output.status.success(), "{args:?}: {said:.2000}");
    said
}

/// Waits until the node's own replica has this value in the field `f000000`.
fn await_replica(node: &Node, value: &str) {
    eventually(PATIENCE, "the replica has the hash", || {
        let head = "GET /v1/redis%2F0%2Fh?quorum=1&entry=f000000";
        let answer = Connection::to(&node.client).call(head, "", "");
        let answer = answer.map(|answer| serde_json::from_str::<Value>(&answer.body).unwrap());
        answer.is_ok_and(|it| it["value"][0]["f000000"] == value && it["entries"] == FIELDS)
    });
}

#[track_caller]
fn assert_all_within_memory(cluster: &Cluster, load: &str) {
    (cluster.running()).for_each(|node| assert_within_memory(node, load));
}

fn fill(address: &str) {
    let mut random = fastrand::Rng::with_seed(53);
    for part in 0..FIELDS / 5000 {
        let mut set = vec!["HSET".to_owned(), "h".to_owned()];
        for n in 5000 * part..5000 * (part + 1) {
            let value = (0..69).map(|_| random.alphabetic());
            set.extend([format!("f{n:06}"), value.collect()]);
        }
        assert!(!ask(address, &set).is_error());
    }
}

#[test]
#[ignore = "make test-largest"]
fn the_largest_hash_is_read_watched_repaired_moved_and_copied_within_the_least_memory() {
    let (mut cluster, addresses) = start_cluster(3, &MEMORY);
    cluster.nodes[0].make_ordinary("redis/0/");
    fill(&addresses[0]);
    let is_refused =
        |field, value: &str| ask(&addresses[1], &["HSET", "h", field, value]).is_error();
    assert!(is_refused("one more", "") && is_refused("f000000", &"x".repeat(200_000)));
    assert_all_within_memory(&cluster, "changes");

    on_many_threads(3, |client| {
        let all = ask(&addresses[client], &["HGETALL", "h"]);
        assert_eq!(all.items.len(), 2 * FIELDS);
        let mut rest = Connection::to(&cluster.nodes[client].client);
        assert!(succeed(&mut rest, "GET /v1/redis%2F0%2Fh", "").body.len() > 8_000_000);
    });
    assert_all_within_memory(&cluster, "whole reads");

    for node in &cluster.nodes {
        let mut watch = Watch::open(&node.client, "prefix=redis/", "");
        for value in ["a", "b", &node.client] {
            ask(&addresses[0], &["HSET", "h", "f000000", value]);
        }
        watch.until_it("the change", |it| {
            it.values()[RECORD][0]["f000000"] == *node.client
        });
    }
    assert_all_within_memory(&cluster, "watches");

    // The restart of the others leaves the repair to anti-entropy.
    cluster.nodes[2].kill();
    ask(&addresses[0], &["HSET", "h", "f000000", "missed"]);
    cluster.kill_all();
    cluster.spawn_dead();
    cluster.wait_ready();
    eventually(PATIENCE, "anti-entropy repairs the hash", || {
        let statuses = cluster.running().map(Node::status);
        let mut pairs =
            statuses.flat_map(|it| it["anti_entropy"]["pairs"].as_array().unwrap().clone());
        pairs.any(|pair| pair["keys_repaired"].as_u64() > Some(0))
    });
    await_replica(&cluster.nodes[2], "missed");
    assert_all_within_memory(&cluster, "a repair");

    let folder = tempfile::tempdir().unwrap();
    let path = |name| folder.path().join(name).to_str().unwrap().to_owned();
    let first = &cluster.nodes[0];
    run(first, &["backup", &path("backup")]);
    run(first, &["export", "--file", &path("lines")]);
    let lines = std::fs::read_to_string(path("lines")).unwrap();
    assert!(run(first, &["export", "--backup", &path("backup")]).starts_with(&lines));
    assert_all_within_memory(&cluster, "a backup and an export");

    ask(&addresses[0], &["DEL", "h"]);
    run(first, &["import", &path("lines")]);
    assert!(run(first, &["import", &path("lines")]).contains("1 unchanged"));
    assert!(run(first, &["export"]).starts_with(&lines));
    assert_all_within_memory(&cluster, "an import");

    // With three members left, the new one owns every key.
    cluster.add().spawn();
    cluster.wait_ready();
    change(&cluster, &["leave", "n2"]);
    await_replica(&cluster.nodes[3], "missed");
    for node in [0, 2, 3] {
        assert_within_memory(&cluster.nodes[node], "a transfer");
    }
}
