//! Commands that only read. A quorum read answers them, without a deciding owner.

use std::cell::LazyCell;

use super::content::{holds, sampled};
use super::{content, ranking_of};
use crate::dynamo::command::{CommandError, KeyCommand, Returned};
use crate::dynamo::merkle::record_digest;
use crate::dynamo::record::{Ranked, State, ValueType, Wanted};
use crate::limits::MAX_REPLY_BYTES;
use crate::wire::state::encode_context;

/// What these reads need of a large record.
pub fn wanted(reads: &[KeyCommand]) -> Wanted {
    let (mut names, mut queries, mut samples) = (Vec::new(), Vec::new(), Vec::new());
    for read in reads {
        let Some(own) = read.entries(0) else {
            return Wanted::Whole;
        };
        names.extend(own.into_iter().cloned());
        if let KeyCommand::Rank(query) = read {
            queries.push(query.clone());
        } else if let KeyCommand::ReadSample(sample) = read {
            samples.push(*sample);
        }
    }
    match (queries.is_empty(), samples.is_empty()) {
        (true, true) => Wanted::Entries(names),
        (false, true) => Wanted::Ranks(names, queries),
        (true, false) => Wanted::Samples(names, samples),
        (false, false) => Wanted::Whole,
    }
}

/// Answers reads from a state as a reader sees it, which has what they have [`wanted`].
pub fn read(state: &State, reads: &[KeyCommand]) -> Vec<Returned> {
    let (mut shown, ranking) = (
        None,
        LazyCell::new(|| ranking_of(state, ValueType::SortedSet)),
    );
    let is_sorted_set = LazyCell::new(|| holds(state, Some(ValueType::SortedSet)));
    let mut answered = state.entries.excerpt.as_ref().map(|it| it.ranked.iter());
    let (too_much, mut bytes) = (Returned::Refused(CommandError::TooMuchReturned), 0);
    let results = reads.iter().enumerate().map(|(at, read)| {
        // A transaction may read one large value many thousand times.
        let returned = if bytes > MAX_REPLY_BYTES {
            too_much.clone()
        } else if let KeyCommand::Rank(query) = read {
            match (&*is_sorted_set, &mut answered) {
                (Err(error), _) => Returned::Refused(error.clone()),
                (Ok(false), _) => Returned::Ranked(Ranked::default()),
                (Ok(true), Some(all)) => all
                    .next()
                    .cloned()
                    .map_or(too_much.clone(), Returned::Ranked),
                (Ok(true), None) => Returned::Ranked(ranking.answer(query)),
            }
        } else if *read == KeyCommand::Version {
            Returned::Number(version(state))
        } else {
            let shown = shown.get_or_insert_with(|| content(state));
            Returned::Content(if let KeyCommand::ReadEntries(names) = read {
                shown.as_ref().map(|all| all.only(names))
            } else if let KeyCommand::ReadSample(sample) = read {
                shown.as_ref().map(|all| sampled(state, all, *sample))
            } else if at + 1 == reads.len() {
                shown.take()
            } else {
                shown.clone()
            })
        };
        bytes += returned.size();
        returned
    });
    results.collect()
}

/// The result of [`KeyCommand::Version`] for a state as a reader sees it.
pub fn version(state: &State) -> i64 {
    record_digest(&[state.is_live().into()], &encode_context(&state.context)).cast_signed()
}
