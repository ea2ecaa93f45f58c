//! Runs a test once for each of its seeds, each time in a process of its own. A node's libraries keep state in static
//! variables, so only a new process starts from the same state every time.
//!
//! With the variable `SIMULATED_SEED`, a test runs that seed alone, in its own process, and keeps its files.

use std::fs::{self, File};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::rc::Rc;
use std::sync::Mutex;
use std::{env, thread};

use quorate::platform;
use quorate_lab::harness::SIMULATED_LOG;

use crate::hosts::Hosts;
use crate::scheduler::{now, scheduler};
use crate::system_calls::simulate;
use crate::world::World;

/// A seed's process is ended after this many real seconds.
const REAL_SECONDS: &str = "600";

/// The exit code of an inconclusive run.
const INCONCLUSIVE: i32 = 3;

/// The file with all that a seed's process has printed.
pub const OUTPUT: &str = "output";

/// The last lines of the nodes' log that a failure shows, and the number of failures that are shown.
const SHOWN: (usize, usize) = (60, 3);

/// How a run has ended, unless it has panicked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SeedOutcome {
    Passed,
    /// Nothing was wrong, but the checker says that the run proves little, for example since a fault had no effect.
    Inconclusive,
}

impl From<()> for SeedOutcome {
    fn from((): ()) -> Self {
        Self::Passed
    }
}

fn test_name() -> String {
    thread::current().name().unwrap().to_owned()
}

/// The command that repeats a seed of the running test.
pub fn command(seed: u64) -> String {
    format!("make simulate SEED={seed} TEST={}", test_name())
}

/// Where a seed of the running test keeps its files.
pub fn directory(seed: u64) -> PathBuf {
    let name = format!("{}-{seed}", test_name().replace("::", "-"));
    Path::new(env!("CARGO_TARGET_TMPDIR"))
        .join("whole-nodes")
        .join(name)
}

/// A file of a seed, without the line that the test harness prints after a minute of real time.
pub fn file_of(seed: u64, name: &str) -> String {
    let text = fs::read_to_string(directory(seed).join(name)).unwrap();
    let lines = text.split_inclusive('\n');
    lines
        .filter(|it| !it.contains("has been running for over"))
        .collect()
}

/// Runs the seed that `SIMULATED_SEED` names, if it is set, and then ends the process.
pub fn run_if_chosen<F>(run: fn(Rc<World>) -> F)
where
    F: Future<Output: Into<SeedOutcome>> + 'static,
{
    let Some(seed) = env::var("SIMULATED_SEED").ok().filter(|it| !it.is_empty()) else {
        return;
    };
    let seed = seed.parse().expect("SEED is a whole number");
    let (dir, log) = (directory(seed), directory(seed).join(SIMULATED_LOG));
    fs::create_dir_all(&dir).unwrap();
    println!(
        "the log of all nodes, in the order of time: {}",
        log.display()
    );
    // Tokio would catch the panic of a task, and the node would go on without it.
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        simulate(None);
        println!("seed {seed} fails after {:?} of simulated time", now());
        report(panic);
        std::process::exit(101);
    }));
    // A new thread has drawn no keys for its hash maps yet.
    let simulating = thread::Builder::new().name(test_name()).spawn(move || {
        simulate(Some(seed));
        fastrand::seed(seed);
        let hosts = Box::leak(Box::new(Hosts::new(File::create(log).unwrap())));
        platform::install(hosts);
        let outcome = scheduler().run(run(World::new(seed, dir, hosts)));
        let fingerprint = scheduler().fingerprint();
        println!(
            "{:.3?} of simulated time, with the fingerprint {fingerprint:x}",
            now()
        );
        simulate(None);
        std::process::exit(match outcome.into() {
            SeedOutcome::Passed => 0,
            SeedOutcome::Inconclusive => INCONCLUSIVE,
        });
    });
    simulating.unwrap().join().unwrap();
}

