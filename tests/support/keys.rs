//! Stores test keys and checks that all their values can be read.

use std::collections::BTreeSet;
use std::ops::Range;
use std::thread;

use serde_json::json;

use super::{Client, Cluster, Node};

/// Keys, each with its acknowledged values.
pub type Told = Vec<(String, BTreeSet<String>)>;

/// The number of concurrent clients.
const CLIENTS: usize = 4;

/// Stores keys with one value each. Every tenth key gets two siblings.
pub fn store(cluster: &Cluster, keys: usize) -> Told {
    store_these(cluster, 0..keys)
}

/// Like `store`, for the keys with these numbers. Writes through the running nodes.
pub fn store_these(cluster: &Cluster, keys: Range<usize>) -> Told {
    let keys: Vec<usize> = keys.collect();
    let share = keys.len().div_ceil(CLIENTS).max(1);
    thread::scope(|scope| {
        let parts = keys.chunks(share);
        let clients: Vec<_> = parts
            .map(|keys| scope.spawn(|| store_some(cluster, keys)))
            .collect();
        let told = clients.into_iter().flat_map(|client| {
            let told = client.join();
            told.expect("a client that stored its keys")
        });
        told.collect()
    })
}

fn store_some(cluster: &Cluster, keys: &[usize]) -> Told {
    let client = Client::new();
    let running: Vec<&Node> = cluster.running().collect();
    let node = |i: usize| running[i % running.len()];
    let mut told = Told::new();
    for &i in keys {
        let (key, value) = (format!("key{i}"), json!(format!("first{i}")));
        let created = client.post(&node(i).url(&key), &value);
        assert_eq!(created.status, 201, "{created:?}");
        let mut values = BTreeSet::from([value.to_string()]);
        if i % 10 == 0 {
            for (name, n) in [("a", i), ("b", i + 1)] {
                let sibling = json!(format!("{name}{i}"));
                let put = client.put(&node(n).url(&key), &sibling, &created.clock());
                assert_eq!(put.status, 200, "{put:?}");
                values.insert(sibling.to_string());
            }
            values.remove(&value.to_string());
        }
        told.push((key, values));
    }
    told
}

/// Asserts that each key has exactly its acknowledged values. Reads it through one node, and in
/// strict mode through another.
pub fn are_there(cluster: &Cluster, told: &[(String, BTreeSet<String>)]) {
    let running: Vec<&Node> = cluster.running().collect();
    let share = told.len().div_ceil(CLIENTS).max(1);
    thread::scope(|scope| {
        for part in told.chunks(share) {
            let running = &running;
            scope.spawn(move || {
                let client = Client::new();
                for (i, (key, values)) in part.iter().enumerate() {
                    for (turn, mode) in ["", "?mode=strict"].iter().enumerate() {
                        let node = running[(i + turn) % running.len()];
                        is_there(&client, node, (key, values), mode);
                    }
                }
            });
        }
    });
}

/// Like `are_there`, but reads through one node only.
pub fn are_there_at(node: &Node, told: &[(String, BTreeSet<String>)]) {
    let client = Client::new();
    for (key, values) in told {
        is_there(&client, node, (key, values), "");
    }
}

fn is_there(client: &Client, node: &Node, (key, values): (&str, &BTreeSet<String>), mode: &str) {
    let read = client.get(&format!("{}{mode}", node.url(key)));
    let found: BTreeSet<String> = read.values().iter().map(ToString::to_string).collect();
    let name = &node.name;
    assert_eq!(
        (read.status, &found),
        (200, values),
        "{key}{mode} at {name}"
    );
}
