//! The history checker as a user runs it: on histories with a planted fault, and on real clusters
//! whose nodes are killed and stopped.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Output, Stdio};

use crate::support::advice::advised;
use crate::support::process::wait_until_gone;
use crate::support::tools::quorate;
use crate::support::verify::{count, run, run_until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

/// A history of puts, a delete and reads of one key, as lines.
struct Written(Vec<Value>);

impl Written {
    fn op(&mut self, fields: &Value) -> &mut Self {
        let n = self.0.len() as u64;
        let mut line = json!({
            "line": "op", "id": n, "session": 1, "endpoint": "n1", "phase": "calm", "key": "cart",
            "strict": true, "invoked": n * 10, "completed": n * 10 + 5, "result": "ok",
            "answer": "200", "token": format!("clock-{n}"),
        });
        let more = fields.as_object().unwrap().clone();
        line.as_object_mut().unwrap().extend(more);
        self.0.push(line);
        self
    }

    fn put(&mut self, value: &str, result: &str, clock: Option<u64>) -> &mut Self {
        let mut fields = json!({"op": "PUT", "value": value, "result": result});
        if let Some(clock) = clock {
            fields["clock"] = clock.into();
        }
        self.op(&fields)
    }

    fn get(&mut self, values: &[&str]) -> &mut Self {
        self.op(&json!({"op": "GET", "values": values}))
    }

    fn finals(&mut self, nodes: [&[&str]; 2]) -> &mut Self {
        self.round("final1", nodes).round("final2", nodes)
    }

    fn round(&mut self, phase: &str, nodes: [&[&str]; 2]) -> &mut Self {
        for (node, values) in ["n1", "n2"].iter().zip(nodes) {
            let read = json!({
                "op": "GET", "values": values, "phase": phase, "endpoint": node, "strict": false
            });
            self.op(&read);
        }
        self
    }

    fn check(&self, dir: &Path) -> Output {
        let path = dir.join("history.jsonl");
        let lines: Vec<String> = self.0.iter().map(ToString::to_string).collect();
        std::fs::write(&path, lines.join("\n")).unwrap();
        let mut command = quorate();
        command.args(["verify", "--check"]).arg(&path);
        command.output().unwrap()
    }
}

type Plant = fn(&mut Written) -> &mut Written;

const PLANTED: [(&str, Plant); 11] = [
    ("LOST", |h| h.put("a", "ok", None).finals([&[], &[]])),
    ("PHANTOM", |h| {
        h.put("a", "ok", None).finals([&["a", "x"], &["a", "x"]])
    }),
    ("DIRTY", |h| {
        h.put("a", "ok", None).put("b", "fail", None);
        h.finals([&["a", "b"], &["a", "b"]])
    }),
    ("RESURRECTED", |h| {
        h.put("a", "ok", None)
            .op(&json!({"op": "DELETE", "clock": 0}));
        h.finals([&["a"], &["a"]])
    }),
    ("FALSE SIBLING", |h| {
        h.put("a", "ok", None).put("b", "ok", Some(0));
        h.finals([&["a", "b"], &["a", "b"]])
    }),
    ("DUPLICATE", |h| {
        h.put("a", "ok", None).finals([&["a", "a"], &["a", "a"]])
    }),
    ("DIVERGED", |h| {
        let unknown = h.put("a", "ok", None).put("b", "info", None);
        (0..20)
            .fold(unknown, |h, _| h.get(&["a"]))
            .finals([&["a"], &["a", "b"]])
    }),
    ("FLAPPING", |h| {
        let unknown = h.put("a", "ok", None).put("b", "info", None);
        let h = (0..20).fold(unknown, |h, _| h.get(&["a"]));
        h.round("final1", [&["a"], &["a"]])
            .round("final2", [&["a", "b"], &["a", "b"]])
    }),
    ("STALE", |h| {
        h.put("a", "ok", None).get(&[]).finals([&["a"], &["a"]])
    }),
    ("NON-MONOTONIC", |h| {
        h.put("a", "info", None).get(&["a"]).get(&[]);
        h.put("b", "ok", None).finals([&["b"], &["b"]])
    }),
    ("VOID", |h| {
        h.put("a", "ok", None)
            .put("b", "info", None)
            .finals([&["a"], &["a"]])
    }),
];

#[test]
fn a_planted_fault_is_named_and_the_exit_code_is_1() {
    let dir = tempfile::tempdir().unwrap();
    for (word, plant) in PLANTED {
        let mut written = Written(Vec::new());
        let output = plant(&mut written).check(dir.path());
        assert_eq!(output.status.code(), Some(1), "{word}: {output:?}");
        let said: Value = serde_json::from_slice(&output.stdout).unwrap();
        if word == "VOID" {
            assert_eq!(said["verdict"], "void", "{said}");
            continue;
        }
        let violations = said["violations"].as_array().unwrap();
        let kinds: Vec<&Value> = violations.iter().map(|v| &v["kind"]).collect();
        assert_eq!(kinds, [word], "{said}");
        assert_eq!(violations[0]["key"], "cart", "{said}");
    }
}

#[test]
fn a_correct_history_is_ok_and_the_exit_code_is_0() {
    let dir = tempfile::tempdir().unwrap();
    let mut written = Written(Vec::new());
    written
        .put("a", "ok", None)
        .put("b", "ok", Some(0))
        .get(&["b"]);
    let output = written.finals([&["b"], &["b"]]).check(dir.path());
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    let said: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(said["verdict"], "ok", "{said}");
}

/// With a byte order mark, Windows' line ends, and blank lines at the end.
#[test]
fn a_history_that_an_editor_has_saved_says_the_same() {
    let dir = tempfile::tempdir().unwrap();
    let mut written = Written(Vec::new());
    let written = written.put("a", "ok", None).get(&["a"]);
    let plain = written.finals([&["a"], &["a"]]).check(dir.path());
    assert_eq!(plain.status.code(), Some(0), "{plain:?}");
    let path = dir.path().join("history.jsonl");
    let text = std::fs::read_to_string(&path).unwrap();
    let saved = format!("\u{feff}{}\r\n\r\n", text.replace('\n', "\r\n"));
    std::fs::write(&path, saved).unwrap();
    let mut command = quorate();
    let output = command.args(["verify", "--check"]).arg(&path).output();
    assert_eq!(output.unwrap(), plain);
}

#[test]
fn a_file_that_is_no_history_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("history.jsonl");
    std::fs::write(&path, "{}\n").unwrap();
    let output = quorate()
        .args(["verify", "--check"])
        .arg(&path)
        .output()
        .unwrap();
    let said = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(said.contains("line 1 is not a valid history"), "{said}");
}

