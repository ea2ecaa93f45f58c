//! Large writes that queue up at one key.

use std::time::Duration;

use crate::support::connection::Connection;
use crate::support::{Cluster, Node, eventually};

#[test]
#[ignore = "make test-full, busy"]
fn many_clients_that_write_long_values_to_one_key_all_succeed() {
    let (cluster, value) = (Cluster::start(3), &"x".repeat(700_000));
    eventually(Duration::from_secs(30), "all know the time", || {
        let mut statuses = cluster.running().map(Node::status);
        statuses.all(|status| status.get("clock_correction_ms").unwrap().is_i64())
    });
    std::thread::scope(|scope| {
        for node in cluster.nodes.iter().cycle().take(24) {
            scope.spawn(move || {
                let mut node = Connection::to(&node.client);
                for _ in 0..4 {
                    let answer = node.call("PUT /kv/hot", "", value).unwrap();
                    assert_eq!(answer.status, 200, "{answer:?}");
                }
            });
        }
    });
}
