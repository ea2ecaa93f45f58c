//! Decides when the store has shrunk enough to be worth a compaction, or needs its space.

use crate::storage::{Counts, Space};

/// Fewer removals are left to the engine's own merges, while the disk has ample space.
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
    /// The number of commits when the last compaction began.
    compacted: Option<u64>,
}

impl Shrinkage {
    /// Called once a second while no compaction runs. Says whether one is to begin. On a full disk that is
    /// so after any commit of data, since the counts show neither replaced values nor their sizes.
    pub(super) fn observe(&mut self, counts: Counts, space: Space, commits: u64) -> bool {
        let size = 2 * counts.live + counts.deleted;
        self.peak = self.peak.max(size);
        let least = if space == Space::Ample {
            MIN_REMOVED
        } else {
            1
        };
        let is_worth_it = self.peak - size >= least.max(size / MIN_FRACTION);
        self.waited = if is_worth_it { self.waited + 1 } else { 0 };
        let is_quiet = is_worth_it && size >= self.last;
        self.quiet = if is_quiet { self.quiet + 1 } else { 0 };
        self.last = size;
        let is_needed = space == Space::Full && self.compacted != Some(commits);
        let is_due = is_needed || self.quiet >= QUIET || self.waited >= MAX_WAIT;
        if is_due {
            self.compacted = Some(commits);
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
            shrinkage.observe(Counts { live, deleted }, Space::Ample, *second)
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

    #[test]
    fn p13_a_few_removals_suffice_on_a_low_disk_and_any_commit_on_a_full_one() {
        for (space, expected) in [(Space::Low, vec![13]), (Space::Full, vec![0, 10])] {
            let mut shrinkage = Shrinkage::default();
            let is_due = |second: &u64| {
                let (live, commits) = if *second < 10 { (20, 1) } else { (10, 2) };
                shrinkage.observe(Counts { live, deleted: 0 }, space, commits)
            };
            assert_eq!((0..150).filter(is_due).collect::<Vec<_>>(), expected);
        }
    }
}
