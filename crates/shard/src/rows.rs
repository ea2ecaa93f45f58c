//! The rows of a shard, as layers of changes over its latest checkpoint.
//!
//! From the top: the running request, the open entry, the proposed entries, the committed changes, the changes that a
//! checkpoint is writing, a cache, and the disk. A leader takes back what it has run by dropping layers.

mod shared;

use std::collections::{BTreeMap, VecDeque};
use std::mem::take;
use std::ops::Bound::{Excluded, Included};
use std::sync::Arc;

use bytes::Bytes;
use foldhash::HashMap;

pub(crate) use self::shared::RowSnapshot;
use crate::names::is_ordered;

/// About the memory of a row beside its name and its content.
const ROW_BYTES: usize = 144;

/// An emptied layer keeps room for so many rows.
const KEPT_ROWS: usize = 256;

/// A row that would take more than this part of the cache is not cached.
const CACHED_ROW_SHARE: usize = 4;

/// Rows to set or to remove.
pub type RowChanges = Vec<(Bytes, Option<Bytes>)>;

/// The rows of the latest checkpoint. A read that fails ends the node.
pub trait SavedRows {
    /// The content shares its memory with no other row, since it may stay in the cache.
    fn get(&self, name: &[u8]) -> Option<Bytes>;

    /// The first `limit` rows from `from` on and below `to`.
    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Vec<(Bytes, Bytes)>;

    /// The same without their contents.
    fn names(&self, from: &[u8], to: &[u8], limit: usize) -> Vec<Bytes> {
        Vec::from_iter(self.scan(from, to, limit).into_iter().map(|row| row.0))
    }

    /// Ends the node, since this stored or committed item cannot be decoded.
    fn unreadable(&self, what: &str) -> !;
}

/// Rows that were set or removed.
#[derive(Clone, Default)]
pub(crate) struct RowLayer {
    points: HashMap<Bytes, Option<Bytes>>,
    ordered: BTreeMap<Bytes, Option<Bytes>>,
    bytes: usize,
}

/// Some rows of a range in their order, which may be none, and the name from which the range goes on.
pub(crate) struct RowPage {
    pub(crate) rows: Vec<(Bytes, Bytes)>,
    pub(crate) next: Option<Bytes>,
}

pub(crate) struct LayeredRows {
    request: RowLayer,
    open: RowLayer,
    proposed: VecDeque<RowLayer>,
    committed: RowLayer,
    /// Earlier committed changes, which snapshots are reading. The oldest is the first.
    shared: Vec<Arc<RowLayer>>,
    saving: Option<Arc<RowLayer>>,
    /// The rows that were used lately, and those that were used before them.
    cached: [RowLayer; 2],
    cache_bytes: usize,
    pub(crate) source: Box<dyn SavedRows>,
}

impl RowLayer {
    fn get(&self, name: &[u8]) -> Option<&Option<Bytes>> {
        if is_ordered(name) {
            self.ordered.get(name)
        } else {
            self.points.get(name)
        }
    }

    fn put(&mut self, name: Bytes, content: Option<Bytes>) {
        let length = |content: &Option<Bytes>| content.as_ref().map_or(0, Bytes::len);
        let overhead = ROW_BYTES + name.len();
        self.bytes += overhead + length(&content);
        let old = if is_ordered(&name) {
            self.ordered.insert(name, content)
        } else {
            self.points.insert(name, content)
        };
        self.bytes -= old.map_or(0, |old| overhead + length(&old));
    }

    fn remove(&mut self, name: &[u8]) {
        if let Some(old) = self.points.remove(name) {
            self.bytes -= ROW_BYTES + name.len() + old.map_or(0, |it| it.len());
        }
    }

    /// Takes its rows, and leaves room for as many. A table that grows would hash all names again.
    fn take_full(&mut self) -> Self {
        let full = take(self);
        self.points.reserve(full.points.len());
        full
    }

    /// Moves its rows into the layer below it.
    fn move_into(&mut self, below: &mut Self) {
        if self.bytes == 0 {
            return;
        }
        for (name, content) in self.points.drain().chain(take(&mut self.ordered)) {
            below.put(name, content);
        }
        self.points.shrink_to(KEPT_ROWS);
        self.bytes = 0;
    }

    pub(crate) fn changes(&self) -> RowChanges {
        let all = self.points.iter().chain(&self.ordered);
        all.map(|(name, content)| (name.clone(), content.clone()))
            .collect()
    }
}

impl LayeredRows {
    pub(crate) fn new(source: Box<dyn SavedRows>, cache_bytes: usize) -> Self {
        Self {
            request: RowLayer::default(),
            open: RowLayer::default(),
            proposed: VecDeque::new(),
            committed: RowLayer::default(),
            shared: Vec::new(),
            saving: None,
            cached: Default::default(),
            cache_bytes,
            source,
        }
    }

