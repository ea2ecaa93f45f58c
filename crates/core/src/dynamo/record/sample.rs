//! Parts of a set or a map that are chosen by the *positions* of their names: pages, and random draws.
//!
//! A position is the name's hash with its bits reversed. It is the same on every node and at every size, so it
//! serves as a cursor. The low bits of the hash choose a row, so a span of positions lies in a few rows.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::dynamo::key::{KeyHash, fmix64};

/// Clients in Lua and JavaScript hold a cursor as a double, which has this many.
const POSITION_BITS: u32 = 53;
const POSITIONS: u64 = 1 << POSITION_BITS;

/// The least size of a page. As in Redis, a value of up to so many entries is one page for any cursor.
pub const MIN_PAGE: usize = 128;
/// About how many entries are read for each that is drawn. More would make the draw more even.
const PER_DRAW: usize = 32;

/// Some entries of a set, a map or a sorted set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EntrySample {
    /// About `count` entries, from a position on.
    Page { cursor: u64, count: usize },
    /// The same without a least size, for a huge record.
    Slice { cursor: u64, count: usize },
    /// Enough entries to draw `count` from, at places that the seed chooses.
    Draw { count: usize, seed: u64 },
}

/// Spans of positions, sorted. None ends before an earlier one.
#[derive(Debug)]
pub struct PositionSpans(Vec<Range<u64>>);

impl EntrySample {
    /// About `count` entries after the cursor of a [part](super::Wanted::Part).
    pub fn after(cursor: &[u8], count: usize) -> Self {
        let cursor = str::from_utf8(cursor)
            .ok()
            .and_then(|it| it.parse().ok())
            .unwrap_or(0);
        Self::Slice { cursor, count }
    }

    /// What it becomes on a huge record, of which a page has at most `at_once` entries.
    #[must_use]
    pub fn narrowed(self, at_once: Option<usize>) -> Self {
        match (self, at_once) {
            (Self::Page { cursor, .. }, Some(most)) => Self::Slice {
                cursor,
                count: self.expected().min(most),
            },
            _ => self,
        }
    }

    /// About how many entries it has, if its value has that many.
    pub fn expected(self) -> usize {
        match self {
            Self::Page { count, .. } => count.max(MIN_PAGE),
            Self::Slice { count, .. } => count,
            Self::Draw { count, .. } => count.saturating_mul(PER_DRAW),
        }
    }

    /// How many entries it must have. Names can be made to lie close together, and a draw may then miss them.
    pub fn least(self, total: usize) -> usize {
        match self {
            Self::Page { .. } | Self::Slice { .. } => 0,
            Self::Draw { count, .. } => count.min(total),
        }
    }

    /// Its positions in a value of `total` entries.
    pub fn spans(self, total: usize) -> PositionSpans {
        let width = |entries: usize| {
            let width = u128::from(POSITIONS) * entries.min(total) as u128 / total.max(1) as u128;
            u64::try_from(width).unwrap_or(POSITIONS)
        };
        let mut spans = Vec::new();
        match self {
            Self::Page { .. } if total <= MIN_PAGE => spans.push(0..POSITIONS),
            Self::Page { cursor, .. } | Self::Slice { cursor, .. } => {
                let start = cursor.min(POSITIONS);
                spans.push(start..POSITIONS.min(start + width(self.expected())));
            }
            Self::Draw { count, seed } if total > self.expected() => {
                for draw in 0..count as u64 {
                    let start = fmix64(seed ^ fmix64(draw)) % POSITIONS;
                    let end = start + width(PER_DRAW);
                    spans.push(start..end.min(POSITIONS));
                    spans.extend((end > POSITIONS).then(|| 0..end - POSITIONS));
                }
                spans.sort_unstable_by_key(|span| (span.start, span.end));
            }
            Self::Draw { .. } => spans.push(0..POSITIONS),
        }
        PositionSpans(spans)
    }
}

/// The position of a stored name.
pub fn position_of(name: &[u8]) -> u64 {
    KeyHash::of(name).as_u64().reverse_bits() >> (u64::BITS - POSITION_BITS)
}

impl PositionSpans {
    /// Ends a page after so many of these names. Its width assumes that names are spread evenly, which they
    /// are not once a client has removed the earlier pages.
    pub fn shorten<'a>(&mut self, names: impl Iterator<Item = &'a [u8]>, most: usize) {
        let [span] = &mut self.0[..] else { return };
        let mut positions: Vec<_> = names
            .map(position_of)
            .filter(|it| span.contains(it))
            .collect();
        if positions.len() > most {
            span.end = (span.start + 1).max(*positions.select_nth_unstable(most).1);
        }
    }

    /// Whether they hold the position of a stored name.
    pub fn contain(&self, name: &[u8]) -> bool {
        let position = position_of(name);
        let begun = self.0.partition_point(|span| span.start <= position);
        let last = begun.checked_sub(1).and_then(|last| self.0.get(last));
        last.is_some_and(|span| position < span.end)
    }

    /// The cursor of the next page, which is 0 after the last one.
    pub fn next_cursor(&self) -> u64 {
        self.0.last().map_or(0, |span| span.end % POSITIONS)
    }

    /// The values that the lowest `bits` of a hash within them can have. Some may come twice.
    pub fn low_bits(&self, bits: u32) -> impl Iterator<Item = u64> {
        let (spans, rest) = (self.0.iter(), POSITION_BITS - bits);
        let spans = spans.filter(|span| !span.is_empty());
        let fronts = spans.flat_map(move |span| span.start >> rest..=(span.end - 1) >> rest);
        fronts.map(move |front| front.reverse_bits().unbounded_shr(u64::BITS - bits))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn names(count: usize) -> Vec<Vec<u8>> {
        (0..count).map(|n| n.to_string().into_bytes()).collect()
    }

    #[test]
    fn a_scan_meets_each_lasting_entry_once_while_the_others_come_and_go() {
        for (size, count) in [
            (1, 10),
            (129, 1),
            (3000, 10),
            (3000, 1000),
            (3000, usize::MAX),
        ] {
            let (all, mut met, mut cursor) = (names(size), Vec::new(), 0);
            for page in 0.. {
                let total = size * (1 + page % 3) / 2;
                let mut spans = EntrySample::Page { cursor, count }.spans(total);
                spans.shorten(all.iter().map(Vec::as_slice), count.max(MIN_PAGE));
                let before = met.len();
                met.extend(all.iter().filter(|name| spans.contain(name)));
                assert!(met.len() - before <= count.max(MIN_PAGE));
                cursor = spans.next_cursor();
                assert!(cursor < POSITIONS && page < 100);
                if cursor == 0 {
                    break;
                }
            }
            assert_eq!(met.len(), size);
            assert_eq!(BTreeSet::from_iter(met).len(), size);
        }
    }

    #[test]
    fn every_entry_is_in_about_as_many_draws_and_in_the_rows_that_they_name() {
        let (all, mut drawn) = (names(640), [0; 640]);
        for seed in 0..1000 {
            let spans = EntrySample::Draw { count: 2, seed }.spans(all.len());
            let bits = u32::try_from(seed % 16).unwrap();
            let rows: BTreeSet<_> = spans.low_bits(bits).collect();
            for (name, drawn) in all.iter().zip(&mut drawn) {
                if spans.contain(name) {
                    assert!(rows.contains(&(KeyHash::of(name).as_u64() % (1 << bits))));
                    *drawn += 1;
                }
            }
        }
        assert!(drawn.iter().all(|times| (55..150).contains(times)));
    }
}
