//! Starts of nodes with a shard, also with a setting that does not fit their data or their cluster, and a disk that fills under a shard.

use std::fs;
use std::rc::Rc;
use std::time::Duration;

use quorate::client::redis::RedisClient;
use quorate_lab::harness::node::Wiring;
use quorate_lab::harness::simulator::Simulator;
use quorate_lab::harness::{Cluster, SIMULATED_LOG};
use tokio::time::sleep;

use super::shard::lines_with;
use super::upgrade::until_upgraded;
use super::{RedisTalk, start, status, talk, within};
use crate::network::network;
use crate::seeds::for_seeds;
use crate::world::World;

pub(super) const WITH_SHARD: &[&str] = &["--redis-shard"];

pub(super) fn restart(cluster: &mut Cluster, node: usize, flags: &[&str]) {
    cluster.kill(node).unwrap();
    cluster.start_node_with(node, flags, &[]).unwrap();
}

/// Requires that the node has ended, with a line of its log that has this text.
pub(super) async fn is_refused(world: &World, node: &str, text: &str) {
    within(5, "the start is refused", async || !world.runs(node)).await;
    let log = fs::read_to_string(world.dir.join(SIMULATED_LOG)).unwrap();
    let line = log.lines().rfind(|it| it.contains("the node is exiting"));
    assert!(line.is_some_and(|it| it.contains(text)), "{line:?}");
}

#[test]
fn a_node_does_not_start_with_a_setting_that_would_hide_its_redis_keys() {
    for_seeds(1..=1, |world| async move {
        let mut cluster = start(&world, 1, "").await;
        restart(&mut cluster, 0, WITH_SHARD);
        cluster.ready().await.unwrap();
        until_upgraded(&cluster).await;
        assert_eq!(talk(&cluster.all_nodes()[0], "SET c 1").await, "+OK|");
        restart(&mut cluster, 0, &[]);
        is_refused(&world, "n1", "start it with --redis-shard").await;
        restart(&mut cluster, 0, WITH_SHARD);
        cluster.ready().await.unwrap();
        assert_eq!(talk(&cluster.all_nodes()[0], "GET c").await, "$1|1|");
    });
}

#[test]
fn a_node_without_the_setting_cannot_join_a_cluster_with_a_shard_and_says_why() {
    for_seeds(1..=1, |world| async move {
        let simulator: Rc<dyn Simulator> = world.clone();
        let starting = Cluster::start((1, 1), Wiring::Direct, &world.dir, &[], Some(&simulator));
        let mut cluster = starting.await.unwrap();
        restart(&mut cluster, 0, WITH_SHARD);
        cluster.ready().await.unwrap();
        until_upgraded(&cluster).await;
        cluster.start_node(1).unwrap();
        sleep(Duration::from_secs(2)).await;
        assert_eq!(status(&cluster.all_nodes()[1]).await["state"], "NEW");
        assert_ne!(
            lines_with(&world, "this release and --redis-shard").len(),
            0
        );
    });
}

#[test]
fn p13_a_checkpoint_that_a_full_disk_interrupts_is_repeated() {
    for_seeds(1..=1, |world| async move {
        let mut cluster = start(&world, 1, "--redis-shard").await;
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
        let mut cluster = start(&world, 3, "--redis-shard").await;
        let node = &cluster.all_nodes()[0];
        let (mut loader, address) = (RedisTalk::to(node).await, node.redis().unwrap());
        let hash = loader.strings(r#"SCRIPT LOAD "return 7""#).await;
        network(|it| it.delay = Duration::from_millis(50));
        restart(&mut cluster, 0, &[]);
        let mut client = loop {
            match RedisClient::connect(&address, None).await {
                Ok(client) => break RedisTalk(client),
                Err(_) => sleep(Duration::from_millis(2)).await,
            }
        };
        assert_eq!(client.say(&format!("EVALSHA {} 0", hash[0])).await, ":7|");
    });
}
