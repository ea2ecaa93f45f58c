//! The latency of clients while a fourth node joins a cluster that holds 100 000 keys.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

use serde::Deserialize;
use tokio::time::Instant;

use super::cells::{Load, PUT, Plan, bench};
use super::machine::free_address;
use super::process::Processes;
use super::spread::Spread;
use super::systems;
use super::{MISSED, Outcome};

const JOIN: Load = Load {
    name: "mixed 1000/s, during a join",
    op: "mixed",
    keys: 100_000,
    rate: Some(1000),
    ..PUT
};
/// Seconds of the load before the join, and in all.
const QUIET: u8 = 12;
const SECONDS: u32 = 150;
const AUTO_COMMIT: [&str; 2] = ["--auto-commit", "true"];

#[derive(Deserialize)]
struct JoinReport {
    failed: u64,
    timeline: Vec<JoinSecond>,
}

#[derive(Deserialize)]
struct JoinSecond {
    p99_ms: f64,
}

/// A row of the table of targets.
pub(crate) fn verdict(plan: &Plan, dir: &Path, processes: &Processes) -> String {
    let (shown, is_met) = match measure(plan, dir, processes) {
        Ok((p99, took)) => (format!("{} for {took} s", p99.shown(2)), p99.median <= 2.0),
        Err(why) => (why.to_string(), false),
    };
    let (load, verdict) = (JOIN.name, if is_met { "met" } else { MISSED });
    format!("| {load} | p99 of a second | before | {shown} | ≤ 2 | {verdict} |\n")
}

/// The p99 of each second of the join, divided by the median of those before, and its seconds.
fn measure(plan: &Plan, dir: &Path, processes: &Processes) -> Outcome<(Spread, usize)> {
    let (cluster, seeds) = systems::seeded_cluster(processes, dir, &plan.quorate, 3, &AUTO_COMMIT)?;
    let mut load = bench(plan, &cluster, JOIN, SECONDS)?;
    let mut progress = BufReader::new(load.stderr.take().ok_or("no progress")?).lines();
    // The first line with a rate follows the preload.
    progress.find(|line| line.as_ref().is_ok_and(|line| line.contains("/s,")));
    let began = Instant::now();
    sleep(Duration::from_secs(QUIET.into()));
    let client = free_address()?;
    let addresses = (&*client, &*free_address()?);
    let mut node = systems::node(&plan.quorate, dir, 4, addresses, &seeds)?;
    processes.start(node.args(AUTO_COMMIT))?;
    while !systems::is_ready(&client) {
        if load.try_wait()?.is_some() {
            return Err("the join takes longer than the load".into());
        }
        sleep(Duration::from_secs(1));
    }
    let joined = usize::try_from(began.elapsed().as_secs())?;
    let report: JoinReport = serde_json::from_slice(&load.wait_with_output()?.stdout)?;
    if report.failed > 0 {
        return Err(format!("{} requests failed during the join", report.failed).into());
    }
    let p99 = report.timeline.iter().map(|second| second.p99_ms);
    let quiet = Spread::of(p99.clone().take(QUIET.into()).collect()).median;
    let during = p99.take(joined + 1).skip(QUIET.into());
    let took = during.len();
    Ok((Spread::of(during.map(|p99| p99 / quiet).collect()), took))
}
