//! The rows of a shard, as layers of changes over its latest checkpoint.
//!
//! From the top: the running request, the open entry, the proposed entries, the committed changes, the changes that a
//! checkpoint is writing, and the disk. A leader takes back what it has run by dropping layers.
//!
//! A cache has the committed contents of the rows that were read lately. Each commit updates it.

mod shared;
mod table;

use std::collections::{BTreeMap, VecDeque};
use std::mem::take;
use std::sync::Arc;

use bytes::Bytes;

pub(crate) use self::shared::RowSnapshot;
pub(crate) use self::table::NameHash;
use self::table::{HashedName, ROW_OVERHEAD, RowContent, RowTable};
use crate::names::{NameFront, front_of, is_ordered};

/// A row that would take more than this part of the cache is not cached.
const CACHED_ROW_SHARE: usize = 4;

/// Fewer cached rows than this stay in the processor's caches.
const PREFETCH_BYTES: usize = 512 << 10;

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

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct OrderedName {
    front: NameFront,
    bytes: Bytes,
}

/// Rows that were set or removed.
#[derive(Clone, Default)]
pub(crate) struct RowLayer {
    points: RowTable,
    ordered: BTreeMap<OrderedName, Option<Bytes>>,
    ordered_bytes: usize,
}

/// The rows that were used lately, and those that were used before them. Only the first may have the latest content of a
/// row that both have.
struct CachedRows {
    recent: RowTable,
    older: RowTable,
    most_bytes: usize,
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
    cache: CachedRows,
    pub(crate) source: Box<dyn SavedRows>,
}

impl OrderedName {
    fn new(name: &[u8]) -> Self {
        Self {
            front: front_of(name),
            bytes: Bytes::copy_from_slice(name),
        }
    }
}

impl RowLayer {
    fn bytes(&self) -> usize {
        self.points.bytes() + self.ordered_bytes
    }

    fn put_ordered(&mut self, name: OrderedName, content: Option<Bytes>) {
        let overhead = ROW_OVERHEAD + size_of::<NameFront>() + name.bytes.len();
        self.ordered_bytes += overhead + RowContent::from(&content).len();
        let old = self.ordered.insert(name, content);
        self.ordered_bytes -= old.map_or(0, |old| overhead + RowContent::from(&old).len());
    }

    /// Moves its rows into the layer below it.
    fn move_into(&mut self, below: &mut Self) {
        for (name, content) in self.points.rows() {
            below.points.put(name, content);
        }
        for (name, content) in take(&mut self.ordered) {
            below.put_ordered(name, content);
        }
        self.points.clear();
        self.ordered_bytes = 0;
    }

    /// Its rows and one more, in the order of their names.
    pub(crate) fn changes_with<'a>(
        &'a self,
        more: (&'a [u8], &'a [u8]),
    ) -> Vec<(&'a [u8], Option<&'a [u8]>)> {
        let points = self.points.rows().map(|it| (it.0.bytes, it.1.as_slice()));
        let points = points.chain([(more.0, Some(more.1))]);
        let mut points = Vec::from_iter(points.map(|row| (front_of(row.0), row)));
        points.sort_unstable_by(|a, b| (&a.0, a.1.0).cmp(&(&b.0, b.1.0)));
        // Upper case comes first.
        let ordered = self.ordered.iter();
        let ordered = ordered.map(|(name, content)| (&name.bytes[..], content.as_deref()));
        ordered.chain(points.into_iter().map(|it| it.1)).collect()
    }
}

impl CachedRows {
    fn put(&mut self, name: HashedName<'_>, content: RowContent<'_>) {
        if content.len() > self.most_bytes / CACHED_ROW_SHARE {
            self.recent.forget(name);
            return self.older.forget(name);
        }
        self.recent.put(name, content);
        if self.recent.bytes() > self.most_bytes / 2 {
            let empty = self.recent.successor();
            self.older = std::mem::replace(&mut self.recent, empty);
        }
    }

    /// A row of the older half is copied only when that half will soon be dropped. So rows that take up to three
    /// quarters of the memory all stay where they are.
    fn get(&self, name: HashedName<'_>) -> Option<RowContent<'_>> {
        let is_older_safe = self.recent.bytes() < self.most_bytes / 4;
        (self.recent.get(name)).or_else(|| is_older_safe.then(|| self.older.get(name))?)
    }

    /// A follower replaces strings without reading them, and so spends no time on caching them.
    fn update(&mut self, committed: &RowLayer) {
        for (name, content) in committed.points.rows() {
            if self.recent.get(name).is_some() {
                self.put(name, content);
            } else {
                self.older.forget(name);
            }
        }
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
            cache: CachedRows {
                recent: RowTable::default(),
                older: RowTable::default(),
                most_bytes: cache_bytes,
            },
            source,
        }
    }

