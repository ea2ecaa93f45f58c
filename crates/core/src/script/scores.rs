//! The commands on sorted sets, and the orders that a replica keeps of large ones.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::content::holds;
use super::text::name_of;
use super::{Outcome, Script};
use crate::dynamo::key::Key;
use crate::dynamo::version::{
    CommandError, Context, Edit, ItemSlot, RankQuery, Ranked, Ranking, RecentChanges, Returned,
    Score, ScoreChange, SlotEdit, State, ValueType,
};
use crate::limits::MAX_REPLY_BYTES;

/// The order of the sorted set in a whole state.
#[must_use]
pub fn ranking_of(state: &State) -> Ranking {
    let (mut ranking, scores) = (Ranking::default(), state.entries.scores());
    ranking.update(scores.map(|(name, score)| (name_of(name), Some(score))));
    ranking
}

/// The answers to queries, until they are too large together.
#[must_use]
pub fn ranked(ranking: &Ranking, queries: &[RankQuery]) -> Vec<Ranked> {
    let mut bytes = 0;
    let answers = queries.iter().map_while(|query| {
        let answer = (bytes <= MAX_REPLY_BYTES).then(|| ranking.answer(query))?;
        bytes += answer.size();
        Some(answer)
    });
    answers.collect()
}

pub(super) fn score_of(state: &State, name: &Bytes) -> Option<Score> {
    let (of, name) = (ValueType::SortedSet, name.clone());
    let items = state.entries.in_slot(&ItemSlot { of, name });
    (!items.is_empty()).then(|| state.entries.score_in(items))
}

/// Gives the members of these stored names the scores that they have in a state.
pub(super) fn follow<'a>(
    ranking: &mut Ranking,
    state: &State,
    names: impl IntoIterator<Item = &'a Bytes>,
) {
    ranking.update((names.into_iter()).map(|name| (name_of(name), score_of(state, name))));
}

impl Script<'_> {
    pub(super) fn score(&mut self, change: &ScoreChange) -> Outcome<Returned> {
        let (shown, of) = (self.state.at(self.bounds.now), ValueType::SortedSet);
        let is_there = holds(&shown, Some(of))?;
        let (mut steps, mut counted) = (BTreeMap::<&Bytes, (Score, SlotEdit)>::new(), 0);
        for (name, given) in &change.members {
            let earlier = steps.get(name).map(|(score, _)| *score);
            let old = earlier.or_else(|| score_of(&shown, name).filter(|_| is_there));
            if change.exists.is_some_and(|wanted| wanted != old.is_some()) {
                continue;
            }
            let (new, step) = if change.adds {
                let sum = Score::new(old.unwrap_or_default().get() + given.get());
                (
                    sum.ok_or(CommandError::NoNumber)?,
                    SlotEdit::AddScore(*given),
                )
            } else {
                (*given, SlotEdit::Put(given.json()))
            };
            let moves = |(old, higher)| if higher { new > old } else { new < old };
            if old.zip(change.higher).is_none_or(moves) {
                counted += i64::from(old.is_none() || change.counts_changes && old != Some(new));
                steps.insert(name, (new, step));
            }
        }
        let added = steps.keys().next().copied();
        let steps = steps
            .into_iter()
            .map(|(name, (_, step))| (name.clone(), step));
        let steps: Vec<_> = steps.collect();
        if !steps.is_empty() {
            self.apply(Edit { of, steps })?;
        }
        Ok(if change.adds {
            Returned::Score(added.and_then(|name| score_of(&self.state, name)))
        } else {
            Returned::Number(counted)
        })
    }
}

/// The orders of the large sorted sets that were queried last. Each follows its record by the names
/// of recent changes, so a query after a change sorts nothing.
#[derive(Debug, Default)]
pub struct RankingCache {
    /// The latest last.
    kept: Vec<KeptRanking>,
}

#[derive(Debug)]
struct KeptRanking {
    key: Key,
    ranking: Ranking,
    /// The state that it shows, apart from the members in `doubtful`.
    context: Context,
    doubtful: Vec<Bytes>,
}

impl RankingCache {
    /// More are not kept, since each query searches them.
    const MOST: usize = 256;

    /// The names that an excerpt needs for [`Self::at`]; `None` if only the whole record will do. A
    /// reader may be behind the order, which a write that is not committed yet has moved.
    #[must_use]
    pub fn lacks(&self, key: &Key, now: &Context, recent: &RecentChanges) -> Option<Vec<Bytes>> {
        let kept = self.kept.iter().rfind(|kept| kept.key == *key)?;
        let mut pairs = [(&kept.context, now), (now, &kept.context)].into_iter();
        let (earlier, later) = pairs.find(|(earlier, later)| later.covers_all(earlier))?;
        let (_, mut names) = recent.since(key, earlier, later)?;
        names.extend_from_slice(&kept.doubtful);
        Some(names)
    }

    /// Keeps the order of a whole state. Older ones leave until all fit into `bytes`.
    pub fn keep(&mut self, key: &Key, (context, ranking): (Context, Ranking), bytes: usize) {
        self.kept.retain(|kept| kept.key != *key);
        let mut taken = ranking.bytes();
        let fitting = self.kept.iter().rev().take(Self::MOST).take_while(|kept| {
            taken += kept.ranking.bytes();
            taken <= bytes
        });
        let surplus = self.kept.len() - fitting.count();
        self.kept.drain(..surplus);
        self.kept.push(KeptRanking {
            key: key.detached(),
            ranking,
            context,
            doubtful: Vec::new(),
        });
    }

    /// The order of the state that this excerpt is from. The caller may change the members that it shows.
    pub fn at(&mut self, key: &Key, excerpt: &State) -> Option<&mut Ranking> {
        let names = &excerpt.entries.excerpt.as_ref()?.names;
        let place = self.kept.iter().rposition(|kept| kept.key == *key)?;
        self.kept.get_mut(place..)?.rotate_left(1);
        let kept = self.kept.last_mut()?;
        follow(&mut kept.ranking, excerpt, names.iter());
        kept.context.clone_from(&excerpt.context);
        kept.doubtful.clear();
        Some(&mut kept.ranking)
    }

    /// The order that [`Self::at`] has given last.
    pub fn latest(&mut self) -> Option<&mut Ranking> {
        self.kept.last_mut().map(|kept| &mut kept.ranking)
    }

    /// Notes that a write may have changed these members of the order, and may yet be discarded.
    pub fn doubt(&mut self, key: &Key, names: &[Bytes]) {
        if let Some(kept) = self.kept.iter_mut().rfind(|kept| kept.key == *key) {
            kept.doubtful = names
                .iter()
                .map(|name| Bytes::copy_from_slice(name))
                .collect();
        }
    }
}
