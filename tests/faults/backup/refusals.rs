//! Backups that must not be taken or restored, and who may take one.

use std::fs;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Stdio;
use std::thread;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use super::{PATIENCE, command, succeeds};
use crate::support::certificates::Authority;
use crate::support::connection::Connection;
use crate::support::keys::store_these;
use crate::support::{Client, Cluster, copy_tree, eventually};

/// Runs a command that must fail with all these words in its message. Returns its exit code.
#[track_caller]
pub(super) fn fails(cluster: &Cluster, words: &str, expected: &[&str]) -> i32 {
    let output = command(cluster, words).output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    let is_said = expected.iter().all(|part| said.contains(part));
    assert!(!output.status.success() && is_said, "{words}: {said}");
    output.status.code().unwrap()
}

/// Damages a file.
type Spoil<'a> = &'a dyn Fn(&Path);

fn edit(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(path).unwrap();
    change(&mut bytes);
    fs::write(path, bytes).unwrap();
}

#[test]
#[ignore = "make test"]
fn a_damaged_or_incomplete_backup_is_refused_by_name_and_nothing_is_restored() {
    let cluster = Cluster::start(3);
    store_these(&cluster, 0..10);
    succeeds(&cluster, "backup older --timeout 60");
    store_these(&cluster, 10..20);
    succeeds(&cluster, "backup good --timeout 60");
    let dir = cluster.dir.path();
    let flip = |path: &Path| edit(path, |bytes| bytes[40] ^= 1);
    let cut = |path: &Path| edit(path, |bytes| bytes.truncate(bytes.len() / 2));
    let remove = |path: &Path| fs::remove_file(path).unwrap();
    let swap = |path: &Path| drop(fs::copy(dir.join("older/n3.backup"), path));
    let rows: [(&str, Spoil<'_>, &str); 8] = [
        ("n3.backup", &flip, "is damaged"),
        ("n3.backup", &cut, "cut off"),
        ("n3.backup", &remove, "No such file"),
        ("n3.backup", &swap, "checksum"),
        ("manifest.json", &flip, "checksum"),
        ("manifest.json", &remove, "No such file"),
        ("SHA256SUMS", &flip, "checksum"),
        ("SHA256SUMS", &remove, "interrupted"),
    ];
    for (file, spoil, why) in rows {
        copy_tree(&dir.join("good"), &dir.join("bad"));
        spoil(&dir.join("bad").join(file));
        for action in ["--check", "--to new"] {
            fails(&cluster, &format!("restore bad {action}"), &[file, why]);
        }
        let left = fs::read_dir(dir.join("new")).map_or(0, Iterator::count);
        assert_eq!(left, 0, "{file}: {why}");
    }
    let rows = [
        ("backup good", "good is not empty"),
        ("backup next --without n9", "the members are n1, n2, n3"),
        ("backup next --without n1,n2,n3", "no member"),
        ("restore good --to .", "n1 is not empty"),
        ("restore good --data-dir one", "--node"),
        ("restore good", "--check"),
        ("restore none --check", "none: No such file"),
    ];
    for (words, why) in rows {
        fails(&cluster, words, &[why]);
    }
    assert!(!dir.join("next").exists());
    succeeds(&cluster, "restore good --to new");
    for private in ["good", "good/n1.backup", "new/n1"] {
        let mode = fs::metadata(dir.join(private))
            .unwrap()
            .permissions()
            .mode();
        assert_eq!(mode & 0o077, 0, "{private}");
    }
}

/// A stand-in for an admin listener. It answers each request with the bytes for its first line,
/// and keeps the connection open.
fn stand_in(answer: impl Fn(&str, &str) -> Vec<u8> + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let own = address.clone();
    thread::spawn(move || {
        let mut open = Vec::new();
        for mut stream in listener.incoming().flatten() {
            let mut request = [0; 4096];
            let length = stream.read(&mut request).unwrap_or(0);
            let request = String::from_utf8_lossy(&request[..length]);
            drop(stream.write_all(&answer(&request, &own)));
            open.push(stream);
        }
    });
    address
}

fn response(status: u16, body: &serde_json::Value) -> Vec<u8> {
    let body = body.to_string();
    format!(
        "HTTP/1.1 {status} X\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    )
    .into()
}

/// The only member of a cluster with this ring. It sends the golden snapshot, but not its end.
fn stalling_member(epoch: impl Fn(u64) -> u64 + Send + 'static) -> String {
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/backup-v1");
    let snapshot = fs::read(golden.join("n1.backup")).unwrap();
    let manifest = fs::read(golden.join("manifest.json")).unwrap();
    let manifest: serde_json::Value = serde_json::from_slice(&manifest).unwrap();
    stand_in(move |request, own| {
        if request.starts_with("GET /backup/") {
            let head = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n400\r\n";
            return [head.as_bytes(), &snapshot[..0x400]].concat();
        }
        let epoch = epoch(manifest["epoch"].as_u64().unwrap());
        let roster = json!({"node": "n1", "cluster": "c", "epoch": epoch, "members": {"n1": own},
            "parting": [], "hold": "1"});
        response(200, &roster)
    })
}

#[test]
#[ignore = "make test"]
fn an_interrupted_backup_is_removed_or_refused() {
    let (cluster, admin) = (Cluster::prepare(1, &[]), stalling_member(|epoch| epoch));
    let dir = cluster.dir.path().join("taken");
    for (signal, remains) in [(Signal::INT, false), (Signal::KILL, true)] {
        let mut backup = command(
            &cluster,
            &format!("backup taken --timeout 60 --admin {admin}"),
        );
        let mut backup = backup.stderr(Stdio::null()).spawn().unwrap();
        eventually(PATIENCE, "it writes", || dir.join("n1.backup").exists());
        kill_process(Pid::from_child(&backup), signal).unwrap();
        assert!(!backup.wait().unwrap().success());
        assert_eq!(dir.exists(), remains);
    }
    fails(&cluster, "restore taken --check", &["taken", "interrupted"]);
}

#[test]
#[ignore = "make test"]
fn snapshots_of_another_ring_and_members_at_wrong_addresses_are_refused() {
    let cluster = Cluster::prepare(1, &[]);
    let behind = stalling_member(|epoch| epoch + 1);
    let said = ["the members are changing", "the ring of n1 is at epoch"];
    fails(
        &cluster,
        &format!("backup b --timeout 60 --admin {behind}"),
        &said,
    );
    let refusal = json!({"message": "No such route", "code": "no_such_resource"});
    let other = stand_in(move |_, _| response(404, &refusal));
    let new = stand_in(move |_, own| {
        let members = json!({"n1": own, "n2": other, "n3": own});
        let roster =
            json!({"node": "n1", "cluster": "c", "epoch": 1, "members": members, "parting": []});
        response(200, &roster)
    });
    let said = [
        "n2: No such route (no_such_resource, 404)",
        "admin addresses",
        "n3: n1 answers",
        "--without n2,n3",
    ];
    fails(
        &cluster,
        &format!("backup b --timeout 60 --admin {new}"),
        &said,
    );
}

/// Adds a token to the file `tokens`, and writes it to a file of its name.
fn new_token(cluster: &Cluster, name: &str) -> String {
    let words = format!("token new {name} --{name} --file tokens");
    let token = command(cluster, &words).output().unwrap().stdout;
    fs::write(cluster.dir.path().join(name), &token).unwrap();
    String::from_utf8(token).unwrap().trim().to_owned()
}

/// Starts the nodes, with these flags for files in the cluster's folder.
fn start_with_files(cluster: &mut Cluster, files: &[(&str, &str)]) {
    for node in &mut cluster.nodes {
        for (flag, file) in files {
            let file = cluster.dir.path().join(file).display().to_string();
            node.extra.extend([(*flag).to_owned(), file]);
        }
        node.spawn();
    }
    cluster.running().for_each(|node| node.wait_ready(PATIENCE));
}

#[test]
#[ignore = "make test"]
fn a_backup_needs_its_own_grant_and_reaches_all_members_over_https() {
    let mut cluster = Cluster::prepare(3, &["--storage", "memory"]);
    Authority::new().certify(cluster.dir.path(), 2100);
    for name in ["backup", "operate"] {
        new_token(&cluster, name);
    }
    let files = [
        ("--admin-token-file", "tokens"),
        ("--admin-tls-cert", "cert.pem"),
        ("--admin-tls-key", "key.pem"),
    ];
    start_with_files(&mut cluster, &files);
    let admin = &cluster.nodes[0].admin;
    let backup = format!("backup taken --timeout 60 --admin https://{admin} --ca-file ca.pem");
    assert_eq!(fails(&cluster, &backup, &["unauthorized"]), 5);
    let by_operator = format!("{backup} --token-file operate");
    assert_eq!(fails(&cluster, &by_operator, &["not grant backup"]), 5);
    let taken = succeeds(&cluster, &format!("{backup} --token-file backup"));
    assert_eq!(taken["nodes"].as_array().unwrap().len(), 3);
    let logged = |log: String| log.contains(r#""user.name":"backup""#);
    eventually(PATIENCE, "it is logged", || {
        logged(cluster.nodes[2].log_text())
    });
}

#[test]
#[ignore = "make test"]
fn a_snapshot_ends_when_its_token_is_revoked_or_its_receiver_has_gone() {
    let mut cluster = Cluster::prepare(1, &["--replicas", "1"]);
    let header = format!(
        "authorization: Bearer {}\r\n",
        new_token(&cluster, "backup")
    );
    start_with_files(&mut cluster, &[("--admin-token-file", "tokens")]);
    // More than the buffers of a connection take.
    let (node, value) = (&cluster.nodes[0], json!("x".repeat(1_000_000)));
    for n in 0..24 {
        assert_eq!(
            Client::new()
                .post(&node.url(&format!("k{n}")), &value)
                .status,
            201
        );
    }
    let begin = || {
        let answer = Connection::to(&node.admin).call("POST /backup", &header, "");
        let hold = answer.unwrap().json()["hold"].as_str().unwrap().to_owned();
        let start = format!("GET /backup/{hold} HTTP/1.1\r\nhost: a\r\nconnection: close\r\n");
        let mut stream = TcpStream::connect(&node.admin).unwrap();
        stream
            .write_all(format!("{start}{header}\r\n").as_bytes())
            .unwrap();
        let mut status = [0; 12];
        stream.read_exact(&mut status).unwrap();
        assert_eq!(&status, b"HTTP/1.1 200");
        stream
    };
    let wait_for = |text: &str| eventually(PATIENCE, text, || node.log_text().contains(text));
    drop(begin());
    wait_for("backup aborted");
    let mut stream = begin();
    fs::write(cluster.dir.path().join("tokens"), "# nobody\n").unwrap();
    wait_for("\"reloaded\"");
    let mut rest = Vec::new();
    stream.read_to_end(&mut rest).unwrap();
    let end = String::from_utf8_lossy(&rest[rest.len() - 100..]);
    assert!(end.contains("the token was revoked"), "{end}");
    assert!(rest.len() < 24_000_000);
}
