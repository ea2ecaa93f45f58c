//! A shard whose nodes also answer as Sentinels.

use std::mem::replace;
use std::time::Duration;

use quorate_lab::harness::Cluster;
use tokio::time::sleep;

use super::shard::lines_with;
use super::{RedisTalk, start, talk};
use crate::seeds::for_seeds;
use crate::world::World;

const FLAGS: &str = "--sentinel-name m";
const SETTLING: Duration = Duration::from_secs(5);

/// The master that a node names, and the node that has last begun to lead.
async fn master_and_leader(world: &World, cluster: &Cluster, asked: usize) -> (usize, usize) {
    sleep(SETTLING).await;
    let nodes = cluster.all_nodes();
    let mut sentinel = RedisTalk::to(&nodes[asked]).await;
    let named = sentinel.strings("SENTINEL get-master-addr-by-name m").await;
    let master = (nodes.iter()).position(|it| it.redis() == Some(named.join(":")));
    let leaders = lines_with(world, "this node leads the shard");
    (master.unwrap(), leaders.last().unwrap().1)
}

#[test]
fn each_new_master_of_sentinel_clients_gets_the_lead() {
    for_seeds(1..=1, |world| async move {
        let mut cluster = start(&world, 3, FLAGS).await;
        for _ in 0..6 {
            let (master, leader) = master_and_leader(&world, &cluster, 0).await;
            assert_eq!(leader, master);
            cluster.kill(master).unwrap();
            sleep(SETTLING).await;
            cluster.resume(master).await.unwrap();
        }
    });
}

#[test]
fn a_master_that_keeps_losing_the_lead_does_not_keep_getting_it() {
    for_seeds(1..=1, |world| async move {
        let cluster = start(&world, 3, FLAGS).await;
        let (master, _) = master_and_leader(&world, &cluster, 0).await;
        let other = (master + 1) % 3;
        let name = &cluster.all_nodes()[master].name;
        let set_sync_time = |time| replace(&mut world.hosts.of(name).disk.state().sync_time, time);
        for _ in 0..3 {
            let usual = set_sync_time(Duration::from_secs(3));
            assert_eq!(talk(&cluster.all_nodes()[other], "SET a 1").await, "+OK|");
            sleep(Duration::from_secs(2)).await;
            set_sync_time(usual);
            sleep(SETTLING).await;
        }
        let (named, leader) = master_and_leader(&world, &cluster, other).await;
        assert!(named == master && leader != master, "{named} {leader}");
    });
}
