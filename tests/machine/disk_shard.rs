//! A shard on small disks refuses writes in time, and its queues can then be drained.

use std::time::Duration;

use super::disk_full::{Disk, noise};
use crate::support::redis::RedisConnection;
use crate::support::{Cluster, eventually, free_address};

const PATIENCE: Duration = Duration::from_mins(2);

/// With this memory, one checkpoint could be larger than the free space. Each node in turn has the smallest disk, so that
/// a follower has it too.
#[test]
#[ignore = "make test-full, busy"]
fn p22_a_queue_that_has_filled_a_real_disk_can_be_drained_and_its_space_returns() {
    for (smallest, job_bytes) in [(0, 20_000), (1, 200), (2, 20_000)] {
        let disks = [0, 1, 2].map(|it| Disk::new(if it == smallest { "250m" } else { "900m" }));
        let mut cluster = Cluster::prepare(3, &["--memory", "4GiB"]);
        let address = free_address();
        (cluster.nodes[0].extra).extend(["--redis".to_owned(), address.clone()]);
        for (node, disk) in cluster.nodes.iter_mut().zip(&disks) {
            node.data = disk.data();
            node.spawn();
        }
        cluster.wait_ready();
        let mut client = RedisConnection::to(&address);
        let at_once = 400_000 / job_bytes;
        let jobs = (0..at_once).map(|seed| noise(seed, job_bytes));
        let push = Vec::from_iter(["RPUSH", "q"].map(String::from).into_iter().chain(jobs));
        let mut pushed = 0;
        let refusal = loop {
            let reply = client.ask(&push);
            let Some(length) = reply.integer() else {
                break reply.text();
            };
            pushed = usize::try_from(length).unwrap();
        };
        assert!(refusal.starts_with("-OOM"), "{refusal}");
        assert!(pushed * job_bytes > 30 << 20, "only {pushed} jobs fit");
        for _ in 0..pushed / at_once {
            let popped = client.ask(&["LPOP", "q", &at_once.to_string()]);
            assert_eq!(popped.items.len(), at_once, "{}", popped.text());
        }
        assert_eq!(client.ask(&["LLEN", "q"]).integer(), Some(0));
        eventually(PATIENCE, "half as many jobs fit again", || {
            client.ask(&push).integer() > i64::try_from(pushed / 2).ok()
        });
    }
}
