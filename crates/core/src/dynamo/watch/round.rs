//! Finds every key that has changed, and knows when it has found them all.
//!
//! An acknowledged write is in the commit logs of W owners. So a reader of the logs misses none while fewer than
//! W owners of each partition are silent, or have lost a part of their log.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{LogPosition, Notices};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::Ring;

/// The next entries of one member's commit log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogPage {
    pub notices: Notices,
    /// Whether the log has no further entry.
    pub is_last: bool,
}

/// How far a reader has come in the log of each member.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoundCursor {
    epoch: u64,
    /// The members of the ring with that epoch, each with the reader's position in its log.
    members: BTreeMap<NodeId, Option<LogMark>>,
    /// The end of the last page of the shard's notices, if the shard may hold some of the keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shard: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct LogMark {
    at: LogPosition,
    /// Whether the keys of the member's commits before `at` have been reported, by this member or by the other members.
    counts: bool,
}

/// Which writes are covered by the keys that have been reported so far. Of two sources, the greater one counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RoundProgress {
    /// The reported keys cover every write that owners acknowledged after the last gap and before this step.
    Complete,
    /// Further keys follow in the next step.
    Behind,
    /// Changes may have been missed. All changes from now on will be reported.
    Gap,
}

/// How many owners a read needs, so that it meets every write with this quorum.
pub fn round_quorum(ring: &Ring, write_quorum: usize) -> usize {
    let owners = ring.replicas.min(ring.members.len());
    owners.saturating_sub(write_quorum) + 1
}

/// Whether the members for which `lacks` is true include enough owners of some partition to meet the write quorum.
fn may_write_alone(ring: &Ring, write_quorum: usize, lacks: impl Fn(&NodeId) -> bool) -> bool {
    let rows = ring.placements.iter();
    let mut sets = rows.flat_map(|row| std::iter::once(&row.owners).chain(&row.incoming));
    sets.any(|set| set.iter().filter(|id| lacks(id)).count() >= write_quorum.min(set.len()))
}

impl RoundCursor {
    /// Where the member's next page begins.
    pub fn position(&self, member: &NodeId) -> Option<LogPosition> {
        self.mark(member).map(|mark| mark.at)
    }

    fn mark(&self, member: &NodeId) -> Option<LogMark> {
        self.members.get(member).copied().flatten()
    }

    /// Stops relying on a member's log for now, after a key was read without that member. A write may have reached only
    /// that member at the time of the read, and may be acknowledged afterwards.
    pub fn doubt(&mut self, member: &NodeId) {
        if let Some(Some(mark)) = self.members.get_mut(member) {
            mark.counts = false;
        }
    }

    /// Moves the cursor past the pages of the members that have answered. If too few members have answered, it returns
    /// `None` and leaves the cursor unchanged.
    pub fn advance(
        &mut self,
        ring: &Ring,
        write_quorum: usize,
        pages: &BTreeMap<NodeId, LogPage>,
    ) -> Option<RoundProgress> {
        if may_write_alone(ring, write_quorum, |id| !pages.contains_key(id)) {
            return None;
        }
        let goes_on = |id: &NodeId| {
            pages
                .get(id)
                .is_some_and(|page| page.notices.keys.is_some())
        };
        let counts = |id: &NodeId| goes_on(id) && self.mark(id).is_some_and(|mark| mark.counts);
        // Once keys have changed their engine, the logs of their source tell nothing more of them.
        let has_switched = ring.key_table().switched > self.epoch;
        let progress = if has_switched || self.may_have_missed(ring, write_quorum, |id| !counts(id))
        {
            RoundProgress::Gap
        } else if pages.values().all(|page| page.is_last) {
            RoundProgress::Complete
        } else {
            RoundProgress::Behind
        };
        let mark = |id: &NodeId| {
            let Some(page) = pages.get(id) else {
                return self.mark(id).filter(|_| progress != RoundProgress::Gap);
            };
            let counts = match progress {
                RoundProgress::Gap => true,
                // The other members have now reported the writes from before the reader's first
                // position in this member's log.
                RoundProgress::Complete => goes_on(id),
                RoundProgress::Behind => counts(id),
            };
            let at = page.notices.end;
            Some(LogMark { at, counts })
        };
        let members = ring.members.iter().map(|it| (it.id.clone(), mark(&it.id)));
        (self.members, self.epoch) = (members.collect(), ring.epoch);
        Some(progress)
    }

    fn may_have_missed(
        &self,
        ring: &Ring,
        write_quorum: usize,
        lacks: impl Fn(&NodeId) -> bool,
    ) -> bool {
        if self.epoch == ring.epoch {
            return may_write_alone(ring, write_quorum, lacks);
        }
        // The owners in the rings between the cursor's epoch and the current epoch are unknown, so any members may have
        // shared a partition.
        let new = ring.members.iter().map(|member| &member.id);
        let all = new.filter(|id| !self.members.contains_key(id));
        let fewest = ring
            .replicas
            .min(ring.members.len())
            .min(self.members.len());
        all.chain(self.members.keys())
            .filter(|id| lacks(id))
            .count()
            >= write_quorum.min(fewest)
    }
}
