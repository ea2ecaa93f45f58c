//! A record or a hint from the moment that a replica loads it until it stores it again.

use bytes::Bytes;

use crate::dynamo::key::Key;
use crate::dynamo::merkle::DigestEntry;
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::{Content, Item, State};
use crate::dynamo::usage::KeyWeight;
use crate::dynamo::version::{Context, WriterId};
use crate::wire::record::{encode_record, encode_state_record};
use crate::wire::split::{RowSizes, SplitState, is_head, state_digest};
use crate::wire::state::{StateError, decode_state, is_deleted};

/// A record or a hint that a replica has loaded, and may change and store again. The default value stands for an absent
/// key.
#[derive(Debug, Clone, Default)]
pub struct OpenRecord {
    form: RecordForm,
    pub own_writer: Option<WriterId>,
    /// The size of its encoded state as it was loaded.
    pub bytes: usize,
    pub changed: bool,
    /// Whether some of it is unreadable. It can then only be replaced, but its earlier changes are still stored.
    pub damaged: bool,
    pub(super) sizes: RowSizes,
    /// The number of its rows as it was loaded, and their generation if they have one.
    stored_rows: u64,
    stored_generation: Option<u64>,
    /// The encoded record and the encoded state in it, if an answer already needed them.
    encoded: Option<(Bytes, Bytes)>,
    /// The encoded state and its entry in the digests, while it is exactly what a replica has sent.
    received: Option<(Bytes, DigestEntry)>,
}

#[derive(Debug, Clone)]
enum RecordForm {
    /// With the rows that it had, if any. They only tell which ones need no rewrite.
    Whole(State, Option<Box<SplitState>>),
    Split(Box<SplitState>),
}

impl Default for RecordForm {
    fn default() -> Self {
        Self::Whole(State::default(), None)
    }
}

impl OpenRecord {
    /// Opens a stored state or head.
    pub fn decode(stored: &Bytes) -> Result<Self, StateError> {
        let mut record = Self::default();
        record.load(stored).map(|()| record)
    }

    /// The same in place, for a record that is still the default. It is large to move.
    pub fn load(&mut self, stored: &Bytes) -> Result<(), StateError> {
        if is_head(stored) {
            let split = Box::new(SplitState::decode(stored)?);
            (self.bytes, self.stored_rows) = (split.whole_bytes(), split.row_count());
            self.stored_generation = split.generation();
            self.form = RecordForm::Split(split);
        } else {
            self.form = RecordForm::Whole(decode_state(stored)?, None);
            self.bytes = stored.len();
        }
        Ok(())
    }

    /// Its entry in the digests, if it is unchanged since it was loaded from these bytes.
    pub fn digest_entry(&self, key: &Key, stored: &Bytes) -> DigestEntry {
        match &self.form {
            RecordForm::Whole(state, _) => digest_entry(key, state, stored),
            RecordForm::Split(split) => digest_entry_of_split(key, split),
        }
    }

    /// The state, of a split record without its items.
    pub fn head(&self) -> &State {
        match &self.form {
            RecordForm::Whole(state, _) => state,
            RecordForm::Split(split) => &split.head,
        }
    }

    /// The writes that it knows, and this node's writer.
    pub fn history(&self) -> (&Context, Option<WriterId>) {
        (&self.head().context, self.own_writer)
    }

    /// A copy without items, for checks that need only the head.
    #[must_use]
    pub fn outline(&self) -> Self {
        let form = match &self.form {
            RecordForm::Whole(state, _) => RecordForm::Whole(state.without_items(), None),
            RecordForm::Split(split) => RecordForm::Split(split.without_rows().into()),
        };
        Self {
            form,
            own_writer: self.own_writer,
            ..Self::default()
        }
    }

    /// The record, if it is large and has not been made whole.
    pub fn split(&self) -> Option<&SplitState> {
        match &self.form {
            RecordForm::Whole(..) => None,
            RecordForm::Split(split) => Some(split),
        }
    }

    pub(super) fn split_mut(&mut self) -> Option<&mut SplitState> {
        match &mut self.form {
            RecordForm::Whole(..) => None,
            RecordForm::Split(split) => Some(split),
        }
    }

    pub fn is_paged(&self) -> bool {
        self.split().is_some_and(SplitState::is_paged)
    }

    pub fn is_huge(&self) -> bool {
        self.split().is_some_and(SplitState::is_huge)
    }

