//! Backups of the shard.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::SeqCst};
use std::thread;

use serde_json::json;

use super::{PATIENCE, command, destroy, succeeds};
use crate::support::advice::{refusal, try_typed, typed};
use crate::support::following::{Exported, FollowedBackup};
use crate::support::load::{Stop, paced};
use crate::support::redis::{RedisConnection, start_cluster};
use crate::support::{Client, Cluster, eventually};

const TRANSFER: &str = "redis.call('DECR', 'from') return redis.call('INCR', 'to')";

fn add(address: &str, key: &str, amount: &str) -> i64 {
    let answer = RedisConnection::to(address).ask(&["INCRBY", key, amount]);
    answer.integer().expect(key)
}

/// Returns the node whose file has the rows of the shard.
fn back_up(cluster: &Cluster) -> usize {
    let taken = succeeds(cluster, "backup taken --timeout 60");
    let mut nodes = taken["nodes"].as_array().unwrap().iter();
    nodes.position(|it| it["shard_rows"] != 0).unwrap()
}

/// Runs `work` while a client makes transfers. It gets the number of those that were acknowledged so far.
pub(super) fn beside_transfers<T>(address: &str, work: impl FnOnce(&AtomicI64) -> T) -> T {
    let (stop, acknowledged) = (AtomicBool::new(false), AtomicI64::new(0));
    thread::scope(|scope| {
        let _stop = Stop(&stop);
        scope.spawn(|| {
            let mut client = RedisConnection::to(address);
            for _ in paced(&stop) {
                let answer = client.ask(&["EVAL", TRANSFER, "0"]);
                acknowledged.store(answer.integer().unwrap(), SeqCst);
            }
        });
        eventually(PATIENCE, "the load runs", || acknowledged.load(SeqCst) > 20);
        work(&acknowledged)
    })
}

pub(super) fn transferred(keys: &Exported) -> [i64; 2] {
    ["redis/0/from", "redis/0/to"].map(|key| keys[key]["value"][0].as_i64().unwrap())
}

#[test]
#[ignore = "make test"]
fn p13_a_restore_of_all_members_has_the_acknowledged_transactions_of_the_shard_whole() {
    let (mut cluster, addresses) = start_cluster(3, &[]);
    let (http, large) = (Client::new(), "x".repeat(3 << 20));
    let on_ring = cluster.nodes[0].url("cart");
    assert_eq!(http.post(&on_ring, &json!(1)).status, 201);
    let mut client = RedisConnection::to(&addresses[0]);
    assert!(!client.ask(&["SET", "large", &large]).is_error());
    // The leader then has a checkpoint without the transfers.
    succeeds(&cluster, "backup earlier --timeout 60");
    let before = beside_transfers(&addresses[1], |acknowledged| {
        let before = acknowledged.load(SeqCst);
        back_up(&cluster);
        before
    });
    add(&addresses[0], "later", "1");
    let exported = FollowedBackup::of(&cluster).export("--backup taken").0;
    let [from, to] = transferred(&exported);
    assert!(to >= before && from == -to, "{from} {to} {before}");
    assert_eq!(exported.len(), ["cart", "large", "from", "to"].len());
    let mut clocks = Vec::new();
    for how in ["", "", " --separate other"] {
        destroy(&mut cluster.nodes);
        succeeds(&cluster, &format!("restore taken --to .{how}"));
        cluster.spawn_all();
        cluster.wait_ready();
        cluster.wait_for_three_voters();
        let [from, to, later] = ["from", "to", "later"].map(|key| add(&addresses[2], key, "0"));
        assert!(to >= before && from == -to, "{from} {to} {before}");
        assert_eq!(later, 0);
        let restored = RedisConnection::to(&addresses[1]).ask(&["GET", "large"]);
        assert!(restored.string() == Some(large.as_bytes()));
        assert_eq!(http.get(&on_ring).json()["value"], json!([1]));
        let read = http.get(&cluster.nodes[0].url("redis/0/large"));
        clocks.push(read.json()["clock"].clone());
    }
    assert_ne!(clocks[0], clocks[1]);
}

