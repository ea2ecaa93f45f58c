//! What a node tells the others about its part in the shard, and what they remember of it.

use serde::{Deserialize, Serialize};

use crate::shard::{LatestVote, ShardRoster};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ShardReport {
    pub(super) replica: u64,
    /// The epoch of its ring.
    pub(super) epoch: u64,
    /// Whether its replica has never had a part in a shard.
    pub(super) is_blank: bool,
    /// The latest committed roster that it has saved.
    pub(super) roster: Option<ShardRoster>,
    /// The term of its latest vote, once it has one. It changes before any other node can learn of the vote.
    pub(super) term: Option<u64>,
    /// The term in which its executor leads.
    pub(super) leads: Option<u64>,
    /// Whether it is a voter that can take over the leadership.
    pub(super) may_lead: bool,
    /// While it is the master for Sentinel clients, the term of that choice.
    pub(super) master_term: Option<u64>,
    /// Whether its disk lacks the space for more data.
    pub(super) is_full: bool,
    /// It has synced the entries below this index, and knows that they are committed.
    pub(super) kept: u64,
    /// Its stored rows have the entries below this index. `None` while they are incomplete.
    pub(super) saved: Option<u64>,
    /// While it leads, the first entry that a following backup still needs.
    pub(super) followed: Option<u64>,
    /// While it leads and its roster does not change, the voters of which each is a majority together with it.
    #[serde(skip)]
    pub(super) witnesses: Vec<u64>,
}

/// What another node knows that a replica has synced. A replica that has less was rolled back.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct ReplicaFloor {
    /// The latest term in which it has acknowledged entries to that node, and the index after the last of those.
    pub(super) acknowledged: (u64, u64),
    /// The highest [`ShardReport::kept`].
    pub(super) kept: u64,
}

impl ShardReport {
    pub(super) fn vote(&self) -> Option<LatestVote> {
        let replica = self.replica;
        self.term.map(|term| LatestVote { replica, term })
    }

    /// Whether this replica and that voter are a majority, and neither has voted after this term.
    pub(super) fn is_majority_with(&self, other: LatestVote, term: u64) -> bool {
        self.witnesses.contains(&other.replica)
            && self.term.is_some_and(|own| own.max(other.term) <= term)
    }

    /// The shard's id and its generation.
    pub(super) fn lineage(&self) -> Option<(u64, u64)> {
        self.roster.as_ref().map(|it| (it.shard, it.generation))
    }
}

impl ReplicaFloor {
    /// `end` is the index after the replica's log. Only a later leader may have removed acknowledged entries.
    pub(super) fn is_above(self, term: u64, end: u64) -> bool {
        (term, end) < self.acknowledged || end < self.kept
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_witness_in_no_later_term_confirms_a_leader() {
        let confirms = |own, replica, term| {
            let report = ShardReport {
                witnesses: vec![2, 3],
                term: Some(own),
                ..ShardReport::default()
            };
            report.is_majority_with(LatestVote { replica, term }, 7)
        };
        assert!(confirms(7, 2, 7) && confirms(7, 3, 6));
        assert!(!confirms(8, 2, 7) && !confirms(7, 2, 8) && !confirms(7, 4, 7));
    }

    #[test]
    fn a_replica_was_rolled_back_if_it_lacks_a_vote_or_entries_that_it_had_synced() {
        let floor = ReplicaFloor {
            acknowledged: (5, 100),
            kept: 90,
        };
        assert!(!floor.is_above(5, 100) && !floor.is_above(6, 90));
        assert!(floor.is_above(5, 99) && floor.is_above(4, 200) && floor.is_above(6, 89));
    }
}
