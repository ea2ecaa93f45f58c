//! Checks answers against the committed API contract. The contract must list every answer in these
//! tests, and every answer that it lists must occur.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate::actors::requests::handle::Readiness;
use quorate::http::api_error::Code;
use quorate::limits::SIBLINGS_MAX;
use serde_json::Value;

use crate::client::{Answer, Call, Client};
use crate::node::{Node, empty_clock};
use crate::schema::{CONTRACT, resolved, validate};
use crate::{ask, changes, get, headers, import, many, post, put};

/// One kind of answer to one call.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Row {
    method: String,
    /// The path as the contract has it.
    path: String,
    status: u16,
    /// Empty for a success.
    code: String,
}

fn path_of(target: &str) -> &str {
    let path = target.split('?').next().unwrap();
    let path = path
        .strip_prefix("http://elsewhere.example")
        .unwrap_or(path);
    if path.strip_prefix("/kv/").is_some_and(|key| !key.is_empty()) {
        return "/kv/{key}";
    }
    match path.strip_prefix("/v1/") {
        Some(key) if !key.is_empty() => "/v1/{key}",
        Some(_) | None => path,
    }
}

fn responses(method: &str, path: &str) -> &'static Value {
    let resource = &CONTRACT["paths"][path];
    let operation = &resource[method.to_ascii_lowercase()];
    match (resource.is_null(), operation.is_null()) {
        (true, _) => &CONTRACT["x-any-other-path"],
        (false, true) => &CONTRACT["x-any-other-method"],
        (false, false) => &operation["responses"],
    }
}

/// Asserts that the contract has this answer to this call.
pub(crate) fn check(call: &Call, answer: &Answer) {
    let response = &responses(&call.method, path_of(&call.target))[answer.status.to_string()];
    let response = resolved(response);
    assert!(
        !response.is_null(),
        "not in the contract: {call:?} {answer:?}"
    );
    let schema = response["content"].get("application/json");
    if schema.is_some() {
        let media = answer.header("content-type");
        assert_eq!(media, Some("application/json"), "{call:?}");
    }
    let headers = response["headers"].as_object().unwrap();
    for (name, header) in headers {
        let required = resolved(header)["required"] == true;
        assert!(
            !required || answer.header(name).is_some(),
            "{name}: {call:?} {answer:?}"
        );
    }
    let acked = answer.header("x-quorate-acks").is_some();
    // The refusal of a huge key shares its status with others, and counts no replicas.
    let is_huge =
        answer.status == 409 && call.method != "HEAD" && answer.json()["code"] == "huge_key";
    assert_eq!(
        acked,
        headers.contains_key("x-quorate-acks") && !is_huge,
        "{call:?} {answer:?}"
    );
    if call.method == "HEAD" || response["content"].is_null() {
        assert!(answer.body.is_empty());
    } else if let Some(schema) = schema {
        let valid = validate(&schema["schema"], &answer.json());
        assert_eq!(valid, Ok(()), "{} {}", call.method, call.target);
    }
}

/// All answers in the contract, except those to HEAD, which have no body to identify them.
fn documented() -> BTreeSet<Row> {
    let mut rows = BTreeSet::new();
    for (path, resource) in CONTRACT["paths"].as_object().unwrap() {
        for (method, operation) in resource.as_object().unwrap() {
            if method != "parameters" && method != "head" {
                add(
                    &mut rows,
                    &method.to_ascii_uppercase(),
                    path,
                    &operation["responses"],
                );
            }
        }
    }
    rows
}

fn add(rows: &mut BTreeSet<Row>, method: &str, path: &str, responses: &'static Value) {
    for (status, response) in responses.as_object().unwrap() {
        let schema = &resolved(response)["content"]["application/json"]["schema"];
        let codes = schema["allOf"][1]["properties"]["code"]["enum"].as_array();
        let codes = codes.map_or(vec![""], |c| {
            c.iter().map(|v| v.as_str().unwrap()).collect()
        });
        for code in codes {
            rows.insert(Row {
                method: method.to_owned(),
                path: path.to_owned(),
                status: status.parse().unwrap(),
                code: code.to_owned(),
            });
        }
    }
}

