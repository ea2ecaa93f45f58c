//! Porcupine, a checker that this project did not write, judges the histories of `quorate verify --strong`.

use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::support::tools::{quorate, tool};
use crate::support::verify::run;

const FAULTS: &str =
    "--nemesis kill,pause,partition,split --sessions 10 --seconds 45 --settle 0.1 --seed 3";

/// The keys for which Porcupine finds an order, and those for which it finds that there is none.
fn judged(dir: &Path) -> [Vec<String>; 2] {
    let mut porcupine = Command::new(tool("porcupine"));
    let output = porcupine.arg(dir.join("history-3.jsonl")).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let said = String::from_utf8(output.stdout).unwrap();
    assert!(!said.contains("Unknown"), "Porcupine gave up: {said}");
    ["Ok ", "Illegal "].map(|verdict| {
        let keys = said.lines().filter_map(|line| line.strip_prefix(verdict));
        keys.map(str::to_owned).collect()
    })
}

#[test]
#[ignore = "make test-full, alone"]
fn p20_porcupine_accepts_the_histories_of_strong_keys() {
    for nodes in [3, 5] {
        let dir = tempfile::tempdir().unwrap();
        let report = run(&format!("--strong --nodes {nodes} {FAULTS}"), dir.path());
        let [accepted, rejected] = judged(dir.path());
        assert_eq!(rejected, [""; 0]);
        assert_eq!(report["counts"]["strong"]["keys"], accepted.len());
    }
}

#[test]
#[ignore = "make test-full, busy"]
fn porcupine_and_verify_both_reject_a_history_of_ordinary_keys() {
    let dir = tempfile::tempdir().unwrap();
    let mut verify = quorate();
    verify.args(["verify", "--strong", "never", "-o", "json"]);
    verify.args(FAULTS.split(' ')).arg("--dir").arg(dir.path());
    let report: Value = serde_json::from_slice(&verify.output().unwrap().stdout).unwrap();
    let [_, rejected] = judged(dir.path());
    assert!(!rejected.is_empty(), "{report}");
    let violations = report["violations"].as_array().unwrap();
    for key in rejected {
        let is_same = |it: &Value| it["kind"] == "UNORDERED" && it["key"] == key;
        assert!(violations.iter().any(is_same), "{key}: {report}");
    }
}
