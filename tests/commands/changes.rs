//! The commands for counters, sets, maps and lifetimes, and their benchmarks.

use std::net::TcpListener;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

use super::fake_node::{answering, response};
use crate::support::connection::Connection;
use crate::support::{Client, Cluster, Node, free_address};

/// Runs a command at these endpoints. Returns its exit code, stdout and stderr.
fn run_at(node: &Node, endpoints: &str, words: &str) -> (i32, String, String) {
    let words = words.split(' ').chain(["--endpoints", endpoints]);
    node.command_line(&words.collect::<Vec<_>>())
}

/// Runs a command that must succeed. Returns its stdout.
fn run(node: &Node, words: &str) -> String {
    let (code, printed, said) = run_at(node, &node.client, words);
    assert_eq!(code, 0, "{words}: {said}");
    printed
}

fn json_of(node: &Node, words: &str) -> Value {
    serde_json::from_str(&run(node, &format!("{words} -o json"))).unwrap()
}

#[test]
#[ignore = "make test"]
fn each_change_prints_the_new_value_or_names_its_mistake() {
    let cluster = Cluster::start(3);
    // Columns: command, exit code, stdout, and a part of stderr.
    let rows = [
        ("add n", 0, "1", "type: counter"),
        ("add n 41", 0, "42", ""),
        ("add n -50 --ttl 1h", 0, "-8", "expires: 2"),
        ("get n", 0, "-8", "type: counter"),
        ("add n 1.5", 2, "", "must be a signed 64-bit"),
        ("add n -9223372036854775808", 1, "", "(overflow, 409)"),
        ("insert n a", 1, "", "(wrong_type, 409)"),
        ("insert s b 7 \"a", 0, r#"["\"a","7","b"]"#, "type: set"),
        ("remove s 7 \"a absent", 0, r#"["b"]"#, ""),
        ("insert s", 2, "", "<MEMBER>"),
        ("field add m tea -2", 0, r#"{"tea":-2}"#, "type: map"),
        ("field set m a\" Ada", 0, r#"{"a\"":"Ada","tea":-2}"#, ""),
        ("field add m a\"", 1, "", "(wrong_type, 409)"),
        ("field remove m a\" tea tea", 0, "", "is now empty"),
        ("field set m big -1e400", 0, r#"{"big":-1e400}"#, ""),
        ("renew s --ttl 30m", 0, r#"["b"]"#, "expires: 2"),
        ("insert s c", 0, r#"["b","c"]"#, "expires: 2"),
        ("renew s", 2, "", "--ttl"),
        ("renew s --ttl soon", 2, "", "or none"),
        ("renew absent --ttl 1", 3, "", "(not_found, 404)"),
        ("create s 1", 1, "", r#"existing value: ["b","c"]"#),
        ("keys --types", 0, "map\tm\ncounter\tn\nset\ts", ""),
    ];
    for ((words, code, printed, said), node) in rows.into_iter().zip(cluster.nodes.iter().cycle()) {
        let got = run_at(node, &node.client, words);
        assert_eq!(
            (got.0, got.1.trim_end()),
            (code, printed),
            "{words}: {got:?}"
        );
        assert!(got.2.contains(said), "{words}: {got:?}");
    }
    let node = &cluster.nodes[0];
    let permanent = json_of(node, "renew s --ttl none");
    assert_eq!(
        (&permanent["type"], permanent.get("expires")),
        (&json!("set"), None)
    );
    assert_eq!(json_of(node, "keys m")["type"], "map");
    // A put replaces a counter that changes between its read and its write.
    std::thread::scope(|scope| {
        let puts = scope.spawn(|| (0..5).for_each(|_| drop(run(node, "put n 100"))));
        let (mut other, media) = (
            Connection::to(&node.client),
            "content-type: application/json\r\n",
        );
        while !puts.is_finished() {
            other.call("PATCH /v1/n", media, r#"{"add":1}"#).unwrap();
        }
    });
    run(node, "delete n");
    run(node, "put n 100");
    assert_eq!(run(node, "keys n --types"), "plain\tn\n");
    assert_eq!(run(node, "add n -1"), "99\n");
}

#[test]
#[ignore = "make test"]
fn a_change_goes_to_the_next_endpoint_only_if_it_had_no_effect() {
    let cluster = Cluster::start(1);
    let node = &cluster.nodes[0];
    let failing = |status, code: &str, outcome: &str| {
        let body = json!({"message": "No", "code": code, "outcome": outcome});
        answering(response(status, &body.to_string()))
    };
    let silent = answering(String::new());
    let hung = TcpListener::bind("127.0.0.1:0").unwrap();
    let hung_address = hung.local_addr().unwrap().to_string();
    let unknown = "outcome of the change is unknown, so it was not sent again";
    // Columns: the first endpoint, command, exit code, and a part of stderr.
    let rows = [
        (&free_address(), "add n", 0, "trying"),
        (
            &failing(503, "overloaded", "not_applied"),
            "add n",
            0,
            "trying",
        ),
        (
            &failing(503, "quorum_not_met", "unknown"),
            "add n",
            4,
            unknown,
        ),
        (
            &failing(504, "deadline_exceeded", "unknown"),
            "add n",
            1,
            unknown,
        ),
        (
            &answering(response(502, "Bad Gateway")),
            "add n",
            1,
            unknown,
        ),
        (&hung_address, "add n --timeout 0.5", 1, unknown),
        (&silent, "add n", 1, unknown),
        (&silent, "insert s a", 1, unknown),
        (&silent, "remove s a", 1, unknown),
        (&silent, "field set m a 1", 1, unknown),
        (&silent, "renew n --ttl 1h", 0, "trying"),
    ];
    for (first, words, code, said) in rows {
        let got = run_at(node, &format!("{first},{}", node.client), words);
        assert!(got.0 == code && got.2.contains(said), "{words}: {got:?}");
    }
    assert_eq!(run(node, "keys"), "n\n");
    assert_eq!(run(node, "get n"), "2\n");
}

#[test]
#[ignore = "make test"]
fn get_names_conflicts_of_types_and_of_fields() {
    let node = Node::new("n1", &std::env::temp_dir(), &[]);
    let rows = [
        (
            r#""value":[1,["a"]],"types":[null,"set"]"#,
            "type: plain,set",
        ),
        (
            r#""value":[{"name":"Bob"}],"type":"map","conflicts":{"name":["Ada","Bob"]}"#,
            r#"the field "name" has concurrent values, and the latest is shown: "Ada", "Bob""#,
        ),
    ];
    for (fields, said) in rows {
        let address = answering(response(200, &format!(r#"{{{fields},"clock":"c"}}"#)));
        let got = run_at(&node, &address, "get k");
        assert!(got.0 == 0 && got.2.contains(said), "{got:?}");
    }
}

#[test]
#[ignore = "make test"]
fn an_export_and_its_import_keep_types_lifetimes_and_the_longest_bytes() {
    let (from, to) = (Cluster::start(1), Cluster::start(1));
    let (old, new) = (&from.nodes[0], &to.nodes[0]);
    for words in [
        "add counter 9007199254740993 --ttl 1h",
        "insert set b a --ttl 2h",
        "field set map name Ada",
        "field add map tea 2 --ttl 3h",
        "put list [\"a\",\"b\"]",
        "renew list --ttl 4h",
        "add mixed",
    ] {
        run(old, words);
    }
    assert_eq!(
        Client::new()
            .put(&old.url("mixed"), &json!("x"), "none")
            .status,
        200
    );
    let bytes = "\u{0}\u{7f}~?".repeat(1 << 18);
    let media = "content-type: image/png\r\n";
    let stored = Connection::to(&old.client).call("PUT /kv/bytes?ttl=3600", media, &bytes);
    assert_eq!(stored.unwrap().status, 200);
    let shown = json!({"type": "image/png", "base64": BASE64_STANDARD.encode(&bytes)});
    assert!(serde_json::from_str::<Value>(&run(old, "get bytes")).unwrap() == shown);

    let (export, file) = (run(old, "export"), old.data.with_extension("lines"));
    std::fs::write(&file, &export).unwrap();
    for outcome in ["6 created", "6 unchanged"] {
        let (code, _, said) = run_at(new, &new.client, &format!("import {}", file.display()));
        assert!(code == 0 && said.contains(outcome), "{said}");
        assert!(run(new, "export") == export, "{}", run(new, "keys -o json"));
    }
    for key in ["counter", "set", "map", "list"] {
        let [before, after] = [old, new].map(|node| json_of(node, &format!("get {key}")));
        assert!(before["expires"][0].is_string(), "{before}");
        for field in ["value", "type", "expires"] {
            assert_eq!(before[field], after[field], "{key}");
        }
    }
    let mixed = json_of(new, "get mixed");
    assert!(
        mixed["types"]
            .as_array()
            .unwrap()
            .contains(&json!("counter"))
    );
    assert_eq!(run(new, "add counter"), "9007199254740994\n");
    assert_eq!(run(new, "remove set a"), "[\"b\"]\n");
    assert_eq!(
        run(new, "field add map tea"),
        "{\"name\":\"Ada\",\"tea\":3}\n"
    );
    let read = Connection::to(&new.client)
        .call("GET /kv/bytes", "", "")
        .unwrap();
    assert!(read.body == bytes && read.header("content-type") == "image/png");
}

#[test]
#[ignore = "make test"]
fn benchmarks_change_one_key_and_find_a_repeated_sum() {
    let cluster = Cluster::start(3);
    let node = &cluster.nodes[0];
    let bench = |more: &str| {
        let report = json_of(node, &format!("bench --seconds 0.5 --connections 4 {more}"));
        assert_eq!(report["failed"], 0, "{report}");
        report
    };
    let added = bench("--op add");
    assert_eq!(added["repeated_sums"], 0);
    assert_eq!(added["latencies"][0]["op"], "add");
    let sum = json_of(node, "get bench-counter")["value"][0].as_u64();
    assert!(sum >= added["operations"].as_u64(), "{sum:?} {added}");
    run(node, "insert bench-set earlier");
    bench("--op insert --members 30");
    let set = json_of(node, "get bench-set");
    assert_eq!(set["value"][0].as_array().unwrap().len(), 30);
    bench("--op kv --keys 1");
    assert_eq!(json_of(node, "keys bench-0")["siblings"], 1);

    let stuck = answering(response(200, r#"{"value":[7]}"#));
    let (code, _, said) = run_at(node, &stuck, "bench --op add --seconds 0.5 --rate 200");
    assert!(
        code == 1 && said.contains("returned a duplicate sum"),
        "{said}"
    );
}
