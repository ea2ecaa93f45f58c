//! Planned steps under load (P19), and faults in the middle of them.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_lab::harness::Cluster;
use quorate_lab::harness::simulator::Simulator;
use quorate_lab::harness::treatment::Treatment;
use rustix::process::Signal;
use tokio::time::sleep;

use super::{RedisTalk, first_owner, mark, set_rule, start, within};
use crate::network::network;
use crate::scheduler::up_to;
use crate::seeds::for_seeds;
use crate::workloads::{StageConditions, transactions};
use crate::world::World;

/// Four nodes whose messages often overtake each other.
async fn start_with_jitter(world: &Rc<World>) -> Cluster {
    network(|it| it.jitter = Duration::from_millis(15));
    start(world, 4, "--tombstone-grace 2").await
}

/// Takes the steps while the clients of the workload for transactions work with short pauses, and then judges the run.
async fn under_transactions(
    world: &Rc<World>,
    is_planned: bool,
    steps: impl AsyncFnOnce(&mut Cluster),
) {
    let mut cluster = start_with_jitter(world).await;
    world.workloads.replace(vec![transactions::WORKLOAD]);
    world.conditions.set(StageConditions {
        is_planned,
        pause_factor: 1,
    });
    world.clients_begin(cluster.endpoints());
    steps(&mut cluster).await;
    world.clients_end();
    let endpoints = cluster.endpoints().borrow().clone();
    world.conclude(endpoints).await;
    assert_eq!(world.complaints.take(), [""; 0]);
}

#[test]
fn p19_ids_and_transactions_keep_one_order_through_planned_steps() {
    for_seeds(1..=2, |world| async move {
        let steps = async |cluster: &mut Cluster| {
            for node in 0..4 {
                for how in ["down", "up"].repeat(3) {
                    mark(cluster, &format!("n{}", node + 1), how).await;
                    sleep(up_to(Duration::from_millis(300))).await;
                }
                assert!(cluster.stop(node).await.unwrap());
                cluster.resume(node).await.unwrap();
                sleep(Duration::from_secs(1)).await;
            }
        };
        under_transactions(&world, true, steps).await;
    });
}

/// All clients use one ordinary key, and every step changes its first owner. Two of them may get the same sum.
#[test]
fn p19_no_addition_fails_or_is_lost_while_its_owner_is_marked_and_restarted() {
    for_seeds(1..=2, |world| async move {
        let mut cluster = start_with_jitter(&world).await;
        set_rule(&cluster, "redis/0/", false).await;
        let owner = first_owner(&cluster, "id").await;
        let name = cluster.all_nodes()[owner].name.clone();
        // A write that this owner has decided reaches the others late.
        world.hosts.of(&name).disk.state().sync_time = Duration::from_millis(20);
        let others = cluster.member_nodes().filter(|it| it.name != name);
        let clients = join_all(others.flat_map(|it| [it; 4]).map(RedisTalk::to)).await;
        let is_over = Cell::new(false);
        let add = async |mut client: RedisTalk| {
            let mut count = 0;
            while !is_over.get() {
                client.number("INCR id").await;
                count += 1;
            }
            count
        };
        let steps = async {
            for _ in 0..4 {
                for how in ["down", "up"].repeat(3) {
                    mark(&cluster, &name, how).await;
                    sleep(up_to(Duration::from_millis(200))).await;
                }
                assert!(cluster.stop(owner).await.unwrap());
                cluster.resume(owner).await.unwrap();
            }
            is_over.set(true);
        };
        let (counts, ()) = tokio::join!(join_all(clients.into_iter().map(add)), steps);
        let count: i64 = counts.iter().sum();
        assert!(count > 400, "{count}");
        for node in cluster.all_nodes() {
            let mut client = RedisTalk::to(node).await;
            within(10, "each addition counts once", async || {
                client.number("GET id").await == count
            })
            .await;
        }
    });
}

#[test]
fn p21_a_stop_that_breaks_off_loses_nothing() {
    for_seeds(1..=2, |world| async move {
        let steps = async |cluster: &mut Cluster| {
            for node in (0..4).cycle().take(8) {
                cluster.process(node).signal(Signal::TERM).unwrap();
                sleep(up_to(Duration::from_millis(100))).await;
                if fastrand::bool() {
                    cluster.treat(&[(node, (node + 1) % 4)], Treatment::Cut);
                    sleep(up_to(Duration::from_secs(2))).await;
                }
                cluster.kill(node).unwrap();
                cluster.treat(&[], Treatment::Cut);
                cluster.resume(node).await.unwrap();
            }
        };
        under_transactions(&world, false, steps).await;
    });
}
