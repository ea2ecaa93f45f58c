//! A run in which the seed chooses the cluster, the features and the faults. The harness, the clients and the checker
//! are those of `quorate verify`.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use clap::ValueEnum;
use quorate::client::Credentials;
use quorate::terminal::{Format, Streams};
use quorate_lab::Error;
use quorate_lab::verify::{
    FaultKind, MISSING_READS, RulePlan, VerifyOptions, Workload, run_and_check,
};
use serde_json::Value;

use crate::network::network;
use crate::seeds::SeedOutcome;
use crate::workloads::{FURTHER, REPAIR_TIME, StageConditions};
use crate::world::World;

/// The faults that keep the members of a cluster. `Clock` needs a process, and `ClockJump` takes its place.
pub const FAULTS: [FaultKind; 17] = {
    use FaultKind as Kind;
    [
        Kind::Kill,
        Kind::Pause,
        Kind::Wipe,
        Kind::Restart,
        Kind::Steer,
        Kind::RestartStorm,
        Kind::Partition,
        Kind::Slow,
        Kind::Lossy,
        Kind::Split,
        Kind::OneLink,
        Kind::KillDuringWrite,
        Kind::PowerLoss,
        Kind::OldDisk,
        Kind::FullDisk,
        Kind::SlowDisk,
        Kind::ClockJump,
    ]
};

/// The faults that change the members.
pub const CHANGES: [FaultKind; 7] = {
    use FaultKind as Kind;
    [
        Kind::Join,
        Kind::Leave,
        Kind::Replace,
        Kind::Forget,
        Kind::Reshape,
        Kind::KillDuringMove,
        Kind::PartitionDuringMove,
    ]
};

/// So many kinds of faults, among which all nodes may lose power at once.
pub fn faults_of_shard(count: usize) -> Vec<FaultKind> {
    some_of(
        &[&FAULTS[..], &CHANGES, &[FaultKind::Blackout]].concat(),
        count,
    )
}

/// How long the clients work at least. One run in five takes twice as long, so that its faults recur.
const LEAST_TIME: Duration = Duration::from_secs(20);

/// A run with fewer requests in its history, or with fewer faults that had an effect, is inconclusive.
const LEAST_REQUESTS: u64 = 300;
const LEAST_FAULTS: u64 = 2;

pub fn some_of<T: Copy>(all: &[T], count: usize) -> Vec<T> {
    fastrand::choose_multiple(all.iter().copied(), count)
}

fn one_in(count: u8) -> bool {
    fastrand::u8(..count) == 0
}

/// The options of a run with one cluster, or with two sites. Its workloads use ordinary keys, by HTTP and by Redis.
pub fn choose(world: &Rc<World>, has_sites: bool) -> VerifyOptions {
    let mut faults = some_of(&[&FAULTS[..], &CHANGES].concat(), fastrand::usize(2..=3));
    if has_sites {
        faults[0] = if one_in(3) {
            FaultKind::Rejoin
        } else {
            FaultKind::Cut
        };
    }
    let mut of_http = Workload::value_variants().to_vec();
    of_http.retain(|it| !it.uses_redis());
    let mut workloads = some_of(&of_http, fastrand::usize(1..=2));
    workloads.extend(some_of(&[Workload::W12, Workload::W15, Workload::W16], 1));
    let further: Vec<_> = FURTHER.into_iter().filter(|_| one_in(3)).collect();
    world.workloads.replace(further);
    let (delay, sync) = (
        some_of(&[0, 0, 500, 2000], 1)[0],
        some_of(&[50, 300, 2000], 1)[0],
    );
    network(|it| [it.delay, it.jitter] = [Duration::from_micros(delay); 2]);
    world.hosts.sync_time.set(Duration::from_micros(sync));
    let more_flags = std::env::var("NODE_FLAGS").unwrap_or_default();
    let workers = 1 + u8::from(one_in(4));
    let flags = format!("--tombstone-grace 2 --quarantine 2 --workers {workers} {more_flags}");
    let options = VerifyOptions {
        endpoints: Vec::new(),
        credentials: Credentials::default(),
        seed: world.seed,
        time: LEAST_TIME * (1 + u32::from(one_in(5))),
        nodes: if has_sites {
            3
        } else {
            some_of(&[3, 3, 3, 4, 4, 5, 5, 6, 7], 1)[0]
        },
        sites: has_sites.then_some(2),
        sessions: if has_sites { 10 } else { 6 },
        workloads,
        faults,
        converge: REPAIR_TIME,
        settle: Duration::from_secs(1),
        dir: Some(world.dir.clone()),
        history: Some(world.dir.join("history.jsonl")),
        flags: flags.split_whitespace().map(str::to_owned).collect(),
        increments: None,
        cache: false,
        strong: None,
        queues: None,
        command: crate::seeds::command(world.seed),
        watches: fastrand::bool(),
        pause_factor: some_of(&[3, 4, 5], 1)[0],
        simulator: Some(world.clone()),
    };
    println!("a delay of at least {delay} µs, and syncs of {sync} µs");
    options
}

