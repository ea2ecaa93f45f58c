//! The preconditions of a request.

use super::State;

/// The precondition of a request. The numbers are values of [`State::tag`].
#[derive(Debug, Clone, PartialEq, Eq, Default, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Condition {
    /// Anything or nothing.
    #[default]
    Any,
    NoValue,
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
    pub fn holds(&self, seen: &State) -> bool {
        if seen.is_live() {
            self.accepts(|| seen.tag())
        } else {
            matches!(self, Self::Any | Self::NoValue | Self::Except(_))
        }
    }

    /// This condition, and that the key has the values with this tag.
    #[must_use]
    pub fn and_exactly(&self, tag: u64) -> Self {
        Self::Exactly(self.accepts(|| tag).then_some(tag).into_iter().collect())
    }

    /// Makes the tag `new` count wherever `old` does.
    pub fn rename_tag(&mut self, old: u64, new: u64) {
        if let Self::Exactly(tags) | Self::Except(tags) | Self::SomeValueExcept(tags) = self
            && tags.contains(&old)
        {
            tags.push(new);
        }
    }

    fn accepts(&self, tag: impl FnOnce() -> u64) -> bool {
        match self {
            Self::Any | Self::SomeValue => true,
            Self::NoValue => false,
            Self::Exactly(tags) => tags.contains(&tag()),
            Self::Except(tags) | Self::SomeValueExcept(tags) => !tags.contains(&tag()),
        }
    }
}
