//! Runs in which the clients of strong keys, banks and queues check P20 to P22 on the shard.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::rc::Rc;
use std::time::Duration;

use clap::ValueEnum;
use quorate_lab::verify::FaultKind::{
    Blackout, ClockJump, Forget, FullDisk, Join, Kill, KillDuringMove, Leave, Lossy, LostCluster,
    LostMajority, OldDisk, OneLink, Partition, Pause, PowerLoss, Replace, Restart, RestartStorm,
    SlowDisk, Split, Wipe,
};
use quorate_lab::verify::{FaultKind, RulePlan, VerifyOptions, Workload};

use crate::mixed::{choose, faults_of_shard, focus, report_of, run, run_and_count, some_of};
use crate::network::network;
use crate::seeds::{
    SeedOutcome, assert_repeats, by_tier, directory, for_seeds, run_apart, run_if_chosen,
};
use crate::workloads::{
    FurtherWorkload, caches, collections, homes, hyperloglogs, key_moves, ledger, lists, pipelines,
    redis_moves, rounds, shard_backups, shard_log, tracking, transactions,
};
use crate::world::World;

/// Syncs may fail. Half of the runs cut the log behind a silent replica, which must then copy the rows.
pub fn harden_disks(world: &World) {
    let hosts = world.hosts;
    hosts.entry_bytes.set(u64::from(fastrand::bool()) << 20);
    hosts.fails_syncs.set(true);
}

fn with_shard(world: &World, mut options: VerifyOptions) -> VerifyOptions {
    if world.seed % 4 == 3 {
        options.flags.push("--sentinel-name=m".to_owned());
    }
    harden_disks(world);
    options.strong = Some(RulePlan::Steady);
    options.queues = Some(RulePlan::Steady);
    let own = [
        lists::WORKLOAD,
        pipelines::WORKLOAD,
        rounds::ON_SHARD,
        shard_log::WORKLOAD,
        tracking::WORKLOAD,
        caches::OF_REDIS,
    ];
    world.workloads.borrow_mut().extend(own);
    options
}

/// The seed chooses the cluster, the other features and the faults.
pub async fn beside_anything(world: Rc<World>) -> SeedOutcome {
    let options = VerifyOptions {
        faults: faults_of_shard(fastrand::usize(2..=3)),
        ..choose(&world, false)
    };
    let further = [
        hyperloglogs::WORKLOAD,
        rounds::WORKLOAD,
        collections::WORKLOAD,
        transactions::WORKLOAD,
    ];
    world.workloads.replace(some_of(&further, 1));
    run(&world, with_shard(&world, options)).await
}

/// The same with only the shard's clients, so that more seeds fit into the time. Among them are an operator's backups,
/// undos and moves with Redis.
pub async fn under_any_faults(world: Rc<World>) -> SeedOutcome {
    let faults = faults_of_shard(fastrand::usize(2..=3));
    let options = VerifyOptions {
        sessions: 6,
        ..focus(&world, some_of(&[3, 3, 3, 4, 5], 1)[0], &faults, &[])
    };
    world
        .workloads
        .replace(vec![shard_backups::WORKLOAD, redis_moves::WORKLOAD]);
    run(&world, with_shard(&world, options)).await
}

#[test]
fn p13_undos_and_moves_with_redis_are_exact_under_any_faults() {
    for_seeds(1..=2, under_any_faults);
}

#[test]
#[ignore = "make test-full"]
fn a_seed_with_commands_and_a_real_redis_repeats_byte_for_byte() {
    assert_repeats(1, under_any_faults);
}

/// Keys move both ways among any faults. The clients of single strong keys meet moves too, and check P20 between them.
pub async fn under_moves_of_keys(world: Rc<World>) -> SeedOutcome {
    let faults = faults_of_shard(fastrand::usize(2..=3));
    let options = VerifyOptions {
        sessions: 4,
        strong: Some(RulePlan::Changing),
        ..focus(&world, some_of(&[3, 3, 4, 5], 1)[0], &faults, &[])
    };
    harden_disks(&world);
    world.workloads.replace(vec![key_moves::WORKLOAD]);
    run(&world, options).await
}

#[test]
fn p2_p7_p20_hold_while_keys_move_under_any_faults() {
    for_seeds(by_tier(1..=3, 1..=12), under_moves_of_keys);
}

/// A disaster strikes among any other faults. The clients of the ring work too, unless it takes their writes.
pub async fn through_disasters(world: Rc<World>) -> SeedOutcome {
    let disaster = [LostMajority, LostCluster][world.seed as usize % 2];
    let mut faults = faults_of_shard(2);
    faults.push(disaster);
    let of_ring = Workload::value_variants().iter().copied();
    let of_ring = of_ring.filter(|it| disaster == LostMajority && *it != Workload::W17);
    let workloads = Vec::from_iter(fastrand::choice(Vec::from_iter(of_ring)));
    let options = VerifyOptions {
        sessions: 5,
        ..focus(&world, some_of(&[3, 3, 4, 5], 1)[0], &faults, &workloads)
    };
    harden_disks(&world);
    world.workloads.replace(vec![ledger::WORKLOAD]);
    let (outcome, counts) = run_and_count(&world, options).await;
    // The checker sees no request of the ledger, which demands a length of its own.
    if !workloads.is_empty() {
        outcome
    } else if faults.iter().all(|it| counts["faults"][it.name()].is_u64()) {
        SeedOutcome::Passed
    } else {
        SeedOutcome::Inconclusive
    }
}

