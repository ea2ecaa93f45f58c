//! The quarantine of partitions that a node no longer owns. The copies are only a precaution, since
//! the owners have all records. The quarantine begins once every member has acknowledged an epoch
//! in which others own the partition. Only the node's running time counts, so no wall clock is
//! needed.

use std::collections::BTreeMap;
use std::time::Duration;

use super::key::Partition;

/// One old copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Kept {
    /// The epoch in which the partition was first seen retired.
    pub epoch: u64,
    /// Every member has been at that epoch or a later one.
    pub acknowledged: bool,
    /// How long it has been kept since.
    pub waited: Duration,
}

/// All old copies of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Quarantine {
    time: Duration,
    kept: BTreeMap<Partition, Kept>,
}

/// The node's situation when it checks its retired partitions.
#[derive(Debug, Clone, Copy)]
pub struct Observation {
    /// The time since the last check.
    pub elapsed: Duration,
    /// The epoch of its ring.
    pub epoch: u64,
    /// Every member is known to be at that epoch.
    pub acknowledged: bool,
}

impl Quarantine {
    /// A quarantine of length `time`, with the copies that were kept so far.
    pub fn new(time: Duration, kept: impl IntoIterator<Item = (Partition, Kept)>) -> Self {
        let kept = kept.into_iter().collect();
        Self { time, kept }
    }

    /// Updates the set of retired partitions. One that was owned in between starts its quarantine
    /// again.
    pub fn observe(&mut self, seen: Observation, old_copies: impl IntoIterator<Item = Partition>) {
        let mut before = std::mem::take(&mut self.kept);
        for partition in old_copies {
            let fresh = Kept {
                epoch: seen.epoch,
                acknowledged: false,
                waited: Duration::ZERO,
            };
            let mut kept = before.remove(&partition).unwrap_or(fresh);
            if kept.acknowledged {
                kept.waited = self.time.min(kept.waited + seen.elapsed);
            }
            kept.acknowledged |= seen.acknowledged && seen.epoch >= kept.epoch;
            self.kept.insert(partition, kept);
        }
    }

    /// The copies that may be removed now.
    pub fn due(&self) -> Vec<Partition> {
        let due = |kept: &Kept| kept.acknowledged && kept.waited >= self.time;
        let due = self.kept.iter().filter(|(_, kept)| due(kept));
        due.map(|(partition, _)| *partition).collect()
    }

    /// Whether a copy still waits for a member's acknowledgement.
    pub fn waits_for_members(&self) -> bool {
        self.kept.values().any(|kept| !kept.acknowledged)
    }

    /// The time until the last copy may be removed.
    pub fn left(&self) -> Duration {
        let left = |kept: &Kept| self.time.saturating_sub(kept.waited);
        self.kept.values().map(left).max().unwrap_or_default()
    }

    /// The copies by partition.
    pub fn kept(&self) -> impl Iterator<Item = (Partition, Kept)> + '_ {
        self.kept
            .iter()
            .map(|(partition, kept)| (*partition, *kept))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIME: Duration = Duration::from_secs(100);

    fn p(n: u16) -> Partition {
        Partition::new(n).unwrap()
    }

    fn seen(seconds: u64, epoch: u64, acknowledged: bool) -> Observation {
        Observation {
            elapsed: Duration::from_secs(seconds),
            epoch,
            acknowledged,
        }
    }

    #[test]
    fn a_copy_is_kept_for_its_time_after_all_have_acknowledged() {
        let mut quarantine = Quarantine::new(TIME, []);
        let rows = [
            // seconds, epoch, acknowledged by all, then left, due
            (9000, 7, false, 100, false),
            (9000, 7, false, 100, false),
            (9000, 8, true, 100, false),
            (60, 9, false, 40, false),
            (39, 9, false, 1, false),
            (1, 9, false, 0, true),
            (9000, 9, false, 0, true),
        ];
        for (row, (seconds, epoch, acknowledged, left, due)) in rows.into_iter().enumerate() {
            quarantine.observe(seen(seconds, epoch, acknowledged), [p(3)]);
            assert_eq!(quarantine.left(), Duration::from_secs(left), "row {row}");
            assert_eq!(quarantine.due(), [p(3)][..usize::from(due)], "row {row}");
        }
    }

    #[test]
    fn a_partition_that_was_owned_meanwhile_begins_anew() {
        let mut quarantine = Quarantine::new(TIME, []);
        quarantine.observe(seen(0, 7, true), [p(3), p(4)]);
        quarantine.observe(seen(100, 7, true), [p(3), p(4)]);
        assert_eq!(quarantine.due(), [p(3), p(4)]);
        quarantine.observe(seen(1, 8, true), [p(4)]);
        assert_eq!(quarantine.due(), [p(4)]);
        quarantine.observe(seen(1, 9, true), [p(3), p(4)]);
        quarantine.observe(seen(99, 9, true), [p(3), p(4)]);
        assert_eq!(quarantine.due(), [p(4)]);
        let again = Quarantine::new(TIME, quarantine.kept());
        assert_eq!(again, quarantine, "a restart keeps what has been waited");
    }

    #[test]
    fn without_a_time_only_the_acknowledgement_is_waited_for() {
        let mut quarantine = Quarantine::new(Duration::ZERO, []);
        quarantine.observe(seen(50, 7, false), [p(0)]);
        assert!(quarantine.due().is_empty() && quarantine.waits_for_members());
        quarantine.observe(seen(50, 7, true), [p(0)]);
        assert_eq!(quarantine.due(), [p(0)]);
        assert!(!quarantine.waits_for_members());
    }
}
