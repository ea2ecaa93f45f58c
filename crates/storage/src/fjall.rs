//! The engine on disk: fjall, a log-structured merge tree with one journal.
//!
//! All records share one keyspace, in which the partition is the front of the key: 256 keyspaces
//! would mean 256 memtables. A batch becomes visible only when its journal entry is as durable as
//! the commit requested. Hints have a keyspace of their own, with the target's name in front.

mod blobs;
mod compaction;
mod failure;
mod foreign;
mod journal;
mod layout;
mod merge;
mod named;
mod open_journals;
mod open_snapshots;
mod opened;
mod options;
mod pieces;
mod preallocation;
mod reclaim;
mod row_cache;
mod snapshot;
mod space;
mod torn;
mod visibility;

use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError, RwLock, TryLockError};
use std::thread;

use bytes::Bytes;
use compaction::Compaction;
use failure::from_io;
pub(super) use failure::is_full;
use fjall::{Keyspace, Readable, UserValue};
use open_journals::await_closed;
use opened::{NICE, Opened};
use quorate_core::dynamo::key::{Key, Partition};
use quorate_core::dynamo::node_id::NodeId;
use quorate_core::wire::split::is_head_record;
use quorate_system::limits::{MemoryBudget, lower_thread_priority};
use space::Room;
pub use space::{RewriteAllowance, free_space};

use super::engine::not_a_key;
use super::{
    Disk, DiskUsage, Engine, EngineError, Entry, KeySource, MomentJob, Mutation, Sync, Visitor,
    keys,
};

/// Records in a directory of their own.
pub struct FjallEngine {
    path: PathBuf,
    memory: MemoryBudget,
    /// See [`Disk::reserve`].
    reserve: AtomicU64,
    others_reserve: AtomicU64,
    sizes: space::RecentSizes,
    overdraft: space::Overdraft,
    /// Locked for writing only while the database reopens; `None` until that succeeds.
    opened: RwLock<Option<Opened>>,
    /// Held while the database reopens, and by [`Engine::keep_open`].
    reopening: Mutex<()>,
    /// Whether a write has failed on a full disk, and the workers have not run since.
    has_failed: AtomicBool,
    compaction: Mutex<Compaction>,
    moved_aside: Vec<(PathBuf, PathBuf)>,
}

impl FjallEngine {
    /// Opens or creates the directory, with the default memory.
    pub fn open(path: &Path) -> Result<Self, EngineError> {
        Self::with_memory(path, MemoryBudget::default())
    }

    /// Opens or creates the directory.
    ///
    /// # Errors
    /// [`EngineError::Damaged`] if acknowledged data is lost; [`EngineError::Interrupted`] if there
    /// is no space to create it; [`EngineError::Broken`] if it cannot be read or created.
    pub fn with_memory(path: &Path, memory: MemoryBudget) -> Result<Self, EngineError> {
        let least = space::for_workers(None);
        let is_full = path.exists() && space::free(path).map_err(from_io)?.free < least;
        let moved_aside = foreign::move_aside(path)?;
        Ok(Self {
            path: path.to_owned(),
            memory,
            reserve: AtomicU64::new(space::RESERVE),
            others_reserve: AtomicU64::new(0),
            sizes: space::RecentSizes::default(),
            overdraft: space::Overdraft::default(),
            opened: RwLock::new(Some(open(path, is_full, &memory, None)?)),
            reopening: Mutex::default(),
            has_failed: AtomicBool::new(false),
            compaction: Mutex::default(),
            moved_aside,
        })
    }

    /// The old and the new path of each foreign file that [`Self::open`] has moved out of the way.
    pub fn moved_aside(&self) -> &[(PathBuf, PathBuf)] {
        &self.moved_aside
    }

    /// Checks the space before writing, since only then is a refused batch certainly not applied. A
    /// tombstone looks like any other record here, so the caller keeps the rest of the reserve.
    fn refuse_when_full(&self, opened: &Opened, changes: &[Mutation]) -> Result<(), EngineError> {
        let grown = |c: &Mutation| match c {
            Mutation::Put(_, key, record) | Mutation::PutHint(_, key, record) => {
                Some((key.as_bytes().len() + record.len()) as u64)
            }
            Mutation::Row(.., Some(row)) => Some(row.len() as u64),
            Mutation::Remove(..)
            | Mutation::Row(.., None)
            | Mutation::RemoveHint(..)
            | Mutation::Meta(..) => None,
        };
        let bytes = changes.iter().filter_map(grown).reduce(|a, b| a + b);
        bytes.map_or(Ok(()), |bytes| self.refuse_growth(opened, bytes))
    }

    fn refuse_growth(&self, opened: &Opened, bytes: u64) -> Result<(), EngineError> {
        let free = self.sizes.of(&self.path).map_err(from_io)?.free;
        if free < space::PLENTY {
            // The space needed may have grown since the last check.
            self.reserve
                .fetch_max(opened.space_needed(), Ordering::Relaxed);
        }
        let reserve = self.reserve();
        if !self.overdraft.admits(bytes, Room { free, reserve }) {
            return Err(EngineError::Full);
        }
        Ok(())
    }

