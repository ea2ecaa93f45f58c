//! The part of a large record that the commands of one write have needed so far.
//!
//! Each command runs on an excerpt of the entries that it names, whose rows are loaded as it needs them. So it
//! costs the same at any size, also in a script, which names its entries only as it runs.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::scores::follow;
use crate::dynamo::record::{
    EntrySample, EntryTotals, RankQuery, Ranked, Ranking, State, TimeAndLimits,
};
use crate::dynamo::version::Context;
use crate::text::stored_name;
use crate::wire::split::SplitState;

/// A large record as its node stores it.
pub trait RecordRows {
    /// Gives these rows to a copy of the record; `None` if they cannot be read.
    fn copy_rows(&mut self, numbers: &[u64], to: &mut SplitState) -> Option<()>;

    /// Answers a query from the index of a copy of the record, which is paged.
    fn ask_index(&mut self, copy: &mut SplitState, query: &RankQuery) -> Option<Ranked>;

    /// The order of its sorted set, as stored or as the caller has left it. The caller will move these members.
    fn ranking(&mut self, moved: &[Bytes]) -> Option<&mut Ranking>;
}

/// Its methods give `None` if only the whole record will do.
pub(super) struct WorkingSet<'a> {
    record: SplitState,
    /// `None` if the record came whole, and so has all its rows.
    rows: Option<&'a mut dyn RecordRows>,
    /// The record's context before the write.
    base: Context,
    /// The names that commands may have changed, and those of them that the order does not show yet.
    written: BTreeSet<Bytes>,
    unranked: BTreeSet<Bytes>,
}

impl<'a> WorkingSet<'a> {
    pub(super) fn new(record: SplitState, rows: Option<&'a mut dyn RecordRows>) -> Self {
        Self {
            base: record.head.context.clone(),
            written: BTreeSet::new(),
            unranked: BTreeSet::new(),
            record,
            rows,
        }
    }

    /// Splits a whole record if it is large, and nothing in it is from a clock that is ahead.
    pub(super) fn of(whole: &State, bounds: TimeAndLimits) -> Option<Self> {
        let totals = EntryTotals::of(&whole.entries.items);
        let starts = whole.entries.lifetimes.iter().map(|one| one.since);
        let is_past = starts.fold(totals.latest, u64::max) <= bounds.now;
        let fits = is_past && totals.is_uniform(whole);
        Some(Self::new(fits.then(|| SplitState::of(whole, None))??, None))
    }

    pub(super) fn is_stored(&self) -> bool {
        self.rows.is_some()
    }

    fn load(&mut self, numbers: &[u64]) -> Option<()> {
        match &mut self.rows {
            Some(rows) if !numbers.is_empty() => rows.copy_rows(numbers, &mut self.record),
            Some(_) | None => Some(()),
        }
    }

    /// The excerpt for a command on these names.
    pub(super) fn excerpt<'n>(
        &mut self,
        names: impl IntoIterator<Item = &'n Bytes>,
    ) -> Option<State> {
        let SplitState { head, totals, .. } = &self.record;
        let names = (totals.is_uniform(head)).then(|| head.names_to_write(names))?;
        self.load(&self.record.rows_for(&names))?;
        Some(self.record.excerpt(names))
    }

    /// The excerpt that holds a sample.
    pub(super) fn sample(&mut self, sample: EntrySample) -> Option<State> {
        self.load(&self.record.rows_for_sample(sample)?)?;
        let names = self.record.sampled(sample)?;
        self.excerpt(&names)
    }

    /// The excerpt of a stored record for a command on these names that may remove all other entries.
    pub(super) fn excerpt_to_empty(&mut self, names: &[&Bytes]) -> Option<State> {
        self.load(
            &self
                .is_stored()
                .then(|| self.record.rows_for_emptying())??,
        )?;
        let shares = self.record.names_for_emptying();
        self.excerpt(names.iter().copied().chain(&shares))
    }

    /// Makes what a command has left of such an excerpt the whole record, if it has removed them.
    pub(super) fn complete_if_emptied(&self, after: &mut State) -> bool {
        self.record.complete_if_emptied(after)
    }

    /// The limits for a command on an excerpt.
    pub(super) fn narrow(&self, bounds: TimeAndLimits, excerpt: &State) -> TimeAndLimits {
        self.record.totals.narrow(bounds, excerpt)
    }

    /// Takes what a command has made of an excerpt, if it would have done the same to the whole record.
    pub(super) fn replace(&mut self, before: &State, after: &State) -> Option<()> {
        if before.context == after.context {
            return Some(());
        }
        let names = &before.entries.excerpt.as_ref()?.names;
        self.record.totals.is_exact(before, after).then_some(())?;
        self.record.replace(before, after);
        if self.is_stored() {
            self.written.extend(names.iter().cloned());
            self.unranked.extend(names.iter().cloned());
        }
        if !self.record.is_paged() {
            self.load(&self.record.rows_for_growth())?;
            self.record.grow();
        }
        Some(())
    }

    /// Answers a query on a stored record, with the changes so far.
    pub(super) fn rank(&mut self, query: &RankQuery, now: u64) -> Option<Ranked> {
        let moved = Vec::from_iter(std::mem::take(&mut self.unranked));
        if self.record.is_paged() {
            self.excerpt(&query.member().map(|name| stored_name(name)))?;
            return self.rows.as_mut()?.ask_index(&mut self.record, query);
        }
        let excerpt = self.excerpt(&moved)?;
        let ranking = self.rows.as_mut()?.ranking(&moved)?;
        follow(ranking, &excerpt.at(now), &moved);
        Some(ranking.answer(query))
    }

    /// See [`OrderedKey::at_once`](super::ordered::OrderedKey::at_once).
    pub(super) fn at_once(&self) -> Option<usize> {
        self.record.huge_mark().map(|it| it.at_once)
    }

    pub(super) fn count(&self) -> usize {
        self.record.totals.count()
    }

    /// All that the commands have changed in a stored record, as an excerpt for other replicas.
    pub(super) fn into_change(mut self) -> Option<State> {
        let written = std::mem::take(&mut self.written);
        Some(self.excerpt(&written)?.based_on(self.base))
    }

    pub(super) fn into_record(self) -> SplitState {
        self.record
    }

    /// The record, if it came whole.
    pub(super) fn into_whole(self) -> Option<State> {
        (self.rows.is_none()).then(|| self.record.into_whole().ok())?
    }
}
