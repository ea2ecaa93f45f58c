//! Reads the whole database as of one moment, while commits go on.
//!
//! The engine's own snapshot keeps every later memtable in memory for as long as it exists. So it
//! is held only until each keyspace has a cursor. A cursor keeps just the memtables and tables that
//! it began with.

use std::ops::Bound::Unbounded;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use fjall::{AbstractTree, Keyspace, Readable, Snapshot, UserKey};
use lsm_tree::Guard;
use quorate_core::dynamo::key::Key;
use quorate_core::wire::backup::StoredItem;

use super::copied;
use super::opened::Opened;
use crate::engine::not_a_key;
use crate::generations::without_garbage;
use crate::rows::whole_item;
use crate::{EngineError, EngineMoment, EngineSnapshot, RowShelf, keys};

/// See [`Engine::at_one_moment`](crate::Engine::at_one_moment).
pub(super) struct OpenedMoment<'a> {
    opened: &'a Opened,
    moment: Arc<Snapshot>,
}

impl<'a> OpenedMoment<'a> {
    pub(super) fn new(opened: &'a Opened) -> Self {
        let moment = opened.moment();
        Self { opened, moment }
    }

    fn get(&self, key: Vec<u8>) -> Result<Option<Bytes>, EngineError> {
        Ok(self
            .moment
            .get(&self.opened.records, key)?
            .map(|it| copied(&it)))
    }

    pub(super) fn entries(
        &self,
        keyspace: &Keyspace,
        range: keys::Range,
    ) -> impl Iterator<Item = Result<(UserKey, Bytes), EngineError>> + use<> {
        let entries = keyspace.tree.range(range, self.moment.seqno(), None);
        entries.map(|guard| {
            let (key, value) = guard.into_inner().map_err(fjall::Error::from)?;
            Ok((key, copied(&value)))
        })
    }

    fn row_items(
        &self,
        range: keys::Range,
    ) -> impl Iterator<Item = Result<StoredItem, EngineError>> + use<> {
        self.entries(&self.opened.records, range).map(|entry| {
            let (key, row) = entry?;
            keys::row_item(&key, row).ok_or_else(not_a_key)
        })
    }
}

impl EngineMoment for OpenedMoment<'_> {
    fn record(&self, key: &Key) -> Result<Option<Bytes>, EngineError> {
        self.get(keys::of_record(key.hash().partition(), key))
    }

    fn rows(&self, place: &RowShelf, numbers: &[u64]) -> Result<Vec<Bytes>, EngineError> {
        let at = |number: &u64| keys::of_row(place, *number);
        match numbers {
            // A cursor is much quicker for each row, but passes every earlier version of a row.
            [first, .., last] if last - first + 1 == numbers.len() as u64 && last - first > 16 => {
                let rows = self
                    .moment
                    .range(&self.opened.records, at(first)..=at(last));
                rows.map(|row| Ok(copied(&row.value()?))).collect()
            }
            _ => numbers
                .iter()
                .filter_map(|number| self.get(at(number)).transpose())
                .collect(),
        }
    }

    fn cursor(
        &self,
        generation: u64,
        numbers: Range<u64>,
        limit: usize,
    ) -> Result<EngineSnapshot, EngineError> {
        let rows = self
            .row_items(keys::of_rows(generation, numbers))
            .take(limit);
        Ok(self.opened.snapshots.register(Box::new(rows)))
    }
}

pub(super) fn take(opened: &Opened) -> EngineSnapshot {
    let moment = OpenedMoment::new(opened);
    let cursor = |keyspace, range| moment.entries(keyspace, range);
    let notes = cursor(&opened.meta, (Unbounded, Unbounded)).map(|entry| {
        let (name, value) = entry?;
        let name = String::from_utf8(name.to_vec()).or(Err(not_a_key()))?;
        Ok(StoredItem::Note(name, value))
    });
    let [records, rows] = keys::records_and_rows().map(|range| cursor(&opened.records, range));
    let mut rows = rows.peekable();
    let records = records.map(move |entry| {
        let (key, record) = entry?;
        whole_item(
            keys::record_item(&key, record).ok_or_else(not_a_key)?,
            &mut rows,
        )
    });
    let paged = moment.row_items(keys::generations());
    let hints = cursor(&opened.hints, (Unbounded, Unbounded)).map(|entry| {
        let (key, record) = entry?;
        keys::hint_item(&key, record).ok_or_else(not_a_key)
    });
    let all = Box::new(
        notes
            .chain(without_garbage(records.chain(paged)))
            .chain(hints),
    );
    opened.snapshots.register(all)
}

#[cfg(test)]
mod tests {
    use quorate_core::dynamo::node_id::NodeId;
    use quorate_system::clock::stamp;

    use super::*;
    use crate::{Engine, FjallEngine, FoundRecord, KeySource, Mutation, Sync};

    /// Waits for the committing thread, which gives no signal from within fjall.
    fn until(is_reached: impl Fn() -> bool) {
        let deadline = stamp().0 + 60_000;
        while !is_reached() {
            assert!(stamp().0 < deadline);
            std::thread::yield_now();
        }
    }

