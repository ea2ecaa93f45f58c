//! Copies a real data directory, as `quorate restore` has made it, onto a simulated disk.

use std::path::Path;

use quorate::storage::{DataDirectory, Engine, FjallEngine, ShardDisk, load_backup};

use super::shard::ShardCommit;
use super::{DiskChange, DiskPart, SimulatedDisk};

impl SimulatedDisk {
    /// The calling thread must admit real peers. The disk is empty if there is no such directory.
    pub fn copy_of(directory: &Path) -> Self {
        let disk = Self::default();
        if !directory.exists() {
            return disk;
        }
        let records = FjallEngine::open(&directory.join("records")).unwrap();
        let items = records.snapshot().unwrap().map(Result::unwrap);
        load_backup(&*disk.open().engine, items.collect()).unwrap();
        let shard = DataDirectory::shard(directory);
        if shard.exists() {
            let files = ShardDisk::open(&shard, 16 << 20).unwrap();
            let rows = files.rows.cursor().unwrap().map(Result::unwrap);
            let rows = ShardCommit::Rows(rows.map(|(name, row)| (name, Some(row))).collect());
            (disk.state()).push(DiskPart::ShardRows, DiskChange::Shard(rows));
        }
        disk
    }

    /// Takes the synced content of another disk, in place of its own.
    pub fn replace_by(&self, other: &Self) {
        let mut state = self.state();
        state.commits = std::mem::take(&mut other.state().commits);
        state.shard_damage = None;
        state.fails_log_sync = false;
        state.restore(usize::MAX, false);
    }
}
