//! The replicas of a shard, and the rule by which its leader makes them follow the members of the ring.
//!
//! Each step adds or removes one replica, so the majorities before and after it always overlap.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::dynamo::node_id::NodeId;
use quorate_core::dynamo::ring::{Member, Ring};
use serde::{Deserialize, Serialize};

/// A spare member replaces a voter that has been silent for this long.
pub const VOTER_SILENCE: Duration = Duration::from_mins(5);

/// A learner is dropped after this time, since the log is kept for it.
const LEARNER_SILENCE: Duration = Duration::from_secs(30);

/// The node of a replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaHome {
    pub node: NodeId,
    /// Its peer address when the replica was added. It is used only once the ring no longer has the node.
    pub address: String,
}

/// The replicas as of one entry of the log, by their ids.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardRoster {
    /// The shard's id, which is that of its founder's replica.
    pub shard: u64,
    /// The number of times that the shard has continued from one replica or from a backup.
    pub generation: u64,
    /// The random id of that generation in the clocks of keys. Two restores of one backup differ only in this.
    pub era: u64,
    /// The index of the entry.
    pub since: u64,
    pub voters: BTreeMap<u64, ReplicaHome>,
    pub learners: BTreeMap<u64, ReplicaHome>,
}

/// What a member has reported to the leader.
#[derive(Debug, Clone, Copy)]
pub struct HeardReplica {
    pub id: u64,
    pub progress: ReplicaProgress,
    /// Whether its disk lacks the space for more data.
    pub is_full: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplicaProgress {
    /// It has never had a part in a shard. Only such a replica is added, so an id that was removed never returns.
    Blank,
    Behind,
    /// It has all rows, knows the latest roster, and lacks only the latest entries.
    Current,
}

/// What the leader knows beside its roster.
pub struct RosterFacts<'a> {
    pub ring: &'a Ring,
    /// The id of its own replica.
    pub leader: u64,
    pub heard: BTreeMap<NodeId, HeardReplica>,
    /// For how long it has not heard each of the other nodes of the roster.
    pub silences: BTreeMap<NodeId, Duration>,
}

/// The next change of a roster. Each names a replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RosterStep {
    AddLearner(u64, ReplicaHome),
    Promote(u64),
    Remove(u64),
    /// Only the leader must go, so another voter has to lead first.
    HandOver,
}

/// A member's claim to a replica. An earlier one needs fewer changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ReplicaClaim {
    Leader,
    Voter,
    SilentVoter,
    Learner,
    /// It is a voter's node, and has lost that replica.
    FormerVoter,
    Spare,
}

struct ReplicaCandidate<'a> {
    member: &'a Member,
    claim: ReplicaClaim,
    /// Whether any sound member is better.
    is_weak: bool,
}

impl ReplicaHome {
    pub fn of(member: &Member) -> Self {
        Self {
            node: member.id.clone(),
            address: member.addresses.peer.clone(),
        }
    }
}

impl RosterFacts<'_> {
    fn hears(&self, id: u64, home: &ReplicaHome) -> Option<&HeardReplica> {
        self.heard.get(&home.node).filter(|it| it.id == id)
    }

    /// Whether the replica's node reports another one.
    fn is_lost(&self, id: u64, home: &ReplicaHome) -> bool {
        self.heard.get(&home.node).is_some_and(|it| it.id != id)
    }

    /// The id of the replica among these that the node has, or may still have.
    fn replica_on(&self, node: &NodeId, replicas: &BTreeMap<u64, ReplicaHome>) -> Option<u64> {
        let mut on_node = replicas.iter().filter(|(_, home)| home.node == *node);
        let found = on_node.find(|(id, home)| !self.is_lost(**id, home));
        found.map(|(id, _)| *id)
    }
}

impl ShardRoster {
    /// The voters, and then the learners.
    pub fn replicas(&self) -> impl Iterator<Item = (u64, &ReplicaHome)> {
        let all = self.voters.iter().chain(&self.learners);
        all.map(|(id, home)| (*id, home))
    }

    pub fn has(&self, replica: u64) -> bool {
        self.replicas().any(|(id, _)| id == replica)
    }

    pub fn home_on(&self, node: &NodeId) -> Option<&ReplicaHome> {
        self.replicas().map(|it| it.1).find(|it| it.node == *node)
    }

    pub fn majority(&self) -> usize {
        self.voters.len() / 2 + 1
    }

    /// Whether it is a later roster of the same shard.
    pub fn supersedes(&self, other: &Self) -> bool {
        self.shard == other.shard && (self.generation, self.since) > (other.generation, other.since)
    }