    fn reserve(&self) -> u64 {
        self.reserve.load(Ordering::Relaxed) + self.others_reserve.load(Ordering::Relaxed)
    }

    fn room(&self) -> Result<Room, EngineError> {
        let (free, reserve) = (
            space::free(&self.path).map_err(from_io)?.free,
            self.reserve(),
        );
        Ok(Room { free, reserve })
    }

    fn compaction(&self) -> MutexGuard<'_, Compaction> {
        self.compaction
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Uses the database, unless it is reopening.
    fn with<T>(
        &self,
        using: impl FnOnce(&Opened) -> Result<T, EngineError>,
    ) -> Result<T, EngineError> {
        let opened = match self.opened.try_read() {
            Ok(opened) => opened,
            Err(TryLockError::WouldBlock) => return Err(closed()),
            Err(TryLockError::Poisoned(opened)) => opened.into_inner(),
        };
        opened.as_ref().map_or_else(|| Err(closed()), using)
    }

    /// Closes the old database completely first. On closing, it writes its buffered journal,
    /// removes the files of merged tables, and releases its lock.
    fn reopen(&self, no_workers: bool, share: Option<f32>) -> Result<(), EngineError> {
        let _reopening = self.keep_open();
        self.compaction().end();
        let mut opened = self.opened.write().unwrap_or_else(PoisonError::into_inner);
        drop(opened.take());
        await_closed(&self.path)?;
        foreign::move_aside(&self.path)?;
        *opened = Some(open(&self.path, no_workers, &self.memory, share)?);
        Ok(())
    }
}

impl Drop for FjallEngine {
    fn drop(&mut self) {
        self.compaction().end();
    }
}

/// Opens the database on a thread with lower priority. The engine's threads, which write and merge
/// tables, inherit that priority.
fn open(
    path: &Path,
    no_workers: bool,
    memory: &MemoryBudget,
    share: Option<f32>,
) -> Result<Opened, EngineError> {
    let opening = || {
        lower_thread_priority(NICE);
        journal::inspect(path)?;
        Opened::open(path, no_workers, memory, share)
    };
    let opened = thread::scope(|scope| scope.spawn(opening).join());
    opened.unwrap_or_else(|panic| resume_unwind(panic))
}

/// The error while the database is reopening.
fn closed() -> EngineError {
    EngineError::Interrupted("the store is being reopened".into())
}

impl Engine for FjallEngine {
    fn get(&self, partition: Partition, key: &Key) -> Result<Option<Bytes>, EngineError> {
        self.with(|opened| {
            opened.rows.get_or_read(partition, key, || {
                value_of(opened, &opened.records, &keys::of_record(partition, key))
            })
        })
    }

    fn at_one_moment(&self, job: MomentJob<'_>) -> Result<(), EngineError> {
        self.with(|opened| job(&snapshot::OpenedMoment::new(opened)))
    }

    fn is_cached(&self, partition: Partition, key: &Key) -> bool {
        let has = self.with(|opened| Ok(opened.is_in_memory(partition, key)));
        // A closed engine fails at once.
        has.unwrap_or(true)
    }

    fn is_split(&self, partition: Partition, key: &Key) -> bool {
        let cached = self.with(|opened| Ok(opened.rows.is_head(partition, key)));
        let read = || matches!(self.get(partition, key), Ok(Some(it)) if is_head_record(&it));
        cached.is_ok_and(|cached| cached.unwrap_or_else(read))
    }

    fn scan(
        &self,
        source: &KeySource,
        prefix: &[u8],
        after: Option<&Key>,
        visit: Visitor<'_>,
    ) -> Result<(), EngineError> {
        self.with(|opened| {
            let keyspace = match source {
                KeySource::Records(_) => &opened.records,
                KeySource::Hints(..) => &opened.hints,
            };
            let Some((range, front)) = keys::of_source(source, prefix, after) else {
                return Ok(());
            };
            for guard in opened.moment().range(keyspace, range) {
                let (key, record) = blobs::entry_of(guard)?;
                if !visit(key.get(front..).ok_or_else(not_a_key)?, &record) {
                    break;
                }
            }
            Ok(())
        })
    }

    fn hint(&self, target: &NodeId, key: &Key) -> Result<Option<Bytes>, EngineError> {
        self.with(|opened| value_of(opened, &opened.hints, &keys::of_hint(target, key)))
    }

    fn hints(
        &self,
        target: &NodeId,
        after: Option<&Key>,
        limit: usize,
    ) -> Result<Vec<Entry>, EngineError> {
        self.with(|opened| {
            let range = opened
                .moment()
                .range(&opened.hints, keys::hints(target, after));
            let page = range.take(limit).map(|guard| {
                let (key, hint) = guard.into_inner()?;
                let hint = keys::hint(&key, copied(&hint));
                hint.map(|(_, entry)| entry).ok_or_else(not_a_key)
            });
            page.collect()
        })
    }

