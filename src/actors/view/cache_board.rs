//! What a node knows of the keys under cache rules. Coordinators note their use, the store notes their changes,
//! and the evictor acts on both.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use tokio::sync::Notify;

use crate::dynamo::eviction::{CachePool, CacheRefusal, Evictable, KeyWeight, UseTable};
use crate::dynamo::key::Key;
use crate::dynamo::replica_state::View;
use crate::dynamo::ring::CacheRule;

/// The memory of a board that is given none.
const DEFAULT_BYTES: usize = 1 << 20;

/// See the module.
#[derive(Debug, Default)]
pub struct CacheBoard {
    /// The keys that this node has evicted as their deciding owner.
    pub evicted: AtomicU64,
    /// The keys that it has removed because their last value had expired.
    pub expired: AtomicU64,
    bytes: AtomicUsize,
    /// It is allocated with the first use, so a cluster without rules does not pay for it.
    uses: OnceLock<UseTable>,
    pools: Mutex<Vec<CachePool>>,
    /// Whether any pool refuses writes. It spares the other writes the lock.
    has_refusal: AtomicBool,
    changed: Notify,
}

/// A committed change of a key under a rule.
#[derive(Debug)]
pub struct CacheChange<'a> {
    pub rule: &'a CacheRule,
    pub key: Key,
    /// Before the commit, and after it.
    pub weights: [KeyWeight; 2],
    pub entry: Option<Evictable>,
}

impl CacheBoard {
    /// Sets the memory for the uses, and as much again for the indexes of the pools.
    pub fn set_memory(&self, bytes: usize) {
        self.bytes.store(bytes, Relaxed);
    }

    /// See [`Self::set_memory`].
    pub fn memory(&self) -> usize {
        self.bytes.load(Relaxed).max(DEFAULT_BYTES)
    }

    /// Notes that a client uses a key, if that is under a rule.
    pub fn note_use(&self, view: &View, key: &Key, now: impl FnOnce() -> u64) {
        if rule_of(view, key).is_some() {
            let uses = self.uses.get_or_init(|| UseTable::new(self.memory()));
            uses.note(key.hash().as_u64(), now());
        }
    }

    /// When a client of this node has last used each of the keys with these hashes; 0 if that is not known.
    pub fn last_uses(&self, hashes: &[u64]) -> Vec<u64> {
        let last_use = |hash: &u64| self.uses.get().map_or(0, |uses| uses.last_use(*hash));
        hashes.iter().map(last_use).collect()
    }

    /// The pool of each rule with a size. The store waits for this lock.
    pub fn pools(&self) -> MutexGuard<'_, Vec<CachePool>> {
        self.pools.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs a job on the pool of a rule, if there is one.
    pub fn with_pool<T>(
        &self,
        rule: &CacheRule,
        job: impl FnOnce(&mut CachePool) -> T,
    ) -> Option<T> {
        self.pools().iter_mut().find(|it| it.rule == *rule).map(job)
    }

    /// Counts the changes of a commit, and wakes the evictor.
    pub fn note_changes(&self, changes: &[CacheChange<'_>]) {
        for same_rule in changes.chunk_by(|a, b| std::ptr::eq(a.rule, b.rule)) {
            let note = |pool: &mut CachePool| {
                for change in same_rule {
                    pool.note_change(&change.key, change.weights, change.entry);
                }
                self.changed.notify_one();
            };
            (same_rule.first()).and_then(|first| self.with_pool(first.rule, note));
        }
    }

    /// Returns after the next such change.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Makes the refusals of the pools take effect.
    pub fn publish_refusals(&self) {
        let has_refusal = self.pools().iter().any(|it| it.refusal.is_some());
        self.has_refusal.store(has_refusal, Relaxed);
    }

    /// Why this node refuses writes that may add to the key.
    pub fn refusal(&self, view: &View, key: &Key) -> Option<CacheRefusal> {
        let rule = self.has_refusal.load(Relaxed).then(|| rule_of(view, key))?;
        self.with_pool(rule?, |pool| pool.refusal)?
    }
}

/// The rule under which a key may be evicted.
pub fn rule_of<'a>(view: &'a View, key: &Key) -> Option<&'a CacheRule> {
    view.ring.as_ref()?.cache_rule_of(key.as_bytes())
}
