//! A node kills itself at a step of a write only if its command line asks for that.

use std::os::unix::process::ExitStatusExt;
use std::time::Duration;

use serde_json::json;

use crate::support::Cluster;
use crate::support::http::Client;

/// A crash point strikes at the 21st write.
const WRITES: usize = 30;

/// Starts the nodes, and counts the writes that they acknowledge.
fn acknowledged(cluster: &mut Cluster) -> usize {
    cluster.spawn_all();
    cluster.wait_ready();
    let client = Client::new();
    let posts = cluster.nodes.iter().flat_map(|node| {
        let urls = (0..WRITES).map(|n| node.url(&format!("k{n}")));
        urls.map(|url| client.try_post(&url, &json!({"value": 1})))
    });
    let answers = posts.flatten();
    answers.filter(|answer| answer.status == 201).count()
}

#[test]
#[ignore = "make test"]
fn no_environment_variable_makes_a_node_crash() {
    let mut cluster = Cluster::prepare(1, &[]);
    let env = "env CRASH_POINT_OF_QUORATE=decided QUORATE_CRASH_AT=decided";
    cluster.nodes[0].before = env.split(' ').map(str::to_owned).collect();
    assert_eq!(acknowledged(&mut cluster), WRITES);
}

#[test]
#[ignore = "make test"]
fn the_flag_of_verify_makes_a_node_crash() {
    let mut cluster = Cluster::prepare(1, &["--crash-at", "decided"]);
    assert!(acknowledged(&mut cluster) < WRITES);
    let status = cluster.nodes[0].wait_exit(Duration::from_mins(1));
    assert_eq!(status.signal(), Some(9));
}