/// Runs the clients and the faults, and judges the history and the progress.
pub async fn run(world: &World, options: VerifyOptions) -> SeedOutcome {
    run_and_count(world, options).await.0
}

/// Also returns the counts of the checker's report.
pub async fn run_and_count(world: &World, options: VerifyOptions) -> (SeedOutcome, Value) {
    let least_faults = LEAST_FAULTS.min(options.faults.len() as u64);
    let (checked, report) = report_of(world, options).await;
    let (counts, mut wrong) = (&report["counts"], world.complaints.take());
    println!("{counts}\nvoid: {}", report["void"]);
    let violations = report["violations"].as_array().into_iter().flatten();
    wrong.extend(violations.take(20).map(Value::to_string));
    // The checker calls such a run inconclusive, but here nothing else can slow a read down.
    if report["void"].to_string().contains(MISSING_READS) {
        wrong.push("a read fails after the last fault".to_owned());
    }
    let failure = checked
        .as_ref()
        .err()
        .filter(|it| !matches!(it, Error::Void));
    wrong.extend(failure.map(ToString::to_string));
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    let faults = counts["faults"].as_object().unwrap().values();
    let has_faults = faults.filter_map(Value::as_u64).sum::<u64>() >= least_faults;
    let requests = [
        &counts["operations"],
        &counts["strong"]["requests"],
        &counts["queues"]["requests"],
    ];
    let requests: u64 = requests.into_iter().filter_map(Value::as_u64).sum();
    let outcome = if checked.is_ok() && has_faults && requests >= LEAST_REQUESTS {
        SeedOutcome::Passed
    } else {
        SeedOutcome::Inconclusive
    };
    (outcome, counts.clone())
}

/// Makes a run long enough for each kind of its faults.
pub fn lengthened(mut options: VerifyOptions) -> VerifyOptions {
    while options.sites.is_none() && !options.has_time_for_faults() {
        options.time += Duration::from_secs(1);
    }
    options
}

/// Runs the clients and the faults, and returns the checker's result and its report.
pub async fn report_of(world: &World, options: VerifyOptions) -> (Result<(), Error>, Value) {
    let options = lengthened(options);
    let further: Vec<_> = world.workloads.borrow().iter().map(|it| it.name).collect();
    println!(
        "{} nodes, sites {:?}, {:?}, {:?}, {further:?}, strong {:?}, queues {:?}, watches {}, flags {}",
        options.nodes,
        options.sites,
        options.faults,
        options.workloads,
        options.strong,
        options.queues,
        options.watches,
        options.flags.join(" ")
    );
    world.conditions.set(StageConditions {
        is_planned: options.faults.iter().all(|it| it.is_planned()),
        pause_factor: options.pause_factor,
    });
    let mut report = Vec::new();
    let mut streams = Streams {
        data: &mut report,
        stderr: &mut io::stdout(),
        is_terminal: false,
    };
    let checked = Box::pin(run_and_check(options, Format::Json, &mut streams)).await;
    (checked, serde_json::from_slice(&report).unwrap_or_default())
}

/// The options of a run with only these faults and workloads, whose clients meet more often than in other runs.
pub fn focus(
    world: &Rc<World>,
    nodes: u16,
    faults: &[FaultKind],
    workloads: &[Workload],
) -> VerifyOptions {
    let options = VerifyOptions {
        nodes,
        faults: faults.to_vec(),
        workloads: workloads.to_vec(),
        time: LEAST_TIME,
        sessions: 12,
        watches: false,
        pause_factor: 3,
        ..choose(world, false)
    };
    world.workloads.take();
    options
}

/// One seed in eight has two sites. The others have the clients of strong keys beside those of ordinary keys. Half of them
/// change the rule, and one in three has queues.
pub async fn anything(world: Rc<World>) -> SeedOutcome {
    let mut options = choose(&world, one_in(8));
    if options.sites.is_none() {
        options.strong = fastrand::choice([RulePlan::Steady, RulePlan::Changing]);
        options.queues = one_in(3).then_some(RulePlan::Steady);
    }
    run(&world, options).await
}
