//! Counts bytes in memory against a limit that all threads share.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

use tokio::sync::{Mutex, Notify, OwnedMutexGuard};

/// Charges are rounded down to a multiple of this, so small requests touch no shared counter.
pub const UNCOUNTED_BYTES: usize = 16 * 1024;

/// The limit of a reduced pool is divided by this.
const REDUCTION: usize = 4;

/// A number of bytes in use, and its limit. A reservation is granted while the pool is below its
/// limit, so one that is larger than the whole pool gets its turn too.
#[derive(Debug, Clone)]
pub struct BytePool(Arc<PoolState>);

#[derive(Debug, Default)]
struct PoolState {
    limit: usize,
    is_reduced: AtomicBool,
    used: AtomicUsize,
    waiting: AtomicUsize,
    /// Held by the first of the waiting reservations. The lock is fair.
    queue: Mutex<()>,
    released: Notify,
    overdraft: Arc<Mutex<()>>,
    overdraft_waiting: AtomicUsize,
}

/// Bytes that count against a pool until this value is dropped.
#[derive(Debug)]
pub struct PoolCharge {
    pool: BytePool,
    bytes: usize,
}

/// The right to grow a charge while its pool is full. Charges that grow step by step would otherwise
/// wait for each other forever. One caller has it at a time.
#[derive(Debug)]
pub struct PoolOverdraft {
    _turn: OwnedMutexGuard<()>,
}

/// Counts a reservation as waiting, however its wait ends.
struct PoolWaiter<'a>(&'a AtomicUsize);

impl Drop for PoolWaiter<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, SeqCst);
    }
}

impl BytePool {
    /// An empty pool.
    pub fn new(limit: usize) -> Self {
        Self(Arc::new(PoolState {
            limit,
            ..PoolState::default()
        }))
    }

    /// The bytes in use.
    pub fn used(&self) -> usize {
        self.0.used.load(SeqCst)
    }

    /// Whether reservations have to wait.
    pub fn is_full(&self) -> bool {
        self.used() >= self.limit()
    }

    /// The bytes that are left until then.
    pub fn room(&self) -> usize {
        self.limit().saturating_sub(self.used())
    }

    /// Whether it is nearly full. The rest is left for callers that hold nothing yet.
    pub fn is_crowded(&self) -> bool {
        self.used() >= self.limit() / 4 * 3
    }

    /// Lowers the limit, or restores it.
    pub(super) fn set_reduced(&self, is_reduced: bool) {
        self.0.is_reduced.store(is_reduced, SeqCst);
        self.0.released.notify_one();
    }

    fn limit(&self) -> usize {
        if self.0.is_reduced.load(SeqCst) {
            self.0.limit / REDUCTION
        } else {
            self.0.limit
        }
    }

    /// Counts bytes that are in memory already, even beyond the limit.
    pub fn charge(&self, bytes: usize) -> PoolCharge {
        let mut charge = PoolCharge {
            pool: self.clone(),
            bytes: 0,
        };
        charge.resize(bytes);
        charge
    }

    /// Reserves bytes if that needs no wait.
    pub fn try_reserve(&self, bytes: usize) -> Option<PoolCharge> {
        let is_free = || self.0.waiting.load(SeqCst) == 0 && !self.is_full();
        (bytes < UNCOUNTED_BYTES || is_free()).then(|| self.charge(bytes))
    }

    /// Reserves bytes, after all earlier reservations. The caller must hold no charge of this pool
    /// that only its own progress releases.
    pub async fn reserve(&self, bytes: usize) -> PoolCharge {
        if let Some(charge) = self.try_reserve(bytes) {
            return charge;
        }
        self.0.waiting.fetch_add(1, SeqCst);
        let _waiter = PoolWaiter(&self.0.waiting);
        let _first = self.0.queue.lock().await;
        while self.is_full() {
            self.0.released.notified().await;
        }
        self.charge(bytes)
    }

    /// Waits for the overdraft, after all earlier callers.
    pub async fn overdraft(&self) -> PoolOverdraft {
        self.0.overdraft_waiting.fetch_add(1, SeqCst);
        let _waiter = PoolWaiter(&self.0.overdraft_waiting);
        PoolOverdraft {
            _turn: self.0.overdraft.clone().lock_owned().await,
        }
    }

    /// Whether a caller waits for the overdraft.
    pub fn is_overdraft_wanted(&self) -> bool {
        self.0.overdraft_waiting.load(SeqCst) > 0
    }
}

impl PoolCharge {
    /// The number of bytes that are counted.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Changes the number of bytes, even beyond the limit.
    pub fn resize(&mut self, bytes: usize) {
        let (pool, bytes) = (&self.pool.0, bytes - bytes % UNCOUNTED_BYTES);
        let before = std::mem::replace(&mut self.bytes, bytes);
        if bytes > before {
            pool.used.fetch_add(bytes - before, SeqCst);
        } else if bytes < before {
            pool.used.fetch_sub(before - bytes, SeqCst);
            if pool.waiting.load(SeqCst) > 0 {
                pool.released.notify_one();
            }
        }
    }

    /// Raises the number of bytes to at least this.
    pub fn grow_to(&mut self, bytes: usize) {
        self.resize(bytes.max(self.bytes));
    }
}

impl Drop for PoolCharge {
    fn drop(&mut self) {
        self.resize(0);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::future::poll_immediate;

    use super::*;

    const UNIT: usize = UNCOUNTED_BYTES;

    #[tokio::test]
    async fn reservations_wait_in_order_while_the_pool_is_full_and_small_ones_never() {
        let pool = BytePool::new(2 * UNIT);
        let larger_than_all = pool.reserve(9 * UNIT).await;
        let mut gives_up = Box::pin(pool.reserve(UNIT));
        let (mut first, mut second) = (pin!(pool.reserve(2 * UNIT)), pin!(pool.reserve(UNIT)));
        assert!(poll_immediate(&mut gives_up).await.is_none());
        assert!(poll_immediate(&mut first).await.is_none());
        assert!(poll_immediate(&mut second).await.is_none());
        assert!(pool.try_reserve(UNIT - 1).is_some());
        drop((larger_than_all, gives_up));
        assert!(pool.try_reserve(UNIT).is_none(), "others were there first");
        assert!(poll_immediate(&mut second).await.is_none());
        let mut first = first.await;
        assert!(poll_immediate(&mut second).await.is_none());
        first.resize(UNIT);
        drop((second.await, first));
        assert_eq!(pool.used(), 0);
        assert!(pool.try_reserve(UNIT).is_some());
    }

    #[test]
    fn threads_that_race_for_a_pool_all_get_their_turn_and_leave_it_empty() {
        let pool = BytePool::new(UNIT);
        let reserve_often = || {
            let runtime = tokio::runtime::Builder::new_current_thread().build();
            runtime.unwrap().block_on(async {
                for _ in 0..2000 {
                    let _held = pool.reserve(UNIT).await;
                    tokio::task::yield_now().await;
                }
            });
        };
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(reserve_often);
            }
        });
        assert_eq!(pool.used(), 0);
    }
}
