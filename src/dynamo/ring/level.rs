//! The feature level: the forms of records and messages that every member can read. It is part of
//! the ring, so that all nodes agree.

use serde::{Deserialize, Serialize};

use super::Ring;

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
}

impl Level {
    /// Whether it is the first level, which stored forms and messages leave out.
    #[must_use]
    pub fn is_plain(&self) -> bool {
        *self == Self::Plain
    }
}

impl Ring {
    /// The level that the members have agreed on.
    #[must_use]
    pub fn level(&self) -> Level {
        self.membership.level
    }

    /// The same ring at this level.
    #[must_use]
    pub fn at_level(mut self, level: Level) -> Self {
        self.membership.level = level;
        self
    }
}