fn row(call: &Call, answer: &Answer) -> Row {
    Row {
        method: call.method.clone(),
        path: path_of(&call.target).to_owned(),
        status: answer.status,
        code: answer.code(),
    }
}

#[test]
fn the_contract_has_every_code_with_its_status_and_no_other() {
    let mut rows = documented();
    add(&mut rows, "", "", &CONTRACT["x-any-other-path"]);
    add(&mut rows, "", "", &CONTRACT["x-any-other-method"]);
    add(&mut rows, "", "", &CONTRACT["x-admin-listener"]);
    add(&mut rows, "", "", &CONTRACT["x-results-only"]);
    let shown = rows.into_iter().map(|row| (row.code, row.status));
    let shown: BTreeSet<_> = shown.filter(|(code, _)| !code.is_empty()).collect();
    let known = Code::ALL
        .iter()
        .map(|c| (c.as_str().to_owned(), c.status().as_u16()));
    assert_eq!(shown, known.collect());
    let listed = CONTRACT["components"]["schemas"]["Code"]["enum"]
        .as_array()
        .unwrap();
    let listed: Vec<&str> = listed.iter().map(|v| v.as_str().unwrap()).collect();
    assert_eq!(
        listed,
        Code::ALL.iter().map(|c| c.as_str()).collect::<Vec<_>>()
    );
}

#[test]
fn head_is_documented_as_get_is() {
    for (path, resource) in CONTRACT["paths"].as_object().unwrap() {
        let statuses = |method: &str| {
            let responses = resource[method]["responses"].as_object().unwrap();
            responses.keys().cloned().collect::<Vec<_>>()
        };
        assert_eq!(statuses("get"), statuses("head"), "{path}");
    }
}

/// Calls that are refused by the checks common to all methods.
fn common_refusals(method: &str) -> Vec<Call> {
    let on = |target: &str| Call::new(method, target);
    vec![
        on("/v1/%zz"),
        on(&format!("/v1/{}", "k".repeat(1025))),
        on("/v1/k?colour=red"),
        on("/v1/k?quorum=1&quorum=1"),
        on("/v1/k?quorum=0"),
        on("/v1/k").header("idempotency-key: a b"),
        on("/v1/k").header("content-length: 100000000"),
        on("/v1/k")
            .header("transfer-encoding: chunked")
            .body("zz\r\n"),
    ]
}

/// Calls whose body is refused regardless of the method.
fn body_refusals(method: &str) -> Vec<Call> {
    let on = || Call::new(method, "/v1/k");
    let deep = format!("{{\"clock\":{}{}}}", "[".repeat(200), "]".repeat(200));
    vec![
        on().body("{}").header("content-type: text/plain"),
        on().json("{}").header("content-encoding: gzip"),
        on().json("[]"),
        on().json(deep),
        on().json("{\"colour\":1}"),
        on().json("{\"clock\":\"\",\"clock\":\"\"}"),
    ]
}

fn in_trouble(method: &str, trouble: &str, node: &Node) -> Call {
    let key = format!("fail:{trouble}");
    let call = Call::new(method, &format!("/v1/{key}"));
    let clock = empty_clock(&node.clocks.load_full().unwrap(), &key);
    match method {
        "POST" => call.json("{\"value\":1}"),
        "PATCH" => call.json("{\"add\":1}"),
        "PUT" => call.json(format!("{{\"value\":1,\"clock\":\"{clock}\"}}")),
        _ => call,
    }
}

