//! Answers the reads of a paged record from its rows and its index.

use std::ops::Bound::{Excluded, Included, Unbounded};

use bytes::Bytes;

use super::{RowStore, SplitState};
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::stream::{CONSUMERS, ENTRIES, GROUPS, HEAD, PENDING};
use crate::dynamo::record::{
    EntrySample, EntryTotals, RankQuery, RankSpan, State, ValueType, Wanted, list,
};
use crate::limits::{AT_ONCE_BYTES, MAX_REPLY_BYTES, ROW_BUDGET_BYTES};
use crate::text::stored_name;

/// A part that has turned out too large is tried again with this fraction of its entries.
const SMALLER_PART: usize = 8;

/// Whether an import takes the entries of an excerpt in one line.
fn fits_a_part(excerpt: &State) -> bool {
    EntryTotals::of(excerpt.entries.named().0).bytes <= AT_ONCE_BYTES
}

impl SplitState {
    /// The excerpt that a read wants. `None` if it needs the whole record, and that is not huge. Of a huge record, a read
    /// that wants too much gets the head.
    pub fn answer(
        &mut self,
        wanted: &Wanted,
        rows: &mut dyn RowStore,
    ) -> Result<Option<State>, Fault> {
        self.limit_rows(Some(ROW_BUDGET_BYTES));
        let found = match wanted {
            Wanted::Entries(names) => self.read_entries(names.clone(), rows).map(Some),
            Wanted::Ranks(names, queries) => self.read_ranks(names, queries, rows).map(Some),
            Wanted::Samples(names, samples) => self.read_samples(names, samples, rows),
            Wanted::Since(known) if self.head.context.covers_all(known) => {
                self.change_since(known, rows)
            }
            Wanted::Part(after) if self.is_huge() => {
                self.read_part(after, rows, Self::names_of_part).map(Some)
            }
            Wanted::Whole | Wanted::Part(_) | Wanted::Since(_) | Wanted::Context | Wanted::Base => {
                Ok(None)
            }
        };
        match found {
            Ok(None) | Err(Fault::Huge(_)) => Ok(self.is_huge().then(|| self.in_place_of_whole())),
            found => found,
        }
    }

    /// The excerpt without entries that stands for a huge record where another one would be whole.
    pub fn in_place_of_whole(&self) -> State {
        let mut head = self.excerpt(Vec::new());
        if let Some(mark) = head.huge_mut() {
            mark.is_withheld = true;
        }
        head
    }

    fn read_entries(&mut self, names: Vec<Bytes>, rows: &mut dyn RowStore) -> Result<State, Fault> {
        self.load(&self.rows_for(&names), rows)?;
        Ok(self.excerpt(names))
    }

    fn read_ranks(
        &mut self,
        names: &[Bytes],
        queries: &[RankQuery],
        rows: &mut dyn RowStore,
    ) -> Result<State, Fault> {
        let members: Vec<_> = queries
            .iter()
            .filter_map(RankQuery::member)
            .map(|it| stored_name(it))
            .collect();
        self.load(&self.rows_for(&members), rows)?;
        let (mut state, mut bytes) = (self.read_entries(names.to_vec(), rows)?, 0);
        let is_sorted_set = self.value_type() == ValueType::SortedSet;
        for query in queries {
            if let Some(excerpt) = &mut state.entries.excerpt
                && is_sorted_set
                && bytes <= MAX_REPLY_BYTES
            {
                bytes += excerpt.ranked.push_mut(self.rank(query, rows)?).size();
            }
        }
        Ok(state)
    }

    fn read_samples(
        &mut self,
        names: &[Bytes],
        samples: &[EntrySample],
        rows: &mut dyn RowStore,
    ) -> Result<Option<State>, Fault> {
        let mut names = names.to_vec();
        for sample in samples {
            self.load(&self.rows_for_sample(*sample).ok_or(self.too_much())?, rows)?;
            let Some(drawn) = self.sampled(*sample) else {
                return Ok(None);
            };
            names.extend(drawn);
        }
        self.read_entries(names, rows).map(Some)
    }

