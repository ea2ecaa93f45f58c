//! Bad input gets a quick error or a closed connection, and other clients are served meanwhile.

use std::io::Write;
use std::thread;

use quorate::limits::{REDIS_ARGUMENTS, REDIS_BUFFER_BYTES, REDIS_LINE_BYTES, VALUE_BYTES};

use super::node::{RedisNode, SOON, talk, until_closed};
use crate::support::process::pace;
use crate::support::redis::{RedisConnection, encode};

/// Runs a case while another client counts, on the node's only worker thread. With its memory, a command has up to 16 MiB.
fn beside_another_client(case: impl FnOnce(&RedisNode) + Send) {
    let node = RedisNode::start(&["--memory", "256MiB"]);
    let (mut other, mut count) = (node.connect(), 0);
    let mut is_served = || {
        count += 1;
        assert_eq!(other.ask(&["INCR", "other"]).integer(), Some(count));
        crate::support::process::pause();
    };
    thread::scope(|scope| {
        let case = scope.spawn(|| case(&node));
        while !case.is_finished() {
            pace();
            is_served();
        }
    });
    is_served();
}

/// Sends bytes, and keeps its own side open.
fn refusal(node: &RedisNode, bytes: &[u8]) -> String {
    let mut client = node.connect();
    client.send_raw(bytes);
    until_closed(&mut client)
}

#[test]
#[ignore = "make test"]
fn a_length_of_two_gigabytes_is_refused_before_its_data() {
    beside_another_client(|node| {
        let set = |length: u32| {
            refusal(
                node,
                format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${length}\r\n").as_bytes(),
            )
        };
        assert_eq!(set(1 << 31), "-ERR Protocol error: invalid bulk length|");
        assert!(set(1 << 24).ends_with("a command has at most 16777216 bytes|"));
        node.has_closed_one("protocol");
        // A value that is only too large for a key leaves the connection open.
        let mut client = node.connect();
        assert!(
            client
                .ask(&["SETRANGE", "k", &REDIS_BUFFER_BYTES.to_string(), "x"])
                .is_error()
        );
        assert_eq!(client.ask(&["EXISTS", "k"]).integer(), Some(0));
    });
}

#[test]
#[ignore = "make test"]
fn a_million_arguments_are_refused() {
    beside_another_client(|node| {
        let answer = refusal(node, &encode(&vec!["DEL"; 1_000_000]));
        let limit = "invalid multibulk length: a command has at most 100000 arguments";
        assert_eq!(answer, format!("-UNSUPPORTED Protocol error: {limit}|"));
    });
}

#[test]
#[ignore = "make test"]
fn an_endless_line_is_cut() {
    beside_another_client(|node| {
        let mut client = node.connect();
        client.send_raw(&vec![b'a'; REDIS_LINE_BYTES + 1]);
        let answer = client.receive().text();
        assert_eq!(answer, "-ERR Protocol error: too big inline request\r\n");
        crate::support::eventually(SOON, "the connection is closed", || {
            client.0.get_mut().write_all(&[b'a'; 4096]).is_err()
        });
    });
}

#[test]
#[ignore = "make test"]
fn a_client_that_never_reads_is_closed_and_holds_bounded_memory() {
    beside_another_client(|node| {
        let mut client = node.connect();
        client.ask(&["SET", "k", &"x".repeat(VALUE_BYTES)]);
        let before = node.metric("process_resident_memory_bytes");
        // The answers would take 4 GB.
        client.send_raw(&encode(&["GET", "k"]).repeat(4000));
        let (closed, mut most) = (
            "quorate_redis_connections_closed_total{reason=\"unread\"}",
            before,
        );
        crate::support::eventually(SOON, "the client is closed", || {
            most = most.max(node.metric("process_resident_memory_bytes"));
            node.metric(closed) >= 1.0
        });
        assert!(most - before < 300e6, "{before} to {most} bytes");
    });
}