    /// From the top.
    fn uncommitted(&self) -> impl DoubleEndedIterator<Item = &RowLayer> {
        let running = [&self.request, &self.open].into_iter();
        running.chain(self.proposed.iter().rev())
    }

    /// The committed layers, from the top.
    fn unsaved(&self) -> impl DoubleEndedIterator<Item = &RowLayer> {
        let shared = self.shared.iter().rev().chain(&self.saving);
        ([&self.committed].into_iter()).chain(shared.map(|layer| &**layer))
    }

    fn layers(&self) -> impl DoubleEndedIterator<Item = &RowLayer> {
        self.uncommitted().chain(self.unsaved())
    }

    pub(crate) fn get(&mut self, name: &[u8]) -> Option<Bytes> {
        let from_disk = || self.source.get(name);
        if is_ordered(name) {
            let name = OrderedName::new(name);
            let changed = self.layers().find_map(|layer| layer.ordered.get(&name));
            return changed.cloned().unwrap_or_else(from_disk);
        }
        let name = HashedName::new(name);
        let changed = self.uncommitted().find_map(|layer| layer.points.get(name));
        if let Some(found) = changed.or_else(|| self.cache.get(name)) {
            return found.to_bytes();
        }
        let unsaved = || self.unsaved().find_map(|layer| layer.points.get(name));
        let found = self.cache.older.get(name).or_else(unsaved);
        let found = found.map_or_else(from_disk, RowContent::to_bytes);
        self.cache.put(name, (&found).into());
        found
    }

    pub(crate) fn is_worth_prefetching(&self) -> bool {
        self.cache.recent.bytes() + self.cache.older.bytes() > PREFETCH_BYTES
    }

    pub(crate) fn prefetch(&self, hashes: &[NameHash]) {
        self.cache.recent.prefetch(hashes);
        self.cache.older.prefetch(hashes);
    }

    pub(crate) fn put(&mut self, name: &[u8], content: Option<Bytes>) {
        if is_ordered(name) {
            (self.request).put_ordered(OrderedName::new(name), content);
        } else {
            (self.request.points).put(HashedName::new(name), (&content).into());
        }
    }

    /// Lists rows of an ordered kind. It looks at up to `limit` rows of each layer.
    pub(crate) fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> RowPage {
        let stored = self.source.scan(from, to, limit).into_iter();
        let stored = stored.map(|(name, content)| (name, Some(content)));
        let [from, to] = [from, to.max(from)].map(OrderedName::new);
        let changed = self.layers().rev().map(|layer| {
            let rows = layer.ordered.range(&from..&to).take(limit);
            RowChanges::from_iter(rows.map(|it| (it.0.bytes.clone(), it.1.clone())))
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
        self.request.bytes()
    }

    pub(crate) fn open_bytes(&self) -> usize {
        self.open.bytes()
    }

    /// The memory of the committed changes that no checkpoint has taken yet.
    pub(crate) fn committed_bytes(&self) -> usize {
        self.committed.bytes() + self.shared.iter().map(|it| it.bytes()).sum::<usize>()
    }

    pub(crate) fn unwritten_bytes(&self) -> usize {
        self.unsaved().map(RowLayer::bytes).sum()
    }

    pub(crate) fn keep_request(&mut self) {
        self.request.move_into(&mut self.open);
    }

    pub(crate) fn drop_request(&mut self) {
        self.request = RowLayer::default();
    }

    /// Commits the changes of the running request, with no uncommitted layer below it.
    pub(crate) fn commit_request(&mut self) {
        self.cache.update(&self.request);
        self.request.move_into(&mut self.committed);
    }

    pub(crate) fn propose(&mut self) {
        self.proposed.push_back(take(&mut self.open));
    }

    pub(crate) fn commit_proposed(&mut self) {
        if let Some(mut oldest) = self.proposed.pop_front() {
            self.cache.update(&oldest);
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
        // A table that grows would move all its rows again.
        let empty = RowLayer {
            points: self.committed.points.successor(),
            ..RowLayer::default()
        };
        self.saving = Some(std::mem::replace(&mut self.committed, empty).into());
        self.saving.clone()
    }

    /// The disk has the rows of the checkpoint.
    pub(crate) fn end_saving(&mut self) {
        self.saving = None;
    }
}
