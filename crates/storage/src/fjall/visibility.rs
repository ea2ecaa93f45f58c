//! Makes each commit visible at once and whole. All reads of the database go through this module.
//!
//! fjall does not ensure that. Its plain reads see each item of a batch as soon as that is applied. Its snapshots do too, if
//! a flush or a merge ends during the batch's sync, since that moves the visible sequence number past the batch. So a commit
//! first takes a snapshot, and readers use that one until the commit has ended. No reader waits for a sync.

use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

use fjall::{Database, Keyspace, Readable, Snapshot, UserValue};

/// The database as it was before the running commit, if one runs.
#[derive(Default)]
pub(super) struct CommitVisibility(RwLock<Option<Arc<Snapshot>>>);

impl CommitVisibility {
    fn before_commit(&self) -> RwLockReadGuard<'_, Option<Arc<Snapshot>>> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Hides the changes of `commit` until it has returned. `update_cache` runs at the moment in which they appear, so
    /// that no read finds an older state than an earlier read has found in the cache.
    pub(super) fn hide_during<T>(
        &self,
        database: &Database,
        commit: impl FnOnce() -> T,
        update_cache: impl FnOnce(&T),
    ) -> T {
        let lock = || self.0.write().unwrap_or_else(PoisonError::into_inner);
        *lock() = Some(Arc::new(database.snapshot()));
        let outcome = commit();
        let mut running = lock();
        update_cache(&outcome);
        *running = None;
        outcome
    }

    /// The database after the last commit that has ended.
    pub(super) fn moment(&self, database: &Database) -> Arc<Snapshot> {
        // No commit begins while this lock is held.
        let running = self.before_commit();
        running
            .clone()
            .unwrap_or_else(|| Arc::new(database.snapshot()))
    }

    /// One value as of that moment. It takes no snapshot.
    pub(super) fn get(&self, keyspace: &Keyspace, key: &[u8]) -> fjall::Result<Option<UserValue>> {
        let running = || self.before_commit().clone();
        if let Some(before) = running() {
            return before.get(keyspace, key);
        }
        let latest = keyspace.get(key);
        // A commit may have begun meanwhile.
        running().map_or(latest, |before| before.get(keyspace, key))
    }
}
