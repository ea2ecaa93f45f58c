//! The order of the states of a strong key.

use serde::{Deserialize, Serialize};

/// The bits of a term's number that name its holder.
const HOLDER_BITS: u32 = 16;

/// A period in which one node alone writes the strong keys of a partition. A later term sorts higher.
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

    /// The holder of a term whose only purpose is to end the earlier ones.
    pub const NOBODY: u16 = u16::MAX;

    /// A term for `holder` that is higher than this one, unless this one is of a later era.
    ///
    /// Its number is at least `time`, the cluster's time. The nodes of a restored backup are from different moments, so
    /// one of them may have records of a term that no promise remembers.
    #[must_use]
    pub fn above(self, era: u64, holder: u16, time: u64) -> Self {
        let least = if self.era == era {
            (self.number >> HOLDER_BITS) + 1
        } else {
            1
        };
        // The limit leaves room for later terms, whatever the clock says.
        let number = least.max(time.min(1 << 46)) << HOLDER_BITS | u64::from(holder);
        Self { era, number }
    }

    /// The holder's index among the members.
    #[expect(clippy::cast_possible_truncation, reason = "the low bits are wanted")]
    pub fn holder(self) -> u16 {
        self.number as u16
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_term_is_higher_whatever_the_clock_says_and_names_its_holder() {
        let mut term = Term::NONE;
        for (era, holder, time) in [(1, 7, 0), (1, 0, 0), (1, 2, u64::MAX), (1, 1, 5), (2, 0, 0)] {
            let next = term.above(era, holder, time);
            assert!(next > term, "{next:?} follows {term:?}");
            assert_eq!((next.era, next.holder()), (era, holder));
            term = next;
        }
    }

    #[test]
    fn a_term_is_above_a_forgotten_one_of_an_earlier_time() {
        let forgotten = Term::NONE.above(3, 2, 1000).above(3, 2, 1000);
        assert!(Term::NONE.above(3, 0, 2000) > forgotten);
    }
}
