//! The rows on disk. They have an engine of their own, so that checkpoints delay no commit of the ring's records.

use std::path::Path;

use bytes::Bytes;
use quorate_system::limits::MemoryBudget;

use super::{ShardRows, check_names};
use crate::{Engine, EngineError, FjallEngine, Visitor};

/// The most memory for memtables, filters and indexes. A start after a kill refills the memtables from the journal, so
/// larger ones would delay it.
const MAX_MEMTABLES: u64 = 192 << 20;

pub(super) struct FileRows(FjallEngine);

impl FileRows {
    pub(super) fn open(path: &Path, memory_bytes: u64) -> Result<Self, EngineError> {
        let memtables = (memory_bytes / 4 * 3).min(MAX_MEMTABLES);
        // The replica has a cache of rows itself.
        let memory = MemoryBudget {
            total: memory_bytes,
            block_cache: memory_bytes - memtables,
            row_cache: 0,
            memtables,
            in_flight: 0,
            other: 0,
            shard: 0,
        };
        let engine = FjallEngine::with_memory(path, memory);
        engine.map(Self).map_err(|error| error.within(path))
    }
}

impl ShardRows for FileRows {
    fn get(&self, name: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.0.get_named(name)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visitor<'_>) -> Result<(), EngineError> {
        self.0.scan_named(from, to, visit)
    }

    fn bytes(&self) -> u64 {
        self.0.bytes()
    }

    /// Each commit first reopens an engine that a full disk has stopped, and takes a step in reclaiming space.
    fn commit(&self, rows: Vec<(Bytes, Option<Bytes>)>) -> Result<(), EngineError> {
        check_names(&rows)?;
        match self.0.tend().and_then(|_| self.0.compact()) {
            Err(EngineError::Interrupted(_)) => Err(EngineError::Full),
            tended => tended.and_then(|_| self.0.commit_named(rows)),
        }
    }
}
