//! A large set or map as a node stores it: a head with all but the items, and rows of a few items each.
//! A change rewrites the head and the rows of its names.
//!
//! A name's row follows from its hash. The rows grow in number one at a time, each new one taking half
//! of an old one (linear hashing: Litwin, 1980), so no change rewrites them all.
//!
//! Rows need no cache of decoded records, so many large keys in use cost no more memory than one.
//!
//! A strong key that may grow further has more beside its rows: see `paged.rs`.

mod index;
mod log;
mod paged;
mod reads;
mod rows;
mod shares;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

pub use self::log::{LOG_ROWS, LoggedChanges};
pub use self::paged::CopyCheck;
use self::paged::PagedForm;
use self::rows::read_row;
pub use self::rows::{RowError, RowSizes, RowStore};
use self::shares::LatestShares;
use super::pack::{Malformed, RowWriter, Unpacker, is_row, write_list};
use super::record::{encode_record, unchecked_state};
use super::state::{StateError, append_state, decode_state, encode_state, size_hint, write_item};
use crate::dynamo::key::KeyHash;
use crate::dynamo::merkle::record_digest;
use crate::dynamo::record::{EntrySample, EntryTotals, Item, LARGE_BYTES, State, ValueType};
use crate::limits::ENTRIES_MAX;

/// The serial number, the number of rows, the totals in three numbers and two triples, and the state.
const HEAD_PARTS: u8 = 8;
/// The serial number of the head that it was written with, and the items.
const ROW_PARTS: u8 = 2;

/// A record that has this many times the rows that it needs is laid out anew.
const SPARSE: u64 = 16;
/// The most rows of a record that is not paged, and of one that is.
const MAX_ROWS: u64 = 1 << 15;
const MAX_PAGED_ROWS: u64 = 1 << 31;
/// A paged record has up to this many rows for each entry, so that a large entry is rarely rewritten with another one.
const ROWS_PER_ENTRY: usize = 4;

/// A large record, with those of its rows that have been read.
#[derive(Debug, Clone)]
pub struct SplitState {
    /// All but the items.
    pub head: State,
    pub totals: EntryTotals,
    pub sizes: RowSizes,
    /// `None` if release 0.4.0 has written the head. It skips this field, and so drops it.
    shares: Option<LatestShares>,
    /// Counts the commits.
    serial: u64,
    row_count: u64,
    rows: BTreeMap<u64, ItemRow>,
    paged: Option<Box<PagedForm>>,
}

#[derive(Debug, Clone, Default)]
struct ItemRow {
    /// Sorted.
    items: Vec<Item>,
    is_changed: bool,
}

/// Whether the encoded state of a stored record is the head of a large one.
pub fn is_head(state: &[u8]) -> bool {
    is_row(state, HEAD_PARTS)
}

/// The same for the record itself. Its checksum is not verified.
pub fn is_head_record(record: &[u8]) -> bool {
    is_head(unchecked_state(record))
}

/// A record's number in the digests, from its whole state and that state's bytes.
pub fn state_digest(key: &[u8], state: &State, encoded: &[u8]) -> u64 {
    match large_totals(state, LARGE_BYTES) {
        Some(totals) => digest(key, &state.without_items(), &totals),
        None => record_digest(key, encoded),
    }
}

/// A state for a replica that lacks some of it. Of a large one that is an excerpt without entries, for
/// which the replica is then sent only what it lacks.
pub fn encode_briefly(state: &State) -> Bytes {
    match large_totals(state, LARGE_BYTES).filter(|_| !state.is_excerpt()) {
        Some(totals) => encode_state(&state.excerpt(&totals, Vec::new(), [].iter())),
        None => encode_state(state),
    }
}

fn digest(key: &[u8], head: &State, totals: &EntryTotals) -> u64 {
    record_digest(key, &encode_state(head)) ^ totals.digest
}

