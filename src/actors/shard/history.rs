//! Finds out that a leader continues another history than this replica's. Raft rules that out, unless a majority has gone
//! back in time. That happens when a cluster is restored from snapshots of different moments.

use super::entries::{EntryId, RaftVote};

/// What a replica had on its disk when its run began.
#[derive(Clone, Copy)]
pub(super) struct KnownHistory {
    pub(super) vote: Option<RaftVote>,
    /// The last entry in its rows, which a majority has had.
    pub(super) checkpoint: Option<EntryId>,
}

impl KnownHistory {
    /// Whether the leader with this vote, whose log has these entries, is the second of its term or lacks the checkpoint.
    /// Raft refuses a leader of an earlier term by itself.
    pub(super) fn excludes(self, leader: RaftVote, log: impl IntoIterator<Item = EntryId>) -> bool {
        let (Some(own), term) = (self.vote, leader.leader_id.term) else {
            return false;
        };
        // Terms never fall within a log.
        let misses = |known: EntryId, entry: EntryId| {
            let (known_term, term) = (known.leader_id.term, entry.leader_id.term);
            entry.index <= known.index && term > known_term
                || entry.index >= known.index && term < known_term
        };
        let is_second = own.committed && term == own.leader_id.term && leader != own;
        let is_missed = |known| log.into_iter().any(|entry| misses(known, entry));
        is_second || term >= own.leader_id.term && self.checkpoint.is_some_and(is_missed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::actors::shard::entries::StoredId;

    #[test]
    fn p20_only_a_leader_that_raft_rules_out_is_excluded() {
        let known = KnownHistory {
            vote: Some(RaftVote::new_committed(4, 1)),
            checkpoint: Some(StoredId(3, 10).into()),
        };
        // The leader's term and id, and an entry of its log.
        let rows = [
            ((4, 1), (3, 10), false),
            ((5, 2), (2, 9), false),
            ((5, 2), (5, 11), false),
            ((3, 2), (2, 12), false),
            ((4, 2), (3, 10), true),
            ((5, 2), (5, 10), true),
            ((5, 2), (2, 10), true),
        ];
        for ((term, id), entry, is_excluded) in rows {
            let log = [StoredId(entry.0, entry.1).into()];
            let found = known.excludes(RaftVote::new_committed(term, id), log);
            assert_eq!(found, is_excluded, "{term}, {id}, {entry:?}");
        }
    }
}
