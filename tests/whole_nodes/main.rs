//! Whole nodes on virtual time. All nodes and clients of a run share one thread, and a seed decides everything.
//! CONTRIBUTING.md says how to run them, and ARCHITECTURE.md what is real and what is simulated.

#![expect(
    unreachable_pub,
    reason = "the modules of a test program export nothing"
)]
#![expect(
    clippy::cast_possible_truncation,
    clippy::cast_possible_wrap,
    clippy::cast_sign_loss,
    reason = "simulated times and sizes are small, and system calls take their arguments as integers"
)]

#[cfg(not(all(target_os = "linux", target_pointer_width = "64")))]
compile_error!("the simulation of whole nodes needs 64-bit Linux");

mod commands;
mod disasters;
mod disk;
mod focused;
mod hosts;
mod ledger;
mod lost_homes;
mod machine;
mod mixed;
mod network;
mod queues;
mod redis_bridge;
mod scheduler;
mod seeds;
mod shard;
mod stories;
mod system_calls;
mod workloads;
mod world;

use std::time::Duration;
use std::{env, fs};

use quorate::clock::monotonic;
use quorate::limits::SizedAllocator;
use quorate_lab::harness::SIMULATED_LOG;
use quorate_lab::verify::{FaultKind, VerifyOptions, Workload};

use crate::seeds::{OUTPUT, by_tier, directory, file_of, for_seeds, run_apart, run_if_chosen};
use crate::workloads::FURTHER;

#[global_allocator]
static ALLOCATOR: SizedAllocator = SizedAllocator;

#[test]
fn the_promises_hold_under_any_features_and_faults() {
    for_seeds(by_tier(1..=8, 1..=20), mixed::anything);
}

/// Every fifth seed has all clients of the shard.
#[test]
#[ignore = "make simulate"]
fn new_seeds() {
    for_seeds(further_seeds(), |world| async move {
        match world.seed % 5 {
            1 => shard::beside_anything(world).await,
            _ => mixed::anything(world).await,
        }
    });
}

/// Only the clients of queues work, so that more seeds fit into the time.
#[test]
#[ignore = "make simulate"]
fn new_seeds_of_queues() {
    for_seeds(further_seeds(), queues::under_any_faults);
}

/// Of ten seeds, two also have the clients of the ring, two have sites, and three need an operator after a disaster or
/// the loss of a home.
#[test]
#[ignore = "make simulate"]
fn new_seeds_of_the_shard() {
    for_seeds(further_seeds(), |world| async move {
        match world.seed % 10 {
            0 | 5 => shard::beside_anything(world).await,
            1 => shard::across_sites(world).await,
            6 => stories::shard_sites::under_moves_of_the_home(world).await,
            2 | 7 => shard::through_disasters(world).await,
            3 => lost_homes::through_a_lost_home(world).await,
            _ => shard::under_any_faults(world).await,
        }
    });
}

#[test]
#[ignore = "make simulate"]
fn new_seeds_of_key_moves() {
    for_seeds(further_seeds(), shard::under_moves_of_keys);
}

/// Even seeds lose the shard's majority, and odd seeds all disks.
#[test]
#[ignore = "make simulate"]
fn new_seeds_of_disasters() {
    for_seeds(further_seeds(), shard::through_disasters);
}

#[test]
#[ignore = "make simulate"]
fn new_seeds_of_lost_homes() {
    for_seeds(further_seeds(), lost_homes::through_a_lost_home);
}

/// New seeds for `MINUTES`, from `FIRST_SEED` or from a random one.
fn further_seeds() -> impl Iterator<Item = u64> {
    let number = |name| env::var(name).ok().and_then(|it| it.parse::<f64>().ok());
    let first = number("FIRST_SEED").map_or_else(|| fastrand::u64(..1 << 40), |it| it as u64);
    let until = monotonic() + Duration::from_secs_f64(60.0 * number("MINUTES").unwrap_or(1.0));
    (first..).take_while(move |_| monotonic() < until)
}

/// The output ends with a fingerprint of every step of every thread, and of the size of every message.
#[test]
#[ignore = "make test-full"]
fn a_seed_repeats_its_history_byte_for_byte() {
    run_if_chosen(|world| async move {
        let has_sites = world.seed == 2;
        let options = VerifyOptions {
            faults: if has_sites {
                vec![FaultKind::Cut]
            } else {
                vec![FaultKind::PowerLoss, FaultKind::Join]
            },
            workloads: vec![Workload::W6, Workload::W17],
            time: Duration::from_secs(if has_sites { 10 } else { 22 }),
            watches: true,
            pause_factor: 4,
            ..mixed::choose(&world, has_sites)
        };
        world.workloads.replace(FURTHER.into());
        mixed::run(&world, options).await
    });
    let files = |seed| {
        run_apart(seed).unwrap_or_else(|failure| panic!("{failure}"));
        ["history.jsonl", SIMULATED_LOG, OUTPUT].map(|it| file_of(seed, it))
    };
    let first = [1, 2].map(files);
    for (seed, first) in (1..).zip(&first) {
        assert!(first[0].lines().count() > 300, "seed {seed} has a history");
        for (first, again) in first.iter().zip(files(seed)) {
            let differing = first.lines().zip(again.lines()).find(|(a, b)| a != b);
            assert_eq!((differing, first.len()), (None, again.len()), "seed {seed}");
        }
        fs::remove_dir_all(directory(seed)).unwrap();
    }
}
