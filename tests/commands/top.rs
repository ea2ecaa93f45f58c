//! `quorate top` and `GET /top`.

use std::time::Duration;

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::support::advice::obey;
use crate::support::connection::Connection;
use crate::support::redis::{RedisConnection, start_cluster};
use crate::support::{Client, Cluster, Node, eventually};

const PATIENCE: Duration = Duration::from_mins(1);

/// With so many requests, a key misses the sample less than once in a billion runs.
const REQUESTS: usize = 400;

fn read_often(node: &Node, key: &str) {
    let client = Client::new();
    (0..REQUESTS).for_each(|_| assert_eq!(client.get(&node.url(key)).status, 404));
}

/// The standard output and the standard error of the command.
fn top(node: &Node, flags: &[&str]) -> (String, String) {
    let (code, out, err) = node.command_line(&[&["top"], flags].concat());
    assert_eq!(code, 0, "{out}{err}");
    (out, err)
}

fn report(node: &Node, flags: &[&str]) -> Value {
    serde_json::from_str(&top(node, flags).0).unwrap()
}

/// One field of each entry of a list.
fn each(report: &Value, list: &str, field: &str) -> Vec<Value> {
    let entries = report[list].as_array().unwrap().iter();
    entries.map(|entry| entry[field].clone()).collect()
}

#[test]
#[ignore = "make test"]
fn requests_of_both_protocols_and_all_nodes_are_added_up() {
    let (mut cluster, redis) = start_cluster(3, &[]);
    let mut client = RedisConnection::to(&redis[2]);
    client.ask(&["INCR", "likes"]);
    let shown = report(&cluster.nodes[0], &[]);
    let facts = ["node", "protocol", "operation", "outcome", "key"];
    let facts = facts.map(|field| each(&shown, "slowest", field)).concat();
    assert_eq!(facts, ["n3", "redis", "change", "done", "redis/0/likes"]);

    (0..REQUESTS).for_each(|_| assert!(!client.ask(&["INCR", "likes"]).is_error()));
    (cluster.nodes.iter()).for_each(|node| read_often(node, "cart"));
    let shown = report(&cluster.nodes[0], &[]);
    assert_eq!(each(&shown, "keys", "key"), ["cart", "redis/0/likes"]);
    let (cart, likes) = (&shown["keys"][0], &shown["keys"][1]);
    assert!(cart["writes"] == 0 && likes["reads"] == 0, "{shown}");
    assert!((500..2200).contains(&cart["reads"].as_u64().unwrap()));
    let (_, ring, _) = cluster.nodes[0].command_line(&["ring", "cart"]);
    assert!(ring.contains(cart["hash"].as_str().unwrap()), "{ring}");
    assert_eq!(shown["silent"], json!([]));
    let slowest = shown["slowest"].as_array().unwrap();
    assert!(slowest.is_sorted_by_key(|slow| -slow["took_us"].as_i64().unwrap()));
    assert_eq!(slowest.len(), 10);

    cluster.nodes[2].kill();
    let shown = report(&cluster.nodes[0], &[]);
    assert_eq!(shown["silent"], json!(["n3"]));
    assert_eq!(each(&shown, "keys", "key"), ["cart"]);
    assert_eq!(each(&shown, "slowest", "protocol"), ["http"; 10]);
    assert_eq!(each(&shown, "slowest", "outcome"), ["not_found"; 10]);
    let (text, notices) = top(&cluster.nodes[0], &["-o", "table"]);
    assert!(text.ends_with("no answer from n3\n"), "{text}");
    assert_eq!(notices, "");
}

#[test]
#[ignore = "make test"]
fn keys_cannot_control_the_terminal() {
    let cluster = Cluster::start(1);
    let node = &cluster.nodes[0];
    let (text, _) = top(node, &["-o", "table"]);
    assert_eq!(text.matches(": none\n").count(), 2, "{text}");
    read_often(node, "a%1B%5B2J%0A%09%C2%9B%E2%80%AE");
    read_often(node, "%FF%1B");
    let (text, _) = top(node, &["-o", "table"]);
    for key in [r"a\u{1b}[2J\n\t\u{9b}\u{202e}", "%FF%1B"] {
        assert!(text.contains(&format!("  {key}\n")), "{text}");
    }
    let is_plain = |c: char| c.is_ascii_graphic() || c == ' ' || c == '\n';
    assert!(text.chars().all(is_plain), "{text:?}");
}