    /// The layers above the cache, from the top.
    fn layers(&self) -> impl DoubleEndedIterator<Item = &RowLayer> {
        let running = [&self.request, &self.open].into_iter();
        let uncommitted = running.chain(self.proposed.iter().rev());
        let shared = self.shared.iter().rev().map(|layer| &**layer);
        (uncommitted.chain([&self.committed]).chain(shared)).chain(self.saving.as_deref())
    }

    pub(crate) fn get(&mut self, name: &[u8]) -> Option<Bytes> {
        let [recent, older] = &self.cached;
        let mut layers = self.layers().chain([recent]);
        if let Some(found) = layers.find_map(|layer| layer.get(name)) {
            return found.clone();
        }
        drop(layers);
        let from_disk = || self.source.get(name);
        let found = older.get(name).cloned().unwrap_or_else(from_disk);
        if !is_ordered(name) {
            self.cache(Bytes::copy_from_slice(name), found.clone());
        }
        found
    }

    fn cache(&mut self, name: Bytes, content: Option<Bytes>) {
        let [recent, older] = &mut self.cached;
        if content.as_ref().map_or(0, Bytes::len) > self.cache_bytes / CACHED_ROW_SHARE {
            recent.remove(&name);
            return older.remove(&name);
        }
        recent.put(name, content);
        if recent.bytes > self.cache_bytes / 2 {
            *older = recent.take_full();
        }
    }

    pub(crate) fn put(&mut self, name: Bytes, content: Option<Bytes>) {
        self.request.put(name, content);
    }

    /// Lists rows of an ordered kind. It looks at up to `limit` rows of each layer.
    pub(crate) fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> RowPage {
        let stored = self.source.scan(from, to, limit).into_iter();
        let stored = stored.map(|(name, content)| (name, Some(content)));
        let changed = self.layers().rev().map(|layer| {
            let range = (Included(from), Excluded(to.max(from)));
            let rows = layer.ordered.range::<[u8], _>(range).take(limit);
            RowChanges::from_iter(rows.map(|(name, content)| (name.clone(), content.clone())))
        });
        let mut merged = BTreeMap::new();
        let mut next: Option<Bytes> = None;
        for rows in [stored.collect()].into_iter().chain(changed) {
            if let Some((last, _)) = rows.last().filter(|_| rows.len() == limit) {
                let beyond = Bytes::from([&last[..], &[0]].concat());
                next = next.into_iter().chain([beyond]).min();
            }
            merged.extend(rows);
        }
        let is_complete = |name: &Bytes| next.as_ref().is_none_or(|next| name < next);
        let rows = merged.into_iter().take_while(|(name, _)| is_complete(name));
        let rows = rows.filter_map(|(name, content)| Some((name, content?)));
        RowPage {
            rows: rows.collect(),
            next,
        }
    }

    /// All rows of an ordered kind in a range.
    pub(crate) fn scan_all(&self, from: &[u8], to: &[u8]) -> Vec<(Bytes, Bytes)> {
        self.scan(from, to, usize::MAX).rows
    }

    pub(crate) fn request_bytes(&self) -> usize {
        self.request.bytes
    }

    pub(crate) fn open_bytes(&self) -> usize {
        self.open.bytes
    }

    /// The memory of the committed changes that no checkpoint has taken yet.
    pub(crate) fn committed_bytes(&self) -> usize {
        self.committed.bytes + self.shared.iter().map(|it| it.bytes).sum::<usize>()
    }

    pub(crate) fn keep_request(&mut self) {
        self.request.move_into(&mut self.open);
    }

    pub(crate) fn drop_request(&mut self) {
        self.request = RowLayer::default();
    }

    /// Commits the changes of the running request, with no uncommitted layer below it.
    pub(crate) fn commit_request(&mut self) {
        self.request.move_into(&mut self.committed);
    }

    pub(crate) fn propose(&mut self) {
        self.proposed.push_back(take(&mut self.open));
    }

    pub(crate) fn commit_proposed(&mut self) {
        if let Some(mut oldest) = self.proposed.pop_front() {
            oldest.move_into(&mut self.committed);
        }
    }

    pub(crate) fn drop_uncommitted(&mut self) {
        self.drop_request();
        self.open = RowLayer::default();
        self.proposed.clear();
    }

    /// Hands the committed changes to a checkpoint. `None` while the previous one is being written, or a snapshot is read.
    pub(crate) fn begin_saving(&mut self) -> Option<Arc<RowLayer>> {
        if self.saving.is_some() || self.snapshots() > 0 {
            return None;
        }
        self.saving = Some(Arc::new(self.committed.take_full()));
        self.saving.clone()
    }

    /// The disk has the rows of the checkpoint, which replace their older versions in the cache.
    pub(crate) fn end_saving(&mut self) {
        let saved = self.saving.take().map_or_default(Arc::unwrap_or_clone);
        for (name, content) in saved.points {
            self.cache(name, content);
        }
    }
}