fn large_totals(state: &State, from: usize) -> Option<EntryTotals> {
    let items = Some(&state.entries.items).filter(|items| items.len() > 1)?;
    Some(EntryTotals::of(items)).filter(|totals| totals.is_large(from))
}

fn rows_needed(totals: &EntryTotals, sizes: RowSizes, is_paged: bool) -> u64 {
    let (per_entry, most) = if is_paged {
        (ROWS_PER_ENTRY, MAX_PAGED_ROWS)
    } else {
        (1, MAX_ROWS)
    };
    let rows = (totals.encoded_bytes() / sizes.row).min(per_entry * totals.count());
    (rows as u64).clamp(1, most)
}

fn row_of(name: &[u8], rows: u64) -> u64 {
    row_of_hash(KeyHash::of(name).as_u64(), rows)
}

fn short_hash(name: &[u8]) -> u16 {
    let [.., high, low] = KeyHash::of(name).as_u64().to_be_bytes();
    u16::from_be_bytes([high, low])
}

fn row_of_hash(hash: u64, rows: u64) -> u64 {
    let all = rows.next_power_of_two();
    let row = hash & (all - 1);
    if row < rows { row } else { row - all / 2 }
}

impl SplitState {
    /// Splits a whole state, if it is large. Only the rows that differ from those of `before` count as changed.
    pub fn of(state: &State, before: Option<Self>) -> Option<Self> {
        Self::sized(state, before, RowSizes::default())
    }

    pub(crate) fn sized(state: &State, before: Option<Self>, sizes: RowSizes) -> Option<Self> {
        let (totals, mut shares) = (large_totals(state, sizes.large)?, LatestShares::default());
        let before = before.filter(|it| !it.is_paged());
        let (serial, mut old) = before.map_or_default(|it| (it.serial, it.rows));
        let row_count = rows_needed(&totals, sizes, false);
        let mut rows = vec![ItemRow::default(); usize::try_from(row_count).ok()?];
        for item in &state.entries.items {
            let row = rows.get_mut(usize::try_from(row_of(&item.slot.name, row_count)).ok()?)?;
            row.items.push(item.clone());
            shares.note(item);
        }
        for (number, row) in (0..).zip(&mut rows) {
            let old = old.remove(&number);
            row.is_changed = old.is_none_or(|old| old.is_changed || old.items != row.items);
        }
        Some(Self {
            head: state.without_items(),
            totals,
            sizes,
            shares: Some(shares),
            serial,
            row_count,
            rows: (0..).zip(rows).collect(),
            paged: None,
        })
    }

    /// Reads a head.
    pub fn decode(bytes: &Bytes) -> Result<Self, StateError> {
        let mut input = Unpacker(bytes);
        input.row()?;
        let (serial, row_count) = (input.number()?, input.number()?);
        let size = |number| usize::try_from(number).unwrap_or(usize::MAX / 64);
        let ([counters, members, fields], scores) = (input.triple()?, input.number()?);
        let (size_in_bytes, recent) = (input.number()?, input.number()?);
        let [digest, oldest, latest] = input.triple()?;
        let mut slots = [0; ValueType::ALL.len()];
        let (mut shares, mut later, mut taken) = (None, Vec::new(), 0);
        let mut paged: Option<Box<PagedForm>> = None;
        Unpacker(input.0).map(|input, name| match name {
            b"later_slots" => input.value().map(|it| later = it),
            b"taken" => input.number().map(|it| taken = size(it)),
            b"shares" => input.value().map(|it| shares = Some(it)),
            b"paged" => input.value().map(|it| paged = Some(it)),
            _ => input.skip(),
        })?;
        let counts = [counters, members, fields, scores].into_iter().chain(later);
        for (slot, count) in slots.iter_mut().zip(counts) {
            *slot = size(count);
        }
        let most_rows = paged.as_ref().map_or(MAX_ROWS, |_| MAX_PAGED_ROWS);
        Ok(Self {
            sizes: paged.as_ref().and_then(|it| it.sizes).unwrap_or_default(),
            paged,
            shares,
            head: decode_state(&bytes.slice_ref(input.0))?,
            totals: EntryTotals {
                slots,
                taken,
                bytes: size(size_in_bytes),
                recent: size(recent),
                digest,
                oldest,
                latest,
            },
            serial,
            row_count: Some(row_count)
                .filter(|it| (1..=most_rows).contains(it))
                .ok_or(Malformed)?,
            rows: BTreeMap::new(),
        })
    }