/// List calls that produce every possible answer.
fn lists() -> Vec<Call> {
    let on = |query: &str| Call::new("GET", &format!("/v1/?{query}"));
    let troubles = [
        "quorum_not_met",
        "deadline_exceeded",
        "overloaded",
        "not_ready",
    ];
    let in_trouble = troubles
        .iter()
        .map(|trouble| on(&format!("prefix=fail:{trouble}")));
    let refused = ["colour=red", "limit=1&limit=1", "limit=0", "delimiter=/"].map(on);
    let broken = [
        on("").header("if-match: *"),
        on("").header("content-length: 100000000"),
        on("").header("content-length: 9").body("{"),
        on("").header("transfer-encoding: chunked").body("zz\r\n"),
    ];
    in_trouble.chain(refused).chain(broken).collect()
}

fn refused_writes(method: &str, node: &Node) -> Vec<Call> {
    let clock = empty_clock(&node.clocks.load_full().unwrap(), "k");
    let large = "x".repeat(1024 * 1024);
    let keyed = |body: String| {
        Call::new(method, "/v1/k")
            .json(body)
            .header("idempotency-key: a")
    };
    let mut calls = match method {
        "POST" => vec![
            Call::new(method, "/v1/k").json("{}"),
            Call::new(method, "/v1/k").json(format!("{{\"value\":\"{large}\"}}")),
            Call::new(method, "/v1/live").json("{\"value\":1}"),
            keyed("{\"value\":\"another\"}".to_owned()),
        ],
        "PUT" => vec![
            Call::new(method, "/v1/k").json("{}"),
            Call::new(method, "/v1/k").json(format!("{{\"value\":\"{large}\"}}")),
            Call::new(method, "/v1/k").json("{\"value\":1}"),
            Call::new(method, "/v1/k").json("{\"value\":1,\"clock\":\"e30=\"}"),
            keyed(format!("{{\"value\":\"another\",\"clock\":\"{clock}\"}}")),
        ],
        "PATCH" => [changes::calls(), vec![keyed("{\"add\":1}".to_owned())]].concat(),
        _ => vec![
            Call::new(method, "/v1/k").json("{\"clock\":null}"),
            Call::new(method, "/v1/absent"),
            keyed("{}".to_owned()),
        ],
    };
    let in_trouble = |trouble| in_trouble(method, trouble, node);
    calls.push(in_trouble("storage_full"));
    calls.extend(body_refusals(method));
    calls
}

/// Calls on `/kv/` that produce every possible answer, except those common to all calls on keys.
fn plain(node: &Node) -> Vec<Call> {
    let on = |method: &str, target: &str| {
        Call::new(method, target).body(if method == "PUT" { "1" } else { "" })
    };
    let clock = empty_clock(&node.clocks.load_full().unwrap(), "many");
    let deep = format!("{}1{}", "[".repeat(200), "]".repeat(200));
    let mut calls = vec![
        on("PUT", "/kv/a/b").header("if-none-match: *"),
        on("PUT", "/kv/a/b").header("if-none-match: *"),
        on("PUT", "/kv/a/b"),
        on("GET", "/kv/a/b"),
        on("GET", "/kv/a/b").header("if-none-match: *"),
        on("GET", "/kv/a/b").header("if-match: \"other\""),
        on("DELETE", "/kv/a/b").header("if-match: \"0123456789abcdef\""),
        on("DELETE", "/kv/a/b"),
        on("DELETE", "/kv/a/b"),
        on("GET", "/kv/a/b"),
        on("PUT", "/kv/k").header("content-encoding: gzip"),
        on("PUT", "/kv/k").header("content-type: png"),
        on("PUT", "/kv/k").header("x-quorate-clock: e30="),
        on("DELETE", "/kv/k").header("x-quorate-clock: e30="),
        Call::new("PUT", "/kv/k").json("{"),
        Call::new("DELETE", "/kv/k").json("{}"),
        Call::new("PUT", "/kv/k").json(deep),
        Call::new("PUT", "/kv/k").body("x".repeat(1024 * 1024 + 1)),
        on("PUT", "/kv/k").header("idempotency-key: b"),
        Call::new("PUT", "/kv/k")
            .body("2")
            .header("idempotency-key: b"),
        on("DELETE", "/kv/k").header("idempotency-key: b"),
    ];
    let old = format!("x-quorate-clock: {clock}");
    for value in 0..=SIBLINGS_MAX {
        calls.push(
            Call::new("PUT", "/kv/many")
                .body(value.to_string())
                .header(&old),
        );
    }
    calls.push(on("GET", "/kv/many"));
    for method in ["GET", "PUT", "DELETE"] {
        let troubles = ["storage_full", "quorum_not_met", "deadline_exceeded"];
        let troubles = troubles.iter().skip((method == "GET").into());
        calls.extend(troubles.map(|trouble| on(method, &format!("/kv/fail:{trouble}"))));
        calls.extend(["overloaded", "not_ready"].map(|t| on(method, &format!("/kv/fail:{t}"))));
        calls.push(on(method, "/kv/k?mode=strong"));
        let cut_off = Call::new(method, "/v1/k")
            .header("content-length: 9")
            .body("{");
        for mut call in common_refusals(method).into_iter().chain([cut_off]) {
            call.target = call.target.replace("/v1/", "/kv/");
            calls.push(call);
        }
    }
    calls
}

