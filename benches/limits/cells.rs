//! One system under one load.

use std::io::{BufRead, BufReader, Read};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use serde::Deserialize;

use super::Outcome;
use super::machine::MachineTime;
use super::process::{cpu_seconds, disk_kb};
use super::systems::System;

/// What to do.
#[derive(Debug)]
pub(crate) struct Plan {
    /// Whole seconds, at least 2, that a cell takes besides its preload and warm-up.
    pub(crate) seconds: u32,
    /// How often everything is measured.
    pub(crate) repeats: u32,
    /// The program whose nodes are measured, and whose `bench` measures.
    pub(crate) quorate: PathBuf,
    /// An earlier program to compare it with.
    pub(crate) release: Option<PathBuf>,
}

/// One system under one load, once.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Cell {
    pub(crate) per_second: f64,
    pub(crate) p50_ms: f64,
    pub(crate) p99_ms: f64,
    /// Seconds of CPU of all the system's processes for a thousand operations.
    pub(crate) cpu_per_1000: f64,
    /// Written to the disk for one operation, by anything on the machine.
    pub(crate) disk_kb: f64,
    pub(crate) failed: f64,
    /// The percentage of CPU time that a hypervisor kept.
    pub(crate) stolen: f64,
}

/// A kind of load.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Load {
    pub(crate) name: &'static str,
    pub(crate) op: &'static str,
    pub(crate) connections: usize,
    pub(crate) keys: usize,
    pub(crate) value_bytes: usize,
    /// Operations a second, if not as many as will go.
    pub(crate) rate: Option<u32>,
}

pub(crate) const PUT: Load = Load {
    name: "PUT c=64",
    op: "put",
    connections: 64,
    keys: 10_000,
    value_bytes: 100,
    rate: None,
};
/// A write without a clock.
pub(crate) const PUT_PLAIN: Load = Load {
    name: "PUT at /kv/ c=64",
    op: "kv",
    ..PUT
};
pub(crate) const GET: Load = Load {
    name: "GET c=64",
    op: "get",
    ..PUT
};
/// Writing 10 000 keys over one connection would take longer than measuring it.
pub(crate) const PUT_ALONE: Load = Load {
    name: "PUT c=1",
    connections: 1,
    keys: 200,
    ..PUT
};
pub(crate) const GET_ALONE: Load = Load {
    name: "GET c=1",
    op: "get",
    ..PUT_ALONE
};
/// Hardly any two of these share a sync.
pub(crate) const PUT_SLOWLY: Load = Load {
    name: "PUT 500/s",
    keys: 200,
    value_bytes: 200,
    rate: Some(500),
    ..PUT
};

#[derive(Deserialize)]
struct Report {
    per_second: f64,
    failed: f64,
    latencies: Vec<Latencies>,
}

#[derive(Deserialize)]
struct Latencies {
    p50_ms: f64,
    p99_ms: f64,
}

/// Starts `quorate bench`.
pub(crate) fn bench(
    plan: &Plan,
    system: &System,
    load: Load,
    seconds: u32,
) -> std::io::Result<Child> {
    Command::new(&plan.quorate)
        .args(["bench", "-o", "json", "--op", load.op])
        .arg(format!("--value-size={}", load.value_bytes))
        .arg(format!("--connections={}", load.connections))
        .arg(format!("--keys={}", load.keys))
        .arg(format!("--seconds={seconds}"))
        .args(load.rate.map(|rate| format!("--rate={rate}")))
        .args(["--endpoints", &system.endpoints.join(",")])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
}

/// Runs `quorate bench`.
pub(crate) fn cell(plan: &Plan, system: &System, load: Load) -> Outcome<Cell> {
    finish(bench(plan, system, load, plan.seconds)?, system)
}

/// Waits for a `quorate bench` that has just started. It prints its progress once a second; the CPU
/// time is taken from its first such line to its last.
pub(crate) fn finish(mut bench: Child, system: &System) -> Outcome<Cell> {
    let before = MachineTime::now()?;
    let (said, cpu, disk_kb) = listen(bench.stderr.take(), system)?;
    let mut report = String::new();
    if let Some(mut out) = bench.stdout.take() {
        out.read_to_string(&mut report)?;
    }
    if !bench.wait()?.success() {
        return Err(format!("a benchmark failed:\n{said}").into());
    }
    let report: Report = serde_json::from_str(&report)?;
    let latencies = report.latencies.first().ok_or("no latencies")?;
    Ok(Cell {
        per_second: report.per_second,
        p50_ms: latencies.p50_ms,
        p99_ms: latencies.p99_ms,
        cpu_per_1000: cpu,
        disk_kb,
        failed: report.failed,
        stolen: MachineTime::now()?.stolen_since(before),
    })
}

/// Everything that was said, the CPU seconds for a thousand operations, and the KB written for one.
fn listen(progress: Option<impl Read>, system: &System) -> Outcome<(String, f64, f64)> {
    let (mut said, mut first, mut last, mut done) = (String::new(), None, (0.0, 0.0), 0.0);
    for line in progress
        .map(BufReader::new)
        .into_iter()
        .flat_map(BufRead::lines)
    {
        let line = line?;
        if let Some((count, _)) = line.trim().split_once("/s,") {
            last = (cpu_seconds(&system.ids)?, disk_kb().unwrap_or(f64::NAN));
            match first {
                None => first = Some(last),
                Some(_) => done += count.parse::<f64>()?,
            }
        }
        said.push_str(&line);
        said.push('\n');
    }
    let first = first.unwrap_or(last);
    let (cpu, disk) = (last.0 - first.0, last.1 - first.1);
    Ok((said, 1000.0 * cpu / done, disk / done))
}
