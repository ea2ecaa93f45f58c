//! The commands on sorted sets.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::content::holds;
use super::text::name_of;
use super::{CommandExecutor, Outcome};
use crate::dynamo::command::{CommandError, Returned, ScoreChange};
use crate::dynamo::record::{
    Edit, ItemSlot, RankQuery, Ranked, Ranking, Score, SlotEdit, State, ValueType,
};
use crate::limits::MAX_REPLY_BYTES;

/// The order of the value of this type in a whole state.
pub fn ranking_of(state: &State, of: ValueType) -> Ranking {
    let (mut ranking, entries) = (Ranking::default(), &state.entries);
    let score = |items| Some((of.form().score?)(entries, items));
    ranking.update(
        entries
            .slots(of)
            .map(|(name, items)| (name_of(name), score(items))),
    );
    ranking
}

/// The answers to queries, until they are too large together.
pub fn ranked(ranking: &Ranking, queries: &[RankQuery]) -> Vec<Ranked> {
    let mut bytes = 0;
    let answers = queries.iter().map_while(|query| {
        let answer = (bytes <= MAX_REPLY_BYTES).then(|| ranking.answer(query))?;
        bytes += answer.size();
        Some(answer)
    });
    answers.collect()
}

/// The score of a sorted set's member with this stored name.
pub fn score_of(state: &State, name: &Bytes) -> Option<Score> {
    let (of, name) = (ValueType::SortedSet, name.clone());
    let items = state.entries.in_slot(&ItemSlot { of, name });
    (!items.is_empty()).then(|| state.entries.score_in(items))
}

/// Gives the members of these stored names the scores that they have in a state.
pub(crate) fn follow<'a>(
    ranking: &mut Ranking,
    state: &State,
    names: impl IntoIterator<Item = &'a Bytes>,
) {
    let score_as = |of: ValueType, name: &Bytes| {
        let (score, name) = (of.form().score?, name.clone());
        let items = state.entries.in_slot(&ItemSlot { of, name });
        (!items.is_empty()).then(|| score(&state.entries, items))
    };
    let score = |name| ValueType::ALL.into_iter().find_map(|of| score_as(of, name));
    ranking.update((names.into_iter()).map(|name| (name_of(name), score(name))));
}

impl CommandExecutor<'_> {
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
