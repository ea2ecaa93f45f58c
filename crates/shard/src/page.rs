//! One page of a tree: sorted pairs of a key and a value, in one buffer that never changes.
//!
//! The pairs come first. A table follows with the end of each key and of its value, then the number of pairs, and then
//! one byte with the page's height. Those numbers have four bytes and are little-endian. No bytes are an empty leaf.

use std::ops::Range;

use bytes::Bytes;

/// A page with several pairs is split above this size.
const PAGE_BYTES: usize = if cfg!(test) { 256 } else { 2048 };

/// The table's bytes for one pair, and the bytes after the table.
const ROW_BYTES: usize = 8;
const TRAILER_BYTES: usize = 5;

/// The row of one pair in the table. As a number, its low half is the end of the key.
type TableRow = [u8; ROW_BYTES];

#[derive(Debug, Clone, Default)]
pub(crate) struct TreePage {
    bytes: Bytes,
    count: usize,
    /// Leaves have the height 0.
    height: u8,
}

/// The next version of a page. It takes the pairs that stay in runs, so a change costs little more than a copy.
pub(crate) struct PageDraft {
    pairs: Vec<u8>,
    table: Vec<TableRow>,
    height: u8,
}

fn key_end(row: TableRow) -> usize {
    (u64::from_le_bytes(row) & 0xffff_ffff) as usize
}

fn value_end(row: TableRow) -> usize {
    (u64::from_le_bytes(row) >> 32) as usize
}

impl TreePage {
    pub(crate) fn of(bytes: Bytes) -> Self {
        let [count @ .., height] = bytes.last_chunk().copied().unwrap_or([0; TRAILER_BYTES]);
        Self {
            count: u32::from_le_bytes(count) as usize,
            height,
            bytes,
        }
    }

    pub(crate) fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    pub(crate) fn count(&self) -> usize {
        self.count
    }

    pub(crate) fn height(&self) -> u8 {
        self.height
    }

    fn table(&self) -> &[TableRow] {
        let end = self.bytes.len().saturating_sub(TRAILER_BYTES);
        let table = (self.bytes).get(end.saturating_sub(self.count * ROW_BYTES)..end);
        table.unwrap_or_default().as_chunks().0
    }

    /// Where the pair at this place begins, or the pairs end.
    pub(crate) fn start(&self, at: usize) -> usize {
        let previous = self.table().get(at.wrapping_sub(1));
        previous.map_or(0, |row| value_end(*row))
    }

    pub(crate) fn pair(&self, at: usize) -> (&[u8], &[u8]) {
        let row = self.table().get(at).copied().unwrap_or_default();
        let part = |range| self.bytes.get(range).unwrap_or_default();
        (
            part(self.start(at)..key_end(row)),
            part(key_end(row)..value_end(row)),
        )
    }

    /// The number in the eight bytes of each value that so many bytes follow.
    pub(crate) fn numbers_before_end(&self, rest: usize) -> impl Iterator<Item = u64> {
        let bytes = &self.bytes[..];
        self.table().iter().map(move |row| {
            let digits = bytes
                .get(..value_end(*row) - rest)
                .and_then(<[u8]>::last_chunk);
            digits.map_or(0, |digits| u64::from_be_bytes(*digits))
        })
    }

    /// The number of keys before the first one for which `is_before` does not hold.
    pub(crate) fn count_while(&self, is_before: &(impl Fn(&[u8]) -> bool + ?Sized)) -> usize {
        let (table, bytes) = (self.table(), &self.bytes[..]);
        let mut places = 0..self.count;
        while !places.is_empty() {
            let middle = places.start.midpoint(places.end);
            let start = table
                .get(middle.wrapping_sub(1))
                .map_or(0, |row| value_end(*row));
            let end = table.get(middle).map_or(0, |row| key_end(*row));
            if is_before(bytes.get(start..end).unwrap_or_default()) {
                places.start = middle + 1;
            } else {
                places.end = middle;
            }
        }
        places.start
    }

    /// The number of keys below this one, and whether it is there itself.
    pub(crate) fn search(&self, key: &[u8]) -> (usize, bool) {
        let at = self.count_while(&|other| other < key);
        (at, at < self.count && self.pair(at).0 == key)
    }

    /// The size of the pairs at these places, with their rows in the table.
    fn size(&self, places: Range<usize>) -> usize {
        self.start(places.end) - self.start(places.start) + ROW_BYTES * places.len()
    }
}

impl PageDraft {
    pub(crate) fn new(height: u8) -> Self {
        Self {
            pairs: Vec::with_capacity(2 * PAGE_BYTES),
            table: Vec::with_capacity(PAGE_BYTES / 16),
            height,
        }
    }

    pub(crate) fn push(&mut self, key: &[u8], value: &[u8]) {
        self.pairs.extend_from_slice(key);
        let key_end = self.pairs.len() as u64;
        self.pairs.extend_from_slice(value);
        (self.table).push(((self.pairs.len() as u64) << 32 | key_end).to_le_bytes());
    }

    /// Appends the pairs at these places of a page.
    pub(crate) fn copy(&mut self, page: &TreePage, places: Range<usize>) {
        let bytes = page.start(places.start)..page.start(places.end);
        // One addition moves both ends of a pair. Neither falls below zero, so nothing is borrowed between them.
        let shift = (self.pairs.len() as u64).wrapping_sub(bytes.start as u64);
        let shift = shift.wrapping_mul(1 << 32 | 1);
        let moved = |row: &TableRow| u64::from_le_bytes(*row).wrapping_add(shift).to_le_bytes();
        (self.table).extend(
            page.table()
                .get(places)
                .unwrap_or_default()
                .iter()
                .map(moved),
        );
        (self.pairs).extend_from_slice(page.bytes.get(bytes).unwrap_or_default());
    }

    fn into_page(self) -> TreePage {
        let count = u32::try_from(self.table.len())
            .unwrap_or(u32::MAX)
            .to_le_bytes();
        let parts = [
            &self.pairs,
            self.table.as_flattened(),
            &count,
            &[self.height],
        ];
        TreePage::of(parts.concat().into())
    }

    /// Spreads its pairs evenly over as few pages as their size allows. A large pair gets a leaf of its own, but a branch
    /// takes at least two pairs, so that each level has fewer pages than the one below it.
    pub(crate) fn into_pages(self) -> Vec<TreePage> {
        let whole = self.into_page();
        if whole.count == 1 || whole.count > 1 && whole.bytes.len() <= PAGE_BYTES {
            return vec![whole];
        }
        let least = if whole.height == 0 { 1 } else { 2 };
        let (mut pages, mut start) = (Vec::new(), 0);
        while start < whole.count {
            let left = whole.size(start..whole.count);
            let share = left / left.div_ceil(PAGE_BYTES);
            let is_full = |end: &usize| {
                whole.size(start..*end) >= share || whole.size(*end..end + 1) >= PAGE_BYTES
            };
            let end = (start + least..whole.count)
                .find(is_full)
                .unwrap_or(whole.count);
            let mut draft = Self::new(whole.height);
            draft.copy(&whole, start..end);
            pages.push(draft.into_page());
            start = end;
        }
        pages
    }
}
