//! The preconditions of a write.

use super::State;

/// The precondition of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Condition {
    /// Anything or nothing.
    #[default]
    Any,
    /// No value.
    NoValue,
    /// Some value.
    SomeValue,
    /// Exactly the values with this [`State::tag`].
    Exactly(u64),
}

impl Condition {
    /// Whether the condition holds for the result of a quorum read.
    #[must_use]
    pub fn holds(self, seen: &State) -> bool {
        match self {
            Self::Any => true,
            Self::NoValue => !seen.is_live(),
            Self::SomeValue => seen.is_live(),
            Self::Exactly(tag) => seen.is_live() && seen.tag() == tag,
        }
    }
}
