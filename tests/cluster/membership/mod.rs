//! Members leave, are replaced and are forgotten under client load. No data is lost, and a removed
//! node that returns is told why it is refused.

mod advised;
mod gone;
mod in_vain;
mod old_copies;
mod operators;
mod released;
mod steering;

use std::collections::BTreeSet;
use std::time::Duration;

use crate::support::keys::{Told, are_there, are_there_at, store};
use crate::support::membership::{
    TIME, change, commit, members, operator, owned_by, try_operator, under_load,
};
use crate::support::{Client, Cluster, Node, eventually};
use serde_json::{Value, json};

const REFUSAL_TIME: Duration = Duration::from_secs(10);

/// Seed defect 16: 12 % of the keys read 404 after an orderly leave.
#[test]
#[ignore = "make test-full"]
fn seed_defect_16_a_node_leaves_under_load_and_every_key_and_sibling_stays() {
    let mut cluster = Cluster::start(4);
    let mut told = store(&cluster, 2000);
    let mut incarnation = Value::Null;
    under_load(&mut cluster, |cluster, _| {
        std::thread::scope(|scope| {
            let leaving = scope.spawn(|| try_operator(cluster, &["leave", "n2", "--wait"]));
            eventually(TIME, "the leave is staged", || {
                operator(cluster, &["plan"])["staged"] == json!(["leave n2"])
            });
            let plan = operator(cluster, &["plan"]);
            assert!(plan["moving"].as_u64() > Some(100), "{plan}");
            incarnation = cluster.nodes[1].status()["incarnation"].take();
            cluster.nodes[0].limit_transfers("1", "1");
            commit(cluster, &plan, &[]);
            serves_while_it_leaves(&cluster.nodes[1], &mut told);
            cluster.nodes[0].limit_transfers("4", "none");
            let waited = try_operator(cluster, &["transfers", "--wait"]);
            let (code, out, err) = leaving.join().expect("an operator");
            assert!(
                err.contains("waiting for the change to be committed"),
                "{err}"
            );
            let (_, _, progress) = &waited;
            assert!(progress.contains(" transfers done, "), "{progress}");
            for (code, out, err) in [(code, out, err), waited] {
                let end: Option<Value> = serde_json::from_str(&out).ok();
                let moving = end.as_ref().map(|end| &end["moving"]);
                assert_eq!((code, moving), (0, Some(&json!(0))), "{out}{err}");
            }
            let again = operator(cluster, &["leave", "n2"]);
            assert_eq!(again["changed"], false, "it has left");
        });
        let status = cluster.nodes[1].wait_exit(TIME);
        assert!(status.success(), "{}", cluster.nodes[1].log_text());
    });
    assert_eq!(members(&cluster), ["n1", "n3", "n4"]);
    are_there(&cluster, &told);
    // The node keeps its data, and refuses to start until an operator lets it rejoin.
    let node = &mut cluster.nodes[1];
    assert!(node.data.join("records-kept-1").exists());
    node.spawn();
    assert_eq!(node.wait_exit(REFUSAL_TIME).code(), Some(1));
    assert!(
        node.log_text().contains("n2 left the cluster in epoch"),
        "{}",
        node.log_text()
    );
    let data = node.data.to_str().unwrap().to_owned();
    let rejoin = |more: &[&str]| {
        let words = ["cluster", "rejoin", "--data-dir", &data];
        let (code, out, err) = node.command_line(&[&words, more].concat());
        assert_eq!(code, 0, "{out}{err}");
        serde_json::from_str::<Value>(&out).unwrap()
    };
    let expected =
        |dry_run| json!({"node": "n2", "data_dir": data, "kept": null, "dry_run": dry_run});
    assert_eq!(rejoin(&["--dry-run", "-o", "json"]), expected(true));
    assert!(node.data.join("left").exists(), "nothing is done by that");
    assert_eq!(rejoin(&["-o", "json"]), expected(false));
    node.spawn();
    cluster.wait_ready();
    let status = cluster.nodes[1].status();
    assert_ne!(status["incarnation"], incarnation, "it is a new node");
    assert!(status["keys"].as_u64() > Some(1000), "{status}");
    assert_eq!(members(&cluster), ["n1", "n2", "n3", "n4"]);
    are_there(&cluster, &told);
}

/// Reads, creates and updates keys through the leaving node itself.
fn serves_while_it_leaves(node: &Node, told: &mut Told) {
    let client = Client::new();
    let leaves = || {
        eventually(TIME, "it is leaving", || {
            node.status()["state"] == "LEAVING"
        });
        assert!(node.moving() > 0);
    };
    leaves();
    are_there_at(node, &told[..100]);
    for i in 0..20 {
        let (key, value) = (format!("late{i}"), json!(format!("second{i}")));
        let created = client.post(&node.url(&key), &json!("first"));
        assert_eq!(created.status, 201, "{created:?}");
        let put = client.put(&node.url(&key), &value, &created.clock());
        assert_eq!(put.status, 200, "{put:?}");
        told.push((key, BTreeSet::from([value.to_string()])));
    }
    leaves();
}

