//! An engine that can be held up, made to fail, and counted.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::atomic::{AtomicU8, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, OnceLock};

use bytes::Bytes;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::dynamo::key::{Key, Partition};
use crate::dynamo::node_id::NodeId;
use crate::storage::{
    Disk, Engine, EngineError, EngineMoment, EngineSnapshot, Entry, KeySource, MemoryEngine,
    MomentJob, Mutation, RowShelf, Space, Sync, Visitor,
};

/// Blocks each synced commit: tells of it, and waits to be let on.
type Gate = (UnboundedSender<usize>, Mutex<Receiver<()>>);

#[derive(Default)]
pub(crate) struct FakeEngine {
    pub(crate) inner: Arc<MemoryEngine>,
    pub(crate) synced: AtomicUsize,
    pub(crate) unsynced: AtomicUsize,
    pub(crate) syncs: AtomicUsize,
    /// 0: works; 1: no space for records; 2: broken; 3: the disk fills up in the middle of the next
    /// batch, which is there all the same after the engine was opened anew; 4: no space at all;
    /// 5: the free space is below the reserve.
    pub(crate) failure: AtomicU8,
    gate: OnceLock<Gate>,
    /// If set, the engine has a disk, from which it reads the keys that begin with "cold", and all
    /// scans. They wait while this is locked for writing.
    pub(crate) disk: Option<tokio::sync::RwLock<()>>,
    /// How often an actor has read rows.
    pub(crate) rows_read_by_actors: AtomicUsize,
    /// The same for the read pool.
    pub(crate) rows_read_in_pool: AtomicUsize,
    /// The rows that other threads have read, and how often an actor has read another one.
    pub(crate) fetched: (Mutex<BTreeSet<u64>>, AtomicUsize),
    /// A long write that has read rows waits while this is locked for writing, and tells of it.
    pub(crate) after_rows: (tokio::sync::RwLock<()>, tokio::sync::Notify),
}

/// Notes which rows are read, and by whom.
struct NotingMoment<'a>(&'a FakeEngine, &'a dyn EngineMoment);

impl EngineMoment for NotingMoment<'_> {
    fn record(&self, key: &Key) -> Result<Option<Bytes>, EngineError> {
        self.1.record(key)
    }

    fn rows(&self, place: &RowShelf, numbers: &[u64]) -> Result<Vec<Bytes>, EngineError> {
        let mut fetched = self.0.fetched.0.lock().unwrap();
        if actix::Arbiter::try_current().is_some() {
            let cold = numbers.iter().filter(|row| !fetched.contains(row)).count();
            self.0.fetched.1.fetch_add(cold, Ordering::SeqCst);
        } else {
            fetched.extend(numbers);
        }
        self.1.rows(place, numbers)
    }

    fn cursor(
        &self,
        generation: u64,
        numbers: Range<u64>,
        limit: usize,
    ) -> Result<EngineSnapshot, EngineError> {
        self.1.cursor(generation, numbers, limit)
    }
}

impl Engine for FakeEngine {
    fn get(&self, partition: Partition, key: &Key) -> Result<Option<Bytes>, EngineError> {
        if !self.is_cached(partition, key) {
            self.await_disk();
        }
        self.inner.get(partition, key)
    }

    fn at_one_moment(&self, job: MomentJob<'_>) -> Result<(), EngineError> {
        let rows = self
            .inner
            .at_one_moment(&mut |moment| job(&NotingMoment(self, moment)));
        let (lock, held) = &self.after_rows;
        if actix::Arbiter::try_current().is_some() {
            self.rows_read_by_actors.fetch_add(1, Ordering::SeqCst);
        } else if std::thread::current().name() == Some("disk-read") {
            self.rows_read_in_pool.fetch_add(1, Ordering::SeqCst);
        } else if lock.try_read().is_err() {
            held.notify_one();
            drop(lock.blocking_read());
        }
        rows
    }

    fn is_cached(&self, _: Partition, key: &Key) -> bool {
        self.disk.is_none() || !key.as_bytes().starts_with(b"cold")
    }

