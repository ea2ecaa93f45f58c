//! Runs in which only the clients of strong keys work, with chosen faults (P20, P21). `make simulate` has the long ones.

use std::rc::Rc;
use std::time::Duration;

use quorate_lab::verify::FaultKind::{
    ClockJump, Join, Kill, Leave, OldDisk, OneLink, Partition, Pause, PowerLoss, Replace, Split,
    Wipe,
};
use quorate_lab::verify::RulePlan::{Changing, Never, Steady};
use quorate_lab::verify::{FaultKind, RulePlan, VerifyOptions};

use crate::mixed::{focus, report_of, run};
use crate::network::network;
use crate::seeds::{by_tier, for_seeds};
use crate::world::World;

fn options(world: &Rc<World>, nodes: u16, faults: &[FaultKind], plan: RulePlan) -> VerifyOptions {
    VerifyOptions {
        strong: Some(plan),
        pause_factor: 2,
        ..focus(world, nodes, faults, &[])
    }
}

/// Odd seeds keep the rule, and even seeds remove it and set it again.
fn plan_of(world: &World) -> RulePlan {
    [Changing, Steady][world.seed as usize % 2]
}

#[test]
fn p20_keys_keep_one_order_and_other_nodes_serve_while_nodes_are_killed_and_paused() {
    for_seeds(by_tier(2..=2, 1..=2), |world| async move {
        run(&world, options(&world, 3, &[Kill, Pause], plan_of(&world))).await
    });
}

#[test]
fn p20_keys_keep_one_order_while_links_are_cut_and_the_cluster_is_split() {
    for_seeds(by_tier(2..=3, 1..=3), |world| async move {
        let (nodes, fault) =
            [(3, OneLink), (3, Partition), (5, Partition)][world.seed as usize % 3];
        let options = options(&world, nodes, &[fault, Split], plan_of(&world));
        run(&world, options).await
    });
}

#[test]
fn p20_keys_keep_one_order_while_nodes_join_leave_and_are_replaced() {
    for_seeds(by_tier(1..=1, 1..=2), |world| async move {
        let options = options(&world, 4, &[Join, Leave, Replace], plan_of(&world));
        run(&world, options).await
    });
}

#[test]
fn p20_keys_keep_one_order_while_disks_are_wiped_and_rolled_back() {
    for_seeds(by_tier(1..=1, 1..=2), |world| async move {
        run(
            &world,
            options(&world, 3, &[Wipe, OldDisk], plan_of(&world)),
        )
        .await
    });
}

#[test]
fn p20_an_expired_lock_stays_so_while_clocks_jump() {
    for_seeds(by_tier(1..=1, 1..=2), |world| async move {
        run(&world, options(&world, 3, &[ClockJump, Kill], Steady)).await
    });
}

/// On slow links a transaction is nearly always under way, so that each fault meets one.
#[test]
fn p21_transactions_stay_whole_and_in_one_order_while_faults_interrupt_them() {
    for_seeds(by_tier(2..=3, 1..=3), |world| async move {
        let faults = [[Kill, Pause], [OneLink, Split], [PowerLoss, Partition]];
        let faults = faults[world.seed as usize % 3];
        let options = VerifyOptions {
            sessions: 6,
            ..options(&world, 5, &faults, plan_of(&world))
        };
        network(|it| [it.delay, it.jitter] = [Duration::from_millis(3); 2]);
        run(&world, options).await
    });
}

/// Both sides of a split have a write quorum, so ordinary keys get two orders.
#[test]
fn the_same_clients_find_no_order_on_an_ordinary_prefix() {
    for_seeds(by_tier(1..=1, 1..=2), |world| async move {
        let (_, report) = report_of(&world, options(&world, 5, &[Split], Never)).await;
        let violations = report["violations"].as_array().unwrap();
        let unordered = violations.iter().filter(|it| it["kind"] == "UNORDERED");
        let (banks, keys): (Vec<_>, Vec<_>) =
            unordered.partition(|it| it["key"].to_string().contains("bank"));
        assert!(!banks.is_empty() && !keys.is_empty(), "{report}");
    });
}