/// Takes one acknowledged value of W5 away from all final reads of a recorded run.
fn plant_a_loss(history: &Path) -> String {
    let text = std::fs::read_to_string(history).unwrap();
    let mut lines: Vec<Value> = text
        .lines()
        .map(|l| serde_json::from_str(l).unwrap())
        .collect();
    let is_bulk = |l: &&Value| {
        l["op"] == "POST" && l["result"] == "ok" && l["key"].as_str().unwrap().contains("-w5-")
    };
    let lost = lines.iter().find(is_bulk).unwrap()["key"]
        .as_str()
        .unwrap()
        .to_owned();
    let finals = |l: &&mut Value| {
        l["key"] == *lost && l["phase"].as_str().is_some_and(|p| p.starts_with("final"))
    };
    for read in lines.iter_mut().filter(finals) {
        // Otherwise fallbacks, which lack the key, could answer on an overloaded machine.
        assert!(read["strict"] == true || read["listed"] == true, "{read}");
        read["values"] = json!([]);
    }
    let lines: Vec<String> = lines.iter().map(ToString::to_string).collect();
    std::fs::write(history, lines.join("\n")).unwrap();
    lost
}

/// Under kill and pause: writes survive (P1), none is overwritten silently (P2), siblings are exact
/// (P3), strict reads are fresh (P4), errors are accurate (P6), and deletes are final (P7). A loss
/// is then planted in the history, to show that the checker can detect one.
#[test]
#[ignore = "make test, busy"]
fn p1_p2_p3_p4_p6_p7_hold_while_nodes_are_killed_and_paused() {
    let words = "--nemesis kill,pause --converge 0 --settle 2 --seed 397";
    let (said, dir) = run_until(words, 20, |said, _| count(said, "acked_writes") > 500);
    let faults = &said["counts"]["faults"];
    assert!(
        faults["kill"].as_u64() > Some(0) && faults["pause"].as_u64() > Some(0),
        "{said}"
    );

    let history = dir.path().join("history-397.jsonl");
    let key = plant_a_loss(&history);
    let output = quorate()
        .args(["verify", "-o", "json", "--check"])
        .arg(&history)
        .output()
        .unwrap();
    let said: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(said["violations"][0]["kind"], "LOST", "{said}");
    assert_eq!(said["violations"][0]["key"], *key, "{said}");
}

#[test]
#[ignore = "make test-full, busy"]
fn p14_writes_without_a_clock_have_one_order_while_nothing_fails() {
    let dir = tempfile::tempdir().unwrap();
    let words = "--nemesis none --workloads w7 --seconds 8 --settle 1 --seed 1";
    let said = run(words, dir.path());
    assert!(said["counts"]["ordered_keys"].as_u64() > Some(0), "{said}");
}

