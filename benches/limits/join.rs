//! The latency of clients while a fourth node joins a cluster that holds 100 000 keys.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

use serde::Deserialize;
use tokio::time::Instant;

use super::Outcome;
use super::cells::{Load, PUT, Plan, bench};
use super::process::Processes;
use super::spread::Spread;
use super::systems;

pub(crate) const JOIN: Load = Load {
    name: "mixed 1000/s, during a join",
    op: "mixed",
    keys: 100_000,
    rate: Some(1000),
    ..PUT
};
/// Seconds of the load before the join, and in all.
const QUIET: u8 = 12;
const SECONDS: u32 = 60;

#[derive(Deserialize)]
struct JoinReport {
    failed: u64,
    timeline: Vec<JoinSecond>,
}

#[derive(Deserialize)]
struct JoinSecond {
    p99_ms: f64,
}

/// The p99 of each second of the join, divided by the median of those before.
pub(crate) fn measure(plan: &Plan, dir: &Path, processes: &Processes) -> Outcome<Spread> {
    let (cluster, seeds) = systems::seeded_cluster(processes, dir, &plan.quorate, 3, &[])?;
    let mut load = bench(plan, &cluster, JOIN, SECONDS)?;
    let mut progress = BufReader::new(load.stderr.take().ok_or("no progress")?).lines();
    // The first line with a rate follows the preload.
    progress.find(|line| line.as_ref().is_ok_and(|line| line.contains("/s,")));
    let began = Instant::now();
    sleep(Duration::from_secs(QUIET.into()));
    let client = systems::free_addresses(1)?;
    let addresses = (&*client.concat(), &*systems::free_address()?);
    processes.start(&mut systems::node(
        &plan.quorate,
        dir,
        4,
        addresses,
        &seeds,
    )?)?;
    systems::until(processes, &client, systems::is_ready)?;
    let joined = usize::try_from(began.elapsed().as_secs())?;
    let report: JoinReport = serde_json::from_slice(&load.wait_with_output()?.stdout)?;
    if report.failed > 0 {
        return Err(format!("{} requests failed during the join", report.failed).into());
    }
    let p99 = report.timeline.iter().map(|second| second.p99_ms);
    let quiet = Spread::of(p99.clone().take(QUIET.into()).collect()).median;
    let during = p99.take(joined + 1).skip(QUIET.into());
    Ok(Spread::of(during.map(|p99| p99 / quiet).collect()))
}