#[test]
#[ignore = "make test, busy"]
fn a_slow_request_names_its_key_and_the_node_that_it_waited_for_and_the_log_does_not() {
    let cluster = Cluster::start(3);
    let (first, client) = (&cluster.nodes[0], Client::new());
    let ring = client
        .get(&format!("http://{}/ring/foobar", first.admin))
        .json();
    let owner = |place: usize| {
        cluster
            .nodes
            .iter()
            .find(|it| ring["owners"][place] == it.name)
            .unwrap()
    };
    let (decider, last) = (owner(0), owner(2));
    assert_eq!(client.post(&decider.url("foobar"), &json!(1)).status, 201);
    last.signal(Signal::STOP);
    let failed = client.get(&decider.url("foobar?quorum=3"));
    last.signal(Signal::CONT);
    assert!(failed.status > 500, "{failed:?}");
    let mut slow = Value::Null;
    eventually(PATIENCE, "all have reported", || {
        let shown = report(first, &[]);
        let mut reads = shown["slowest"].as_array().unwrap().iter();
        slow = reads
            .find(|it| it["operation"] == "get")
            .cloned()
            .unwrap_or_default();
        !slow.is_null()
    });
    assert_eq!(
        [&slow["key"], &slow["waits"]["slowest_node"]],
        ["foobar", &last.name],
        "{slow}"
    );
    let part = |name: &str| slow["waits"][format!("{name}_us")].as_u64().unwrap();
    let sum: u64 = ["admission", "deciding_owner", "replicas"]
        .map(part)
        .iter()
        .sum();
    assert!(
        part("replicas") > 300_000 && sum.abs_diff(slow["took_us"].as_u64().unwrap()) < 50_000,
        "{slow}"
    );
    let (text, _) = top(first, &["-o", "table"]);
    assert!(
        text.contains(&format!(" ms, slowest {}", last.name)),
        "{text}"
    );
    assert!(
        cluster
            .nodes
            .iter()
            .all(|it| !it.log_text().contains("foobar"))
    );
}

#[test]
#[ignore = "make test"]
fn a_token_is_shown_only_the_keys_that_it_may_read() {
    let mut cluster = Cluster::prepare(1, &[]);
    let path = |name: &str| cluster.dir.path().join(name).display().to_string();
    let tokens = path("tokens");
    let token = |name: &str, grants: &[&str]| {
        let args = [&["token", "new", name, "--file", &tokens], grants].concat();
        let (code, out, err) = cluster.nodes[0].command_line(&args);
        assert_eq!(code, 0, "{err}");
        std::fs::write(path(name), out).unwrap();
        path(name)
    };
    let shop = token("shop", &["--status", "--read", "cart/"]);
    let writer = token("writer", &["--status", "--write", "cart/"]);
    let reader = token("reader", &["--read", "cart/"]);
    let node = &mut cluster.nodes[0];
    node.extra.extend(["--admin-token-file".to_owned(), tokens]);
    node.spawn();
    node.wait_ready(PATIENCE);

    // These are among the slowest requests, since there are no others yet.
    for head in [
        "GET /v1/?prefix=secret",
        "GET /v1/secret",
        "GET /v1/cart%2F1",
    ] {
        Connection::to(&node.client).call(head, "", "").unwrap();
    }
    let mut named = each(&report(node, &["--token-file", &shop]), "slowest", "key");
    named.sort_by_key(Value::is_null);
    assert_eq!(named, [json!("cart/1"), Value::Null, Value::Null]);

    read_often(node, "cart%2F1");
    read_often(node, "secret");
    for (token, is_shown) in [(&shop, true), (&writer, false)] {
        let shown = report(node, &["--token-file", token]);
        let keys = each(&shown, "keys", "key");
        assert_eq!((keys.len(), keys.contains(&json!("cart/1"))), (2, is_shown));
        assert!(!shown.to_string().contains("secret"), "{shown}");
    }
    let (_, notices) = top(node, &["--token-file", &writer, "-o", "table"]);
    let token = format!("cart/1 --token-file {shop}");
    let owners = obey(node, &notices, "quorate ring", &[("KEY", &token)]);
    let hashes = each(&report(node, &["--token-file", &writer]), "keys", "hash");
    assert!(
        hashes
            .iter()
            .any(|it| owners.contains(it.as_str().unwrap())),
        "{owners}"
    );
    for flags in [&["top"][..], &["top", "--token-file", &reader]] {
        let (code, out, _) = node.command_line(flags);
        assert_eq!((code, &out[..]), (5, ""));
    }
}
