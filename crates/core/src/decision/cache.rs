//! What a replica keeps in memory of its large records: the names that their latest changes have touched, and
//! the orders of the sorted sets that were queried last. An order follows its record by those names, so a
//! query after a change sorts nothing.
//!
//! Each order has its own locks. Those of the cache itself are held only to look something up.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use serde::Serialize;

use crate::dynamo::key::Key;
use crate::dynamo::record::{Ranking, RecentChanges, State, ValueType};
use crate::dynamo::version::Context;
use crate::executor::{follow, ranking_of};
use crate::wire::split::RowSizes;

/// More orders are not kept, since each query searches them.
const MOST_ORDERS: usize = 256;

/// The recent changes of a replica's large records, and the orders of its recently queried sorted sets.
#[derive(Debug, Default)]
pub struct LargeRecordCache {
    changes: Mutex<RecentChanges>,
    /// The latest last.
    orders: Mutex<Vec<(Key, Arc<OrderSlot>)>>,
    limit_bytes: usize,
    /// The sizes of the records that this replica makes paged.
    pub sizes: RowSizes,
    sorts: AtomicU64,
    displaced: AtomicU64,
}

/// The place of one key's order.
#[derive(Debug, Default)]
pub struct OrderSlot {
    sorting: Mutex<()>,
    order: Mutex<Option<KeptOrder>>,
    /// Its size when it was last seen unlocked.
    bytes: AtomicUsize,
}

/// The order of a sorted set.
#[derive(Debug)]
pub struct KeptOrder {
    pub(super) ranking: Ranking,
    /// The state that it shows, apart from the members in `doubtful`.
    context: Context,
    /// The members that a write has moved, which may yet be discarded.
    pub(super) doubtful: Vec<Bytes>,
}

/// The orders, for operators.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct OrderStatus {
    pub kept: usize,
    pub bytes: usize,
    pub limit_bytes: usize,
    /// How often a whole set was sorted since the start.
    pub sorts: u64,
    /// How many orders were dropped since the start, to make room for others.
    pub displaced: u64,
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl LargeRecordCache {
    /// A cache with so much memory for orders. The latest one is kept whatever its size.
    pub fn new(limit_bytes: usize) -> Self {
        Self {
            limit_bytes,
            ..Self::default()
        }
    }

    /// The latest changes. They are noted before their commit.
    pub fn changes(&self) -> MutexGuard<'_, RecentChanges> {
        locked(&self.changes)
    }

    /// The place of a key's order, which may be empty.
    pub fn slot(&self, key: &Key) -> Arc<OrderSlot> {
        let mut orders = locked(&self.orders);
        let place = orders.iter().rposition(|(own, _)| own == key);
        let entry = place.map_or_else(|| (key.detached(), Arc::default()), |at| orders.remove(at));
        let slot = entry.1.clone();
        orders.push(entry);
        if orders.len() > MOST_ORDERS {
            // Most sets are written and never ranked. They must not evict those that are.
            let is_unused =
                |(_, it): &(_, Arc<OrderSlot>)| it.bytes() == 0 && Arc::strong_count(it) == 1;
            let place = orders.iter().position(is_unused);
            orders.remove(place.unwrap_or(0));
        }
        slot
    }

    /// Sorts a whole sorted set into its slot. Older orders leave until all fit.
    pub fn sort(&self, slot: &OrderSlot, whole: &State) {
        let of = whole
            .entries
            .items
            .last()
            .map_or(ValueType::SortedSet, |it| it.slot.of);
        let order = KeptOrder {
            ranking: ranking_of(whole, of),
            context: whole.context.clone(),
            doubtful: Vec::new(),
        };
        self.sorts.fetch_add(1, Relaxed);
        let mut taken = order.ranking.bytes();
        slot.bytes.store(taken, Relaxed);
        let _replaced = slot.lock().replace(order);
        let mut orders = locked(&self.orders);
        orders.reverse();
        let is_surplus = |(_, other): &mut (_, Arc<OrderSlot>)| {
            let bytes = if std::ptr::eq(&raw const **other, slot) {
                0
            } else {
                other.bytes()
            };
            taken += bytes;
            bytes > 0 && taken > self.limit_bytes
        };
        let freed_after_the_lock: Vec<_> = orders.extract_if(.., is_surplus).collect();
        (self.displaced).fetch_add(freed_after_the_lock.len() as u64, Relaxed);
        orders.reverse();
        drop(orders);
    }

    /// Forgets what follows from a change that will not be stored, since another write may get its dots.
    pub fn forget(&self, key: &Key) {
        self.changes().forget(key);
        *self.slot(key).lock() = None;
    }

    /// The same for all keys.
    pub fn forget_all(&self) {
        *self.changes() = RecentChanges::default();
        let orders = std::mem::take(&mut *locked(&self.orders));
        for (_, slot) in orders {
            *slot.lock() = None;
        }
    }

    pub fn status(&self) -> OrderStatus {
        let orders = locked(&self.orders);
        let sizes = orders.iter().map(|(_, slot)| slot.bytes());
        let sizes: Vec<usize> = sizes.filter(|bytes| *bytes > 0).collect();
        OrderStatus {
            kept: sizes.len(),
            bytes: sizes.iter().sum(),
            limit_bytes: self.limit_bytes,
            sorts: self.sorts.load(Relaxed),
            displaced: self.displaced.load(Relaxed),
        }
    }
}

impl OrderSlot {
    /// Held while the set is read and sorted, so that concurrent queries sort it once.
    pub fn turn_to_sort(&self) -> MutexGuard<'_, ()> {
        locked(&self.sorting)
    }

    /// Lock this before [`LargeRecordCache::changes`].
    pub fn lock(&self) -> MutexGuard<'_, Option<KeptOrder>> {
        locked(&self.order)
    }

    fn bytes(&self) -> usize {
        if let Ok(order) = self.order.try_lock() {
            let bytes = order.as_ref().map_or(0, |it| it.ranking.bytes());
            self.bytes.store(bytes, Relaxed);
        }
        self.bytes.load(Relaxed)
    }
}

impl KeptOrder {
    /// The names that an excerpt needs for [`Self::follow`]; `None` if the set must be sorted anew. A
    /// reader may be behind the order, which a write that is not committed yet has moved.
    pub fn lacks(&self, key: &Key, now: &Context, cache: &LargeRecordCache) -> Option<Vec<Bytes>> {
        let mut pairs = [(&self.context, now), (now, &self.context)].into_iter();
        let (earlier, later) = pairs.find(|(earlier, later)| later.covers_all(earlier))?;
        let (_, mut names) = cache.changes().since(key, earlier, later)?;
        names.extend_from_slice(&self.doubtful);
        Some(names)
    }

    /// Becomes the order of the state that this excerpt is from.
    pub fn follow(&mut self, excerpt: &State) -> &Ranking {
        let names = excerpt.entries.excerpt.iter().flat_map(|it| &*it.names);
        follow(&mut self.ranking, excerpt, names);
        self.context.clone_from(&excerpt.context);
        self.doubtful.clear();
        &self.ranking
    }
}
