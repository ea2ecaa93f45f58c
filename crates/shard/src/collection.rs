//! How the entries of each type lie in a tree. Names and contents are in stored form.
//!
//! | type | key | value |
//! |---|---|---|
//! | list, stream | the name | the content |
//! | set, map | 0, the name's position, the name | the content |
//! | sorted set | 0, the name's position, the name | the score |
//! | | 1, the score in sortable form, the member as its client has written it | the score |
//!
//! [Positions](crate::position) make the cursor of a scan independent of other entries.

mod parts;

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::ops::Range;

use bytes::Bytes;
use quorate_core::dynamo::command::HeldValue;
use quorate_core::dynamo::key::fmix64;
use quorate_core::dynamo::record::{
    EntrySample, MIN_PAGE, MemberOrder, NamedEntries, RankQuery, Ranked, Score, ValueType,
};
use quorate_core::text::{name_of, stored_name};

use crate::head::TreeRoot;
use crate::names::{number_at, row_name};
use crate::position::entry_position;
use crate::tree::{CountedTree, TreeChange, bytes_below, entries_below};

const BY_NAME: u8 = 0;
const BY_SCORE: u8 = 1;
/// The bytes before the name in such keys.
const BEFORE_NAME: usize = 9;

/// A span of a sorted set is removed in steps of so many members.
const REMOVED_AT_ONCE: usize = 1 << 14;

/// The entries of one value.
pub(crate) struct ValueEntries<'a> {
    pub(crate) of: ValueType,
    pub(crate) tree: CountedTree<'a>,
}

/// The bytes of the names and the contents of a value's entries, each counted once.
pub(crate) fn content_bytes(root: &TreeRoot) -> u64 {
    let bytes = bytes_below(&root.page);
    let named = || bytes - (BEFORE_NAME * entries_below(&root.page)) as u64;
    match root.of {
        ValueType::List | ValueType::Stream => bytes,
        ValueType::Set | ValueType::Map | ValueType::Counter => named(),
        ValueType::SortedSet => named() / 2,
    }
}

pub(crate) fn score_content(score: Score) -> Bytes {
    Bytes::copy_from_slice(&score.get().to_be_bytes())
}

pub(crate) fn score_in(content: &[u8]) -> Score {
    Score::new(f64::from_bits(number_at(content, 0))).unwrap_or_default()
}

/// Negative numbers have all bits flipped, and others their sign, so that the bits sort as the numbers do.
fn sortable_score(content: &[u8]) -> u64 {
    let bits = (score_in(content).get() + 0.0).to_bits();
    bits ^ ((bits.cast_signed() >> 63).cast_unsigned() | 1 << 63)
}

fn score_key(content: &[u8], name: &Bytes) -> Bytes {
    row_name(&[BY_SCORE], &[sortable_score(content)], &name_of(name))
}

fn score_in_key(key: &[u8]) -> Score {
    let sortable = number_at(key, 1);
    let bits = sortable ^ ((!sortable.cast_signed() >> 63).cast_unsigned() | 1 << 63);
    Score::new(f64::from_bits(bits)).unwrap_or_default()
}

