//! `quorate health --safe-to-stop`, the check before a planned stop (P19).

use std::time::Duration;

use rustix::process::Signal;
use serde_json::json;

use crate::support::{Client, Cluster, Node, eventually};

const SOON: Duration = Duration::from_secs(40);

/// Runs `quorate health --safe-to-stop`, and returns its exit code and all its output.
fn safe_to_stop(node: &Node, more: &[&str]) -> (i32, String) {
    let words = [
        &["health", "--safe-to-stop", "--client", &node.client],
        more,
    ]
    .concat();
    let (code, out, err) = node.command_line(&words);
    (code, out + &err)
}

#[test]
#[ignore = "make test"]
fn a_node_is_not_safe_to_stop_while_another_is_away_or_behind() {
    let (mut cluster, client) = (Cluster::start(3), Client::new());
    let waited = safe_to_stop(&cluster.nodes[0], &["--wait=90"]);
    assert!(
        waited.0 == 0 && waited.1.starts_with("safe to stop\n"),
        "{waited:?}"
    );

    assert!(cluster.nodes[2].stop().success());
    let (code, said) = safe_to_stop(&cluster.nodes[0], &[]);
    let why = "not safe to stop: n3 is away; without n1, 256 partitions would lack a quorum";
    assert!(code == 1 && said.contains(why), "{code}: {said}");
    let (code, said) = safe_to_stop(&cluster.nodes[0], &["--wait=0.6"]);
    assert!(code == 1 && said.starts_with("waiting: "), "{code}: {said}");

    let keys = || (0..200).map(|n| format!("missed-{n}"));
    for key in keys() {
        assert_eq!(
            client.post(&cluster.nodes[0].url(&key), &json!(1)).status,
            201
        );
    }
    cluster.nodes[2].spawn();
    assert_eq!(safe_to_stop(&cluster.nodes[0], &["--wait=90"]).0, 0);
    let status = cluster.nodes[2].status();
    assert_eq!(status["keys"], keys().count(), "{status}");
}

#[test]
#[ignore = "make test"]
fn a_node_is_not_safe_to_stop_while_another_drains() {
    let cluster = Cluster::start_with(3, &["--drain-delay", "120"]);
    cluster.nodes[1].signal(Signal::TERM);
    eventually(SOON, "n2 drains", || !cluster.nodes[1].is_ready());
    eventually(SOON, "n1 names it", || {
        let (code, said) = safe_to_stop(&cluster.nodes[0], &[]);
        assert_eq!(code, 1, "{said}");
        said.contains("n2 is stopping")
    });
}

#[test]
#[ignore = "make test"]
fn a_wait_for_a_safe_stop_ends_at_once_if_the_cluster_is_too_small() {
    let cluster = Cluster::start(2);
    let (code, said) = safe_to_stop(&cluster.nodes[0], &["--wait"]);
    assert!(code == 1 && said.contains("would lack a quorum"), "{said}");
}
