//! The results of a benchmark.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::time::Duration;

use hdrhistogram::Histogram;
use serde::Serialize;

use super::BenchOp;
use crate::Error;
use crate::terminal::table;

/// Latencies are kept in microseconds, up to an hour, to three digits.
const LONGEST_US: u64 = 3_600_000_000;
const DIGITS: u8 = 3;

/// Latencies of a single second, which are few, need no more.
const SECOND_DIGITS: u8 = 2;

/// Everything that is counted while a benchmark runs.
pub(super) struct Tally {
    writes: Histogram<u64>,
    /// The name of the writes in the report. A run has only one kind.
    write_name: &'static str,
    reads: Histogram<u64>,
    /// The sums that additions have returned: one bit for each, in words of 64.
    sums: BTreeMap<i64, u64>,
    repeated_sums: u64,
    errors: BTreeMap<String, u64>,
    unsent: u64,
    done: u64,
    /// Latencies and failures, by the second in which the operation was due.
    seconds: Vec<(Histogram<u64>, u64)>,
}

/// The report. Throughput counts successful operations.
#[derive(Debug, Serialize)]
pub struct BenchReport {
    seconds: f64,
    pub(super) operations: u64,
    per_second: f64,
    failed: u64,
    /// By status, or by what happened to the connection.
    errors: BTreeMap<String, u64>,
    /// Due in time and never sent, because their connection was still busy at the end.
    unsent: u64,
    /// Additions that got the same sum as an earlier one; absent if there were no additions.
    #[serde(skip_serializing_if = "Option::is_none")]
    repeated_sums: Option<u64>,
    /// Of each kind of operation.
    latencies: Vec<Latencies>,
    /// Second by second, both kinds together, by when an operation was due.
    timeline: Vec<Latencies>,
}

/// How long the operations of one kind, or of one second, took.
#[derive(Debug, Serialize)]
struct Latencies {
    /// From the beginning; 0 is the first.
    #[serde(skip_serializing_if = "Option::is_none")]
    second: Option<usize>,
    #[serde(skip_serializing_if = "Option::is_none")]
    op: Option<&'static str>,
    operations: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    failed: Option<u64>,
    p50_ms: f64,
    p99_ms: f64,
    #[serde(rename = "p99.9_ms", skip_serializing_if = "Option::is_none")]
    p999_ms: Option<f64>,
    max_ms: f64,
}

#[expect(
    clippy::expect_used,
    reason = "the bounds are constants, and a test makes one"
)]
fn histogram(digits: u8) -> Histogram<u64> {
    Histogram::new_with_bounds(1, LONGEST_US, digits).expect("the bounds are valid")
}

impl Default for Tally {
    fn default() -> Self {
        Self {
            writes: histogram(DIGITS),
            write_name: "put",
            reads: histogram(DIGITS),
            sums: BTreeMap::new(),
            repeated_sums: 0,
            errors: BTreeMap::new(),
            unsent: 0,
            done: 0,
            seconds: Vec::new(),
        }
    }
}

