//! Backups of running clusters, and the clusters that are restored from them.

mod exports;
mod refusals;
mod rounds;
mod shard;
mod shard_rounds;
mod strong;

use std::path::Path;
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};

use super::copies::Lost;
use crate::support::keys::{are_there, store_these};
use crate::support::load::{Stop, paced};
use crate::support::tools::this_build;
use crate::support::{Client, Cluster, Node, eventually};

const PATIENCE: Duration = Duration::from_mins(2);

/// The program, with the cluster's folder as its working directory and the first node as `--admin`.
fn command(cluster: &Cluster, words: &str) -> Command {
    let mut command = Command::new(this_build());
    command.args(words.split(' ')).current_dir(&cluster.dir);
    command.env("QUORATE_ADMIN_ENDPOINTS", &cluster.nodes[0].admin);
    command
}

/// Runs a command that must succeed, and returns its report.
#[track_caller]
fn succeeds(cluster: &Cluster, words: &str) -> Value {
    let output = command(cluster, words).output().unwrap();
    assert!(output.status.success(), "{words}: {output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

/// Kills the nodes and removes their data directories.
fn destroy(nodes: &mut [Node]) {
    nodes.iter_mut().for_each(Node::kill);
    for node in nodes {
        std::fs::remove_dir_all(&node.data).unwrap();
    }
}

/// Nodes at new addresses, with the data directories in this folder.
fn started_from(folder: &Path, nodes: usize) -> Cluster {
    let mut cluster = Cluster::prepare(nodes, &[]);
    for node in &mut cluster.nodes {
        node.data = folder.join(&node.name);
    }
    cluster.spawn_all();
    cluster.wait_ready();
    cluster
}

fn read(cluster: &Cluster, key: &str) -> Value {
    let url = format!("{}?mode=strict", cluster.nodes[1].url(key));
    let answer = Client::new().get(&url);
    assert!([200, 404].contains(&answer.status), "{key}: {answer:?}");
    answer.json()
}

fn hints(nodes: &Value) -> u64 {
    let nodes = nodes.as_array().unwrap().iter();
    nodes.map(|node| node["hints"].as_u64().unwrap()).sum()
}

/// Creates a key, adds to the counter and inserts into the set, round after round. Notes the rounds
/// in which all three were acknowledged.
fn keep_writing(node: &Node, stop: &AtomicBool, acknowledged: &Mutex<Vec<String>>) {
    let client = Client::new();
    for round in paced(stop) {
        let name = format!("{}-{round}", node.name);
        let answers = [
            client.post(&node.url(&name), &json!(name)),
            client.patch(&node.url("counter"), &json!({"add": 1})),
            client.patch(&node.url("set"), &json!({"insert": [name]})),
        ];
        if answers.iter().all(|answer| answer.status < 300) {
            acknowledged.lock().unwrap().push(name);
        }
    }
}

/// Runs `act` under load. Returns the rounds that were acknowledged before it began.
fn under_load(cluster: &Cluster, act: impl FnOnce()) -> Vec<String> {
    let (stop, acknowledged) = (AtomicBool::new(false), Mutex::default());
    thread::scope(|scope| {
        let _stop = Stop(&stop);
        for node in cluster.running() {
            scope.spawn(|| keep_writing(node, &stop, &acknowledged));
        }
        let rounds = || acknowledged.lock().unwrap().clone();
        eventually(PATIENCE, "the load runs", || rounds().len() >= 60);
        let before = rounds();
        act();
        before
    })
}

#[test]
#[ignore = "make test"]
fn p13_a_backup_under_load_restores_every_write_that_was_acknowledged_before_it() {
    let mut cluster = Cluster::start(4);
    let (client, mut lost) = (Client::new(), Lost::prepare(&cluster));
    let told = store_these(&cluster, 0..40);
    let url = |key: &str| cluster.nodes[0].url(key);
    assert_eq!(client.post(&url("session?ttl=3600"), &json!(1)).status, 201);
    assert_eq!(client.post(&url("deleted"), &json!(1)).status, 201);
    assert_eq!(client.delete(&url("deleted")).status, 200);
    let session = read(&cluster, "session");
    assert!(session["expires"][0].is_string(), "{session}");
    let rounds = under_load(&cluster, || {
        // Two backups at once.
        let mut other = command(&cluster, "backup other --timeout 60");
        let other = thread::spawn(move || other.output().unwrap());
        succeeds(&cluster, "backup taken --timeout 60");
        let other = other.join().unwrap();
        assert!(other.status.success(), "{other:?}");
    });
    lost.lose(&cluster);
    destroy(&mut cluster.nodes);
    succeeds(&cluster, "restore other --check");
    succeeds(&cluster, "restore taken --to .");
    cluster.spawn_all();
    cluster.wait_ready();
    are_there(&cluster, &told);
    let set = read(&cluster, "set")["value"][0].clone();
    for name in &rounds {
        assert_eq!(read(&cluster, name)["value"], json!([name]));
        assert!(set.as_array().unwrap().contains(&json!(name)), "{name}");
    }
    let counter = read(&cluster, "counter")["value"][0].as_u64().unwrap();
    assert!(counter >= rounds.len() as u64, "{counter}");
    assert_eq!(read(&cluster, "session")["expires"], session["expires"]);
    assert_eq!(read(&cluster, "deleted")["code"], "not_found");
    lost.no_name_is_used_twice(&cluster);
    for node in &cluster.nodes {
        let log = node.log_text();
        assert!(!log.contains("incarnation-renewed"), "a rollback: {log}");
    }
}

#[test]
#[ignore = "make test"]
fn p13_a_backup_without_a_dead_member_keeps_its_hints_and_is_restored_at_new_addresses() {
    let mut cluster = Cluster::start(4);
    cluster.nodes[3].kill();
    let told = store_these(&cluster, 0..40);
    let said = ["n4: no node answered", "--without n4", "missing"];
    refusals::fails(&cluster, "backup taken --timeout 60", &said);
    let taken = succeeds(&cluster, "backup taken --without n4 --timeout 60");
    assert!(hints(&taken["nodes"]) > 0, "{taken}");
    destroy(&mut cluster.nodes);
    let said = ["no node n4", "empty data directory"];
    refusals::fails(&cluster, "restore taken --node n4 --to .", &said);
    succeeds(&cluster, "restore taken --to .");
    let mut restored = started_from(cluster.dir.path(), 3);
    succeeds(&restored, "shards recover --yes --timeout 60");
    let again = succeeds(&restored, "backup again --without n4 --timeout 60");
    assert!(hints(&again["nodes"]) > 0, "{again}");
    restored.add().spawn();
    restored.wait_ready();
    eventually(PATIENCE, "the hints are handed over", || {
        let has_none = |node: &Node| node.status()["hints"] == json!({});
        restored.running().all(has_none)
    });
    are_there(&restored, &told);
}

#[test]
#[ignore = "make test"]
fn p7_one_restored_node_brings_back_nothing_that_was_deleted_and_reaped() {
    let mut cluster = Cluster::start_with(3, &["--tombstone-grace", "2"]);
    let (client, told) = (Client::new(), store_these(&cluster, 0..20));
    eventually(PATIENCE, "n3 has all keys", || {
        cluster.nodes[2].status()["keys"] == 20
    });
    succeeds(&cluster, "backup taken --timeout 60");
    let (deleted, kept) = told.split_at(10);
    for (key, _) in deleted {
        assert_eq!(client.delete(&cluster.nodes[0].url(key)).status, 200);
    }
    eventually(PATIENCE, "the deletes are forgotten", || {
        let mut statuses = cluster.running().map(Node::status);
        statuses.all(|status| status["tombstones"] == 0 && status["keys"] == 10)
    });
    destroy(&mut cluster.nodes[2..]);
    // The files of the other nodes are not needed.
    std::fs::remove_file(cluster.dir.path().join("taken/n1.backup")).unwrap();
    succeeds(&cluster, "restore taken --node n3 --data-dir n3");
    cluster.nodes[2].spawn();
    cluster.wait_ready();
    assert_eq!(cluster.nodes[2].status()["keys"], 10);
    are_there(&cluster, kept);
    for (key, _) in deleted {
        let url = format!("{}?quorum=3", cluster.nodes[2].url(key));
        assert_eq!(client.get(&url).status, 404, "{key}");
    }
}

#[test]
#[ignore = "make test"]
fn p9_a_backup_in_the_middle_of_a_move_is_restored_and_the_move_ends() {
    let mut cluster = Cluster::start(3);
    let told = store_these(&cluster, 0..100);
    cluster.add_staged();
    cluster.nodes[0].limit_transfers("1", "1");
    succeeds(&cluster, "cluster commit");
    succeeds(&cluster, "backup taken --timeout 60");
    assert!(cluster.nodes[0].moving() > 0);
    destroy(&mut cluster.nodes);
    succeeds(&cluster, "restore taken --to .");
    cluster.spawn_all();
    cluster.wait_ready();
    cluster.nodes[0].during_move(PATIENCE, "the move ends", || cluster.nodes[0].moving() == 0);
    are_there(&cluster, &told);
}

/// The page's commands make a separate cluster, which runs beside the original.
#[test]
#[ignore = "make test"]
fn the_example_of_the_manual_runs() {
    let production = Cluster::start(3);
    let told = store_these(&production, 0..20);
    let page = include_str!("../../docs/backup.md").lines();
    let commands: Vec<&str> = page.filter_map(|l| l.strip_prefix("$ quorate ")).collect();
    assert_eq!(commands.len(), 3);
    let reports = commands.iter().map(|words| succeeds(&production, words));
    let reports: Vec<Value> = reports.collect();
    let staging = started_from(&production.dir.path().join("staging"), 3);
    staging.wait_in_contact();
    assert_eq!(
        production.nodes[0].status()["cluster"],
        reports[1]["cluster"]
    );
    assert_eq!(staging.nodes[0].status()["cluster"], reports[2]["cluster"]);
    assert_ne!(reports[1]["cluster"], reports[2]["cluster"]);
    are_there(&staging, &told);
    for (key, _) in &told {
        assert_eq!(Client::new().delete(&staging.nodes[0].url(key)).status, 200);
    }
    are_there(&production, &told);
}

#[test]
fn a_backup_of_format_1_is_restored() {
    let mut cluster = Cluster::prepare(1, &["--replicas", "1"]);
    let golden = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/backup-v1");
    let mut restore = command(&cluster, "restore --data-dir n1");
    let output = restore.arg(golden).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    cluster.spawn_all();
    cluster.wait_ready();
    let node = &cluster.nodes[0];
    let rows = [
        ("plain", json!([{"a": 1}])),
        ("counter", json!([7])),
        ("set", json!([["milk"]])),
        ("%FF", json!(["bytes"])),
        ("deleted", Value::Null),
    ];
    for (key, values) in rows {
        let found = Client::new().get(&node.url(key)).json();
        assert_eq!(found["value"], values, "{key}: {found}");
    }
    assert_eq!(node.status()["keys"], 4);
}
