//! Bounds on what a small command costs a cluster of three. Lower them when a change has saved something.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::support::distance::relay_to;
use crate::support::redis::{RedisConnection, encode, start_behind};
use crate::support::{Client, Cluster};

const KEYS: u64 = 120;
const ROUNDS: u64 = 6;
/// Background work only adds to a count, so the least of so many is taken.
const COUNTS: usize = 12;

/// For the ordinary and the strong prefix: the most allocations of all nodes and bytes between them, for a SET and for a
/// GET. They are about a seventh above what is measured, since batches and background work vary.
const BOUNDS: [(&str, [[u64; 2]; 2]); 2] = [
    ("o", [[180, 2400], [76, 960]]),
    ("s", [[180, 2400], [66, 960]]),
];

/// Three nodes, their Redis addresses, and the count of the bytes between them.
fn metered_cluster() -> (Cluster, Vec<String>, Arc<AtomicU64>) {
    let (mut cluster, bytes) = (Cluster::prepare(3, &[]), Arc::new(AtomicU64::new(0)));
    let relay = |peer: &String| relay_to(peer.clone(), Duration::ZERO, bytes.clone());
    let seeds: Vec<_> = cluster.nodes.iter().map(|node| relay(&node.peer)).collect();
    let redis = start_behind(&mut cluster, &seeds);
    cluster.nodes[0].make_ordinary("redis/0/o:");
    cluster.wait_for_three_voters();
    (cluster, redis, bytes)
}

#[test]
#[ignore = "make test, alone"]
fn a_set_and_a_get_keep_within_their_allocations_and_their_bytes_between_nodes() {
    let (cluster, redis, bytes) = metered_cluster();
    let spent = || {
        let of_nodes = cluster.nodes.iter().map(|node| {
            let status = Client::new().get(&format!("http://{}/status", node.admin));
            let count = status.header("x-quorate-allocations").parse::<u64>();
            count.expect("a release build counts no allocations")
        });
        [of_nodes.sum(), bytes.load(Ordering::Relaxed)]
    };
    let mut clients = [0, 1, 2].map(|node| RedisConnection::to(&redis[node]));
    let mut cost = |name: &str, prefix: &str, value: &[&str]| {
        let before = spent();
        for round in (0..3).cycle().take(ROUNDS.try_into().unwrap()) {
            let commands = (0..KEYS)
                .flat_map(|n| encode(&[&[name, &format!("{prefix}:{n:012}")], value].concat()));
            clients[round].send_raw(&commands.collect::<Vec<_>>());
            (0..KEYS).for_each(|_| assert!(!clients[round].receive().is_error()));
        }
        let after = spent();
        [0, 1].map(|at| (after[at] - before[at]) / (KEYS * ROUNDS))
    };
    let value = "x".repeat(100);
    for (prefix, bounds) in BOUNDS {
        // Until the records remember as many requests as they ever will.
        for _ in 0..3 {
            cost("SET", prefix, &[&value]);
        }
        let counts =
            [(); COUNTS].map(|()| [cost("SET", prefix, &[&value]), cost("GET", prefix, &[])]);
        let least =
            |command: usize, at: usize| counts.iter().map(|it| it[command][at]).min().unwrap();
        let costs = [0, 1].map(|command| [0, 1].map(|at| least(command, at)));
        eprintln!("SET and GET under {prefix}: {costs:?}");
        let mut pairs = costs.as_flattened().iter().zip(bounds.as_flattened());
        assert!(pairs.all(|(cost, most)| cost <= most), "{counts:?}");
    }
}