    /// Like [`Wanted::Part`], but the parts have each stored entry once. The record must not change between them.
    pub fn stored_part(&self, after: &Bytes, rows: &mut dyn RowStore) -> Result<State, Fault> {
        self.read_part(after, rows, |copy, after, take, rows| {
            if copy.value_type().form().read_json.is_none() {
                return copy.names_of_part(after, take, rows);
            }
            let skip = after[..].try_into().map_or(0, usize::from_be_bytes);
            let all = RankQuery::all(RankSpan::Scores(Unbounded, Unbounded));
            let found = copy.rank(&RankQuery { skip, take, ..all }, rows)?;
            let next = Some(skip + take).filter(|it| *it < found.count);
            let names = found.members.into_iter().map(|(name, _)| name);
            Ok((
                names.collect(),
                next.map(|it| it.to_be_bytes().to_vec().into()),
            ))
        })
    }

    /// Entries may differ much in size, so a part that is too large is tried again.
    fn read_part(
        &self,
        after: &Bytes,
        rows: &mut dyn RowStore,
        names_of: impl Fn(
            &mut Self,
            &Bytes,
            usize,
            &mut dyn RowStore,
        ) -> Result<(Vec<Bytes>, Option<Bytes>), Fault>,
    ) -> Result<State, Fault> {
        let mut count = self.huge_mark().map_or(1, |it| it.at_once.div_ceil(2));
        loop {
            let mut copy = self.without_rows();
            let found = names_of(&mut copy, after, count, rows).and_then(|(names, next)| {
                let mut state = copy.read_entries(names, rows)?;
                state.huge_mut().ok_or(Fault::Broken)?.next = next;
                Ok(state)
            });
            match found {
                Ok(state) if count == 1 || fits_a_part(&state) => return Ok(state),
                Ok(_) | Err(Fault::Huge(_)) if count > 1 => count = count.div_ceil(SMALLER_PART),
                failed => return failed,
            }
        }
    }

    /// The names of about `count` entries after a cursor, and the next cursor.
    fn names_of_part(
        &mut self,
        after: &Bytes,
        count: usize,
        rows: &mut dyn RowStore,
    ) -> Result<(Vec<Bytes>, Option<Bytes>), Fault> {
        let of = self.value_type();
        if of.form().read_json.is_none() {
            let sample = EntrySample::after(after, count);
            self.load(&self.rows_for_sample(sample).ok_or(self.too_much())?, rows)?;
            let next = Some(sample.spans(self.totals.count()).next_cursor()).filter(|it| *it > 0);
            return Ok((
                self.sampled(sample).unwrap_or_default(),
                next.map(|it| it.to_string().into()),
            ));
        }
        if of == ValueType::List {
            return self.elements_after(after, count, rows);
        }
        let mut spanned = |low: Bytes, high: &str, take| {
            let high = Bytes::from(format!("{high}~"));
            let span = RankSpan::Names(Excluded(low), Excluded(high));
            let found = self.rank(
                &RankQuery {
                    take,
                    ..RankQuery::all(span)
                },
                rows,
            )?;
            Ok::<_, Fault>(
                found
                    .members
                    .into_iter()
                    .map(|(name, _)| name)
                    .collect::<Vec<_>>(),
            )
        };

        let mut names = Vec::new();
        for span in [ENTRIES, PENDING] {
            names.extend(spanned(
                after.clone().max(span.into()),
                span,
                count - names.len(),
            )?);
        }
        let next = names.last().filter(|_| names.len() == count).cloned();
        for span in [CONSUMERS, GROUPS] {
            names.extend(spanned(span.into(), span, usize::MAX)?);
        }
        names.push(HEAD.into());
        Ok((names, next))
    }

    /// The same for a list. Its taken elements sort last whatever their names, and are left out.
    fn elements_after(
        &mut self,
        after: &Bytes,
        take: usize,
        rows: &mut dyn RowStore,
    ) -> Result<(Vec<Bytes>, Option<Bytes>), Fault> {
        let present = list::score_of(0);
        let skip = self.count_up_to(present, after, rows)?;
        let query = RankQuery {
            skip,
            take,
            ..RankQuery::all(RankSpan::Scores(Unbounded, Included(present)))
        };
        let found = self.rank(&query, rows)?;
        let names: Vec<_> = found.members.into_iter().map(|(name, _)| name).collect();
        let next = names.last().filter(|_| skip + take < found.count).cloned();
        Ok((names, next))
    }
}
