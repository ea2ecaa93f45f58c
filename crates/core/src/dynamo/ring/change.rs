//! The changes of a ring, and the reasons for refusing one.

use serde::{Deserialize, Serialize};

use super::KeyChange;
use super::{CacheRule, ClusterId, ExpiryRule, Level, Member, at_least_one};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::sites::Linking;

/// One committed step from a ring to the next.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Change {
    /// Makes the first ring, epoch 1, with nothing to move.
    Found {
        /// The new cluster.
        cluster: ClusterId,
        /// N.
        replicas: usize,
        /// The founders.
        members: Vec<Member>,
    },
    /// Adds a member; the partitions it gains start to move.
    Join(Member),
    /// A member has lost its disk. It keeps its name and partitions, with a new data directory.
    /// Nothing moves.
    Recover(Member),
    /// Ends the move under way: the incoming owners are the owners.
    Retire,
    /// Adds a change to those that are staged. Nothing moves.
    Stage(MemberChange),
    /// Drops all staged changes, or those about one node. Nothing moves.
    Revert(Option<NodeId>),
    /// Commits these changes together. The affected partitions start to move.
    Commit(Vec<MemberChange>),
    /// Cancels the current move. The previous owners keep their partitions.
    Cancel,
    /// Marks a member as down, so that requests avoid it, or as up again. Nothing moves.
    Steer {
        /// The member.
        node: NodeId,
        /// Whether requests avoid it.
        down: bool,
    },
    /// Sets the rule for the keys with a prefix, or removes it if it is empty. Nothing moves.
    Expiry(ExpiryRule),
    /// Raises the feature level. With the ring's own level, only the epoch changes. Nothing moves.
    Raise(Level),
    /// Sets the cluster's part in a list of sites. Nothing moves.
    Link(Box<Linking>),
    /// Sets the cache rule of a prefix. No partition moves.
    Cache(CacheRule),
    /// Removes the cache rule of this prefix. No partition moves.
    Uncache(String),
    /// Names a prefix as strong. Its keys are strong from the next [`Self::SettleStrong`] on.
    Strong(String),
    /// Removes the strong rule of this prefix. Its keys are ordinary from the next [`Self::SettleStrong`] on.
    Unstrong(String),
    /// Puts the pending changes of the strong rules in force. The members propose it when the affected replicas are equal.
    SettleStrong,
    /// Changes which keys are wanted on the shard, or takes a step of their move.
    Keys(KeyChange),
}

/// One change of the members, or of a member's share.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MemberChange {
    /// A node becomes a member.
    Join(Member),
    /// A member hands over its partitions and leaves.
    Leave(NodeId),
    /// A node becomes a member in the place of another, and owns exactly what that one owned.
    Replace {
        /// The member that leaves.
        old: NodeId,
        /// The node that takes its place.
        new: Member,
    },
    /// A member is gone for good. Its partitions are copied from their remaining owners.
    Forget(NodeId),
    /// Sets a member's share.
    Weight {
        /// The member.
        node: NodeId,
        /// The new weight, at least 1.
        #[serde(deserialize_with = "at_least_one")]
        weight: u32,
    },
    /// Sets a member's failure domain.
    Zone {
        /// The member.
        node: NodeId,
        /// The new zone.
        zone: String,
    },
    /// A member that may be down gains no partitions from the other changes, if that can be
    /// avoided. Alone it changes nothing.
    Spare(NodeId),
}

impl MemberChange {
    /// The affected node; for a replacement, the new one.
    pub fn node(&self) -> &NodeId {
        match self {
            Self::Join(member) | Self::Replace { new: member, .. } => &member.id,
            Self::Leave(node)
            | Self::Forget(node)
            | Self::Weight { node, .. }
            | Self::Zone { node, .. }
            | Self::Spare(node) => node,
        }
    }

    /// Whether it is about this node.
    pub fn concerns(&self, node: &NodeId) -> bool {
        self.node() == node || matches!(self, Self::Replace { old, .. } if old == node)
    }

    /// Whether the change removes this node.
    pub fn takes_out(&self, node: &NodeId) -> bool {
        match self {
            Self::Leave(goes) | Self::Forget(goes) | Self::Replace { old: goes, .. } => {
                goes == node
            }
            Self::Join(_) | Self::Weight { .. } | Self::Zone { .. } | Self::Spare(_) => false,
        }
    }

    /// Whether it may be committed during a move. The move may be waiting for the member that it
    /// removes.
    pub fn interrupts(&self) -> bool {
        matches!(self, Self::Forget(_) | Self::Replace { .. })
    }

    /// Whether this change replaces an earlier staged one. A weight, a zone and a join can be
    /// staged together.
    pub(super) fn supersedes(&self, earlier: &Self) -> bool {
        let kind = |change: &Self| match change {
            Self::Join(_) | Self::Leave(_) | Self::Replace { .. } | Self::Forget(_) => 0,
            Self::Weight { .. } => 1,
            Self::Zone { .. } => 2,
            Self::Spare(_) => 3,
        };
        kind(self) == kind(earlier)
            && (earlier.concerns(self.node())
                || matches!(self, Self::Replace { old, .. } if earlier.concerns(old)))
    }
}

impl std::fmt::Display for MemberChange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Join(member) => write!(f, "join {}", member.id),
            Self::Leave(node) => write!(f, "leave {node}"),
            Self::Replace { old, new } => write!(f, "replace {old} {}", new.id),
            Self::Forget(node) => write!(f, "forget {node}"),
            Self::Weight { node, weight } => write!(f, "weight {node} {weight}"),
            Self::Zone { node, zone } => write!(f, "zone {node} {zone}"),
            Self::Spare(node) => write!(f, "spare {node}"),
        }
    }
}

