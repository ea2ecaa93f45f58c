//! The commands on sorted sets.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::text::name_of;
use super::{OpenKey, Outcome};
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

pub(super) fn change_scores(key: &mut impl OpenKey, change: &ScoreChange) -> Outcome<Returned> {
    let of = ValueType::SortedSet;
    let stored = if key.holds(Some(of))? {
        key.scores(&mut change.members.iter().map(|(name, _)| name))
    } else {
        vec![None; change.members.len()]
    };
    let (mut steps, mut counted) = (BTreeMap::<&Bytes, (Score, SlotEdit)>::new(), 0);
    for ((name, given), stored) in change.members.iter().zip(stored) {
        let old = steps.get(name).map(|(score, _)| *score).or(stored);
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
        key.apply(Edit { of, steps })?;
    }
    Ok(if change.adds {
        Returned::Score(key.scores(&mut added.into_iter()).pop().flatten())
    } else {
        Returned::Number(counted)
    })
}
