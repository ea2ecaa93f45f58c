//! A cache of small, recently read records.
//!
//! Each key belongs to one set of a few rows. A reader holds the set's lock while it reads the tree, and a
//! commit updates the set after it has changed the tree. So no old record is left when the commit returns.

use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use crate::dynamo::key::{Key, KeyHash, Partition};
use crate::storage::Mutation;

/// Rows in a set. With one row a set, a quarter of 10 000 keys would evict each other.
const WAYS: usize = 4;
/// The size limit of a key and its record together.
const LARGEST: usize = 768;
/// The memory of a largest row, with its place in the table.
const ROW_BYTES: u64 = 1024;

struct CachedRow {
    /// Compared first, since the key's bytes lie elsewhere in memory.
    hash: KeyHash,
    partition: Partition,
    key: Key,
    record: Bytes,
}

/// The newest row first.
type RowSet = [Option<CachedRow>; WAYS];

pub(super) struct RowCache(Box<[Mutex<RowSet>]>);

impl CachedRow {
    fn is(&self, hash: KeyHash, partition: Partition, key: &Key) -> bool {
        (self.hash, self.partition, &self.key) == (hash, partition, key)
    }
}

impl RowCache {
    /// A cache that takes at most this much memory.
    pub(super) fn new(bytes: u64) -> Self {
        let sets = (bytes / ROW_BYTES / WAYS as u64).max(1);
        Self((0..sets).map(|_| Mutex::default()).collect())
    }

    pub(super) fn get_or_read<E>(
        &self,
        partition: Partition,
        key: &Key,
        read: impl FnOnce() -> Result<Option<Bytes>, E>,
    ) -> Result<Option<Bytes>, E> {
        let hash = key.hash();
        let mut set = self.set(hash);
        if let Some(row) = set.iter().flatten().find(|r| r.is(hash, partition, key)) {
            return Ok(Some(row.record.clone()));
        }
        let found = read()?;
        if let Some(record) = found.clone().filter(|record| fits(key, record)) {
            let mut moved = Some(CachedRow {
                hash,
                partition,
                key: key.detached(),
                record,
            });
            // Older rows move back, into the first gap or out of the set.
            for place in set.iter_mut() {
                moved = moved.and_then(|row| place.replace(row));
            }
        }
        Ok(found)
    }

    /// Applies a committed change. An uncached record is not added, so an import evicts nothing.
    pub(super) fn update(&self, change: Mutation) {
        let (partition, key, record) = match change {
            Mutation::Put(partition, key, record) => (partition, key, Some(record)),
            Mutation::Remove(partition, key) => (partition, key, None),
            Mutation::PutHint(..) | Mutation::RemoveHint(..) | Mutation::Meta(..) => return,
        };
        let (hash, mut record) = (key.hash(), record.filter(|record| fits(&key, record)));
        for place in self.set(hash).iter_mut() {
            if let Some(row) = place.take_if(|row| row.is(hash, partition, &key)) {
                *place = record.take().map(|record| CachedRow { record, ..row });
                return;
            }
        }
    }

    pub(super) fn clear(&self) {
        for set in &self.0 {
            *set.lock().unwrap_or_else(PoisonError::into_inner) = RowSet::default();
        }
    }

    #[expect(
        clippy::indexing_slicing,
        reason = "the index is taken modulo the length"
    )]
    fn set(&self, hash: KeyHash) -> MutexGuard<'_, RowSet> {
        let at = usize::try_from(hash.as_u64() % self.0.len() as u64).unwrap_or(0);
        self.0[at].lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn fits(key: &Key, record: &[u8]) -> bool {
    key.as_bytes().len() + record.len() <= LARGEST
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

    use super::*;
    use crate::storage::{Engine, FjallEngine, Sync};

    #[test]
    fn a_read_after_a_commit_sees_it_while_another_thread_fills_the_cache() {
        let dir = tempfile::tempdir().unwrap();
        let engine = FjallEngine::open(&dir.path().join("records")).unwrap();
        let key = Key::new("k".into()).unwrap();
        let (partition, is_over) = (key.hash().partition(), AtomicBool::new(false));
        let is_stale = |n: &usize| {
            // Small, small, too large, small, removed.
            let length = [9, 9, LARGEST, 9].get(n % 5);
            let record = length.map(|length| Bytes::from(format!("{n:length$}")));
            let change = match record.clone() {
                Some(record) => Mutation::Put(partition, key.clone(), record),
                None => Mutation::Remove(partition, key.clone()),
            };
            let read = engine
                .commit(vec![change], Sync::Os)
                .and_then(|()| engine.get(partition, &key));
            read.ok() != Some(record)
        };
        let stale = std::thread::scope(|scope| {
            scope.spawn(|| {
                while !is_over.load(SeqCst) {
                    engine.get(partition, &key).unwrap();
                }
            });
            let stale = (0..5000).find(is_stale);
            is_over.store(true, SeqCst);
            stale
        });
        assert_eq!(stale, None);
    }

    #[test]
    fn keys_that_fill_a_third_of_the_cache_rarely_evict_each_other() {
        let (cache, partition) = (RowCache::new(32 << 20), Partition::new(0).unwrap());
        let keys = || (0..10_000).map(|n: u32| Key::new(n.to_string().into()).unwrap());
        for key in keys() {
            let stored = || Ok::<_, ()>(Some(Bytes::new()));
            cache.get_or_read(partition, &key, stored).unwrap();
        }
        let is_missed = |key: &Key| cache.get_or_read(partition, key, || Err(())).is_err();
        assert!(keys().filter(is_missed).count() < 200);
    }

    #[test]
    fn keys_that_share_a_set_keep_their_own_records() {
        let (cache, partition) = (RowCache::new(32 << 20), Partition::new(0).unwrap());
        let read = |key: &Key, stored| cache.get_or_read(partition, key, || stored);
        let rows = cache.0.len() * WAYS;
        for n in 0..=rows {
            let key = Key::new(n.to_string().into()).unwrap();
            let record = Ok(Some(key.as_bytes().clone()));
            assert_eq!(read(&key, record.clone()), record);
            assert_eq!(read(&key, Err("not cached")), record);
        }
        cache.clear();
        let last = Key::new(rows.to_string().into()).unwrap();
        assert_eq!(read(&last, Err("damaged")), Err("damaged"));
    }
}
