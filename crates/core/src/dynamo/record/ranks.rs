//! The order of a sorted set, a list or a stream, and the queries that it answers.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::ops::{Bound, Range};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Score;

/// For more changes than this, one sort costs less than moving the rest for each.
const FEW_CHANGES: usize = 32;

/// About the memory of a member beside its name.
const MEMBER_BYTES: usize = 64;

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
    /// In no order. The other lists hold places in this one, so a change moves few bytes.
    members: Vec<(Score, Box<[u8]>)>,
    vacant: Vec<u32>,
    by_score: Vec<u32>,
    by_name: Vec<u32>,
    name_bytes: usize,
}

/// Members in their order, wherever that is kept.
pub trait MemberOrder {
    type Error;

    fn length(&mut self) -> Result<usize, Self::Error>;

    /// The number of members before the first one for which `is_before` does not hold.
    fn count_while(
        &mut self,
        is_before: &dyn Fn(Score, &[u8]) -> bool,
    ) -> Result<usize, Self::Error>;

    /// The members at these places, which all exist.
    fn members(&mut self, places: Range<usize>) -> Result<Vec<(Bytes, Score)>, Self::Error>;
}

impl RankQuery {
    /// All members of a span, the lowest first.
    pub fn all(span: RankSpan) -> Self {
        Self {
            span,
            is_reversed: false,
            skip: 0,
            take: usize::MAX,
        }
    }

    /// About how many bytes it takes.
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

    /// The one member that it asks for, if it does.
    pub fn member(&self) -> Option<&Bytes> {
        if let RankSpan::Member(name) = &self.span {
            Some(name)
        } else {
            None
        }
    }

    /// Answers it from an order. `score` is that of its [member](Self::member), if the order has that.
    pub fn answer<O: MemberOrder>(
        &self,
        order: &mut O,
        score: Option<Score>,
    ) -> Result<Ranked, O::Error> {
        let length = order.length()?;
        let places = self.places(order, length, score)?;
        let count = places.len();
        let skipped = self.skip.min(count);
        let taken = self.take.min(count - skipped);
        let (first, from) = if self.is_reversed {
            (length - places.end, places.end - skipped - taken)
        } else {
            (places.start, places.start + skipped)
        };
        let mut members = order.members(from..from + taken)?;
        if self.is_reversed {
            members.reverse();
        }
        Ok(Ranked {
            first,
            count,
            members,
        })
    }

    fn places<O: MemberOrder>(
        &self,
        order: &mut O,
        length: usize,
        score: Option<Score>,
    ) -> Result<Range<usize>, O::Error> {
        Ok(match (&self.span, score) {
            (RankSpan::Ranks(start, stop), _) => {
                let place = |rank: i64, beyond: i64| {
                    let base = if rank < 0 { length as i128 } else { 0 };
                    let place = base + i128::from(rank) + i128::from(beyond);
                    usize::try_from(place.max(0)).unwrap_or(length).min(length)
                };
                let (start, end) = (place(*start, 0), place(*stop, 1));
                if self.is_reversed {
                    length - end..length - start
                } else {
                    start..end
                }
            }
            (RankSpan::Scores(low, high), _) => {
                between(order, (low, high), |score, _, bound| score.cmp(bound))?
            }
            (RankSpan::Names(low, high), _) => {
                between(order, (low, high), |_, name, bound| name.cmp(bound))?
            }
            (RankSpan::Member(name), Some(score)) => {
                let rank = order.count_while(&|own, its| (own, its) < (score, name))?;
                rank..rank + 1
            }
            (RankSpan::Member(_), None) => 0..0,
        })
    }
}

fn between<O: MemberOrder, T>(
    order: &mut O,
    (low, high): (&Bound<T>, &Bound<T>),
    compare: fn(Score, &[u8], &T) -> Ordering,
) -> Result<Range<usize>, O::Error> {
    let start = match low {
        Bound::Included(bound) => {
            order.count_while(&|score, name| compare(score, name, bound).is_lt())?
        }
        Bound::Excluded(bound) => {
            order.count_while(&|score, name| compare(score, name, bound).is_le())?
        }
        Bound::Unbounded => 0,
    };
    let end = match high {
        Bound::Included(bound) => {
            order.count_while(&|score, name| compare(score, name, bound).is_le())?
        }
        Bound::Excluded(bound) => {
            order.count_while(&|score, name| compare(score, name, bound).is_lt())?
        }
        Bound::Unbounded => order.length()?,
    };
    Ok(start..end)
}

impl Ranked {
    /// About how many bytes it takes.
    pub fn size(&self) -> usize {
        let members = self.members.iter().map(|(name, _)| 16 + name.len());
        32 + members.sum::<usize>()
    }
}

