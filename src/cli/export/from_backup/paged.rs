//! The paged records of a backup. Their rows follow all records in a node's file, so they are copied to a temporary
//! store, from which a huge key is then read in parts.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::io;

use bytes::Bytes;
use tempfile::TempDir;

use super::intents::{committed_effects, with_executor};
use super::sorting_error;
use crate::cli::backup::manifest::BackupDirectory;
use crate::cli::failure::CliError;
use crate::decision::{LargeRecordCache, OpenRecord, RecordEditor};
use crate::dynamo::key::Key;
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::{RankQuery, Ranked, Ranking, State, Wanted};
use crate::dynamo::ring::Ring;
use crate::dynamo::version::WriteStamp;
use crate::executor::{ExecutorHooks, RecordRows};
use crate::limits::{MIN_MEMORY, MemoryBudget};
use crate::storage::{Engine, EngineRows, FjallEngine, load_backup};
use crate::wire::backup::StoredItem;
use crate::wire::record::decode_record;
use crate::wire::split::{CopyCheck, RowError, SplitState, is_head_record};
use crate::wire::state::decode_stamp;

/// The paged records that the first reading of a backup has met, by the number of their node and their generation.
#[derive(Default)]
pub(super) struct PagedCopies(BTreeMap<(usize, u64), PagedCopy>);

struct PagedCopy {
    key: Bytes,
    stamp: WriteStamp,
    head: SplitState,
    check: Result<CopyCheck, RowError>,
}

/// The highest intact copy of each paged record.
pub(super) struct PagedStore {
    /// `None` if there is no such record.
    engine: Option<(FjallEngine, TempDir)>,
    heads: BTreeMap<Bytes, SplitState>,
}

/// One record of that store.
pub(super) struct PagedRecord<'a> {
    engine: &'a dyn Engine,
    key: Key,
    head: SplitState,
}

impl PagedCopies {
    /// Returns whether the record is paged.
    pub(super) fn note_record(&mut self, node: usize, key: &Bytes, record: &Bytes) -> bool {
        let stored = is_head_record(record)
            .then(|| decode_record(record.clone()).ok())
            .flatten();
        let Some((head, stamp)) = stored
            .and_then(|it| Some((SplitState::decode(&it.state).ok()?, decode_stamp(&it.state))))
        else {
            return false;
        };
        let (key, check) = (Bytes::copy_from_slice(key), Ok(CopyCheck::default()));
        self.0.insert(
            (node, head.generation().unwrap_or(0)),
            PagedCopy {
                key,
                stamp,
                head,
                check,
            },
        );
        true
    }

    pub(super) fn note_row(&mut self, node: usize, item: &StoredItem) {
        if let StoredItem::Row(generation, number, row) = item
            && let Some(copy) = self.0.get_mut(&(node, *generation))
            && let Ok(check) = &mut copy.check
            && let Err(why) = check.add(&copy.head, *number, row.clone())
        {
            copy.check = Err(why);
        }
    }

    /// Reads the files that have the chosen copies a second time. `progress` gets the number of rows so far.
    pub(super) fn load(
        self,
        backup: &BackupDirectory,
        mut progress: impl FnMut(usize),
    ) -> Result<PagedStore, CliError> {
        let mut copies: Vec<_> = self.0.into_iter().collect();
        copies.retain(|(_, it)| {
            it.check
                .as_ref()
                .is_ok_and(|check| check.finish(&it.head).is_ok())
        });
        copies.sort_by_key(|(_, it)| it.stamp);
        let highest: BTreeMap<_, _> = copies
            .into_iter()
            .map(|(place, it)| (it.key, (place, it.head)))
            .collect();
        let (mut generations, mut heads) = (BTreeMap::new(), BTreeMap::new());
        for (own, (key, (place, mut head))) in (1..).zip(highest) {
            head.adopt(own);
            generations.insert(place, own);
            heads.insert(key, head);
        }
        if heads.is_empty() {
            return Ok(PagedStore {
                engine: None,
                heads,
            });
        }
        let (dir, mut done) = (tempfile::tempdir().map_err(sorting_error)?, 0);
        let engine =
            FjallEngine::with_memory(dir.path(), MemoryBudget::of(MIN_MEMORY)).map_err(unstored)?;
        let nodes = backup.manifest.nodes.iter().enumerate();
        for (number, node) in
            nodes.filter(|(number, _)| generations.keys().any(|(it, _)| it == number))
        {
            for items in backup.items(node)? {
                let rows: Vec<_> = items?
                    .into_iter()
                    .filter_map(|item| {
                        let StoredItem::Row(generation, row, bytes) = item else {
                            return None;
                        };
                        Some(StoredItem::Row(
                            *generations.get(&(number, generation))?,
                            row,
                            bytes,
                        ))
                    })
                    .collect();
                done += rows.len();
                load_backup(&engine, rows).map_err(unstored)?;
                progress(done);
            }
        }
        Ok(PagedStore {
            engine: Some((engine, dir)),
            heads,
        })
    }
}

