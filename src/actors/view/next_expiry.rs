//! For each partition, a time before which none of its stored values expires. It is kept only in
//! memory: an index on the disk would add two entries to every write of an expiring value.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::dynamo::key::Partition;

/// Cheap to clone; the clones share their times.
#[derive(Debug, Clone)]
pub struct NextExpiry(Arc<[AtomicU64]>);

const NEVER: u64 = u64::MAX;

impl Default for NextExpiry {
    fn default() -> Self {
        Self(Partition::all().map(|_| AtomicU64::new(NEVER)).collect())
    }
}

impl NextExpiry {
    /// Notes when values expire. They must be readable already, or a scan after [`Self::take`] could miss them.
    pub fn note(&self, partition: Partition, ends: impl IntoIterator<Item = u64>) {
        if let (Some(first), Some(next)) = (ends.into_iter().min(), self.0.get(partition.index())) {
            next.fetch_min(first, Ordering::SeqCst);
        }
    }

    /// Removes and returns the time. The caller must note it again, or note the times of all values
    /// that the partition still has.
    pub fn take(&self, partition: Partition) -> Option<u64> {
        let next = self.0.get(partition.index())?.swap(NEVER, Ordering::SeqCst);
        (next != NEVER).then_some(next)
    }
}
