//! Small records that were read lately.
//!
//! Each key has one slot. A reader holds the slot's lock while it reads the tree, and a commit updates the
//! slot after it has changed the tree. So no old record is left when the commit returns.

use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use crate::dynamo::key::{Key, Partition};
use crate::storage::Mutation;

const SLOTS: u16 = 1 << 15;
/// Of a key and its record. The cache takes about [`SLOTS`] times that at most: 24 MiB.
const LARGEST: usize = 768;

type CachedRow = Option<(Partition, Key, Bytes)>;

pub(super) struct RowCache(Box<[Mutex<CachedRow>]>);

impl Default for RowCache {
    fn default() -> Self {
        Self((0..SLOTS).map(|_| Mutex::default()).collect())
    }
}

impl RowCache {
    pub(super) fn get_or_read<E>(
        &self,
        partition: Partition,
        key: &Key,
        read: impl FnOnce() -> Result<Option<Bytes>, E>,
    ) -> Result<Option<Bytes>, E> {
        let mut slot = self.slot(key);
        if let Some((p, k, record)) = &*slot
            && (*p, k) == (partition, key)
        {
            return Ok(Some(record.clone()));
        }
        let found = read()?;
        if let Some(record) = &found
            && fits(key, record)
        {
            *slot = Some((partition, key.detached(), record.clone()));
        }
        Ok(found)
    }

    /// Follows a committed change. A record that is not cached stays out, so an import evicts nothing.
    pub(super) fn update(&self, change: Mutation) {
        let (partition, key, record) = match change {
            Mutation::Put(partition, key, record) => (partition, key, Some(record)),
            Mutation::Remove(partition, key) => (partition, key, None),
            Mutation::PutHint(..) | Mutation::RemoveHint(..) | Mutation::Meta(..) => return,
        };
        let mut slot = self.slot(&key);
        if let Some((_, key, _)) = slot.take_if(|(p, k, _)| *p == partition && *k == key) {
            let record = record.filter(|record| fits(&key, record));
            *slot = record.map(|record| (partition, key, record));
        }
    }

    pub(super) fn clear(&self) {
        for slot in &self.0 {
            *slot.lock().unwrap_or_else(PoisonError::into_inner) = None;
        }
    }

    #[expect(
        clippy::indexing_slicing,
        reason = "the index is taken modulo the length"
    )]
    fn slot(&self, key: &Key) -> MutexGuard<'_, CachedRow> {
        let at = usize::try_from(key.hash().as_u64() % u64::from(SLOTS)).unwrap_or(0);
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
    fn keys_that_share_a_slot_keep_their_own_records() {
        let (cache, partition) = (RowCache::default(), Partition::new(0).unwrap());
        let read = |key: &Key, stored| cache.get_or_read(partition, key, || stored);
        for n in 0..=SLOTS {
            let key = Key::new(n.to_string().into()).unwrap();
            let record = Ok(Some(key.as_bytes().clone()));
            assert_eq!(read(&key, record.clone()), record);
            assert_eq!(read(&key, Err("not cached")), record);
        }
        cache.clear();
        let last = Key::new(SLOTS.to_string().into()).unwrap();
        assert_eq!(read(&last, Err("damaged")), Err("damaged"));
    }
}
