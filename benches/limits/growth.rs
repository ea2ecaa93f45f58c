//! What a request and an idle node cost as the keys and the nodes become more.

use std::fmt::Write;
use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

use super::Outcome;
use super::cells::{Load, PUT, Plan, cell};
use super::process::{Processes, cpu_seconds, largest_rss};
use super::systems;

/// Nodes and keys.
const SIZES: [(u8, usize); 5] = [
    (3, 10_000),
    (3, 100_000),
    (3, 1_000_000),
    (5, 10_000),
    (9, 10_000),
];
/// For the engine's last merges, and again for the measurement of an idle cluster.
const REST: Duration = Duration::from_secs(10);

const MIXED: Load = Load { op: "mixed", ..PUT };
/// Few operations share a message or a sync at this rate, whatever the number of nodes.
const PACED: Load = Load {
    rate: Some(1000),
    ..MIXED
};

/// One cluster after the other, under half reads and half writes.
pub(crate) fn measure(plan: &Plan, dir: &Path, processes: &Processes) -> Outcome<String> {
    let mut out = String::from(
        "| nodes | keys | ops/s | p99 ms | CPU-s/1000 | the same at 1000 ops/s | failed \
         | idle node, % of a core | MiB |\n\
         |---|---|---|---|---|---|---|---|---|\n",
    );
    for (nodes, keys) in SIZES {
        let dir = dir.join(format!("{nodes}-{keys}"));
        let cluster = systems::cluster(processes, &dir, &plan.quorate, nodes.into(), &[])?;
        let busy = cell(plan, &cluster, Load { keys, ..MIXED })?;
        let paced = cell(plan, &cluster, PACED)?;
        sleep(REST);
        let before = cpu_seconds(&cluster.ids)?;
        sleep(REST);
        let idle = (cpu_seconds(&cluster.ids)? - before) / REST.as_secs_f64() / f64::from(nodes);
        let (idle, mib) = (100.0 * idle, largest_rss(&cluster.ids)?);
        writeln!(
            out,
            "| {nodes} | {keys} | {:.0} | {:.1} | {:.3} | {:.3} | {} | {idle:.1} | {mib:.0} |",
            busy.per_second,
            busy.p99_ms,
            busy.cpu_per_1000,
            paced.cpu_per_1000,
            busy.failed + paced.failed
        )?;
        processes.kill_all();
    }
    Ok(out)
}
