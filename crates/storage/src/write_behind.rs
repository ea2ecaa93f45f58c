//! Lets a writer continue while the disk syncs.
//!
//! Accepted changes wait in memory, and all waiting changes become the next synced batch. Reads through this engine see
//! the changes before they are synced, so only the writer may use it. Clients read the underlying engine.
//!
//! After a batch has failed, no later batch is written. Reads still see the lost changes until the writer has learned
//! of the failure, so that the writer never derives two different changes from the same state.

#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::ops::Range;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use foldhash::fast::FixedState;
use quorate_core::dynamo::key::{Key, Partition};
use quorate_core::dynamo::node_id::NodeId;
use quorate_core::wire::split::is_head_record;
use quorate_system::clock::monotonic;

use super::{
    Disk, DiskUsage, Engine, EngineError, EngineMoment, EngineSnapshot, Entry, KeySource,
    MomentJob, Mutation, RowShelf, Sync, Visitor,
};

/// What a change replaces.
#[derive(PartialEq, Eq, Hash)]
enum ChangeSlot {
    Record(Partition, Key),
    Row(RowShelf, u64),
    Hint(NodeId, Key),
    Meta(&'static str),
}

/// The last change of each slot in one batch.
type Changes = HashMap<ChangeSlot, Mutation, FixedState>;

/// An engine that accepts changes at once, and syncs them later in batches. Batches are numbered from 1.
pub struct WriteBehind {
    engine: Arc<dyn Engine>,
    queue: Mutex<BatchQueue>,
    has_work: Condvar,
    /// Held while a batch is written.
    writing: Mutex<()>,
    on_progress: OnceLock<Box<dyn Fn() + Send + std::marker::Sync>>,
}

#[derive(Default)]
struct BatchQueue {
    /// The last batch that is on the disk.
    durable: u64,
    /// The batch after `durable`, once that batch takes no more changes.
    sealed: Option<Arc<Changes>>,
    open: Changes,
    /// The size of all that was accepted into the open batch.
    open_bytes: usize,
    sync_times: Vec<Duration>,
    failure: Option<EngineError>,
    /// The disk's space as measured before the sealed batch. A query to the engine would wait for the running sync.
    disk: Option<Disk>,
    is_closed: bool,
}

/// What has happened since the writer last asked.
#[derive(Debug)]
pub struct SyncProgress {
    /// All batches up to this one are on the disk.
    pub durable: u64,
    /// How long each newly written batch took.
    pub times: Vec<Duration>,
    /// The error that has lost all batches after `durable`. The first lost batch may nevertheless be on the disk.
    pub failure: Option<EngineError>,
}

impl ChangeSlot {
    fn of(change: &Mutation) -> Self {
        match change {
            Mutation::Put(partition, key, _) | Mutation::Remove(partition, key) => {
                Self::Record(*partition, key.clone())
            }
            Mutation::Row(place, number, _) => Self::Row(place.clone(), *number),
            Mutation::PutHint(target, key, _) | Mutation::RemoveHint(target, key) => {
                Self::Hint(target.clone(), key.clone())
            }
            Mutation::Meta(name, _) => Self::Meta(name),
        }
    }
}

fn value_of(change: &Mutation) -> Option<&Bytes> {
    match change {
        Mutation::Put(.., value) | Mutation::PutHint(.., value) | Mutation::Meta(_, value) => {
            Some(value)
        }
        Mutation::Row(.., row) => row.as_ref(),
        Mutation::Remove(..) | Mutation::RemoveHint(..) => None,
    }
}

impl BatchQueue {
    fn last(&self) -> u64 {
        self.durable + u64::from(self.sealed.is_some()) + u64::from(!self.open.is_empty())
    }

    fn is_idle(&self) -> bool {
        self.last() == self.durable
    }
}

impl WriteBehind {
    /// Nothing is written until some thread calls [`Self::run`] or [`Self::flush`].
    pub fn new(engine: Arc<dyn Engine>) -> Self {
        Self {
            engine,
            queue: Mutex::default(),
            has_work: Condvar::new(),
            writing: Mutex::default(),
            on_progress: OnceLock::new(),
        }
    }

    /// Registers `tell` to be called after each batch has succeeded or failed. Only the first
    /// registration takes effect.
    pub fn on_progress(&self, tell: impl Fn() + Send + std::marker::Sync + 'static) {
        self.on_progress.get_or_init(|| Box::new(tell));
    }

    /// Adds changes to the next batch, which has the number [`Self::last_batch`].
    pub fn accept(&self, changes: Vec<Mutation>) {
        let mut queue = self.queue();
        for change in changes {
            queue.open_bytes += value_of(&change).map_or(0, Bytes::len);
            queue.open.insert(ChangeSlot::of(&change), change);
        }
        drop(queue);
        self.has_work.notify_one();
    }

