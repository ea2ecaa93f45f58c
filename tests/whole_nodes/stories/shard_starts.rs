//! Starts of nodes, and a disk that fills under a shard.

use std::time::Duration;

use quorate::client::redis::RedisClient;
use tokio::time::sleep;

use super::{RedisTalk, start, talk};
use crate::network::network;
use crate::seeds::for_seeds;

#[test]
fn p13_a_checkpoint_that_a_full_disk_interrupts_is_repeated() {
    for_seeds(1..=1, |world| async move {
        let mut cluster = start(&world, 1, "").await;
        assert_eq!(talk(&cluster.all_nodes()[0], "SET a 1").await, "+OK|");
        world.hosts.of("n1").disk.state().left = Some(0);
        sleep(Duration::from_secs(40)).await;
        cluster.check().unwrap();
        world.hosts.of("n1").disk.state().left = None;
        sleep(Duration::from_secs(5)).await;
        cluster.kill(0).unwrap();
        cluster.resume(0).await.unwrap();
        assert_eq!(talk(&cluster.all_nodes()[0], "GET a").await, "$1|1|");
    });
}

/// A balancer may not have noticed a quick restart.
#[test]
fn a_node_runs_a_loaded_script_as_soon_as_it_listens_again() {
    for_seeds(1..=1, |world| async move {
        let mut cluster = start(&world, 3, "").await;
        let node = &cluster.all_nodes()[0];
        let (mut loader, address) = (RedisTalk::to(node).await, node.redis().unwrap());
        let hash = loader.strings(r#"SCRIPT LOAD "return 7""#).await;
        network(|it| it.delay = Duration::from_millis(50));
        cluster.kill(0).unwrap();
        cluster.start_node(0).unwrap();
        let mut client = loop {
            match RedisClient::connect(&address, None).await {
                Ok(client) => break RedisTalk(client),
                Err(_) => sleep(Duration::from_millis(2)).await,
            }
        };
        assert_eq!(client.say(&format!("EVALSHA {} 0", hash[0])).await, ":7|");
    });
}
