//! A node keeps its own files within the space that it has, and starts with what is left.

use std::time::Duration;

use super::disk_full::{Disk, free_bytes, noise};
use crate::support::redis::{RedisConnection, start_cluster};
use crate::support::{Cluster, eventually, free_address};

const MIB: u64 = 1 << 20;
const FILLING_TIME: Duration = Duration::from_mins(4);
const START_TIME: Duration = Duration::from_mins(1);

/// Starts a node on each disk, and returns the address of the first one's Redis listener. The keys of the first
/// database are ordinary.
pub(super) fn start_on(disks: &[Disk]) -> (Cluster, String) {
    let mut cluster = Cluster::prepare(disks.len(), &["--memory", "256MiB"]);
    let address = free_address();
    (cluster.nodes[0].extra).extend(["--redis".to_owned(), address.clone()]);
    for (node, disk) in cluster.nodes.iter_mut().zip(disks) {
        node.data = disk.data();
        node.spawn();
    }
    cluster.wait_ready();
    cluster.nodes[0].make_ordinary("redis/0/");
    (cluster, address)
}

/// Sends these SETs without a pause, and returns how many the disks have refused.
fn set_all(client: &mut RedisConnection, keys: std::ops::Range<usize>, value: &str) -> usize {
    for key in keys.clone() {
        client.send(&["SET", &key.to_string(), value]);
    }
    keys.filter(|_| client.receive().text().starts_with("-OOM"))
        .count()
}

#[test]
#[ignore = "make test-full, busy"]
fn p13_a_node_starts_with_any_free_space_and_its_deletes_free_the_disk() {
    let disks = [Disk::new("156m")];
    let (mut cluster, address) = start_on(&disks);
    let (node, disk) = (&mut cluster.nodes[0], &disks[0]);
    let (mut client, value, mut keys) = (RedisConnection::to(&address), noise(1, 200_000), 0);
    eventually(FILLING_TIME, "the disk is full", || {
        keys += 5;
        set_all(&mut client, keys - 5..keys, &value);
        free_bytes(&disk.data()) < 90 * MIB
    });
    for (key, free) in [30, 20, 12, 9, 6, 16].into_iter().enumerate() {
        node.kill();
        disk.leave(0);
        disk.free();
        disk.leave(free * MIB);
        node.spawn();
        eventually(START_TIME, "it is ready", || {
            assert!(node.is_running(), "it has exited, with {free} MiB");
            node.is_ready()
        });
        client = RedisConnection::to(&address);
        let deleted = client.ask(&["DEL", &key.to_string()]).text();
        assert_eq!(deleted, ":1\r\n", "with {free} MiB");
    }
    for key in 0..keys {
        assert!(!client.ask(&["DEL", &key.to_string()]).is_error());
    }
    eventually(START_TIME, "writes resume", || {
        set_all(&mut client, 0..1, &value) == 0
    });
}

#[test]
#[ignore = "make test-full, busy"]
fn p13_journals_stay_bounded_after_hints_are_handed_over() {
    let (mut cluster, addresses) = start_cluster(3, &["--memory", "256MiB"]);
    cluster.nodes[0].make_ordinary("redis/0/");
    let (mut client, value) = (RedisConnection::to(&addresses[0]), noise(1, 100_000));
    // The hints fill four memtables. The table with their removals therefore starts a merge of tables,
    // whose result is empty.
    let mut write_all = |at_once| {
        for first in (0..190).step_by(at_once) {
            assert_eq!(set_all(&mut client, first..first + at_once, &value), 0);
        }
    };
    cluster.nodes[2].stop();
    write_all(1);
    cluster.nodes[2].spawn();
    cluster.wait_ready();
    eventually(START_TIME, "the hints are handed over", || {
        let mut nodes = cluster.nodes.iter();
        nodes.all(|node| node.status()["hints"]["n3"].is_null())
    });
    for _ in 0..25 {
        write_all(10);
    }
    eventually(START_TIME, "no node has more than two journals", || {
        let journals = |status: serde_json::Value| status["disk_usage"]["journal"].as_u64();
        let mut nodes = cluster.nodes.iter();
        nodes.all(|node| journals(node.status()).unwrap() < 160 * MIB)
    });
}

/// Values below 4 KiB are stored inside the tables, so every merge of tables rewrites those values.
#[test]
#[ignore = "make test-full, busy"]
fn p13_the_merges_of_an_unpaced_load_stay_within_the_reserve() {
    let disks = [Disk::new("556m")];
    let (cluster, address) = start_on(&disks);
    let (mut client, text) = (RedisConnection::to(&address), noise(1, 1 << 20));
    let (mut keys, mut least, mut refused) = (0, u64::MAX, 0);
    eventually(FILLING_TIME, "the disk stays full", || {
        for key in keys..keys + 500 {
            // Equal values would be compressed.
            let value = &text[key * 3900 % 1_000_000..][..3900];
            client.send(&["SET", &key.to_string(), value]);
        }
        keys += 500;
        let is_refused = |_: &usize| {
            least = least.min(free_bytes(&disks[0].data()));
            client.receive().text().starts_with("-OOM")
        };
        let is_full = (0..500).filter(is_refused).count() == 500;
        refused = if is_full { refused + 1 } else { 0 };
        refused == 100
    });
    let log = cluster.nodes[0].log_text();
    assert!(!log.contains("store reopened"), "{log}");
    assert!(least > 4 * MIB, "{least} bytes were free");
    assert!(cluster.nodes[0].status()["bytes"].as_u64().unwrap() > 100 * MIB);
}
