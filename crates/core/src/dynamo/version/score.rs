//! The scores of a sorted set.
//!
//! A member merges like the field of a map. Its score is the latest one that was set, plus the
//! additions of all actors. Every replica adds them in the same order, and so shows the same sum.

use std::cmp::Ordering;
use std::hash::{Hash, Hasher};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Content, CounterShare, Entries, Item, ValueType};

/// A number of 64 bits, or an infinity. It is never NaN.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "f64")]
pub struct Score(f64);

impl Score {
    /// `None` for NaN.
    #[must_use]
    pub fn new(number: f64) -> Option<Self> {
        (!number.is_nan()).then_some(Self(number))
    }

    /// The number.
    #[must_use]
    pub fn get(self) -> f64 {
        self.0
    }

    /// The score of a JSON number, or of the string `inf` or `-inf`.
    #[must_use]
    pub fn of_json(json: &[u8]) -> Option<Self> {
        match json {
            br#""inf""# => Some(Self(f64::INFINITY)),
            br#""-inf""# => Some(Self(f64::NEG_INFINITY)),
            _ => {
                let number: f64 = str::from_utf8(json).ok()?.parse().ok()?;
                number.is_finite().then_some(Self(number))
            }
        }
    }

    /// The shortest JSON that [`Self::of_json`] reads as this score.
    #[must_use]
    pub fn json(self) -> Bytes {
        Bytes::from(match self.0 {
            number if number.is_infinite() => format!("\"{number}\""),
            number if number == 0.0 || (1e-5..1e17).contains(&number.abs()) => number.to_string(),
            number => format!("{number:e}"),
        })
    }
}

impl TryFrom<f64> for Score {
    type Error = &'static str;

    fn try_from(number: f64) -> Result<Self, Self::Error> {
        Self::new(number).ok_or("a score is a number")
    }
}

impl Eq for Score {}

impl Hash for Score {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.0 + 0.0).to_bits().hash(state);
    }
}

impl Ord for Score {
    /// Both zeros are equal.
    fn cmp(&self, other: &Self) -> Ordering {
        (self.0 + 0.0).total_cmp(&(other.0 + 0.0))
    }
}

impl PartialOrd for Score {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl CounterShare {
    /// In a sorted set, the sum has the bits of a float.
    fn float(self) -> f64 {
        f64::from_bits(u64::try_from(self.sum).unwrap_or(0))
    }

    /// The share of a member after one more addition.
    pub(super) fn plus(self, amount: Score) -> Self {
        let sum = (self.float() + amount.0).to_bits().into();
        Self { sum, ..self }
    }
}

impl Entries {
    /// The members of the sorted set with their scores, in the order of their names.
    pub fn scores(&self) -> impl Iterator<Item = (&Bytes, Score)> {
        let slots = self.slots(ValueType::SortedSet);
        slots.map(|(name, items)| (name, self.score_in(items)))
    }

    /// The score of one member. If infinities of both signs meet, the latest write decides alone.
    #[must_use]
    pub fn score_in(&self, items: &[Item]) -> Score {
        let latest = items.iter().max_by_key(|item| (item.written, item.dot));
        let alone = || Score::new(self.part_of_score(latest?));
        self.sum_of_score(items).or_else(alone).unwrap_or_default()
    }

    /// `None` if the sum is NaN.
    pub(super) fn sum_of_score(&self, items: &[Item]) -> Option<Score> {
        let is_base = |item: &&Item| matches!(item.content, Content::Value(_));
        let bases = items.iter().filter(is_base);
        let base = bases.max_by_key(|item| (item.written, item.dot));
        let parts = base
            .into_iter()
            .chain(items.iter().filter(|item| !is_base(item)));
        Score::new(parts.map(|item| self.part_of_score(item)).sum())
    }

    fn part_of_score(&self, item: &Item) -> f64 {
        match &item.content {
            Content::Value(json) => Score::of_json(json).unwrap_or_default().0,
            Content::Share(share) => {
                share.float() - self.removed_of(item).map_or(0.0, CounterShare::float)
            }
        }
    }
}
