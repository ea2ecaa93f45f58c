//! The rule by which a shard gets its voters, once.
//!
//! The first member of a ring founds the shard when every member has reported, under that same ring, that it knows of none.
//! A node takes a founding only from a member of its present ring, saves it before it reports it, and never takes another.
//! So a founding under an earlier ring either shows in those reports, or can no longer reach any member.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::Ring;
use crate::shard::LatestVote;

/// The voters of a shard, each with the id of its replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ShardVoters(pub(super) BTreeMap<NodeId, u64>);

impl ShardVoters {
    /// The shard's id, which is that of its founder's replica.
    pub(super) fn id(&self) -> u64 {
        self.0.values().next().copied().unwrap_or_default()
    }
}

/// What a node tells the others about its part in the shard.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ShardReport {
    pub(super) replica: u64,
    /// The epoch of its ring, while it knows of no shard and its log is unused.
    pub(super) blank_at: Option<u64>,
    pub(super) voters: Option<ShardVoters>,
    /// The term of its latest vote, once it runs as a voter. It changes before any other node can learn of the vote.
    pub(super) term: Option<u64>,
    /// The term in which its executor leads.
    pub(super) leads: Option<u64>,
    /// Whether it is a voter that can take over the leadership.
    pub(super) may_lead: bool,
    /// Whether it is a voter whose disk lacks the space for more data.
    pub(super) is_full: bool,
    /// It has synced the entries below this index, and knows that they are committed.
    pub(super) kept: u64,
}

impl ShardReport {
    pub(super) fn vote(&self) -> Option<LatestVote> {
        let replica = self.replica;
        self.term.map(|term| LatestVote { replica, term })
    }

    /// Whether this replica and that voter are a majority, and neither has voted after this term.
    pub(super) fn is_majority_with(&self, other: LatestVote, term: u64) -> bool {
        let are_enough = |ShardVoters(all): &ShardVoters| {
            all.len() <= 3 && all.values().any(|it| *it == other.replica)
        };
        other.replica != self.replica
            && self.voters.as_ref().is_some_and(are_enough)
            && self.term.is_some_and(|own| own.max(other.term) <= term)
    }
}

/// The voters that a node without a shard saves, if it can know them yet. The reports include its own.
pub(super) fn choose_voters(
    ring: &Ring,
    me: &NodeId,
    reports: &BTreeMap<NodeId, ShardReport>,
) -> Option<ShardVoters> {
    let members = || ring.members.iter().map(|member| &member.id);
    if let Some(known) = members().find_map(|id| reports.get(id)?.voters.clone()) {
        return Some(known);
    }
    let blank = |id: &NodeId| {
        let report = reports.get(id)?;
        (report.blank_at == Some(ring.epoch)).then(|| (id.clone(), report.replica))
    };
    let all: Vec<_> = members().map(blank).collect::<Option<_>>()?;
    let voters = all.into_iter().take(ring.replicas).collect();
    (members().next() == Some(me)).then_some(ShardVoters(voters))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dynamo::fixture::{id, ring};

    const NAMES: [&str; 4] = ["n1", "n2", "n3", "n4"];

    fn blank_reports(ring: &Ring) -> BTreeMap<NodeId, ShardReport> {
        let report = |replica| ShardReport {
            replica,
            blank_at: Some(ring.epoch),
            ..ShardReport::default()
        };
        NAMES.map(id).into_iter().zip((1..).map(report)).collect()
    }

    #[test]
    fn only_another_of_three_voters_in_no_later_term_confirms_a_leader() {
        let confirms = |voters, own, replica, term| {
            let report = ShardReport {
                replica: 1,
                voters: Some(ShardVoters(
                    NAMES.map(id).into_iter().zip(1..=voters).collect(),
                )),
                term: Some(own),
                ..ShardReport::default()
            };
            report.is_majority_with(LatestVote { replica, term }, 7)
        };
        assert!(confirms(3, 7, 2, 7) && confirms(2, 7, 2, 6));
        assert!(!confirms(4, 7, 2, 7));
        assert!(!confirms(3, 8, 2, 7) && !confirms(3, 7, 2, 8));
        assert!(!confirms(3, 7, 1, 7) && !confirms(3, 7, 4, 7));
    }

    #[test]
    fn only_the_first_member_founds_a_shard_of_the_first_n() {
        let ring = ring(&NAMES);
        let reports = blank_reports(&ring);
        let voters = ShardVoters([(id("n1"), 1), (id("n2"), 2), (id("n3"), 3)].into());
        assert_eq!(choose_voters(&ring, &id("n1"), &reports), Some(voters));
        assert_eq!(choose_voters(&ring, &id("n2"), &reports), None);
    }

    #[test]
    fn no_shard_is_founded_while_a_member_is_silent_used_or_under_another_ring() {
        let ring = ring(&NAMES);
        let mut reports = blank_reports(&ring);
        for blank_at in [None, Some(ring.epoch + 1)] {
            reports.get_mut(&id("n4")).unwrap().blank_at = blank_at;
            assert_eq!(choose_voters(&ring, &id("n1"), &reports), None);
        }
        reports.remove(&id("n4"));
        assert_eq!(choose_voters(&ring, &id("n1"), &reports), None);
    }

    #[test]
    fn known_voters_are_taken_from_a_member_and_from_nobody_else() {
        let mut reports = blank_reports(&ring(&NAMES));
        let known = Some(ShardVoters([(id("n4"), 9)].into()));
        reports.get_mut(&id("n4")).unwrap().voters = known.clone();
        assert_eq!(choose_voters(&ring(&NAMES), &id("n2"), &reports), known);
        assert_eq!(choose_voters(&ring(&NAMES[..3]), &id("n2"), &reports), None);
    }
}
