//! Counts and durations of the calls to one other node.

use std::time::Duration;

use super::counter::{Counters, Label, labels};
use super::histogram::{Histogram, Shown};

labels! {
    /// The kind of a call.
    CallKind {
        /// A batch of reads.
        Read "read",
        /// A batch of writes, answered after they are durable.
        Write "write",
        /// A health probe.
        Probe "probe",
    }
}

labels! {
    /// The outcome of a call.
    CallOutcome {
        /// It was answered.
        Answered "answered",
        /// The connection failed or broke.
        Failed "failed",
        /// It timed out or was cancelled.
        GivenUp "given_up",
    }
}

/// All calls to one node since the start.
#[derive(Debug)]
pub struct CallCounts {
    outcomes: Counters,
    durations: Box<[Histogram]>,
}

impl Default for CallCounts {
    fn default() -> Self {
        let kinds = CallKind::ALL.len();
        Self {
            outcomes: Counters::new(kinds * CallOutcome::ALL.len()),
            durations: (0..kinds).map(|_| Histogram::of_durations()).collect(),
        }
    }
}

impl CallCounts {
    /// Counts the end of a call; its duration counts only if it was answered.
    pub fn ended(&self, kind: CallKind, outcome: CallOutcome, took: Duration) {
        self.outcomes.count(place(kind, outcome));
        if outcome == CallOutcome::Answered
            && let Some(histogram) = self.durations.get(kind.number())
        {
            histogram.took(took);
        }
    }

    /// The number of calls with this outcome.
    pub fn outcomes(&self, kind: CallKind, outcome: CallOutcome) -> u64 {
        self.outcomes.at(place(kind, outcome))
    }

    /// The durations of the answered calls.
    pub fn durations(&self, kind: CallKind) -> Shown {
        let histogram = self.durations.get(kind.number());
        histogram.map_or_default(Histogram::shown)
    }
}

fn place(kind: CallKind, outcome: CallOutcome) -> usize {
    kind.number() * CallOutcome::ALL.len() + outcome.number()
}