#[test]
#[ignore = "make test"]
fn a_plan_that_has_changed_since_it_was_shown_is_not_committed() {
    let cluster = Cluster::start(4);
    let shown = operator(&cluster, &["leave", "n2"]);
    let other = operator(&cluster, &["weight", "n3", "2"]);
    assert_eq!(other["staged"], json!(["leave n2", "weight n3 2"]));
    let again = operator(&cluster, &["weight", "n3", "2"]);
    assert_eq!(
        (&again["changed"], &again["epoch"]),
        (&json!(false), &other["epoch"])
    );
    let (code, _, err) = try_operator(
        &cluster,
        &["commit", "--epoch", &shown["epoch"].to_string()],
    );
    assert_eq!(code, 1);
    let told = ["review the plan again", "weight n3 2"];
    assert!(told.iter().all(|part| err.contains(part)), "{err}");
    let epoch = shown["epoch"].to_string();
    let (code, _, err) = try_operator(&cluster, &["commit", "--epoch", &epoch, "--dry-run"]);
    assert_eq!(code, 1, "a dry run is refused as the commit is: {err}");
    for dry_run in [true, false] {
        let more: &[&str] = if dry_run { &["--dry-run"] } else { &[] };
        let reverted = operator(&cluster, &[&["revert", "n2"], more].concat());
        assert_eq!(reverted["staged"], json!(["weight n3 2"]), "{dry_run}");
    }
    for node in &cluster.nodes {
        assert_eq!(
            node.status()["ring"]["staged"],
            json!(["weight n3 2"]),
            "{}",
            node.name
        );
    }
    operator(&cluster, &["commit", "--wait"]);
    let weights: Vec<Value> = cluster.nodes[0].status()["members"]
        .as_array()
        .map_or_default(|members| members.iter().map(|m| m["weight"].clone()).collect());
    assert_eq!(weights, [1, 1, 2, 1]);
    operators::a_member_is_given_a_zone_of_its_own(&cluster);
}

#[test]
#[ignore = "make test"]
fn a_change_whose_new_node_has_died_goes_back() {
    let mut cluster = Cluster::start(3);
    let told = store(&cluster, 300);
    let new = cluster.add_staged();
    // The node dies before the move begins, so no partition has new owners at the cancel.
    cluster.nodes[3].kill();
    let plan = operator(&cluster, &["plan"]);
    assert!(commit(&cluster, &plan, &[])["moving"].as_u64() > Some(0));
    let back = operator(&cluster, &["cancel", "--wait"]);
    assert_eq!((&back["moving"], &back["silent"]), (&json!(0), &json!([])));
    assert_eq!(operator(&cluster, &["cancel"])["changed"], false);
    cluster.nodes[3].spawn();
    eventually(TIME, "the new node is staged again", || {
        operator(&cluster, &["plan"])["staged"] == json!([format!("join {new}")])
    });
    // Slow the move down, so that the node dies during it however small it is.
    cluster.nodes[3].limit_transfers("1", "1");
    let plan = operator(&cluster, &["plan"]);
    assert_eq!(plan["staged"], json!([format!("join {new}")]));
    operator(&cluster, &["commit", "--epoch", &plan["epoch"].to_string()]);
    cluster.nodes[3].kill();
    let moving = operator(&cluster, &["transfers"]);
    assert!(moving["moving"].as_u64() > Some(0), "{moving}");
    assert_eq!(moving["silent"], json!(["n4"]));
    operator(&cluster, &["cancel", "--force", "--wait"]);
    assert_eq!(members(&cluster), ["n1", "n2", "n3"]);
    are_there(&cluster, &told);
}

/// A version 0.1.0 node with ten keys. Its ring format has no staged changes or leaving members.
#[test]
#[ignore = "make test"]
fn a_data_directory_of_version_0_1_0_goes_on_and_its_node_grows_a_cluster() {
    let mut cluster = Cluster::prepare(1, &[]);
    let archive = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/golden/data-directory-0.1.0.tgz"
    );
    let mut tar = std::process::Command::new("tar");
    tar.args(["-xzSf", archive, "-C"]).arg(cluster.dir.path());
    assert!(tar.status().expect("tar, which every Debian has").success());
    cluster.nodes[0].spawn();
    cluster.wait_ready();
    cluster.add().spawn();
    cluster.wait_ready();
    assert_eq!(members(&cluster), ["n1", "n2"]);
    let client = Client::new();
    for i in 1..=10 {
        let read = client.get(&cluster.nodes[1].url(&format!("key{i}")));
        assert_eq!(read.values(), [json!(format!("value {i}"))], "{read:?}");
    }
}
