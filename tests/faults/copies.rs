//! Nodes started from copies of data directories, either all together or next to the original
//! nodes.

use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::thread;
use std::time::Duration;

use crate::support::advice::obey;
use crate::support::keys::{Told, are_there, store_these};
use crate::support::load::{Stop, paced};
use crate::support::{Client, Cluster, Node, copy_tree, eventually};
use rustix::process::Signal;
use serde_json::{Value, json};

/// Keys that are stored before each copy is taken.
const KEYS: usize = 40;

fn copy_of(cluster: &Cluster, node: &Node) -> PathBuf {
    cluster.dir.path().join(format!("copy-of-{}", node.name))
}

/// Copies a node's directory while it is stopped, and starts it again.
fn copy_at_rest(cluster: &mut Cluster, at: usize) -> PathBuf {
    cluster.nodes[at].stop();
    let copy = copy_of(cluster, &cluster.nodes[at]);
    copy_tree(&cluster.nodes[at].data, &copy);
    cluster.nodes[at].spawn();
    cluster.wait_ready();
    copy
}

/// Replaces every node's directory with its copy and starts all nodes.
fn restore_all(cluster: &mut Cluster) {
    cluster.kill_all();
    for at in 0..cluster.nodes.len() {
        let copy = copy_of(cluster, &cluster.nodes[at]);
        std::fs::remove_dir_all(&cluster.nodes[at].data).unwrap();
        copy_tree(&copy, &cluster.nodes[at].data);
    }
    cluster.spawn_all();
    cluster.wait_ready();
}

/// Whether the node has a local replica of the key.
fn holds(node: &Node, key: &str) -> bool {
    let held = Client::new().get(&format!("http://{}/replica/{key}", node.admin));
    held.json()["siblings"] != json!([])
}

/// A restore loses a client's last write, but the client still has that write's clock. This clock
/// must not cover what another client writes after the restore.
pub(crate) struct Lost {
    clocks: Vec<(String, String, String)>,
}

impl Lost {
    /// Writes one key through each node.
    pub(crate) fn prepare(cluster: &Cluster) -> Self {
        let client = Client::new();
        let clocks = cluster.nodes.iter().map(|node| {
            let key = format!("lost-at-{}", node.name);
            let created = client.post(&node.url(&key), &json!("old"));
            assert_eq!(created.status, 201, "{created:?}");
            (key, created.clock(), String::new())
        });
        Self {
            clocks: clocks.collect(),
        }
    }

    /// Writes them again, after the copies were taken.
    pub(crate) fn lose(&mut self, cluster: &Cluster) {
        for (node, (key, seen, lost)) in cluster.nodes.iter().zip(&mut self.clocks) {
            let put = Client::new().put(&node.url(key), &json!("lost"), seen);
            assert_eq!(put.status, 200, "{put:?}");
            *lost = put.clock();
        }
    }

    pub(crate) fn no_name_is_used_twice(&self, cluster: &Cluster) {
        let client = Client::new();
        for (node, (key, seen, lost)) in cluster.nodes.iter().zip(&self.clocks) {
            for (value, clock) in [("one", seen), ("two", lost)] {
                let put = client.put(&node.url(key), &json!(value), clock);
                assert_eq!(put.status, 200, "{put:?}");
            }
            let read = client.get(&format!("{}?mode=strict", node.url(key)));
            assert_eq!(read.values(), [json!("one"), json!("two")], "{key}");
        }
    }
}

/// Each node is stopped, copied and started again, one after the other, while keys are stored in
/// between.
#[test]
#[ignore = "make test-full"]
fn p13_copies_taken_one_after_the_other_are_restored_together_and_serve_what_they_hold() {
    let mut cluster = Cluster::start(5);
    let mut lost = Lost::prepare(&cluster);
    let mut told: Vec<Told> = Vec::new();
    for at in 0..5 {
        told.push(store_these(&cluster, at * KEYS..(at + 1) * KEYS));
        copy_at_rest(&mut cluster, at);
    }
    // A key survives only in the copies that were taken of its owners after it was stored.
    let mut held = Told::new();
    for (before, told) in told.into_iter().enumerate() {
        let owned = |key: &str| cluster.nodes[before..].iter().any(|node| holds(node, key));
        held.extend(told.into_iter().filter(|(key, _)| owned(key)));
    }
    assert!(held.len() > 3 * KEYS);
    lost.lose(&cluster);
    restore_all(&mut cluster);
    are_there(&cluster, &held);
    lost.no_name_is_used_twice(&cluster);
    // The members agree on the next ring, although four of them have lost their earlier votes.
    cluster.add().spawn();
    cluster.wait_ready();
    are_there(&cluster, &held);
}

