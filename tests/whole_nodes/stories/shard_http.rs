//! HTTP on the keys that a shard holds.

use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate::client::{Client, Request};
use quorate_lab::harness::Cluster;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{RedisTalk, start, within};
use crate::seeds::for_seeds;
use crate::world::World;

/// The deadline of a write, with its margin.
const DEADLINE: Duration = Duration::from_millis(4500);

/// A listener of one node.
pub(super) struct HttpTalk(pub(super) String);

impl HttpTalk {
    /// Sends a method, a path and a body, which spaces separate. Returns the answer's fields, with its status and its
    /// `ETag`.
    pub(super) async fn with(&self, header: &str, line: &str) -> Value {
        let mut words = line.splitn(3, ' ');
        let method = words.next().unwrap();
        let methods = ["GET", "PUT", "POST", "PATCH", "DELETE"];
        let request = Request {
            method: methods.into_iter().find(|it| *it == method).unwrap(),
            path: words.next().unwrap().replace('~', "/v1/redis/0/"),
            fields: header.lines().flat_map(|it| [it, "\r\n"]).collect(),
            body: words.next().map(Vec::from),
        };
        let answer = Client::new(&self.0).ask(&request, 2 * DEADLINE).await;
        let answer = answer.unwrap();
        let mut shown: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
        shown["status"] = answer.status.into();
        shown["etag"] = answer.etag.into();
        shown
    }

    /// The same, and requires these fields of the answer.
    async fn expect_with(&self, header: &str, line: &str, wanted: Value) -> Value {
        let answer = self.with(header, line).await;
        for (name, value) in wanted.as_object().unwrap() {
            assert_eq!(answer[name], *value, "{header} {line}: {answer}");
        }
        answer
    }

    pub(super) async fn expect(&self, line: &str, wanted: Value) -> Value {
        self.expect_with("", line, wanted).await
    }
}

fn status(code: u16) -> Value {
    json!({"status": code})
}

fn put(key: &str, value: usize, read: &Value) -> String {
    let body = json!({"value": value, "clock": read["clock"]});
    format!("PUT ~{key} {body}")
}

fn tagged(header: &str, answer: &Value) -> String {
    format!("{header}: {}", answer["etag"].as_str().unwrap())
}

async fn http_sees_what_redis_writes(http: &HttpTalk, redis: &mut RedisTalk) {
    let writes = "SET text hi|HSET map a 1 b x|SADD set b a|ZADD ranks 2 a 1.5 b|RPUSH list a b";
    redis.say(writes).await;
    redis.say("XADD stream 1-1 f v|EXPIRE map 100").await;
    for (key, of, value) in [
        ("text", None, json!("hi")),
        ("map", Some("map"), json!({"a": 1, "b": "x"})),
        ("map?entry=b", Some("map"), json!({"b": "x"})),
        ("set", Some("set"), json!(["a", "b"])),
        ("ranks", Some("sorted_set"), json!({"a": 2, "b": 1.5})),
        ("list", Some("list"), json!(["a", "b"])),
    ] {
        let wanted = json!({"value": [value], "type": of});
        let found = http.expect(&format!("GET ~{key}"), wanted).await;
        assert_eq!(found["expires"][0].is_string(), key.starts_with("map"));
    }
    let stream = http.expect("GET ~stream", json!({"type": "stream"})).await;
    assert!(stream["value"].to_string().contains("1-1"), "{stream}");
    http.expect("GET ~map?entry=z", json!({"entries": 2})).await;
    http.expect("GET /v1/redis/15/text", status(404)).await;
}

