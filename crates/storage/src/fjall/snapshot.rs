//! Reads the whole database as of one moment, while commits go on.
//!
//! The engine's own snapshot keeps every later memtable in memory for as long as it exists. So it
//! is held only until each keyspace has a cursor. A cursor keeps just the memtables and tables that
//! it began with.

use fjall::{AbstractTree, Keyspace};
use lsm_tree::Guard;
use quorate_core::wire::backup::StoredItem;

use super::copied;
use super::opened::Opened;
use crate::engine::not_a_key;
use crate::{EngineError, EngineSnapshot, keys};

pub(super) fn take(opened: &Opened) -> Result<EngineSnapshot, EngineError> {
    let moment = opened.database.snapshot();
    // A flush can move that moment past a batch that is still being applied. This call takes the
    // journal's lock, and so waits for the batch.
    opened.has_stopped()?;
    let cursor = |keyspace: &Keyspace| {
        let entries = keyspace.tree.iter(moment.seqno(), None);
        entries.map(|guard| {
            let (key, value) = guard.into_inner().map_err(fjall::Error::from)?;
            Ok::<_, EngineError>((key, copied(&value)))
        })
    };
    let notes = cursor(&opened.meta).map(|entry| {
        let (name, value) = entry?;
        let name = String::from_utf8(name.to_vec()).or(Err(not_a_key()))?;
        Ok(StoredItem::Note(name, value))
    });
    let records = cursor(&opened.records).filter_map(|entry| {
        let item = entry.map(|(key, record)| keys::record_item(&key, record));
        item.transpose()
    });
    let hints = cursor(&opened.hints).map(|entry| {
        let (key, record) = entry?;
        keys::hint_item(&key, record).ok_or_else(not_a_key)
    });
    let all = Box::new(notes.chain(records).chain(hints));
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