impl Ranking {
    /// About the memory that it takes.
    pub fn bytes(&self) -> usize {
        MEMBER_BYTES * self.members.len() + self.name_bytes
    }

    /// Gives each of these members its score, or removes it.
    pub fn update(&mut self, changes: impl IntoIterator<Item = (Bytes, Option<Score>)>) {
        let changes: BTreeMap<Bytes, Option<Score>> = changes.into_iter().collect();
        if changes.len() <= FEW_CHANGES {
            return changes
                .iter()
                .for_each(|(name, score)| self.set(name, *score));
        }
        let old = self.by_name.iter().map(|at| self.member(*at));
        let old = old.filter(|(_, name)| !changes.contains_key(*name));
        let new = changes
            .iter()
            .filter_map(|(name, score)| Some(((*score)?, &name[..])));
        let mut members: Vec<(_, Box<[u8]>)> = old
            .chain(new)
            .map(|(score, name)| (score, name.into()))
            .collect();
        members.sort_by(|a, b| a.1.cmp(&b.1));
        members.shrink_to_fit();
        let mut scored: Vec<(Score, u32)> =
            members.iter().map(|(score, _)| *score).zip(0..).collect();
        scored.sort_unstable();
        *self = Self {
            vacant: Vec::new(),
            by_score: scored.iter().map(|(_, at)| *at).collect(),
            by_name: (0..).take(members.len()).collect(),
            name_bytes: members.iter().map(|(_, name)| name.len()).sum(),
            members,
        };
    }

    fn set(&mut self, name: &[u8], score: Option<Score>) {
        let named = self.find(name);
        if let Ok(place) = named {
            let at = self.by_name.remove(place);
            self.by_score.remove(self.rank(self.member(at)));
            self.put(at, Default::default());
            self.vacant.push(at);
        }
        let (Some(score), Ok(place) | Err(place)) = (score, named) else {
            return;
        };
        let end = u32::try_from(self.members.len()).unwrap_or(u32::MAX);
        let at = self.vacant.pop().unwrap_or(end);
        self.put(at, (score, name.into()));
        self.by_name.insert(place, at);
        self.by_score.insert(self.rank((score, name)), at);
    }

    fn put(&mut self, at: u32, member: (Score, Box<[u8]>)) {
        self.name_bytes += member.1.len();
        match self.members.get_mut(at as usize) {
            Some(old) => self.name_bytes -= std::mem::replace(old, member).1.len(),
            None => self.members.push(member),
        }
    }

    fn member(&self, at: u32) -> (Score, &[u8]) {
        let member = self.members.get(at as usize);
        member.map_or_default(|(score, name)| (*score, &**name))
    }

    /// The place of a name in `by_name`, or that which it would have.
    fn find(&self, name: &[u8]) -> Result<usize, usize> {
        (self.by_name).binary_search_by(|at| self.member(*at).1.cmp(name))
    }

    fn rank(&self, member: (Score, &[u8])) -> usize {
        self.by_score
            .partition_point(|at| self.member(*at) < member)
    }

    /// Answers a query in a time that depends on the members that it returns.
    pub fn answer(&self, query: &RankQuery) -> Ranked {
        let found = query
            .member()
            .and_then(|name| self.by_name.get(self.find(name).ok()?));
        let Ok(ranked) = query.answer(&mut { self }, found.map(|at| self.member(*at).0));
        ranked
    }
}

impl MemberOrder for &Ranking {
    type Error = Infallible;

    fn length(&mut self) -> Result<usize, Infallible> {
        Ok(self.by_score.len())
    }

    fn count_while(
        &mut self,
        is_before: &dyn Fn(Score, &[u8]) -> bool,
    ) -> Result<usize, Infallible> {
        Ok(self.by_score.partition_point(|at| {
            let (score, name) = self.member(*at);
            is_before(score, name)
        }))
    }

    fn members(&mut self, places: Range<usize>) -> Result<Vec<(Bytes, Score)>, Infallible> {
        let members = self
            .by_score
            .get(places)
            .unwrap_or_default()
            .iter()
            .map(|at| self.member(*at));
        Ok(members
            .map(|(score, name)| (Bytes::copy_from_slice(name), score))
            .collect())
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::{any, proptest};

    use super::*;

    #[test]
    fn four_boards_of_60_000_uuids_fit_into_a_sixteenth_of_512_mib() {
        let mut ranking = Ranking::default();
        ranking.update((0..60_000).map(|n| (format!("{n:036}").into(), Score::new(n.into()))));
        assert!(4 * ranking.bytes() <= 32 << 20);
        let lists = ranking.by_name.capacity() + ranking.by_score.capacity();
        let taken = 24 * ranking.members.capacity() + 4 * lists + 48 * 60_000;
        assert!(taken <= ranking.bytes());
    }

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
