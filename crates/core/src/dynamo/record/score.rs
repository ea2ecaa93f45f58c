//! The scores of a sorted set.
//!
//! A member merges like the field of a map. Its score is the latest one that was set, plus the
//! additions of all writers. Every replica adds them in the same order, and so shows the same sum.
//!
//! These parts may be much larger than the score, and cancel each other. So shares and sums have twice
//! the digits of a float.

use std::cmp::Ordering;
use std::hash::{Hash, Hasher};
use std::slice::from_ref;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Content, CounterShare, Entries, Item, ValueType};

/// A number of 64 bits, or an infinity. It is never NaN.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "f64")]
pub struct Score(f64);

impl Score {
    /// `None` for NaN.
    pub fn new(number: f64) -> Option<Self> {
        (!number.is_nan()).then_some(Self(number))
    }

    /// The number.
    pub fn get(self) -> f64 {
        self.0
    }

    /// The score of a JSON number, or of the string `inf` or `-inf`.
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

/// Half of a sum, so that the difference of any two scores fits.
#[derive(Clone, Copy, Default)]
struct ScoreSum {
    rounded: f64,
    /// What rounding has left out.
    rest: f64,
}

impl ScoreSum {
    /// The exact sum of two floats (Dekker, 1971).
    fn of(a: f64, b: f64) -> Self {
        let (large, small) = if a.abs() < b.abs() { (b, a) } else { (a, b) };
        let (rounded, rest) = (a + b, small - (a + b - large));
        let rest = if rounded.is_finite() { rest } else { 0.0 };
        Self { rounded, rest }
    }

    fn plus(self, half: f64) -> Self {
        let sum = Self::of(self.rounded, half);
        Self::of(sum.rounded, sum.rest + self.rest)
    }

    /// In a sorted set, the sum of a share has the bits of both floats.
    fn in_share(share: CounterShare) -> Self {
        let bits = share.sum.cast_unsigned();
        let float = |bits| f64::from_bits(u64::try_from(bits).unwrap_or(0));
        let (rounded, rest) = (float(bits & u128::from(u64::MAX)), float(bits >> 64));
        Self { rounded, rest }
    }

    fn bits(self) -> i128 {
        (u128::from(self.rest.to_bits()) << 64 | u128::from(self.rounded.to_bits())).cast_signed()
    }
}

impl Entries {
    /// The members of the sorted set with their scores, in the order of their names.
    pub fn scores(&self) -> impl Iterator<Item = (&Bytes, Score)> {
        let slots = self.slots(ValueType::SortedSet);
        slots.map(|(name, items)| (name, self.score_in(items)))
    }

    /// The score of one member. If infinities of both signs meet, the latest write decides alone.
    pub fn score_in(&self, items: &[Item]) -> Score {
        let latest = items.iter().max_by_key(|item| (item.written, item.dot));
        let alone = || self.sum_of_score(from_ref(latest?));
        self.sum_of_score(items).or_else(alone).unwrap_or_default()
    }

    /// A writer's share after it has added to the score of these items. The score then changes as a
    /// single float would. `None` if that is NaN, or the share overflows.
    pub(in crate::dynamo) fn add_to_score(
        &self,
        items: &[Item],
        own: CounterShare,
        amount: Score,
    ) -> Option<CounterShare> {
        let old = self.sum_of_score(items)?;
        let new = Score::new(old.0 + amount.0)?;
        if old.0.is_infinite() {
            return Some(own);
        }
        let half = ScoreSum::in_share(own).plus(-old.0 / 2.0).plus(new.0 / 2.0);
        let (fits, sum) = (half.rounded.is_finite(), half.bits());
        (fits || Score::new(half.rounded) == Some(new)).then_some(CounterShare { sum, ..own })
    }

    /// `None` if the sum is NaN.
    fn sum_of_score(&self, items: &[Item]) -> Option<Score> {
        let is_base = |item: &&Item| matches!(item.content, Content::Value(_));
        let bases = items.iter().filter(is_base);
        let base = bases.max_by_key(|item| (item.written, item.dot));
        let parts = base
            .into_iter()
            .chain(items.iter().filter(|item| !is_base(item)));
        let mut half = ScoreSum::default();
        for item in parts {
            match &item.content {
                Content::Value(json) => {
                    let base = Score::of_json(json).unwrap_or_default();
                    if items.len() == 1 {
                        return Some(base);
                    }
                    half = half.plus(base.0 / 2.0);
                }
                Content::Share(share) => {
                    let added = ScoreSum::in_share(*share);
                    let removed = self.removed_of(item).map_or_default(ScoreSum::in_share);
                    let floats = [added.rounded, -removed.rounded, added.rest, -removed.rest];
                    half = floats.into_iter().fold(half, ScoreSum::plus);
                }
            }
        }
        Score::new(2.0 * half.rounded)
    }
}
