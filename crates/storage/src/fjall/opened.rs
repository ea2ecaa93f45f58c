//! The engine's database while it is open.
//!
//! A worker thread of the engine exits when the disk is full. The database then refuses all writes,
//! but still serves reads. So on a full disk the database is opened without workers. It then writes
//! only to the journal, whose blocks are preallocated.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::sleep;
use std::time::Duration;

use bytes::Bytes;
use fjall::{
    AbstractTree, Database, Error, Keyspace, OwnedWriteBatch, PersistMode, SeqNo, Snapshot,
};
use quorate_core::dynamo::key::{Key, Partition};
use quorate_system::limits::MemoryBudget;
#[cfg(target_os = "linux")]
use quorate_system::writeback::Writeback;

use super::blobs::{self, FileSizes, StaleFiles};
use super::failure::{from_io, listen};
use super::open_snapshots::OpenSnapshots;
use super::options::{HINTS_MEMTABLE, META_MEMTABLE, RECORDS, Tuning, pinned};
use super::preallocation::{self, CHUNK, Preallocator, SPARE};
use super::row_cache::RowCache;
use super::space::Room;
use super::visibility::CommitVisibility;
use super::{journal, merge, space};
use crate::engine::RowShelf;
use crate::{DiskUsage, EngineError, Mutation, Sync, keys};

/// The minimum uncompressed size of a table's block.
const BLOCK: u64 = 4096;
/// The size with which the engine creates a journal.
pub(super) const JOURNAL: u64 = 64 * 1024 * 1024;
/// The number of tables that a merge out of a deeper level reads: one table, and the tables that it
/// overlaps in the next level.
const DEEP_MERGE_TABLES: u64 = 12;
/// The first worker only flushes. It puts requests for merges back into the queue without a pause, and so
/// spins while no other worker is free. The third one is free while the second one merges.
const WORKERS: usize = 3;
/// The priority of the threads that write and merge tables. Clients wait for them only when they fall far
/// behind, so it is lower, but not by much.
pub(super) const NICE: i32 = 5;
/// An upper estimate of the journal's overhead per change.
pub(super) const ITEM_BYTES: usize = 96;

/// The engine blocks commits at this many unflushed memtables; forever if its workers have ended.
const MEMTABLES_HALT: usize = 4;
/// Its corresponding limit of unmerged tables.
const RUNS_HALT: usize = 30;
/// The margin between our check and the engine's: a batch can fill one memtable while the previous
/// one is being sealed.
const HALT_MARGIN: usize = 2;
/// The polling interval.
pub(super) const PAUSE: Duration = Duration::from_millis(5);

/// The open database and its keyspaces.
pub(super) struct Opened {
    /// First, so that they are dropped before the database.
    pub(super) snapshots: OpenSnapshots,
    folder: PathBuf,
    pub(super) database: Database,
    pub(super) records: Keyspace,
    pub(super) hints: Keyspace,
    pub(super) meta: Keyspace,
    pub(super) rows: RowCache,
    pub(super) visibility: CommitVisibility,
    pub(super) tuning: Tuning,
    ahead: Preallocator,
    /// `None` if the system refuses to watch the folders. Writes of clients then wait longer during merges.
    #[cfg(target_os = "linux")]
    _writeback: Option<Writeback>,
    /// The stale bytes in blob files when the last merge of all tables began.
    pub(super) stale_before: AtomicU64,
    /// Whether it was opened without worker threads, because the disk was full.
    pub(super) no_workers: bool,
    /// Whether a write has failed on a full disk.
    pub(super) failed: AtomicBool,
}

