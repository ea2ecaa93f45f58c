//! Reads the whole database as of one moment, while commits go on.
//!
//! The engine's own snapshot keeps every later memtable in memory for as long as it exists. So it
//! is held only until each keyspace has a cursor. A cursor keeps just the memtables and tables that
//! it began with.

use std::ops::Bound::Unbounded;
use std::ops::Range;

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
    moment: Snapshot,
}

impl<'a> OpenedMoment<'a> {
    pub(super) fn new(opened: &'a Opened, waits: bool) -> Result<Self, EngineError> {
        let moment = opened.database.snapshot();
        // A flush can move that moment past a batch that is still being applied. This call takes the
        // journal's lock, and so waits for the batch.
        if waits {
            opened.has_stopped()?;
        }
        Ok(Self { opened, moment })
    }

    fn get(&self, key: Vec<u8>) -> Result<Option<Bytes>, EngineError> {
        Ok(self
            .moment
            .get(&self.opened.records, key)?
            .map(|it| copied(&it)))
    }

    fn entries(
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

pub(super) fn take(opened: &Opened) -> Result<EngineSnapshot, EngineError> {
    let moment = OpenedMoment::new(opened, true)?;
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
    Ok(opened.snapshots.register(all))
}

#[cfg(test)]
mod tests {
    use quorate_core::dynamo::key::Key;

    use super::*;
    use crate::{Engine, FjallEngine, Mutation, Sync};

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
