//! The order of the states of a key that was strong on the ring.

use serde::{Deserialize, Serialize};

/// A period in which one node alone wrote the strong keys of a partition. A later term sorts higher.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize,
)]
#[serde(from = "(u64, u64)", into = "(u64, u64)")]
pub struct Term {
    /// The [era](crate::dynamo::ring::Ring::era) of the only ring under which the term is valid.
    pub era: u64,
    /// A rising number, followed by the holder's index among the members of that ring.
    pub number: u64,
}

/// The place of a state among all states of its strong key. The state with the higher stamp replaces the other.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize,
)]
pub struct WriteStamp {
    pub term: Term,
    /// Rises with each state that the term's holder makes of the key.
    pub count: u64,
}

impl Term {
    /// Lower than every term that a node can hold.
    pub const NONE: Self = Self { era: 0, number: 0 };
}

impl From<(u64, u64)> for Term {
    fn from((era, number): (u64, u64)) -> Self {
        Self { era, number }
    }
}

impl From<Term> for (u64, u64) {
    fn from(term: Term) -> Self {
        (term.era, term.number)
    }
}

impl WriteStamp {
    /// The stamp of an absent key, and of a state that no holder has written.
    pub const NONE: Self = Self {
        term: Term::NONE,
        count: 0,
    };

    /// The stamp as it counts for a key that is strong since this era. An earlier rule may have left a lower one.
    #[must_use]
    pub fn since(self, era: u64) -> Self {
        if self.term.era >= era {
            self
        } else {
            Self::NONE
        }
    }
}
