//! A record that is stored in memory as it would be on a disk, for tests and the simulation.

#![allow(
    clippy::missing_panics_doc,
    clippy::unwrap_used,
    reason = "a failure here fails the test"
)]

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{LargeRecordCache, OpenRecord, RecordEditor};
use crate::dynamo::key::Key;
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::State;
use crate::dynamo::version::WriterId;
use crate::wire::record::decode_record;
use crate::wire::split::{RowSizes, RowStore, SplitState};

/// A record for tests, which is kept in memory in the form that it would have on a disk.
#[derive(Debug, Clone, Default)]
pub struct MemoryRecord {
    /// What is stored, made whole.
    pub state: State,
    pub own_writer: Option<WriterId>,
    /// How many rows its edits have read.
    pub rows_read: usize,
    /// If it is split.
    head: Option<Bytes>,
    rows: BTreeMap<(Option<u64>, u64), Bytes>,
    generations: u64,
}

impl RowStore for MemoryRecord {
    fn read(&mut self, generation: Option<u64>, numbers: &[u64]) -> Result<Vec<Bytes>, Fault> {
        self.rows_read += numbers.len();
        Ok(numbers
            .iter()
            .filter_map(|row| self.rows.get(&(generation, *row)))
            .cloned()
            .collect())
    }
}

impl MemoryRecord {
    /// Loads the record, runs a job on it, and stores the result in rows of these sizes.
    pub fn edit<T>(
        &mut self,
        key: &Key,
        sizes: RowSizes,
        cache: &LargeRecordCache,
        job: impl FnOnce(&mut RecordEditor<'_>) -> T,
    ) -> T {
        let record = &mut self.open(sizes);
        let mut editor = RecordEditor {
            key,
            record,
            rows: self,
            cache,
        };
        let result = job(&mut editor);
        if editor.record.changed {
            editor.lay_out(|| false).unwrap();
            self.generations += 1;
            record
                .provide_generation(|| Ok::<_, ()>(self.generations))
                .unwrap();
            self.own_writer = record.own_writer;
            let (stored, _) = record.store(key, |generation, number, row| match row {
                Some(row) => drop(self.rows.insert((generation, number), row)),
                None => drop(self.rows.remove(&(generation, number))),
            });
            let generation = record.split().and_then(SplitState::generation);
            self.rows
                .retain(|(own, _), _| own.is_none() || *own == generation);
            self.head = record
                .split()
                .and(stored)
                .map(|it| decode_record(it).unwrap().state);
            self.state = self
                .split()
                .map_or_else(|| record.head().clone(), |it| it.whole().unwrap());
        }
        result
    }

    pub fn is_split(&self) -> bool {
        self.head.is_some()
    }

    /// The record with all its rows, if it is split.
    pub fn split(&self) -> Option<SplitState> {
        let mut split = SplitState::decode(self.head.as_ref()?).unwrap();
        let (numbers, rows) = (split.rows_for_whole(), self.rows.iter());
        let rows = rows
            .filter(|((_, number), _)| *number < u32::MAX.into())
            .map(|(_, row)| row.clone());
        split.add_rows(&numbers, rows.collect()).unwrap();
        Some(split)
    }

    /// All its stored rows, pages and log entries, in the order of their numbers.
    pub fn stored_rows(&self) -> impl Iterator<Item = (u64, Bytes)> {
        self.rows
            .iter()
            .map(|((_, number), row)| (*number, row.clone()))
    }

    /// The same record in one piece.
    #[must_use]
    pub fn joined(&self) -> Self {
        Self {
            state: self.state.clone(),
            own_writer: self.own_writer,
            ..Self::default()
        }
    }

    fn open(&self, sizes: RowSizes) -> OpenRecord {
        let mut record = OpenRecord::default();
        match &self.head {
            Some(head) => record = OpenRecord::decode(head).unwrap(),
            None => record.make_whole(self.state.clone()),
        }
        (record.own_writer, record.sizes) = (self.own_writer, sizes);
        if let Some(split) = record.split_mut().filter(|it| !it.is_paged()) {
            split.sizes = sizes;
        }
        record
    }
}
