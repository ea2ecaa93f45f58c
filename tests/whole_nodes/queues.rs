//! Runs in which only the clients of queues work (P22).

use std::rc::Rc;
use std::time::Duration;

use quorate_lab::verify::FaultKind::{
    FullDisk, Join, Kill, KillDuringWrite, Leave, OneLink, Partition, Pause, PowerLoss, Replace,
    Restart, Split,
};
use quorate_lab::verify::{FaultKind, RulePlan, VerifyOptions};

use crate::mixed::{choose, focus, report_of, run, run_and_count};
use crate::network::network;
use crate::seeds::{SeedOutcome, for_seeds};
use crate::world::World;

fn options(world: &Rc<World>, nodes: u16, faults: &[FaultKind]) -> VerifyOptions {
    VerifyOptions {
        queues: Some(RulePlan::Steady),
        pause_factor: 2,
        ..focus(world, nodes, faults, &[])
    }
}

/// The seed chooses the cluster and the faults.
pub async fn under_any_faults(world: Rc<World>) -> SeedOutcome {
    let VerifyOptions { nodes, faults, .. } = choose(&world, false);
    run(&world, options(&world, nodes, &faults)).await
}

/// On slow links a pop is nearly always under way, so that each fault meets one.
#[test]
fn p22_no_job_is_lost_while_nodes_are_killed() {
    for_seeds(1..=2, |world| async move {
        let fault = [PowerLoss, KillDuringWrite][world.seed as usize % 2];
        let options = options(&world, 3, &[Kill, fault]);
        network(|it| [it.delay, it.jitter] = [Duration::from_millis(3); 2]);
        let (outcome, counts) = run_and_count(&world, options).await;
        assert_eq!(counts["queues"]["dropped"], 0);
        outcome
    });
}

/// The checker would excuse the clients of the failed node. But none of these faults ends a node or lasts for 15 s.
#[test]
#[ignore = "make test-full"]
fn p22_no_job_is_lost_or_doubled_by_short_hangs_and_cuts_full_disks_and_planned_steps() {
    for_seeds(1..=4, |world| async move {
        let rows: [(u16, &[FaultKind]); 4] = [
            (3, &[Pause, OneLink]),
            (5, &[Partition, Split]),
            (3, &[Restart, FullDisk]),
            (4, &[Join, Leave, Replace]),
        ];
        let (nodes, faults) = rows[world.seed as usize % rows.len()];
        let (outcome, counts) = run_and_count(&world, options(&world, nodes, faults)).await;
        assert_eq!(counts["queues"]["dropped"], 0);
        assert_eq!(counts["queues"]["returned"], 0);
        outcome
    });
}

/// Both sides of a split have a write quorum, so each pops the elements that the list had before.
#[test]
fn the_same_workers_get_jobs_twice_from_a_list_on_an_ordinary_prefix() {
    for_seeds(1..=1, |world| async move {
        let options = VerifyOptions {
            queues: Some(RulePlan::Never),
            ..options(&world, 5, &[Split, Partition])
        };
        let (_, report) = report_of(&world, options).await;
        let mut violations = report["violations"].as_array().unwrap().iter();
        assert!(violations.any(|it| it["kind"] == "DOUBLED"), "{report}");
    });
}
