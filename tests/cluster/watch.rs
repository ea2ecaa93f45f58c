//! Waiting for a key and watching a prefix, on real nodes.

mod faults;
mod limits;

use std::thread;

use serde_json::{Value, json};

use crate::support::connection::Connection;
use crate::support::watch::{PATIENCE, Watch, begin, status, until_waiting};
use crate::support::{Client, Cluster, Node, eventually};

/// Writes a key, and tries again while the cluster cannot.
fn put(node: &Node, key: &str, value: &Value) {
    eventually(PATIENCE, &format!("{key} is written"), || {
        let answer = Client::new().try_put(&node.url(key), value, "latest");
        answer.is_some_and(|answer| answer.status == 200)
    });
}

fn delete(node: &Node, key: &str) {
    eventually(PATIENCE, &format!("{key} is deleted"), || {
        [200, 404].contains(&Client::new().delete(&node.url(key)).status)
    });
}

/// The values of each key, as a list shows them.
fn listed(node: &Node, prefix: &str) -> Option<Value> {
    let page = Client::new().get(&node.url(&format!("?values=true&prefix={prefix}")));
    let page = page.json();
    let entry = |one: &Value| {
        (
            one["key"].as_str().unwrap().to_owned(),
            one["value"].clone(),
        )
    };
    Some(page["keys"].as_array()?.iter().map(entry).collect())
}

#[test]
fn a_watch_shows_the_keys_of_its_prefix_and_then_every_kind_of_change() {
    let cluster = Cluster::start(3);
    let (writer, node) = (&cluster.nodes[0], &cluster.nodes[2]);
    put(writer, "c.old", &json!(1));
    let mut watch = Watch::open(&node.client, "prefix=c.", "");
    let mut console = Watch::open(&node.admin, "prefix=c.&values=false", "");
    watch.until(&json!({"c.old": [1]}));
    put(writer, "c", &json!("outside"));
    let (json, mut raw) = (
        "content-type: application/json\r\n",
        Connection::to(&writer.client),
    );
    let lines = raw.call("PUT /kv/c.%FF", json, "{\r\n\"a\":\n\n\"b\\n\"}\n");
    assert_eq!(lines.unwrap().status, 200);
    eventually(PATIENCE, "the cluster takes changes", || {
        Client::new()
            .patch(&writer.url("c.set"), &json!({"insert": ["x"]}))
            .status
            == 200
    });
    delete(writer, "c.old");
    watch.until(&json!({"c.set": [["x"]], r#"{"encoded":"c.%FF"}"#: [{"a": "b\n"}]}));
    assert_eq!(watch.entries["c.set"]["type"], "set");
    let clock = watch.entries["c.set"]["clock"].as_str().unwrap();
    let replaced = Client::new().put(&writer.url("c.set"), &json!(2), clock);
    assert_eq!(replaced.json()["siblings"], 1, "{replaced:?}");
    console.until_it("plain value", |it| {
        let entry = json!({"key": "c.set", "siblings": 1, "bytes": 1});
        it.entries.get("c.set") == Some(&entry)
    });
    assert!(!watch.named.contains(&"c".to_owned()), "{:?}", watch.named);
}

/// With its first owner dead, a value is not removed for five minutes. Only its time has come.
#[test]
#[ignore = "make test"]
fn an_expiry_reaches_watchers_without_a_commit() {
    let mut cluster = Cluster::start(3);
    let home = Client::new().get(&format!("http://{}/ring/lease", cluster.nodes[0].admin));
    let first = home.json()["owners"][0].clone();
    let first = cluster.nodes.iter().position(|n| first == n.name).unwrap();
    let node = &cluster.nodes[(first + 1) % 3];
    put(node, "lease?ttl=5", &json!(1));
    let tag = Client::new()
        .get(&node.url("lease"))
        .header("etag")
        .to_owned();
    let mut watch = Watch::open(&node.client, "prefix=lease", "");
    let known = format!("if-none-match: {tag}\r\n");
    let mut waiting = begin(&node.client, "/v1/lease?wait=300", &known);
    cluster.nodes[first].kill();
    watch.until(&json!({}));
    assert_eq!(status(&mut waiting), 404);
}

#[test]
#[ignore = "make test"]
fn a_wait_ends_when_the_key_differs_or_the_time_is_over() {
    let cluster = Cluster::start(3);
    let (writer, node) = (&cluster.nodes[0], &cluster.nodes[1]);
    let ask = |target: &str, lines: &str| status(&mut begin(&node.client, target, lines));
    let after = |target: &str, lines: &str, change: &dyn Fn()| {
        until_waiting(&node.admin, 0);
        let mut waiting = begin(&node.client, target, lines);
        until_waiting(&node.admin, 1);
        change();
        status(&mut waiting)
    };
    let known = || {
        let answer = Client::new().get(&node.url("k?quorum=3"));
        format!("if-none-match: {}\r\n", answer.header("etag"))
    };
    assert_eq!(ask("/v1/k?wait=1", ""), 404);
    assert_eq!(
        after("/v1/k?wait=300", "", &|| put(writer, "k", &json!(1))),
        200
    );
    assert_eq!(ask("/v1/k?wait=300", ""), 200);
    let first = known();
    assert_eq!(ask("/kv/k?wait=0", &first), 304);
    let mut unchanged = begin(&node.client, "/kv/k?wait=2", &first);
    put(writer, "k2", &json!(1));
    assert_eq!(status(&mut unchanged), 304);
    assert_eq!(
        after("/kv/k?wait=300", &first, &|| put(writer, "k", &json!(2))),
        200
    );
    assert_eq!(ask("/v1/k?wait=300", &first), 200);
    assert_eq!(
        after("/v1/k?wait=300", &known(), &|| delete(writer, "k")),
        404
    );
    assert_eq!(ask("/v1/k?wait=300", &first), 404);
    for query in [
        "k?wait=301",
        "k?wait=-1",
        "k?wait=1.5",
        "k?wait=30s",
        "k?wait",
        "?watch=yes",
        "?watch=true&limit=1",
        "?after=a&watch=true",
        "?watch=true&delimiter=/",
    ] {
        let refusal = Client::new().get(&node.url(query)).json();
        assert_eq!(refusal["code"], "parameter_invalid", "{query}");
    }
    let write = Client::new().put(&node.url("k?wait=1"), &json!(1), "latest");
    assert_eq!(write.json()["code"], "parameter_unknown");
}

#[test]
#[ignore = "make test"]
fn watchers_that_begin_during_writes_and_deletes_end_with_what_a_list_shows() {
    let cluster = Cluster::start(3);
    let watches = thread::scope(|scope| {
        for (number, node) in cluster.nodes.iter().enumerate() {
            scope.spawn(move || {
                for turn in number..60 {
                    let key = format!("race{}", turn % 7);
                    match turn % 4 {
                        0 => delete(node, &key),
                        _ => put(node, &key, &json!([number, turn])),
                    }
                }
            });
        }
        let open = |node: &Node| Watch::open(&node.client, "prefix=race", "");
        cluster.nodes.iter().map(open).collect::<Vec<_>>()
    });
    for (mut watch, node) in watches.into_iter().zip(&cluster.nodes) {
        watch.until_it("copy of the list", |it| {
            Some(it.values()) == listed(node, "race")
        });
    }
}