    /// The number of the batch with the latest changes.
    pub fn last_batch(&self) -> u64 {
        self.queue().last()
    }

    /// The batch that a record, or its hint for a node, still waits for.
    pub fn batch_of(&self, key: &Key, hint_for: Option<&NodeId>) -> Option<u64> {
        let slot = || match hint_for {
            None => ChangeSlot::Record(key.hash().partition(), key.clone()),
            Some(target) => ChangeSlot::Hint(target.clone(), key.clone()),
        };
        self.unsynced(slot).map(|(batch, _)| batch)
    }

    /// Whether the next batch has this many changes or bytes.
    pub fn exceeds(&self, changes: usize, bytes: usize) -> bool {
        let queue = self.queue();
        queue.open.len() >= changes || queue.open_bytes >= bytes
    }

    /// Returns the progress since the last call. A failure is reported only once. The lost changes are then forgotten,
    /// and the writing of new changes resumes.
    pub fn progress(&self) -> SyncProgress {
        let mut queue = self.queue();
        let (durable, failure) = (queue.durable, queue.failure.take());
        if failure.is_some() {
            (queue.sealed, queue.open, queue.open_bytes) = (None, Changes::default(), 0);
        }
        SyncProgress {
            durable,
            times: std::mem::take(&mut queue.sync_times),
            failure,
        }
    }

    /// Writes one batch after the other until [`Self::close`].
    pub fn run(&self) {
        let has_none =
            |it: &mut BatchQueue| !it.is_closed && (it.is_idle() || it.failure.is_some());
        loop {
            let queue = self.has_work.wait_while(self.queue(), has_none);
            if queue.unwrap_or_else(PoisonError::into_inner).is_closed {
                return;
            }
            self.write_next(u64::MAX);
        }
    }

    pub fn close(&self) {
        self.queue().is_closed = true;
        self.has_work.notify_one();
    }

    /// Closes the next batch to be written, so that later changes go into the batch after it. Returns whether there is
    /// a batch to write.
    pub fn seal(&self) -> bool {
        let mut queue = self.queue();
        if queue.sealed.is_none() && !queue.open.is_empty() {
            queue.sealed = Some(std::mem::take(&mut queue.open).into());
            queue.open_bytes = 0;
        }
        queue.sealed.is_some()
    }

    /// Writes and syncs the next batch, unless its number is above `last`. Returns whether it did.
    pub fn write_next(&self, last: u64) -> bool {
        let _writing = self.writing.lock().unwrap_or_else(PoisonError::into_inner);
        self.seal();
        let queue = self.queue();
        let is_due = queue.durable < last && queue.failure.is_none();
        let Some(changes) = queue.sealed.clone().filter(|_| is_due) else {
            return false;
        };
        drop(queue);
        let began = monotonic();
        let outcome = (self.engine).commit(changes.values().cloned().collect(), Sync::Disk);
        let (took, disk) = (began.elapsed(), self.engine.disk());
        let mut queue = self.queue();
        queue.failure = outcome.err();
        if queue.failure.is_none() {
            (queue.sealed, queue.disk) = (None, disk);
            queue.durable += 1;
            queue.sync_times.push(took);
        }
        drop(queue);
        self.on_progress.get().inspect(|tell| tell());
        true
    }

    /// Returns when all that was accepted so far is on the disk.
    ///
    /// # Errors
    /// [`EngineError::Interrupted`] after a failure, whose cause [`Self::progress`] tells.
    pub fn flush(&self) -> Result<(), EngineError> {
        let last = self.last_batch();
        while self.queue().durable < last && self.write_next(last) {}
        if self.queue().durable < last {
            return Err(EngineError::Interrupted("an earlier batch failed".into()));
        }
        Ok(())
    }

    /// The batch and the value of a slot's last change, unless that is on the disk.
    fn unsynced(&self, slot: impl FnOnce() -> ChangeSlot) -> Option<(u64, Option<Bytes>)> {
        let queue = self.queue();
        let slot = (!queue.is_idle()).then(slot)?;
        let sealed = || Some((queue.durable + 1, queue.sealed.as_ref()?.get(&slot)?));
        let open = queue.open.get(&slot).map(|change| (queue.last(), change));
        let (batch, change) = open.or_else(sealed)?;
        Some((batch, value_of(change).cloned()))
    }

    fn unsynced_record(&self, partition: Partition, key: &Key) -> Option<(u64, Option<Bytes>)> {
        self.unsynced(|| ChangeSlot::Record(partition, key.clone()))
    }

    fn queue(&self) -> MutexGuard<'_, BatchQueue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl EngineMoment for WriteBehind {
    fn record(&self, key: &Key) -> Result<Option<Bytes>, EngineError> {
        self.get(key.hash().partition(), key)
    }

