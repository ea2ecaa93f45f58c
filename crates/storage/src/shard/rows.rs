//! The rows on disk. They have an engine of their own, so that checkpoints delay no commit of the ring's records.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use bytes::Bytes;
use quorate_system::limits::{MAX_UNSAVED, MemoryBudget};

use super::{RowChange, RowCursor, ShardRows, check_names};
use crate::{Disk, Engine, EngineError, FjallEngine, Visitor};

/// The most memory for memtables, filters and indexes. A start after a kill refills the memtables from the journal, so
/// larger ones would delay it.
const MAX_MEMTABLES: u64 = 192 << 20;

/// The entries that a leader has accepted before it learns of a full disk, and the log's next segments.
const LOG_RESERVE: u64 = 24 << 20;

pub(super) struct FileRows {
    engine: FjallEngine,
    /// Whether rows were removed since the latest compaction was asked for.
    has_garbage: AtomicBool,
}

impl FileRows {
    pub(super) fn open(path: &Path, memory_bytes: u64) -> Result<Self, EngineError> {
        // A checkpoint enters one memtable whole, whatever its size.
        let checkpoints = (memory_bytes / 4 * 3).min(3 * MAX_UNSAVED);
        let memtables = checkpoints.min(MAX_MEMTABLES);
        // The replica has a cache of rows itself.
        let memory = MemoryBudget {
            total: memory_bytes,
            block_cache: memory_bytes - checkpoints,
            row_cache: 0,
            memtables,
            in_flight: 0,
            other: 0,
            shard: 0,
        };
        let engine = FjallEngine::with_memory(path, memory);
        Ok(Self {
            engine: engine.map_err(|error| error.within(path))?,
            has_garbage: AtomicBool::new(true),
        })
    }
}

impl ShardRows for FileRows {
    fn get(&self, name: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.engine.get_named(name)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visitor<'_>) -> Result<(), EngineError> {
        self.engine.scan_named(from, to, visit)
    }

    fn cursor(&self) -> Result<RowCursor, EngineError> {
        self.engine.named_cursor()
    }

    fn bytes(&self) -> u64 {
        self.engine.bytes()
    }

    fn disk(&self) -> Option<Disk> {
        self.engine.disk_with(LOG_RESERVE)
    }

    /// It also reopens an engine that a full disk has stopped.
    fn tend(&self, is_full: bool) -> Result<(), EngineError> {
        match self.engine.tend().and_then(|_| self.engine.compact()) {
            Err(EngineError::Interrupted(_)) => return Err(EngineError::Full),
            Ok(false) if is_full && self.has_garbage.swap(false, Relaxed) => {
                self.engine.want_compaction();
            }
            other => other.map(drop)?,
        }
        Ok(())
    }

    fn commit(&self, rows: &[RowChange<'_>]) -> Result<(), EngineError> {
        check_names(rows)?;
        self.tend(false)?;
        let removes = rows.iter().any(|(_, content)| content.is_none());
        self.has_garbage.fetch_or(removes, Relaxed);
        self.engine.commit_named(rows)
    }
}
