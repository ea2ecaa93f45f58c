//! A log and rows that have no files.

use std::collections::BTreeMap;
use std::ops::{Bound, Range};
use std::sync::{Arc, PoisonError, RwLock};

use bytes::Bytes;

use super::entries::LogEntries;
use super::{LogChange, RowChange, RowCursor, ShardLog, ShardRows, check_names};
use crate::{EngineError, Visitor};

#[derive(Default)]
pub(super) struct MemoryLog {
    entries: LogEntries<Bytes>,
    note: Option<Bytes>,
}

impl ShardLog for MemoryLog {
    fn indexes(&self) -> Range<u64> {
        self.entries.indexes()
    }

    fn note(&self) -> Option<Bytes> {
        self.note.clone()
    }

    fn write(&mut self, changes: &[LogChange]) -> Result<(), EngineError> {
        self.entries.check(changes)?;
        for change in changes {
            match change {
                LogChange::Append(index, entry) => self.entries.append(*index, entry.clone()),
                LogChange::Truncate(index) => self.entries.truncate(*index),
                LogChange::Note(note) => self.note = Some(note.clone()),
            }
        }
        Ok(())
    }

    fn read(&mut self, indexes: Range<u64>, bytes: usize) -> Result<Vec<Bytes>, EngineError> {
        let entries = self.entries.to_read(indexes, bytes, Bytes::len)?;
        Ok(entries.into_iter().cloned().collect())
    }

    /// It keeps the last entry, as the log on disk mostly does, so that no caller relies on an empty log.
    fn cut(&mut self, index: u64) -> Result<(), EngineError> {
        let kept = index.min(self.indexes().end.saturating_sub(1));
        self.entries.drop_while(|index, _| index < kept);
        Ok(())
    }
}

/// A scan shares the map, so that it holds no lock. A commit during a scan copies the map.
#[derive(Default)]
pub(super) struct MemoryShardRows(RwLock<Arc<BTreeMap<Bytes, Bytes>>>);

impl ShardRows for MemoryShardRows {
    fn get(&self, name: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let rows = self.0.read().unwrap_or_else(PoisonError::into_inner);
        Ok(rows.get(name).cloned())
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visitor<'_>) -> Result<(), EngineError> {
        let rows = Arc::clone(&self.0.read().unwrap_or_else(PoisonError::into_inner));
        let range = (Bound::Included(from), Bound::Excluded(to.max(from)));
        for (name, value) in rows.range::<[u8], _>(range) {
            if !visit(name, value) {
                break;
            }
        }
        Ok(())
    }

    fn cursor(&self) -> Result<RowCursor, EngineError> {
        let rows = self.0.read().unwrap_or_else(PoisonError::into_inner);
        Ok(Box::new(BTreeMap::clone(&rows).into_iter().map(Ok)))
    }

    fn commit(&self, rows: &[RowChange<'_>]) -> Result<(), EngineError> {
        check_names(rows)?;
        let mut held = self.0.write().unwrap_or_else(PoisonError::into_inner);
        let held = Arc::make_mut(&mut held);
        for (name, value) in rows {
            match value {
                Some(value) => {
                    held.insert(Bytes::copy_from_slice(name), Bytes::copy_from_slice(value))
                }
                None => held.remove(*name),
            };
        }
        Ok(())
    }
}
