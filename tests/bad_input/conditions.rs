//! A request that carries a condition honours it or is refused, wherever the condition stands.

use serde_json::json;

use crate::client::Call;
use crate::node::Node;
use crate::{ask, get};

/// Every way to write the key `k`. Further fields of a body replace `…`.
const WRITES: [(&str, &str, &str); 14] = [
    ("PUT", "/v1/k", r#"{"value":1…}"#),
    ("PUT", "/v1/k?clock=latest", r#"{"value":1…}"#),
    ("PUT", "/v1/k", r#"{"value":1,"clock":"latest"…}"#),
    ("PATCH", "/v1/k", r#"{"add":1…}"#),
    ("DELETE", "/v1/k", "{…}"),
    ("DELETE", "/v1/k?clock=latest", "{…}"),
    ("PUT", "/kv/k", "1"),
    ("PUT", "/kv/k?clock=latest", "1"),
    ("DELETE", "/kv/k", "{…}"),
    (
        "PATCH",
        "/v1/?many=write",
        r#"{"writes":[{"method":"DELETE","key":"k"…}]}"#,
    ),
    (
        "PATCH",
        "/v1/?many=write",
        r#"{"writes":[{"method":"PATCH","key":"k","add":1…}]}"#,
    ),
    (
        "PATCH",
        "/v1/?many=write",
        r#"{"writes":[{"method":"DELETE","key":"k"}]…}"#,
    ),
    ("POST", "/v1/?import=replace", r#"{"key":"k","value":[1]…}"#),
    ("DELETE", "/v1/?prefix=k", "{…}"),
];

/// A condition, in which `CLOCK` and `TAG` stand for those of an earlier value.
#[derive(Debug, Clone, Copy)]
enum Carrier {
    Headers(&'static [&'static str]),
    Query(&'static str),
    Field(&'static str),
}

const CARRIERS: &[Carrier] = {
    use Carrier::{Field, Headers, Query};
    &[
        Headers(&["x-quorate-clock: CLOCK"]),
        Headers(&["x-quorate-clock: latest", "x-quorate-clock: CLOCK"]),
        Headers(&["x-quorate-clock: CLOCK", "x-quorate-clock: latest"]),
        Headers(&["x-quorate-clock:"]),
        Headers(&["x-quorate-clok: CLOCK"]),
        Headers(&["x_quorate_clock: CLOCK"]),
        Headers(&["clock: CLOCK"]),
        Headers(&["if-match: TAG"]),
        Headers(&["if-match: *", "if-match: TAG"]),
        Headers(&["if-match:"]),
        Headers(&["if-matches: TAG"]),
        Headers(&["if_match: TAG"]),
        Headers(&["etag: TAG"]),
        Headers(&["if-none-match: *"]),
        Headers(&["if-unmodified-since: Sat, 01 Jan 2000 00:00:00 GMT"]),
        Headers(&["if-modified-since: Fri, 01 Jan 2100 00:00:00 GMT"]),
        Headers(&["if-range: TAG"]),
        Headers(&["if: ([TAG])"]),
        Query("clock=CLOCK"),
        Query("clock="),
        Query("Clock=CLOCK"),
        Query("if_match=TAG"),
        Field(r#""clock":"CLOCK""#),
        Field(r#""clok":"CLOCK""#),
        Field(r#""if_match":"TAG""#),
        Field(r#""ifMatch":"TAG""#),
        Field(r#""if_none_match":"*""#),
        Field(r#""etag":"TAG""#),
    ]
};

/// Replaces the values of `k`, and returns the clock and the tag without its quotes.
fn store(node: &Node, value: &str) -> (String, String) {
    let written = ask(node, &Call::new("PUT", "/kv/k").json(value));
    let tag = written.header("etag").unwrap().trim_matches('"');
    (written.clock(), tag.to_owned())
}

/// The write with the condition; `None` if it has no place for it.
fn carrying(
    (method, target, body): (&str, &str, &str),
    carrier: Carrier,
    (clock, tag): &(String, String),
) -> Option<Call> {
    let filled = |text: &str| text.replace("TAG", tag).replace("CLOCK", clock);
    let mut call = Call::new(method, target);
    let mut field = String::new();
    match carrier {
        Carrier::Headers(lines) => call.headers.extend(lines.iter().map(|it| filled(it))),
        Carrier::Query(query) => {
            call.target
                .push(if target.contains('?') { '&' } else { '?' });
            call.target += &filled(query);
        }
        Carrier::Field(_) if !body.contains('…') => return None,
        Carrier::Field(text) => field = format!(",{}", filled(text)),
    }
    let body = body.replace('…', &field).replace("{,", "{");
    Some(if body == "{}" { call } else { call.json(body) })
}

#[test]
fn no_write_with_an_outdated_condition_changes_a_newer_value() {
    let node = Node::patient();
    let mut ignored = Vec::new();
    for write in WRITES {
        for carrier in CARRIERS {
            let old = store(&node, "6");
            store(&node, "7");
            let Some(call) = carrying(write, *carrier, &old) else {
                continue;
            };
            ask(&node, &call);
            let left = get(&node, "/v1/k").json();
            if !(left["value"].as_array()).is_some_and(|it| it.contains(&json!(7))) {
                ignored.push(format!("{write:?} {carrier:?}"));
            }
        }
    }
    assert!(ignored.is_empty(), "{}", ignored.join("\n"));
}

#[test]
fn a_current_clock_works_in_every_place_that_takes_one() {
    let node = Node::patient();
    let header = Carrier::Headers(&["x-quorate-clock: CLOCK"]);
    let twice = Carrier::Headers(&["x-quorate-clock: CLOCK", "x-quorate-clock: CLOCK"]);
    for carrier in [header, twice, Carrier::Query("clock=CLOCK")] {
        for (write, left) in [
            (("PUT", "/v1/k", r#"{"value":1}"#), json!([1])),
            (("PUT", "/kv/k", "1"), json!([1])),
            (("DELETE", "/v1/k", "{}"), json!(null)),
            (("DELETE", "/kv/k", "{}"), json!(null)),
        ] {
            let call = carrying(write, carrier, &store(&node, "7")).unwrap();
            assert_eq!(ask(&node, &call).status, 200, "{call:?}");
            assert_eq!(get(&node, "/v1/k").json()["value"], left, "{call:?}");
        }
    }
}

#[test]
fn a_read_or_a_create_refuses_a_condition_that_it_cannot_judge() {
    let node = Node::patient();
    store(&node, "7");
    let date = "Sat, 01 Jan 2000 00:00:00 GMT";
    let many = || Call::new("POST", "/v1/?many=read").json(r#"{"keys":["k"]}"#);
    let create = || Call::new("POST", "/v1/new").json(r#"{"value":1}"#);
    let read = |target| Call::new("GET", target);
    for (call, name, value, status) in [
        (read("/v1/"), "if-match", "\"a\"", 400),
        (read("/v1/k"), "if-unmodified-since", date, 400),
        (read("/kv/k"), "x-quorate-clock", "latest", 400),
        (many(), "if-match", "*", 400),
        (create(), "x-quorate-clock", "latest", 400),
        (create(), "if-unmodified-since", date, 400),
        // The whole answer is never wrong for a cache.
        (read("/v1/"), "if-none-match", "\"a\"", 200),
        (read("/kv/k"), "if-modified-since", date, 200),
        (read("/kv/k"), "if-range", "\"a\"", 200),
    ] {
        let call = call.header(&format!("{name}: {value}"));
        let answer = ask(&node, &call);
        assert_eq!(answer.status, status, "{call:?}");
        assert!(status == 200 || answer.text().contains(name), "{answer:?}");
    }
}
