//! The ring's state besides the owners: staged changes, the current move, avoided nodes, expiry,
//! cache and strong rules, former members, the feature level and other sites.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::KeyTable;
use super::StrongRules;
use super::{CacheRule, Departure, ExpiryRule, Level, Member, MemberChange, Ring};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::sites::{Linking, is_first_generation};

/// Changes that may be staged at the same time.
pub const MAX_STAGED: usize = 64;
/// The most former members that a ring remembers. The oldest are dropped first.
pub const MAX_DEPARTED: usize = 256;

/// Nodes that join, leave, are avoided or are gone. None of it decides which node owns a partition
/// now.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MembershipState {
    /// The changes to be committed together, in the order in which they were staged.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub staged: Vec<MemberChange>,
    /// The change whose partitions are moving; none at rest.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub under_way: Option<UnderWay>,
    /// The members that requests avoid, sorted by name.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub down: Vec<NodeId>,
    /// How long values last, by prefix.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub expiry: Vec<ExpiryRule>,
    /// Which keys may be evicted, sorted by prefix.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub caches: Vec<CacheRule>,
    /// Which keys are strong.
    #[serde(skip_serializing_if = "StrongRules::is_empty")]
    pub strong: StrongRules,
    /// Which keys are on the shard, once a rule has changed that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keys: Option<Arc<KeyTable>>,
    /// Former members, the latest last.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub departed: Vec<Departed>,
    /// The epoch of the last commit, to recognise a repeated one. It is not hashed, because the
    /// first versions lack it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub committed: Option<u64>,
    /// The feature level. It never falls.
    #[serde(skip_serializing_if = "Level::is_plain")]
    pub level: Level,
    /// The cluster's part in a list of sites.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub linking: Option<Box<Linking>>,
    /// The highest [generation](Linking::generation) that the cluster has had. It outlasts the linking.
    #[serde(skip_serializing_if = "is_first_generation")]
    pub generation: u32,
}

/// A change whose partitions are moving.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnderWay {
    /// The epoch of its commit. The move, and the nodes' progress in it, may outlast later epochs.
    pub since: u64,
    /// The members before it, without those that were forgotten.
    pub before: Vec<Member>,
    /// The members that depart when the move ends, and how.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub leaving: Vec<(NodeId, Departure)>,
    /// Whether it forgets a member, and so cannot be cancelled.
    #[serde(default)]
    pub forgot: bool,
}

/// A former member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Departed {
    /// Its name.
    #[serde(rename = "name")]
    pub id: NodeId,
    /// Its data directory, which is never a member again.
    pub data_id: u64,
    /// How it left.
    pub how: Departure,
    /// The epoch since which it is no member.
    pub epoch: u64,
}

impl Ring {
    /// The epoch in which the move under way began; that of the ring itself at rest.
    pub fn move_epoch(&self) -> u64 {
        let under_way = self.membership.under_way.as_ref();
        under_way.map_or(self.epoch, |change| change.since)
    }

    /// Whether the member is leaving.
    pub fn is_leaving(&self, id: &NodeId) -> bool {
        let under_way = self.membership.under_way.iter();
        under_way
            .flat_map(|change| &change.leaving)
            .any(|(leaver, _)| leaver == id)
    }

    /// Whether the member is departing in this way. If the name is neither a member nor staged,
    /// whether its last holder did.
    pub fn is_gone(&self, id: &NodeId, how: Departure) -> bool {
        if self.member(id).is_some() {
            let mut under_way = self.membership.under_way.iter();
            return under_way.any(|change| change.leaving.contains(&(id.clone(), how)));
        }
        let last = self
            .membership
            .departed
            .iter()
            .rev()
            .find(|gone| gone.id == *id);
        let comes = |change: &MemberChange| change.node() == id;
        last.is_some_and(|gone| gone.how == how) && !self.membership.staged.iter().any(comes)
    }

    /// The members of an earlier ring that have since left or been replaced. They may still hold
    /// hints.
    pub fn parted_since(&self, before: &Self) -> Vec<Member> {
        let parted = |member: &&Member| {
            let gone = self.departed(&member.id, member.data_id);
            self.member(&member.id).is_none()
                && gone.is_some_and(|gone| gone.how != Departure::Forgotten)
        };
        before.members.iter().filter(parted).cloned().collect()
    }

    /// The members that vote on the next epoch. Leaving members do not, since they may have
    /// stopped.
    pub fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members
            .iter()
            .filter(|member| !self.is_leaving(&member.id))
    }

    /// The former member with this name and data directory.
    pub fn departed(&self, id: &NodeId, data_id: u64) -> Option<&Departed> {
        let departed = self.membership.departed.iter();
        departed
            .rev()
            .find(|gone| gone.id == *id && gone.data_id == data_id)
    }

    /// The staged changes that can be committed now. During a move, only those that remove lost
    /// members.
    pub fn committable(&self) -> Vec<MemberChange> {
        let staged = &self.membership.staged;
        let interrupts = staged.iter().filter(|change| change.interrupts());
        let interrupts: Vec<MemberChange> = interrupts.cloned().collect();
        if self.is_moving() && !interrupts.is_empty() {
            return interrupts;
        }
        staged.clone()
    }

    /// The nodes that become members by the staged changes.
    pub fn staged_joiners(&self) -> impl Iterator<Item = &Member> {
        self.membership
            .staged
            .iter()
            .filter_map(|change| match change {
                MemberChange::Join(new) | MemberChange::Replace { new, .. } => Some(new),
                MemberChange::Leave(_)
                | MemberChange::Forget(_)
                | MemberChange::Weight { .. }
                | MemberChange::Zone { .. }
                | MemberChange::Spare(_) => None,
            })
    }

    /// The members that have something to pull in the move under way.
    pub fn gainers(&self) -> BTreeSet<&NodeId> {
        let names = self.members.iter().map(|member| &member.id);
        names.filter(|id| self.gains(id).next().is_some()).collect()
    }

    /// Whether an operator has marked the member as down.
    pub fn is_down(&self, id: &NodeId) -> bool {
        self.membership.down.contains(id)
    }

    /// The owners in the order in which they decide writes. Those marked down come last, also in
    /// their own view: they still serve clients, and must choose the same owner as the other nodes.
    pub fn deciders<'a>(&'a self, owners: &'a [NodeId]) -> impl Iterator<Item = &'a NodeId> {
        let marked = move |is| owners.iter().filter(move |id| self.is_down(id) == is);
        marked(false).chain(marked(true))
    }
}
