//! Dead members are forgotten or replaced. If they return, they serve nothing and delete nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate::dynamo::key::Partition;
use quorate::storage::{Engine, FjallEngine};
use serde_json::json;

use super::{REFUSAL_TIME, change, members, operator, owned_by, under_load};
use crate::support::advice::{advised, obey, status_with, typed};
use crate::support::keys::{are_there, store};
use crate::support::{Client, Cluster, Node, copy_tree, eventually};

/// The names in a data directory, and the bytes of every record in the named store. The engine's
/// own files are not compared, because it cleans them up when it opens.
fn held(data: &Path, store: &str) -> (BTreeSet<String>, BTreeMap<Vec<u8>, Vec<u8>>) {
    let entries = std::fs::read_dir(data).unwrap();
    let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let names = names.filter(|name| name != "LOCK").collect();
    let copy = tempfile::tempdir().unwrap();
    copy_tree(&data.join(store), copy.path());
    let engine = FjallEngine::open(copy.path()).unwrap();
    let pages = Partition::all().map(|p| <dyn Engine>::page(&engine, p, None, 10_000).unwrap());
    let records = pages
        .inspect(|page| assert!(!page.is_full))
        .flat_map(|page| page.entries);
    let records = records.map(|(key, record)| (key.as_bytes().to_vec(), record.to_vec()));
    (names, records.collect())
}

/// Starts a former member and requests a key from it until it exits.
fn comes_back_in_vain(node: &mut Node, code: i32, why: &str) {
    node.spawn();
    let (url, has_ended) = (node.url("key0"), AtomicBool::new(false));
    let (status, answers) = std::thread::scope(|scope| {
        let asking = scope.spawn(|| {
            let (client, mut answers) = (Client::new(), Vec::new());
            eventually(2 * REFUSAL_TIME, "it has ended", || {
                answers.extend(client.try_get(&url));
                has_ended.load(Ordering::Relaxed)
            });
            answers
        });
        let status = node.wait_exit(REFUSAL_TIME);
        has_ended.store(true, Ordering::Relaxed);
        (status, asking.join().unwrap())
    });
    let log = node.log_text();
    assert_eq!(status.code(), Some(code), "{log}");
    assert!(log.contains(why), "{log}");
    assert!(answers.iter().all(|a| a.status != 200), "{answers:?}");
}

#[test]
#[ignore = "make test-full"]
fn a_dead_node_is_forgotten_another_one_replaced_and_both_come_back_in_vain() {
    let mut cluster = Cluster::start(4);
    let told = store(&cluster, 300);
    cluster.nodes[2].kill();
    let plan = operator(&cluster, &["forget", "n3", "--dry-run"]);
    assert!(
        plan["under_replicated"].as_array().map(Vec::len) > Some(100),
        "{plan}"
    );
    assert_eq!(
        (&plan["below_read_quorum"], &plan["lost"]),
        (&json!([]), &json!([]))
    );
    assert_eq!(
        operator(&cluster, &["plan"])["staged"],
        json!([]),
        "a dry run stages nothing"
    );
    under_load(&mut cluster, |cluster, _| {
        // The other nodes have every acknowledged write, so there is no data loss to accept.
        let (node, forget) = (&cluster.nodes[0], "quorate cluster forget");
        obey(node, &status_with(node, forget), forget, &[]);
        operator(cluster, &["commit", "--wait"]);
    });
    assert_eq!(members(&cluster), ["n1", "n2", "n4"]);
    are_there(&cluster, &told);
    let before = held(&cluster.nodes[2].data, "records");
    assert!(before.1.len() > 100);
    for _ in 0..2 {
        let why = "n3 was forgotten by the cluster in epoch";
        comes_back_in_vain(&mut cluster.nodes[2], 1, why);
        let now = held(&cluster.nodes[2].data, "records");
        assert_eq!(now, before, "it deletes nothing");
    }
    a_dead_node_is_replaced(&mut cluster);
    are_there(&cluster, &told);
    for at in [2, 3] {
        let node = &mut cluster.nodes[at];
        let log = node.log_text();
        let rejoin = advised(&log, "quorate cluster rejoin").pop().unwrap();
        typed(
            node,
            &rejoin.replace(" DIR", &format!(" {}", node.data.display())),
        );
        node.spawn();
        cluster.wait_ready();
    }
    assert_eq!(members(&cluster), ["n1", "n2", "n3", "n4", "n5"]);
    are_there(&cluster, &told);
}

/// The new node gets its partitions from the other replicas.
fn a_dead_node_is_replaced(cluster: &mut Cluster) {
    let owned = owned_by(cluster, "n4");
    cluster.nodes[3].kill();
    let new = cluster.add_staged();
    under_load(cluster, |cluster, _| {
        change(cluster, &["replace", "n4", &new]);
    });
    assert_eq!(members(cluster), ["n1", "n2", "n5"]);
    assert_eq!(owned_by(cluster, &new), owned);
    let node = &mut cluster.nodes[3];
    let (_, records) = held(&node.data, "records");
    let why = "n4 was replaced in the cluster in epoch";
    comes_back_in_vain(node, 0, why);
    let kept = held(&node.data, "records-kept-1");
    assert_eq!(kept.1, records, "its data is kept aside");
    comes_back_in_vain(node, 1, why);
    let now = held(&node.data, "records-kept-1");
    assert_eq!(now, kept, "it deletes nothing");
}
