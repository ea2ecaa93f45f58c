//! Suspends the vote of a member whose store was rolled back, and which may have lost promises.
//!
//! A member votes on epoch E + 1 only under ring E. So its lost promises concern epochs up to X +
//! 1, if no ring after X was decided by then. It knows such an X once enough voters of ring X have
//! reported an older ring since its start: none of them had voted on X + 1, and every majority
//! includes one of them.
//!
//! If most voters were rolled back, as after a restore of the whole cluster, the rest are no
//! majority and the ring could never change. The rolled-back voters then vote again once every
//! voter has reported its ring and none is newer: their lost votes have taken effect nowhere.

use std::collections::{BTreeMap, BTreeSet};

use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::Ring;

/// The suspension of one member. It must be stored before recovery begins, and after every change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct VoteSuspension {
    reported: BTreeMap<NodeId, u64>,
    through: Option<u64>,
    /// The other nodes that have lost promises. It is not stored, since every greeting repeats it.
    forgetful: BTreeSet<NodeId>,
}

impl VoteSuspension {
    /// Restores a stored suspension.
    pub fn from_parts(
        reported: impl IntoIterator<Item = (NodeId, u64)>,
        through: Option<u64>,
    ) -> Self {
        Self {
            reported: reported.into_iter().collect(),
            through,
            forgetful: BTreeSet::new(),
        }
    }

    /// The first epoch that each node has reported during the suspension.
    pub fn reported(&self) -> impl Iterator<Item = (&NodeId, u64)> {
        self.reported.iter().map(|(node, epoch)| (node, *epoch))
    }

    /// The last epoch for which a vote may be lost, once that is known.
    pub fn through(&self) -> Option<u64> {
        self.through
    }

    /// Records the epoch that a node reports.
    pub fn note_epoch(&mut self, from: NodeId, epoch: u64) {
        self.reported.entry(from).or_insert(epoch);
    }

    /// Records whether a node has lost promises too.
    pub fn note_forgetful(&mut self, node: NodeId, is_forgetful: bool) {
        if is_forgetful {
            self.forgetful.insert(node);
        } else {
            self.forgetful.remove(&node);
        }
    }

    /// Records the current ring of the member `me`.
    pub fn follow(&mut self, me: &NodeId, ring: &Ring) {
        let voters = ring.voters().count();
        let was_behind = |id: &NodeId| {
            self.reported
                .get(id)
                .is_some_and(|epoch| *epoch < ring.epoch)
        };
        let others = ring.voters().map(|m| &m.id).filter(|id| *id != me);
        // Every majority includes one of this many voters.
        let enough = voters - voters / 2;
        if self.through.is_none() && others.filter(|id| was_behind(id)).count() >= enough {
            self.through = Some(ring.epoch + 1);
        }
    }

    /// Whether the lost promises no longer matter.
    pub fn is_over(&self, ring: &Ring) -> bool {
        self.through.is_some_and(|through| ring.epoch >= through)
    }

    /// Whether the member must not vote on the next ring. With two voters it may vote: every
    /// decision needs both, so the other one remembers each vote, and nothing could be decided
    /// otherwise.
    pub fn binds(&self, ring: &Ring) -> bool {
        !self.is_over(ring) && ring.voters().count() > 2 && !self.is_shared_by_most(ring)
    }

