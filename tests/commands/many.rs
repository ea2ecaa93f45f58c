//! `quorate get` and `quorate delete` on several keys and on a prefix.

use serde_json::{Value, json};

use super::fake_node::{answering, response};
use crate::support::{Client, Cluster, Node};

/// Runs a command on keys, with these words. Returns its exit code, stdout and stderr.
pub(crate) fn quorate(node: &Node, words: &[&str]) -> (i32, String, String) {
    node.command_line(&[words, &["--endpoints", &node.client]].concat())
}

#[test]
#[ignore = "make test"]
fn several_keys_are_read_and_deleted_each_with_its_outcome() {
    let cluster = Cluster::start(1);
    let (node, client) = (&cluster.nodes[0], Client::new());
    for (key, value) in [("a", json!(1)), ("b%09", json!("x")), ("b%09", json!("y"))] {
        assert_eq!(client.put(&node.url(key), &value, "none").status, 200);
    }
    let (code, out, said) = quorate(node, &["get", "a", "absent", "b\t"]);
    assert_eq!((code, &*out), (3, "a\t1\nb\\t\t\"x\"\nb\\t\t\"y\"\n"));
    assert!(
        said.starts_with("absent: ") && said.contains("1 of 3 keys"),
        "{said}"
    );
    let (code, out, _) = quorate(node, &["get", "absent", "b\t", "a", "--one"]);
    assert_eq!((code, &*out), (6, "a\t1\n"));
    let (_, out, _) = quorate(node, &["get", "a", "absent", "-o", "json"]);
    let status = |line| serde_json::from_str::<Value>(line).unwrap()["status"].clone();
    assert_eq!(out.lines().map(status).collect::<Vec<_>>(), [200, 404]);

    assert_eq!(quorate(node, &["delete", "a", "b\t", "--clock", "c"]).0, 2);
    let (code, _, said) = quorate(node, &["delete", "a", "a", "absent", "b\t"]);
    assert!(code == 3 && said.contains("2 keys deleted"), "{said}");
    assert_eq!(quorate(node, &["keys"]).1, "");
}

#[test]
#[ignore = "make test"]
fn a_prefix_is_deleted_only_with_consent() {
    let cluster = Cluster::start(1);
    let node = &cluster.nodes[0];
    let keys = (0..450).map(|n| json!(format!("old/{n:03}")));
    let keys = keys.chain([json!({"encoded": "old/%FF"}), json!("old"), json!("other")]);
    let lines: Vec<String> = keys
        .map(|key| json!({"key": key, "value": [1]}).to_string())
        .collect();
    let file = cluster.dir.path().join("lines");
    std::fs::write(&file, lines.join("\n")).unwrap();
    assert_eq!(quorate(node, &["import", file.to_str().unwrap()]).0, 0);
    let rows: [(&[&str], i32, &str, &str); 7] = [
        (
            &["--prefix", "old/"],
            2,
            "451 keys with the prefix \"old/\", from old/000",
            "453",
        ),
        (&["--all"], 2, "add --yes", "453"),
        (&["--prefix", "", "--yes"], 2, "use --all", "453"),
        (
            &["--prefix", "old/", "other", "--yes"],
            2,
            "cannot be used with",
            "453",
        ),
        (&["--prefix", "none/"], 0, "0 keys", "453"),
        (&["--prefix", "old/", "--yes"], 0, "451 keys deleted", "2"),
        (&["--all", "-y"], 0, "2 keys deleted", "0"),
    ];
    for (flags, want, text, left) in rows {
        let (code, _, said) = quorate(node, &[&["delete"], flags].concat());
        assert!(
            code == want && said.contains(text),
            "{flags:?}: {code} {said}"
        );
        assert_eq!(quorate(node, &["keys", "--count"]).1.trim(), left);
    }
}

#[test]
#[ignore = "make test"]
fn a_short_answer_is_an_error() {
    let cluster = Cluster::prepare(1, &[]);
    let address = answering(response(200, r#"{"results":[]}"#));
    for verb in ["get", "delete"] {
        let (code, _, said) =
            cluster.nodes[0].command_line(&[verb, "a", "b", "--endpoints", &address]);
        assert!(
            code != 0 && said.contains("one result for each key"),
            "{said}"
        );
    }
}
