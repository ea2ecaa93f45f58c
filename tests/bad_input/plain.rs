//! Plain values, upserts and conditions.

use serde_json::{Value, json};

use crate::ask;
use crate::client::{Answer, Call};
use crate::node::Node;

fn plain(node: &Node, method: &str, headers: &[&str], body: &[u8]) -> Answer {
    let call = Call::new(method, "/kv/photos/2026/1.png?mode=strict").body(body);
    let with = |call: Call, header: &&str| call.header(header);
    ask(node, &headers.iter().fold(call, with))
}

#[test]
fn a_body_comes_back_as_it_was_sent_and_is_the_same_record_in_v1() {
    let node = Node::patient();
    let picture = b"\x89PNG\r\n\x1a\n\0";
    let written = plain(&node, "PUT", &["content-type: image/png"], picture);
    assert_eq!(written.status, 200);
    let read = plain(&node, "GET", &[], b"");
    assert_eq!(read.body, picture);
    assert_eq!(read.header("content-type"), Some("image/png"));
    assert_eq!(read.header("content-security-policy"), Some("sandbox"));
    let head = plain(&node, "HEAD", &[], b"");
    assert_eq!(head.header("content-length"), Some("9"));
    let (tag, clock) = (
        read.header("etag").unwrap(),
        read.header("x-quorate-clock").unwrap(),
    );
    let known = format!("if-none-match: \"other\", {tag}");
    assert_eq!(plain(&node, "GET", &[&known], b"").status, 304);

    let target = "/v1/photos%2F2026%2F1.png";
    let json = ask(&node, &Call::new("GET", target));
    assert_eq!(json.header("etag"), Some(tag));
    let shown = json!([{"type": "image/png", "base64": "iVBORw0KGgoA"}]);
    assert_eq!(
        (&json.json()["value"], json.clock().as_str()),
        (&shown, clock)
    );
    let text = json!({"value": {"type": "text/plain", "base64": "aGk="}, "clock": clock});
    assert_eq!(
        ask(&node, &Call::new("PUT", target).json(text.to_string())).status,
        200
    );
    let text = plain(&node, "GET", &[], b"");
    assert_eq!(
        (text.header("content-type"), &text.body[..]),
        (Some("text/plain"), &b"hi"[..])
    );

    // A write with the first reader's clock becomes a sibling of the later write.
    let old = format!("x-quorate-clock: {clock}");
    let json_type = "content-type: application/json";
    assert_eq!(
        plain(&node, "PUT", &[&old, json_type], b" {\"a\": 1} ").status,
        200
    );
    let both = plain(&node, "GET", &[], b"");
    assert_eq!(both.status, 300);
    assert_eq!(both.json()["value"].as_array().unwrap().len(), 2);
    assert_eq!(
        plain(&node, "PUT", &[json_type], b"7").json()["siblings"],
        1
    );
    assert_eq!(plain(&node, "DELETE", &[], b"").status, 200);
    assert_eq!(plain(&node, "GET", &[], b"").status, 404);
}

#[test]
fn a_stored_value_is_bytes_or_json_as_the_table_for_all_readers_says() {
    let node = Node::patient();
    let table = include_str!("../../clients/stored-values.json");
    for row in serde_json::from_str::<Vec<Value>>(table).unwrap() {
        let stored = row["stored"].as_str().unwrap();
        let hex = |bytes: &[u8]| -> String {
            let digits: Vec<_> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
            digits.concat()
        };
        let read = || {
            let answer = plain(&node, "GET", &[], b"");
            json!([answer.header("content-type"), hex(&answer.body)])
        };
        let as_json = json!(["application/json", hex(stored.as_bytes())]);
        crate::put(&node, "/v1/photos%2F2026%2F1.png", stored, "latest");
        match row.get("type") {
            Some(media) => assert_eq!(read(), json!([media, row["hex"]]), "{row}"),
            None => assert_eq!(read(), as_json, "{row}"),
        }
        // Whatever it looks like, JSON that is written as a plain value stays JSON.
        plain(
            &node,
            "PUT",
            &["content-type: application/json"],
            stored.as_bytes(),
        );
        assert_eq!(read(), as_json, "{row}");
    }
}

#[test]
fn a_content_type_that_would_not_come_back_is_refused() {
    let node = Node::patient();
    let long = format!("content-type: a/{}", "b".repeat(1023));
    let rows: [&[&str]; 3] = [
        &["content-type: png"],
        &["content-type: a/\u{e4}"],
        &[&long],
    ];
    for headers in rows {
        let answer = plain(&node, "PUT", headers, b"PNG");
        assert_eq!(answer.code(), "content_type_unsupported", "{headers:?}");
    }
    assert_eq!(plain(&node, "GET", &[], b"").status, 404);
}

#[test]
fn a_json_file_keeps_its_last_line_break_and_is_one_line_in_v1() {
    let node = Node::patient();
    plain(&node, "PUT", &["content-type: application/json"], b" [1]\n");
    assert_eq!(plain(&node, "GET", &[], b"").body, b" [1]\n");
    let shown = crate::read(&node, "/v1/photos%2F2026%2F1.png");
    assert!(shown.starts_with("{\"value\":[[1]],"), "{shown}");
}

#[test]
fn a_condition_holds_or_the_answer_shows_what_there_is() {
    let node = Node::patient();
    let ask = |method: &str, query: &str, header: &str, body: &str| {
        let call = Call::new(method, &format!("/v1/k{query}")).json(body);
        let call = if header.is_empty() {
            call
        } else {
            call.header(header)
        };
        ask(&node, &call)
    };
    let (absent, some) = ("if-none-match: *", "if-match: *");
    assert_eq!(
        ask("PUT", "", some, "{\"value\":1}").code(),
        "condition_failed"
    );
    assert_eq!(ask("PUT", "", absent, "{\"value\":1}").status, 201);
    let refused = ask("PUT", "", absent, "{\"value\":2}");
    assert_eq!(
        (refused.status, &refused.json()["value"]),
        (412, &json!([1]))
    );
    let first = format!("if-match: {}", refused.header("etag").unwrap());
    let second = ask("PUT", "", &first, "{\"value\":2}");
    assert_eq!(second.status, 200);
    let late = ask("DELETE", "", &first, "");
    assert_eq!((late.status, &late.json()["value"]), (412, &json!([2])));
    assert_eq!(late.header("etag"), second.header("etag"));
    assert_eq!(
        ask("PUT", "?clock=latest", "", "{\"value\":3}").json()["siblings"],
        1
    );
    assert_eq!(
        ask("PUT", "", some, "{\"value\":4,\"clock\":\"latest\"}").status,
        200
    );
    assert_eq!(ask("PUT", "", "", "{\"value\":5}").code(), "clock_required");
    assert_eq!(
        ask("PUT", "", "if-match: 5", "{\"value\":5}").code(),
        "header_invalid"
    );
    assert_eq!(ask("DELETE", "?clock=latest", some, "").status, 200);
}
