//! The preconditions of a request. Only its coordinator evaluates them.

use super::State;

/// The precondition of a request. The numbers are values of [`State::tag`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Condition {
    /// Anything or nothing.
    #[default]
    Any,
    /// No value.
    NoValue,
    /// Some value.
    SomeValue,
    /// Exactly the values with one of these tags.
    Exactly(Vec<u64>),
    /// No value, or values with none of these tags.
    Except(Vec<u64>),
    /// Values with none of these tags.
    SomeValueExcept(Vec<u64>),
}

impl Condition {
    /// Whether the condition holds for the result of a quorum read.
    #[must_use]
    pub fn holds(&self, seen: &State) -> bool {
        match self {
            Self::Any => true,
            Self::NoValue => !seen.is_live(),
            Self::SomeValue => seen.is_live(),
            Self::Exactly(tags) => seen.is_live() && tags.contains(&seen.tag()),
            Self::Except(tags) => !seen.is_live() || !tags.contains(&seen.tag()),
            Self::SomeValueExcept(tags) => seen.is_live() && !tags.contains(&seen.tag()),
        }
    }
}
