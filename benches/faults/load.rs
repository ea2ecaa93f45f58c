//! A load at a constant rate, with results for each second.

use std::io::{BufRead, BufReader, Lines};
use std::process::{Child, ChildStderr, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::{Outcome, bench};

/// The measured time that has passed when `quorate bench` prints its first progress line.
const FIRST_PROGRESS: Duration = Duration::from_millis(500);

/// A running `quorate bench`.
pub(crate) struct Load {
    bench: Child,
    words: Lines<BufReader<ChildStderr>>,
    first_progress: Instant,
}

/// One second of the load.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Second {
    pub(crate) done: u64,
    pub(crate) failed: u64,
    pub(crate) p99_ms: f64,
}

impl Load {
    /// Starts the load, and waits until its measurement has begun.
    pub(crate) fn start(endpoints: &[String], flags: &str) -> Outcome<Self> {
        let mut bench = bench(endpoints, flags)?.stderr(Stdio::piped()).spawn()?;
        let words = bench.stderr.take().map(BufReader::new).ok_or("no words")?;
        let mut words = words.lines();
        let mut said = words.by_ref().map_while(Result::ok);
        said.find(|word| word.contains("/s,"));
        Ok(Self {
            bench,
            words,
            first_progress: Instant::now(),
        })
    }

    /// The time since the measurement began.
    pub(crate) fn elapsed(&self) -> Duration {
        FIRST_PROGRESS + self.first_progress.elapsed()
    }

    /// Sleeps until the measurement has run for `due`.
    pub(crate) fn wait_until(&self, due: Duration) {
        sleep(due.saturating_sub(self.elapsed()));
    }

    /// Waits until the load ends, and returns its timeline.
    pub(crate) fn finish(self) -> Outcome<Vec<Second>> {
        self.words.map_while(Result::ok).for_each(drop);
        let output = self.bench.wait_with_output()?;
        let report: Value = serde_json::from_slice(&output.stdout)?;
        let seconds = report["timeline"].as_array().ok_or("no timeline")?;
        Ok(seconds.iter().map(second).collect())
    }
}

fn second(moment: &Value) -> Second {
    Second {
        done: moment["operations"].as_u64().unwrap_or(0),
        failed: moment["failed"].as_u64().unwrap_or(0),
        p99_ms: moment["p99_ms"].as_f64().unwrap_or(f64::NAN),
    }
}

/// The median of the p99 of each second. It ignores single seconds in which the machine was busy.
pub(crate) fn median(seconds: &[Second]) -> f64 {
    let mut all: Vec<f64> = seconds.iter().map(|second| second.p99_ms).collect();
    all.sort_by(f64::total_cmp);
    all.get(all.len() / 2).copied().unwrap_or(f64::NAN)
}
