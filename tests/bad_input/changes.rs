//! The bodies of PATCH, and counters, sets and maps in answers and imports.

use quorate_core::limits::ENTRIES_MAX;
use serde_json::{Value, json};

use crate::client::{Answer, Call};
use crate::node::Node;
use crate::{ask, get, post};

fn call(key: &str, body: &str) -> Call {
    Call::new("PATCH", &format!("/v1/{key}")).json(body)
}

/// Calls that produce the answers that only a change gets.
pub(crate) fn calls() -> Vec<Call> {
    let too_many: Vec<String> = (0..=ENTRIES_MAX).map(|n| n.to_string()).collect();
    vec![
        call("n", r#"{"add":9223372036854775807}"#),
        call("n", r#"{"add":1}"#),
        call("n", r#"{"add":1,"add":1}"#),
        call("n", r#"{"add":"1"}"#),
        call("n", r#"{"add":0}"#).header("if-none-match: *"),
        call("n", r#"{"insert":["a"]}"#),
        call("s", &json!({"insert": too_many}).to_string()),
        call("absent?ttl=1", "{}"),
    ]
}

fn without_clock(answer: &Answer) -> Value {
    let mut shown = answer.json();
    shown.as_object_mut().unwrap().remove("clock");
    shown
}

#[test]
fn a_change_answers_what_a_read_then_shows() {
    let node = Node::patient();
    let rows = [
        ("n", r#"{ "add" : -7 }"#, json!(-7), "counter"),
        (
            "s",
            r#"{"insert":["b","","\u00e4\"\n","b"]}"#,
            json!(["", "b", "ä\"\n"]),
            "set",
        ),
        (
            "s",
            r#"{"remove":["","x"],"insert":[]}"#,
            json!(["b", "ä\"\n"]),
            "set",
        ),
        (
            "m",
            r#"{"fields":{"a":{"set":null},"":{"set":5}}}"#,
            json!({"": 5, "a": null}),
            "map",
        ),
        (
            "m",
            r#"{"fields":{"a":{"remove":true},"":{"add":2}}}"#,
            json!({"": 7}),
            "map",
        ),
    ];
    for (key, body, value, of) in rows {
        let (changed, read) = (
            ask(&node, &call(key, body)),
            get(&node, &format!("/v1/{key}")),
        );
        assert_eq!(
            without_clock(&changed),
            json!({"value": [value], "type": of})
        );
        assert_eq!(
            (changed.text(), changed.header("etag")),
            (read.text(), read.header("etag"))
        );
        let plain = get(&node, &format!("/kv/{key}"));
        assert_eq!(
            (plain.json(), plain.header("x-quorate-type")),
            (value, Some(of))
        );
    }
    let emptied = ask(&node, &call("m", r#"{"fields":{"":{"remove":true}}}"#));
    assert_eq!(without_clock(&emptied), json!({"value": []}));
    assert_eq!(get(&node, "/v1/m").status, 404);
}

#[test]
fn a_body_that_is_no_change_is_refused_with_its_cause() {
    let node = Node::patient();
    post(&node, "/v1/text", "\"milk\"");
    let rows = [
        ("k", "{}", "body_invalid", "?ttl="),
        ("k", r#"{"add":1,"insert":[]}"#, "body_invalid", "Send {"),
        ("k", r#"{"value":1}"#, "field_unknown", "insert"),
        ("k", r#"{"add":1.0}"#, "field_invalid", "got 1.0"),
        ("k", r#"{"add":null}"#, "field_invalid", "got null"),
        (
            "k",
            r#"{"add":9223372036854775808}"#,
            "field_invalid",
            "64-bit integer",
        ),
        (
            "k",
            r#"{"insert":"a"}"#,
            "field_invalid",
            "list of valid Unicode strings",
        ),
        ("k", r#"{"remove":[1]}"#, "field_invalid", "remove must"),
        (
            "k",
            r#"{"insert":["a"],"remove":["a"]}"#,
            "field_invalid",
            "both",
        ),
        ("k", r#"{"fields":[]}"#, "field_invalid", "object"),
        ("k", r#"{"fields":{"name":"Ada"}}"#, "field_invalid", "name"),
        (
            "k",
            r#"{"fields":{"a":{"remove":false}}}"#,
            "field_invalid",
            "true",
        ),
        (
            "k",
            r#"{"fields":{"a":{"set":1,"add":1}}}"#,
            "field_invalid",
            "one of",
        ),
        (
            "k",
            r#"{"fields":{"a":{"add":1},"a":{"add":1}}}"#,
            "field_repeated",
            ": a",
        ),
        ("k?ttl=0", "{}", "parameter_invalid", "ttl"),
        (
            "k?clock=latest",
            r#"{"add":1}"#,
            "parameter_unknown",
            "clock",
        ),
        (
            "text",
            r#"{"insert":["a"]}"#,
            "wrong_type",
            "plain value, and this change is for a set",
        ),
    ];
    for (key, body, code, cause) in rows {
        let answer = ask(&node, &call(key, body));
        assert_eq!(answer.code(), code, "{body}");
        assert!(answer.text().contains(cause), "{body}: {}", answer.text());
    }
    assert_eq!(get(&node, "/v1/k").status, 404);
}

#[test]
fn a_body_with_any_byte_changed_or_cut_is_applied_or_refused() {
    let node = Node::patient();
    let body = br#"{"fields":{"a":{"set":[1]},"b":{"add":-2},"c":{"remove":true}}}"#;
    for (at, byte) in (0..body.len()).zip(b"\"\\{}[],:0-e\xff".iter().cycle()) {
        let mut changed = body.to_vec();
        changed[at] = *byte;
        for odd in [changed, body[..at].to_vec()] {
            let status = ask(&node, &Call::new("PATCH", &format!("/v1/{at}")).json(odd)).status;
            assert!(matches!(status, 200 | 400), "{at}: {status}");
        }
    }
}