/// Copies a running node's directory at a single instant, like a file system snapshot.
fn snapshot(cluster: &Cluster, node: &Node) {
    node.signal(Signal::STOP);
    copy_tree(&node.data, &copy_of(cluster, node));
    node.signal(Signal::CONT);
}

/// Puts the key repeatedly until told to stop, each time with the clock of the previous write.
fn keep_writing(stop: &AtomicBool, node: &Node, key: &str) {
    let client = Client::new();
    let mut clock = client.post(&node.url(key), &json!(0)).clock();
    for n in paced(stop).skip(1) {
        if let Some(put) = client.try_put(&node.url(key), &json!(n), &clock)
            && put.status == 200
        {
            clock = put.clock();
        }
    }
}

#[test]
#[ignore = "make test"]
fn p13_snapshots_of_running_nodes_are_restored_together() {
    let mut cluster = Cluster::start(3);
    let mut lost = Lost::prepare(&cluster);
    let told = store_these(&cluster, 0..KEYS);
    let stop = AtomicBool::new(false);
    thread::scope(|scope| {
        let stopping = Stop(&stop);
        let (stop, cluster) = (&stop, &cluster);
        for node in &cluster.nodes {
            let key = format!("busy-{}", node.name);
            scope.spawn(move || keep_writing(stop, node, &key));
        }
        for node in &cluster.nodes {
            let begun = node.status()["store"]["commits"].clone();
            eventually(Duration::from_secs(20), "the node goes on writing", || {
                node.status()["store"]["commits"] != begun
            });
            snapshot(cluster, node);
        }
        drop(stopping);
    });
    lost.lose(&cluster);
    restore_all(&mut cluster);
    are_there(&cluster, &told);
    lost.no_name_is_used_twice(&cluster);
}

/// Each member's peer address, according to this node.
fn places(node: &Node) -> Vec<Value> {
    let members = node.status()["members"].as_array().cloned().unwrap();
    members
        .iter()
        .map(|member| member["peer"].clone())
        .collect()
}

/// Copies of all nodes get their own addresses and each other as seeds, and can reach the original
/// cluster. They exit, and the clients of neither cluster notice the other one. Once separated into
/// their own cluster, the copies serve their data.
#[test]
#[ignore = "make test"]
fn p13_copies_beside_the_original_leave_it_alone_and_become_a_cluster_of_their_own() {
    let production = Cluster::start(3);
    let told = store_these(&production, 0..KEYS);
    let before = places(&production.nodes[0]);
    let mut staging = Cluster::prepare(3, &[]);
    for (node, copy) in production.nodes.iter().zip(&staging.nodes) {
        node.signal(Signal::STOP);
        copy_tree(&node.data, &copy.data);
        node.signal(Signal::CONT);
    }
    // At first one alone, then all together, then all once more, as a supervisor would.
    for run in [0..1, 0..3, 0..3] {
        staging.nodes[run.clone()].iter_mut().for_each(Node::spawn);
        for copy in &mut staging.nodes[run] {
            assert_eq!(copy.wait_exit(Duration::from_secs(20)).code(), Some(1));
            let log = copy.log_text();
            assert!(log.contains("quorate cluster separate"), "{log}");
        }
    }
    assert_eq!(places(&production.nodes[0]), before);
    are_there(&production, &told);
    let separate = |copy: &Node| {
        let data = copy.data.to_str().unwrap();
        let values = [("NAME", "staging"), ("DIR", data)];
        let out = obey(copy, &copy.log_text(), "quorate cluster separate", &values);
        let done: Value = serde_json::from_str(&out).unwrap();
        done["cluster"].clone()
    };
    let made: Vec<Value> = staging.nodes.iter().map(separate).collect();
    assert!(made.windows(2).all(|two| two[0] == two[1]), "{made:?}");
    staging.spawn_all();
    staging.wait_ready();
    staging.wait_in_contact();
    are_there(&staging, &told);
    let client = Client::new();
    for (key, _) in &told {
        let read = client.get(&staging.nodes[0].url(key));
        let put = client.put(&staging.nodes[1].url(key), &json!("staging"), &read.clock());
        assert_eq!(put.status, 200, "{put:?}");
    }
    are_there(&production, &told);
    assert_eq!(places(&production.nodes[0]), before);
}