    /// See [`SplitState::needed_room`].
    pub fn needed_room(&self) -> usize {
        self.split()
            .filter(|it| it.is_huge())
            .map_or(self.bytes, SplitState::needed_room)
    }

    /// Whether it is split, or was before it was made whole.
    pub fn has_rows(&self) -> bool {
        !matches!(self.form, RecordForm::Whole(_, None))
    }

    /// Whether it has a value, expired or not.
    pub fn is_live(&self) -> bool {
        self.split().is_some() || self.head().is_live()
    }

    /// The times at which some of it may expire.
    pub fn expiry_times(&self) -> impl Iterator<Item = u64> {
        let of_rows = self.split().into_iter().flat_map(SplitState::expiry_times);
        let of_whole = self.split().is_none().then(|| self.head().expiry_times());
        of_rows.chain(of_whole.into_iter().flatten())
    }

    /// The kind and the size with which this record counts under a cache rule.
    pub fn weight(&self, key: &[u8]) -> KeyWeight {
        let (head, split) = (self.head(), self.split());
        if !self.is_live() {
            return if head.is_empty() {
                KeyWeight::Absent
            } else {
                tombstone_weight(key)
            };
        }
        let item = |item: &Item| {
            item.slot.name.len()
                + match &item.content {
                    Content::Value(json) => json.len(),
                    Content::Share(_) => size_of::<i64>(),
                }
        };
        let plain: usize = head.siblings.iter().map(|it| it.body.length()).sum();
        let items: usize = head.entries.items.iter().map(item).sum();
        let rows = split.map_or(0, |it| it.totals.bytes);
        let bytes = (key.len() + plain + items + rows) as u64;
        (self.end()).map_or(KeyWeight::Permanent(bytes), |_| KeyWeight::Expiring(bytes))
    }

    /// When its last value expires. A large record whose entries differ in their lifetimes counts as permanent.
    fn end(&self) -> Option<u64> {
        let Some(split) = self.split() else {
            return self.head().end();
        };
        let may_end = split.expiry_times().next().is_some() && split.totals.is_uniform(&split.head);
        may_end.then(|| split.excerpt(Vec::new()).end())?
    }

    /// A damaged record is neither merged nor written to: its values and its context are unknown.
    pub fn check_undamaged(&self) -> Result<(), Fault> {
        if self.damaged {
            return Err(Fault::Damaged);
        }
        Ok(())
    }

    /// Splits a whole record, if it is large.
    pub(super) fn split_if_large(&mut self) {
        if let RecordForm::Whole(state, before) = &mut self.form
            && let Some(split) = SplitState::sized(state, before.take().map(|it| *it), self.sizes)
        {
            self.form = RecordForm::Split(Box::new(split));
            (self.encoded, self.received) = (None, None);
        }
    }

    /// Gives a whole record the paged form.
    pub(super) fn make_paged(&mut self, sizes: RowSizes) {
        if let Some(split) = SplitState::paged(self.head(), sizes) {
            self.form = RecordForm::Split(Box::new(split));
            (self.encoded, self.received) = (None, None);
        }
    }

    /// Replaces it, even if it is damaged, by a copy whose rows are stored under this generation. The record may have had
    /// a write that the copy lacks, so it forgets its writer.
    pub fn swap(&mut self, mut copy: SplitState, generation: u64) {
        self.overwrite(State::default(), None);
        copy.adopt(generation);
        self.form = RecordForm::Split(Box::new(copy));
    }

    /// Gives a record that has just become paged the generation that `next` returns.
    pub fn provide_generation<E>(
        &mut self,
        next: impl FnOnce() -> Result<u64, E>,
    ) -> Result<Option<u64>, E> {
        let Some(split) = self.split_mut().filter(|it| it.lacks_generation()) else {
            return Ok(None);
        };
        split.adopt(next()?);
        Ok(split.generation())
    }

    /// Whether it was loaded with a generation that it no longer names.
    pub fn leaves_generation(&self) -> bool {
        self.stored_generation
            .is_some_and(|it| Some(it) != self.split().and_then(SplitState::generation))
    }

    pub(super) fn make_whole(&mut self, state: State) {
        let rows = match std::mem::take(&mut self.form) {
            RecordForm::Whole(_, rows) => rows,
            RecordForm::Split(split) => Some(split),
        };
        self.form = RecordForm::Whole(state, rows);
        (self.encoded, self.received) = (None, None);
    }

