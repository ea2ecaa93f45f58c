//! Rows under names of any bytes, for a database that holds them in place of records.

use std::ops::Bound::Unbounded;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::sleep;

use bytes::Bytes;
use fjall::{AbstractTree, PersistMode, Readable};
use lsm_tree::{InternalValue, ValueType};

use super::opened::{ITEM_BYTES, Opened, PAUSE};
use super::preallocation::SPARE;
use super::snapshot::OpenedMoment;
use super::{FjallEngine, space, value_of};
use crate::{Disk, Engine, EngineError, RowChange, RowCursor, Visitor};

/// The byte before each name. The engine takes no empty key, and compactions remove some that begin with 0 or 255.
const FRONT: [u8; 1] = [1];

/// A commit of so many sorted rows becomes a table at once, and so does one that would fill half a memtable.
const TABLE_ROWS: usize = 1 << 14;

fn key_of(name: &[u8]) -> Vec<u8> {
    [&FRONT, name].concat()
}

impl FjallEngine {
    /// Unlike [`Engine::disk`], it never waits for a commit. `added` is a further reserve.
    pub(crate) fn disk_with(&self, added: u64) -> Option<Disk> {
        let sizes = self.sizes.of(&self.path).ok()?;
        Some(space::disk(&sizes, self.reserve() + added, true))
    }

    /// Uses the database, and waits if it is reopening.
    fn when_open<T>(
        &self,
        mut read: impl FnMut(&Opened) -> Result<T, EngineError>,
    ) -> Result<T, EngineError> {
        self.with(|opened| Ok(read(opened))).unwrap_or_else(|_| {
            let _open = self.keep_open();
            self.with(read)
        })
    }

    pub(crate) fn get_named(&self, name: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let key = key_of(name);
        let value = self.when_open(|opened| value_of(opened, &opened.records, &key));
        value.map_err(|error| error.within(&self.path))
    }

    pub(crate) fn scan_named(
        &self,
        from: &[u8],
        to: &[u8],
        visit: Visitor<'_>,
    ) -> Result<(), EngineError> {
        let scanned = self.when_open(|opened| {
            let range = key_of(from)..key_of(to.max(from));
            for guard in opened.moment().range(&opened.records, range) {
                let (key, value) = guard.into_inner()?;
                if !visit(key.get(FRONT.len()..).unwrap_or_default(), &value) {
                    break;
                }
            }
            Ok(())
        });
        scanned.map_err(|error| error.within(&self.path))
    }

    pub(crate) fn named_cursor(&self) -> Result<RowCursor, EngineError> {
        self.when_open(|opened| {
            let rows = OpenedMoment::new(opened).entries(&opened.records, (Unbounded, Unbounded));
            let name_of =
                |key: &[u8]| Bytes::copy_from_slice(key.get(FRONT.len()..).unwrap_or_default());
            let rows = rows.map(move |row| row.map(|(key, content)| (name_of(&key), content)));
            Ok(opened.snapshots.register(Box::new(rows)))
        })
    }

    /// Sets or removes rows, all or none, and syncs them.
    pub(crate) fn commit_named(&self, rows: &[RowChange<'_>]) -> Result<(), EngineError> {
        let sizes = rows.iter().map(|(name, value)| {
            let added = value.map(|value| name.len() + value.len());
            (added, ITEM_BYTES + added.unwrap_or(name.len()))
        });
        let added = sizes.clone().filter_map(|it| it.0).reduce(|a, b| a + b);
        let journaled: usize = sizes.map(|it| it.1).sum();
        self.with(|opened| {
            added.map_or(Ok(()), |bytes| self.refuse_growth(opened, bytes as u64))?;
            opened.await_keyspaces(&[(&opened.records, true)])?;
            let is_large =
                rows.len() >= TABLE_ROWS || journaled as u64 >= opened.tuning.memtable / 2;
            // On a nearly full disk, only the journal is sure to have space.
            if is_large
                && !opened.no_workers
                && self.room()?.free >= space::PLENTY
                && rows.is_sorted_by_key(|row| row.0)
            {
                return opened.add_table(rows);
            }
            opened.reserve_journal(journaled as u64, SPARE)?;
            let batch = opened.database.batch();
            let mut batch = batch.durability(Some(PersistMode::SyncData));
            for &(name, value) in rows {
                let key = key_of(name);
                match value {
                    Some(value) => batch.insert(&opened.records, key, value),
                    None => batch.remove(&opened.records, key),
                }
            }
            opened.apply(batch, |_| {})?;
            self.reserve.store(opened.space_needed(), Relaxed);
            Ok(())
        })
    }
}

impl Opened {
    /// Writes sorted rows past the journal and the memtable. The engine's own ingestion would not pin their filter.
    fn add_table(&self, rows: &[RowChange<'_>]) -> Result<(), EngineError> {
        // A read takes a row of a memtable for the latest one.
        self.rotate(&self.records)?;
        let tree = &self.records.tree;
        while tree.sealed_memtable_count() > 0 {
            if self.has_stopped()? {
                return Err(EngineError::Full);
            }
            sleep(PAUSE);
        }
        let number = self.database.supervisor.seqno.next();
        let items = rows.iter().map(|&(name, content)| {
            let key = key_of(name);
            let kind = content.map_or(ValueType::Tombstone, |_| ValueType::Value);
            let content = content.unwrap_or_default();
            Ok(InternalValue::from_components(key, content, number, kind))
        });
        let add = || {
            let (tables, blobs) = tree.flush_to_tables(items)?.unwrap_or_default();
            tree.register_tables(&tables, blobs.as_deref(), None, &[], self.watermark())?;
            // Only an ingestion or a flush wakes the workers that merge tables.
            self.records.start_ingestion()?.finish()
        };
        add().map_err(|why| self.failure(why))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::{ShardDisk, ShardFolder};

    /// A table of the last level reads a part of its filter only for a read of a single row.
    #[test]
    fn the_check_of_a_replica_finds_all_damage_that_a_read_of_one_row_finds() {
        let dir = tempfile::tempdir().unwrap();
        let open = || ShardDisk::open(dir.path(), 64 << 20);
        let names = Vec::from_iter((0..TABLE_ROWS).map(usize::to_be_bytes));
        let rows = Vec::from_iter(names.iter().map(|it| (&it[..], Some(&b"x"[..]))));
        open().unwrap().rows.commit(&rows).unwrap();
        let engine = FjallEngine::open(&dir.path().join("rows")).unwrap();
        let tables = engine.with(|opened| {
            opened.records.major_compact()?;
            Ok(opened.records.path().join("tables"))
        });
        drop(engine);
        let tables = fs::read_dir(tables.unwrap()).unwrap();
        let table = tables.map(|it| it.unwrap().path()).max().unwrap();
        let (whole, folder) = (fs::read(&table).unwrap(), ShardFolder(dir.path().into()));
        let mut missed_by_cursors = 0;
        for place in (0..whole.len()).step_by(whole.len() / 24) {
            let mut damaged = whole.clone();
            damaged[place] ^= 1;
            fs::write(&table, damaged).unwrap();
            let Ok(disk) = open() else { continue };
            if names.iter().any(|it| disk.rows.get(it).is_err()) {
                missed_by_cursors += usize::from(disk.rows.cursor().unwrap().all(|it| it.is_ok()));
                folder.suspect().unwrap();
                let found = folder.check(&disk);
                assert!(matches!(found, Err(EngineError::Damaged(_))), "{found:?}");
            }
        }
        assert!(missed_by_cursors > 0);
    }
}