fn move_elsewhere(node: &mut Node) {
    let new = Node::new(&node.name, &node.data, &[]);
    (node.client, node.admin, node.peer) =
        (new.client.clone(), new.admin.clone(), new.peer.clone());
}

/// The copy is started while the original node, which has newer data, is down. First a supervisor
/// starts it. Then an operator deliberately puts it in the node's place.
#[test]
#[ignore = "make test"]
fn p13_an_older_copy_does_not_take_its_nodes_place_until_somebody_says_so() {
    let mut cluster = Cluster::start(3);
    let mut told = store_these(&cluster, 0..KEYS);
    let copy = copy_at_rest(&mut cluster, 1);
    told.extend(store_these(&cluster, KEYS..2 * KEYS));
    let before = places(&cluster.nodes[0]);
    cluster.nodes[1].stop();
    let mut elsewhere = Node::new("n2", &copy, &[]);
    elsewhere.data.clone_from(&copy);
    elsewhere.seeds = vec![cluster.nodes[0].peer.clone()];
    for _ in 0..2 {
        elsewhere.spawn();
        assert_eq!(elsewhere.wait_exit(Duration::from_secs(20)).code(), Some(1));
        let log = elsewhere.log_text();
        assert!(log.contains("may have kept running there"), "{log}");
        assert!(log.contains("remove the file"), "{log}");
    }
    assert_eq!(places(&cluster.nodes[0]), before);
    cluster.nodes[1].spawn();
    cluster.wait_ready();
    are_there(&cluster, &told);
    cluster.nodes[1].stop();
    std::fs::remove_file(copy.join("copy")).unwrap();
    elsewhere.spawn();
    cluster.nodes[1] = elsewhere;
    cluster.wait_ready();
    cluster.wait_in_contact();
    are_there(&cluster, &told);
}

/// Simulates the loss of a data centre. The first node is started twice before the others run.
#[test]
#[ignore = "make test-full"]
fn p13_older_copies_of_all_nodes_find_each_other_at_new_addresses() {
    let mut cluster = Cluster::start(3);
    let told = store_these(&cluster, 0..KEYS);
    for at in 0..3 {
        copy_at_rest(&mut cluster, at);
    }
    cluster.kill_all();
    for at in 0..3 {
        cluster.nodes[at].data = copy_of(&cluster, &cluster.nodes[at]);
        move_elsewhere(&mut cluster.nodes[at]);
    }
    introduce(&mut cluster);
    cluster.nodes[0].spawn();
    cluster.nodes[0].stop();
    cluster.spawn_all();
    cluster.wait_ready();
    cluster.wait_in_contact();
    are_there(&cluster, &told);
}

/// Gives all nodes each other's new addresses.
fn introduce(cluster: &mut Cluster) {
    let seeds: Vec<String> = cluster.nodes.iter().map(|node| node.peer.clone()).collect();
    for node in &mut cluster.nodes {
        node.seeds.clone_from(&seeds);
    }
}

/// First one node moves, then all of them at once, with their data.
#[test]
#[ignore = "make test"]
fn members_that_move_to_other_addresses_are_found_there() {
    let mut cluster = Cluster::start(3);
    let told = store_these(&cluster, 0..KEYS);
    cluster.nodes[1].stop();
    move_elsewhere(&mut cluster.nodes[1]);
    cluster.nodes[1].spawn();
    cluster.wait_ready();
    let is_found = |cluster: &Cluster| {
        let places = places(&cluster.nodes[0]);
        let is_there = |node: &Node| places.contains(&json!(node.peer));
        cluster.nodes.iter().all(is_there)
    };
    eventually(Duration::from_secs(20), "n2 is found", || {
        is_found(&cluster)
    });
    cluster.wait_in_contact();
    are_there(&cluster, &told);
    for node in &mut cluster.nodes {
        node.stop();
        move_elsewhere(node);
    }
    introduce(&mut cluster);
    cluster.spawn_all();
    cluster.wait_ready();
    eventually(Duration::from_secs(20), "all are found", || {
        is_found(&cluster)
    });
    cluster.wait_in_contact();
    are_there(&cluster, &told);
}
