//! Starts of nodes with a shard, also with a setting that does not fit their data or their cluster, and a disk that fills under a shard.

use std::fs;
use std::rc::Rc;
use std::time::Duration;

use quorate::client::redis::RedisClient;
use quorate_lab::harness::simulator::Simulator;
use quorate_lab::harness::{Cluster, SIMULATED_LOG};
use tokio::time::sleep;

use super::{RedisTalk, start, status, talk, within};
use crate::network::network;
use crate::seeds::for_seeds;
use crate::world::World;

const WITH_SHARD: &[&str] = &["--redis-shard"];

fn restart(cluster: &mut Cluster, node: usize, flags: &[&str]) {
    cluster.kill(node).unwrap();
    cluster.start_node_with(node, flags, &[]).unwrap();
}

/// Requires that the node has ended, with a line of its log that has this text.
async fn is_refused(world: &World, node: &str, text: &str) {
    within(5, "the start is refused", async || !world.runs(node)).await;
    let log = fs::read_to_string(world.dir.join(SIMULATED_LOG)).unwrap();
    let line = log.lines().rfind(|it| it.contains("the node is exiting"));
    assert!(line.is_some_and(|it| it.contains(text)), "{line:?}");
}

#[test]
fn a_node_does_not_start_with_a_setting_that_would_hide_its_redis_keys() {
    for_seeds(1..=1, |world| async move {
        let mut cluster = start(&world, 1, "").await;
        let writes = talk(&cluster.all_nodes()[0], "SELECT 12|SADD a 1|SET b 1").await;
        assert_eq!(writes, "+OK|:1|+OK|");
        restart(&mut cluster, 0, WITH_SHARD);
        is_refused(&world, "n1", "under redis/12/").await;
        cluster.resume(0).await.unwrap();
        let removals = "SELECT 12|SREM a 1|DEL b|EVAL \"return 1\" 0";
        let removed = talk(&cluster.all_nodes()[0], removals).await;
        assert_eq!(removed, "+OK|:1|:1|:1|");
        restart(&mut cluster, 0, WITH_SHARD);
        cluster.ready().await.unwrap();
        assert_eq!(talk(&cluster.all_nodes()[0], "SET c 1").await, "+OK|");
        restart(&mut cluster, 0, &[]);
        is_refused(&world, "n1", "start it with --redis-shard").await;
        restart(&mut cluster, 0, WITH_SHARD);
        cluster.ready().await.unwrap();
        assert_eq!(talk(&cluster.all_nodes()[0], "GET c").await, "$1|1|");
    });
}

/// If the last member could write to the ring, the others would keep a key that the shard hides later.
async fn members_disagree(world: Rc<World>) {
    let mut cluster = start(&world, 3, "").await;
    (0..2).for_each(|node| restart(&mut cluster, node, WITH_SHARD));
    sleep(Duration::from_secs(2)).await;
    let refused = talk(&cluster.all_nodes()[2], "GET a").await;
    assert!(refused.starts_with('-'), "{refused}");
    for node in cluster.all_nodes() {
        let shows_cause = async || status(node).await.to_string().contains("--redis-shard");
        within(30, "the status names the cause", shows_cause).await;
    }
    restart(&mut cluster, 2, WITH_SHARD);
    cluster.ready().await.unwrap();
    assert_eq!(talk(&cluster.all_nodes()[2], "SET a 1").await, "+OK|");
}

#[test]
fn members_that_disagree_on_the_shard_refuse_each_other_and_say_why() {
    for_seeds(1..=1, members_disagree);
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
