//! What the node's replica of the shard holds and has done, for `INFO`, the status, the metrics and the findings.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};

use crate::shard::{ShardCache, ShardCounts};
use crate::storage::ShardRows;

/// All its figures stay at zero on a node without a shard.
#[derive(Debug, Default)]
pub struct ShardFigures {
    counts: Mutex<ShardCounts>,
    caches: Mutex<Vec<ShardCache>>,
    rows: OnceLock<Weak<dyn ShardRows>>,
}

impl ShardFigures {
    pub fn counts(&self) -> MutexGuard<'_, ShardCounts> {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Only the leader has any, so that a sum over all nodes counts each cache once.
    pub fn caches(&self) -> MutexGuard<'_, Vec<ShardCache>> {
        self.caches.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn post_rows(&self, rows: Weak<dyn ShardRows>) {
        self.rows.get_or_init(|| rows);
    }

    fn rows(&self) -> Option<Arc<dyn ShardRows>> {
        self.rows.get().and_then(Weak::upgrade)
    }

    /// The size of the stored rows.
    pub fn bytes(&self) -> u64 {
        self.rows().map_or(0, |rows| rows.bytes())
    }

    /// The free space that the replica needs.
    pub fn reserve(&self) -> u64 {
        let disk = self.rows().and_then(|rows| rows.disk());
        disk.map_or(0, |disk| disk.reserve)
    }
}
