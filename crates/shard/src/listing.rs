//! One page of an HTTP list: the keys of some prefixes in the byte order of their records. It runs on a snapshot.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

use bytes::Bytes;
use quorate_commands::grants::record_of;
use quorate_core::dynamo::listing::sweep::{RingPosition, RingSweep};
use quorate_core::dynamo::listing::{LISTED_BYTES, Page, last_of};
use quorate_core::dynamo::record::{ValueType, Wanted};
use quorate_core::limits::ENTRIES_BYTES;
use quorate_core::wire::value::length;

use crate::effect::ShardKeyName;
use crate::head::TreeRoot;
use crate::list_request::ListRefusal;
use crate::list_request::{ShardList, ShardListEntry, ShardPage};
use crate::names::end_of;
use crate::request::{RequestReach, RequestStop, RunningRequest};
use crate::rows::{RowSnapshot, SavedRows};
use crate::span_table::SpanRole;
use crate::versioned::VersionedRequest;

/// A page ends early once it has read about so many bytes. Each key counts at least [`KEY_BYTES`], also a deleted one.
const READ_BYTES: u64 = if cfg!(test) { 16 << 10 } else { 32 << 20 };
const KEY_BYTES: u64 = 512;

/// The stored names of one read. Each read takes twice as many as the one before, until the list skips some.
const LEAST_NAMES: usize = 4;
const MOST_NAMES: usize = 256;

/// The size of a value with entries is estimated from so many of them. A small value is then read and measured.
const SAMPLED_ENTRIES: usize = 32;
const MEASURED_BYTES: u64 = 8 << 10;

/// The estimate of a database's keys ends when it has found or looked at so many.
const FOUND_KEYS: usize = 2000;
const SAMPLED_KEYS: usize = 50_000;

/// The names of the heads in a range that the disk or a layer has, in their order. A higher layer may have deleted them.
struct HeadNames<'a> {
    changed: BinaryHeap<Reverse<&'a [u8]>>,
    stored: VecDeque<Bytes>,
    /// The number of names for the next read of the disk. It is 0 when that has no more.
    wanted: usize,
    end: Bytes,
}

/// A page while it is filled.
#[derive(Default)]
struct ListDraft {
    page: Page<ShardListEntry>,
    /// The lowest record that may follow, and the latest one that was looked at.
    from: Bytes,
    last: Option<Bytes>,
    shown_bytes: u64,
    read_bytes: u64,
}

fn following(name: &[u8]) -> Bytes {
    [name, &[0]].concat().into()
}

impl<'a> HeadNames<'a> {
    fn new(snapshot: &'a RowSnapshot, start: &[u8]) -> Self {
        let changed = (snapshot.unordered_names()).filter(|name| name.starts_with(start));
        Self {
            changed: changed.map(Reverse).collect(),
            stored: VecDeque::new(),
            wanted: LEAST_NAMES,
            end: end_of(start),
        }
    }

    /// The first name from `from` on. No call may have a lower `from` than the one before.
    fn first(&mut self, from: &[u8], source: &dyn SavedRows) -> Option<Bytes> {
        while self.changed.peek().is_some_and(|it| it.0 < from) {
            self.changed.pop();
        }
        let passed = self.stored.partition_point(|name| name < from);
        self.stored.drain(..passed);
        if passed > 1 {
            self.wanted = self.wanted.min(LEAST_NAMES);
        }
        if self.stored.is_empty() && self.wanted > 0 {
            self.stored = source.names(from, &self.end, self.wanted).into();
            let has_more = self.stored.len() == self.wanted;
            self.wanted = usize::from(has_more) * MOST_NAMES.min(2 * self.wanted);
        }
        let changed = self.changed.peek().map(|it| it.0);
        let stored = self.stored.front().map(|it| &it[..]);
        (changed.into_iter().chain(stored).min()).map(Bytes::copy_from_slice)
    }
}

impl ListDraft {
    /// Ends the page before a further key, if it is full.
    fn ends(&mut self, list: &ShardList) -> bool {
        let is_full = self.page.count() >= list.limit
            || self.shown_bytes >= LISTED_BYTES
            || self.read_bytes >= READ_BYTES;
        is_full && self.page.end(&list.range, self.last.as_ref())
    }
}

impl RunningRequest {
    pub(crate) fn list(&mut self, list: &ShardList) -> ShardPage {
        self.notes.reach = RequestReach::Copies;
        let served = self.state.data.served_keys().unwrap_or_default();
        let is_closed = |it: &ShardKeyName| served.table.has_closed_keys(&it.record());
        if (list.switched)
            .is_some_and(|it| it != served.table.switched || list.prefixes.iter().any(is_closed))
        {
            return Err(ListRefusal::Moved);
        }
        if list.without_time {
            self.set_time(Some(0));
        }
        let start = list.range.start();
        let from = start.map_or_default(|last| following(last.as_bytes()));
        let mut draft = ListDraft {
            from: from.clone(),
            ..ListDraft::default()
        };
        if let Some(sweep) = list.range.sweep {
            self.sweep(list, sweep, &mut draft)?;
            return Ok(draft.page);
        }
        for prefix in &list.prefixes {
            if self.list_prefix(list, prefix, &mut draft)? {
                break;
            }
        }
        if list.with_estimate {
            let databases = list.prefixes.chunk_by(|a, b| a.database == b.database);
            let keys: u64 = databases.map(|it| self.estimate(it, &from)).sum();
            draft.page.estimate = Some(keys.max(draft.page.count() as u64));
        }
        Ok(draft.page)
    }

