//! Bounds on what a small command costs a cluster of three. Lower them when a change has saved something.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::support::distance::relay_to;
use crate::support::membership::TIME;
use crate::support::redis::{RedisConnection, encode, start_behind};
use crate::support::{Client, Cluster, eventually};

const KEYS: u64 = 120;
const ROUNDS: u64 = 6;
/// Background work only adds to a count, so the least of so many is taken.
const COUNTS: usize = 12;

/// The most allocations of all nodes, and bytes between them. They are about a seventh above what is
/// measured, since batches and background work vary.
const SET: [u64; 2] = [180, 2400];
const GET: [u64; 2] = [66, 960];

/// Three nodes, their Redis addresses, and the count of the bytes between them.
fn metered_cluster() -> (Cluster, Vec<String>, Arc<AtomicU64>) {
    let (mut cluster, bytes) = (Cluster::prepare(3, &[]), Arc::new(AtomicU64::new(0)));
    let relay = |peer: &String| relay_to(peer.clone(), Duration::ZERO, bytes.clone());
    let seeds: Vec<_> = cluster.nodes.iter().map(|node| relay(&node.peer)).collect();
    let redis = start_behind(&mut cluster, &seeds);
    eventually(TIME, "all nodes are at the newest level", || {
        (cluster.nodes.iter()).all(|node| node.status()["level"]["name"] == "strong")
    });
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
    let mut cost = |name: &str, value: &[&str]| {
        let before = spent();
        for round in (0..3).cycle().take(ROUNDS.try_into().unwrap()) {
            let commands =
                (0..KEYS).flat_map(|n| encode(&[&[name, &format!("s:{n:012}")], value].concat()));
            clients[round].send_raw(&commands.collect::<Vec<_>>());
            (0..KEYS).for_each(|_| assert!(!clients[round].receive().is_error()));
        }
        let after = spent();
        [0, 1].map(|at| (after[at] - before[at]) / (KEYS * ROUNDS))
    };
    let value = "x".repeat(100);
    // Until the records remember as many requests as they ever will.
    for _ in 0..3 {
        cost("SET", &[&value]);
    }
    let counts = [(); COUNTS].map(|()| [cost("SET", &[&value]), cost("GET", &[])]);
    let least = |command: usize, at: usize| counts.iter().map(|it| it[command][at]).min().unwrap();
    let [set, get] = [0, 1].map(|command| [0, 1].map(|at| least(command, at)));
    eprintln!("SET {set:?}, GET {get:?}");
    let mut pairs = set.iter().chain(&get).zip(SET.iter().chain(&GET));
    assert!(pairs.all(|(cost, most)| cost <= most), "{counts:?}");
}

#[test]
#[ignore = "make test-full, busy"]
fn a_script_that_runs_command_by_command_samples_its_locked_key_without_fetching_it() {
    const DRAWS: &str = "redis.call('dbsize') local n = 0 \
        for _ = 1, 10 do n = n + #redis.call('hrandfield', KEYS[1], 2) end return n";
    const HASH_BYTES: u64 = 3000 * 400;
    let (_cluster, redis, bytes) = metered_cluster();
    let mut clients = [0, 1, 2].map(|node| RedisConnection::to(&redis[node]));
    let fill =
        "for n = 1, 100 do redis.call('hset', KEYS[1], ARGV[1] * 100 + n, ('x'):rep(400)) end";
    for round in 0..30 {
        let reply = clients[0].ask(&["EVAL", fill, "1", "hash", &round.to_string()]);
        assert!(!reply.is_error(), "{}", reply.text());
    }
    for client in &mut clients {
        let counts = [(); 3].map(|()| {
            let before = bytes.load(Ordering::Relaxed);
            assert_eq!(client.ask(&["EVAL", DRAWS, "1", "hash"]).text(), ":20\r\n");
            bytes.load(Ordering::Relaxed) - before
        });
        assert!(counts.iter().any(|it| *it < HASH_BYTES), "{counts:?}");
    }
}
