//! P8: the time until all replicas are equal, and whether repair traffic then stops.

use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::testbed::{Testbed, until};
use super::{Outcome, bench, run, tell};

/// The longest wait. It exceeds every bound.
const MAX_WAIT: Duration = Duration::from_mins(10);
/// No repair traffic may be sent for this long once the replicas are equal.
const IDLE: Duration = Duration::from_secs(10);

/// Measures all three cases. Returns whether the bounds were met.
pub(crate) fn measure() -> Outcome<bool> {
    tell("| what was missed | keys | equal after, s | bound, s | then sent while idle |")?;
    tell("|---|---|---|---|---|")?;
    let hinted = hinted()?;
    let mut cluster = Testbed::start(3)?;
    write(&cluster, 3, 100_000, 1024)?;
    settle(&cluster)?;
    let alone = by_comparison(&mut cluster)?;
    let wiped = wiped(&mut cluster)?;
    Ok(hinted && alone && wiped)
}

/// Writes keys through the first `through` nodes.
fn write(cluster: &Testbed, through: usize, keys: u32, bytes: u32) -> Outcome<()> {
    let flags = format!("--op get --seconds 1 --keys {keys} --value-size {bytes}");
    let report = run(bench(&cluster.endpoints(through), &flags)?)?;
    match report["failed"].as_u64() {
        Some(0) => Ok(()),
        _ => Err(format!("writing failed: {}", report["errors"]).into()),
    }
}

/// One of five nodes is away while keys are written; fallbacks keep hints for it.
fn hinted() -> Outcome<bool> {
    let mut cluster = Testbed::start(5)?;
    cluster.kill_last()?;
    write(&cluster, 4, 10_000, 100)?;
    cluster.start_last()?;
    cluster.wait_ready()?;
    let began = Instant::now();
    until(MAX_WAIT, || {
        let has_none = |status: &Value| status["hints"] == serde_json::json!({});
        Ok(cluster.ask_all("/status")?.iter().all(has_none))
    })?;
    settle(&cluster)?;
    row(
        &cluster,
        "all writes, by hints",
        10_000,
        began.elapsed(),
        10,
    )
}

/// One of three nodes is down while 1 % of the keys are rewritten. No fallback exists to hold
/// hints.
fn by_comparison(cluster: &mut Testbed) -> Outcome<bool> {
    cluster.kill_last()?;
    write(cluster, 2, 1000, 1024)?;
    cluster.start_last()?;
    cluster.wait_ready()?;
    let took = settle(cluster)?;
    row(cluster, "1 %, by comparison alone", 100_000, took, 60)
}

/// One of three nodes loses its disk.
fn wiped(cluster: &mut Testbed) -> Outcome<bool> {
    cluster.kill_last()?;
    cluster.last().wipe()?;
    let began = Instant::now();
    cluster.start_last()?;
    cluster.wait_ready()?;
    settle(cluster)?;
    let took = began.elapsed();
    row(cluster, "everything: a lost disk", 100_000, took, 300)
}

/// Waits until all owners of every partition have the same root.
fn settle(cluster: &Testbed) -> Outcome<Duration> {
    until(MAX_WAIT, || {
        let mut of: BTreeMap<String, Value> = BTreeMap::new();
        for mut merkle in cluster.ask_all("/merkle")? {
            let Value::Object(roots) = merkle["roots"].take() else {
                return Ok(false);
            };
            for (partition, root) in roots {
                let first = of.entry(partition).or_insert_with(|| root.clone());
                if root.is_null() || *first != root {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    })
}

/// Counts anti-entropy messages, apart from the comparison of roots.
fn exchanges(cluster: &Testbed) -> Outcome<u64> {
    let of = |status: &Value| status["anti_entropy"]["exchanges"].as_u64();
    Ok(cluster.ask_all("/status")?.iter().filter_map(of).sum())
}

fn row(cluster: &Testbed, what: &str, keys: u32, took: Duration, bound: u64) -> Outcome<bool> {
    // Lets exchanges that are still in progress finish.
    sleep(Duration::from_secs(3));
    let before = exchanges(cluster)?;
    sleep(IDLE);
    let sent = exchanges(cluster)? - before;
    let seconds = took.as_secs_f64();
    tell(&format!(
        "| {what} | {keys} | {seconds:.1} | {bound} | {sent} |"
    ))?;
    Ok(sent == 0 && took <= Duration::from_secs(bound))
}