    /// The head for the next commit, to be stored in the place of an encoded state.
    pub fn encode(&self) -> Vec<u8> {
        let (mut out, totals) = (Vec::with_capacity(96 + size_hint(&self.head)), &self.totals);
        let [counters, members, fields, scores, later @ ..] =
            totals.slots.map(|count| count as u64);
        RowWriter::new(&mut out, HEAD_PARTS)
            .number(self.serial + 1)
            .number(self.row_count)
            .triple([counters, members, fields])
            .number(scores)
            .number(totals.bytes as u64)
            .number(totals.recent as u64)
            .triple([totals.digest, totals.oldest, totals.latest]);
        let mut fields = append_state(&mut out, &self.head);
        if later.iter().any(|count| *count > 0) {
            fields.value("later_slots", &later[..]);
            fields.number("taken", totals.taken as u64);
        }
        if let Some(shares) = &self.shares {
            fields.value("shares", shares);
        }
        if let Some(paged) = &self.paged {
            fields.value("paged", paged);
        }
        out
    }

    /// The rows for the next commit, each with its checksum.
    pub fn changed_rows(&self) -> impl Iterator<Item = (u64, Bytes)> {
        let changed = self.rows.iter().filter(|(_, row)| row.is_changed);
        changed.map(|(number, row)| {
            let mut out = Vec::with_capacity(2 * self.sizes.row);
            RowWriter::new(&mut out, ROW_PARTS).number(self.serial + 1);
            write_list(&mut out, &row.items, write_item);
            (*number, encode_record(&out, None))
        })
    }

    /// The number of its rows.
    pub fn row_count(&self) -> u64 {
        self.row_count
    }

    /// The same as [`state_digest`] gives for the whole.
    pub fn digest(&self, key: &[u8]) -> u64 {
        digest(key, &self.head, &self.totals)
    }

    /// About the memory that the whole takes, encoded and decoded.
    pub fn whole_bytes(&self) -> usize {
        self.totals.encoded_bytes() + size_of::<Item>() * self.totals.count()
    }

    /// The times at which some of it may expire.
    pub fn expiry_times(&self) -> impl Iterator<Item = u64> {
        let lifetimes = self.head.entries.lifetimes.iter();
        let ends = lifetimes.filter_map(|one| one.expires);
        (ends.filter(|end| *end > self.totals.oldest)).chain(self.head.expiry_times())
    }

    /// Whether it has shrunk so far that it is to be laid out anew from its whole state.
    pub fn has_shrunk(&self) -> bool {
        !self.totals.is_large(self.sizes.large)
            || !self.is_paged() && self.rows_needed() < self.row_count / SPARSE
    }

    fn rows_needed(&self) -> u64 {
        rows_needed(&self.totals, self.sizes, self.is_paged())
    }

    /// The rows that must still be read for these names, sorted.
    pub fn rows_for(&self, names: &[Bytes]) -> Vec<u64> {
        self.unread(names.iter().map(|name| row_of(name, self.row_count)))
    }

    /// The same for [`Self::sampled`]. `None` if the sample is too large for a huge record.
    pub fn rows_for_sample(&self, sample: EntrySample) -> Option<Vec<u64>> {
        let sample = sample.narrowed(self.huge_mark().map(|it| it.at_once));
        let fits = !self.is_huge() || sample.expected().min(self.totals.count()) <= ENTRIES_MAX;
        fits.then(|| self.unread(self.rows_of(sample).into_iter()))
    }