impl Opened {
    /// Without a `share` of the stale blob files to rewrite, it chooses one that is sure to fit.
    pub(super) fn open(
        folder: &Path,
        no_workers: bool,
        memory: &MemoryBudget,
        share: Option<f32>,
    ) -> Result<Self, EngineError> {
        listen();
        blobs::create_folders(folder).map_err(from_io)?;
        let free = space::free(folder).map_or(u64::MAX, |sizes| sizes.free);
        let safe = blobs::share_to_rewrite(folder, free).map_err(from_io)?;
        let tuning = Tuning::new(memory, share.unwrap_or(safe));
        // On a full disk nothing is flushed or merged, and the options wait for the next opening.
        if !no_workers {
            tuning.update_existing(folder).map_err(Error::from)?;
        }
        let database = Database::builder(folder)
            .cache_size(memory.cached_bytes())
            // Above this size, memtables are flushed early so that old journals can be removed.
            .max_journaling_size(tuning.memtable + 2 * JOURNAL)
            .worker_threads_unchecked(if no_workers { 0 } else { WORKERS })
            .max_cached_files(Some(quorate_system::limits::open_tables()))
            .with_compaction_filter_factories(Arc::new(merge::filter_of))
            .open()?;
        let records = database.keyspace(RECORDS, || tuning.records())?;
        let hints = database.keyspace("hints", || pinned(HINTS_MEMTABLE))?;
        let meta = database.keyspace("meta", || pinned(META_MEMTABLE))?;
        let ahead = Preallocator::new(folder);
        // Immediately, since the truncated part of the journal may be the only free space. If this
        // fails, a commit still checks its own space.
        drop(ahead.prepare_start());
        Ok(Self {
            snapshots: OpenSnapshots::default(),
            folder: folder.to_owned(),
            #[cfg(target_os = "linux")]
            _writeback: Writeback::start(
                super::foreign::DATA_FOLDERS.map(|name| records.path().join(name)),
            )
            .ok(),
            database,
            records,
            hints,
            meta,
            rows: RowCache::new(memory.row_cache),
            visibility: CommitVisibility::default(),
            tuning,
            ahead,
            stale_before: AtomicU64::new(0),
            no_workers,
            failed: AtomicBool::new(false),
        })
    }

    /// Opens a database without workers, so that nothing is flushed or merged unasked.
    #[cfg(test)]
    pub(super) fn for_test(folder: &Path) -> Self {
        Self::open(folder, true, &MemoryBudget::default(), None).unwrap()
    }

    /// See [`CommitVisibility::moment`].
    pub(super) fn moment(&self) -> Arc<Snapshot> {
        self.visibility.moment(&self.database)
    }

    /// Whether a read of the key needs no disk. The memtable holds many more records than the rows do.
    pub(super) fn is_in_memory(&self, partition: Partition, key: &Key) -> bool {
        self.rows.has(partition, key) || {
            let memtable = self.records.tree.active_memtable();
            let newest = memtable.get(&keys::of_record(partition, key), SeqNo::MAX);
            newest.is_some()
        }
    }

    /// Whether a full disk has made the database refuse all writes.
    pub(super) fn has_stopped(&self) -> Result<bool, EngineError> {
        if self.failed.load(Ordering::Relaxed) {
            return Ok(true);
        }
        // Nothing is buffered, so this only checks for an earlier failure.
        let asked = self.database.persist(PersistMode::Buffer);
        match asked.map_err(EngineError::from) {
            Ok(()) => Ok(false),
            Err(EngineError::Interrupted(_)) => Ok(true),
            Err(other) => Err(other),
        }
    }

    /// The free space needed to flush the memtables and merge them with the existing tables.
    pub(super) fn space_needed(&self) -> u64 {
        // The next merge may compress less well than the last one.
        let version = self.records.tree.current_version();
        let plain = version
            .iter_tables()
            .map(|table| table.metadata.data_block_count * BLOCK);
        let records = FileSizes::of(&self.records).tables.max(plain.sum());
        let unwritten = self.database.write_buffer_size();
        // After a fast load, level 0 and the level below it exceed their target sizes. One merge then reads both levels
        // completely, while another worker merges a deeper level or the hints.
        #[expect(clippy::redundant_closure_for_method_calls, reason = "a private type")]
        let mut levels = version.iter_levels().map(|level| level.size());
        let level_0 = levels.next().unwrap_or(0);
        let mut middle = levels.take(version.level_count() - 2);
        let backlog = unwritten + level_0 + middle.find(|size| *size > 0).unwrap_or(0);
        let usual = self.tuning.largest_merge;
        let largest = usual.max(backlog + DEEP_MERGE_TABLES * self.tuning.table);
        space::needed(unwritten, records, largest) + self.hints.disk_space().min(usual)
    }

    /// The most bytes that a merge of all tables writes.
    pub(super) fn full_merge_bytes(&self) -> u64 {
        let sizes = FileSizes::of(&self.records);
        sizes.tables + self.rewritten(sizes) + self.database.write_buffer_size()
    }

