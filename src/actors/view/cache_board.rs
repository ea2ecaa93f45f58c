//! What a node knows of the keys under cache rules. Coordinators note their use, the store notes their changes,
//! and the evictor acts on both.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use slog::{Logger, info, warn};
use tokio::sync::Notify;

use crate::dynamo::eviction::{
    CachePool, CacheRefusal, Evictable, KeyWeight, PoolReport, UsePage, UseTable,
};
use crate::dynamo::key::{Key, Partition};
use crate::dynamo::replica_state::View;
use crate::dynamo::ring::CacheRule;

/// The default memory of a board, which is also its minimum.
const DEFAULT_BYTES: usize = 1 << 20;

/// The state of the caches that a node's coordinators, store and evictor share: the pools and the last uses of keys.
#[derive(Debug, Default)]
pub struct CacheBoard {
    /// The keys that this node has evicted as their deciding owner.
    pub evicted: AtomicU64,
    /// The keys that this node has removed because their last value had expired.
    pub expired: AtomicU64,
    bytes: AtomicUsize,
    /// The table of last uses. It is allocated at the first use, so it takes no memory in a cluster
    /// without cache rules.
    uses: OnceLock<UseTable>,
    /// The same for the keys of the shard, whose times are its counts of writes.
    shard_uses: OnceLock<UseTable>,
    pools: Mutex<Vec<CachePool>>,
    /// Whether any pool refuses writes. While none does, a write need not lock `pools`.
    has_refusal: AtomicBool,
    changed: Notify,
}

/// A committed change of a key under a rule.
#[derive(Debug)]
pub struct CacheChange<'a> {
    pub rule: &'a CacheRule,
    pub key: Key,
    /// The key's weight before the commit, and its weight after the commit.
    pub weights: [KeyWeight; 2],
    pub entry: Option<Evictable>,
}

impl CacheBoard {
    /// Sets the memory for the table of uses. The indexes of the pools get the same amount in addition.
    pub fn set_memory(&self, bytes: usize) {
        self.bytes.store(bytes, Relaxed);
    }

    /// The memory in bytes that [`Self::set_memory`] has set, but at least `DEFAULT_BYTES`.
    pub fn memory(&self) -> usize {
        self.bytes.load(Relaxed).max(DEFAULT_BYTES)
    }

    /// Notes that a client uses a key, if that is under a rule.
    pub fn note_use(&self, view: &View, key: &Key, now: impl FnOnce() -> u64) {
        if rule_of(view, key).is_some() {
            self.uses().note(key.hash().as_u64(), now());
        }
    }

    fn uses(&self) -> &UseTable {
        self.uses.get_or_init(|| UseTable::new(self.memory()))
    }

    pub fn shard_uses(&self) -> &UseTable {
        self.shard_uses.get_or_init(|| UseTable::new(self.memory()))
    }

    /// All uses of the shard's keys that this node knows.
    pub fn shard_use_pages(&self) -> impl Iterator<Item = UsePage> {
        let pages = self.shard_uses.get().into_iter().flat_map(UseTable::pages);
        pages.map(|page| UsePage {
            is_of_shard: true,
            ..page
        })
    }

    /// All other uses that this node knows.
    pub fn use_pages(&self) -> impl Iterator<Item = UsePage> {
        self.uses.get().into_iter().flat_map(UseTable::pages)
    }

    /// Adds uses that another node, or an earlier run of this one, has noted.
    pub fn keep_uses(&self, page: &UsePage) {
        if page.is_of_shard {
            self.shard_uses().merge(page);
        } else {
            self.uses().merge(page);
        }
    }

    /// When a client of this node has last used each of the keys with these hashes; 0 if that is not known.
    pub fn last_uses(&self, hashes: &[u64]) -> Vec<u64> {
        let last_use = |hash: &u64| self.uses.get().map_or(0, |uses| uses.last_use(*hash));
        hashes.iter().map(last_use).collect()
    }

    /// Locks the pools, of which there is one for each rule with a size. The store's commits wait for this lock.
    pub fn pools(&self) -> MutexGuard<'_, Vec<CachePool>> {
        self.pools.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// This node's part of each cache.
    pub fn reports(&self) -> Vec<PoolReport> {
        self.pools().iter().map(CachePool::report).collect()
    }

    /// Runs a job on the pool of a rule, if there is one.
    pub fn with_pool<T>(
        &self,
        rule: &CacheRule,
        job: impl FnOnce(&mut CachePool) -> T,
    ) -> Option<T> {
        self.pools().iter_mut().find(|it| it.rule == *rule).map(job)
    }

    /// Announces the changes of a commit, before a scan can see them.
    pub fn announce_changes(&self, changes: &[CacheChange<'_>]) {
        self.for_changes(changes, |pool, it| {
            pool.announce_change(&it.key, it.weights[0]);
        });
    }

    /// Counts the changes of a commit, and wakes the evictor.
    pub fn note_changes(&self, changes: &[CacheChange<'_>]) {
        self.for_changes(changes, |pool, it| {
            pool.note_change(&it.key, it.weights, it.entry);
        });
        if !changes.is_empty() {
            self.wake_evictor();
        }
    }

    fn for_changes(&self, changes: &[CacheChange<'_>], job: fn(&mut CachePool, &CacheChange<'_>)) {
        for same_rule in changes.chunk_by(|a, b| std::ptr::eq(a.rule, b.rule)) {
            let run = |pool: &mut CachePool| same_rule.iter().for_each(|it| job(pool, it));
            (same_rule.first()).and_then(|first| self.with_pool(first.rule, run));
        }
    }

    /// Marks a partition for a recount, since its records may have changed without [`Self::note_changes`].
    pub fn doubt(&self, partition: Partition) {
        for pool in self.pools().iter_mut() {
            pool.doubt(partition);
        }
    }

    /// Makes the evictor look at the pools again.
    pub fn wake_evictor(&self) {
        self.changed.notify_one();
    }

    /// Returns when the evictor is next woken, by `wake_evictor` or by a commit.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Makes the refusals of the pools take effect.
    pub fn publish_refusals(&self) {
        let refuses = |it: &CachePool| it.refusal.is_some() || !it.refused_elsewhere.is_empty();
        let has_refusal = self.pools().iter().any(refuses);
        self.has_refusal.store(has_refusal, Relaxed);
    }

    /// Whether any cache refuses writes to any key.
    pub fn has_refusal(&self) -> bool {
        self.has_refusal.load(Relaxed)
    }

    /// The reason why the key's cache refuses writes that may add data, or `None` if it accepts them.
    pub fn refusal(&self, view: &View, key: &Key) -> Option<CacheRefusal> {
        let rule = self.has_refusal().then(|| rule_of(view, key))?;
        self.with_pool(rule?, |pool| pool.refusal_of(key))?
    }
}

/// Logs that a cache's refusal of writes has begun, changed or ended.
pub fn log_refusal(log: &Logger, prefix: &str, refusal: Option<CacheRefusal>) {
    if let Some(why) = refusal {
        warn!(log, "a cache refuses writes"; "event.action" => "cache-full",
            "quorate.cache.prefix" => prefix, "error.message" => %why);
    } else {
        info!(log, "a cache accepts writes again"; "event.action" => "cache-writable",
            "quorate.cache.prefix" => prefix);
    }
}

/// The rule under which a key may be evicted.
pub fn rule_of<'a>(view: &'a View, key: &Key) -> Option<&'a CacheRule> {
    view.ring.as_ref()?.cache_rule_of(key.as_bytes())
}
