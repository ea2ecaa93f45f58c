//! What a watcher may see, and what it may cost its node.

use std::fmt::Write;
use std::fs;
use std::net::TcpStream;

use serde_json::json;

use super::put;
use crate::support::connection::Connection;
use crate::support::watch::{PATIENCE, Watch, begin, metric, status, until_waiting};
use crate::support::{Client, Cluster, eventually};

#[test]
#[ignore = "make test"]
fn a_client_that_does_not_read_holds_up_no_writer_and_gets_a_reset() {
    const LARGE: usize = 24;
    const SMALL: usize = 11_000;
    let cluster = Cluster::start_with(1, &["--replicas", "1"]);
    let node = &cluster.nodes[0];
    let mut connection = Connection::to(&node.client);
    // More than the sockets and the node buffer, so that the first list stalls.
    let (json, large) = ("content-type: application/json\r\n", "x".repeat(1_000_000));
    for number in 0..LARGE {
        let written = connection.call(&format!("PUT /kv/a{number}"), "", &large);
        assert_eq!(written.unwrap().status, 200);
    }
    let mut watch = Watch::open(&node.client, "prefix=", "");
    for first in (0..SMALL).step_by(500) {
        let lines = (first..first + 500).fold(String::new(), |mut lines, number| {
            writeln!(lines, r#"{{"key":"b{number}","value":[1]}}"#).unwrap();
            lines
        });
        eventually(PATIENCE, "the keys are written", || {
            let answer = connection
                .call("POST /v1/?import=keep", json, &lines)
                .unwrap();
            assert_eq!(answer.status, 200, "{answer:?}");
            answer.json()["failed"] == json!([])
        });
    }
    watch.until_it("reset", |it| !it.resets.is_empty());
    assert_eq!(watch.resets, ["slow"]);
    assert_eq!(watch.entries.len(), LARGE + SMALL);
    assert_eq!(
        metric(&node.admin, r#"quorate_watch_resets_total{reason="slow"}"#),
        1
    );
}

#[test]
#[ignore = "make test"]
fn waiting_requests_have_a_limit_of_their_own_and_are_not_evicted() {
    // 256 files allow 120 connections, and three quarters of those may wait.
    const LIMIT: usize = 90;
    let mut cluster = Cluster::prepare(1, &["--replicas", "1", "--max-in-flight", "1"]);
    let node = &mut cluster.nodes[0];
    let limited = ["sh", "-c", r#"ulimit -n 256 && exec "$@""#, "sh"];
    node.before = limited.map(str::to_owned).to_vec();
    node.spawn();
    node.wait_ready(PATIENCE);
    let wait = |_| begin(&node.client, "/v1/k?wait=300", "");
    let mut waiting: Vec<_> = (0..LIMIT).map(wait).collect();
    until_waiting(&node.admin, LIMIT);
    for target in ["k?wait=1", "?watch=true"] {
        let refusal = Client::new().get(&node.url(target));
        assert_eq!(refusal.status, 503);
        assert_eq!(refusal.json()["code"], "too_many_watchers");
    }
    waiting.truncate(LIMIT - 10);
    until_waiting(&node.admin, LIMIT - 10);
    let mut watch = Watch::open(&node.client, "prefix=k", "");
    let idle: Vec<_> = (0..100).map(|_| TcpStream::connect(&node.client)).collect();
    put(node, "k", &json!(1));
    assert!(waiting.iter_mut().all(|one| status(one) == 200));
    watch.until(&json!({"k": [1]}));
    drop((idle, watch));
    eventually(PATIENCE, "the stream's place is free", || {
        metric(&node.admin, r#"quorate_watchers{kind="prefix"}"#) == 0
    });
}

#[test]
#[ignore = "make test"]
fn a_shutdown_answers_waiting_requests_and_ends_streams() {
    let mut cluster = Cluster::start(2);
    let node = &mut cluster.nodes[0];
    let mut watch = Watch::open(&node.client, "prefix=", "");
    let mut waiting = begin(&node.client, "/v1/k?wait=300", "");
    until_waiting(&node.admin, 1);
    assert!(node.stop().success());
    assert_eq!(status(&mut waiting), 404);
    assert_eq!(watch.error()["reason"], "draining");
}

#[test]
#[ignore = "make test"]
fn a_watcher_sees_only_granted_keys_and_nothing_after_its_grant_has_changed() {
    let mut cluster = Cluster::prepare(1, &["--replicas", "1"]);
    let file = cluster.dir.path().join("tokens").display().to_string();
    let node = &mut cluster.nodes[0];
    let token = |name, grant, prefix| {
        let (_, token, _) =
            node.command_line(&["token", "new", name, "--file", &file, grant, prefix]);
        format!("authorization: Bearer {}\r\n", token.trim())
    };
    let writer = token("writer", "--write", "*");
    let (revoked, narrowed) = (
        token("revoked", "--read", "c/a"),
        token("narrowed", "--read", "c/"),
    );
    node.extra
        .extend(["--client-tokens-file".to_owned(), file.clone()]);
    node.spawn();
    node.wait_ready(PATIENCE);
    let ask = |target: &str, token: &str| status(&mut begin(&node.client, target, token));
    let write = |key: &str| {
        let written = Connection::to(&node.client).call(&format!("PUT /kv/{key}"), &writer, "1");
        assert_eq!(written.unwrap().status, 200);
    };
    assert_eq!(ask("/v1/?watch=true", ""), 401);
    assert_eq!(ask("/v1/?watch=true", &writer), 403);
    assert_eq!(ask("/v1/?watch=true&prefix=d", &revoked), 403);
    assert_eq!(ask("/kv/c/b?wait=1", &revoked), 403);
    write("c/b0");
    let mut watches =
        [&revoked, &narrowed].map(|token| Watch::open(&node.client, "prefix=c", token));
    let mut waiting = begin(&node.client, "/kv/c/a2?wait=300", &revoked);
    until_waiting(&node.admin, 1);
    write("c/b1");
    write("c/a1");
    watches[0].until_it("granted key", |it| it.entries.contains_key("c/a1"));
    assert!(watches[0].named.iter().all(|key| key == "c/a1"));

    let tokens = fs::read_to_string(&file).unwrap();
    let kept = tokens.lines().filter(|line| !line.starts_with("revoked"));
    fs::write(
        &file,
        kept.collect::<Vec<_>>().join("\n").replace("c/", "c/b"),
    )
    .unwrap();
    eventually(PATIENCE, "the file is read", || {
        ask("/v1/", &revoked) == 401
    });
    write("c/a2");
    assert_eq!(status(&mut waiting), 401);
    for (mut watch, code) in watches.into_iter().zip(["unauthorized", "forbidden"]) {
        assert_eq!(watch.error()["code"], code);
        assert!(!watch.named.contains(&"c/a2".to_owned()));
    }
}
