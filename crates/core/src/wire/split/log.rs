//! The log of a paged record. It has an excerpt for each of the latest commits that changed entries, so that a replica
//! which is behind can repeat them.
//!
//! An entry applies to every state between its base and itself, since it is an ordinary excerpt. A replica that has a
//! write which this one lacks finds no such entry, and must copy the record.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use bytes::{Buf, Bytes};
use serde::{Deserialize, Serialize};

use super::{RowSizes, RowStore, SplitState};
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::{Item, LONG_REQUEST_STEPS, State};
use crate::dynamo::version::{Context, WriteStamp};
use crate::wire::record::{decode_record, encode_record};
use crate::wire::state::{decode_stamp, decode_state_or_excerpt, encode_state};

/// An entry is cut into rows of this fraction of a piece, and of at least this size. While the engine collects garbage, it
/// holds one row of each affected file in memory, and a huge key has thousands of files.
const ROW_FRACTION: usize = 32;
const LEAST_ROW_BYTES: usize = 256;
/// The first number of the log's rows among the rows of a generation. They lie behind the pages.
pub const LOG_ROWS: u64 = 2 << 62;
/// The log is shortened by about this fraction of its allowance at a time, so that the head need not know the size of
/// each entry.
const PARTS: usize = 8;
/// No entry is smaller. A commit removes as many old rows as there could be entries in its own, so that the removal keeps up.
const LEAST_ENTRY_BYTES: usize = 64;
/// One reply is made of at most so many pieces of the log. Most of those bytes may be receipts, which it carries once.
const PIECES_READ: usize = 8;

/// The log as its record's head describes it.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct ChangeLog {
    /// The number of the first row that is still stored, and that of the first one that counts.
    stored: u64,
    first: u64,
    /// The number of rows and their bytes, for each part from the first entry on.
    parts: VecDeque<(u64, usize)>,
}

/// What takes a replica towards a later state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoggedChanges {
    /// An encoded excerpt or state. `None` if there is no record.
    pub state: Option<Bytes>,
    /// Whether later changes are left out.
    pub has_more: bool,
}

impl ChangeLog {
    fn numbers(&self) -> Range<u64> {
        self.first..self.first + self.parts.iter().map(|(rows, _)| rows).sum::<u64>()
    }

    /// Adds an encoded entry, and gives `row` the rows to write and to remove. Each begins with its place in the entry, and
    /// the number of that entry's rows.
    pub(super) fn push(
        &mut self,
        entry: &[u8],
        (sizes, allowance): (RowSizes, usize),
        mut row: impl FnMut(u64, Option<Bytes>),
    ) {
        let chunks = entry.chunks((sizes.piece / ROW_FRACTION).max(LEAST_ROW_BYTES));
        let (first, count, bytes) = (self.numbers().end, chunks.len() as u64, entry.len());
        for (place, chunk) in (0_u64..).zip(chunks) {
            let text = [&(place << 32 | count).to_be_bytes(), chunk].concat();
            row(LOG_ROWS + first + place, Some(encode_record(&text, None)));
        }
        match self
            .parts
            .back_mut()
            .filter(|(_, size)| *size < allowance / PARTS)
        {
            Some((rows, size)) => (*rows, *size) = (*rows + count, *size + bytes),
            None => self.parts.push_back((count, bytes)),
        }
        while self
            .parts
            .iter()
            .skip(1)
            .map(|(_, size)| size)
            .sum::<usize>()
            > allowance
        {
            self.first += self.parts.pop_front().map_or(0, |(rows, _)| rows);
        }
        let removed = self.stored
            ..self
                .first
                .min(self.stored + (2 + bytes / LEAST_ENTRY_BYTES) as u64);
        self.stored = removed.end;
        removed.for_each(|number| row(LOG_ROWS + number, None));
    }
}

/// Whether an excerpt takes a replica with this context to its own state.
fn leads_on(excerpt: &State, known: &Context) -> bool {
    let mut bases = excerpt.entries.excerpt.iter().map(|it| &it.base);
    excerpt.context.covers_all(known) && bases.all(|base| known.covers_all(base))
}

/// Consecutive changes as one. It has the last ledger alone, and of each entry its last form. So a replica fetches neither
/// the receipts of each commit, nor an element that was pushed and popped meanwhile.
fn as_one(mut changes: Vec<State>) -> Option<State> {
    let mut all = changes.pop()?;
    let mut excerpt = all.entries.excerpt.take()?;
    let mut names: BTreeSet<Bytes> = excerpt.names.iter().cloned().collect();
    for earlier in changes.iter().rev() {
        let items = earlier.entries.named().0.iter();
        all.entries
            .items
            .extend(items.filter(|it| !names.contains(&it.slot.name)).cloned());
        let shown = earlier.entries.excerpt.as_ref()?;
        names.extend(shown.names.iter().cloned());
        excerpt.base.clone_from(&shown.base);
    }
    all.entries.items.sort_by(Item::order);
    excerpt.names = names.into_iter().collect();
    all.entries.excerpt = Some(excerpt);
    Some(all)
}

