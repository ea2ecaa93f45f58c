//! Requests for many keys: their results, limits and refusals.

use std::time::Duration;

use quorate::limits::{Limits, MANY_ANSWER_BYTES};
use quorate::security::tokens::{Caller, Grant, Tokens};
use serde_json::{Value, json};

use crate::client::{Call, sorted};
use crate::node::Node;
use crate::{ask, get, post};

fn reading(keys: &Value) -> Call {
    Call::new("POST", "/v1/?many=read").json(json!({"keys": keys}).to_string())
}

fn writing(writes: &Value) -> Call {
    Call::new("PATCH", "/v1/?many=write").json(json!({"writes": writes}).to_string())
}

fn put(key: &str, value: impl Into<Value>) -> Value {
    json!({"method": "PUT", "key": key, "value": value.into(), "clock": "latest"})
}

/// Limits with a deadline that a busy machine does not reach.
fn unhurried() -> Limits {
    Limits {
        write_deadline: Duration::from_mins(1),
        ..Limits::default()
    }
}

fn results(node: &Node, call: &Call) -> Vec<Value> {
    let answer = ask(node, call);
    assert_eq!(answer.status, 200, "{}", answer.text());
    answer.json()["results"].as_array().unwrap().clone()
}

fn column(results: &[Value], field: &str) -> Value {
    results.iter().map(|result| result[field].clone()).collect()
}

/// Calls that produce every answer that a ready node can give. The first one succeeds.
pub(crate) fn calls() -> Vec<Call> {
    let mut calls = Vec::new();
    for (method, many, list) in [("PATCH", "write", "writes"), ("POST", "read", "keys")] {
        let on = |query: &str| Call::new(method, &format!("/v1/?many={many}{query}"));
        let empty = format!("{{\"{list}\":[]}}");
        calls.extend([
            on("&quorum=1&mode=strict").json(&*empty),
            on("&ttl=1").json(&*empty),
            on("&many=read").json(&*empty),
            on("&quorum=0").json(&*empty),
            on("").json(&*empty).header("if-match: *"),
            on("").json(&*empty).header("content-encoding: gzip"),
            on("").body(&*empty),
            on("").json("[]"),
            on("").json("{\"colour\":1}"),
            on("").json(format!("{{\"{list}\":[],\"{list}\":[]}}")),
            on("").json(json!({list: vec!["k"; 1001]}).to_string()),
            on("").header("content-length: 9").body("{"),
            on("").header("transfer-encoding: chunked").body("zz\r\n"),
        ]);
    }
    calls.push(Call::new("PATCH", "/v1/").json("{\"add\":1}"));
    calls.push(writing(&json!([])).header("x-quorate-flush: keys=1"));
    calls
}

#[test]
fn a_write_takes_every_kind_of_change() {
    let node = Node::within(unhurried());
    let writes = json!([
        {"method": "PATCH", "key": "counter", "add": 2},
        {"method": "PATCH", "key": "set", "insert": ["a"], "remove": ["b"]},
        {"method": "PATCH", "key": "map", "fields": {"a": {"set": 1}}},
        {"method": "PATCH", "key": "ranks", "scores": {"a": {"set": 1.5}}},
    ]);
    assert_eq!(
        column(&results(&node, &writing(&writes)), "value"),
        json!([[2], [["a"]], [{"a": 1}], [{"a": 1.5}]])
    );
}