    /// Gives it a whole state.
    pub fn set_state(&mut self, state: State, own_writer: Option<WriterId>) {
        if self.split().is_some() || state != *self.head() || own_writer != self.own_writer {
            self.make_whole(state);
            (self.own_writer, self.changed) = (own_writer, true);
        }
    }

    /// Replaces it, even if it is damaged, and has all of it written anew.
    pub fn overwrite(&mut self, state: State, own_writer: Option<WriterId>) {
        (self.form, self.own_writer) = (RecordForm::Whole(state, None), own_writer);
        (self.changed, self.damaged) = (true, false);
        (self.encoded, self.received) = (None, None);
    }

    /// Keeps the bytes and the digest of a received state if that has replaced the record, as it usually does.
    pub fn reuse_bytes(&mut self, incoming: &State, encoded: &Bytes, digested: DigestEntry) {
        if self.changed && self.split().is_none() && self.head() == incoming {
            self.received = Some((encoded.clone(), digested));
        }
    }

    /// Whether it has no value, or is smaller than the stored one. A tombstone may be larger than the
    /// value, but it is reaped.
    pub fn frees_space(&mut self) -> bool {
        match self.split() {
            Some(split) => split.whole_bytes() < self.bytes,
            None => !self.head().is_live() || self.encode().1.len() < self.bytes,
        }
    }

    /// A whole record as it is stored, and the encoded state in it.
    pub fn encode(&mut self) -> (Bytes, Bytes) {
        let encoded = self.encoded.take().unwrap_or_else(|| match &self.received {
            Some((state, _)) => (encode_record(state, self.own_writer), state.clone()),
            None => encode_state_record(self.head(), self.own_writer),
        });
        self.encoded.insert(encoded).clone()
    }

    /// Gives `row` each row to write or to remove, with its generation. Returns the record or head to write, if one stays,
    /// and its entry in the digests. The rows of a generation that it leaves are not removed.
    pub fn store(
        &mut self,
        key: &Key,
        mut row: impl FnMut(Option<u64>, u64, Option<Bytes>),
    ) -> (Option<Bytes>, DigestEntry) {
        let (before, header) = (self.stored_generation, self.own_writer);
        let kept = match self.split().filter(|it| it.generation() == before) {
            Some(split) => split.row_count(),
            None => before.map_or(0, |_| u64::MAX),
        };
        (kept..self.stored_rows).for_each(|number| row(before, number, None));
        if let Some(split) = self.split_mut() {
            let generation = split.generation();
            (split.changed_rows()).for_each(|(number, it)| row(generation, number, Some(it)));
            split.store_pages(|number, it| row(generation, number, it));
            let head = encode_record(&split.encode(), header);
            return (Some(head), digest_entry_of_split(key, split));
        }
        let ((record, encoded), state) = (self.encode(), self.head());
        let known = self.received.as_ref().map(|(_, digested)| *digested);
        let digested = known.unwrap_or_else(|| digest_entry(key, state, &encoded));
        ((!state.is_empty()).then_some(record), digested)
    }
}

/// The approximate size of a key's tombstone on disk.
fn tombstone_weight(key: &[u8]) -> KeyWeight {
    const STATE_BYTES: u64 = 128;
    KeyWeight::Deleted(key.len() as u64 + STATE_BYTES)
}

/// The weight of a stored state or head, and the record if it has a value. A tombstone is not decoded.
pub fn weight_of_stored(key: &[u8], stored: &[u8]) -> (KeyWeight, Option<OpenRecord>) {
    if !is_head(stored) && is_deleted(stored) {
        return (tombstone_weight(key), None);
    }
    let record = OpenRecord::decode(&Bytes::copy_from_slice(stored)).unwrap_or_default();
    (record.weight(key), Some(record).filter(OpenRecord::is_live))
}

/// A record's entry in the digests.
pub fn digest_entry(key: &Key, state: &State, encoded: &Bytes) -> DigestEntry {
    if state.is_empty() {
        return DigestEntry::NOTHING;
    }
    DigestEntry {
        digest: state_digest(key.as_bytes(), state, encoded),
        has_value: state.is_live(),
    }
}

fn digest_entry_of_split(key: &Key, split: &SplitState) -> DigestEntry {
    DigestEntry {
        digest: split.digest(key.as_bytes()),
        has_value: true,
    }
}