    fn hint_targets(&self) -> Result<Vec<NodeId>, EngineError> {
        self.with(|opened| {
            let mut found: Vec<NodeId> = Vec::new();
            let moment = opened.moment();
            while let Some(next) = moment
                .range(&opened.hints, keys::hints_behind(found.last()))
                .next()
            {
                let (target, _) = keys::hint(&next.key()?, Bytes::new()).ok_or_else(not_a_key)?;
                found.push(target);
            }
            Ok(found)
        })
    }

    fn meta(&self, name: &'static str) -> Result<Option<Bytes>, EngineError> {
        self.with(|opened| value_of(opened, &opened.meta, name.as_bytes()))
    }

    fn snapshot(&self) -> Result<super::EngineSnapshot, EngineError> {
        self.with(|opened| Ok(snapshot::take(opened)))
    }

    fn commit(&self, changes: Vec<Mutation>, sync: Sync) -> Result<(), EngineError> {
        self.with(|opened| {
            self.refuse_when_full(opened, &changes)?;
            opened.commit(changes, sync)
        })
    }

    fn sync(&self) -> Result<(), EngineError> {
        self.with(Opened::sync)
    }

    fn bytes(&self) -> u64 {
        self.with(|opened| Ok(opened.bytes())).unwrap_or(0)
    }

    fn disk(&self) -> Option<Disk> {
        let sizes = self.sizes.of(&self.path).ok()?;
        let takes = self.with(|opened| Ok(!opened.no_workers && !opened.has_stopped()?));
        Some(space::disk(&sizes, self.reserve(), takes.unwrap_or(false)))
    }

    fn usage(&self) -> Option<DiskUsage> {
        let sizes = self.sizes.of(&self.path).ok()?;
        let used = sizes.total.saturating_sub(sizes.free);
        self.with(|opened| opened.usage(used)).ok()
    }

    fn clear_cache(&self) {
        let opened = self.opened.read().unwrap_or_else(PoisonError::into_inner);
        opened.iter().for_each(|opened| opened.rows.clear());
    }

    fn keep_open(&self) -> Option<MutexGuard<'_, ()>> {
        let reopening = self.reopening.lock();
        Some(reopening.unwrap_or_else(PoisonError::into_inner))
    }

    fn reserve_for_others(&self, bytes: u64) {
        self.others_reserve.store(bytes, Ordering::Relaxed);
    }

    fn want_compaction(&self) {
        let mut compaction = self.compaction();
        if matches!(*compaction, Compaction::Idle) {
            *compaction = Compaction::Wanted;
        }
    }

    fn compact(&self) -> Result<bool, EngineError> {
        let mut compaction = self.compaction();
        if self.with(|_| Ok(())).is_err() {
            // Closing has ended any compaction.
            return Ok(false);
        }
        self.with(|opened| {
            let room = self.room()?;
            if !opened.no_workers {
                opened.rotate_journal()?;
                reclaim::old_journals(opened, room)?;
                compaction::flush_early(opened, room)?;
                *compaction = std::mem::take(&mut *compaction).advance(opened, room)?;
                reclaim::merged_tables(opened, room)?;
            }
            Ok(!matches!(*compaction, Compaction::Idle))
        })
    }

    fn tend(&self) -> Result<bool, EngineError> {
        let is_merging = matches!(*self.compaction(), Compaction::Merging(..));
        let current = self.opened.read().unwrap_or_else(PoisonError::into_inner);
        let stopped = match &*current {
            None => true,
            Some(opened) => {
                self.reserve.store(opened.space_needed(), Ordering::Relaxed);
                opened.has_stopped()?
            }
        };
        let no_workers = current.as_ref().is_some_and(|opened| opened.no_workers);
        let room = self.room()?;
        let share = current.as_ref().and_then(|opened| {
            let better = (!is_merging).then(|| opened.share_to_compact(room));
            better
                .flatten()
                .or_else(|| opened.lower_share(room.free, is_merging))
        });
        drop(current);
        let has_failed = stopped || self.has_failed.load(Ordering::Relaxed);
        let is_full = room.free < space::for_workers(has_failed.then_some(room.reserve));
        self.has_failed
            .store(has_failed && is_full, Ordering::Relaxed);
        if stopped {
            if let Some(journal) = preallocation::newest(&self.path).map_err(from_io)? {
                torn::rewrite(&journal).map_err(from_io)?;
            }
        } else if share.is_none() && (!no_workers || is_full) {
            return Ok(false);
        }
        self.reopen(is_full, share)?;
        Ok(true)
    }
}

/// One value, as of the last commit that has ended.
fn value_of(
    opened: &Opened,
    keyspace: &Keyspace,
    key: &[u8],
) -> Result<Option<Bytes>, EngineError> {
    let value = opened.visibility.get(keyspace, key)?;
    Ok(value.map(|value| copied(&value)))
}

/// A value as [`Bytes`]. A small one is copied, since it would keep its whole block in memory.
fn copied(record: &UserValue) -> Bytes {
    if record.len() < options::LARGE_RECORD as usize {
        Bytes::copy_from_slice(record)
    } else {
        Bytes::from_owner(record.clone())
    }
}

#[cfg(test)]
mod tests;