#[test]
fn the_result_of_a_read_is_the_answer_of_a_get() {
    let node = Node::within(unhurried());
    post(&node, "/v1/a%2Fb", "{ \"n\": 1e40 }");
    ask(&node, &Call::new("PUT", "/kv/%FF").body([0, 255]));
    ask(
        &node,
        &Call::new("PATCH", "/v1/set").json(r#"{"insert":["x"]}"#),
    );
    let keys = json!(["a/b", {"encoded": "%FF"}, "absent", "set", "fail:overloaded", "a/b"]);
    let paths = ["a%2Fb", "%FF", "absent", "set", "fail:overloaded", "a%2Fb"];
    let all = results(&node, &reading(&keys));
    assert_eq!(column(&all, "key"), keys);
    for (result, path) in all.iter().zip(paths) {
        let single = get(&node, &format!("/v1/{path}"));
        let mut want = single.json();
        (want["key"], want["status"]) = (result["key"].clone(), single.status.into());
        for (field, header) in [("etag", "etag"), ("acks", "x-quorate-acks")] {
            if let Some(text) = single.header(header) {
                want[field] = text.into();
            }
        }
        assert_eq!(*result, want);
    }
    assert!(
        ask(&node, &reading(&keys))
            .text()
            .contains("[{ \"n\": 1e40 }]")
    );
}

#[test]
fn the_writes_of_a_key_are_applied_in_their_order() {
    let node = Node::within(unhurried());
    post(&node, "/v1/tagged", "1");
    let tag = get(&node, "/v1/tagged").header("etag").unwrap().to_owned();
    let bytes = json!({"type": "image/png", "base64": "AP8="});
    let rows = [
        (put("k", 1), 200),
        (json!({"method": "DELETE", "key": "k"}), 200),
        (json!({"method": "delete", "key": "k", "ttl": null}), 404),
        (json!({"method": "POST", "key": "k", "value": null}), 201),
        (json!({"method": "POST", "key": "k", "value": 2}), 409),
        (
            json!({"method": "PUT", "key": "k", "value": 3, "if_none_match": "*"}),
            412,
        ),
        (
            json!({"method": "PUT", "key": "k", "value": 4, "clock": "none"}),
            200,
        ),
        (
            json!({"method": "PUT", "key": "tagged", "value": bytes, "if_match": tag}),
            200,
        ),
        (
            json!({"method": "DELETE", "key": "tagged", "if_match": tag}),
            412,
        ),
        (json!({"method": "PATCH", "key": "n", "add": 2}), 200),
        (json!({"method": "PATCH", "key": "n", "add": 2}), 200),
    ];
    let (writes, statuses): (Vec<_>, Vec<_>) = rows.into_iter().unzip();
    let all = results(
        &node,
        &writing(&writes.into()).header("idempotency-key: once"),
    );
    assert_eq!(column(&all, "status"), json!(statuses));
    assert_eq!(all[10]["value"], json!([4]));
    assert_eq!(
        sorted(&get(&node, "/v1/k").json()["value"]),
        json!([4, null])
    );
    assert_eq!(get(&node, "/kv/tagged").body, [0, 255]);
}

#[test]
fn an_invalid_item_fails_alone() {
    let node = Node::within(unhurried());
    let with = |field: &str, value: Value| {
        let mut write = put("k", 1);
        write[field] = value;
        write
    };
    let deep = (0..127).fold(json!([]), |inner, _| json!([inner]));
    let rows = [
        (json!("k"), "field_invalid"),
        (with("key", json!("")), "field_invalid"),
        (with("key", json!(7)), "field_invalid"),
        (with("key", json!(["k"])), "field_invalid"),
        (with("key", json!({"encoded": "%zz"})), "key_invalid"),
        (with("key", json!("k".repeat(1025))), "key_too_long"),
        (with("method", json!("GET")), "field_invalid"),
        (with("method", json!("DELETE")), "field_unknown"),
        (with("colour", json!(1)), "field_unknown"),
        (with("add", json!(1)), "field_unknown"),
        (with("ttl", json!(0)), "field_invalid"),
        (with("ttl", json!("none")), "field_invalid"),
        (with("ttl", json!("1&clock=none")), "field_invalid"),
        (with("if_match", json!(7)), "field_invalid"),
        (with("if_match", json!("old")), "header_invalid"),
        (with("clock", Value::Null), "clock_required"),
        (with("clock", json!("e30=")), "clock_invalid"),
        (with("value", deep), "body_too_deep"),
        (with("value", json!("x".repeat(1 << 20))), "value_too_large"),
        (json!({"method": "PUT", "key": "k"}), "value_required"),
    ];
    for (write, code) in rows {
        let all = results(&node, &writing(&json!([write, put("other", 1)])));
        assert_eq!(column(&all, "code"), json!([code, null]), "{}", all[0]);
        assert_eq!(all[0]["outcome"], "not_applied");
    }
    assert_eq!(get(&node, "/v1/k").status, 404);
}

#[test]
fn a_failure_ends_the_writes_of_its_key() {
    let (node, lost) = (Node::within(unhurried()), "fail:quorum_unknown");
    let all = results(
        &node,
        &writing(&json!([put(lost, 1), put("k", 1), put(lost, 2)])),
    );
    assert_eq!(column(&all, "status"), json!([503, 200, 503]));
    assert_eq!(
        column(&all, "outcome"),
        json!(["unknown", null, "not_applied"])
    );
}

#[test]
fn a_retry_of_some_writes_adds_nothing() {
    let node = Node::within(unhurried());
    let beside = |key, value| json!({"method": "PUT", "key": key, "value": value, "clock": "none"});
    let writes = [beside("a", 1), beside("b", 1), beside("a", 2)];
    for from in 0..3 {
        let call = writing(&json!(writes[from..])).header("idempotency-key: once");
        let all = results(&node, &call);
        assert!(all.iter().all(|result| result["status"] == 200), "{all:?}");
    }
    let all = results(&node, &reading(&json!(["a", "b"])));
    assert_eq!(column(&all, "value"), json!([[1, 2], [1]]));
}

#[test]
fn no_key_starts_once_the_time_is_over() {
    let node = Node::within(Limits {
        write_deadline: Duration::ZERO,
        ..Limits::default()
    });
    let all = results(&node, &writing(&json!([put("k", 1)])));
    let seen = [&all[0]["code"], &all[0]["outcome"]];
    assert_eq!(seen, ["deadline_exceeded", "not_applied"]);
    assert_eq!(get(&node, "/v1/k").status, 404);
}

#[test]
fn a_full_answer_takes_no_more_values_and_hides_no_outcome() {
    let node = Node::within(unhurried());
    let keys: Vec<String> = (0..20).map(|n| format!("k{n}")).collect();
    let value = format!("\"{}\"", "x".repeat(1_000_000));
    for key in &keys {
        post(&node, &format!("/v1/{key}"), &value);
    }
    let count = |all: &[Value], field, is: Value| all.iter().filter(|one| one[field] == is).count();
    let fitting = MANY_ANSWER_BYTES.div_ceil(1_000_000);
    let all = results(&node, &reading(&json!(keys)));
    assert_eq!(count(&all, "status", json!(200)), fitting);
    assert_eq!(count(&all, "code", json!("answer_too_large")), 20 - fitting);
    // Each of these is refused with the stored value, and all start before the first one ends.
    let creates = keys
        .iter()
        .map(|key| json!({"method": "POST", "key": key, "value": 1}));
    let all = results(&node, &writing(&creates.collect()));
    assert_eq!(
        all.iter().filter(|one| one["value"].is_array()).count(),
        fitting
    );
    assert_eq!(count(&all, "outcome", json!("not_applied")), 20);
    let cut = count(&all, "truncated", json!(true)) + count(&all, "status", json!(413));
    assert_eq!(cut, 20 - fitting);
}

#[test]
fn each_key_needs_its_grant() {
    let token = |name: &str, grant| {
        let caller = Caller::new(name, name.as_bytes(), vec![grant], vec![b"a/".to_vec()]);
        caller.unwrap().to_string()
    };
    let tokens = [token("reader", Grant::Read), token("writer", Grant::Write)].join("\n");
    let node = Node::guarded(unhurried(), Some(Tokens::parse(&tokens).unwrap()));
    let by = |name: &str, call: Call| call.header(&format!("authorization: Bearer {name}"));
    let create = json!({"method": "POST", "key": "a/1", "value": 2});
    let writes = writing(&json!([put("a/1", "secret"), put("b/1", 1), create]));
    let all = results(&node, &by("writer", writes.clone()));
    assert_eq!(column(&all, "status"), json!([200, 403, 409]));
    assert_eq!(all[2]["value"], json!([]));
    let reads = reading(&json!(["a/1", "b/1"]));
    let all = results(&node, &by("reader", reads.clone()));
    assert_eq!(column(&all, "status"), json!([200, 403]));
    let line = r#"{"key":"a/2","value":[1]}"#;
    let refused = [
        (by("writer", reads), 403),
        (by("reader", writes), 403),
        (
            by("reader", Call::new("POST", "/v1/?many=write").json("{}")),
            400,
        ),
        (
            by(
                "reader",
                Call::new("POST", "/v1/?many=read&import=merge").json(line),
            ),
            400,
        ),
        (
            by(
                "reader",
                Call::new("POST", "/v1/a%2F2?many=read").json("{\"value\":1}"),
            ),
            403,
        ),
    ];
    for (call, status) in refused {
        assert_eq!(ask(&node, &call).status, status, "{call:?}");
    }
}
