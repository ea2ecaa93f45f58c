//! Limits the number of concurrent transfers. To lower the limit, returned permits are dropped:
//! acquiring them would have to wait behind all queued transfers.

use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::{Semaphore, SemaphorePermit};

/// A semaphore whose size can change at any time.
#[derive(Debug)]
pub(super) struct Slots {
    free: Semaphore,
    /// Slots in use that are dropped when they are returned.
    surplus: AtomicUsize,
}

impl Slots {
    pub(super) fn new(count: usize) -> Self {
        Self {
            free: Semaphore::new(count),
            surplus: AtomicUsize::new(0),
        }
    }

    /// Waits for a free slot.
    pub(super) async fn take(&self) -> Option<SemaphorePermit<'_>> {
        self.free.acquire().await.ok()
    }

    pub(super) fn give_back(&self, slot: SemaphorePermit<'_>) {
        if self.settle(1) == 1 {
            slot.forget();
        }
    }

    pub(super) fn add(&self, count: usize) {
        self.free.add_permits(count - self.settle(count));
    }

    pub(super) fn remove(&self, count: usize) {
        let in_use = count - self.free.forget_permits(count);
        self.surplus.fetch_add(in_use, Ordering::Relaxed);
    }

    /// Reduces the surplus by up to `count`.
    fn settle(&self, count: usize) -> usize {
        let less = |surplus: usize| Some(surplus.saturating_sub(count));
        let before = (self.surplus).try_update(Ordering::Relaxed, Ordering::Relaxed, less);
        before.unwrap_or_default().min(count)
    }
}