    /// Whether the intact voters are no majority, and no voter has a later ring.
    fn is_shared_by_most(&self, ring: &Ring) -> bool {
        let voters: Vec<&NodeId> = ring.voters().map(|member| &member.id).collect();
        let has_told = |id: &&&NodeId| self.reported.get(**id).is_some_and(|at| *at <= ring.epoch);
        let forgetful = |id: &&&NodeId| self.forgetful.contains(**id);
        // This member is a rolled-back voter too, and has no report from itself.
        let all_told = voters.iter().filter(has_told).count() + 1 >= voters.len();
        let remember = voters
            .len()
            .saturating_sub(1 + voters.iter().filter(forgetful).count());
        all_told && remember <= voters.len() / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dynamo::fixture::{id, ring};

    fn at(epoch: u64, members: &[&str]) -> Ring {
        Ring {
            epoch,
            ..ring(members)
        }
    }

    /// Told this at first, `n1` is silent until the ring of that epoch is in force.
    #[test]
    fn a_member_votes_again_when_no_forgotten_promise_can_be_about_the_next_ring() {
        const THREE: &[&str] = &["n1", "n2", "n3"];
        const FOUR: &[&str] = &["n1", "n2", "n3", "n4"];
        const FIVE: &[&str] = &["n1", "n2", "n3", "n4", "n5"];
        type Row<'a> = (&'a [&'a str], &'a [(&'a str, u64)], Option<u64>);
        let rows: [Row; 9] = [
            (THREE, &[("n2", 5), ("n3", 5)], Some(7)),
            (THREE, &[("n2", 5), ("n3", 8)], Some(10)),
            (THREE, &[("n2", 5)], None),
            // Its own word does not count, nor that of somebody without a vote.
            (THREE, &[("n2", 5), ("n1", 5), ("n9", 5)], None),
            (FOUR, &[("n2", 5), ("n4", 6)], Some(8)),
            (FIVE, &[("n2", 5), ("n3", 5)], None),
            (FIVE, &[("n2", 5), ("n3", 5), ("n4", 6)], Some(8)),
            // Only the first word counts.
            (THREE, &[("n2", 5), ("n3", 5), ("n3", 9)], Some(7)),
            (THREE, &[], None),
        ];
        for (members, reported, votes_at) in rows {
            let row = format!("{} members, {reported:?}", members.len());
            let mut suspension = VoteSuspension::default();
            for (node, epoch) in reported {
                suspension.note_epoch(id(node), *epoch);
            }
            let votes = (3..15).find(|epoch| {
                let ring = at(*epoch, members);
                suspension.follow(&id("n1"), &ring);
                !suspension.binds(&ring)
            });
            assert_eq!(votes, votes_at, "{row}");
            let again = VoteSuspension::from_parts(
                suspension
                    .reported()
                    .map(|(node, epoch)| (node.clone(), epoch)),
                suspension.through(),
            );
            assert_eq!(again, suspension, "{row}");
        }
    }

    #[test]
    fn members_that_are_restored_together_vote_once_all_have_told_their_ring() {
        const FIVE: &[&str] = &["n1", "n2", "n3", "n4", "n5"];
        type Row<'a> = (&'a [(&'a str, u64, bool)], bool);
        let rows: [Row; 5] = [
            // Whom it has heard, at which epoch, and whether that one has forgotten too.
            (
                &[
                    ("n2", 5, true),
                    ("n3", 4, true),
                    ("n4", 5, false),
                    ("n5", 5, false),
                ],
                true,
            ),
            (&[("n2", 5, true), ("n3", 5, true), ("n4", 5, true)], false),
            (
                &[
                    ("n2", 5, true),
                    ("n3", 5, true),
                    ("n4", 5, true),
                    ("n5", 6, false),
                ],
                false,
            ),
            (
                &[
                    ("n2", 5, true),
                    ("n3", 5, false),
                    ("n4", 5, false),
                    ("n5", 5, false),
                ],
                false,
            ),
            (&[], false),
        ];
        for (reported, votes) in rows {
            let mut suspension = VoteSuspension::default();
            for (node, epoch, forgetful) in reported {
                suspension.note_epoch(id(node), *epoch);
                suspension.note_forgetful(id(node), *forgetful);
            }
            assert_eq!(!suspension.binds(&at(5, FIVE)), votes, "{reported:?}");
        }
    }

    #[test]
    fn of_two_voters_one_that_forgets_is_needed_and_does_no_harm() {
        let suspension = VoteSuspension::default();
        assert!(!suspension.binds(&at(5, &["n1", "n2"])));
        assert!(suspension.binds(&at(5, &["n1", "n2", "n3"])));
        assert!(!suspension.is_over(&at(5, &["n1", "n2"])));
    }
}
