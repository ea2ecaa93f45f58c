//! `quorate verify` with Redis clients, while nodes are killed.

use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

use crate::support::tools::this_build;
use crate::support::verify::{count, run_until};

/// Returns whether the command has succeeded, and all that it has written.
fn verify(words: &str, path: &Path) -> (bool, String, String) {
    let mut command = Command::new(this_build());
    command.arg("verify").args(words.split(' ')).arg(path);
    let output = command.output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (
        output.status.success(),
        text(output.stdout),
        text(output.stderr),
    )
}

/// The kinds of violations in a history after `spoil` has changed the final reads by Redis commands.
fn violations(history: &[Value], dir: &Path, spoil: impl Fn(&Value) -> Value) -> Vec<Value> {
    let lines = history.iter().cloned().map(|mut line| {
        if line["redis"] == true && line["phase"] == "final2" {
            line["values"] = spoil(&line);
        }
        line.to_string() + "\n"
    });
    let path = dir.join("spoiled.jsonl");
    std::fs::write(&path, lines.collect::<String>()).unwrap();
    let report: Value = serde_json::from_str(&verify("-o json --check", &path).1).unwrap();
    let found = report["violations"].as_array().unwrap().iter();
    found.map(|violation| violation["kind"].clone()).collect()
}

#[test]
#[ignore = "make test-full, busy"]
fn p1_p14_changes_of_redis_clients_count_once_while_nodes_are_killed() {
    let words = "--nodes 3 --nemesis kill --workloads w12 --sessions 8 --settle 1 --seed 1483";
    let (_, dir) = run_until(words, 10, |report, _| count(report, "acked_writes") > 100);

    let text = std::fs::read_to_string(dir.path().join("history-1483.jsonl")).unwrap();
    let lines = text.lines().map(|line| serde_json::from_str(line).unwrap());
    let history: Vec<Value> = lines.collect();
    let mut writes = history.iter().filter(|line| line["op"] == "PATCH");
    assert!(writes.all(|line| line["redis"] == true));

    // The checker must notice if Redis clients lose parts, or get removed ones back.
    let found = violations(&history, dir.path(), |_| json!([]));
    assert!(found.contains(&json!("LOST")), "{found:?}");
    let found = violations(&history, dir.path(), |read| {
        let writes = history.iter().filter(|line| line["key"] == read["key"]);
        let parts = writes.filter_map(|line| line["adds"].as_array());
        parts.flatten().cloned().collect()
    });
    assert!(found.contains(&json!("RESURRECTED")), "{found:?}");
}

fn transfers(report: &Value) -> u64 {
    let transactions = &report["counts"]["strong"]["transactions"];
    transactions["transfers"].as_u64().unwrap()
}

#[test]
#[ignore = "make test-full, busy"]
fn every_node_has_every_acknowledged_increment_after_each_was_killed() {
    let dir = tempfile::tempdir().unwrap();
    let (is_ok, report, said) = verify("--increments 2000 -o table --dir", dir.path());
    assert!(is_ok, "{report}\n{said}");
    let figure = |name: &str| -> u64 {
        let figure = report
            .lines()
            .find_map(|line| line.trim().strip_prefix(name));
        figure.unwrap().trim().parse().unwrap()
    };
    assert_eq!(figure("INCRs attempted"), 2000);
    for node in ["n1", "n2", "n3"] {
        assert!(said.contains(&format!("{node} is killed")), "{said}");
        let total = figure(&format!("total at {node}"));
        assert!((figure("acknowledged")..=2000).contains(&total), "{report}");
    }
}

#[test]
#[ignore = "make test"]
fn redis_clients_are_refused_for_a_cluster_that_is_given_by_its_rest_addresses() {
    let dir = tempfile::tempdir().unwrap();
    let nobody = crate::support::free_address();
    let words = format!("--endpoints {nobody} --workloads w12 --dir");
    let (is_ok, _, said) = verify(&words, dir.path());
    assert!(!is_ok && said.contains("omit W12"), "{said}");
}

#[test]
#[ignore = "make test-full, alone"]
fn p19_verify_finds_no_failed_request_through_planned_steps() {
    let words = "--nodes 4 --nemesis restart,steer,join,leave,replace --sessions 14 --settle 1 \
        --workloads w1,w10,w11,w12,w15,w16,w17 --seed 81";
    run_until(words, 90, |report, _| transfers(report) > 50);
}
