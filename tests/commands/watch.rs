//! `quorate watch`, and the mirrors of `quorate verify`.

use std::fs::{File, read_to_string, write};
use std::path::Path;
use std::process::{Child, Command};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use super::fake_node::{answering, response};
use crate::support::tools::this_build;
use crate::support::verify::{count, run_until};
use crate::support::watch::PATIENCE;
use crate::support::{Client, Cluster, Node, eventually, free_address};

/// A command that is killed when the test ends.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

fn quorate(words: &str) -> Command {
    let mut command = Command::new(this_build());
    command.env_clear().env("PATH", "/usr/bin:/bin");
    command.args(words.split(' '));
    command
}

/// Waits until the file has this many lines, and returns them.
fn lines(file: &Path, count: usize) -> Vec<String> {
    let text = || read_to_string(file).unwrap_or_default();
    eventually(
        PATIENCE,
        &format!("{} has {count} lines", file.display()),
        || text().matches('\n').count() >= count,
    );
    text().lines().map(str::to_owned).collect()
}

fn put(node: &Node, key: &str, value: &Value) {
    let written = Client::new().put(&node.url(key), value, "latest");
    assert_eq!(written.status, 200, "{written:?}");
}

#[test]
#[ignore = "make test"]
fn after_a_new_connection_only_real_differences_are_printed_and_passed_to_the_command() {
    let mut cluster = Cluster::start(3);
    let dir = cluster.dir.path().to_owned();
    for key in ["c.changed", "c.deleted", "c.same", "other"] {
        put(&cluster.nodes[1], key, &json!("a b"));
    }
    let (first, second) = (&cluster.nodes[0].client, &cluster.nodes[1].client);
    let mut command = quorate(&format!(
        "watch c. --timeout 30 --endpoints {first},{second}"
    ));
    command
        .args(["--exec", "cat >>input; exit 3"])
        .current_dir(&dir);
    command.stdout(File::create(dir.join("out")).unwrap());
    command.stderr(File::create(dir.join("err")).unwrap());
    let watch = Running(command.spawn().unwrap());
    assert!(lines(&dir.join("err"), 1)[0].contains("--exec failed (exit status: 3)"));

    let signal = |signal| kill_process(Pid::from_child(&watch.0), signal).unwrap();
    signal(Signal::STOP);
    cluster.nodes[0].kill();
    let node = &cluster.nodes[1];
    put(node, "c.changed", &json!(2));
    put(node, "c.same", &json!("a b"));
    put(node, "c.two%0Alines", &json!(3));
    assert_eq!(Client::new().delete(&node.url("c.deleted")).status, 200);
    signal(Signal::CONT);
    let expected = [
        "put\tc.changed\t\"a b\"",
        "put\tc.deleted\t\"a b\"",
        "put\tc.same\t\"a b\"",
        "put\tc.changed\t2",
        "put\tc.two%0Alines\t3",
        "delete\tc.deleted",
    ];
    assert_eq!(lines(&dir.join("out"), 6), expected);
    let input = lines(&dir.join("input"), 6);
    let put: Value = serde_json::from_str(&input[4]).unwrap();
    assert_eq!(
        (&put["event"], &put["key"]),
        (&json!("put"), &json!("c.two\nlines"))
    );
    assert_eq!(input[5..], [r#"{"event":"delete","key":"c.deleted"}"#]);
}

#[test]
#[ignore = "make test"]
fn a_watch_that_cannot_begin_says_why() {
    let refusing = |status, code: &str| {
        let body = json!({"message": "No", "code": code, "outcome": "not_applied"});
        answering(response(status, &body.to_string()))
    };
    let rows = [
        (free_address(), 1, "no node answered"),
        (refusing(400, "parameter_unknown"), 1, "upgrade it"),
        (refusing(401, "unauthorized"), 5, "unauthorized"),
        (refusing(501, "member_too_old"), 1, "member_too_old"),
    ];
    for (endpoint, code, why) in rows {
        let output = quorate(&format!("watch --endpoints {endpoint}")).output();
        let output = output.unwrap();
        let said = String::from_utf8(output.stderr).unwrap();
        assert!(
            output.status.code() == Some(code) && said.contains(why),
            "{said}"
        );
    }
}

#[test]
#[ignore = "make test, busy"]
fn verify_compares_its_mirrors_with_the_final_reads() {
    let words = "--nodes 3 --nemesis none --workloads w2,w5 --settle 1 --seed 1";
    let (_, dir) = run_until(words, 4, |said, _| count(said, "mirrored_keys") > 1);
    let history = dir.path().join("history-1.jsonl");

    let missed = json!({
        "line": "mirror", "endpoint": "n1", "prefix": "", "keys": 1,
        "differing": [{"key": "k", "mirrored": [], "read": ["a"]}],
    });
    write(
        &history,
        format!("{}{missed}", read_to_string(&history).unwrap()),
    )
    .unwrap();
    let output = quorate("verify -o json --check").arg(&history).output();
    let said: Value = serde_json::from_slice(&output.unwrap().stdout).unwrap();
    assert_eq!(said["violations"][0]["kind"], "MISSED", "{said}");
}
