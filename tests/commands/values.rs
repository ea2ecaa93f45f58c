//! Imports into real nodes, and commands that are answered by something else than a node.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::process::Command;

use serde_json::{Value, json};

use crate::support::connection::Connection;
use crate::support::tools::this_build;
use crate::support::{Client, Cluster};

#[test]
#[ignore = "make test"]
fn an_import_adds_no_equal_sibling_and_ignores_no_part_of_a_line() {
    let cluster = Cluster::start(3);
    let (node, client) = (&cluster.nodes[0], Client::new());
    let twice = |n| format!("{{\"key\":\"k{n}\",\"value\":[1]}}\n").repeat(2);
    let lines: String = (0..50).map(twice).collect();
    let media = "content-type: application/x-ndjson\r\n";
    let report = Connection::to(&node.client).call("POST /v1/?import=merge", media, &lines);
    let report = report.unwrap().json();
    assert_eq!([&report["created"], &report["unchanged"]], [50, 50]);

    let file = node.data.with_extension("lines");
    let import = |line: Value| {
        std::fs::write(&file, line.to_string()).unwrap();
        node.command_line(&[
            "import",
            file.to_str().unwrap(),
            "--endpoints",
            &node.client,
        ])
    };
    // The second line is too long for one request, so that the command itself divides it.
    let long = ["a", "b"].map(|letter| letter.repeat(600_000));
    for values in [json!([1]), json!(long)] {
        let (code, _, said) = import(json!({"key": "new", "value": values, "ttl": 60}));
        assert!(code == 1 && said.contains("(field_unknown)"), "{said}");
    }
    assert_eq!(client.get(&node.url("new")).status, 404);

    import(json!({"key": "k0", "value": ["x"], "expires": ["2090-01-01T00:00:00Z"]}));
    assert!(client.get(&node.url("k0")).json()["expires"].is_array());
    import(json!({"key": "k0", "value": ["x"]}));
    let read = client.get(&node.url("k0"));
    assert_eq!((read.values().len(), read.json().get("expires")), (2, None));
}

#[test]
fn a_redirect_is_neither_an_absent_key_nor_a_success() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let stream = stream.unwrap();
            let mut lines = BufReader::new(&stream).lines();
            lines.find(|line| line.as_ref().unwrap().is_empty());
            let answer = "HTTP/1.1 308 Moved\r\nlocation: /\r\ncontent-length: 0\r\n\r\n";
            (&stream).write_all(answer.as_bytes()).unwrap();
        }
    });
    for words in ["get k", "put k 1", "delete k", "keys", "export"] {
        let mut command = Command::new(this_build());
        let command = command
            .args(words.split(' '))
            .args(["--endpoints", &address]);
        let output = command.output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(1), "{words}: {said}");
        assert!(said.contains("status 308"), "{words}: {said}");
    }
}