/// The failures that a request of any method can meet.
const COMMON_TROUBLES: [&str; 4] = [
    "quorum_not_met",
    "deadline_exceeded",
    "overloaded",
    "not_ready",
];

#[test]
fn every_answer_in_the_contract_is_given_and_no_other() {
    let minute = Duration::from_mins(1);
    let node = Node::start(minute, Duration::from_millis(200), minute);
    let clock = empty_clock(&node.clocks.load_full().unwrap(), "live");
    let mut calls = vec![
        Call::new("POST", "/v1/live").json("{\"value\":1}"),
        Call::new("GET", "/v1/live"),
        Call::new("GET", "/v1/live").header("if-none-match: *"),
        Call::new("GET", "/v1/live").header("if-match: \"other\""),
        Call::new("DELETE", "/v1/live").header("if-match: \"0123456789abcdef\""),
        Call::new("PUT", "/v1/live")
            .json("{\"value\":2}")
            .header("if-none-match: *"),
        Call::new("PUT", "/v1/new")
            .json("{\"value\":2}")
            .header("if-none-match: *"),
        Call::new("GET", "/v1/absent"),
        Call::new("PUT", "/v1/live").json(format!("{{\"value\":2,\"clock\":\"{clock}\"}}")),
        Call::new("DELETE", "/v1/live"),
        Call::new("POST", "/v1/live").json("{\"value\":1}"),
        // Uses the idempotency key that `refused_writes` uses for something else.
        Call::new("POST", "/v1/k")
            .json("{\"value\":1}")
            .header("idempotency-key: a"),
        Call::new("GET", "/livez"),
        Call::new("GET", "/readyz"),
        Call::new("GET", "/openapi.json"),
    ];
    calls.extend(lists().into_iter().chain(import::calls()));
    calls.extend(["GET", "PATCH"].map(|method| in_trouble(method, "huge_key", &node)));
    calls.extend(plain(&node).into_iter().chain(many::calls()));
    for method in ["GET", "POST", "PUT", "PATCH", "DELETE"] {
        calls.extend(common_refusals(method));
        let mut not_strong = in_trouble(method, "none", &node);
        not_strong.target += "?mode=strong";
        calls.push(not_strong);
        calls.push(
            Call::new(method, "/v1/k")
                .header("content-length: 9")
                .body("{"),
        );
        calls.extend(COMMON_TROUBLES.map(|trouble| in_trouble(method, trouble, &node)));
        if method != "GET" {
            calls.extend(refused_writes(method, &node));
        }
    }
    let mut given: BTreeSet<Row> = calls.iter().map(|c| row(c, &ask(&node, c))).collect();
    for i in 0..SIBLINGS_MAX {
        put(&node, "/v1/live", &i.to_string(), &clock);
    }
    let crowded = put(&node, "/v1/live", "9", &clock);
    given.insert(row(&Call::new("PUT", "/v1/live"), &crowded));
    node.readiness.send(Readiness::Draining).unwrap();
    given.insert(row(&Call::new("GET", "/readyz"), &get(&node, "/readyz")));
    node.clocks.store(None);
    let first = [import::calls(), many::calls()].map(|mut calls| calls.remove(0));
    given.extend(first.iter().map(|c| row(c, &ask(&node, c))));
    given.extend(
        headers::denied()
            .iter()
            .map(|(call, answer)| row(call, answer)),
    );
    // This node has no watchers. `tests/cluster/watch` gets their refusals from real nodes.
    let is_of_watchers = |row: &Row| row.code == "too_many_watchers";
    // A whole request for many keys is refused as `overloaded` only for lack of memory, which never happens on this
    // node.
    let is_of_memory =
        |row: &Row| row.path == "/v1/" && row.method != "GET" && row.code == "overloaded";
    // This node has no other members for `/safe-to-stop` to ask. `tests/balancer/planned.rs` tests that on real nodes.
    let others = documented().into_iter();
    let others = others.filter(|row| row.path != "/safe-to-stop");
    let others = others.filter(|row| !is_of_watchers(row) && !is_of_memory(row));
    assert_eq!(given, others.collect());
}

