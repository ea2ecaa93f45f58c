//! P11 for the shard: a damaged replica returns nothing wrong, and the others rebuild it.

use std::cmp::Reverse;
use std::path::PathBuf;
use std::time::Duration;

use super::corruption::{Damage, spoil};
use crate::support::redis::{RedisConnection, start_cluster};
use crate::support::{Node, eventually};

const PATIENCE: Duration = Duration::from_mins(1);
const KEYS: usize = 20_000;

/// Sets the keys from 1 on to their names. A script could miss its time limit on a busy machine.
fn fill(address: &str, keys: usize) {
    let pairs = (1..=keys).flat_map(|it| [it.to_string(), it.to_string()]);
    let command = Vec::from_iter(["MSET".to_owned()].into_iter().chain(pairs));
    assert_eq!(RedisConnection::to(address).ask(&command).text(), "+OK\r\n");
}

/// The first of the largest files in a folder below the node's shard.
fn file_in(node: &Node, folder: &str) -> Option<PathBuf> {
    let files = node.data.join("shard").join(folder).read_dir().unwrap();
    let files = files.map(|it| it.unwrap().path());
    files.min_by_key(|it| (Reverse(it.metadata().unwrap().len()), it.clone()))
}

/// `KEYS` reads the rows of all keys.
fn has_last_key(address: &str) -> bool {
    let listed = RedisConnection::to(address).ask(&["KEYS", "2000?"]);
    listed.text() == format!("*1\r\n$5\r\n{KEYS}\r\n")
}

#[test]
#[ignore = "make test, busy"]
fn p11_a_replica_with_damaged_rows_or_a_damaged_log_is_rebuilt_at_its_next_start() {
    let (mut cluster, redis) = start_cluster(3, &[]);
    let leader = cluster.wait_for_three_voters();
    let other = (leader + 1) % 3;
    fill(&redis[other], KEYS);
    eventually(PATIENCE, "the leader saves its rows", || {
        cluster.shard()["members"][leader]["replica"]["bytes"].as_u64() > Some(100_000)
    });
    let table = file_in(&cluster.nodes[leader], "rows/keyspaces/1/tables").unwrap();
    spoil(&table, Damage::Flip(100));
    assert!(has_last_key(&redis[other]));
    assert!(!cluster.nodes[leader].wait_exit(PATIENCE).success());
    for damaged in [leader, other] {
        if damaged == other {
            cluster.nodes[other].kill();
            spoil(
                &file_in(&cluster.nodes[other], "log").unwrap(),
                Damage::Flip(1),
            );
        }
        cluster.spawn_dead();
        cluster.wait_ready();
        cluster.wait_for_three_voters();
        let node = &cluster.nodes[damaged];
        assert!(node.log_text().contains("replica-damaged"));
        let aside = node.data.join("shard/damaged");
        eventually(PATIENCE, "the damaged files are gone", || !aside.exists());
    }
    cluster.nodes[3 - leader - other].kill();
    assert!(has_last_key(&redis[other]));
}

#[test]
#[ignore = "make test"]
fn the_only_replica_keeps_its_damaged_files() {
    let (mut cluster, redis) = start_cluster(1, &[]);
    fill(&redis[0], 100);
    let node = &mut cluster.nodes[0];
    node.kill();
    let log = file_in(node, "log").unwrap();
    spoil(&log, Damage::Flip(100));
    node.spawn();
    assert!(!node.wait_exit(PATIENCE).success());
    assert!(node.log_text().contains("damaged") && log.exists());
}