/// How a member ceased to be one. The order is part of the ring's hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Departure {
    /// It handed over its partitions.
    Left,
    /// Another node took over its partitions.
    Replaced,
    /// It was lost, and an operator removed it.
    Forgotten,
}

impl std::fmt::Display for Departure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Left => "left",
            Self::Replaced => "was replaced in",
            Self::Forgotten => "was forgotten by",
        })
    }
}

/// Why a change cannot follow a ring.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PlanError {
    /// A ring exists already.
    AlreadyFounded,
    /// No ring to change.
    NoRing,
    /// There are no founding members.
    NoMembers,
    /// The name is taken by another data directory.
    NameTaken(NodeId),
    /// It is a member already.
    AlreadyMember(NodeId),
    /// It is no member.
    NotMember(NodeId),
    /// The partitions of the change before are still moving.
    StillMoving,
    /// Nothing is moving.
    NotMoving,
    /// This data directory belongs to a former member.
    Departed(NodeId),
    /// No member would be left.
    NobodyLeft,
    /// Two changes about the same node conflict.
    Conflict(NodeId),
    /// The change would have no effect.
    NothingToChange,
    /// The move cannot be cancelled: it forgets a member, or began under an older version.
    CannotCancel,
    /// The limit of staged changes is reached.
    TooMuchStaged,
    /// The limit of expiry rules is reached.
    TooManyRules,
    /// New owners already serve some partitions, so the cancellation must be forced.
    Flipped,
    /// The limit of cache rules is reached.
    TooManyCacheRules,
    /// Other sites share the prefix of a cache rule.
    CacheIsShared,
    /// As `LacksStrongLevel`. A node of 0.7.0 sends it for a cache rule.
    LevelTooLow,
    /// The feature level has not risen to `strong` yet.
    LacksStrongLevel,
    /// The limit of strong rules is reached.
    TooManyStrongRules,
    /// The shared keys with this prefix would be strong, and have no home.
    StrongLacksHome(String),
    /// The keys of this strong rule would be shared, and the list of the sites lacks the rule.
    SharesStrongKeys(String),
    /// The cache rule of this prefix would make keys ordinary that are strong in the list of the sites.
    CacheAmongStrong(String),
    /// The strong keys of an earlier release are not on the shard yet.
    Upgrading,
    /// The sites share strong keys, and only one of them has moved those to its shard.
    OtherRelease,
    /// See [`super::Ring::closed_home`].
    HomeIsClosed,
    /// The keys with this prefix would be a cache, and ordinary.
    CacheIsStrong(String),
}

impl std::error::Error for PlanError {}

impl std::fmt::Display for PlanError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::AlreadyFounded => f.write_str("a ring already exists"),
            Self::NoRing => f.write_str("there is no ring to change"),
            Self::NoMembers => f.write_str("a ring needs at least one member"),
            Self::NameTaken(id) => write!(f, "the name {id} belongs to another data directory"),
            Self::AlreadyMember(id) => write!(f, "{id} is already a member"),
            Self::NotMember(id) => write!(f, "{id} is not a member"),
            Self::StillMoving => f.write_str("partitions of the previous change are still moving"),
            Self::NotMoving => f.write_str("no partition is moving"),
            Self::Departed(id) => write!(
                f,
                "the data directory of {id} was removed from this cluster"
            ),
            Self::NobodyLeft => f.write_str("no member would be left"),
            Self::Conflict(id) => write!(f, "two changes for {id} conflict"),
            Self::NothingToChange => f.write_str("there is nothing to change"),
            Self::CannotCancel => f.write_str("this change cannot be cancelled"),
            Self::Flipped => f.write_str("some partitions are already served by their new owners"),
            Self::TooManyRules => {
                f.write_str("the limit of 64 expiry rules is reached; unset one first")
            }
            Self::TooManyCacheRules => {
                f.write_str("the limit of 64 cache rules is reached; remove one first")
            }
            Self::CacheIsShared => f.write_str(
                "the sites share this prefix, and shared keys are never evicted; use a prefix \
                 that is not shared",
            ),
            Self::LevelTooLow | Self::LacksStrongLevel => f.write_str(
                "this needs the feature level \"strong\", so all members must run this release \
                 and be reachable; `quorate status` names the missing ones",
            ),
            Self::Upgrading => f.write_str(
                "the strong rules cannot change until the upgrade has moved the strong keys to the \
                 shard; `quorate strong list` says what it waits for",
            ),
            Self::OtherRelease => {
                f.write_str("the sites share strong keys, so both must have finished their upgrade")
            }
            Self::HomeIsClosed => f.write_str("the home of the moving keys has not opened yet"),
            Self::CacheIsStrong(prefix) => write!(
                f,
                "{prefix:?} is a cache, and the keys of a cache are strong; first run `quorate cache remove {prefix:?}`"
            ),
            Self::TooManyStrongRules => {
                f.write_str("the limit of 64 strong rules is reached; remove one first")
            }
            Self::StrongLacksHome(prefix) => write!(
                f,
                "shared keys can be strong only with a home, and those with the prefix {prefix:?} \
                would have none; first run `quorate site home {prefix:?} SITE` in every site, or \
                end their rule with `quorate strong remove`"
            ),
            Self::SharesStrongKeys(prefix) => write!(
                f,
                "keys with the strong prefix {prefix:?} would be shared; run `quorate strong \
                remove {prefix:?}` first, and set the rule again in every site once the keys have \
                a home"
            ),
            Self::CacheAmongStrong(prefix) => write!(
                f,
                "the shared keys with the prefix {prefix:?} would be both strong and part of a \
                cache; remove that rule first with `quorate cache remove`"
            ),
            Self::TooMuchStaged => {
                f.write_str("too many changes are staged; commit or revert them first")
            }
        }
    }
}
