//! Histograms of sizes and durations. The buckets are fine enough for the console's percentiles.
//! Prometheus gets every other one.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The upper bucket bounds for durations, in microseconds: six per decade, from 50 µs to 10 s.
pub const MICROS: &[u64] = &[
    50, 70, 100, 150, 200, 300, 500, 700, 1_000, 1_500, 2_000, 3_000, 5_000, 7_000, 10_000, 15_000,
    20_000, 30_000, 50_000, 70_000, 100_000, 150_000, 200_000, 300_000, 500_000, 700_000,
    1_000_000, 1_500_000, 2_000_000, 3_000_000, 5_000_000, 7_000_000, 10_000_000,
];

/// The upper bucket bounds for siblings. A key has at most 100.
pub const SIBLINGS: &[u64] = &[0, 1, 2, 3, 5, 10, 25, 50, 100];

/// A histogram that all threads share.
#[derive(Debug)]
pub struct Histogram {
    bounds: &'static [u64],
    steps: Box<[AtomicU64]>,
    sum: AtomicU64,
}

/// A snapshot of a histogram.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Shown {
    /// The count of each bucket. The last one is the overflow bucket.
    pub steps: Vec<u64>,
    /// The sum of all values.
    pub sum: u64,
}

impl Histogram {
    /// An empty histogram with these upper bounds.
    pub fn new(bounds: &'static [u64]) -> Self {
        Self {
            bounds,
            steps: (0..=bounds.len()).map(|_| AtomicU64::new(0)).collect(),
            sum: AtomicU64::new(0),
        }
    }

    /// An empty histogram of durations.
    pub fn of_durations() -> Self {
        Self::new(MICROS)
    }

    /// Records a duration.
    pub fn took(&self, duration: Duration) {
        // Rounded up, so that nothing is counted as shorter than it was.
        let micros = duration.as_nanos().div_ceil(1000);
        self.met(u64::try_from(micros).unwrap_or(u64::MAX));
    }

    /// Records a value.
    pub fn met(&self, size: u64) {
        let step = self.bounds.partition_point(|bound| *bound < size);
        if let Some(counter) = self.steps.get(step) {
            counter.fetch_add(1, Ordering::Relaxed);
        }
        self.sum.fetch_add(size, Ordering::Relaxed);
    }

    /// The current snapshot.
    pub fn shown(&self) -> Shown {
        let steps = self.steps.iter().map(|step| step.load(Ordering::Relaxed));
        Shown {
            steps: steps.collect(),
            sum: self.sum.load(Ordering::Relaxed),
        }
    }
}

impl Shown {
    /// The number of recorded values.
    pub fn count(&self) -> u64 {
        self.steps.iter().sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_is_counted_in_the_first_step_that_holds_it() {
        let histogram = Histogram::new(SIBLINGS);
        for size in [0, 1, 1, 2, 4, 5, 100, 101, u64::MAX / 2] {
            histogram.met(size);
        }
        let shown = histogram.shown();
        assert_eq!(shown.steps, [1, 2, 1, 0, 2, 0, 0, 0, 1, 2]);
        assert_eq!(shown.count(), 9);
        assert_eq!(shown.sum, 214 + u64::MAX / 2);
    }

    #[test]
    fn a_duration_is_never_counted_as_shorter_than_it_was() {
        let histogram = Histogram::of_durations();
        let nanos = [0, 1, 50_000, 50_001, 10_000_000_000, 10_000_000_001];
        for nanos in nanos {
            histogram.took(Duration::from_nanos(nanos));
        }
        let steps = histogram.shown().steps;
        assert_eq!((steps[0], steps[1]), (3, 1));
        assert_eq!((steps[MICROS.len() - 1], steps[MICROS.len()]), (1, 1));
    }

    #[test]
    fn bounds_rise() {
        for bounds in [MICROS, SIBLINGS] {
            assert!(bounds.is_sorted_by(|a, b| a < b), "{bounds:?}");
        }
    }
}
