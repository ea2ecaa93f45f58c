//! The ring: the members, and the owners of each partition. It is immutable, and [`plan`] computes
//! the next one.

mod balance;
mod cache;
mod change;
mod expiry;
mod fingerprint;
mod homes;
mod key_table;
mod level;
mod membership_state;
mod moves;
mod outline;
mod plan;
mod quota;
mod roster;
mod shard_sharing;
mod strong;
#[cfg(test)]
mod tests;
mod upgrade;

pub use cache::{CacheRule, CachedKeys, MAX_CACHE_RULES, SCRIPTS_RECORD};
pub use change::{Change, Departure, MemberChange, PlanError};
pub use expiry::{ExpiryRule, MAX_EXPIRY_RULES};
pub use key_table::{
    DEFAULT_PREFIX, FIRST_KEY_TABLE, KeyChange, KeyEngineKind, KeyRules, KeyTable, MoveStage,
};
pub use level::{Level, awaiting_level};
pub use membership_state::{Departed, MAX_DEPARTED, MAX_STAGED, MembershipState, UnderWay};
pub use moves::Pulls;
pub use outline::{Load, Outline, left_below};
pub use plan::plan;
pub use shard_sharing::{LACK_OF_HOME, check_sharing, shared_on_shard, shares_shard_keys};
pub use strong::{MAX_STRONG_RULES, Strength, StrongRules, StrongSpan};
pub use upgrade::UpgradeStage;

use serde::{Deserialize, Deserializer, Serialize};

use super::key::{PARTITIONS, Partition, fmix64, fnv1a64};
use super::node_id::NodeId;

/// Names a cluster: random, made when it is founded. Two clusters never merge.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ClusterId(pub u64);

impl std::fmt::Display for ClusterId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// A fingerprint of everything that decides ownership; equal rings have equal hashes on every node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RingHash(pub u64);

impl std::fmt::Display for RingHash {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// Where a node's three listeners are reached, each as `host:port`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Addresses {
    /// The REST API.
    pub client: String,
    /// The operators' API.
    pub admin: String,
    /// The other nodes.
    pub peer: String,
}

impl Addresses {
    /// The unreachable addresses of a member that has not announced its own yet.
    pub fn unknown() -> Self {
        let nowhere = || "0.0.0.0:0".to_owned();
        Self {
            client: nowhere(),
            admin: nowhere(),
            peer: nowhere(),
        }
    }

    /// Whether the member has yet to announce its addresses.
    pub fn are_unknown(&self) -> bool {
        *self == Self::unknown()
    }
}

/// One node of the ring.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Member {
    /// Its name, unique in the ring.
    #[serde(rename = "name")]
    pub id: NodeId,
    /// Names its data directory: another directory under the same name is not this member.
    pub data_id: u64,
    /// Replicas of a partition go to distinct zones where there are enough.
    pub zone: String,
    /// Its share of the partitions, relative to the others'; at least 1.
    #[serde(deserialize_with = "at_least_one")]
    pub weight: u32,
    /// As it last announced them; not part of the ring's hash.
    #[serde(flatten)]
    pub addresses: Addresses,
}

/// A weight of zero would leave a member without a share.
fn at_least_one<'de, D: Deserializer<'de>>(weight: D) -> Result<u32, D::Error> {
    u32::deserialize(weight).map(|weight| weight.max(1))
}

/// The owners of one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Placement {
    /// The owners that serve: N distinct members, or all of them while there are fewer than N.
    pub owners: Vec<NodeId>,
    /// The future owners, while the partition moves. Writes need a quorum of these too.
    pub incoming: Option<Vec<NodeId>>,
}

/// The role in which a request addresses a node: current owner, incoming owner or fallback.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum OwnerSet {
    /// [`Placement::owners`].
    Current,
    /// [`Placement::incoming`].
    Incoming,
    /// Not an owner: a node that stands in for this one, and keeps a hint for it.
    Fallback(MemberNumber),
}

/// A member's index in the list of one epoch. It is meaningless under another epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct MemberNumber(pub u16);

/// One epoch of the ring.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ring {
    /// The cluster it belongs to.
    pub cluster: ClusterId,
    /// Rises by one with every committed change; a founded ring has epoch 1.
    pub epoch: u64,
    /// N: how many owners a partition has once there are as many members.
    pub replicas: usize,
    /// The members, sorted by name.
    pub members: Vec<Member>,
    /// One row a partition, [`PARTITIONS`] in all.
    pub placements: Vec<Placement>,
    /// Staged changes, the current move, avoided nodes and former members.
    pub membership: MembershipState,
}

impl Ring {
    /// A copy of the ring for a separate cluster. Its id is derived from the old one and the name.
    /// Addresses are cleared, and it is no site.
    #[must_use]
    pub fn separated(mut self, name: &NodeId) -> Self {
        self.cluster = ClusterId(fmix64(self.cluster.0 ^ fnv1a64(name.as_str().as_bytes())));
        for member in &mut self.members {
            member.addresses = Addresses::unknown();
        }
        self.unlink();
        self
    }