impl Tally {
    /// Records a success. `due` is measured from the start.
    pub(super) fn success(&mut self, op: BenchOp, due: Duration, took: Duration) {
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX).max(1);
        let write_name = match op {
            BenchOp::Put | BenchOp::Kv => Some("put"),
            BenchOp::Add => Some("add"),
            BenchOp::Insert => Some("insert"),
            BenchOp::Get | BenchOp::Mixed | BenchOp::List => None,
        };
        let histogram = match write_name {
            Some(name) => {
                self.write_name = name;
                &mut self.writes
            }
            None => &mut self.reads,
        };
        histogram.saturating_record(micros);
        self.done += 1;
        self.second(due).0.saturating_record(micros);
    }

    /// Records the result of an addition.
    pub(super) fn sum(&mut self, sum: i64) {
        let (word, bit) = (self.sums.entry(sum >> 6).or_default(), 1 << (sum & 63));
        self.repeated_sums += u64::from(*word & bit != 0);
        *word |= bit;
    }

    /// Records a failure. During warm-up it belongs to no second.
    pub(super) fn error(&mut self, due: Option<Duration>, what: String) {
        *self.errors.entry(what).or_default() += 1;
        if let Some(due) = due {
            self.second(due).1 += 1;
        }
    }

    fn second(&mut self, due: Duration) -> &mut (Histogram<u64>, u64) {
        let at = usize::try_from(due.as_secs()).unwrap_or(usize::MAX);
        while self.seconds.len() <= at {
            self.seconds.push((histogram(SECOND_DIGITS), 0));
        }
        #[expect(clippy::indexing_slicing, reason = "it was made above")]
        &mut self.seconds[at]
    }

    /// Operations that were due and never sent.
    pub(super) fn unsent(&mut self, count: u64) {
        self.unsent += count;
    }

    /// Successes and errors so far.
    pub(super) fn progress(&self) -> (u64, u64) {
        (self.done, self.errors.values().sum())
    }

    /// The errors so far, which are then forgotten.
    pub(super) fn take_errors(&mut self) -> BTreeMap<String, u64> {
        std::mem::take(&mut self.errors)
    }

    pub(super) fn report(&self, over: Duration) -> BenchReport {
        let of_op = |(op, of): (_, &Histogram<u64>)| Latencies {
            op: Some(op),
            p999_ms: Some(quantile(of, 0.999)),
            ..Latencies::of(of)
        };
        let of_second = |(second, (of, failed)): (_, &(Histogram<u64>, u64))| Latencies {
            second: Some(second),
            failed: Some(*failed),
            ..Latencies::of(of)
        };
        let ops = [(self.write_name, &self.writes), ("get", &self.reads)];
        let measured = ops.into_iter().filter(|(_, of)| !of.is_empty());
        let seconds = over.as_secs_f64();
        BenchReport {
            seconds,
            operations: self.done,
            per_second: (as_float(self.done) / seconds * 100.0).round() / 100.0,
            failed: self.errors.values().sum(),
            errors: self.errors.clone(),
            unsent: self.unsent,
            repeated_sums: (!self.sums.is_empty()).then_some(self.repeated_sums),
            latencies: measured.map(of_op).collect(),
            timeline: self.seconds.iter().enumerate().map(of_second).collect(),
        }
    }
}

impl Latencies {
    fn of(of: &Histogram<u64>) -> Self {
        Self {
            second: None,
            op: None,
            operations: of.len(),
            failed: None,
            p50_ms: quantile(of, 0.5),
            p99_ms: quantile(of, 0.99),
            p999_ms: None,
            max_ms: as_float(of.max()) / 1000.0,
        }
    }

    /// The cells of a table, without those that are not there.
    fn row(&self) -> Vec<String> {
        let first = (self.second.map(|n| n.to_string())).or(self.op.map(str::to_owned));
        let counts = [Some(self.operations), self.failed].into_iter().flatten();
        let times = [
            Some(self.p50_ms),
            Some(self.p99_ms),
            self.p999_ms,
            Some(self.max_ms),
        ];
        let times = times.into_iter().flatten().map(|ms| format!("{ms:.2}"));
        let counts = counts.map(|n| n.to_string());
        first.into_iter().chain(counts).chain(times).collect()
    }
}

fn quantile(of: &Histogram<u64>, quantile: f64) -> f64 {
    as_float(of.value_at_quantile(quantile)) / 1000.0
}

#[expect(
    clippy::cast_precision_loss,
    reason = "counts and microseconds of a benchmark are far below 2^52"
)]
fn as_float(number: u64) -> f64 {
    number as f64
}

impl BenchReport {
    /// Fails if two additions got the same sum.
    pub fn check(&self) -> Result<(), Error> {
        match self.repeated_sums {
            None | Some(0) => Ok(()),
            Some(count) => Err(Error::RepeatedSums(count)),
        }
    }

