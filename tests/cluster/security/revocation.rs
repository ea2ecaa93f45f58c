//! What was revoked stays revoked: for new requests, on open connections, and after a restart.

use std::fs::write;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use serde_json::json;

use super::{NEW, OLD, SOON, logged, prepared, quorate, secret_file, started};
use crate::support::connection::Connection;
use crate::support::{Client, Cluster, eventually};

/// Starts a node whose file of tokens has one caller. Returns the file and the token.
fn with_token(flag: &str, grants: &[&str]) -> (Cluster, String, String) {
    let mut cluster = Cluster::prepare(1, &["--replicas", "1"]);
    let file = cluster.dir.path().join("tokens").display().to_string();
    let made = quorate(&[&["token", "new", "only", "--file", &file], grants].concat());
    let token = String::from_utf8(made.stdout).unwrap().trim().to_owned();
    let node = &mut cluster.nodes[0];
    node.extra.extend([flag.to_owned(), file.clone()]);
    node.spawn();
    node.wait_ready(SOON);
    (cluster, file, token)
}

#[test]
#[ignore = "make test"]
fn the_last_token_of_a_file_can_be_revoked() {
    let (mut cluster, file, token) = with_token("--client-tokens-file", &["--read", "*"]);
    let node = &mut cluster.nodes[0];
    let mut connection = Connection::to(&node.client);
    let header = format!("authorization: Bearer {token}\r\n");
    let read = |over: &mut Connection| over.call("GET /v1/k", &header, "").unwrap().status;
    assert_eq!(read(&mut connection), 404);
    write(file, "# nobody\n").unwrap();
    eventually(SOON, "the token is refused", || {
        read(&mut connection) == 401
    });
    let (_, status, _) = node.command_line(&["status", "-o", "table"]);
    assert!(status.starts_with("Not all well"), "{status}");
    assert!(status.contains("every request is refused"), "{status}");
    assert!(node.stop().success());
    node.spawn();
    node.wait_ready(SOON);
    assert_eq!(read(&mut Connection::to(&node.client)), 401);
}

#[test]
#[ignore = "make test"]
fn a_token_that_the_file_lacks_is_refused_whatever_else_is_wrong_with_the_file() {
    for (flag, target) in [
        ("--client-tokens-file", "GET /v1/k"),
        ("--admin-token-file", "GET /replica/k"),
    ] {
        let (cluster, file, revoked) = with_token(flag, &["--read", "*"]);
        let node = &cluster.nodes[0];
        let is_of_clients = target.contains("/v1/");
        let at = if is_of_clients {
            &node.client
        } else {
            &node.admin
        };
        let is_admitted = |token: &str| {
            let header = format!("authorization: Bearer {}\r\n", token.trim());
            Connection::to(at).call(target, &header, "").unwrap().status != 401
        };
        assert!(is_admitted(&revoked));
        let made = quorate(&["token", "new", "kept", "--read", "*"]);
        let kept = String::from_utf8(made.stdout).unwrap();
        let line = String::from_utf8(made.stderr).unwrap();
        let line = line.lines().last().unwrap();
        write(&file, [b"typo\n\xff\n", line.as_bytes()].concat()).unwrap();
        eventually(SOON, "the token is refused", || !is_admitted(&revoked));
        assert!(is_admitted(&kept));
        eventually(SOON, "the failure is logged", || {
            logged(node, "only the tokens in valid lines") == 1
        });
        std::fs::remove_file(&file).unwrap();
        eventually(SOON, "nobody is admitted", || !is_admitted(&kept));
        write(&file, line).unwrap();
        eventually(SOON, "the token is back", || is_admitted(&kept));
    }
}

#[test]
#[ignore = "make test"]
fn a_secret_is_revoked_despite_a_typo_and_the_last_one_stays() {
    let cluster = prepared(2, OLD);
    let file = secret_file(&cluster.nodes[0]);
    write(&file, format!("{NEW}\n{OLD}")).unwrap();
    write(secret_file(&cluster.nodes[1]), format!("{OLD}\n{NEW}")).unwrap();
    let cluster = started(cluster);
    let node = &cluster.nodes[0];
    let read = || Client::new().get(&(node.url("k") + "?quorum=2")).status;
    std::fs::remove_file(&file).unwrap();
    eventually(SOON, "the reload fails", || {
        logged(node, "file reload failed") == 1
    });
    assert_eq!(read(), 404);
    write(&file, format!("{NEW}\ntypo")).unwrap();
    eventually(SOON, "the old secret is refused", || read() == 503);
}

#[test]
#[ignore = "make test, alone"]
fn the_event_stream_of_a_revoked_token_ends_at_once() {
    let (mut cluster, file, token) = with_token("--admin-token-file", &["--status"]);
    let node = &mut cluster.nodes[0];
    let mut events = TcpStream::connect(&node.admin).unwrap();
    events.set_read_timeout(Some(SOON)).unwrap();
    let head = format!("GET /events HTTP/1.1\r\nhost: a\r\nauthorization: Bearer {token}\r\n\r\n");
    events.write_all(head.as_bytes()).unwrap();
    let mut status = [0; 12];
    events.read_exact(&mut status).unwrap();
    assert_eq!(&status, b"HTTP/1.1 200");
    write(file, "another-token-of-the-operators").unwrap();
    eventually(SOON, "the file is read", || {
        logged(node, "\"reloaded\"") > 0
    });
    // A keep-alive would come after 10 s.
    events
        .set_read_timeout(Some(Duration::from_secs(5)))
        .unwrap();
    let mut seen = Vec::new();
    while !seen.ends_with(b"\r\n0\r\n\r\n") {
        let mut byte = [0];
        events.read_exact(&mut byte).unwrap();
        seen.extend(byte);
    }
    // The shutdown is an event.
    assert!(node.stop().success());
    let mut seen = String::from_utf8(seen).unwrap();
    events.read_to_string(&mut seen).unwrap();
    assert!(seen.contains("started"), "{seen}");
    assert!(!seen.contains("draining"), "{seen}");
}

#[test]
#[ignore = "make test"]
fn a_node_with_only_a_removed_secret_is_cut_off_in_both_directions() {
    let cluster = started(prepared(3, OLD));
    let (client, excluded) = (Client::new(), &cluster.nodes[2]);
    let all = |node: usize, key: &str| cluster.nodes[node].url(key) + "?quorum=3";
    // Opens connections and streams between all nodes.
    for n in 0..30 {
        let key = format!("before{n}");
        assert_eq!(client.post(&all(n % 3, &key), &json!(n)).status, 201);
        assert_eq!(client.get(&all(n % 3, &key)).status, 200);
    }
    for node in &cluster.nodes[..2] {
        write(secret_file(node), NEW).unwrap();
    }
    for node in &cluster.nodes[..2] {
        eventually(SOON, "the file is read", || {
            logged(node, "\"reloaded\"") > 0
        });
    }
    let read = client.get(&(excluded.url("before0") + "?quorum=2"));
    let written = client.post(&all(0, "after"), &json!(1));
    assert_eq!((read.status, written.status), (503, 503));
    eventually(SOON, "the other nodes accept writes", || {
        let url = cluster.nodes[0].url("later");
        [201, 409].contains(&client.post(&url, &json!(1)).status)
    });
    eventually(SOON, "its probes are refused", || {
        let members = excluded.status()["members"].clone();
        members[0]["reachable"] == false && members[1]["reachable"] == false
    });
    assert_eq!(excluded.status()["keys"], 30);
}
