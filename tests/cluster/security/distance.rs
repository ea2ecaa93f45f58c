//! Nodes that speak TLS over a long distance.

use serde_json::json;

use super::{OLD, SOON, prepared};
use crate::support::distance::far_from;
use crate::support::{Client, eventually};

#[test]
#[ignore = "make test"]
fn distant_nodes_found_a_cluster_and_a_restarted_one_serves_again() {
    let mut cluster = prepared(2, OLD);
    let peers = cluster.nodes.iter().map(|node| node.peer.clone());
    let seeds: Vec<String> = peers.map(far_from).collect();
    for (node, own) in cluster.nodes.iter_mut().zip(&seeds) {
        node.seeds.clone_from(&seeds);
        node.extra
            .extend(["--advertise-peer".to_owned(), own.clone()]);
    }
    cluster.spawn_all();
    cluster.wait_ready();
    let node = &mut cluster.nodes[0];
    node.kill();
    node.spawn();
    node.wait_ready(SOON);
    eventually(SOON, "the other node is preferred", || {
        node.status()["members"][1]["preferred"] == true
    });
    let created = Client::new().post(&node.url("k?mode=strict"), &json!(1));
    assert_eq!(created.status, 201, "{created:?}");
}
