//! What other threads need of the rows: snapshots of all of them, and the rows that they load for the cache.
//!
//! A snapshot shares the committed changes, and later ones go into a new layer above those. No checkpoint begins while
//! a snapshot is read, so the disk changes only in rows that the snapshot has in its layers or never reads.

use std::mem::take;
use std::sync::Arc;

use super::table::HashedName;
use super::{LayeredRows, RowChanges, RowLayer, SavedRows};

/// A snapshot's own cache, for the upper pages of trees.
const SNAPSHOT_CACHE_BYTES: usize = 256 << 10;

/// All changes that the disk lacked at one moment. The oldest layer is the first.
pub(crate) struct RowSnapshot(Vec<Arc<RowLayer>>);

impl RowSnapshot {
    pub(crate) fn over(self, source: Box<dyn SavedRows>) -> LayeredRows {
        LayeredRows {
            shared: self.0,
            ..LayeredRows::new(source, SNAPSHOT_CACHE_BYTES)
        }
    }

    /// The names of the rows that any layer sets and that are of no ordered kind. They come in any order.
    pub(crate) fn unordered_names(&self) -> impl Iterator<Item = &[u8]> {
        let rows = self.0.iter().flat_map(|layer| layer.points.rows());
        rows.filter_map(|(name, content)| content.as_slice().map(|_| name.bytes))
    }
}

impl LayeredRows {
    /// It copies only the changes that are not committed. No request may be running.
    pub(crate) fn snapshot(&mut self) -> RowSnapshot {
        let mut uncommitted = RowLayer::default();
        for layer in self.uncommitted().rev() {
            layer.clone().move_into(&mut uncommitted);
        }
        self.shared.push(Arc::new(take(&mut self.committed)));
        let committed = self.saving.iter().chain(&self.shared).cloned();
        RowSnapshot(committed.chain([Arc::new(uncommitted)]).collect())
    }

    /// The snapshot that these rows were made of.
    pub(crate) fn origin(&self) -> RowSnapshot {
        RowSnapshot(self.shared.clone())
    }

    /// A snapshot counts until it and all later ones have ended.
    pub(crate) fn snapshots(&self) -> usize {
        self.shared.len()
    }

    /// Merges the layers that no snapshot reads any more. That costs as much as was committed meanwhile.
    pub(crate) fn end_snapshots(&mut self) {
        while let Some(unused) = self.shared.pop_if(|it| Arc::strong_count(it) == 1) {
            let mut below = Arc::into_inner(unused).unwrap_or_default();
            self.committed.move_into(&mut below);
            self.committed = below;
        }
    }

    /// Whether only the disk can tell the content of this row, which is of no ordered kind.
    pub(crate) fn is_cold(&self, name: &[u8]) -> bool {
        let name = HashedName::new(name);
        let changed = self.layers().map(|layer| &layer.points);
        let mut tables = changed.chain([&self.cache.recent, &self.cache.older]);
        tables.all(|table| table.get(name).is_none())
    }

    /// Caches rows that were read from the disk since the latest checkpoint has ended, unless they have changed.
    pub(crate) fn cache_loaded(&mut self, rows: RowChanges) {
        for (name, content) in rows {
            if self.is_cold(&name) {
                self.cache.put(HashedName::new(&name), (&content).into());
            }
        }
    }
}