/// Runs a seed of the running test in a new process. The error is the report of its failure.
pub fn run_apart(seed: u64) -> Result<SeedOutcome, String> {
    let dir = directory(seed);
    drop(fs::remove_dir_all(&dir));
    fs::create_dir_all(&dir).unwrap();
    let (output, mut process) = (
        File::create(dir.join(OUTPUT)).unwrap(),
        Command::new("timeout"),
    );
    process
        .args(["--foreground", REAL_SECONDS])
        .arg(env::current_exe().unwrap());
    process.args([
        &test_name(),
        "--exact",
        "--include-ignored",
        "--nocapture",
        "--quiet",
    ]);
    for (name, _) in env::vars().filter(|(name, _)| name.starts_with("QUORATE_")) {
        process.env_remove(name);
    }
    process
        .env("SIMULATED_SEED", seed.to_string())
        .stdin(Stdio::null());
    let status = process
        .stdout(output.try_clone().unwrap())
        .stderr(output)
        .status();
    match status.as_ref().unwrap().code() {
        Some(0) => Ok(SeedOutcome::Passed),
        Some(INCONCLUSIVE) => Ok(SeedOutcome::Inconclusive),
        Some(_) | None => {
            let [output, log] = [OUTPUT, SIMULATED_LOG].map(|it| fs::read_to_string(dir.join(it)));
            let (output, log) = (output.unwrap(), log.unwrap_or_default());
            let lines: Vec<&str> = log.lines().collect();
            let last = lines[lines.len().saturating_sub(SHOWN.0)..].join("\n");
            let (status, command) = (status.unwrap(), command(seed));
            Err(format!(
                "{last}\n\n{output}\nSeed {seed} has ended with {status}. To repeat it: {command}"
            ))
        }
    }
}

/// The seeds of a long test: those of the gate, or all if the variable `ALL_SEEDS` is set, as in `make test-full`.
/// A test that a mutant names must not use this, since the gate could then miss the mutant.
pub fn by_tier(in_gate: RangeInclusive<u64>, all: RangeInclusive<u64>) -> RangeInclusive<u64> {
    env::var_os("ALL_SEEDS").map_or(in_gate, |_| all)
}

/// Runs the seeds on all cores, and fails unless each passes. One in five may be inconclusive.
pub fn for_seeds<F>(seeds: impl Iterator<Item = u64> + Send, run: fn(Rc<World>) -> F)
where
    F: Future<Output: Into<SeedOutcome>> + 'static,
{
    run_if_chosen(run);
    let (seeds, outcomes) = (Mutex::new(seeds), Mutex::new(Vec::new()));
    let next = || seeds.lock().unwrap().next();
    let work = || {
        while let Some(seed) = next() {
            let outcome = run_apart(seed);
            match outcome {
                Ok(SeedOutcome::Passed) => fs::remove_dir_all(directory(seed)).unwrap(),
                Ok(SeedOutcome::Inconclusive) => println!("inconclusive: {}", command(seed)),
                Err(_) => println!("FAILED: {}", command(seed)),
            }
            outcomes.lock().unwrap().push(outcome);
        }
    };
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().unwrap().get() {
            let thread = thread::Builder::new().name(test_name());
            thread.spawn_scoped(scope, work).unwrap();
        }
    });
    let outcomes = outcomes.into_inner().unwrap();
    let count = |outcome| outcomes.iter().filter(|it| **it == Ok(outcome)).count();
    let (passed, inconclusive) = (count(SeedOutcome::Passed), count(SeedOutcome::Inconclusive));
    let failures: Vec<&String> = outcomes.iter().filter_map(|it| it.as_ref().err()).collect();
    for failure in failures.iter().take(SHOWN.1) {
        println!("\n{failure}");
    }
    let summary = format!(
        "{passed} seeds passed, {inconclusive} were inconclusive, and {} failed",
        failures.len()
    );
    println!("{summary}");
    assert!(
        failures.is_empty() && passed > 0 && passed >= 4 * inconclusive,
        "{summary}"
    );
}

/// Fails unless two runs of a seed print the same, with the same fingerprint, and their nodes log the same.
pub fn assert_repeats<F>(seed: u64, run: fn(Rc<World>) -> F)
where
    F: Future<Output: Into<SeedOutcome>> + 'static,
{
    run_if_chosen(run);
    let [first, again] = [(); 2].map(|()| {
        run_apart(seed).unwrap_or_else(|failure| panic!("{failure}"));
        [SIMULATED_LOG, OUTPUT].map(|it| file_of(seed, it)).concat()
    });
    let differing = first.lines().zip(again.lines()).find(|(a, b)| a != b);
    assert_eq!((differing, first.len()), (None, again.len()));
    assert!(first.contains("fingerprint"));
    fs::remove_dir_all(directory(seed)).unwrap();
}
