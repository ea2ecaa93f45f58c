//! An engine that forgets everything when it is dropped: for tests, and for caches that need no
//! disk.

use std::collections::BTreeMap;
use std::ops::{Bound, Range};
use std::sync::{PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use bytes::Bytes;
use quorate_core::dynamo::key::{Key, Partition};
use quorate_core::dynamo::node_id::NodeId;
use quorate_core::wire::backup::StoredItem;

use super::generations::without_garbage;
use super::{
    Engine, EngineError, EngineMoment, EngineSnapshot, Entry, KeySource, MomentJob, Mutation,
    RowShelf, Sync, Visitor, keys,
};
use crate::rows::whole_item;

/// Records in memory.
#[derive(Debug, Default)]
pub struct MemoryEngine {
    held: RwLock<Held>,
}

#[derive(Debug, Default)]
struct Held {
    records: Table,
    hints: Table,
    meta: BTreeMap<&'static str, Bytes>,
    bytes: u64,
}

/// Entries under the keys that [`keys`] builds.
type Table = BTreeMap<Vec<u8>, Bytes>;

impl MemoryEngine {
    fn read(&self) -> RwLockReadGuard<'_, Held> {
        self.held.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, Held> {
        self.held.write().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Held {
    fn apply(&mut self, change: Mutation) {
        let (table, key, record) = match change {
            Mutation::Put(partition, key, record) => {
                let key = keys::of_record(partition, &key);
                (&mut self.records, key, Some(record))
            }
            Mutation::Remove(partition, key) => {
                (&mut self.records, keys::of_record(partition, &key), None)
            }
            Mutation::Row(place, number, row) => {
                (&mut self.records, keys::of_row(&place, number), row)
            }
            Mutation::PutHint(target, key, record) => {
                (&mut self.hints, keys::of_hint(&target, &key), Some(record))
            }
            Mutation::RemoveHint(target, key) => {
                (&mut self.hints, keys::of_hint(&target, &key), None)
            }
            Mutation::Meta(name, value) => {
                self.meta.insert(name, value);
                return;
            }
        };
        let length = key.len();
        let size = |record: &Bytes| (length + record.len()) as u64;
        self.bytes += record.as_ref().map_or(0, size);
        let before = match record {
            Some(record) => table.insert(key, record),
            None => table.remove(&key),
        };
        self.bytes -= before.as_ref().map_or(0, size);
    }
}

impl EngineMoment for Held {
    fn record(&self, key: &Key) -> Result<Option<Bytes>, EngineError> {
        Ok(self
            .records
            .get(&keys::of_record(key.hash().partition(), key))
            .cloned())
    }

    fn rows(&self, place: &RowShelf, numbers: &[u64]) -> Result<Vec<Bytes>, EngineError> {
        let row = |number: &u64| self.records.get(&keys::of_row(place, *number));
        Ok(numbers.iter().filter_map(row).cloned().collect())
    }

    fn cursor(
        &self,
        generation: u64,
        numbers: Range<u64>,
        limit: usize,
    ) -> Result<EngineSnapshot, EngineError> {
        let rows = self
            .records
            .range(keys::of_rows(generation, numbers))
            .take(limit);
        let rows: Vec<_> = rows
            .filter_map(|(key, row)| keys::row_item(key, row.clone()))
            .collect();
        Ok(Box::new(rows.into_iter().map(Ok)))
    }
}

impl Engine for MemoryEngine {
    fn get(&self, partition: Partition, key: &Key) -> Result<Option<Bytes>, EngineError> {
        let record = keys::of_record(partition, key);
        Ok(self.read().records.get(&record).cloned())
    }

    fn at_one_moment(&self, job: MomentJob<'_>) -> Result<(), EngineError> {
        job(&*self.read())
    }

    fn scan(
        &self,
        source: &KeySource,
        prefix: &[u8],
        after: Option<&Key>,
        visit: Visitor<'_>,
    ) -> Result<(), EngineError> {
        let Some(((mut start, end), front)) = keys::of_source(source, prefix, after) else {
            return Ok(());
        };
        // The lock is free during a visit. A visitor may read, and would otherwise wait behind a writer for ever.
        let next = |start: Bound<Vec<u8>>| {
            let held = self.read();
            let table = match source {
                KeySource::Records(_) => &held.records,
                KeySource::Hints(..) => &held.hints,
            };
            let mut rest = table.range::<Vec<u8>, _>((start.as_ref(), end.as_ref()));
            rest.next()
                .map(|(key, record)| (key.clone(), record.clone()))
        };
        while let Some((key, record)) = next(start)
            && visit(key.split_at(front).1, &record)
        {
            start = Bound::Excluded(key);
        }
        Ok(())
    }

    fn hint(&self, target: &NodeId, key: &Key) -> Result<Option<Bytes>, EngineError> {
        Ok(self.read().hints.get(&keys::of_hint(target, key)).cloned())
    }

    fn hints(
        &self,
        target: &NodeId,
        after: Option<&Key>,
        limit: usize,
    ) -> Result<Vec<Entry>, EngineError> {
        let held = self.read();
        let range = held.hints.range(keys::hints(target, after)).take(limit);
        let entries = range.filter_map(|(key, hint)| keys::hint(key, hint.clone()));
        Ok(entries.map(|(_, entry)| entry).collect())
    }

    fn hint_targets(&self) -> Result<Vec<NodeId>, EngineError> {
        let (held, mut found) = (self.read(), Vec::new());
        while let Some((key, hint)) = held.hints.range(keys::hints_behind(found.last())).next() {
            found.extend(keys::hint(key, hint.clone()).map(|(target, _)| target));
        }
        Ok(found)
    }

    fn meta(&self, name: &'static str) -> Result<Option<Bytes>, EngineError> {
        Ok(self.read().meta.get(name).cloned())
    }

    fn snapshot(&self) -> Result<EngineSnapshot, EngineError> {
        let held = self.read();
        let notes = held.meta.iter();
        let notes = notes.map(|(name, value)| StoredItem::Note((*name).to_owned(), value.clone()));
        let records = held.records.iter();
        let records = records.filter_map(|(key, record)| keys::record_item(key, record.clone()));
        let hints = held.hints.iter();
        let hints = hints.filter_map(|(key, record)| keys::hint_item(key, record.clone()));
        let [_, rows] = keys::records_and_rows();
        let mut rows = (held.records.range(rows))
            .map(|(key, row)| Ok((key, row.clone())))
            .peekable();
        let paged = held.records.range(keys::generations());
        let paged = paged.filter_map(|(key, row)| keys::row_item(key, row.clone()));
        let all = notes.chain(records).chain(paged).chain(hints);
        let all: Vec<_> = all.map(|item| whole_item(item, &mut rows)).collect();
        Ok(Box::new(without_garbage(all.into_iter())))
    }

    fn commit(&self, changes: Vec<Mutation>, _sync: Sync) -> Result<(), EngineError> {
        let mut held = self.write();
        for change in changes {
            held.apply(change);
        }
        Ok(())
    }

    fn sync(&self) -> Result<(), EngineError> {
        Ok(())
    }

    fn bytes(&self) -> u64 {
        self.read().bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scan_holds_no_lock_during_a_visit() {
        let (engine, key) = (MemoryEngine::default(), Key::new("k".into()).unwrap());
        let (partition, mut were_free) = (key.hash().partition(), Vec::new());
        let put = Mutation::Put(partition, key, "record".into());
        engine.commit(vec![put], Sync::Disk).unwrap();
        let visit = &mut |_: &[u8], _: &[u8]| {
            were_free.push(engine.held.try_write().is_ok());
            true
        };
        engine
            .scan(&KeySource::Records(partition), b"", None, visit)
            .unwrap();
        assert_eq!(were_free, [true]);
    }
}
