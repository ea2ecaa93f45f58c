//! Divides a huge value into the parts in which exports and moves copy it.

use std::ops::Range;

use bytes::Bytes;
use quorate_core::dynamo::record::stream::{CONSUMERS, ENTRIES, GROUPS, HEAD, PENDING};
use quorate_core::dynamo::record::{NamedEntries, ValueType};
use quorate_core::limits::{AT_ONCE_BYTES, AT_ONCE_ENTRIES};

use super::ValueEntries;
use crate::tree::bytes_below;

/// The most entries of a part, and the most bytes unless it has only one.
const PART_ENTRIES: usize = if cfg!(test) { 3 } else { AT_ONCE_ENTRIES / 2 };
const PART_BYTES: usize = AT_ONCE_BYTES;

/// A part that is too large is read again with so many times fewer entries.
const SHRINKING: usize = 8;

impl ValueEntries<'_> {
    /// The entries after a cursor, and the next cursor. The first cursor is empty, and so is the one after the last part.
    pub(crate) fn part_after(&mut self, after: &Bytes) -> (NamedEntries, Bytes) {
        let bytes = usize::try_from(bytes_below(&self.tree.root)).unwrap_or(usize::MAX);
        let each = bytes.div_ceil(self.count().max(1)).max(1);
        let mut count = (PART_BYTES / 2 / each).clamp(1, PART_ENTRIES);
        loop {
            self.tree.room = if count > 1 { PART_BYTES } else { usize::MAX };
            let part = self.entries_after(after, count);
            if self.tree.room > 0 {
                return part;
            }
            count = count.div_ceil(SHRINKING);
        }
    }

    /// Each part of a stream also has its groups, their consumers, and its head.
    fn entries_after(&mut self, after: &Bytes, count: usize) -> (NamedEntries, Bytes) {
        if !self.is_sequence() {
            let cursor = str::from_utf8(after).ok().and_then(|it| it.parse().ok());
            let (places, next) = self.page(cursor.unwrap_or(0), count);
            let next = (next > 0).then(|| next.to_string().into());
            return (self.at(places), next.unwrap_or_default());
        }
        let (paged, repeated) = if self.of == ValueType::Stream {
            let paged = [ENTRIES, PENDING].map(|span| self.places_of(span));
            (Vec::from(paged), &[CONSUMERS, GROUPS, HEAD][..])
        } else {
            (vec![self.places_of("")], &[][..])
        };
        let passed = self.tree.count_while(&|name| name <= after);
        let (mut found, mut has_more) = (Vec::new(), false);
        for places in paged {
            let start = passed.clamp(places.start, places.end);
            let end = places.end.min(start + count - found.len());
            found.extend(self.at(start..end));
            has_more |= end < places.end;
        }
        let next = found.last().filter(|_| has_more).map(|it| it.0.clone());
        for span in repeated {
            let places = self.places_of(span);
            found.extend(self.at(places));
        }
        (found, next.unwrap_or_default())
    }

    /// The places of the names with this beginning.
    fn places_of(&mut self, start: &str) -> Range<usize> {
        let start = start.as_bytes();
        let end = self
            .tree
            .count_while(&|name| name < start || name.starts_with(start));
        self.tree.count_while(&|name| name < start)..end
    }
}
