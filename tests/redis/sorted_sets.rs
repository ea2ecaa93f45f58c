//! Sorted sets on real nodes: large ones, whose order each replica keeps, and their form in REST.

use serde_json::{Value, json};

use super::node::{KeyEngine, SOON, talk};
use crate::support::connection::Connection;
use crate::support::eventually;

fn fill(address: &str) {
    let pairs: Vec<_> = (0..2000).map(|n| format!("{n} m{n}")).collect();
    assert_eq!(
        talk(address, &format!("zadd z {}", pairs.join(" "))),
        ":2000|"
    );
}

#[test]
#[ignore = "make test"]
fn an_increment_counts_after_large_ones_have_cancelled_each_other() {
    for engine in KeyEngine::BOTH {
        let node = engine.node(&[]);
        let rows = [
            ("1e17", "-1e17 1 1", "2"),
            ("-1e308", "1e308 1e308 -1e308", "0"),
            ("1798499128.123", "-1798499128.123 0.001", "0.001"),
        ];
        for (first, amounts, last) in rows {
            let adds = amounts.split(' ').map(|it| format!("|zincrby z {it} m"));
            let adds: String = adds.collect();
            let answers = talk(&node.address, &format!("zadd z {first} m{adds}|zscore z m"));
            assert!(answers.ends_with(&format!("|{last}|")), "{answers}");
        }
    }
}

#[test]
#[ignore = "make test"]
fn a_large_set_that_has_expired_begins_anew() {
    for engine in KeyEngine::BOTH {
        let node = engine.node(&[]);
        fill(&node.address);
        assert_eq!(talk(&node.address, "zrank z m7|pexpire z 50"), ":7|:1|");
        eventually(SOON, "the set expires", || {
            talk(&node.address, "zrange z 0 0") == "*0|"
        });
        assert_eq!(
            talk(
                &node.address,
                "multi|zincrby z 1 m7|zrank z m7|zcard z|ttl z|exec"
            )
            .rsplit_once("*4|")
            .unwrap()
            .1,
            "$1|1|:0|:1|:-1|"
        );
    }
}

#[test]
#[ignore = "make test"]
fn rest_changes_exports_and_imports_a_sorted_set() {
    for engine in KeyEngine::BOTH {
        let node = engine.node(&[]);
        let mut rest = Connection::to(&node.cluster.nodes[0].client);
        let mut call = |head: &str, body: &str| {
            let answer = rest
                .call(head, "content-type: application/json\r\n", body)
                .unwrap();
            (
                answer.status,
                serde_json::from_str::<Value>(&answer.body).unwrap(),
            )
        };
        talk(&node.address, "zadd z 1 a 2 b 3 c");
        let patch = "PATCH /v1/redis%2F0%2Fz";
        let (_, changed) = call(
            patch,
            r#"{"scores":{"a":{"add":0.5},"b":{"remove":true},"d":{"set":"-inf"}}}"#,
        );
        let value = json!([{"a": 1.5, "c": 3, "d": "-inf"}]);
        assert_eq!(
            (&changed["value"], &changed["type"]),
            (&value, &json!("sorted_set"))
        );
        let refusals = [
            (r#"{"scores":{"a":{"set":"x"}}}"#, "field_invalid"),
            (r#"{"scores":{"a":{"set":1e999}}}"#, "field_invalid"),
            (r#"{"scores":{},"add":1}"#, "body_invalid"),
            (r#"{"scores":{"d":{"add":"inf"}}}"#, "overflow"),
            (r#"{"fields":{"a":{"add":1}}}"#, "wrong_type"),
        ];
        for (body, code) in refusals {
            assert_eq!(call(patch, body).1["code"], code, "{body}");
        }
        talk(&node.address, "zadd y 1e308 a");
        let mut add = |amount: &str| {
            let body = format!(r#"{{"scores":{{"a":{{"add":{amount}}}}}}}"#);
            call("PATCH /v1/redis%2F0%2Fy", &body).0
        };
        assert_eq!([add("1e308"), add(r#""-inf""#)], [200, 409]);
        let line = json!({"key": "redis/0/copy", "value": value, "type": "sorted_set"}).to_string();
        assert_eq!(call("POST /v1/?import=keep", &line).1["created"], 1);
        assert_eq!(call("POST /v1/?import=keep", &line).1["unchanged"], 1);
        assert_eq!(
            talk(&node.address, "zrange copy 0 -1|type copy"),
            "*3|$1|d|$1|a|$1|c|+zset|"
        );
    }
}
