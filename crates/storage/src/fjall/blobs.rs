//! Blob files, which hold the large records, and the collection of their garbage.
//!
//! A merge of tables marks the blobs of replaced records as stale. A later merge removes the files
//! that are wholly stale. It also rewrites files that are half stale, but only if it includes every
//! table that refers to them. In a large store only a merge of all tables does.
//!
//! A merge rewrites a share of those files, oldest first. The share is fixed while the database is open.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use fjall::{AbstractTree, Guard, Keyspace, KvPair, UserValue};
use lsm_tree::blob_tree::FragmentationMap;

use super::failure::is_full;
use super::foreign::{BLOBS, entries};
use crate::EngineError;

/// The shares of the stale files with which the database opens, each with its divisor.
const SHARES: [(f32, u64); 4] = [(1.0, 1), (0.25, 4), (0.0625, 16), (0.015_625, 64)];

/// The sizes of the records' files, in bytes.
#[derive(Debug, Clone, Copy)]
pub(super) struct FileSizes {
    pub(super) tables: u64,
    pub(super) blobs: u64,
    /// The part of the blobs that is known to be garbage.
    pub(super) stale: u64,
}

/// The live bytes of each blob file that is at least half stale, oldest first.
#[derive(Debug)]
pub(super) struct StaleFiles(Vec<u64>);

impl FileSizes {
    pub(super) fn of(records: &Keyspace) -> Self {
        let version = records.tree.current_version();
        Self {
            tables: version.iter_tables().map(|t| t.metadata.file_size).sum(),
            blobs: version.blob_files.on_disk_size(),
            stale: version.gc_stats().stale_bytes(),
        }
    }

    /// Whether a merge of all tables is worth its cost. `before` bytes were stale when the last one
    /// began. The garbage must have changed since, in proportion to the tables that are rewritten.
    pub(super) fn is_collection_due(self, before: u64) -> bool {
        let is_much = self.stale > (self.tables + self.live()) / 4;
        is_much && self.stale.abs_diff(before) > self.tables / 2
    }

    /// The most bytes of blobs that a merge writes, whatever its share.
    pub(super) fn most_rewritten(self) -> u64 {
        self.stale.min(self.live())
    }

    fn live(self) -> u64 {
        self.blobs.saturating_sub(self.stale)
    }
}

impl StaleFiles {
    /// Reads a part of every table. The engine judges files by their uncompressed bytes, which it does
    /// not show, so its choice can differ if only some of the records are compressible.
    pub(super) fn of(records: &Keyspace) -> fjall::Result<Self> {
        let version = records.tree.current_version();
        let mut live = BTreeMap::new();
        for table in version.iter_tables() {
            for file in table.list_blob_file_references()?.unwrap_or_default() {
                *live.entry(file.blob_file_id).or_default() += file.on_disk_bytes;
            }
        }
        live.retain(|id, live| {
            // The engine shows stale bytes only as the sum of a map.
            let mut alone = FragmentationMap::default();
            alone.extend(version.gc_stats().get(id).map(|garbage| (*id, *garbage)));
            alone.stale_bytes() >= *live
        });
        Ok(Self(live.into_values().collect()))
    }

    /// The bytes of blobs that a merge writes with this share.
    pub(super) fn rewritten(&self, share: f32) -> u64 {
        self.0.iter().take(self.chosen(share)).sum()
    }

    /// The share that rewrites as many files as fit in `room`, if `share` chooses none or too many.
    #[expect(clippy::cast_precision_loss, reason = "files are far fewer than 2^24")]
    pub(super) fn better_share(&self, share: f32, room: u64) -> Option<f32> {
        let left = self.0.iter().scan(room, |left, live| {
            *left = left.checked_sub(*live)?;
            Some(())
        });
        let fitting = left.count();
        let is_useless = !(1..=fitting).contains(&self.chosen(share));
        // The half keeps the product from being rounded down to one file less.
        let better = (fitting as f32 + 0.5) / self.0.len() as f32;
        (fitting > 0 && is_useless).then_some(better.min(1.0))
    }

    /// How many files the engine rewrites. It rounds down, so a low share of few files is none.
    #[expect(
        clippy::cast_precision_loss,
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "the engine calculates in this way"
    )]
    fn chosen(&self, share: f32) -> usize {
        (self.0.len() as f32 * share) as usize
    }
}

/// The entry that a scan has reached. A damaged blob gives an empty record, so that the scan goes on,
/// and its caller learns which key to repair.
pub(super) fn entry_of(guard: Guard) -> Result<KvPair, EngineError> {
    let reached = Cell::new(None);
    let entry = guard.into_inner_if(|key| {
        reached.set(Some(key.clone()));
        true
    });
    match (entry.map_err(EngineError::from), reached.take()) {
        (Ok((key, record)), _) => Ok((key, record.unwrap_or_else(UserValue::empty))),
        (Err(EngineError::Damaged(_)), Some(key)) => Ok((key, UserValue::empty())),
        (Err(other), _) => Err(other),
    }
}

/// The largest share of the stale files for whose rewriting there is space, however many get stale.
pub(super) fn share_for(blobs: u64, free: u64) -> f32 {
    let [.., lowest] = SHARES;
    let fitting = SHARES.into_iter().find(|(_, d)| blobs / 2 / d <= free);
    fitting.unwrap_or(lowest).0
}

/// The same for a closed database.
pub(super) fn share_to_rewrite(folder: &Path, free: u64) -> io::Result<f32> {
    let mut bytes = 0;
    for blobs in folders(folder)? {
        for file in entries(&blobs)? {
            bytes += file.metadata()?.len();
        }
    }
    Ok(share_for(bytes, free))
}

/// Gives each keyspace a folder of blob files. The engine reports missing files as damage only if
/// their folder exists. Otherwise it opens, and panics at the first read of one.
pub(super) fn create_folders(folder: &Path) -> io::Result<()> {
    for blobs in folders(folder)? {
        match std::fs::create_dir_all(blobs) {
            Err(why) if is_full(&why) => {}
            created => created?,
        }
    }
    Ok(())
}

fn folders(folder: &Path) -> io::Result<impl Iterator<Item = PathBuf>> {
    let keyspaces = entries(&folder.join("keyspaces"))?.into_iter();
    Ok(keyspaces.map(|keyspace| keyspace.join(BLOBS)))
}

#[cfg(test)]
mod tests;