#[test]
#[ignore = "make test"]
fn p13_a_restored_leader_waits_for_the_other_replicas_and_takes_their_later_writes() {
    let (mut cluster, addresses) = start_cluster(3, &[]);
    add(&addresses[0], "counter", "1");
    let leader = back_up(&cluster);
    add(&addresses[0], "counter", "1");
    cluster
        .nodes
        .iter_mut()
        .for_each(crate::support::Node::kill);
    destroy(&mut cluster.nodes[leader..=leader]);
    let name = cluster.nodes[leader].name.clone();
    succeeds(&cluster, &format!("restore taken --node {name} --to ."));
    cluster.spawn_all();
    cluster.wait_ready();
    cluster.wait_for_three_voters();
    assert_eq!(add(&addresses[leader], "counter", "1"), 3);
}

#[test]
#[ignore = "make test"]
fn a_restored_shard_goes_on_without_a_member_only_when_an_operator_says_so() {
    let (mut cluster, addresses) = start_cluster(3, &[]);
    add(&addresses[0], "counter", "1");
    let leader = back_up(&cluster);
    destroy(&mut cluster.nodes);
    succeeds(&cluster, "restore taken --to .");
    for node in [0, leader.max(1)] {
        cluster.nodes[node].spawn();
    }
    eventually(PATIENCE, "the verdict names the backup", || {
        let status = command(&cluster, "status").output().unwrap();
        String::from_utf8_lossy(&status.stdout).contains("has the keys of a backup")
    });
    let recovered = succeeds(&cluster, "shards recover --yes --timeout 60");
    assert_eq!(recovered["from_backup"], true, "{recovered}");
    assert_eq!(add(&addresses[0], "counter", "1"), 2);
}

#[test]
#[ignore = "make test"]
fn a_recovery_on_the_last_of_three_nodes_advises_an_export_that_has_the_keys() {
    let (mut cluster, addresses) = start_cluster(3, &[]);
    let leader = cluster.wait_for_three_voters();
    add(&addresses[leader], "counter", "7");
    let plan = "quorate cluster weight n1 2 --dry-run -o table";
    assert!(typed(&cluster.nodes[0], plan).contains("leave out the shard"));
    cluster.nodes.swap(0, leader);
    destroy(&mut cluster.nodes[1..]);
    let forget = format!("quorate cluster forget {}", cluster.nodes[1].name);
    let mut said = refusal(&cluster.nodes[0], &forget);
    assert!(said.contains("needs a majority of the members"), "{said}");
    let advises = |report: &str, steps: &str| {
        let report = format!("quorate {report} -o table");
        eventually(PATIENCE, steps, || {
            try_typed(&cluster.nodes[0], &report).1.contains(steps)
        });
    };
    advises("status", "quorate shards recover, then quorate export");
    advises("shards", "disks are lost: quorate shards recover");
    eventually(PATIENCE, "the shard is recovered", || {
        let ended = command(&cluster, "shards recover --yes").output().unwrap();
        said = String::from_utf8(ended.stderr).unwrap();
        ended.status.success()
    });
    let advice = said
        .split('`')
        .nth(1)
        .and_then(|it| it.strip_prefix("quorate "));
    let mut export = command(&cluster, advice.expect(&said));
    export.env("QUORATE_ENDPOINTS", &cluster.nodes[0].client);
    let exported = export.output().unwrap();
    let lines = String::from_utf8(exported.stdout).unwrap();
    assert!(
        exported.status.success(),
        "{}",
        String::from_utf8_lossy(&exported.stderr)
    );
    assert!(
        lines.contains("redis/0/counter") && lines.contains("[7]"),
        "{lines}"
    );
}
