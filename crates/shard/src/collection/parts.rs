//! Divides a huge value into the parts in which exports, moves and other sites copy it.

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

    /// The entries after a key of the tree that about fill this room, and the key of the last one if more follow.
    pub(crate) fn following(
        &mut self,
        after: &Bytes,
        room: usize,
    ) -> (NamedEntries, Option<Bytes>) {
        let first = self.tree.count_while(&|key| key <= after);
        self.tree.room = room.max(1);
        let found = self.at(first..usize::MAX);
        let last = found.last().filter(|_| first + found.len() < self.count());
        let rest = last.map(|(name, _)| self.key_of(name));
        (found, rest)
    }

    /// The keys in the tree of the first and the last of these places in the value's order.
    pub(crate) fn keys_around(&mut self, places: &Range<usize>) -> Option<(Bytes, Bytes)> {
        let start = self.order_start();
        let mut key_at = |place| Some(self.tree.entries(start + place..start + place + 1).pop()?.0);
        Some((key_at(places.start)?, key_at(places.end.checked_sub(1)?)?))
    }

    /// The places in the value's order from one key of the tree to another, which need not be there.
    pub(crate) fn places_between(&mut self, first: &Bytes, last: &Bytes) -> Range<usize> {
        let start = self.order_start();
        let before = self.tree.count_while(&|key| key < first);
        let end = self.tree.count_while(&|key| key <= last);
        before.saturating_sub(start)..end.saturating_sub(start)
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