    /// A batch that gives one value to a record, a hint and two rows. A note stands between the rows.
    fn batch(key: &Key, target: &NodeId, value: &'static str) -> Vec<Mutation> {
        let row = |number| Mutation::Row(RowShelf::Generation(1), number, Some(value.into()));
        vec![
            Mutation::PutHint(target.clone(), key.clone(), value.into()),
            row(0),
            Mutation::Put(key.hash().partition(), key.clone(), value.into()),
            Mutation::Meta("note", value.into()),
            row(1),
        ]
    }

    /// What each kind of read shows of that batch.
    fn shown(engine: &dyn Engine, key: &Key, target: &NodeId) -> Vec<Bytes> {
        let partition = key.hash().partition();
        let together = engine.with_record(key, |found, rows| {
            let mut values = rows.read(Some(1), &[0, 1])?;
            if let FoundRecord::Plain(record) = found {
                values.extend(record);
            }
            Ok(values)
        });
        let mut values = together.unwrap();
        let rows = engine.rows_from(1, 0, (9, 99)).unwrap();
        values.extend(rows.into_iter().map(|(_, row)| row));
        values.extend(engine.get(partition, key).unwrap());
        values.extend(engine.hint(target, key).unwrap());
        values.push(engine.hints(target, None, 9).unwrap().remove(0).1);
        let visit = &mut |_: &[u8], record: &[u8]| {
            values.push(Bytes::copy_from_slice(record));
            true
        };
        let source = KeySource::Records(partition);
        engine.scan(&source, b"", None, visit).unwrap();
        values
    }

    /// Two of fjall's own locks stop the commit: first after its sync, and then at its note.
    #[test]
    fn no_read_shows_a_part_of_a_commit_that_a_flush_has_overtaken() {
        let dir = tempfile::tempdir().unwrap();
        let engine = FjallEngine::open(dir.path()).unwrap();
        let key = Key::new("k".into()).unwrap();
        let target = NodeId::new("n2").unwrap();
        let commit = |value| engine.commit(batch(&key, &target, value), Sync::Disk);
        commit("old").unwrap();
        let current = engine.opened.read().unwrap();
        let opened = current.as_ref().unwrap();
        let during = std::thread::scope(|scope| {
            let after_sync = opened.database.supervisor.keyspaces.write().unwrap();
            let before = opened.database.seqno();
            scope.spawn(|| commit("new").unwrap());
            until(|| opened.database.seqno() > before);
            opened.records.tree.flush_active_memtable(0).unwrap();
            let _at_note = opened.meta.tree.get_version_history_lock();
            drop(after_sync);
            let stored = keys::of_record(key.hash().partition(), &key);
            until(|| opened.records.get(&stored).unwrap().unwrap() == b"new");
            shown(&engine, &key, &target)
        });
        assert_eq!(during, ["old"; 9]);
        assert_eq!(shown(&engine, &key, &target), ["new"; 9]);
    }

    /// Writes a hundred records, flushes them, and merges all tables.
    fn rewrite(engine: &FjallEngine, value: &'static str) {
        let keys = (0..100).map(|n| Key::new(format!("k{n}").into()).unwrap());
        let puts = keys.map(|key| Mutation::Put(key.hash().partition(), key, value.into()));
        engine.commit(puts.collect(), Sync::Os).unwrap();
        let merged = engine.with(|opened| {
            opened.records.rotate_memtable_and_wait()?;
            Ok(opened.records.major_compact()?)
        });
        merged.unwrap();
    }

    #[test]
    fn a_snapshot_outlasts_its_tables_and_keeps_no_later_memtable() {
        let dir = tempfile::tempdir().unwrap();
        let engine = FjallEngine::open(dir.path()).unwrap();
        rewrite(&engine, "old");
        let snapshot = engine.snapshot().unwrap();
        let first = engine.with(|opened| Ok(opened.database.seqno())).unwrap();
        (0..3).for_each(|_| rewrite(&engine, "new"));
        let kept_from = |opened: &Opened| {
            Ok(opened
                .database
                .supervisor
                .snapshot_tracker
                .get_seqno_safe_to_gc())
        };
        assert!(engine.with(kept_from).unwrap() > first);
        let is_old = |item: &StoredItem| matches!(item, StoredItem::Record(_, v) if v == "old");
        assert_eq!(snapshot.map(Result::unwrap).filter(is_old).count(), 100);
    }

    #[test]
    fn a_snapshot_fails_when_the_database_reopens_and_does_not_hinder_that() {
        let dir = tempfile::tempdir().unwrap();
        let engine = FjallEngine::open(dir.path()).unwrap();
        rewrite(&engine, "old");
        let mut snapshot = engine.snapshot().unwrap();
        assert!(snapshot.next().unwrap().is_ok());
        engine.reopen(false, None).unwrap();
        let next = snapshot.next();
        assert!(matches!(next, Some(Err(EngineError::Interrupted(_)))));
    }
}
