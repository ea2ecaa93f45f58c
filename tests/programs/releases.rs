//! `quorate verify` on clusters of earlier releases.

use std::time::Duration;

use serde_json::{Value, json};

use crate::support::tools::{quorate, release, this_build};
use crate::support::verify::run;
use crate::support::{Client, Cluster, Node};

/// A node of an earlier release answers PATCH with 405. A new node answers with 501 while a member
/// that is down keeps the ring at its first level.
#[test]
#[ignore = "make test-full"]
fn changes_are_skipped_on_a_cluster_that_is_too_old_for_them() {
    let mut cluster = Cluster::prepare(3, &[]);
    for node in &mut cluster.nodes {
        node.program = release("0.1.0");
    }
    cluster.spawn_all();
    cluster.wait_ready();
    let said = skips_changes(&cluster.nodes[0].client, "without PATCH");
    assert!(said["mirrors_skipped"].is_string(), "{said}");
    for node in &mut cluster.nodes {
        assert!(node.stop().success());
        node.program = this_build();
    }
    cluster.nodes[..2].iter_mut().for_each(Node::spawn);
    for node in &mut cluster.nodes[..2] {
        node.wait_ready(Duration::from_mins(1));
    }
    let refused = Client::new().patch(&cluster.nodes[0].url("visits"), &json!({"add": 1}));
    assert_eq!(
        (refused.status, &refused.json()["member"]),
        (501, &json!("n3"))
    );
    skips_changes(&cluster.nodes[0].client, "too old for PATCH");
}

/// Returns the report of the other workloads.
fn skips_changes(endpoint: &str, why: &str) -> Value {
    let dir = tempfile::tempdir().unwrap();
    let words = format!("--endpoints {endpoint} --sessions 2 --seconds 1 --settle 0.1");
    let report = run(&format!("{words} --workloads w2,w8,w11"), dir.path());
    assert_eq!(report["skipped"], json!(["W8", "W11"]), "{report}");
    assert_eq!(report["counts"]["changed_keys"], 0, "{report}");

    let mut only = quorate();
    only.arg("verify")
        .args(words.split(' '))
        .args(["--workloads", "w9"]);
    let output = only.output().unwrap();
    let said = String::from_utf8(output.stderr).unwrap();
    assert!(!output.status.success(), "{said}");
    assert!(
        said.contains(why) && said.contains("choose from W1 to W7"),
        "{said}"
    );
    report
}
