//! The preconditions of a request.

use super::State;

/// The precondition of a request. The numbers are values of [`State::tag`].
#[derive(Debug, Clone, PartialEq, Eq, Default, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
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
    /// Whether the condition holds for a state as a reader sees it.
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
