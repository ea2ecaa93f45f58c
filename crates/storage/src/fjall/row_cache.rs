//! A cache of small, recently read records.
//!
//! Each key belongs to one set of a few rows. A commit updates the set after it has changed the tree. A reader
//! holds no lock while it reads the tree, and adds its row only if the set has not changed meanwhile. So no old
//! record is left when the commit returns, and no commit waits for a reader's disk.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_core::dynamo::key::{Key, KeyHash, Partition};
use quorate_core::wire::split::is_head_record;
use quorate_system::clock::monotonic;

use crate::Mutation;

/// Rows in a set. With one row a set, a quarter of 10 000 keys would evict each other.
const WAYS: usize = 4;
/// The size limit of a key and its record together.
const LARGEST: usize = 768;
/// The memory of a largest row, with its place in the table.
const ROW_BYTES: u64 = 1024;

/// For this long after its use, a larger record is expected in the engine's or the system's cache.
const STILL_IN_MEMORY: Duration = Duration::from_secs(2);

enum Cached {
    /// `None` if the key has no record.
    Record(Option<Bytes>),
    /// The last use of a record that is too large for a row, and whether it is a head.
    Large(Instant, bool),
}

struct CachedRow {
    /// Compared first, since the key's bytes lie elsewhere in memory.
    hash: KeyHash,
    partition: Partition,
    key: Key,
    record: Cached,
}

#[derive(Default)]
struct RowSet {
    /// Rises with each change and each read of the tree.
    version: u64,
    /// The newest row first.
    rows: [Option<CachedRow>; WAYS],
}

pub(super) struct RowCache(Box<[Mutex<RowSet>]>);

impl Cached {
    fn of(key: &Key, record: Option<Bytes>) -> Self {
        match record {
            Some(record) if key.as_bytes().len() + record.len() > LARGEST => {
                Self::Large(monotonic(), is_head_record(&record))
            }
            record => Self::Record(record),
        }
    }
}

impl RowSet {
    fn find(&mut self, partition: Partition, key: &Key) -> Option<&mut Cached> {
        let (mut rows, wanted) = (self.rows.iter_mut().flatten(), (key.hash(), partition, key));
        let row = rows.find(|row| (row.hash, row.partition, &row.key) == wanted)?;
        Some(&mut row.record)
    }

    /// Returns the version before.
    fn advance(&mut self) -> u64 {
        self.version += 1;
        self.version - 1
    }

    /// Older rows move back, into the first gap or out of the set. A missing key takes a gap or the
    /// last place, so that an import evicts little.
    fn insert(&mut self, row: CachedRow) {
        let is_missing = matches!(row.record, Cached::Record(None));
        let gap = self.rows.iter().position(Option::is_none);
        let first = if is_missing {
            gap.unwrap_or(WAYS - 1)
        } else {
            0
        };
        let mut moved = Some(row);
        for place in self.rows.iter_mut().skip(first) {
            moved = moved.and_then(|row| place.replace(row));
        }
    }
}

impl RowCache {
    /// A cache that takes at most this much memory.
    pub(super) fn new(bytes: u64) -> Self {
        let sets = (bytes / ROW_BYTES / WAYS as u64).max(1);
        Self((0..sets).map(|_| Mutex::default()).collect())
    }

    /// Whether a read of the key needs no disk.
    pub(super) fn has(&self, partition: Partition, key: &Key) -> bool {
        match self.set(key.hash()).find(partition, key) {
            Some(Cached::Record(_)) => true,
            Some(Cached::Large(used, _)) => used.elapsed() < STILL_IN_MEMORY,
            None => false,
        }
    }

    /// Whether the key's record is the head of a large one, if that is known.
    pub(super) fn is_head(&self, partition: Partition, key: &Key) -> Option<bool> {
        Some(match self.set(key.hash()).find(partition, key)? {
            Cached::Record(record) => record.as_deref().is_some_and(is_head_record),
            Cached::Large(_, is_head) => *is_head,
        })
    }

    pub(super) fn get_or_read<E>(
        &self,
        partition: Partition,
        key: &Key,
        read: impl FnOnce() -> Result<Option<Bytes>, E>,
    ) -> Result<Option<Bytes>, E> {
        let mut set = self.set(key.hash());
        if let Some(Cached::Record(record)) = set.find(partition, key) {
            return Ok(record.clone());
        }
        let version = set.version;
        drop(set);
        let found = read()?;
        let mut set = self.set(key.hash());
        // Also stops slower readers, which may hold an older record than this one.
        let is_current = set.advance() == version;
        match set.find(partition, key) {
            Some(Cached::Record(record)) => return Ok(record.clone()),
            Some(Cached::Large(used, _)) => *used = monotonic(),
            None if is_current => set.insert(CachedRow {
                hash: key.hash(),
                partition,
                key: key.detached(),
                record: Cached::of(key, found.clone()),
            }),
            None => {}
        }
        Ok(found)
    }

    /// Applies a committed change. An uncached record is not added.
    pub(super) fn update(&self, change: Mutation) {
        let (partition, key, record) = match change {
            Mutation::Put(partition, key, record) => (partition, key, Some(record)),
            Mutation::Remove(partition, key) => (partition, key, None),
            Mutation::Row(..)
            | Mutation::PutHint(..)
            | Mutation::RemoveHint(..)
            | Mutation::Meta(..) => return,
        };
        let mut set = self.set(key.hash());
        set.advance();
        if let Some(cached) = set.find(partition, &key) {
            *cached = Cached::of(&key, record);
        }
    }

    pub(super) fn clear(&self) {
        for set in &self.0 {
            let mut set = set.lock().unwrap_or_else(PoisonError::into_inner);
            set.advance();
            set.rows = Default::default();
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

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

    use super::*;
    use crate::{Engine, FjallEngine, Sync};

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
    fn a_record_without_a_row_is_cached_until_its_memtable_is_flushed() {
        let dir = tempfile::tempdir().unwrap();
        let engine = FjallEngine::open(dir.path()).unwrap();
        let (key, partition) = (Key::new("k".into()).unwrap(), Partition::new(0).unwrap());
        assert!(!engine.is_cached(partition, &key));
        let put = Mutation::Put(partition, key.clone(), "record".into());
        engine.commit(vec![put], Sync::Os).unwrap();
        assert!(engine.is_cached(partition, &key));
        let records = engine.with(|opened| Ok(opened.records.clone())).unwrap();
        records.rotate_memtable_and_wait().unwrap();
        assert!(!engine.is_cached(partition, &key));
        engine.get(partition, &key).unwrap();
        assert!(engine.is_cached(partition, &key));
    }

    /// The commit would deadlock if the reader held the set's lock.
    #[test]
    fn a_commit_passes_a_slow_reader_whose_old_record_is_not_kept() {
        let (cache, partition) = (RowCache::new(1 << 20), Partition::new(0).unwrap());
        let key = Key::new("k".into()).unwrap();
        let [old, new] = ["old", "new"].map(|record| Ok::<_, ()>(Some(Bytes::from(record))));
        let overtaken = || {
            cache.update(Mutation::Put(partition, key.clone(), "new".into()));
            old.clone()
        };
        assert_eq!(cache.get_or_read(partition, &key, overtaken), old);
        assert!(!cache.has(partition, &key));
        assert_eq!(cache.get_or_read(partition, &key, || new.clone()), new);
        assert!(cache.has(partition, &key));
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