    /// The engine is read last, so that it has every change that was no longer waiting.
    fn rows(&self, place: &RowShelf, numbers: &[u64]) -> Result<Vec<Bytes>, EngineError> {
        let changed = |number| self.unsynced(|| ChangeSlot::Row(place.clone(), number));
        let numbers: Vec<_> = numbers.iter().map(|n| (*n, changed(*n))).collect();
        let mut rows = Vec::with_capacity(numbers.len());
        self.engine.at_one_moment(&mut |moment| {
            for run in numbers.chunk_by(|(_, one), (_, next)| one.is_none() && next.is_none()) {
                if let [(_, Some((_, row)))] = run {
                    rows.extend(row.clone());
                } else {
                    let stored: Vec<u64> = run.iter().map(|(number, _)| *number).collect();
                    rows.extend(moment.rows(place, &stored)?);
                }
            }
            Ok(())
        })?;
        Ok(rows)
    }

    fn cursor(
        &self,
        generation: u64,
        numbers: Range<u64>,
        limit: usize,
    ) -> Result<EngineSnapshot, EngineError> {
        self.flush()?;
        let mut cursor: EngineSnapshot = Box::new(std::iter::empty());
        self.engine.at_one_moment(&mut |moment| {
            moment
                .cursor(generation, numbers.clone(), limit)
                .map(|opened| cursor = opened)
        })?;
        Ok(cursor)
    }
}

/// Reads of single keys see the accepted changes. Other operations, such as scans, first wait until the accepted
/// changes are on the disk.
impl Engine for WriteBehind {
    fn get(&self, partition: Partition, key: &Key) -> Result<Option<Bytes>, EngineError> {
        match self.unsynced_record(partition, key) {
            Some((_, record)) => Ok(record),
            None => self.engine.get(partition, key),
        }
    }

    /// This is no snapshot. The writer needs none, since nothing else changes the records.
    fn at_one_moment(&self, job: MomentJob<'_>) -> Result<(), EngineError> {
        job(self)
    }

    fn is_cached(&self, partition: Partition, key: &Key) -> bool {
        self.engine.is_cached(partition, key) || self.unsynced_record(partition, key).is_some()
    }

    fn is_split(&self, partition: Partition, key: &Key) -> bool {
        match self.unsynced_record(partition, key) {
            Some((_, record)) => record.as_deref().is_some_and(is_head_record),
            None => self.engine.is_split(partition, key),
        }
    }

    fn hint(&self, target: &NodeId, key: &Key) -> Result<Option<Bytes>, EngineError> {
        match self.unsynced(|| ChangeSlot::Hint(target.clone(), key.clone())) {
            Some((_, hint)) => Ok(hint),
            None => self.engine.hint(target, key),
        }
    }

    fn scan(
        &self,
        source: &KeySource,
        prefix: &[u8],
        after: Option<&Key>,
        visit: Visitor<'_>,
    ) -> Result<(), EngineError> {
        self.flush()?;
        self.engine.scan(source, prefix, after, visit)
    }

    fn hints(
        &self,
        target: &NodeId,
        after: Option<&Key>,
        limit: usize,
    ) -> Result<Vec<Entry>, EngineError> {
        self.flush()?;
        self.engine.hints(target, after, limit)
    }

    fn hint_targets(&self) -> Result<Vec<NodeId>, EngineError> {
        self.flush()?;
        self.engine.hint_targets()
    }

    fn meta(&self, name: &'static str) -> Result<Option<Bytes>, EngineError> {
        self.flush()?;
        self.engine.meta(name)
    }

    fn commit(&self, changes: Vec<Mutation>, sync: Sync) -> Result<(), EngineError> {
        self.flush()?;
        self.engine.commit(changes, sync)
    }

    fn sync(&self) -> Result<(), EngineError> {
        self.flush()?;
        self.engine.sync()
    }

    fn compact(&self) -> Result<bool, EngineError> {
        self.flush()?;
        self.engine.compact()
    }

    fn tend(&self) -> Result<bool, EngineError> {
        self.flush()?;
        self.engine.tend()
    }

    fn disk(&self) -> Option<Disk> {
        let mut queue = self.queue();
        if queue.is_idle() {
            queue.disk = self.engine.disk();
        }
        queue.disk
    }

    fn bytes(&self) -> u64 {
        self.engine.bytes()
    }

    fn usage(&self) -> Option<DiskUsage> {
        self.engine.usage()
    }

    fn clear_cache(&self) {
        self.engine.clear_cache();
    }

    fn keep_open(&self) -> Option<MutexGuard<'_, ()>> {
        self.engine.keep_open()
    }

    fn reserve_for_others(&self, bytes: u64) {
        self.engine.reserve_for_others(bytes);
    }

    fn want_compaction(&self) {
        self.engine.want_compaction();
    }
}