    /// The names in a sample whose rows have been read; `None` if they are too few.
    pub fn sampled(&self, sample: EntrySample) -> Option<Vec<Bytes>> {
        let sample = sample.narrowed(self.huge_mark().map(|it| it.at_once));
        let (total, rows) = (self.totals.count(), self.rows_of(sample));
        let rows = rows.iter().filter_map(|row| self.rows.get(row));
        let names = rows.flat_map(|row| &row.items).map(|item| &item.slot.name);
        let spans = sample.spans(total);
        let mut names: Vec<Bytes> = names.filter(|name| spans.contain(name)).cloned().collect();
        names.dedup();
        (names.len() >= sample.least(total)).then_some(names)
    }

    fn rows_of(&self, sample: EntrySample) -> BTreeSet<u64> {
        let (spans, rows) = (sample.spans(self.totals.count()), self.row_count);
        let hashes = spans.low_bits(rows.next_power_of_two().ilog2());
        hashes.map(|hash| row_of_hash(hash, rows)).collect()
    }

    /// The rows that must still be read for [`Self::whole`].
    pub fn rows_for_whole(&self) -> Vec<u64> {
        self.unread(0..self.row_count)
    }

    /// The same for [`Self::grow`].
    pub fn rows_for_growth(&self) -> Vec<u64> {
        let halved = (self.row_count..self.rows_needed()).map(halved_for);
        self.unread(halved.filter(|row| *row < self.row_count))
    }

    /// Those of these rows that have not been read, sorted.
    pub fn unread(&self, rows: impl Iterator<Item = u64>) -> Vec<u64> {
        let mut rows: Vec<u64> = rows.filter(|row| !self.rows.contains_key(row)).collect();
        rows.sort_unstable();
        rows.dedup();
        rows
    }

    /// A copy that has read no row.
    #[must_use]
    pub fn without_rows(&self) -> Self {
        Self {
            head: self.head.clone(),
            shares: self.shares.clone(),
            paged: self.paged.clone(),
            rows: BTreeMap::new(),
            ..*self
        }
    }

    /// Takes rows from the record that it is a copy of; `None` if that has not read them.
    pub fn copy_rows(&mut self, from: &Self, numbers: &[u64]) -> Option<()> {
        for number in numbers {
            self.rows.insert(*number, from.rows.get(number)?.clone());
        }
        Some(())
    }

    /// The excerpt for names whose rows have been read.
    pub fn excerpt(&self, mut names: Vec<Bytes>) -> State {
        names.sort_unstable();
        names.dedup();
        let mut items = Vec::with_capacity(names.len());
        for name in &names {
            let row = self.rows.get(&row_of(name, self.row_count)).into_iter();
            items.extend(
                row.flat_map(|row| &row.items)
                    .filter(|item| item.slot.name == *name),
            );
        }
        let mut state = self.head.excerpt(&self.totals, names, items.into_iter());
        if let Some(excerpt) = &mut state.entries.excerpt {
            excerpt.huge = self.huge_mark();
        }
        state
    }

    /// Stores what a write or a merge has made of such an excerpt.
    pub fn replace(&mut self, before: &State, after: &State) {
        let (old, new) = (before.entries.named().0, after.entries.named().0);
        self.totals.replace(old, new);
        self.head = after.without_items();
        let lacks = |all: &[Item], item| all.binary_search_by(|it| it.order(item)).is_err();
        let gone = old.iter().filter(|item| lacks(new, item));
        if let Some(paged) = &mut self.paged {
            paged.note(before, after);
        } else if let Some(shares) = &mut self.shares {
            for item in new {
                shares.note(item);
            }
        }
        for item in gone.chain(new.iter().filter(|item| lacks(old, item))) {
            let row = row_of(&item.slot.name, self.row_count);
            let row = self.rows.entry(row).or_default();
            row.is_changed = true;
            match row.items.binary_search_by(|it| it.order(item)) {
                Ok(at) => drop(row.items.remove(at)),
                Err(at) => row.items.insert(at, item.clone()),
            }
        }
    }