    /// The bytes of blobs that such a merge writes. The merge itself reports a table that cannot be read.
    fn rewritten(&self, sizes: FileSizes) -> u64 {
        let files = StaleFiles::of(&self.records);
        files.map_or(sizes.most_rewritten(), |files| {
            files.rewritten(self.tuning.rewritten)
        })
    }

    /// Whether a merge of all tables would return enough space of blob files. On a full disk any is enough.
    pub(super) fn is_collection_due(&self, room: Room) -> bool {
        let sizes = FileSizes::of(&self.records);
        let before = self.stale_before.load(Ordering::Relaxed);
        sizes.is_collection_due(before) || room.is_full() && ![0, before].contains(&sizes.stale)
    }

    /// Another share, if a compaction needs one. On a full disk that may be none of the files, so that
    /// a merge fits and removes those that are wholly stale.
    pub(super) fn share_to_compact(&self, room: Room) -> Option<f32> {
        self.better_share(room.free, room.kept()).or_else(|| {
            let plain = FileSizes::of(&self.records).tables + self.database.write_buffer_size();
            let is_blocked = || plain <= room.spare() && self.full_merge_bytes() > room.spare();
            (room.is_full() && self.tuning.rewritten > 0.0 && is_blocked()).then_some(0.0)
        })
    }

    /// A lower share of the stale blob files, if the next merge may rewrite more than fits.
    pub(super) fn lower_share(&self, mut free: u64, is_merging: bool) -> Option<f32> {
        let sizes = FileSizes::of(&self.records);
        // The merge writes tables too, so their size is subtracted from the free space. A merge that is already running
        // has taken that space.
        if !is_merging && self.database.active_compactions() == 0 {
            let tables = sizes.tables + self.database.write_buffer_size();
            free = free.saturating_sub(tables.min(self.tuning.largest_merge));
        }
        let safe = blobs::share_for(sizes.blobs, free);
        let is_tight = safe < self.tuning.rewritten && sizes.most_rewritten() > free;
        (is_tight && self.rewritten(sizes) > free).then_some(safe)
    }

    /// The share with which a merge of all tables can collect much garbage, if the present one cannot.
    pub(super) fn better_share(&self, free: u64, reserve: u64) -> Option<f32> {
        let (sizes, share) = (FileSizes::of(&self.records), self.tuning.rewritten);
        let free = free.saturating_sub(sizes.tables + self.database.write_buffer_size());
        // At most half, or the merge's own files would make `lower_share` interrupt it.
        let room = free.saturating_sub(reserve).min(free / 2);
        let all_fit = share >= 1.0 && sizes.most_rewritten() <= room;
        if all_fit || !sizes.is_collection_due(0) {
            return None;
        }
        StaleFiles::of(&self.records)
            .ok()?
            .better_share(share, room)
    }

    /// Starts a new journal if this one has outgrown its size, since a sync of a growing file is
    /// slower. The engine does so only when it flushes a memtable, and the smallest one will do.
    pub(super) fn rotate_journal(&self) -> Result<(), EngineError> {
        let journal = preallocation::newest(&self.folder).map_err(from_io)?;
        let length = journal.and_then(|path| path.metadata().ok());
        if length.is_some_and(|file| file.len() > JOURNAL) && self.meta.sealed_memtable_count() == 0
        {
            self.rotate(&self.meta)?;
        }
        Ok(())
    }

    /// Seals a keyspace's memtable, which the workers then flush.
    pub(super) fn rotate(&self, keyspace: &Keyspace) -> Result<(), EngineError> {
        let rotated = keyspace.rotate_memtable();
        rotated.map(drop).map_err(|why| self.failure(why))
    }

    /// Lets the engine drop old values and merged tables. It does so only after a later write, when it
    /// begins a new memtable.
    pub(super) fn release(&self) -> Result<(), EngineError> {
        self.commit(vec![Mutation::Meta("compacted", "".into())], Sync::Disk)?;
        self.rotate(&self.meta)
    }

    /// Deletes the tables that the workers have merged, unless a snapshot may keep them.
    pub(super) fn release_merged(&self) -> Result<(), EngineError> {
        let has_old = |keyspace: &Keyspace| keyspace.tree.version_free_list_len() > 0;
        if (has_old(&self.records) || has_old(&self.hints))
            && self.meta.sealed_memtable_count() == 0
            && self.database.supervisor.snapshot_tracker.open_snapshots() == 0
        {
            self.release()?;
        }
        Ok(())
    }

