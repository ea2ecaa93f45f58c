//! P10: one node of five is killed, stopped or slowed under load, which goes through the other four
//! at an even rate. A latency counts from when its operation was due.

use std::time::Duration;

use rustix::process::Signal;

use super::load::{Load, Second, median};
use super::stolen::MachineTime;
use super::testbed::Testbed;
use super::{Outcome, tell};

/// The load: half reads, half writes.
const LOAD: &str = "--op mixed --connections 32 --rate 1000 --keys 2000 --seconds 30";
/// The start and end of the fault, in seconds since the load began.
pub(crate) const BEGIN: usize = 10;
pub(crate) const END: usize = 20;
/// Latency must be back to normal this many seconds after the fault begins.
pub(crate) const DETECTION: usize = 2;
/// A slow node is paused for most of the time.
const PAUSED: Duration = Duration::from_millis(90);
const RUNNING: Duration = Duration::from_millis(10);

/// What happens to the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    /// SIGTERM, and a new start at the end.
    Terminated,
    /// SIGKILL, and a new start at the end.
    Killed,
    /// SIGSTOP, and SIGCONT at the end.
    Stopped,
    Slow,
}

/// Measures reads and writes under three faults. Returns whether the bounds were met.
pub(crate) fn measure() -> Outcome<bool> {
    tell(
        "| fault | success, % | p99 healthy, ms | p99 in the fault's first 2 s, ms | p99 after, ms | ratio \
         | stolen % |",
    )?;
    tell("|---|---|---|---|---|---|---|")?;
    let mut kept = true;
    let mut timelines = Vec::new();
    for fault in [Fault::Killed, Fault::Stopped, Fault::Slow] {
        let machine = MachineTime::now()?;
        let seconds = one(fault)?;
        kept &= row(fault, &seconds, MachineTime::now()?.stolen_since(machine))?;
        timelines.push((fault, seconds));
    }
    tell("\n| p99 by second, ms | healthy | fault | afterwards |\n|---|---|---|---|")?;
    for (fault, seconds) in timelines {
        let shown = |some: &[Second]| {
            let each: Vec<String> = some.iter().map(|s| format!("{:.1}", s.p99_ms)).collect();
            each.join(" ")
        };
        let (before, rest) = seconds.split_at(BEGIN);
        let (during, after) = rest.split_at(END - BEGIN);
        let [before, during, after] = [before, during, after].map(shown);
        tell(&format!("| {fault:?} | {before} | {during} | {after} |"))?;
    }
    Ok(kept)
}

/// Runs the load with one fault in the middle. Returns its timeline.
fn one(fault: Fault) -> Outcome<Vec<Second>> {
    let mut cluster = Testbed::start(5)?;
    let endpoints = cluster.endpoints(4);
    let load = Load::start(&endpoints, LOAD)?;
    inflict(fault, &mut cluster, |due| load.wait_until(due))?;
    load.finish()
}

/// Harms the last node from [`BEGIN`] to [`END`]. `wait_until` takes a time since the load began.
pub(crate) fn inflict(
    fault: Fault,
    cluster: &mut Testbed,
    wait_until: impl Fn(Duration),
) -> Outcome<()> {
    let [begin, end] = [BEGIN, END].map(|second| Duration::from_secs(second as u64));
    wait_until(begin);
    match fault {
        Fault::Terminated | Fault::Killed => {
            let is_graceful = fault == Fault::Terminated;
            cluster.last().signal(if is_graceful {
                Signal::TERM
            } else {
                Signal::KILL
            })?;
            wait_until(end);
            cluster.kill_last()?;
            cluster.start_last()?;
        }
        Fault::Stopped => {
            cluster.last().signal(Signal::STOP)?;
            wait_until(end);
            cluster.last().signal(Signal::CONT)?;
        }
        Fault::Slow => {
            let mut due = begin;
            while due < end {
                for (signal, time) in [(Signal::STOP, PAUSED), (Signal::CONT, RUNNING)] {
                    cluster.last().signal(signal)?;
                    due += time;
                    wait_until(due);
                }
            }
        }
    }
    Ok(())
}

#[expect(
    clippy::cast_precision_loss,
    reason = "thousands of operations are far below 2^52"
)]
fn row(fault: Fault, seconds: &[Second], stolen: f64) -> Outcome<bool> {
    let [healthy, detection, after] = [1..BEGIN, BEGIN..BEGIN + DETECTION, BEGIN + DETECTION..END]
        .map(|range| seconds.get(range).unwrap_or_default());
    let (done, failed): (u64, u64) = seconds.iter().fold((0, 0), |(done, failed), s| {
        (done + s.done, failed + s.failed)
    });
    let success = 100.0 * done as f64 / (done + failed) as f64;
    let worst = detection.iter().map(|s| s.p99_ms).fold(0.0, f64::max);
    let (healthy, after) = (median(healthy), median(after));
    let ratio = after / healthy;
    tell(&format!(
        "| {fault:?} | {success:.3} | {healthy:.1} | {worst:.1} | {after:.1} | {ratio:.2} \
         | {stolen:.0} |"
    ))?;
    Ok(success >= 99.9 && ratio <= 2.0)
}
