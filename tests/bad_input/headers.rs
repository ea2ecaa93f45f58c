//! What caches, proxies and libraries expect of HTTP: RFC 9110 and 9111.

use quorate::limits::Limits;
use quorate::security::tokens::{Caller, Grant, Tokens};

use crate::client::{Answer, Call};
use crate::node::Node;
use crate::{ask, get, post};

/// Every operation on records without a token, with one that grants nothing, and from a foreign
/// page.
pub(crate) fn denied() -> Vec<(Call, Answer)> {
    let caller = Caller::new("probe", b"secret", vec![Grant::Metrics], Vec::new()).unwrap();
    let tokens = Tokens::parse(&caller.to_string()).unwrap();
    let (guarded, open) = (
        Node::guarded(Limits::default(), Some(tokens)),
        Node::patient(),
    );
    let operations = [
        ("/v1/", &["GET", "POST", "PATCH"][..]),
        ("/v1/k", &["GET", "POST", "PUT", "PATCH", "DELETE"]),
        ("/kv/k", &["GET", "PUT", "DELETE"]),
    ];
    let mut denied = Vec::new();
    for (target, methods) in operations {
        for call in methods.iter().map(|method| Call::new(method, target)) {
            let with_token = call.clone().header("authorization: Bearer secret");
            let foreign = call.clone().header("host: shop.example");
            let foreign = foreign.header("sec-fetch-site: same-origin");
            for (node, call) in [(&guarded, call), (&guarded, with_token), (&open, foreign)] {
                let answer = ask(node, &call);
                denied.push((call, answer));
            }
        }
    }
    denied
}

#[test]
fn no_cache_may_reuse_an_answer_without_asking() {
    let node = Node::patient();
    post(&node, "/v1/k", "1");
    let beside = Call::new("PUT", "/kv/two?clock=none").json("1");
    let rows = [
        (beside.clone(), 200),
        (beside, 200),
        (Call::new("GET", "/v1/k"), 200),
        (Call::new("HEAD", "/kv/k"), 200),
        (Call::new("GET", "/kv/two"), 300),
        (Call::new("GET", "/kv/k").header("if-none-match: *"), 304),
        (Call::new("GET", "/v1/absent"), 404),
        (Call::new("GET", "/kv/absent"), 404),
        (Call::new("GET", "/v1/?prefix=k"), 200),
        (Call::new("GET", "/v1/?prefix=fail:quorum_not_met"), 503),
        (Call::new("GET", "/readyz"), 200),
    ];
    for (call, status) in rows {
        let answer = ask(&node, &call);
        let seen = (answer.status, answer.header("cache-control"));
        assert_eq!(seen, (status, Some("no-cache")), "{call:?}");
    }
}

#[test]
fn a_304_leaves_the_type_that_a_cache_has_stored() {
    let node = Node::patient();
    let picture = Call::new("PUT", "/kv/k").header("content-type: image/png");
    let written = ask(&node, &picture.body("PNG"));
    let known = format!("if-none-match: W/{}", written.header("etag").unwrap());
    for target in ["/kv/k", "/v1/k"] {
        let answer = ask(&node, &Call::new("GET", target).header(&known));
        assert_eq!((answer.status, answer.header("content-type")), (304, None));
        assert_eq!(answer.header("etag"), written.header("etag"));
    }
}

#[test]
fn conditions_take_lists_and_foreign_tags_with_every_method() {
    // Columns: `If-Match`, `If-None-Match`, the status of a read, and that of a write.
    let rows = [
        ("\"a\", TAG, \"0123456789abcdef\"", "", 200, 200),
        ("W/TAG", "", 200, 200),
        ("*", "", 200, 200),
        ("\"a\"", "", 412, 412),
        ("W/\"a\", \"0123456789abcdef\"", "", 412, 412),
        ("a", "", 400, 400),
        ("", "\"a\"", 200, 200),
        ("", "\"a\", TAG", 304, 412),
        ("TAG", "\"a\"", 200, 200),
        ("TAG", "TAG", 304, 412),
        ("*", "\"a\"", 200, 200),
        ("*", "TAG", 304, 412),
        ("*", "*", 304, 412),
        ("\"a\"", "TAG", 412, 412),
    ];
    let node = Node::patient();
    for (wanted, unwanted, of_read, of_write) in rows {
        for (method, status) in [("GET", of_read), ("PUT", of_write), ("DELETE", of_write)] {
            let written = ask(&node, &Call::new("PUT", "/kv/k").body("old"));
            let tag = written.header("etag").unwrap();
            let mut call = Call::new(method, "/kv/k");
            for (name, tags) in [("if-match", wanted), ("if-none-match", unwanted)] {
                if !tags.is_empty() {
                    call = call.header(&format!("{name}: {}", tags.replace("TAG", tag)));
                }
            }
            assert_eq!(ask(&node, &call).status, status, "{call:?}");
            let is_kept = get(&node, "/kv/k").body == b"old";
            assert_eq!(is_kept, method == "GET" || status != 200, "{call:?}");
        }
    }
    let absent = |method| Call::new(method, "/kv/absent").header("if-none-match: \"a\"");
    assert_eq!(ask(&node, &absent("GET").header("if-match: *")).status, 404);
    assert_eq!(ask(&node, &absent("PUT").header("if-match: *")).status, 412);
    assert_eq!(ask(&node, &absent("PUT")).status, 200);
    // Values that the writer does not want are no statement of what it has seen.
    let blind = Call::new("PUT", "/v1/absent").header("if-none-match: \"a\"");
    assert_eq!(
        ask(&node, &blind.json("{\"value\":1}")).code(),
        "clock_required"
    );
}

#[test]
fn an_idempotency_key_may_be_quoted() {
    let node = Node::patient();
    let longest = format!("\"{}\"", "x".repeat(128));
    let rows = [
        ("\"order 7\"", 200),
        (r#""a \"b\"""#, 200),
        (&longest, 200),
        (&longest.replacen('x', "xx", 1), 400),
        ("\"order 7", 400),
    ];
    for (n, (name, status)) in rows.into_iter().enumerate() {
        let call = Call::new("PUT", &format!("/kv/k{n}?clock=none")).json("1");
        let call = call.header(&format!("idempotency-key: {name}"));
        assert_eq!(ask(&node, &call).status, status, "{name}");
        let again = ask(&node, &call).json();
        assert!(status != 200 || again["siblings"] == 1, "{name}: {again}");
    }
}

#[test]
fn a_part_of_a_value_replaces_nothing() {
    let node = Node::patient();
    post(&node, "/v1/k", "\"whole\"");
    for call in [
        Call::new("PUT", "/kv/k").body("le"),
        Call::new("PUT", "/v1/k?clock=latest").json("{\"value\":1}"),
        Call::new("POST", "/v1/?import=replace").json("{\"key\":\"k\",\"value\":[1]}"),
        Call::new("DELETE", "/kv/k"),
    ] {
        let answer = ask(&node, &call.header("content-range: bytes 10-11/12"));
        assert_eq!((answer.status, &*answer.code()), (400, "header_invalid"));
        assert_eq!(get(&node, "/kv/k").text(), "\"whole\"");
    }
}
