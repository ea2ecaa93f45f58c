//! The feature level beside the real program of a release before 0.7.0.

use std::path::Path;

use serde_json::json;

use crate::support::keys::{are_there, store};
use crate::support::membership::TIME;
use crate::support::tools::{release, this_build};
use crate::support::{Client, Cluster, Node, eventually};

/// Stops the node if it runs, and starts this program on its data directory.
fn start_as(node: &mut Node, program: &Path) {
    if node.runs() {
        assert!(node.stop().success());
    }
    program.clone_into(&mut node.program);
    node.spawn();
}

fn is_marked(node: &Node) -> bool {
    let format = std::fs::read_to_string(node.data.join("format")).unwrap();
    format.ends_with("format 7\n")
}

fn comes_to(node: &Node, level: &str, held_back_by: &[&str]) {
    let expected = json!({"name": level, "held_back_by": held_back_by});
    let what = format!("{} shows {expected}", node.name);
    eventually(TIME, &what, || node.status()["level"] == expected);
}

fn has_metric(node: &Node, line: &str) -> bool {
    let page = Client::new().get(&format!("http://{}/metrics", node.admin));
    page.body.lines().any(|shown| shown == line)
}

fn comes_to_log(node: &Node, text: &str) {
    let what = format!("{} logs {text:?}", node.name);
    eventually(TIME, &what, || node.log_text().contains(text));
}

/// Both sides name the ways up, the old release opens the data again, and the second way works.
#[test]
#[ignore = "make test-full, busy"]
fn a_node_before_0_7_is_refused_until_all_nodes_are_stopped_and_upgraded() {
    const WAYS_UP: &str = "to 0.7.0 first, one at a time, or stop all nodes";
    let (old, mut cluster) = (release("0.6.0"), Cluster::prepare(3, &[]));
    for node in &mut cluster.nodes {
        start_as(node, &old);
    }
    for node in &cluster.nodes {
        node.wait_ready(TIME);
    }
    cluster.wait_in_contact();
    let told = store(&cluster, 30);

    start_as(&mut cluster.nodes[0], &this_build());
    let upgraded = &cluster.nodes[0];
    comes_to_log(&cluster.nodes[1], WAYS_UP);
    eventually(TIME, "the status of n1 names the ways up", || {
        upgraded.command_line(&["status"]).1.contains(WAYS_UP)
    });
    comes_to(upgraded, "handover", &["n2", "n3"]);
    assert!(has_metric(upgraded, "quorate_ring_level 4"));
    assert!(has_metric(
        upgraded,
        r#"quorate_ring_level_held_back{peer="n3"} 1"#
    ));
    assert_eq!(
        Client::new()
            .patch(&upgraded.url("visits"), &json!({"add": 1}))
            .status,
        503
    );
    assert!(!is_marked(upgraded));

    start_as(&mut cluster.nodes[0], &old);
    cluster.nodes[0].wait_ready(TIME);
    cluster.wait_in_contact();
    are_there(&cluster, &told);

    for node in &mut cluster.nodes {
        assert!(node.stop().success());
        node.program = this_build();
    }
    cluster.spawn_all();
    cluster.wait_ready();
    for node in &cluster.nodes {
        comes_to(node, "shard", &[]);
        assert!(is_marked(node));
    }
    are_there(&cluster, &told);
}

#[test]
#[ignore = "make test"]
fn a_new_cluster_begins_at_the_level_and_takes_writes_once_it_is_ready() {
    let mut cluster = Cluster::prepare(2, &[]);
    cluster.spawn_all();
    for node in &cluster.nodes {
        node.wait_ready(TIME);
    }
    for node in &cluster.nodes {
        let added = Client::new().patch(&node.url(&node.name), &json!({"add": 1}));
        assert_eq!(added.status, 200, "{added:?}");
        let status = node.status();
        assert_eq!(status["level"]["name"], "shard");
        assert_eq!(status["ring"]["epoch"], 1);
        assert!(is_marked(node));
    }
}
