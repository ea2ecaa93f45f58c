//! `quorate backup --status`: the times that a following backup covers.

use std::io;
use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};

use super::round_files::RoundDirectory;
use super::timeline::RecordedFlush;
use crate::cli::failure::CliError;
use crate::clock::{Stamp, stamp};
use crate::terminal::{OutputArgs, Streams, cell, joined, list, printable, span};
use crate::text::quoted;

/// The number of latest flushes that the text output lists. The JSON output lists all flushes.
const SHOWN_FLUSHES: usize = 20;

/// Fails if the backup is further behind than `max_lag`.
pub(super) fn run(
    dir: &Path,
    max_lag: Duration,
    output: OutputArgs,
    streams: &mut Streams<'_>,
) -> Result<(), CliError> {
    let failure = |what: &str| CliError::Backup(format!("{} {what}", dir.display()));
    let directory = RoundDirectory::open(dir)?;
    let directory =
        directory.ok_or_else(|| failure("is not a directory of quorate backup --follow"))?;
    let rounds = directory.timeline("")?;
    let chain = rounds.chain(rounds.latest().map_err(CliError::Backup)?);
    directory.check(chain)?;
    let last = chain.last().cloned().unwrap_or_default();
    // The lag is an absolute difference, because a round with a future timestamp does not cover the present either.
    let lag = Duration::from_millis(last.cluster_now(stamp()).0.abs_diff(last.began));
    let covered = rounds.covered().into_iter();
    let covered = covered.map(|it| json!({"from": it.from.to_string(), "to": it.to.to_string()}));
    let flushes = rounds.flushes();
    let fields = |it: &RecordedFlush| json!({"at": it.time().to_string(), "command": it.0.command, "prefix": it.0.prefix, "token": it.0.token});
    let report = json!({
        "complete_until": Stamp(last.began).to_string(),
        "lag_seconds": lag.as_secs_f64(),
        "round_seconds": Duration::from_millis(last.ended.saturating_sub(last.began)).as_secs_f64(),
        "covered": covered.collect::<Vec<_>>(),
        "base": last.base,
        "damaged": last.damaged,
        "caches": last.caches.prefixes().collect::<Vec<_>>(),
        "flushes": flushes.iter().map(fields).collect::<Vec<_>>(),
    });
    output.report(
        &report,
        |report, streams| show(report, lag, &flushes, streams),
        streams,
    )?;
    streams.data.flush()?;
    if lag > max_lag {
        return Err(failure(&format!(
            "is {} behind: check that quorate backup --follow runs, its messages, and this machine's clock",
            span(lag)
        )));
    }
    last.damage_warning()
        .map(CliError::Backup)
        .map_or(Ok(()), Err)
}

fn show(
    report: &Value,
    lag: Duration,
    flushes: &[RecordedFlush],
    streams: &mut Streams<'_>,
) -> io::Result<()> {
    let (out, mut previous) = (&mut *streams.data, None);
    let until = cell(report.get("complete_until"));
    writeln!(out, "complete up to {until}, {} ago", span(lag))?;
    for times in list(report, "covered") {
        let [from, to] = ["from", "to"].map(|name| cell(times.get(name)));
        if let Some(previous) = previous.replace(to.clone()) {
            writeln!(out, "  gap      {previous} to {from}")?;
        }
        writeln!(out, "  covered  {from} to {to}")?;
    }
    let earlier = flushes.len().saturating_sub(SHOWN_FLUSHES);
    if earlier > 0 {
        writeln!(out, "  flush    and {earlier} earlier, which -o json lists")?;
    }
    for flush in flushes.iter().skip(earlier) {
        writeln!(out, "  flush    {flush}")?;
    }
    if let Some(flush) = flushes.last() {
        let (time, prefix) = (flush.time(), quoted(&printable(&flush.0.prefix)));
        let undo = if flush.0.prefix.is_empty() {
            format!("quorate undo DIR --all --at {time}")
        } else {
            format!("quorate undo DIR --prefix {prefix} --at {time}")
        };
        writeln!(out, "to go back before the last of these: {undo}")?;
    }
    match list(report, "caches") {
        [] => Ok(()),
        caches => writeln!(
            out,
            "caches that are not followed: {}",
            joined(caches, ", ")
        ),
    }
}
