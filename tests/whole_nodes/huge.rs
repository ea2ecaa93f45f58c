//! Runs with tiny limits, so that a key of some hundred entries is huge.

use std::rc::Rc;

use quorate::wire::split::RowSizes;
use quorate_lab::verify::FaultKind::{
    self, Join, Kill, Leave, OldDisk, Pause, PowerLoss, Replace, Reshape, Restart, Split, Wipe,
};
use quorate_lab::verify::{RulePlan, VerifyOptions};

use crate::mixed::{choose, focus, run};
use crate::seeds::{SeedOutcome, by_tier, for_seeds};
use crate::workloads::huge::WORKLOAD;
use crate::world::World;

/// The padded jobs of the queues make their keys paged often, and huge at times.
pub const TINY_SIZES: RowSizes = RowSizes {
    row: 256,
    page: 256,
    entries: 160,
    entry_bytes: 32 << 10,
    log: 16 << 10,
    piece: 2 << 10,
    ..RowSizes::DEFAULT
};

async fn with_huge_keys(world: &World, options: VerifyOptions) -> SeedOutcome {
    world.hosts.sizes.set(TINY_SIZES);
    world.workloads.borrow_mut().push(WORKLOAD);
    let queues = Some(RulePlan::Steady);
    run(world, VerifyOptions { queues, ..options }).await
}

/// The seed chooses the cluster and the faults. In one seed of three, other features work too.
pub async fn under_any_faults(world: Rc<World>) -> SeedOutcome {
    let mut options = choose(&world, false);
    if !world.seed.is_multiple_of(3) {
        options = focus(&world, options.nodes, &options.faults, &[]);
    }
    with_huge_keys(&world, options).await
}

#[test]
fn p20_huge_keys_lose_nothing_while_nodes_fail_and_lose_their_disks() {
    for_seeds(by_tier(1..=1, 1..=3), |world| async move {
        let faults = [[Kill, Pause], [Wipe, OldDisk], [PowerLoss, Split]];
        with_huge_keys(
            &world,
            focus(&world, 3, &faults[world.seed as usize % 3], &[]),
        )
        .await
    });
}

#[test]
#[ignore = "make test-full"]
fn p9_p19_no_request_on_a_huge_key_fails_through_planned_steps() {
    for_seeds(1..=3, |world| async move {
        let rows: [(u16, &[FaultKind]); 3] = [
            (3, &[Restart]),
            (4, &[Join, Leave, Replace]),
            (3, &[Reshape]),
        ];
        let (nodes, faults) = rows[world.seed as usize % 3];
        with_huge_keys(&world, focus(&world, nodes, faults, &[])).await
    });
}