#[test]
fn p20_a_shard_is_recovered_from_one_replica_beside_any_faults() {
    for_seeds((2..=6).step_by(2), through_disasters);
}

#[test]
fn p13_a_cluster_with_a_shard_is_restored_to_its_moment_beside_any_faults() {
    for_seeds((1..=7).step_by(2), through_disasters);
}

/// Two sites share keys of the shard, beside the features and faults of any run with sites.
pub async fn across_sites(world: Rc<World>) -> SeedOutcome {
    let options = choose(&world, true);
    world.workloads.replace(vec![homes::WORKLOAD]);
    run(&world, options).await
}

#[test]
fn p20_to_p22_hold_for_shared_keys_beside_the_faults_of_sites() {
    for_seeds(by_tier(1..=1, 1..=3), across_sites);
}

/// Only the shard's clients work. On slow links a request is nearly always under way, so that each fault meets one.
async fn under_chosen_faults(world: Rc<World>) -> SeedOutcome {
    let rows: [(u16, &[FaultKind]); 10] = [
        (3, &[Kill, Pause, PowerLoss]),
        (3, &[Partition, OneLink]),
        (5, &[Partition, Split]),
        (3, &[Lossy, RestartStorm]),
        (3, &[FullDisk, SlowDisk, ClockJump]),
        (4, &[Restart]),
        (3, &[Blackout, Kill]),
        (3, &[Wipe, OldDisk]),
        (4, &[Join, Leave, Replace]),
        (5, &[Forget, KillDuringMove]),
    ];
    let (nodes, faults) = rows[world.seed as usize % rows.len()];
    let options = focus(&world, nodes, faults, &[]);
    network(|it| [it.delay, it.jitter] = [Duration::from_millis(3); 2]);
    run(&world, with_shard(&world, options)).await
}

/// The keys of the workload move to the shard once its clients have begun. They then have no replicas to compare.
#[test]
#[ignore = "make test-full"]
fn watchers_of_a_shard_end_with_what_a_read_shows() {
    for_seeds(1..=2, |world| async move {
        let faults = [[Partition, OneLink], [Kill, Pause]][world.seed as usize % 2];
        let options = VerifyOptions {
            watches: true,
            converge: Duration::ZERO,
            sessions: 3,
            ..focus(&world, 4, &faults, &[Workload::W12])
        };
        world.workloads.replace(vec![FurtherWorkload {
            name: "the end of the exception",
            prefixes: &[],
            run: |stage| {
                Box::pin(async move {
                    stage.ask_for_rule("redis/0/verify-", true).await;
                    Vec::new()
                })
            },
        }]);
        run(&world, options).await
    });
}

#[test]
fn p20_to_p22_hold_on_a_shard_beside_any_features_and_faults() {
    for_seeds(2..=2, beside_anything);
}

#[test]
fn p20_to_p22_hold_on_a_shard_while_nodes_are_killed_and_paused() {
    for_seeds(10..=10, under_chosen_faults);
}

/// The stage `tools` of the full tier has installed Porcupine.
#[test]
#[ignore = "make test-full"]
fn p20_to_p22_hold_on_a_shard_under_each_kind_of_fault_also_for_porcupine() {
    run_if_chosen(under_chosen_faults);
    let porcupine = Path::new(env!("CARGO_MANIFEST_DIR")).join("target/tools/bin/porcupine");
    for seed in 1..=10 {
        run_apart(seed).unwrap_or_else(|failure| panic!("{failure}"));
        let history = directory(seed).join("history.jsonl");
        let judged = Command::new(&porcupine).arg(history).output();
        let judged = judged.expect("this test needs Porcupine: run `tests/tools.sh porcupine`");
        let said = String::from_utf8(judged.stdout).unwrap();
        let has_all = ["register", "group", "bank", "queue"].map(|it| said.contains(it));
        let is_accepted = said.lines().all(|line| line.starts_with("Ok "));
        assert!(is_accepted && has_all == [true; 4], "seed {seed}: {said}");
        fs::remove_dir_all(directory(seed)).unwrap();
    }
}

/// Both sides of a split have a write quorum, so ordinary keys get two orders.
#[test]
fn the_same_clients_find_no_order_on_an_ordinary_prefix() {
    for_seeds(by_tier(1..=1, 1..=2), |world| async move {
        let options = VerifyOptions {
            strong: Some(RulePlan::Never),
            pause_factor: 2,
            ..focus(&world, 5, &[Split], &[])
        };
        let (_, report) = report_of(&world, options).await;
        let violations = report["violations"].as_array().unwrap();
        let unordered = violations.iter().filter(|it| it["kind"] == "UNORDERED");
        let (banks, keys): (Vec<_>, Vec<_>) =
            unordered.partition(|it| it["key"].to_string().contains("bank"));
        assert!(!banks.is_empty() && !keys.is_empty(), "{report}");
    });
}
