//! What goes to the disk: the committed rows, and later the removal of those that nothing uses.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::data::ShardTotals;
use crate::names::{GARBAGE, TOTALS, end_of};
use crate::rows::{RowChanges, RowLayer, SavedRows};

/// One step of a sweep removes about so many rows.
const SWEPT_ROWS: usize = if cfg!(test) { 8 } else { 4096 };

#[derive(Serialize, Deserialize)]
pub(crate) struct SavedTotals {
    pub(crate) totals: ShardTotals,
    pub(crate) place: Bytes,
}

/// The changes since the previous checkpoint.
pub struct ShardCheckpoint {
    pub(crate) rows: Arc<RowLayer>,
    /// The encoded [`SavedTotals`].
    pub(crate) totals: Bytes,
}

impl SavedTotals {
    pub(crate) fn read(source: &dyn SavedRows) -> Option<Self> {
        let row = source.get(TOTALS)?;
        Some(rmp_serde::from_slice(&row).unwrap_or_else(|_| source.unreadable("the checkpoint")))
    }
}

/// The place in the log up to which the stored rows have all entries.
pub fn saved_place(source: &dyn SavedRows) -> Option<Bytes> {
    SavedTotals::read(source).map(|saved| saved.place)
}

impl ShardCheckpoint {
    /// The disk must take all of them or none.
    pub fn changes(&self) -> Vec<(&[u8], Option<&[u8]>)> {
        self.rows.changes_with((TOTALS, &self.totals))
    }
}

/// The next step of removing the rows of deleted values, flushed databases and ended callers. It is empty when there are
/// none.
pub fn sweep_step(source: &dyn SavedRows) -> RowChanges {
    let mut changes = Vec::new();
    for (note, reached) in source.scan(&[GARBAGE], &end_of(&[GARBAGE]), SWEPT_ROWS) {
        let start = note.slice(1..);
        let room = SWEPT_ROWS.saturating_sub(changes.len());
        let found = source.names(&reached.max(start.clone()), &end_of(&start), room.max(1));
        let last = found.last().filter(|_| found.len() >= room).cloned();
        changes.extend(found.into_iter().map(|name| (name, None)));
        changes.push((note, last));
        if changes.len() >= SWEPT_ROWS {
            break;
        }
    }
    // A flush covers the pages of a value that was deleted before it.
    changes.sort_unstable();
    changes.dedup();
    changes
}
