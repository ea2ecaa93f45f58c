//! The feature level: the forms of records and messages that every member can read. It is part of
//! the ring, so that all nodes agree.
//!
//! Each call names the level that its program reads (`x-quorate-level`) and that of its ring
//! (`x-quorate-protocol`, counted from 1). It is refused unless each side reads the other's ring. A
//! node marks its directory before it stores a ring of a higher level, and never installs a lower
//! one.
//!
//! Below its newest level, this program writes only the forms of [`Level::OLDEST_PEER`]. It refuses nodes that read less, and a cluster
//! whose stored ring is below that level takes no writes until the level has risen.

use serde::{Deserialize, Serialize};

use super::{Change, PlanError, Ring};
use crate::dynamo::node_id::NodeId;

/// What nodes may store and send. A level includes those before it.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum Level {
    /// Plain values, as releases 0.1.0 and 0.2.0 read them.
    #[default]
    Plain,
    /// Values as bytes, times of writing, counters, sets, maps and renewals.
    Operations,
    /// Lifetimes as intervals, and relative ones in commands.
    Lifetimes,
    /// The locks of transactions, and the pops of sorted sets.
    Transactions,
    /// Handovers before planned steps, cache rules, and the removal of keys in batches.
    Handover,
    /// Strong rules, and the terms, stamps and receipts of strong keys.
    Strong,
    /// Strong keys are on a shard, and the table of rules says which.
    Shard,
}

impl Level {
    /// The highest level that this program reads.
    pub const NEWEST: Self = Self::Shard;

    /// The level that another node must read at least. Lower ones occur only in stored rings.
    pub const OLDEST_PEER: Self = Self::Strong;

    /// What to do with a cluster whose nodes read less than that.
    pub const WAYS_UP: &str = "upgrade all nodes to 0.7.0 first, one at a time, or stop all nodes \
        and start them with the new release";

    /// Its place among the levels, from 0.
    pub const fn number(self) -> u8 {
        self as u8
    }

    /// The level with this number, or the newest one if the number is higher.
    pub const fn up_to(number: u8) -> Self {
        match number {
            0 => Self::Plain,
            1 => Self::Operations,
            2 => Self::Lifetimes,
            3 => Self::Transactions,
            4 => Self::Handover,
            5 => Self::Strong,
            _ => Self::Shard,
        }
    }

    /// Whether it is the first level, which stored forms and messages leave out.
    pub fn is_plain(&self) -> bool {
        *self == Self::Plain
    }
}

impl std::fmt::Display for Level {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Plain => "plain",
            Self::Operations => "operations",
            Self::Lifetimes => "lifetimes",
            Self::Transactions => "transactions",
            Self::Handover => "handover",
            Self::Strong => "strong",
            Self::Shard => "shard",
        })
    }
}

/// Tells a client why its write was refused while the ring [awaits its level](Ring::awaits_level).
pub fn awaiting_level(member: &NodeId) -> String {
    format!(
        "the cluster takes no writes until its feature level has risen, which needs all members \
         to run this release and be reachable; it waits for {member}"
    )
}

impl Ring {
    /// The level that the members have agreed on.
    pub fn level(&self) -> Level {
        self.membership.level
    }

    /// Whether its members may have a shard.
    #[inline]
    pub fn has_shard(&self) -> bool {
        self.level() >= Level::Shard
    }

    /// Whether the cluster takes no writes until its level has risen. Its data directories may not be marked yet, so
    /// the release that wrote them must still be able to read them.
    pub fn awaits_level(&self) -> bool {
        self.level() < Level::OLDEST_PEER
    }

    /// Checks that a node may propose this change at the ring's level. Members may change at any level, because a
    /// lost member holds the level back until it is forgotten.
    pub fn check_level_for(&self, change: &Change) -> Result<(), PlanError> {
        let is_newer = matches!(
            change,
            Change::Cache(_) | Change::Strong(_) | Change::Keys(_) | Change::Link(_)
        );
        if is_newer && self.awaits_level() {
            return Err(PlanError::LacksStrongLevel);
        }
        Ok(())
    }

    /// The same ring at this level.
    #[must_use]
    pub fn at_level(mut self, level: Level) -> Self {
        self.membership.level = level;
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dynamo::fixture::{id, join, member, ring};
    use crate::dynamo::ring::{Member, plan};

    #[test]
    fn the_level_rises_once_and_no_change_lowers_it() {
        let plain = ring(&["a", "b", "c"]).at_level(Level::Plain);
        let moving = plan(Some(&plain), &join("d")).unwrap();
        let mut ring = plan(Some(&moving), &Change::Raise(Level::Operations)).unwrap();
        assert_ne!(ring.hash(), ring.clone().at_level(Level::Plain).hash());
        let recover = Change::Recover(Member {
            data_id: 5,
            ..member("b")
        });
        for change in [Change::Cancel, recover, join("e"), Change::Retire] {
            ring = plan(Some(&ring), &change).unwrap();
            assert_eq!(ring.level(), Level::Operations, "{change:?}");
        }
        let lower = plan(Some(&ring), &Change::Raise(Level::Plain));
        assert_eq!(lower, Err(PlanError::NothingToChange));
        let same = plan(Some(&ring), &Change::Raise(Level::Operations));
        ring.epoch += 1;
        assert_eq!(same.as_ref(), Ok(&ring));
        assert_eq!(ring.separated(&id("copy")).level(), Level::Operations);
    }
}