    /// The other voters of which each is a majority together with this one.
    pub fn witnesses_of(&self, replica: u64) -> Vec<u64> {
        let others = self.voters.keys().copied().filter(|id| *id != replica);
        others.filter(|_| self.voters.len() <= 3).collect()
    }

    /// `None` for a member that cannot have a replica now.
    fn candidate<'a>(
        &self,
        member: &'a Member,
        facts: &RosterFacts<'_>,
    ) -> Option<ReplicaCandidate<'a>> {
        let node = &member.id;
        let heard = facts.heard.get(node);
        let silence = facts.silences.get(node).copied().unwrap_or_default();
        let claim = match facts.replica_on(node, &self.voters) {
            Some(id) if id == facts.leader => ReplicaClaim::Leader,
            Some(_) if heard.is_some() => ReplicaClaim::Voter,
            Some(_) => ReplicaClaim::SilentVoter,
            None if facts.replica_on(node, &self.learners).is_some() => {
                (silence < LEARNER_SILENCE).then_some(ReplicaClaim::Learner)?
            }
            None if self.home_on(node).is_some() => heard.and(Some(ReplicaClaim::FormerVoter))?,
            None => heard.and(Some(ReplicaClaim::Spare))?,
        };
        let lacks_space = claim >= ReplicaClaim::Learner && heard.is_some_and(|it| it.is_full);
        Some(ReplicaCandidate {
            member,
            claim,
            is_weak: lacks_space || facts.ring.is_down(node) || silence >= VOTER_SILENCE,
        })
    }

    /// The members that should vote: sound ones, in as many zones as possible, with as few changes as possible.
    fn wanted<'a>(&self, facts: &RosterFacts<'a>) -> Vec<&'a Member> {
        let mut left = Vec::from_iter(
            facts
                .ring
                .voters()
                .filter_map(|it| self.candidate(it, facts)),
        );
        let mut wanted: Vec<&Member> = Vec::new();
        while wanted.len() < facts.ring.replicas
            && let Some((place, _)) = left.iter().enumerate().min_by_key(|(_, it)| {
                let in_zone = wanted.iter().filter(|other| other.zone == it.member.zone);
                (
                    it.is_weak,
                    if it.is_weak { 0 } else { in_zone.count() },
                    it.claim,
                )
            })
        {
            wanted.push(left.remove(place).member);
        }
        wanted
    }

    /// `None` if the roster is as it should be, or must wait for a node.
    pub fn next_step(&self, facts: &RosterFacts<'_>) -> Option<RosterStep> {
        let wanted = self.wanted(facts);
        let is_unwanted = |&(id, home): &(&u64, &ReplicaHome)| {
            facts.is_lost(*id, home) || wanted.iter().all(|member| member.id != home.node)
        };
        if let Some((id, _)) = self.learners.iter().find(is_unwanted) {
            return Some(RosterStep::Remove(*id));
        }
        let is_heard = |&(id, home): &(&u64, &ReplicaHome)| facts.hears(*id, home).is_some();
        let unwanted = self.voters.iter().filter(is_unwanted);
        if self.voters.len() > facts.ring.voters().count().min(facts.ring.replicas)
            && let Some((&id, _)) = unwanted.min_by_key(|it| (*it.0 == facts.leader, is_heard(it)))
            && 2 * (self.voters.iter().filter(|it| *it.0 != id && is_heard(it))).count()
                >= self.voters.len()
        {
            let is_other = id != facts.leader;
            return Some(if is_other {
                RosterStep::Remove(id)
            } else {
                RosterStep::HandOver
            });
        }
        let is_current = |&(id, home): &(&u64, &ReplicaHome)| {
            (facts.hears(*id, home)).is_some_and(|it| it.progress == ReplicaProgress::Current)
        };
        if let Some((id, _)) = self.learners.iter().find(is_current) {
            return Some(RosterStep::Promote(*id));
        }
        wanted.into_iter().find_map(|member| {
            let heard = facts.heard.get(&member.id)?;
            let is_new = heard.progress == ReplicaProgress::Blank && !self.has(heard.id);
            is_new.then(|| RosterStep::AddLearner(heard.id, ReplicaHome::of(member)))
        })
    }

    /// The same replicas with the step taken.
    #[must_use]
    pub fn after(mut self, step: &RosterStep) -> Self {
        match step {
            RosterStep::AddLearner(id, home) => self.learners.extend([(*id, home.clone())]),
            RosterStep::Promote(id) => self.voters.extend(self.learners.remove_entry(id)),
            RosterStep::Remove(id) => {
                self.voters.remove(id);
                self.learners.remove(id);
            }
            RosterStep::HandOver => {}
        }
        self
    }
}
