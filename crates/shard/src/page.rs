//! One page of a tree: sorted pairs of a key and a value, in one buffer that never changes.
//!
//! The pairs come first. A table follows with the end of each key and each value, then the number of pairs, and then
//! one byte with the page's height. Those numbers have four bytes and are little-endian. No bytes are an empty leaf.

use bytes::Bytes;

/// A page with several pairs is split above this size.
const PAGE_BYTES: usize = if cfg!(test) { 256 } else { 2048 };

/// The table's bytes for one pair, and the bytes after the table.
const TABLE_BYTES: usize = 8;
const TRAILER_BYTES: usize = 5;

pub(crate) type PagePair<'a> = (&'a [u8], &'a [u8]);

#[derive(Debug, Clone, Default)]
pub(crate) struct TreePage {
    bytes: Bytes,
    count: usize,
    /// Leaves have the height 0.
    height: u8,
}

fn small_number(number: usize) -> [u8; 4] {
    u32::try_from(number).unwrap_or(u32::MAX).to_le_bytes()
}

fn size((key, value): &PagePair<'_>) -> usize {
    TABLE_BYTES + key.len() + value.len()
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

    fn build(height: u8, pairs: &[PagePair<'_>]) -> Self {
        let mut bytes = Vec::with_capacity(pairs.iter().map(size).sum::<usize>() + TRAILER_BYTES);
        for (key, value) in pairs {
            bytes.extend_from_slice(key);
            bytes.extend_from_slice(value);
        }
        let mut end = 0;
        for (key, value) in pairs {
            bytes.extend(small_number(end + key.len()));
            end += key.len() + value.len();
            bytes.extend(small_number(end));
        }
        bytes.extend(small_number(pairs.len()));
        bytes.push(height);
        Self::of(bytes.into())
    }

    /// Spreads pairs evenly over as few pages as their size allows. A large pair gets a leaf of its own, but a branch
    /// takes at least two pairs, so that each level has fewer pages than the one below it.
    pub(crate) fn split(height: u8, mut pairs: &[PagePair<'_>]) -> Vec<Self> {
        let least = if height == 0 { 1 } else { 2 };
        let mut left: usize = pairs.iter().map(size).sum();
        let mut pages = Vec::new();
        while !pairs.is_empty() {
            let share = left / left.div_ceil(PAGE_BYTES);
            let (mut count, mut bytes) = (0, 0);
            while let Some(next) = pairs.get(count).map(size)
                && (count < least || bytes < share && next < PAGE_BYTES)
            {
                count += 1;
                bytes += next;
            }
            pages.extend(pairs.split_off(..count).map(|own| Self::build(height, own)));
            left -= bytes;
        }
        pages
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

    /// The ends of all keys and values, alternating.
    fn table(&self) -> &[[u8; 4]] {
        let end = self.bytes.len().saturating_sub(TRAILER_BYTES);
        let table = (self.bytes).get(end.saturating_sub(self.count * TABLE_BYTES)..end);
        table.unwrap_or_default().as_chunks().0
    }

    /// The key or the value with this number in the table.
    fn part(&self, table: &[[u8; 4]], number: usize) -> &[u8] {
        let end = |at: usize| table.get(at).map_or(0, |it| u32::from_le_bytes(*it)) as usize;
        let part = self.bytes.get(end(number.wrapping_sub(1))..end(number));
        part.unwrap_or_default()
    }

    pub(crate) fn pair(&self, at: usize) -> PagePair<'_> {
        let table = self.table();
        (self.part(table, 2 * at), self.part(table, 2 * at + 1))
    }

    pub(crate) fn pairs(&self) -> impl Iterator<Item = PagePair<'_>> {
        let table = self.table();
        (0..self.count).map(|at| (self.part(table, 2 * at), self.part(table, 2 * at + 1)))
    }

    /// The number of keys before the first one for which `is_before` does not hold.
    pub(crate) fn count_while(&self, is_before: &(impl Fn(&[u8]) -> bool + ?Sized)) -> usize {
        let (table, mut places) = (self.table(), 0..self.count);
        while !places.is_empty() {
            let middle = places.start.midpoint(places.end);
            if is_before(self.part(table, 2 * middle)) {
                places.start = middle + 1;
            } else {
                places.end = middle;
            }
        }
        places.start
    }
}