    fn disk(&self) -> Option<Disk> {
        let is_full = self.failure.load(Ordering::SeqCst) == 5;
        (is_full || self.disk.is_some()).then_some(Disk {
            space: if is_full { Space::Full } else { Space::Ample },
            free: 1 << 40,
            reserve: 0,
        })
    }

    fn scan(
        &self,
        source: &KeySource,
        prefix: &[u8],
        after: Option<&Key>,
        visit: Visitor<'_>,
    ) -> Result<(), EngineError> {
        self.await_disk();
        self.inner.scan(source, prefix, after, visit)
    }

    fn hint(&self, target: &NodeId, key: &Key) -> Result<Option<Bytes>, EngineError> {
        self.inner.hint(target, key)
    }

    fn hints(
        &self,
        target: &NodeId,
        after: Option<&Key>,
        limit: usize,
    ) -> Result<Vec<Entry>, EngineError> {
        self.inner.hints(target, after, limit)
    }

    fn hint_targets(&self) -> Result<Vec<NodeId>, EngineError> {
        self.inner.hint_targets()
    }

    fn meta(&self, name: &'static str) -> Result<Option<Bytes>, EngineError> {
        self.inner.meta(name)
    }

    fn commit(&self, changes: Vec<Mutation>, sync: Sync) -> Result<(), EngineError> {
        let grows = |c: &&Mutation| matches!(c, Mutation::Put(..) | Mutation::PutHint(..));
        let records = changes.iter().filter(grows);
        let records = records.count();
        if let (Some((entered, go_on)), Sync::Disk) = (self.gate.get(), sync)
            && entered.send(records).is_ok()
        {
            let _let_on_or_dropped = go_on.lock().unwrap().recv();
        }
        match self.failure.load(Ordering::SeqCst) {
            1 if records > 0 => return Err(EngineError::Full),
            2 => return Err(EngineError::Broken("a torn sector".into())),
            3 => {
                self.inner.commit(changes, sync)?;
                return Err(EngineError::Interrupted("in the middle".into()));
            }
            4 => return Err(EngineError::Full),
            _ => {}
        }
        let counter = match sync {
            Sync::Disk => &self.synced,
            Sync::Os => &self.unsynced,
        };
        counter.fetch_add(1, Ordering::SeqCst);
        self.inner.commit(changes, sync)
    }

    fn sync(&self) -> Result<(), EngineError> {
        if self.failure.load(Ordering::SeqCst) == 2 {
            return Err(EngineError::Broken("a torn sector".into()));
        }
        self.syncs.fetch_add(1, Ordering::SeqCst);
        Ok(())
    }

    fn bytes(&self) -> u64 {
        self.inner.bytes()
    }

    fn tend(&self) -> Result<bool, EngineError> {
        let interrupted = self
            .failure
            .compare_exchange(3, 0, Ordering::SeqCst, Ordering::SeqCst);
        Ok(interrupted.is_ok())
    }
}

impl FakeEngine {
    pub(crate) fn with_disk() -> Arc<Self> {
        let disk = Some(tokio::sync::RwLock::default());
        Arc::new(Self {
            disk,
            ..Self::default()
        })
    }

    /// From now on, each synced commit tells its number of records and hints, and waits to be let
    /// on. Dropping the sender lets all of them on.
    pub(crate) fn hold_commits(&self) -> (UnboundedReceiver<usize>, Sender<()>) {
        let ((entered, commits), (let_on, go_on)) = (unbounded_channel(), channel());
        self.gate.set((entered, Mutex::new(go_on))).unwrap();
        (commits, let_on)
    }

    /// Panics on the thread of an actor, if it would have to wait.
    fn await_disk(&self) {
        if let Some(disk) = self.disk.as_ref().filter(|disk| disk.try_read().is_err()) {
            drop(disk.blocking_read());
        }
    }

    /// Commits that waited for the disk, commits that did not, and syncs in between.
    pub(crate) fn counted(&self) -> (usize, usize, usize) {
        let read = |counter: &AtomicUsize| counter.load(Ordering::SeqCst);
        (read(&self.synced), read(&self.unsynced), read(&self.syncs))
    }
}