    /// The member of this name.
    pub fn member(&self, id: &NodeId) -> Option<&Member> {
        self.members.iter().find(|m| m.id == *id)
    }

    /// The member's index; `None` if it is not a member.
    pub fn number_of(&self, id: &NodeId) -> Option<MemberNumber> {
        let place = self.members.iter().position(|m| m.id == *id)?;
        u16::try_from(place).ok().map(MemberNumber)
    }

    /// The member at this index.
    pub fn numbered(&self, number: MemberNumber) -> Option<&Member> {
        self.members.get(usize::from(number.0))
    }

    /// The owners of the partition.
    #[must_use]
    #[expect(
        clippy::indexing_slicing,
        reason = "a Partition is below PARTITIONS, the table's length"
    )]
    pub fn placement(&self, partition: Partition) -> &Placement {
        &self.placements[partition.index()]
    }

    /// The nodes that stand in for a partition's owners, nearest first: the owners of the clockwise
    /// successors that do not own the partition themselves, before or after its move. These are all
    /// other members, except those that join and own nothing yet, and those that leave, whose hints
    /// would leave with them.
    pub fn fallbacks(&self, partition: Partition) -> Vec<NodeId> {
        let here = self.placement(partition);
        let mut out: Vec<NodeId> = Vec::new();
        let start = partition.index();
        let clockwise = (1..usize::from(PARTITIONS)).map(|i| (start + i) % usize::from(PARTITIONS));
        for row in clockwise.filter_map(|i| self.placements.get(i)) {
            for id in &row.owners {
                if !here.involves(id) && !out.contains(id) && !self.is_leaving(id) {
                    out.push(id.clone());
                }
            }
        }
        out
    }

    /// Whether any partition is moving.
    pub fn is_moving(&self) -> bool {
        self.placements.iter().any(|p| p.incoming.is_some())
    }

    /// How many partitions are moving.
    pub fn moving(&self) -> usize {
        let moving = self.placements.iter().filter(|p| p.incoming.is_some());
        moving.count()
    }

    /// The partitions that the member gains in the move under way.
    pub fn gains<'a>(&'a self, id: &'a NodeId) -> impl Iterator<Item = Partition> + 'a {
        let rows = Partition::all().zip(&self.placements);
        rows.filter_map(move |(partition, row)| row.is_gained_by(id).then_some(partition))
    }

    /// The fingerprint that members compare before they promise or accept this ring.
    pub fn hash(&self) -> RingHash {
        fingerprint::of(self)
    }
}

impl Placement {
    /// The owners in this set; `None` when nothing is incoming, for a fallback, which owns
    /// nothing, and for the role that spans both sets.
    pub fn set(&self, set: OwnerSet) -> Option<&[NodeId]> {
        match set {
            OwnerSet::Current => Some(&self.owners),
            OwnerSet::Incoming => self.incoming.as_deref(),
            OwnerSet::Fallback(_) => None,
        }
    }

    /// Whether the node owns the partition now or is about to.
    pub fn involves(&self, id: &NodeId) -> bool {
        self.owners.contains(id) || self.incoming.as_ref().is_some_and(|to| to.contains(id))
    }

    /// Whether the node owns the partition, also after the move if there is one.
    pub fn keeps(&self, id: &NodeId) -> bool {
        self.owners.contains(id) && self.incoming.as_ref().is_none_or(|to| to.contains(id))
    }

    /// Whether the node is to own the partition and has to pull it first. That holds for new
    /// owners. Where the owners become fewer it holds for those that stay too: an acknowledged
    /// write may be on one of them alone.
    #[inline]
    pub fn is_gained_by(&self, id: &NodeId) -> bool {
        self.incoming.as_ref().is_some_and(|to| {
            to.contains(id) && (!self.owners.contains(id) || to.len() < self.owners.len())
        })
    }

    /// The number of owners to pull from to get every write that `write` of `replicas` nodes
    /// acknowledged. Forgotten owners may have been among those nodes.
    pub fn whole_from(&self, replicas: usize, write: usize) -> usize {
        let replicas = replicas.max(1);
        (replicas + 1 - write.clamp(1, replicas)).min(self.owners.len())
    }

    /// Whether these nodes are a majority of the owners and, while the partition moves, of the incoming owners too.
    pub fn has_majority(&self, counts: impl Fn(&NodeId) -> bool) -> bool {
        let mut sets = [&self.owners].into_iter().chain(&self.incoming);
        sets.all(|set| 2 * set.iter().filter(|id| counts(id)).count() > set.len())
    }

    /// Every node that a write goes to: the owners, then the incoming owners.
    pub fn writers(&self) -> impl Iterator<Item = &NodeId> {
        let incoming = self
            .incoming
            .iter()
            .flatten()
            .filter(|id| !self.owners.contains(id));
        self.owners.iter().chain(incoming)
    }
}
