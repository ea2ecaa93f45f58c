//! Decides when the store has shrunk enough to be worth a compaction.

use crate::storage::Counts;

/// Fewer removals are left to the engine's own merges.
const MIN_REMOVED: u64 = 1000;
/// A compaction rewrites all remaining data, so at least this fraction of it must have been
/// removed.
const MIN_FRACTION: u64 = 8;
/// A compaction waits for this many observations without a removal.
const QUIET: u32 = 3;
/// It waits for at most this many observations in total.
const MAX_WAIT: u32 = 60;

/// Follows the size of a store. A value counts twice as much as a tombstone.
#[derive(Debug, Default)]
pub(super) struct Shrinkage {
    /// The largest size since the last compaction.
    peak: u64,
    last: u64,
    quiet: u32,
    waited: u32,
}

impl Shrinkage {
    /// Called once a second while no compaction runs. Says whether one is to begin.
    pub(super) fn observe(&mut self, counts: Counts) -> bool {
        let size = 2 * counts.live + counts.deleted;
        self.peak = self.peak.max(size);
        let is_worth_it = self.peak - size >= MIN_REMOVED.max(size / MIN_FRACTION);
        self.waited = if is_worth_it { self.waited + 1 } else { 0 };
        let is_quiet = is_worth_it && size >= self.last;
        self.quiet = if is_quiet { self.quiet + 1 } else { 0 };
        self.last = size;
        let is_due = self.quiet >= QUIET || self.waited >= MAX_WAIT;
        if is_due {
            (self.peak, self.quiet, self.waited) = (size, 0, 0);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds, of the first 150, at which a compaction begins.
    fn compactions(counts: impl Fn(u64) -> (u64, u64)) -> Vec<u64> {
        let mut shrinkage = Shrinkage::default();
        let is_due = |second: &u64| {
            let (live, deleted) = counts(*second);
            shrinkage.observe(Counts { live, deleted })
        };
        (0..150).filter(is_due).collect()
    }

    #[test]
    fn a_store_is_compacted_once_after_each_large_removal() {
        let removed = |second| match second {
            0..10 => (5000, 0),
            10..100 => (0, 5000),
            _ => (0, 0),
        };
        assert_eq!(compactions(removed), [13, 103]);
        assert_eq!(compactions(|s| (150_000 - 1000 * s, 0)), [76, 144]);
        assert!(compactions(|s| (1000 * s, 1000 * s)).is_empty());
        assert!(compactions(|s| (1_000_000 - 100 * s, 0)).is_empty());
        assert!(compactions(|s| (150 - s, 0)).is_empty());
    }
}