#[test]
#[ignore = "make test"]
fn an_answer_beyond_the_limit_is_an_error() {
    beside_another_client(|node| {
        let mut client = node.connect();
        client.ask(&["HSET", "h", "f", &"x".repeat(VALUE_BYTES / 2)]);
        let answer = client
            .ask(&["HRANDFIELD", "h", "-10000", "WITHVALUES"])
            .text();
        assert!(
            answer.contains(&format!("exceeds {REDIS_BUFFER_BYTES} bytes")),
            "{answer:.200}"
        );
        assert_eq!(client.ask(&["HLEN", "h"]).integer(), Some(1));
    });
}

#[test]
#[ignore = "make test, busy"]
fn a_short_transaction_cannot_ask_for_gigabytes() {
    beside_another_client(|node| {
        let members: Vec<String> = (0..5000).map(|member| member.to_string()).collect();
        node.connect()
            .ask(&[&["SADD".to_owned(), "s".to_owned()], &*members].concat());
        for (command, code) in [("command|", "-ERR"), ("smembers s|", "-UNSUPPORTED")] {
            let answers = talk(
                &node.address,
                &format!("multi|{}exec", command.repeat(20_000)),
            );
            let last = answers.rsplit('|').nth(1).unwrap();
            assert!(last.starts_with(code), "{last}");
        }
        let status =
            std::fs::read_to_string(format!("/proc/{}/status", node.cluster.nodes[0].pid()));
        let status = status.unwrap();
        let peak = status
            .split_once("VmHWM:")
            .unwrap()
            .1
            .split_whitespace()
            .next();
        assert!(
            peak.unwrap().parse::<u64>().unwrap() < 500_000,
            "{peak:?} KiB"
        );
    });
}

#[test]
#[ignore = "make test"]
fn a_transaction_that_never_ends_is_refused_at_its_limit_and_applies_nothing() {
    beside_another_client(|node| {
        let value = "x".repeat(VALUE_BYTES);
        let rows = [
            (encode(&["INCR", "k"]), REDIS_ARGUMENTS / 2),
            (encode(&["SET", "k", &value]), 15),
        ];
        for (command, fitting) in rows {
            let mut client = node.connect();
            client.ask(&["MULTI"]);
            client.send_raw(&command.repeat(fitting + 2));
            assert!((0..fitting).all(|_| client.receive().text() == "+QUEUED\r\n"));
            let refused = client.receive().text();
            assert!(
                refused.contains("at most 100000 arguments and 16777216 bytes"),
                "{refused}"
            );
            client.receive();
            assert!(
                client
                    .ask(&["EXEC"])
                    .text()
                    .starts_with("-UNSUPPORTED Transaction discarded")
            );
            assert_eq!(client.ask(&["EXISTS", "k"]).integer(), Some(0));
        }
    });
}

#[test]
#[ignore = "make test"]
fn an_http_request_is_closed_before_its_body_runs() {
    beside_another_client(|node| {
        for method in ["POST", "GET", "PUT"] {
            let request = format!("{method} / HTTP/1.1\r\nHost: localhost\r\n\r\nSET k 1\r\n");
            assert_eq!(refusal(node, request.as_bytes()), "", "{method}");
        }
        node.has_closed_one("http");
        assert_eq!(talk(&node.address, "exists k|set / HTTP/1.1"), ":0|+OK|");
    });
}

#[test]
#[ignore = "make test"]
fn at_the_limit_of_connections_the_idlest_makes_room() {
    let mut node = RedisNode::prepare(&[]);
    let limited = ["sh", "-c", r#"ulimit -n 256 && exec "$@""#, "sh"];
    node.process().before = limited.map(str::to_owned).into();
    node.process().spawn();
    node.cluster.wait_ready();
    let most = node.process().status()["limits"]["client_connections"]
        .as_u64()
        .unwrap();
    let connect = |_| {
        let mut client = node.connect();
        assert_eq!(client.ask(&["PING"]).text(), "+PONG\r\n");
        client
    };
    let mut clients: Vec<RedisConnection> = (0..3 * most).map(connect).collect();
    assert_eq!(until_closed(&mut clients[0]), "");
    assert_eq!(
        clients.pop().unwrap().ask(&["INCR", "k"]).integer(),
        Some(1)
    );
    node.has_closed_one("evicted");
}