impl SplitState {
    fn log_numbers(&self) -> Range<u64> {
        self.paged.as_ref().map_or(0..0, |it| it.log.numbers())
    }

    /// The encoded entry that has the row of this number, and the numbers of all its rows. A backup has no log, so a restored
    /// record lacks its earlier entries. A damaged one counts as missing too, since the record is whole without it.
    fn log_entry(
        &self,
        number: u64,
        rows: &mut dyn RowStore,
    ) -> Result<Option<(Bytes, Range<u64>)>, Fault> {
        let mut read = |number: u64| {
            let stored = rows.read(self.generation(), &[LOG_ROWS + number])?.pop();
            let mut text = stored
                .and_then(|it| decode_record(it).ok())
                .map(|it| it.state);
            Ok::<_, Fault>(text.as_mut().and_then(|it| it.try_get_u64().ok()).zip(text))
        };
        let Some((head, text)) = read(number)? else {
            return Ok(None);
        };
        let first = number.saturating_sub(head >> 32);
        let numbers = first..first + (head & u64::from(u32::MAX));
        if numbers == (number..number + 1) {
            return Ok(Some((text, numbers)));
        }
        let mut entry = Vec::new();
        for number in numbers.clone() {
            let Some((_, text)) = read(number)? else {
                return Ok(None);
            };
            entry.extend_from_slice(&text);
        }
        Ok(Some((entry.into(), numbers)))
    }

    /// The next changes for a replica with this stamp and context. `None` if the log does not lead on from there.
    pub fn changes_after(
        &self,
        (stamp, known): (WriteStamp, &Context),
        rows: &mut dyn RowStore,
    ) -> Result<Option<LoggedChanges>, Fault> {
        let Range {
            start: mut next,
            end,
        } = self.log_numbers();
        let mut beyond = end;
        while next < beyond {
            let middle = next.midpoint(beyond);
            match self.log_entry(middle, rows)? {
                Some((entry, numbers)) if decode_stamp(&entry) > stamp => beyond = numbers.start,
                Some((_, numbers)) => next = numbers.end,
                None => next = middle + 1,
            }
        }
        let (mut changes, mut read, mut sent, mut names) = (Vec::new(), 0, 0, 0);
        while next < end
            && sent < self.sizes.piece
            && read < PIECES_READ * self.sizes.piece
            && names < LONG_REQUEST_STEPS
        {
            let (entry, numbers) = self.log_entry(next, rows)?.unwrap_or_default();
            let Ok(change) = decode_state_or_excerpt(&entry) else {
                return Ok(None);
            };
            let receipts = change.ledger.as_ref().map_or(0, |it| it.receipts.len());
            (next, read, sent) = (
                numbers.end,
                read + entry.len(),
                sent + entry.len() - receipts,
            );
            names += change
                .entries
                .excerpt
                .as_ref()
                .map_or(0, |it| it.names.len());
            changes.push(change);
        }
        // A commit that changes only the ledger has no entry.
        changes.extend((next == end).then(|| self.excerpt(Vec::new())));
        let before = std::iter::once(known).chain(changes.iter().map(|it| &it.context));
        if !changes
            .iter()
            .zip(before)
            .all(|(it, known)| leads_on(it, known))
        {
            return Ok(None);
        }
        Ok(Some(LoggedChanges {
            state: as_one(changes).map(|it| encode_state(&it)),
            has_more: next < end,
        }))
    }

    /// One excerpt that takes a replica with this context to the present state, if the latest few entries suffice.
    pub fn change_since(
        &mut self,
        known: &Context,
        rows: &mut dyn RowStore,
    ) -> Result<Option<State>, Fault> {
        let (mut base, mut names, mut bytes) = (self.head.context.clone(), Vec::new(), 0);
        let mut left = self.log_numbers();
        while !known.covers_all(&base) {
            let last = left.next_back().map(|it| self.log_entry(it, rows));
            let (entry, numbers) = last.transpose()?.flatten().unwrap_or_default();
            (left.end, bytes) = (numbers.start, bytes + entry.len());
            let entry = (bytes <= self.sizes.piece).then_some(entry);
            let Some(excerpt) =
                entry.and_then(|it| decode_state_or_excerpt(&it).ok()?.entries.excerpt)
            else {
                return Ok(None);
            };
            names.extend_from_slice(&excerpt.names);
            base = excerpt.base;
        }
        let names = self.head.names_to_write(&names);
        self.load(&self.rows_for(&names), rows)?;
        Ok(Some(self.excerpt(names).based_on(base)))
    }
}