#[test]
#[ignore = "make test, busy"]
fn p14_counters_sets_maps_and_sessions_keep_every_change_while_nothing_fails() {
    let words = "--nodes 3 --nemesis none --workloads w8,w9,w10,w11 --settle 1 --seed 1";
    let (said, _) = run_until(words, 4, |said, _| {
        count(said, "changed_keys") >= 12 && count(said, "acked_writes") > 100
    });
    assert!(count(&said, "ordered_keys") > 0, "{said}");
}

/// The run also fails if a client of another node gets an error, or if their p99 is above 2 s, or 3 s for transactions.
#[test]
#[ignore = "make test, alone"]
fn p20_p21_strong_keys_keep_one_order_and_other_nodes_serve_while_one_is_killed_or_paused() {
    let dir = tempfile::tempdir().unwrap();
    let words = "--strong --nodes 3 --sessions 12 --seconds 20 --settle 0.1 --seed 397";
    let said = run(words, dir.path());
    let majority = &said["counts"]["strong"]["majority"];
    assert_eq!(majority["promised"], true, "{said}");
    assert!(majority["in_faults"].as_u64() > Some(100), "{said}");
    let transfers = &said["counts"]["strong"]["transactions"]["transfers"];
    assert!(transfers.as_u64() > Some(50), "{said}");
}

#[test]
#[ignore = "make test-full, busy"]
fn p20_p21_hold_while_the_rule_is_set_and_removed_during_faults_and_changes_of_members() {
    let dir = tempfile::tempdir().unwrap();
    let words = "--strong changing --nemesis kill,pause,partition,wipe,clock,join,leave,replace \
                 --nodes 4 --sessions 16 --seconds 100 --settle 0.1 --seed 1";
    let said = run(words, dir.path());
    let windows = said["counts"]["strong"]["windows"].as_u64();
    assert!(windows > Some(2), "{said}");
}

#[test]
#[ignore = "make test-full, alone"]
fn p22_queues_lose_and_double_no_job_while_nodes_are_killed_and_paused() {
    let dir = tempfile::tempdir().unwrap();
    let said = run(
        "--queues --nodes 3 --seconds 20 --settle 0.1 --seed 397",
        dir.path(),
    );
    let queues = &said["counts"]["queues"];
    assert_eq!(queues["majority"]["promised"], true, "{said}");
    assert!(queues["pushed"].as_u64() > Some(100), "{said}");
    assert!(queues["claimed"].as_u64() > Some(0), "{said}");
}

#[test]
#[ignore = "make test, busy"]
fn the_command_that_a_violation_prints_repeats_the_run() {
    let words =
        "--nodes 1 --nemesis none --workloads w5 --sessions 2 --converge 0 --settle 0.1 --seed 5";
    let (_, dir) = run_until(words, 1, |said, _| count(said, "acked_writes") > 0);
    let history = dir.path().join("history-5.jsonl");
    plant_a_loss(&history);
    let mut check = quorate();
    check
        .args(["verify", "-o", "table", "--check"])
        .arg(&history);
    let report = String::from_utf8(check.output().unwrap().stdout).unwrap();
    let again = advised(&report, "quorate verify").pop().unwrap();
    let other = tempfile::tempdir().unwrap();
    run(&again.replace("quorate verify", ""), other.path());
    let repeated = std::fs::read_to_string(other.path().join("history-5.jsonl")).unwrap();
    assert_eq!(advised(&repeated, "quorate verify"), [again]);
    for setting in words.split("--") {
        assert!(again.to_lowercase().contains(setting.trim()), "{again}");
    }
}

/// The process id in the lock file of the node's directory.
fn pid_of(dir: &Path) -> u32 {
    let holder = std::fs::read_to_string(dir.join("LOCK")).unwrap();
    holder.split_whitespace().nth(1).unwrap().parse().unwrap()
}

/// A run that is ended early leaves no process behind, not even a stopped one.
#[test]
#[ignore = "make test"]
fn an_interrupted_run_stops_every_node_it_started() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = quorate();
    command.args([
        "verify",
        "--nodes",
        "3",
        "--nemesis",
        "pause",
        "--seconds",
        "60",
        "--dir",
    ]);
    command
        .arg(dir.path())
        .stderr(Stdio::piped())
        .stdout(Stdio::null());
    let mut child = command.spawn().unwrap();
    let mut chatter = BufReader::new(child.stderr.take().unwrap()).lines();
    // The first fault begins: from now on a node is stopped.
    assert!(chatter.any(|line| line.unwrap().contains(" s: pause n")));
    let pids: Vec<u32> = (1..=3)
        .map(|n| pid_of(&dir.path().join(format!("n{n}"))))
        .collect();
    let pid = Pid::from_raw(i32::try_from(child.id()).unwrap()).unwrap();
    kill_process(pid, Signal::TERM).unwrap();
    let status = child.wait().unwrap();
    assert_eq!(status.code(), Some(1));
    for pid in pids {
        wait_until_gone(pid, 10);
    }
}