pub(super) fn unstored(why: impl Into<Box<dyn Error + Send + Sync>>) -> CliError {
    sorting_error(io::Error::other(why))
}

impl PagedStore {
    pub(super) fn take(&mut self, key: &Bytes) -> Option<PagedRecord<'_>> {
        Some(PagedRecord {
            head: self.heads.remove(key)?,
            engine: &self.engine.as_ref()?.0,
            key: Key::new(key.clone()).ok()?,
        })
    }
}

impl PagedRecord<'_> {
    /// Its whole state, or its head if it is huge.
    pub(super) fn state(&self) -> Result<State, Fault> {
        let mut head = self.head.clone();
        if head.is_huge() {
            return Ok(head.in_place_of_whole());
        }
        head.load(
            &head.rows_for_whole(),
            &mut EngineRows::latest(self.engine, &self.key),
        )?;
        head.into_whole().or(Err(Fault::Damaged))
    }

    /// The answer to [`Wanted::Part`].
    pub(super) fn part(&self, after: Bytes) -> Result<State, Fault> {
        let rows = &mut EngineRows::latest(self.engine, &self.key);
        self.head
            .clone()
            .answer(&Wanted::Part(after), rows)?
            .ok_or(Fault::Broken)
    }

    /// Applies the intent of a huge record, if that has committed. Returns what [`Self::state`] then gives.
    pub(super) fn end_intent(
        &mut self,
        ring: Option<&Ring>,
        committed: &BTreeSet<u128>,
    ) -> Result<State, Fault> {
        let Some((effects, now)) = committed_effects(&self.head.head, committed)? else {
            return self.state();
        };
        let (key, head) = (self.key.clone(), self.head.clone());
        let (after, returned) =
            with_executor(key.as_bytes(), State::default(), (ring, now), |executor| {
                executor.run_on_rows(&effects, &mut ExecutorHooks::default(), head, self)
            });
        returned.ok_or(Fault::Damaged)?;
        let Some(names) = after.entries.excerpt.as_ref().map(|it| it.names.clone()) else {
            return Ok(after);
        };
        let mut record = OpenRecord::decode(&self.head.encode().into()).or(Err(Fault::Damaged))?;
        let (rows, cache) = (
            &mut EngineRows::latest(self.engine, &key),
            &LargeRecordCache::default(),
        );
        let mut editor = RecordEditor {
            key: &key,
            record: &mut record,
            rows,
            cache,
        };
        editor.rewrite(names.iter(), |_| after)?;
        editor.lay_out(|| false)?;
        let mut rows = Vec::new();
        // Nothing reads a row that this removes, so that may stay.
        let (stored, _) = record.store(&key, |generation, number, row| {
            rows.extend(
                generation
                    .zip(row)
                    .map(|(generation, row)| StoredItem::Row(generation, number, row)),
            );
        });
        load_backup(self.engine, rows).or(Err(Fault::Broken))?;
        let Some(stored) = stored.filter(|it| is_head_record(it)) else {
            return Ok(record.head().clone());
        };
        let head = decode_record(stored)
            .ok()
            .and_then(|it| SplitState::decode(&it.state).ok());
        self.head = head.ok_or(Fault::Damaged)?;
        self.state()
    }
}

impl RecordRows for PagedRecord<'_> {
    fn copy_rows(&mut self, numbers: &[u64], to: &mut SplitState) -> Option<()> {
        to.load(numbers, &mut EngineRows::latest(self.engine, &self.key))
            .ok()
    }

    fn ask_index(&mut self, copy: &mut SplitState, query: &RankQuery) -> Option<Ranked> {
        copy.rank(query, &mut EngineRows::latest(self.engine, &self.key))
            .ok()
    }

    fn ranking(&mut self, _: &[Bytes]) -> Option<&mut Ranking> {
        None
    }
}