    pub(super) fn bytes(&self) -> u64 {
        let tables = self.records.disk_space() + self.hints.disk_space() + self.meta.disk_space();
        tables + self.database.write_buffer_size()
    }

    /// What takes the `used` bytes of the disk.
    pub(super) fn usage(&self, used: u64) -> Result<DiskUsage, EngineError> {
        let journals = journal::all(&self.folder).map_err(from_io)?;
        let files = journals.iter().flat_map(|path| path.metadata());
        // A journal is sparse, and `blocks` has this unit everywhere.
        let journal = files.map(|file| 512 * file.blocks()).sum();
        let (sizes, hints) = (FileSizes::of(&self.records), self.hints.disk_space());
        let all = sizes.tables + sizes.blobs;
        Ok(DiskUsage {
            records: all.saturating_sub(sizes.stale),
            garbage: sizes.stale,
            hints,
            journal,
            other: used.saturating_sub(all + hints + journal),
        })
    }

    pub(super) fn commit(&self, changes: Vec<Mutation>, sync: Sync) -> Result<(), EngineError> {
        self.await_workers(&changes)?;
        self.prepare_journal(&changes)?;
        let mut batch = self.database.batch().durability(Some(match sync {
            Sync::Disk => PersistMode::SyncData,
            Sync::Os => PersistMode::Buffer,
        }));
        for change in &changes {
            match change {
                Mutation::Put(p, key, record) => {
                    batch.insert(&self.records, keys::of_record(*p, key), &**record);
                }
                Mutation::Remove(p, key) => batch.remove(&self.records, keys::of_record(*p, key)),
                Mutation::Row(place, number, row) => {
                    let key = keys::of_row(place, *number);
                    match row {
                        Some(row) => batch.insert(&self.records, key, &**row),
                        None => batch.remove(&self.records, key),
                    }
                }
                Mutation::PutHint(target, key, record) => {
                    batch.insert(&self.hints, keys::of_hint(target, key), &**record);
                }
                Mutation::RemoveHint(target, key) => {
                    batch.remove(&self.hints, keys::of_hint(target, key));
                }
                Mutation::Meta(name, value) => batch.insert(&self.meta, *name, &**value),
            }
        }
        let update_cache = |committed: &fjall::Result<()>| match committed {
            Ok(()) => changes.into_iter().for_each(|it| self.rows.update(it)),
            Err(_) => self.rows.clear(),
        };
        self.apply(batch, update_cache)
    }

    /// Commits a batch. `update_cache` runs at the moment in which its changes appear.
    pub(super) fn apply(
        &self,
        batch: OwnedWriteBatch,
        update_cache: impl FnOnce(&fjall::Result<()>),
    ) -> Result<(), EngineError> {
        let commit = || batch.commit();
        let committed = (self.visibility).hide_during(&self.database, commit, update_cache);
        committed.map_err(|error| {
            // The engine checks for poisoning before it writes anything.
            let is_refused = matches!(error, Error::Poisoned);
            let failure = self.failure(error);
            if is_refused && matches!(failure, EngineError::Interrupted(_)) {
                return EngineError::Full;
            }
            // Part of the batch is left behind, which may yet be completed.
            failure
        })
    }

    pub(super) fn sync(&self) -> Result<(), EngineError> {
        let synced = self.database.persist(PersistMode::SyncData);
        synced.map_err(|error| self.failure(error))
    }

    /// Classifies a failed write. Every cause except a full disk is fatal.
    pub(super) fn failure(&self, error: Error) -> EngineError {
        let failure = EngineError::from(error);
        if let EngineError::Damaged(why) = failure {
            return EngineError::Broken(why);
        }
        let is_full = matches!(failure, EngineError::Interrupted(_));
        self.failed.fetch_or(is_full, Ordering::Relaxed);
        failure
    }

