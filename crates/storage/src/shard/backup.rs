//! The rows of a shard as items of a backup.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use quorate_core::wire::backup::{BLOCK_BYTES, StoredItem};

use super::{RowCursor, ShardDisk, ShardRows};
use crate::EngineError;

/// A restore commits about so many bytes at once.
const COMMIT_BYTES: usize = 4 << 20;
const RESTORE_MEMORY: u64 = 64 << 20;

/// No item has more content than fills a block.
pub fn shard_items(rows: RowCursor) -> impl Iterator<Item = Result<StoredItem, EngineError>> {
    rows.flat_map(|row| match row {
        Ok((name, content)) => {
            let starts = (0..content.len().max(1)).step_by(BLOCK_BYTES);
            let parts = starts.map(|at| content.slice(at..content.len().min(at + BLOCK_BYTES)));
            Vec::from_iter(parts.map(|part| Ok(StoredItem::ShardRow(name.clone(), part))))
        }
        Err(why) => vec![Err(why)],
    })
}

/// Writes such items to a new replica, whose log stays empty. It creates no files unless there are any.
pub struct ShardLoader {
    path: PathBuf,
    disk: Option<ShardDisk>,
    rows: Vec<(Bytes, Vec<u8>)>,
    bytes: usize,
}

impl ShardLoader {
    pub fn new(path: PathBuf) -> Self {
        Self {
            path,
            disk: None,
            rows: Vec::new(),
            bytes: 0,
        }
    }

    /// Returns the items of other kinds.
    pub fn take(&mut self, items: Vec<StoredItem>) -> Result<Vec<StoredItem>, EngineError> {
        let mut others = Vec::new();
        for item in items {
            let size = item.size();
            let StoredItem::ShardRow(name, part) = item else {
                others.push(item);
                continue;
            };
            if let Some((_, content)) = self.rows.last_mut().filter(|last| last.0 == name) {
                content.extend_from_slice(&part);
            } else {
                if self.bytes >= COMMIT_BYTES {
                    self.commit()?;
                }
                self.rows.push((name, part.into()));
            }
            self.bytes += size;
        }
        Ok(others)
    }

    /// Returns the synced rows, if it has taken any.
    pub fn finish(mut self) -> Result<Option<Arc<dyn ShardRows>>, EngineError> {
        self.commit()?;
        Ok(self.disk.map(|disk| disk.rows))
    }

    /// Syncs the rows that it has taken. No further part of them may follow.
    fn commit(&mut self) -> Result<(), EngineError> {
        if self.rows.is_empty() {
            return Ok(());
        }
        let disk = match &mut self.disk {
            Some(disk) => disk,
            none => none.insert(ShardDisk::open(&self.path, RESTORE_MEMORY)?),
        };
        let rows = self.rows.iter().map(|it| (&it.0[..], Some(&it.1[..])));
        disk.rows.commit(&Vec::from_iter(rows))?;
        self.rows.clear();
        self.bytes = 0;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_of_any_size_return_whole_from_small_items() {
        let sizes = [0, 1, BLOCK_BYTES, COMMIT_BYTES + 1, 0, 2 * BLOCK_BYTES];
        let row = |(name, size): (u8, usize)| {
            let content = (0..=250).cycle().skip(name.into()).take(size);
            (Bytes::from(vec![name]), Bytes::from_iter(content))
        };
        let rows = Vec::from_iter((b'a'..).zip(sizes).map(row));
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("shard");
        let mut loader = ShardLoader::new(path.clone());
        let note = vec![StoredItem::Note("ring".to_owned(), Bytes::new())];
        assert_eq!(loader.take(note.clone()).unwrap(), note);
        loader.commit().unwrap();
        assert!(!path.exists());
        for item in shard_items(Box::new(rows.clone().into_iter().map(Ok))) {
            let item = item.unwrap();
            assert!(item.size() < BLOCK_BYTES + 100);
            assert!(loader.take(vec![item]).unwrap().is_empty());
        }
        loader.commit().unwrap();
        drop(loader);
        let disk = ShardDisk::open(&path, RESTORE_MEMORY).unwrap();
        let restored = disk.rows.cursor().unwrap().map(Result::unwrap);
        assert!(restored.eq(rows) && disk.log.note().is_none());
    }
}
