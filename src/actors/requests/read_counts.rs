//! Counts hedges, write-backs, read repairs and withheld retries over all workers, for operators.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use serde::Serialize;

/// Counters that all workers of a node share.
#[derive(Debug, Clone, Default)]
pub struct ReadCounts(Arc<ReadCounters>);

#[derive(Debug, Default)]
struct ReadCounters {
    hedged: AtomicU64,
    written_back: AtomicU64,
    repaired: AtomicU64,
    repairs_dropped: AtomicU64,
    retries_withheld: AtomicU64,
}

/// A counted event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Counted {
    /// A replica was asked because another took too long.
    Hedge,
    /// A strict read wrote its result back before it answered.
    WriteBack,
    /// A replica that was behind was sent the merged state.
    Repair,
    /// A repair was dropped because the queue was full.
    RepairDropped,
    /// A write did not ask another node in place of a busy one.
    RetryWithheld,
}

/// The counts since the node's start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct ReadTotals {
    /// Replicas asked because another took too long.
    pub hedged: u64,
    /// Strict reads that wrote their result back before they answered.
    pub written_back: u64,
    /// Replicas sent the merged state because they were behind.
    pub repaired: u64,
    /// Repairs dropped because the queue was full.
    pub repairs_dropped: u64,
    /// The status shows only what concerns reads.
    #[serde(skip)]
    pub retries_withheld: u64,
}

impl ReadCounts {
    /// Counts one event.
    pub fn count(&self, what: Counted) {
        let counter = match what {
            Counted::Hedge => &self.0.hedged,
            Counted::WriteBack => &self.0.written_back,
            Counted::Repair => &self.0.repaired,
            Counted::RepairDropped => &self.0.repairs_dropped,
            Counted::RetryWithheld => &self.0.retries_withheld,
        };
        counter.fetch_add(1, Ordering::Relaxed);
    }

    /// The counts now.
    pub fn totals(&self) -> ReadTotals {
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        ReadTotals {
            hedged: load(&self.0.hedged),
            written_back: load(&self.0.written_back),
            repaired: load(&self.0.repaired),
            repairs_dropped: load(&self.0.repairs_dropped),
            retries_withheld: load(&self.0.retries_withheld),
        }
    }
}