    /// Waits until the engine can take the changes without blocking.
    fn await_workers(&self, changes: &[Mutation]) -> Result<(), EngineError> {
        let touches = |is: fn(&Mutation) -> bool| changes.iter().any(is);
        let written = [
            (
                &self.records,
                touches(|c| {
                    matches!(
                        c,
                        Mutation::Put(..) | Mutation::Remove(..) | Mutation::Row(..)
                    )
                }),
            ),
            (
                &self.hints,
                touches(|c| matches!(c, Mutation::PutHint(..) | Mutation::RemoveHint(..))),
            ),
            (&self.meta, touches(|c| matches!(c, Mutation::Meta(..)))),
        ];
        self.await_keyspaces(&written)
    }

    /// Waits until the keyspaces that are marked as written can take a batch.
    pub(super) fn await_keyspaces(&self, written: &[(&Keyspace, bool)]) -> Result<(), EngineError> {
        // The engine leaves this to its workers. While all are busy, the memtable would keep growing.
        let overfull = self.tuning.memtable + self.tuning.memtable / 8;
        if !self.no_workers && self.records.tree.active_memtable().size() > overfull {
            self.rotate(&self.records)?;
        }
        // Without workers nothing is added.
        let added = if self.no_workers { 0 } else { HALT_MARGIN };
        for (keyspace, _) in written.iter().filter(|(_, is_written)| *is_written) {
            while keyspace.tree.sealed_memtable_count() + added >= MEMTABLES_HALT
                || keyspace.tree.l0_run_count() + added >= RUNS_HALT
            {
                if self.no_workers || self.has_stopped()? {
                    return Err(EngineError::Full);
                }
                self.merge_if_stalled(keyspace)?;
                sleep(PAUSE);
            }
        }
        Ok(())
    }

    /// The workers start three merges after each flush, and may spend all of them on deeper levels. While
    /// commits wait for level 0, no further flush would wake them, or delete the merged tables.
    fn merge_if_stalled(&self, keyspace: &Keyspace) -> Result<(), EngineError> {
        if keyspace.tree.l0_run_count() + HALT_MARGIN < RUNS_HALT {
            return Ok(());
        }
        if *keyspace != self.meta {
            self.release_merged()?;
        }
        if self.database.active_compactions() > 0 {
            return Ok(());
        }
        let strategy = keyspace.config.compaction_strategy.clone();
        let merged = keyspace.tree.compact(strategy, self.watermark());
        merged.map_err(|why| self.failure(why.into()))
    }

    /// No snapshot reads a version that was replaced before this.
    pub(super) fn watermark(&self) -> SeqNo {
        let snapshots = &self.database.supervisor.snapshot_tracker;
        snapshots.get_seqno_safe_to_gc()
    }

    /// Reserves journal space for the changes. The last of it is only for metadata.
    fn prepare_journal(&self, changes: &[Mutation]) -> Result<(), EngineError> {
        let bytes = journal_bytes(changes);
        let is_meta = changes.iter().all(|c| matches!(c, Mutation::Meta(..)));
        self.reserve_journal(bytes, if is_meta { 0 } else { SPARE })
    }

    /// Reserves journal space for a batch of this size, if `spare` bytes are left after it.
    pub(super) fn reserve_journal(&self, bytes: u64, spare: u64) -> Result<(), EngineError> {
        let is_ready = self.ahead.prepare(bytes) >= bytes + spare;
        if !is_ready && space::free(&self.folder).map_err(from_io)?.free < bytes + CHUNK as u64 {
            return Err(EngineError::Full);
        }
        self.ahead.take(bytes);
        Ok(())
    }
}

/// The approximate size of a batch in the journal.
fn journal_bytes(changes: &[Mutation]) -> u64 {
    let one = |change: &Mutation| {
        ITEM_BYTES
            + match change {
                Mutation::Put(_, key, record) | Mutation::PutHint(_, key, record) => {
                    key.as_bytes().len() + record.len()
                }
                Mutation::Remove(_, key) | Mutation::RemoveHint(_, key) => key.as_bytes().len(),
                Mutation::Row(RowShelf::Key(key), _, row) => {
                    key.as_bytes().len() + row.as_ref().map_or(0, Bytes::len)
                }
                Mutation::Row(RowShelf::Generation(_), _, row) => {
                    row.as_ref().map_or(0, Bytes::len)
                }
                Mutation::Meta(name, value) => name.len() + value.len(),
            }
    };
    changes.iter().map(one).sum::<usize>() as u64
}

#[cfg(test)]
mod tests;