    /// Writes it for people, every second for itself if that is wanted.
    pub fn table(&self, timeline: bool, out: &mut dyn Write) -> io::Result<()> {
        let (rate, seconds) = (self.per_second, self.seconds);
        writeln!(out, "{rate:.0} operations/s over {seconds} s")?;
        let head = ["OP", "COUNT", "P50 MS", "P99 MS", "P99.9 MS", "MAX MS"];
        rows(&head, &self.latencies, out)?;
        for (what, count) in &self.errors {
            writeln!(out, "{count} × {what}")?;
        }
        if self.unsent > 0 {
            writeln!(out, "{} scheduled operations were never sent", self.unsent)?;
        }
        if self.repeated_sums == Some(0) {
            writeln!(out, "all sums differ")?;
        }
        if timeline {
            let head = ["SECOND", "COUNT", "FAILED", "P50 MS", "P99 MS", "MAX MS"];
            rows(&head, &self.timeline, out)?;
        }
        Ok(())
    }
}

fn rows(head: &[&str], latencies: &[Latencies], out: &mut dyn Write) -> io::Result<()> {
    let head = head.iter().map(ToString::to_string).collect();
    let rows = latencies.iter().map(Latencies::row);
    table(out, &std::iter::once(head).chain(rows).collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_counts_successes_and_names_errors() {
        let mut tally = Tally::default();
        for ms in 1..=1000 {
            let due = Duration::from_secs(if ms > 900 { 2 } else { 0 });
            tally.success(BenchOp::Put, due, Duration::from_millis(ms));
        }
        tally.error(None, "503".to_owned());
        tally.error(Some(Duration::from_millis(1999)), "503".to_owned());
        tally.unsent(3);
        assert_eq!(tally.progress(), (1000, 2));
        let report = tally.report(Duration::from_secs(4));
        assert_eq!(
            (report.operations, report.failed, report.unsent),
            (1000, 2, 3)
        );
        assert!((report.per_second - 250.0).abs() < 0.01);
        let p99s: Vec<f64> = report.timeline.iter().map(|m| m.p99_ms.round()).collect();
        for (got, want) in p99s.iter().zip([891.0, 0.0, 999.0]) {
            assert!((got - want).abs() <= want / 50.0, "{got}, not {want}");
        }
        let [puts] = &report.latencies[..] else {
            panic!("{report:?}");
        };
        for (got, want) in [
            (puts.p50_ms, 500.0),
            (puts.p99_ms, 990.0),
            (puts.p999_ms.unwrap(), 999.0),
            (puts.max_ms, 1000.0),
        ] {
            assert!((got - want).abs() < want / 500.0, "{got}, not {want}");
        }
        let mut out = Vec::new();
        report.table(true, &mut out).unwrap();
        let text = String::from_utf8(out).unwrap();
        for part in [
            "250 operations/s over 4 s",
            "\nput  1000",
            "2 × 503",
            "3 scheduled operations",
            "\n0       900    0       ",
            "\n1       0      1       0.00    0.00    0.00",
            "\n2       100    0       ",
        ] {
            assert!(text.contains(part), "{text}");
        }
    }

    #[test]
    fn a_sum_that_comes_twice_fails_the_check() {
        let mut tally = Tally::default();
        for sum in (-200..200).chain([i64::MIN, i64::MAX]) {
            tally.sum(sum);
        }
        tally.report(Duration::from_secs(1)).check().unwrap();
        for sum in [-1, 64, i64::MAX] {
            tally.sum(sum);
        }
        let checked = tally.report(Duration::from_secs(1)).check();
        assert!(
            matches!(checked, Err(Error::RepeatedSums(3))),
            "{checked:?}"
        );
    }

    #[test]
    fn latencies_beyond_all_bounds_are_kept_at_the_bound() {
        let mut tally = Tally::default();
        for took in [0, 100_000] {
            tally.success(BenchOp::Get, Duration::ZERO, Duration::from_secs(took));
        }
        assert_eq!(tally.report(Duration::from_secs(1)).operations, 2);
    }
}
