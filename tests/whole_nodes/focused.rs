//! Runs with chosen faults and workloads, for the promises whose weak spots a random choice meets too seldom.

use std::fs;
use std::time::Duration;

use quorate_lab::verify::FaultKind::{
    Cut, Forget, Join, Kill, Leave, Lossy, PowerLoss, Rejoin, Replace, Reshape, Restart, Split,
    Steer,
};
use quorate_lab::verify::VerifyOptions;
use quorate_lab::verify::Workload::{W1, W2, W3, W5, W7, W10, W12, W13, W14, W15, W16};
use serde_json::Value;

use crate::mixed::{choose, focus, run};
use crate::seeds::{by_tier, for_seeds};
use crate::workloads::{caches, hyperloglogs, tracking};
use crate::world::World;

/// The number of such acknowledged changes in the run's history.
fn changes(world: &World, is_such: fn(&Value) -> bool) -> usize {
    let history = fs::read_to_string(world.dir.join("history.jsonl")).unwrap();
    let lines = history
        .lines()
        .map(|line| serde_json::from_str(line).unwrap());
    lines
        .filter(|it: &Value| it["op"] == "PATCH" && it["result"] == "ok" && is_such(it))
        .count()
}

#[test]
fn p14_without_faults_all_writes_take_effect_as_on_a_single_server() {
    for_seeds(by_tier(1..=1, 1..=2), |world| async move {
        let options = VerifyOptions {
            time: Duration::from_secs(6),
            pause_factor: 1,
            ..focus(&world, 4, &[], &[W7, W12])
        };
        run(&world, options).await
    });
}

#[test]
fn p1_p14_scripts_and_sorted_sets_lose_nothing_while_nodes_are_killed() {
    for_seeds(1..=2, |world| async move {
        let outcome = run(&world, focus(&world, 3, &[Kill, PowerLoss], &[W15, W16])).await;
        assert!(changes(&world, |_| true) > 200);
        outcome
    });
}

#[test]
fn p9_nothing_is_lost_while_nodes_join_leave_are_replaced_and_forgotten() {
    for_seeds(1..=2, |world| async move {
        let faults = [[Join, Leave], [Replace, Forget]][world.seed as usize % 2];
        let options = VerifyOptions {
            pause_factor: 8,
            ..focus(&world, 5, &faults, &[W1, W3, W5])
        };
        run(&world, options).await
    });
}

/// One of the receivers is slow, and the clients of W2 also list their keys.
#[test]
fn p9_no_request_fails_while_several_nodes_join_or_leave_in_one_commit() {
    for_seeds(by_tier(1..=1, 1..=2), |world| async move {
        run(&world, focus(&world, 3, &[Reshape], &[W2, W7])).await
    });
}

#[test]
fn p16_holds_for_sessions_and_limiters_while_a_side_has_only_fallbacks() {
    for_seeds(1..=2, |world| async move {
        let options = VerifyOptions {
            pause_factor: 1,
            ..focus(&world, 5, &[Split], &[W13, W14])
        };
        let outcome = run(&world, options).await;
        assert!(changes(&world, |it| it["hinted"] == 2) >= 10);
        outcome
    });
}

#[test]
fn p17_holds_while_sites_are_cut_off_and_rejoin() {
    for_seeds(1..=2, |world| async move {
        let options = VerifyOptions {
            faults: vec![Cut, [Kill, Rejoin][world.seed as usize % 2]],
            ..choose(&world, true)
        };
        run(&world, options).await
    });
}

#[test]
fn p2_p7_p19_conditions_hold_and_evicted_values_are_whole_through_planned_steps() {
    for_seeds(by_tier(1..=1, 1..=2), |world| async move {
        let faults = [Restart, [Join, Steer][world.seed as usize % 2]];
        let options = focus(&world, 3, &faults, &[W7, W10, W12]);
        world.workloads.replace(vec![caches::WORKLOAD]);
        run(&world, options).await
    });
}

#[test]
fn p1_hyperloglogs_count_both_sides_of_a_cut_and_no_client_keeps_a_stale_key() {
    for_seeds(1..=2, |world| async move {
        let faults = [[Split, Lossy], [Kill, Restart]][world.seed as usize % 2];
        let options = VerifyOptions {
            sessions: 3,
            ..focus(&world, 5, &faults, &[W1])
        };
        world
            .workloads
            .replace(vec![hyperloglogs::WORKLOAD, tracking::WORKLOAD]);
        run(&world, options).await
    });
}