impl ValueEntries<'_> {
    fn is_sequence(&self) -> bool {
        matches!(self.of, ValueType::List | ValueType::Stream)
    }

    fn key_of(&self, name: &Bytes) -> Bytes {
        if self.is_sequence() {
            return name.clone();
        }
        row_name(&[BY_NAME], &[entry_position(name)], name)
    }

    pub(crate) fn count(&self) -> usize {
        entries_below(&self.tree.root)
            / if self.of == ValueType::SortedSet {
                2
            } else {
                1
            }
    }

    /// The place in the tree at which the order of a list, a stream or a sorted set begins.
    fn order_start(&self) -> usize {
        if self.is_sequence() { 0 } else { self.count() }
    }

    pub(crate) fn get(&mut self, name: &Bytes) -> Option<Bytes> {
        self.tree.get(&self.key_of(name))
    }

    /// The keys of these names in their order, each with what came with its name.
    fn sorted_keys<'n, T>(&self, names: impl Iterator<Item = (&'n Bytes, T)>) -> Vec<(Bytes, T)> {
        let mut keys = Vec::from_iter(names.map(|(name, with)| (self.key_of(name), with)));
        keys.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        keys
    }

    /// What `read` makes of the content of each of these entries, if it is there.
    pub(crate) fn get_all<'n, T: Clone>(
        &mut self,
        names: impl Iterator<Item = &'n Bytes>,
        read: impl Fn(&[u8]) -> T,
    ) -> Vec<Option<T>> {
        let keys = self.sorted_keys(names.zip(0..));
        let mut found = vec![None; keys.len()];
        self.tree
            .find_all(&keys, |(_, place): &(_, usize), content| {
                if let Some(own) = found.get_mut(*place) {
                    *own = Some(read(content));
                }
            });
        found
    }

    /// Gives entries their contents, or removes them. No name may come twice.
    pub(crate) fn edit(&mut self, entries: &[TreeChange]) {
        let mut changes = self.sorted_keys(entries.iter().map(|(name, new)| (name, new.clone())));
        if self.of == ValueType::SortedSet {
            let added = entries
                .iter()
                .filter_map(|(name, new)| Some((score_key(new.as_ref()?, name), new.clone())));
            let mut by_score = Vec::from_iter(added);
            self.tree.find_all(&changes, |(key, new), old| {
                // The scores 0 and -0 have the same key.
                if new.as_deref().map(sortable_score) != Some(sortable_score(old)) {
                    by_score.push((score_key(old, &key.slice(BEFORE_NAME..)), None));
                }
            });
            by_score.sort_unstable_by(|a, b| a.0.cmp(&b.0));
            changes.append(&mut by_score);
        }
        self.tree.edit(&changes);
    }

    /// Removes the entries at these places of the value's order.
    pub(crate) fn remove(&mut self, places: Range<usize>) {
        if self.is_sequence() {
            return self.tree.remove(places);
        }
        for start in places.clone().step_by(REMOVED_AT_ONCE).rev() {
            let Ok(members) = self.members(start..places.end.min(start + REMOVED_AT_ONCE));
            let removals = members.iter().map(|(name, _)| (stored_name(name), None));
            self.edit(&Vec::from_iter(removals));
        }
    }

    pub(crate) fn answer(&mut self, query: &RankQuery) -> Ranked {
        let content = query.member().and_then(|name| self.get(&stored_name(name)));
        let Ok(ranked) = query.answer(self, content.as_deref().map(score_in));
        ranked
    }

    /// The entries at these places, in the order of their positions unless the value is a list or a stream.
    pub(crate) fn at(&mut self, places: Range<usize>) -> NamedEntries {
        let skipped = if self.is_sequence() { 0 } else { BEFORE_NAME };
        let found = self
            .tree
            .entries(places.start..places.end.min(self.count()));
        let named =
            |(mut key, content): (Bytes, _)| (key.split_off(skipped.min(key.len())), content);
        found.into_iter().map(named).collect()
    }

    pub(crate) fn named(&mut self, names: &[Bytes]) -> NamedEntries {
        let entry = |name: &Bytes| Some((name.clone(), self.get(name)?));
        BTreeSet::from_iter(names)
            .into_iter()
            .filter_map(entry)
            .collect()
    }

    /// The entries of a sample. Those of a page come with the cursor of the next one.
    pub(crate) fn sample(&mut self, sample: EntrySample) -> (NamedEntries, Option<u64>) {
        let (total, expected) = (self.count(), sample.expected());
        match sample {
            // The caller refuses a list or a stream by its type.
            _ if self.is_sequence() => (Vec::new(), None),
            EntrySample::Page { .. } if total <= MIN_PAGE => (self.at(0..total), Some(0)),
            EntrySample::Page { cursor, .. } | EntrySample::Slice { cursor, .. } => {
                let (places, next) = self.page(cursor, expected);
                (self.at(places), Some(next))
            }
            EntrySample::Draw { .. } if total / 2 <= expected => (self.at(0..total), None),
            EntrySample::Draw { count, seed } => {
                let (wanted, mut places) = (if count == 1 { 1 } else { expected }, BTreeSet::new());
                let mut rolls = (0..).map(|n| fmix64(seed ^ fmix64(n)) % total as u64);
                while places.len() < wanted {
                    places.extend(rolls.next().and_then(|it| usize::try_from(it).ok()));
                }
                let drawn = places.into_iter().flat_map(|at| self.at(at..at + 1));
                (drawn.collect(), None)
            }
        }
    }

    /// The places of up to `most` entries from a position on, and the next position or 0. The entries of one position
    /// are never divided, even if they are more.
    fn page(&mut self, cursor: u64, most: usize) -> (Range<usize>, u64) {
        let (first, total) = (self.place_of(cursor), self.count());
        if total - first <= most {
            return (first..total, 0);
        }
        let next = (self.position_at(first + most)).max(self.position_at(first) + 1);
        let end = self.place_of(next);
        (first..end, if end < total { next } else { 0 })
    }

    /// The number of entries below a position.
    fn place_of(&mut self, position: u64) -> usize {
        let start = row_name(&[BY_NAME], &[position], &[]);
        self.tree.count_while(&|key| key < start)
    }

    fn position_at(&mut self, place: usize) -> u64 {
        let found = self.tree.entries(place..place + 1);
        found.first().map_or(0, |(key, _)| number_at(key, 1))
    }

    /// Some of its entries as a read returns them.
    pub(crate) fn held_value(&self, mut entries: NamedEntries) -> HeldValue {
        entries.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        let all = entries.into_iter();
        match self.of {
            ValueType::Set => HeldValue::Set(all.map(|(name, _)| name).collect()),
            ValueType::Map => HeldValue::Map(all.collect()),
            ValueType::SortedSet => {
                HeldValue::SortedSet(all.map(|(name, it)| (name, score_in(&it))).collect())
            }
            ValueType::List | ValueType::Stream | ValueType::Counter => {
                HeldValue::Ordered(self.of, all.collect())
            }
        }
    }
}

