//! Clusters of several programs, or of one with several flags, side by side under the same load.
//!
//! The speed of a shared machine changes from one second to the next. So the loads take turns that are
//! much shorter than that, and all clusters meet the same conditions.

use std::fmt::Write;
use std::path::Path;
use std::thread::{ScopedJoinHandle, scope, sleep};
use std::time::Duration;

use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use super::Outcome;
use super::cells::{Cell, GET, Load, PUT, Plan, bench, finish};
use super::process::Processes;
use super::spread::Spread;
use super::systems::{self, System};

const LOADS: [Load; 2] = [PUT, GET];
/// How long one load runs while the others are stopped.
const TURN: Duration = Duration::from_millis(120);
/// Lets a cluster answer the last requests of its turn.
const BETWEEN_TURNS: Duration = Duration::from_millis(6);

/// Each cluster is a program and its flags, separated by blanks.
pub(crate) fn measure(
    plan: &Plan,
    clusters: &[&str],
    dir: &Path,
    processes: &Processes,
) -> Outcome<String> {
    let mut systems = Vec::new();
    for (i, said) in clusters.iter().enumerate() {
        let words: Vec<&str> = said.split_whitespace().collect();
        let [program, flags @ ..] = &words[..] else {
            return Err(super::USAGE.into());
        };
        let (own, program) = (dir.join(i.to_string()), Path::new(program));
        systems.push(systems::cluster(processes, &own, program, 3, flags)?);
    }
    let mut cells: Vec<Vec<Cell>> = vec![Vec::new(); systems.len() * LOADS.len()];
    for _ in 0..plan.repeats {
        for (load, rows) in LOADS.iter().zip(cells.chunks_mut(systems.len().max(1))) {
            for (row, cell) in rows.iter_mut().zip(in_turns(plan, &systems, *load)?) {
                row.push(cell);
            }
        }
    }
    Ok(render(clusters, &cells)?)
}

/// One cell for each system. Its latencies include the turns of the others, and mean nothing.
fn in_turns(plan: &Plan, systems: &[System], load: Load) -> Outcome<Vec<Cell>> {
    let seconds = plan.seconds * u32::try_from(systems.len())?;
    scope(|scope| {
        let (mut loads, mut cells) = (Vec::new(), Vec::new());
        for system in systems {
            let bench = bench(plan, system, load, seconds)?;
            loads.push(pidfd_open(Pid::from_child(&bench), PidfdFlags::empty())?);
            cells.push(scope.spawn(move || finish(bench, system)));
        }
        // A load that has ended takes no signal, and leaves its turn unused.
        let signal = |load, signal| pidfd_send_signal(load, signal).unwrap_or_default();
        for load in &loads {
            signal(load, Signal::STOP);
        }
        while !cells.iter().all(ScopedJoinHandle::is_finished) {
            for load in &loads {
                signal(load, Signal::CONT);
                sleep(TURN);
                signal(load, Signal::STOP);
                sleep(BETWEEN_TURNS);
            }
        }
        let joined = cells.into_iter().map(ScopedJoinHandle::join);
        joined
            .map(|cell| cell.unwrap_or_else(|_| Err("a measuring thread has panicked".into())))
            .collect()
    })
}

/// Ratios are to the first cluster, within a repeat.
fn render(clusters: &[&str], cells: &[Vec<Cell>]) -> Result<String, std::fmt::Error> {
    let mut out = String::from(
        "| cluster | load | CPU-s/1000 | CPU, of the first\'s | ops/s, of the first\'s | failed | stolen % |\n\
         |---|---|---|---|---|---|---|\n",
    );
    for (Load { name: load, .. }, rows) in LOADS.iter().zip(cells.chunks(clusters.len())) {
        let Some(first) = rows.first() else { continue };
        for (said, row) in clusters.iter().zip(rows) {
            let of = |figure: fn(&Cell) -> f64| Spread::of(row.iter().map(figure).collect());
            let ratio = |figure: fn(&Cell) -> f64| {
                let pairs = row.iter().zip(first);
                Spread::of(pairs.map(|(a, b)| figure(a) / figure(b)).collect())
            };
            let shown = [
                of(|c| c.cpu_per_1000).shown(4),
                ratio(|c| c.cpu_per_1000).shown(3),
                ratio(|c| c.per_second).shown(3),
                of(|c| c.failed).shown(0),
                of(|c| c.stolen).shown(0),
            ];
            writeln!(out, "| {said} | {load} | {} |", shown.join(" | "))?;
        }
    }
    Ok(out)
}