#[test]
fn answers_with_some_entries_have_no_etag_and_are_in_the_contract() {
    let node = Node::patient();
    let change = Call::new("PATCH", "/v1/s").json(r#"{"insert":["a","b"]}"#);
    for call in [
        change.header("prefer: return=minimal"),
        Call::new("GET", "/v1/s?entry=a"),
        Call::new("HEAD", "/v1/s?entry=a"),
    ] {
        let answer = ask(&node, &call);
        assert_eq!((answer.status, answer.header("etag")), (200, None));
    }
    assert!(get(&node, "/v1/s").header("etag").is_some());
}

#[test]
fn failures_say_what_they_mean_for_the_request() {
    let node = Node::patient();
    let rows: &[(&str, u16, &str, &str, bool)] = &[
        ("quorum_not_met", 503, "quorum_not_met", "not_applied", true),
        ("quorum_unknown", 503, "quorum_not_met", "unknown", true),
        (
            "deadline_exceeded",
            504,
            "deadline_exceeded",
            "unknown",
            false,
        ),
        ("overloaded", 503, "overloaded", "not_applied", true),
        ("not_ready", 503, "not_ready", "not_applied", true),
        ("storage_full", 507, "storage_full", "not_applied", false),
    ];
    for (trouble, status, code, outcome, retry) in rows {
        let answer = post(&node, &format!("/v1/fail:{trouble}"), "1");
        let json = answer.json();
        assert_eq!(answer.status, *status, "{trouble}");
        assert_eq!(
            (&json["code"], &json["outcome"]),
            (&(*code).into(), &(*outcome).into())
        );
        assert_eq!(answer.header("retry-after").is_some(), *retry, "{trouble}");
    }
    let json = get(&node, "/v1/fail:quorum_not_met").json();
    assert_eq!((&json["needed"], &json["got"]), (&2.into(), &1.into()));
}

#[test]
fn a_node_without_a_ring_says_that_it_is_not_ready() {
    let node = Node::patient();
    node.clocks.store(None);
    node.readiness.send(Readiness::New).unwrap();
    for call in [Call::new("GET", "/v1/k"), Call::new("GET", "/readyz")] {
        let answer = Client::connect(node.address).call(&call);
        check(&call, &answer);
        assert_eq!(answer.status, 503);
        assert_eq!(answer.json()["reason"], "new");
    }
    assert_eq!(get(&node, "/livez").status, 200);
    assert_eq!(get(&node, "/v1/%zz").code(), "key_invalid");
}
