//! Imports the files that the real Consul and the real etcd write.

use std::ffi::OsStr;
use std::fs::File;
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use serde_json::{Value, json};

use crate::support::consul::Consul;
use crate::support::tools::tool;
use crate::support::{Cluster, eventually, free_address};

/// The keys and values that both stores get, in the order of the keys.
const ENTRIES: [(&str, &[u8]); 5] = [
    ("app/binary", b"\0\xFF\n"),
    ("app/empty", b""),
    ("app/port", b"8080"),
    ("app/text ä", b"{\"a\":\n1}"),
    ("app/zip", b"007"),
];

/// A single etcd on free ports.
struct Etcd(Child);

impl Drop for Etcd {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// The export of a cluster that has these entries.
fn expected() -> Vec<Value> {
    let bytes = json!({"type": "application/octet-stream", "base64": "AP8K"});
    let values = [
        bytes,
        json!(""),
        json!(8080),
        json!("{\"a\":\n1}"),
        json!("007"),
    ];
    let line = |((key, _), value)| json!({"key": key, "value": [value]});
    ENTRIES.into_iter().zip(values).map(line).collect()
}

/// Runs a command with this input, and returns its output.
fn output(command: &mut Command, input: &[u8]) -> Vec<u8> {
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    child.stdin.take().unwrap().write_all(input).unwrap();
    let output = child.wait_with_output().unwrap();
    assert!(output.status.success(), "{command:?}");
    output.stdout
}

/// Imports the file into a new cluster. Returns that cluster's export, and what the import said.
fn imported(text: &[u8], flags: &[&str], exit_code: i32) -> (Vec<Value>, String) {
    let cluster = Cluster::start(1);
    let (node, file) = (&cluster.nodes[0], cluster.dir.path().join("file"));
    std::fs::write(&file, text).unwrap();
    let quorate =
        |words: &[&str]| node.command_line(&[words, &["--endpoints", &node.client]].concat());
    let (code, _, said) = quorate(&[&["import", file.to_str().unwrap()], flags].concat());
    assert_eq!(code, exit_code, "{said}");
    let (_, lines, _) = quorate(&["export"]);
    (
        lines
            .lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect(),
        said,
    )
}

#[test]
#[ignore = "make test"]
fn the_keys_of_a_real_consul_arrive_whole() {
    let consul = Consul::start();
    let kv = |words: &[&str], input: &[u8]| {
        let mut command = Command::new(tool("consul"));
        command.env_clear().env("CONSUL_HTTP_ADDR", &consul.address);
        output(command.arg("kv").args(words), input)
    };
    for (key, value) in ENTRIES {
        kv(&["put", key, "-"], value);
    }
    kv(&["put", "app/"], b"");
    kv(&["put", "-flags=42", "app/port", "8080"], b"");
    let file = kv(&["export"], b"");
    let (lines, said) = imported(&file, &[], 1);
    assert!(
        lines.is_empty() && said.contains("\"app/port\". Add --drop-flags"),
        "{said}"
    );
    let (lines, said) = imported(&file, &["--drop-flags"], 0);
    assert_eq!(lines, expected());
    for note in ["a Consul export", "folders left out: 1", "their flags: 1"] {
        assert!(said.contains(note), "{said}");
    }
}

#[test]
#[ignore = "make test"]
fn the_keys_of_a_real_etcd_arrive_whole() {
    let dir = tempfile::tempdir().unwrap();
    let [client, peer] = [(); 2].map(|()| format!("http://{}", free_address()));
    let mut server = Command::new(tool("etcd"));
    server.env_clear().current_dir(&dir).args([
        format!("--listen-client-urls={client}"),
        format!("--advertise-client-urls={client}"),
        format!("--listen-peer-urls={peer}"),
        format!("--initial-advertise-peer-urls={peer}"),
        format!("--initial-cluster=default={peer}"),
    ]);
    let log = File::create(dir.path().join("log")).unwrap();
    let _etcd = Etcd(server.stderr(log).spawn().unwrap());
    let etcdctl = |words: &[&str]| {
        let mut command = Command::new(tool("etcdctl"));
        command
            .env_clear()
            .args(["--endpoints", &client, "--command-timeout=30s"])
            .args(words);
        command
    };
    eventually(Duration::from_mins(1), "etcd serves", || {
        etcdctl(&["get", "k"]).output().unwrap().status.success()
    });
    let everything = || output(&mut etcdctl(&["get", "", "--prefix", "-w", "json"]), b"");
    assert!(imported(&everything(), &[], 0).0.is_empty());
    for (key, value) in ENTRIES {
        let argument = value.is_empty().then_some("");
        output(etcdctl(&["put", key]).args(argument), value);
    }
    let granted = output(&mut etcdctl(&["lease", "grant", "3600"]), b"");
    let lease = str::from_utf8(&granted).unwrap().split(' ').nth(1).unwrap();
    output(
        etcdctl(&["put", "--lease", lease]).arg(OsStr::from_bytes(b"\xFF")),
        b"x",
    );
    let (lines, said) = imported(&everything(), &[], 1);
    assert!(
        lines.is_empty() && said.contains("etcdctl") && said.contains("1 key with a lease"),
        "{said}"
    );
    let (mut lines, _) = imported(&everything(), &["--leased", "1h"], 0);
    let leased = lines.pop().unwrap();
    assert_eq!(lines, expected());
    assert_eq!(
        (&leased["key"], &leased["value"]),
        (&json!({"encoded": "%FF"}), &json!(["x"]))
    );
    assert!(leased["expires"][0].is_string(), "{leased}");

    let limited = output(
        &mut etcdctl(&["get", "", "--prefix", "--limit=2", "-w", "json"]),
        b"",
    );
    assert!(
        imported(&limited, &[], 1)
            .1
            .contains("more keys than this file")
    );
}
