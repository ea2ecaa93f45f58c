//! The log and the rows of a shard's replica on the simulated disk.

use std::fs;
use std::iter::once_with;
use std::mem::take;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use quorate::storage::{
    EngineError, LogChange, RowChange, RowCursor, ShardDisk, ShardLog, ShardRows, Visitor,
};

use super::{DiskChange, DiskPart, DiskState, SimulatedDisk};
use crate::scheduler::scheduler;

pub enum ShardCommit {
    /// Each change of a write is a commit, so that a loss of power leaves some first ones.
    Log(LogChange),
    Cut(u64),
    Rows(Vec<(Bytes, Option<Bytes>)>),
}

/// What fails its checksum.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum ShardDamage {
    Log,
    /// The rows whose names begin with this byte.
    Rows(u8),
}

/// One run's log or rows. They are rebuilt in memory from the disk's commits.
struct SimulatedFiles<T> {
    held: T,
    disk: SimulatedDisk,
}

fn damaged() -> EngineError {
    EngineError::Damaged("a wrong checksum".into())
}

impl DiskState {
    pub fn has_shard(&self) -> bool {
        self.commits.iter().any(|it| it.part == DiskPart::ShardLog)
    }
}

impl SimulatedDisk {
    /// Like the real files, it syncs what a killed process has left. The real `folder` shows whether the node has set its
    /// damaged files aside.
    pub fn open_shard(&self, folder: &Path) -> Result<ShardDisk, EngineError> {
        if fs::remove_dir(folder.join("damaged")).is_ok() {
            let mut state = self.state();
            state.commits.retain(|it| it.part == DiskPart::Records);
            state.shard_damage = None;
        }
        if self.state().shard_damage == Some(ShardDamage::Log) {
            return Err(damaged());
        }
        let ShardDisk { mut log, rows } = ShardDisk::in_memory();
        for commit in &mut self.state().commits {
            let DiskChange::Shard(change) = &commit.change else {
                continue;
            };
            match change {
                ShardCommit::Log(change) => log.write(std::slice::from_ref(change)).unwrap(),
                ShardCommit::Cut(index) => log.cut(*index).unwrap(),
                ShardCommit::Rows(changed) => {
                    let changed = changed.iter().map(|it| (&it.0[..], it.1.as_deref()));
                    rows.commit(&Vec::from_iter(changed)).unwrap();
                }
            }
            commit.is_synced = true;
        }
        Ok(ShardDisk {
            log: Box::new(self.files(log)),
            rows: Arc::new(self.files(rows)),
        })
    }

    fn files<T>(&self, held: T) -> SimulatedFiles<T> {
        let disk = self.clone();
        SimulatedFiles { held, disk }
    }

    /// Other threads run during the sync, and may kill the node.
    fn store(&self, part: DiskPart, commits: impl IntoIterator<Item = ShardCommit>) {
        for commit in commits {
            self.state().push(part, DiskChange::Shard(commit));
        }
        self.sync(part);
    }
}

impl ShardLog for SimulatedFiles<Box<dyn ShardLog>> {
    fn indexes(&self) -> Range<u64> {
        self.held.indexes()
    }

    fn note(&self) -> Option<Bytes> {
        self.held.note()
    }

    /// A disk without a free byte takes no change. The real log goes on until its prepared segments are used up.
    fn write(&mut self, changes: &[LogChange]) -> Result<(), EngineError> {
        if changes.is_empty() {
            return Ok(());
        }
        if self.disk.state().left == Some(0) {
            return Err(EngineError::Full);
        }
        if take(&mut self.disk.state().fails_log_sync) {
            return Err(EngineError::Broken("a sync has failed".into()));
        }
        self.held.write(changes)?;
        let commits = changes.iter().cloned().map(ShardCommit::Log);
        self.disk.store(DiskPart::ShardLog, commits);
        Ok(())
    }

    fn read(&mut self, indexes: Range<u64>, bytes: usize) -> Result<Vec<Bytes>, EngineError> {
        self.disk.work(10);
        self.held.read(indexes, bytes)
    }

    fn bytes(&self) -> u64 {
        let indexes = self.held.indexes();
        (indexes.end - indexes.start) * self.disk.state().entry_bytes
    }

    /// Half of the cuts keep a few more entries, as the real log keeps whole segments.
    fn cut(&mut self, index: u64) -> Result<(), EngineError> {
        let index = index.saturating_sub(fastrand::u64(0..8).saturating_sub(3));
        self.disk
            .store(DiskPart::ShardLog, [ShardCommit::Cut(index)]);
        self.held.cut(index)
    }
}

impl<T> SimulatedFiles<T> {
    fn await_read(&self) {
        let time = self.disk.state().shard_read_time;
        scheduler().sleep(time);
    }

    fn check(&self, name: &[u8]) -> Result<(), EngineError> {
        let damage = self.disk.state().shard_damage;
        let is_damaged = damage.is_some() && damage == name.first().copied().map(ShardDamage::Rows);
        if is_damaged { Err(damaged()) } else { Ok(()) }
    }
}

impl ShardRows for SimulatedFiles<Arc<dyn ShardRows>> {
    fn get(&self, name: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.await_read();
        self.check(name)?;
        self.held.get(name)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visitor<'_>) -> Result<(), EngineError> {
        self.await_read();
        self.check(from)?;
        self.held.scan(from, to, visit)
    }

    /// Like the real one, it also fails at a damaged block that has no live row.
    fn cursor(&self) -> Result<RowCursor, EngineError> {
        self.await_read();
        let (files, disk) = (self.disk.files(()), self.disk.clone());
        let end = once_with(move || disk.state().shard_damage.map(|_| Err(damaged())));
        let checked = self
            .held
            .cursor()?
            .map(move |row| row.and_then(|row| files.check(&row.0).map(|()| row)));
        Ok(Box::new(checked.chain(end.flatten())))
    }

    /// Other threads see the rows only after the sync, and may see them before the caller goes on.
    fn commit(&self, rows: &[RowChange<'_>]) -> Result<(), EngineError> {
        if self.disk.state().left == Some(0) && rows.iter().any(|(_, value)| value.is_some()) {
            // The real disk may also fill while it writes.
            let is_begun = fastrand::bool();
            let interruption = is_begun.then(|| EngineError::Interrupted("no space".into()));
            return Err(interruption.unwrap_or(EngineError::Full));
        }
        let copy = Bytes::copy_from_slice;
        let copies = rows.iter().map(|it| (copy(it.0), it.1.map(copy)));
        self.disk
            .store(DiskPart::ShardRows, [ShardCommit::Rows(copies.collect())]);
        self.held.commit(rows)?;
        scheduler().give_way();
        Ok(())
    }
}
