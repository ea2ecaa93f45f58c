//! Requests for many keys on real nodes: their size, and races between them.

use std::thread;
use std::time::Duration;

use serde_json::{Value, json};

use crate::support::{Client, Cluster, Node, eventually};

/// Sends the items until each has a result that is not worth a retry, as a client does.
fn served(node: &Node, many: &str, items: Vec<Value>) -> Vec<Value> {
    let (client, url) = (
        Client::new(),
        node.url(&format!("?many={many}&mode=strict")),
    );
    let mut results = vec![Value::Null; items.len()];
    let mut open: Vec<(usize, Value)> = items.into_iter().enumerate().collect();
    eventually(Duration::from_mins(2), "every item is served", || {
        let sent: Vec<&Value> = open.iter().map(|(_, item)| item).collect();
        let answer = match many {
            "read" => client.try_post(&url, &json!({"keys": sent})).unwrap(),
            _ => client.patch(&url, &json!({"writes": sent})),
        };
        assert_eq!(answer.status, 200, "{answer:?}");
        let answer = answer.json();
        for ((at, _), result) in open.iter().zip(answer["results"].as_array().unwrap()) {
            assert_ne!(result["code"], "overloaded");
            results[*at] = result.clone();
        }
        open.retain(|(at, _)| {
            results[*at]["status"].as_u64() > Some(500) && results[*at]["outcome"] == "not_applied"
        });
        open.is_empty()
    });
    results
}

#[test]
#[ignore = "make test, busy"]
fn large_requests_do_not_overload_a_node() {
    let cluster = Cluster::start_with(1, &["--max-in-flight", "64"]);
    let node = &cluster.nodes[0];
    let keys = || (0..1000).map(|n| json!(format!("k{n}")));
    let put =
        |key| json!({"method": "PUT", "key": key, "value": key, "clock": "latest", "ttl": 600});
    let written = served(node, "write", keys().map(put).collect());
    thread::scope(|scope| {
        for _ in 0..5 {
            scope.spawn(|| {
                let read = served(node, "read", keys().collect());
                for ((key, result), write) in keys().zip(read).zip(&written) {
                    if write["outcome"] != "unknown" {
                        assert_eq!(result["value"], json!([key]), "{write}");
                        assert!(result["expires"][0].is_string(), "{result}");
                    }
                }
            });
        }
    });
}

/// Each pair of operations races on its own keys, through two nodes, while a third one reads.
#[test]
#[ignore = "make test, busy"]
fn racing_requests_keep_the_promises_of_single_calls() {
    let cluster = Cluster::start(3);
    let write = |kind, key: &str, side: usize| match kind {
        "put" => json!({"method": "PUT", "key": key, "value": side, "clock": "none"}),
        "add" => json!({"method": "PATCH", "key": key, "add": 10}),
        _ => json!({"method": "DELETE", "key": key}),
    };
    let rows = [
        (["put", "put"], json!([[0, 1], [1, 0]])),
        (["add", "add"], json!([[20]])),
        (["put", "add"], json!([[10]])),
        (["put", "delete"], json!([[0], null])),
        (["add", "delete"], json!([[10], null])),
        (["delete", "delete"], json!([null])),
    ];
    let races: Vec<_> = rows
        .iter()
        .cycle()
        .take(60)
        .zip(0..)
        .map(|(row, n)| (format!("k{n}"), row))
        .collect();
    let read = || {
        served(
            &cluster.nodes[2],
            "read",
            races.iter().map(|(key, _)| json!(key)).collect(),
        )
    };
    let written = thread::scope(|scope| {
        let sides = [0, 1].map(|side| {
            let writes = races
                .iter()
                .map(|(key, (kinds, _))| write(kinds[side], key, side));
            let (node, writes) = (&cluster.nodes[side], writes.collect());
            scope.spawn(move || served(node, "write", writes))
        });
        for result in read() {
            assert!(
                result["status"] == 200 || result["status"] == 404,
                "{result}"
            );
        }
        sides.map(|side| side.join().unwrap())
    });
    let mut judged = 0;
    for (at, ((_, (kinds, possible)), result)) in races.iter().zip(read()).enumerate() {
        if written.iter().all(|side| side[at]["outcome"] != "unknown") {
            judged += 1;
            assert!(
                possible.as_array().unwrap().contains(&result["value"]),
                "{kinds:?}: {result}"
            );
        }
    }
    assert!(judged >= rows.len(), "too few writes have a known outcome");
}

#[test]
#[ignore = "make test"]
fn the_changed_keys_of_a_prefix_are_named_at_any_node_or_the_answer_says_that_they_are_not() {
    let (mut cluster, client) = (Cluster::start(3), Client::new());
    cluster.wait_in_contact();
    let ask =
        |node: &Node, body: Value| client.try_post(&node.url("?many=changes"), &body).unwrap();
    let step = |node: &Node, last: &Value| {
        ask(node, json!({"prefix": "a", "cursor": last["cursor"]})).json()
    };
    let first = step(&cluster.nodes[0], &Value::Null);
    assert_eq!(
        [&first["progress"], &first["keys"]],
        [&json!("gap"), &json!([])]
    );
    for key in ["a%FF", "a1", "b"] {
        assert_eq!(
            client.post(&cluster.nodes[0].url(key), &json!(1)).status,
            201
        );
    }
    cluster.nodes[0].kill();
    let second = step(&cluster.nodes[1], &first);
    let wanted = json!(["complete", ["a1", {"encoded": "a%FF"}], ["n1"]]);
    assert_eq!(
        json!(["progress", "keys", "silent"].map(|it| &second[it])),
        wanted
    );
    cluster.nodes[1].kill();
    let refusal = step(&cluster.nodes[2], &second);
    assert_eq!(
        json!(["code", "silent"].map(|it| &refusal[it])),
        json!(["quorum_not_met", ["n1", "n2"]])
    );
    for (body, code) in [
        (json!({"cursor": "AAAA"}), "field_invalid"),
        (json!({"prefix": 1}), "field_invalid"),
        (json!({"keys": []}), "field_unknown"),
        (json!([]), "body_invalid"),
    ] {
        assert_eq!(ask(&cluster.nodes[2], body).json()["code"], code);
    }
}
