//! The order of a sorted set, and the queries that it answers.

use std::collections::HashMap;
use std::ops::{Bound, Range};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Score;

/// For more changes than this, one sort costs less than moving the rest for each.
const FEW_CHANGES: usize = 32;

/// About the memory of a member beside its name.
const MEMBER_BYTES: usize = 160;

/// Some adjacent members. Names are a client's own bytes, since those decide among equal scores.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RankSpan {
    /// From one rank to another, both included. A negative one counts from the end.
    Ranks(i64, i64),
    /// From the lower score to the higher one.
    Scores(Bound<Score>, Bound<Score>),
    /// From the lower name to the higher one, if all scores are equal.
    Names(Bound<Bytes>, Bound<Bytes>),
    /// One member.
    Member(Bytes),
}

/// A question about the order of a sorted set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RankQuery {
    pub span: RankSpan,
    /// Whether the highest score comes first.
    pub is_reversed: bool,
    /// How many members of the span to pass over.
    pub skip: usize,
    /// The most members to return.
    pub take: usize,
}

/// The answer to a [`RankQuery`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Ranked {
    /// The rank at which the span begins.
    pub first: usize,
    /// The number of members in the span.
    pub count: usize,
    pub members: Vec<(Bytes, Score)>,
}

/// The members of a sorted set in their order.
#[derive(Debug, Default)]
pub struct Ranking {
    order: Vec<(Score, Bytes)>,
    scores: HashMap<Bytes, Score>,
    name_bytes: usize,
}

impl RankQuery {
    /// All members of a span, the lowest first.
    #[must_use]
    pub fn all(span: RankSpan) -> Self {
        Self {
            span,
            is_reversed: false,
            skip: 0,
            take: usize::MAX,
        }
    }

    /// About how many bytes it takes.
    #[must_use]
    pub fn size(&self) -> usize {
        let length = |bound: &Bound<Bytes>| match bound {
            Bound::Included(name) | Bound::Excluded(name) => name.len(),
            Bound::Unbounded => 0,
        };
        96 + match &self.span {
            RankSpan::Ranks(..) | RankSpan::Scores(..) => 0,
            RankSpan::Names(low, high) => length(low) + length(high),
            RankSpan::Member(name) => name.len(),
        }
    }
}

impl Ranked {
    /// About how many bytes it takes.
    #[must_use]
    pub fn size(&self) -> usize {
        let members = self.members.iter().map(|(name, _)| 16 + name.len());
        32 + members.sum::<usize>()
    }
}

impl Ranking {
    /// About the memory that it takes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        MEMBER_BYTES * self.order.len() + self.name_bytes
    }

    /// Gives each of these members its score, or removes it.
    pub fn update(&mut self, changes: impl IntoIterator<Item = (Bytes, Option<Score>)>) {
        let changes: HashMap<Bytes, Option<Score>> = changes.into_iter().collect();
        let are_few = changes.len() <= FEW_CHANGES;
        if !are_few {
            self.order.retain(|(_, name)| !changes.contains_key(name));
        }
        for (name, score) in changes {
            if let Some(old) = self.scores.remove(&name) {
                self.name_bytes -= name.len();
                if are_few {
                    self.order.remove(self.place(old, &name));
                }
            }
            let Some(score) = score else { continue };
            // A slice would keep its whole record alive.
            let name = Bytes::copy_from_slice(&name);
            let end = self.order.len();
            let at = if are_few {
                self.place(score, &name)
            } else {
                end
            };
            self.order.insert(at, (score, name.clone()));
            self.name_bytes += name.len();
            self.scores.insert(name, score);
        }
        if !are_few {
            self.order.sort();
        }
    }

    fn place(&self, score: Score, name: &Bytes) -> usize {
        (self.order).partition_point(|other| (other.0, &other.1) < (score, name))
    }

    /// Answers a query in a time that depends on the members that it returns.
    #[must_use]
    pub fn answer(&self, query: &RankQuery) -> Ranked {
        let places = self.places(query);
        let span = self.order.get(places.clone()).unwrap_or_default();
        let pair = |(score, name): &(Score, Bytes)| (name.clone(), *score);
        let (first, members) = if query.is_reversed {
            let members = span.iter().rev().skip(query.skip).take(query.take);
            (self.order.len() - places.end, members.map(pair).collect())
        } else {
            let members = span.iter().skip(query.skip).take(query.take);
            (places.start, members.map(pair).collect())
        };
        Ranked {
            first,
            count: span.len(),
            members,
        }
    }

    fn places(&self, query: &RankQuery) -> Range<usize> {
        let length = self.order.len();
        match &query.span {
            RankSpan::Ranks(start, stop) => {
                let place = |rank: i64, beyond: i64| {
                    let base = if rank < 0 { length as i128 } else { 0 };
                    let place = base + i128::from(rank) + i128::from(beyond);
                    usize::try_from(place.max(0)).unwrap_or(length).min(length)
                };
                let (start, end) = (place(*start, 0), place(*stop, 1));
                if query.is_reversed {
                    length - end..length - start
                } else {
                    start..end
                }
            }
            RankSpan::Scores(low, high) => self.between((low, high), |(score, _)| score),
            RankSpan::Names(low, high) => self.between((low, high), |(_, name)| name),
            RankSpan::Member(name) => self.scores.get(name).map_or(0..0, |score| {
                let at = self.place(*score, name);
                at..at + 1
            }),
        }
    }

    fn between<T: Ord>(
        &self,
        (low, high): (&Bound<T>, &Bound<T>),
        part: fn(&(Score, Bytes)) -> &T,
    ) -> Range<usize> {
        let below = |bound: &T| self.order.partition_point(|one| part(one) < bound);
        let up_to = |bound: &T| self.order.partition_point(|one| part(one) <= bound);
        let start = match low {
            Bound::Included(bound) => below(bound),
            Bound::Excluded(bound) => up_to(bound),
            Bound::Unbounded => 0,
        };
        start..match high {
            Bound::Included(bound) => up_to(bound),
            Bound::Excluded(bound) => below(bound),
            Bound::Unbounded => self.order.len(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::collection::vec;
    use proptest::prelude::{any, proptest};

    use super::*;

    proptest! {
        #[test]
        fn after_any_updates_it_answers_as_a_sorted_list_would(
            rounds in vec(vec((0..60_u8, any::<Option<i8>>()), 0..80), 1..5),
            (low, high) in (any::<i8>(), any::<i8>()),
        ) {
            let (mut ranking, mut model) = (Ranking::default(), BTreeMap::new());
            let score = |number: i8| Score::new((number / 8).into()).unwrap();
            for round in rounds {
                let changes = round.iter().map(|(n, to)| (Bytes::from(vec![*n]), to.map(score)));
                model.extend(changes.clone());
                ranking.update(changes);
            }
            let mut all: Vec<_> = model.into_iter().filter_map(|(n, s)| Some((n, s?))).collect();
            all.sort_by_key(|(name, score)| (*score, name.clone()));
            assert_eq!(ranking.answer(&RankQuery::all(RankSpan::Ranks(0, -1))).members, all);
            for (rank, (name, _)) in all.iter().rev().enumerate() {
                let mut query = RankQuery::all(RankSpan::Member(name.clone()));
                query.is_reversed = true;
                assert_eq!(ranking.answer(&query).first, rank);
            }
            let span = RankSpan::Scores(Bound::Excluded(score(low)), Bound::Included(score(high)));
            all.retain(|(_, one)| score(low) < *one && *one <= score(high));
            assert_eq!(ranking.answer(&RankQuery::all(span)).members, all);
        }
    }
}