    /// The rows that must still be read for [`Self::names_for_emptying`]; `None` if only the whole record will do.
    pub fn rows_for_emptying(&self) -> Option<Vec<u64>> {
        let ([_, members, ..], none) = (self.totals.slots, LatestShares::default());
        let shares = self.shares.as_ref().or((members > 0).then_some(&none))?;
        let rows = shares
            .hashes()
            .map(|hash| row_of_hash(hash.into(), self.row_count));
        (self.totals.is_uniform(&self.head)).then(|| self.unread(rows))
    }

    /// The names that an excerpt needs for a write that removes all entries.
    pub fn names_for_emptying(&self) -> Vec<Bytes> {
        let hashes = self.shares.iter().flat_map(LatestShares::hashes);
        let names = hashes.flat_map(|hash| {
            let row = self.rows.get(&row_of_hash(hash.into(), self.row_count));
            let names = row
                .into_iter()
                .flat_map(|row| &row.items)
                .map(|it| &it.slot.name);
            names.filter(move |name| short_hash(name) == hash)
        });
        names.cloned().collect()
    }

    /// Makes the result of a write on such an excerpt the whole state, if the stand-in is gone.
    pub fn complete_if_emptied(&self, after: &mut State) -> bool {
        if after.entries.named().1.is_some() {
            return false;
        }
        after.entries.excerpt = None;
        // The tombstone of expired entries has the time of the latest one, and the stand-in that of the oldest.
        let tombstones = after
            .siblings
            .iter_mut()
            .filter(|it| it.body.value().is_none());
        for tombstone in tombstones.filter(|it| it.written > 0) {
            tombstone.written = tombstone.written.max(self.totals.latest);
        }
        true
    }

    /// Whether a whole state knows all writes of this record, and has none of its entries.
    pub fn is_emptied_by(&self, other: &State) -> bool {
        let (known, mut items) = (&self.head.context, other.entries.items.iter());
        other.context.covers_all(known) && !items.any(|item| known.covers(item.dot))
    }

    /// Adds as many rows as its size calls for.
    pub fn grow(&mut self) {
        for new in self.row_count..self.rows_needed() {
            self.row_count = new + 1;
            let halved = self.rows.entry(halved_for(new)).or_default();
            let moves = |item: &mut Item| row_of(&item.slot.name, new + 1) == new;
            let (items, is_changed): (Vec<_>, _) =
                (halved.items.extract_if(.., moves).collect(), true);
            halved.is_changed |= !items.is_empty();
            self.rows.insert(new, ItemRow { items, is_changed });
        }
    }

    /// The whole state, once all rows have been read.
    pub fn whole(&self) -> Result<State, RowError> {
        let mut items = Vec::with_capacity(self.totals.count());
        items.extend(self.rows.values().flat_map(|row| &row.items).cloned());
        self.with_items(items)
    }

    /// The same without a copy.
    pub fn into_whole(mut self) -> Result<State, RowError> {
        let (mut items, rows) = (
            Vec::with_capacity(self.totals.count()),
            std::mem::take(&mut self.rows),
        );
        items.extend(rows.into_values().flat_map(|row| row.items));
        self.with_items(items)
    }

    fn with_items(&self, mut items: Vec<Item>) -> Result<State, RowError> {
        items.sort_unstable_by(Item::order);
        if EntryTotals::of(&items).digest != self.totals.digest {
            return Err(RowError);
        }
        let mut state = self.head.clone();
        state.entries.items = items;
        Ok(state)
    }
}

/// The row from which a new last row takes its items.
fn halved_for(new: u64) -> u64 {
    new - (new + 1).next_power_of_two() / 2
}