    /// Adds the next keys of one database in the order of their positions.
    fn sweep(
        &mut self,
        list: &ShardList,
        sweep: RingSweep,
        draft: &mut ListDraft,
    ) -> Result<(), ListRefusal> {
        let database = list.prefixes.first().map_or(0, |it| it.database);
        let (mut keys, next) = self.keys_from(database, sweep.from.0, sweep.enough);
        keys.retain(|key| list.prefixes.iter().any(|it| key.starts_with(&it.key)));
        draft.page.next_position = (next > 0).then_some(RingPosition(next));
        (keys.into_iter())
            .try_for_each(|key| self.list_key(list, ShardKeyName { database, key }, draft))
    }

    /// Adds the keys of one prefix. Returns whether the page has ended.
    fn list_prefix(
        &mut self,
        list: &ShardList,
        prefix: &ShardKeyName,
        draft: &mut ListDraft,
    ) -> Result<bool, ListRefusal> {
        let (database, record) = (prefix.database, prefix.record());
        if self.state.data.database(database).keys == 0 {
            return Ok(false);
        }
        let start = self.state.data.head_name(database, &prefix.key);
        let snapshot = self.state.data.rows.origin();
        let mut names = HeadNames::new(&snapshot, &start);
        while let Some(rest) = (&draft.from).max(&record).strip_prefix(&record[..])
            && let Some(name) = names.first(&[&start, rest].concat(), &*self.state.data.rows.source)
        {
            if draft.ends(list) {
                return Ok(true);
            }
            let key = name.slice(start.len() - prefix.key.len()..);
            self.list_key(list, ShardKeyName { database, key }, draft)?;
        }
        Ok(false)
    }

    fn list_key(
        &mut self,
        list: &ShardList,
        name: ShardKeyName,
        draft: &mut ListDraft,
    ) -> Result<(), ListRefusal> {
        let key = self.open(name);
        // The page's own limits bound its deletions.
        if self.notes.stop.take() == Some(RequestStop::TimeUnknown) {
            return Err(ListRefusal::TimeUnknown);
        }
        let record = key.name.record();
        draft.read_bytes += KEY_BYTES;
        draft.from = following(&record);
        draft.last = Some(record.clone());
        if key.head.value.is_none() || list.switched.is_some() && !self.serves(&key.name) {
            return Ok(());
        }
        if let Some(prefix) = list.range.folded(&record) {
            draft.from = following(last_of(prefix).as_ref().map_or(&record, |it| it.as_bytes()));
            draft.page.prefixes.push(record.slice_ref(prefix));
            return Ok(());
        }
        self.notes.is_listing = true;
        let sampled = (key.head.root()).map(|root| self.sampled_bytes(key.name.database, root));
        let read = VersionedRequest::read(key.name.clone(), list.shard, &Wanted::Whole);
        let is_read = list.with_values || sampled.is_none_or(|bytes| bytes <= MEASURED_BYTES);
        let whole = is_read.then(|| self.shown(&read, None).ok()).flatten();
        // A key that is too large to be read is listed as huge.
        self.notes.stop.set(None);
        let measured = whole.clone().map(|value| {
            let state = value.into_state();
            state.values().iter().map(|one| length(one.shape)).sum()
        });
        draft.read_bytes += match measured {
            Some(bytes) => bytes,
            None if is_read => ENTRIES_BYTES as u64,
            None => MEASURED_BYTES,
        };
        let is_copy = self
            .role_of(&key.name)
            .is_some_and(|it| it != SpanRole::Open);
        let values = match self.conflicts_of(&key.head) {
            Some(all) => Vec::from_iter(
                all.0
                    .iter()
                    .map(|(it, expires)| (it.value_type(), *expires)),
            ),
            None => vec![(key.head.root().map(|root| root.of), key.head.expires)],
        };
        let shown = || whole.or_else(|| self.shown(&read, Some(&[])).ok());
        let listed = ShardListEntry {
            values,
            record,
            bytes: measured.or(sampled).unwrap_or(0),
            is_copy,
            value: list.with_values.then(shown).flatten(),
        };
        self.notes.is_listing = false;
        draft.shown_bytes += u64::from(list.with_values) * listed.bytes;
        draft.page.keys.push(listed);
        Ok(())
    }

    /// About the size of a value as JSON, by its first entries.
    fn sampled_bytes(&mut self, database: u8, root: &TreeRoot) -> u64 {
        let mut entries = self.state.data.entries(database, root);
        entries.tree.room = ENTRIES_BYTES / SAMPLED_ENTRIES;
        let sample = entries.at(0..SAMPLED_ENTRIES);
        let shows_names = usize::from(root.of != ValueType::List);
        let size =
            |(name, content): &(Bytes, Bytes)| shows_names * (name.len() + 3) + content.len() + 1;
        let bytes: usize = sample.iter().map(size).sum();
        (bytes * entries.count() / sample.len().max(1)) as u64
    }

    /// About how many keys of one database have these prefixes, and a record from `from` on. The order of `SCAN` is
    /// random, so its first keys are a fair sample.
    fn estimate(&self, prefixes: &[ShardKeyName], from: &Bytes) -> u64 {
        let database = prefixes.first().map_or(0, |it| it.database);
        let is_listed = |key: &&Bytes| {
            prefixes.iter().any(|it| key.starts_with(&it.key)) && record_of(database, key) >= *from
        };
        let (mut found, mut sampled, mut cursor) = (0, 0, 0);
        loop {
            let (keys, next) = self.keys_from(database, cursor, FOUND_KEYS);
            found += keys.iter().filter(is_listed).count();
            sampled += keys.len();
            cursor = next;
            if next == 0 || found >= FOUND_KEYS || sampled >= SAMPLED_KEYS {
                return self.state.data.database(database).keys * found as u64
                    / sampled.max(1) as u64;
            }
        }
    }
}