async fn redis_sees_what_http_writes(http: &HttpTalk, redis: &mut RedisTalk) {
    for line in [
        r#"PUT ~text?ttl=50 {"value":"ho","clock":"latest"}"#,
        r#"PATCH ~map {"fields":{"a":{"add":2},"b":{"remove":true}}}"#,
        r#"PATCH ~set?ttl=70 {"insert":["c"],"remove":["a"]}"#,
        r#"PATCH ~ranks {"scores":{"a":{"add":1}}}"#,
        "PUT /kv/redis/0/number 4\n",
        r#"PATCH ~number {"add":1}"#,
        "PATCH ~list?ttl=90 {}",
        "DELETE ~stream",
        r#"PATCH /v1/?many=write {"writes":[{"method":"PUT","key":"redis/0/many","value":7,"clock":"latest"}]}"#,
    ] {
        http.expect(line, status(200)).await;
    }
    let reads = "GET text|HGETALL map|SISMEMBER set c|SCARD set|ZSCORE ranks a|GET number|EXISTS stream|GET many";
    let wanted = "$2|ho|*2|$1|a|$1|3|:1|:2|$1|3|$1|5|:0|$1|7|";
    assert_eq!(redis.say(reads).await, wanted);
    for (key, seconds) in [("text", 50), ("set", 70), ("list", 90), ("map", 100)] {
        let left = redis.number(&format!("TTL {key}")).await;
        assert!((seconds - 2..=seconds).contains(&left), "{key}: {left}");
    }
    let info = redis.say("INFO keyspace").await;
    assert!(info.contains("|db0:keys=7,expires=4,"), "{info}");
    let brief = json!({"value": [["d"]], "entries": 3});
    let insert = r#"PATCH ~set {"insert":["d"]}"#;
    (http.expect_with("Prefer: return=minimal", insert, brief)).await;
    for (line, code) in [
        (r#"PATCH ~set {"add":1}"#, "wrong_type"),
        (r#"PATCH ~number {"add":9223372036854775807}"#, "overflow"),
        (r#"POST ~number {"value":1}"#, "already_exists"),
        ("PATCH ~stream?ttl=5 {}", "not_found"),
        ("DELETE ~stream", "not_found"),
    ] {
        http.expect(line, json!({"code": code})).await;
    }
    assert_eq!(redis.number("GET number").await, 5);
}

async fn one_of_racing_writes_wins(nodes: &[HttpTalk], redis: &mut RedisTalk) {
    let mut read = nodes[0].expect("GET ~race", status(404)).await;
    for by_tag in [false, true, false] {
        let racing = nodes.iter().enumerate().map(async |(number, http)| {
            if !by_tag {
                return http.with("", &put("race", number, &read)).await;
            }
            let line = put("race", number, &Value::Null);
            http.with(&tagged("If-Match", &read), &line).await
        });
        let answers = join_all(racing).await;
        let winner = answers.iter().position(|it| it["status"] == 200).unwrap();
        let lost = |it: &&Value| it["status"] == 412 && it["value"] == json!([winner]);
        assert_eq!(answers.iter().filter(lost).count(), 2, "{answers:?}");
        let won = &answers[winner];
        let wanted = json!({"value": [winner], "etag": won["etag"], "clock": won["clock"]});
        read = nodes[1].expect("GET ~race?mode=strong", wanted).await;
    }
    let (http, known) = (&nodes[2], tagged("If-None-Match", &read));
    http.expect_with(&known, "GET ~race", status(304)).await;
    redis.say("INCR race").await;
    http.expect_with(&known, "GET ~race", status(200)).await;
    http.expect(&put("race", 9, &read), status(412)).await;

    let map = http.expect("GET ~map", status(200)).await;
    let (unchanged, change) = (tagged("If-Match", &map), "PATCH ~map?ttl=none {}");
    http.expect_with(&unchanged, change, status(200)).await;
    http.expect_with(&unchanged, change, status(200)).await;
    assert_eq!(redis.number("TTL map").await, -1);
    redis.say("HSET map later 1").await;
    http.expect_with(&unchanged, change, status(412)).await;
}

async fn a_repeated_write_is_applied_once(nodes: &[HttpTalk]) {
    let header = "Idempotency-Key: one";
    for http in nodes {
        let line = r#"PATCH ~once {"add":1}"#;
        http.expect_with(header, line, json!({"value": [1]})).await;
    }
    let reused = json!({"code": "idempotency_key_reused"});
    (nodes[0].expect_with(header, r#"PATCH ~once {"add":2}"#, reused)).await;
}

async fn no_answer_shows_a_huge_key_whole(http: &HttpTalk, redis: &mut RedisTalk) {
    let fill = "for i=1,9 do redis.call('hset','huge',i,string.rep('x',1000000)) end";
    redis.say(&format!("EVAL \"{fill}\" 0")).await;
    let change = r#"PATCH ~huge {"fields":{"n":{"add":1}}}"#;
    for line in ["GET ~huge", change] {
        http.expect(line, json!({"code": "huge_key"})).await;
    }
    let brief = json!({"value": [{"n": 1}], "entries": 10});
    (http.expect_with("Prefer: return=minimal", change, brief)).await;
    let part = http.with("", "GET ~huge?part=").await;
    assert!(part["value"][0].is_object() && part["next"].is_string());
    http.expect("DELETE ~huge", status(200)).await;
}

async fn work_that_would_miss_the_keys_is_refused(cluster: &Cluster) {
    let node = &cluster.all_nodes()[0];
    let (http, admin) = (HttpTalk(node.client()), HttpTalk(node.admin()));
    let refusal = json!({"outcome": "not_applied"});
    let answer = (admin.expect_with("", "GET /replica/redis/0/text", refusal)).await;
    let message = answer["message"].as_str().unwrap();
    assert!(message.contains("the ring's replicas"), "{answer}");

    let (other, listed) = ("redis/16/a", "GET /v1/?prefix=redis/16");
    let create = format!(r#"POST /v1/{other} {{"value":1}}"#);
    http.expect(&create, status(201)).await;
    assert_eq!(http.with("", listed).await["keys"][0]["key"], other);
}

/// The first write may have reached the leader. The second finds none, and so must never be applied.
async fn writes_without_a_majority_end_in_time(cluster: &mut Cluster, nodes: &[HttpTalk]) {
    cluster.kill(1).unwrap();
    cluster.kill(2).unwrap();
    let mut outcomes = Vec::new();
    for key in ["first", "second"] {
        let (began, line) = (Instant::now(), format!(r#"PATCH ~{key} {{"add":1}}"#));
        let answer = nodes[0].with("", &line).await;
        assert!(began.elapsed() < DEADLINE, "{answer}");
        outcomes.push(answer["outcome"].clone());
    }
    assert!(outcomes[0].is_string() && outcomes[1] == "not_applied");
    cluster.start_node(1).unwrap();
    cluster.resume(2).await.unwrap();
    let serves = async || nodes[0].with("", "GET ~once").await["status"] == 200;
    within(20, "a leader", serves).await;
    nodes[0].expect("GET ~second", status(404)).await;
    a_repeated_write_is_applied_once(nodes).await;
}

async fn both_protocols(world: Rc<World>) {
    let mut cluster = start(&world, 3, "").await;
    let nodes = Vec::from_iter(cluster.all_nodes().iter().map(|it| HttpTalk(it.client())));
    let mut redis = RedisTalk::to(&cluster.all_nodes()[1]).await;
    http_sees_what_redis_writes(&nodes[0], &mut redis).await;
    redis_sees_what_http_writes(&nodes[2], &mut redis).await;
    one_of_racing_writes_wins(&nodes, &mut redis).await;
    a_repeated_write_is_applied_once(&nodes).await;
    no_answer_shows_a_huge_key_whole(&nodes[0], &mut redis).await;
    work_that_would_miss_the_keys_is_refused(&cluster).await;
    let brief = r#"POST ~brief?ttl=1 {"value":1}"#;
    nodes[0].expect(brief, status(201)).await;
    sleep(Duration::from_millis(1100)).await;
    nodes[1].expect("GET ~brief", status(404)).await;
    writes_without_a_majority_end_in_time(&mut cluster, &nodes).await;
}

#[test]
fn http_and_redis_share_the_keys_of_a_shard() {
    for_seeds(1..=1, both_protocols);
}