/// All entries of a list or a stream have the score 0.
impl MemberOrder for ValueEntries<'_> {
    type Error = Infallible;

    fn length(&mut self) -> Result<usize, Infallible> {
        Ok(self.count())
    }

    fn count_while(
        &mut self,
        is_before: &dyn Fn(Score, &[u8]) -> bool,
    ) -> Result<usize, Infallible> {
        if self.is_sequence() {
            return Ok(self
                .tree
                .count_while(&|name| is_before(Score::default(), name)));
        }
        let passed = self.tree.count_while(&|key| {
            key.first() == Some(&BY_NAME)
                || is_before(
                    score_in_key(key),
                    key.get(BEFORE_NAME..).unwrap_or_default(),
                )
        });
        Ok(passed - self.count())
    }

    fn members(&mut self, places: Range<usize>) -> Result<Vec<(Bytes, Score)>, Infallible> {
        let start = self.order_start();
        let found = self.tree.entries(start + places.start..start + places.end);
        let member = |(mut key, content): (Bytes, Bytes)| {
            if self.is_sequence() {
                return (key, Score::default());
            }
            (
                key.split_off(BEFORE_NAME.min(key.len())),
                score_in(&content),
            )
        };
        Ok(found.into_iter().map(member).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::MemoryRows;
    use crate::page::TreePage;
    use crate::rows::LayeredRows;

    #[test]
    fn pages_of_one_entry_pass_a_position_that_has_several() {
        let mut rows = LayeredRows::new(Box::new(MemoryRows::default()), 1 << 20);
        let tree = CountedTree {
            rows: &mut rows,
            ids: &mut 0,
            start: [b't'; 18],
            root: TreePage::default(),
            room: usize::MAX,
        };
        let mut set = ValueEntries {
            of: ValueType::Set,
            tree,
        };
        let member = |it| (format!("member{it:03}").into(), Some(Bytes::new()));
        set.edit(&Vec::from_iter((0..1000).map(member)));
        let (mut passed, mut cursor, mut pages) = (0, 0, 0);
        while pages == 0 || cursor != 0 {
            let (places, next) = set.page(cursor, 1);
            assert!(places.start == passed && !places.is_empty(), "{places:?}");
            (passed, cursor) = (places.end, next);
            pages += 1;
        }
        assert!(passed == 1000 && pages < 1000, "{passed} in {pages} pages");
    }
}
