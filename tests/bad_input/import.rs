//! Importing the lines of an export through the API.

use serde_json::{Value, json};

use crate::client::Call;
use crate::node::Node;
use crate::{ask, get, post};

fn call(mode: &str) -> Call {
    Call::new("POST", &format!("/v1/?import={mode}"))
}

/// Calls that produce every answer that a ready node can give.
pub(crate) fn calls() -> Vec<Call> {
    let on = || call("merge");
    vec![
        on().json(""),
        call("merge&colour=red"),
        call("merge&import=keep"),
        call("overwrite"),
        Call::new("POST", "/v1/").json("{\"value\":1}"),
        on().json("").header("idempotency-key: a b"),
        on().json("").header("content-encoding: gzip"),
        on().body("{}").header("content-type: text/plain"),
        on().json(b"\xFF\xFE{\0".to_vec()),
        on().json("\n".repeat(1001)),
        on().header("content-length: 9").body("{"),
        on().header("transfer-encoding: chunked").body("zz\r\n"),
    ]
}

#[test]
fn the_example_of_the_manual_is_answered_as_it_says() {
    let line = r#"{"key":"cart/1","value":[["milk"]]}"#;
    let example = call("merge").header("content-type: application/x-ndjson");
    let answer = ask(&Node::patient(), &example.body(line)).text();
    assert!(include_str!("../../docs/api.md").contains(&format!("'{line}'\n{answer}")));
}

#[test]
fn a_bad_line_is_named_and_stops_no_other() {
    let node = Node::patient();
    let of = |key: &str, value: &str| format!("{{\"key\":{key},\"value\":{value}}}");
    let text = |length| format!("\"{}\"", "x".repeat(length));
    let rows = [
        ("nothing".to_owned(), "body_invalid"),
        (of("\"k\"", "1"), "body_invalid"),
        (of("\"\"", "[1]"), "body_invalid"),
        (of("7", "[1]"), "body_invalid"),
        (of("\"k\"", r#"[1],"expires":["soon"]"#), "body_invalid"),
        (
            of("\"k\"", r#"[1],"expires":["9000-01-01T00:00:00.000Z"]"#),
            "body_invalid",
        ),
        (of(r#"{"encoded":"%z"}"#, "[1]"), "key_invalid"),
        (of(&text(1025), "[1]"), "key_too_long"),
        (
            of("\"k\"", &format!("[{}]", text(1 << 20))),
            "value_too_large",
        ),
        (
            of("\"k\"", &["[", "]"].map(|b| b.repeat(129)).concat()),
            "body_too_deep",
        ),
        (of("\"fail:storage_full\"", "[1]"), "storage_full"),
    ];
    for (n, (bad, code)) in rows.iter().enumerate() {
        let good = of(&format!("\"good{n}\""), "[1]");
        let report = ask(
            &node,
            &call("merge").json(format!("\u{feff}\r\n{bad}\r\n{good}")),
        )
        .json();
        let failed = &report["failed"][0];
        let seen = json!([report["created"], failed["line"], failed["code"]]);
        assert_eq!(seen, json!([1, 2, code]), "{report}");
    }
    assert_eq!(get(&node, "/v1/k").status, 404);
}

#[test]
fn a_repeated_request_leaves_what_one_would() {
    let rows = [
        ("merge", None, json!([1, 1, 2])),
        ("merge", Some("2"), json!([2, 1, 1])),
        ("merge", Some("0"), json!([0, 1, 1, 2])),
        ("keep", Some("0"), json!([0])),
        ("replace", Some("0"), json!([1, 1, 2])),
    ];
    for (mode, before, after) in rows {
        let node = Node::patient();
        if let Some(value) = before {
            post(&node, "/v1/k", value);
        }
        // The first attempt ends after one value. The last row is a separate import.
        for (id, values) in [
            ("a", "[1]"),
            ("a", "[1,1,2]"),
            ("a", "[1,1,2]"),
            ("b", "[1,1,2]"),
        ] {
            let line = format!("{{\"key\":\"k\",\"value\":{values}}}");
            ask(
                &node,
                &call(mode)
                    .json(line)
                    .header(&format!("idempotency-key: {id}")),
            );
            let now = get(&node, "/v1/k").json()["value"].clone();
            assert!(values == "[1]" || now == after, "{mode} {id}: {now}");
        }
    }
}

#[test]
fn values_expire_when_their_line_says() {
    let node = Node::patient();
    let (past, future) = ("2001-01-01T00:00:00.000Z", "2099-01-01T00:00:00.123Z");
    let line = json!({"key": "k", "value": [1, 2, 3], "expires": [past, future, null]});
    ask(&node, &call("merge").json(line.to_string()));
    let read: Value = get(&node, "/v1/k").json();
    assert_eq!(read["value"], json!([2, 3]));
    assert_eq!(read["expires"], json!([future, null]));
}
