//! Porcupine, a checker that this project did not write, judges the histories of `quorate verify --strong --queues`.

use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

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

/// Porcupine has models for all keys and banks, and for the two queues whose elements never return.
fn assert_accepts_all(report: &Value, dir: &Path) {
    let [accepted, rejected] = judged(dir);
    assert_eq!(rejected, [""; 0]);
    let strong = &report["counts"]["strong"];
    let counts = [&strong["keys"], &strong["transactions"]["banks"]];
    let expected: u64 = counts.iter().map(|it| it.as_u64().unwrap()).sum();
    assert_eq!(accepted.len() as u64, expected + 2);
}

#[test]
#[ignore = "make test-full, alone"]
fn p20_p21_p22_hold_on_a_shard_with_no_error_and_short_waits_and_porcupine_agrees() {
    for nodes in [3, 5] {
        let dir = tempfile::tempdir().unwrap();
        let words = format!("--strong --queues --nodes {nodes} {FAULTS}");
        let report = run(&words, dir.path());
        assert_eq!(report["counts"]["strong"]["majority"]["promised"], true);
        assert_accepts_all(&report, dir.path());
    }
}

#[test]
#[ignore = "make test-full, busy"]
fn p20_p21_p22_hold_on_a_shard_through_restarts_bad_links_and_wrong_clocks_and_porcupine_agrees() {
    let dir = tempfile::tempdir().unwrap();
    let words = "--strong --queues --nodes 4 --sessions 8 --seconds 60 --settle 1 --seed 3 \
        --nemesis restart,restart-storm,lossy,slow,clock,steer";
    assert_accepts_all(&run(words, dir.path()), dir.path());
}

/// Each spoiled history has an answer that one server could not give.
#[test]
#[ignore = "make test-full, busy"]
fn porcupine_and_verify_both_reject_spoiled_histories_of_a_shard() {
    let dir = tempfile::tempdir().unwrap();
    let words = "--strong --queues --nodes 3 --nemesis none --seconds 8 --settle 0.1 --seed 3";
    run(words, dir.path());
    let path = dir.path().join("history-3.jsonl");
    let text = std::fs::read_to_string(&path).unwrap();
    for (key, spoil) in SPOILERS {
        let mut lines: Vec<Value> = text.lines().map(|it| it.parse().unwrap()).collect();
        for place in 1..lines.len() {
            spoil(lines.get_disjoint_mut([place - 1, place]).unwrap());
        }
        let lines = lines.iter().map(Value::to_string);
        std::fs::write(&path, Vec::from_iter(lines).join("\n")).unwrap();
        let [_, rejected] = judged(dir.path());
        let is_only_there = rejected.iter().all(|it| it.contains(key));
        assert!(is_only_there && !rejected.is_empty(), "{key}: {rejected:?}");
        let mut verify = quorate();
        verify.args(["verify", "-o", "json", "--check"]).arg(&path);
        let report: Value = serde_json::from_slice(&verify.output().unwrap().stdout).unwrap();
        let mut violations = report["violations"].as_array().unwrap().iter();
        let is_found = violations.any(|it| it["key"].to_string().contains(key));
        assert!(is_found, "{key}: {report}");
    }
}

/// Changes a line of a history, and perhaps the line before it.
type HistorySpoiler = fn([&mut Value; 2]);

/// Each has a part of the names of the keys that it spoils.
const SPOILERS: [(&str, HistorySpoiler); 6] = [
    // An `MGET` misses a part of an `MSET`.
    ("group", |[_, line]| {
        if line["command"] == "MGET" && line["result"] == "ok" {
            line["shown"][4] = json!([]);
        }
    }),
    // The last string of each flush was deleted without a request for it.
    ("group", |[_, line]| {
        if line["command"] == "FLUSHDB" {
            line["fields"] = json!([0, 1, 2, 3]);
        }
    }),
    // The second command of each pipeline has overtaken the first.
    ("group", |[first, line]| {
        if line["after"].is_u64() && line["after"] == first["id"] && first["after"].is_null() {
            std::mem::swap(&mut first["id"], &mut line["id"]);
            first["after"] = line["after"].take();
        }
    }),
    // A transaction misses all entries of one account.
    ("bank", |[_, line]| {
        let reads = line.get_mut("reads").and_then(Value::as_object_mut);
        if let Some(entries) = reads.and_then(|it| it.values_mut().nth(1)) {
            *entries = json!([]);
        }
    }),
    // A push has stored its elements in the opposite order.
    ("queue-moved", |[_, line]| {
        if line["step"] == "push" && line["request"]["command"] == "RPUSH" {
            line["elements"].as_array_mut().unwrap().reverse();
        }
    }),
    // A group delivers the entries that a worker has left as new ones.
    ("queue-grouped", |[_, line]| {
        if line["step"] == "claim" {
            line["step"] = "deliver".into();
        }
    }),
];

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
