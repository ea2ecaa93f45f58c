//! Writes and merges that touch only some entries of a large record.

use std::sync::MutexGuard;

use bytes::Bytes;

use super::batch::{GroupCommit, Stop};
use super::staged::StagedRecord;
use crate::actors::store::local_reader::LocalRecords;
use crate::dynamo::key::Key;
use crate::dynamo::quorum::Fault;
use crate::dynamo::version::{Ranking, State, merge};
use crate::script::{RankingCache, RecordRows};
use crate::storage::EngineError;
use crate::wire::split::SplitState;

/// The rows and the order of a split record, while commands run on it.
pub(super) struct StagedRows<'a> {
    batch: &'a GroupCommit<'a>,
    key: &'a Key,
    entry: &'a mut StagedRecord,
    /// Locked from the first query on, since the order then shows changes that are not committed.
    rankings: Option<MutexGuard<'a, RankingCache>>,
    /// The members that such changes have moved.
    moved: Vec<Bytes>,
}

impl<'a> StagedRows<'a> {
    pub(super) fn new(
        batch: &'a GroupCommit<'a>,
        key: &'a Key,
        entry: &'a mut StagedRecord,
    ) -> Self {
        Self {
            batch,
            key,
            entry,
            rankings: None,
            moved: Vec::new(),
        }
    }
}

/// It drops errors, since the run on the whole record meets them again.
impl RecordRows for StagedRows<'_> {
    fn copy_rows(&mut self, numbers: &[u16], to: &mut SplitState) -> Option<()> {
        let unread = |split: &SplitState| split.unread(numbers.iter().copied());
        (self.batch.store.read_rows((self.key, self.entry), unread)).ok()?;
        to.copy_rows(self.entry.split()?, numbers)
    }

    fn ranking(&mut self, moved: &[Bytes]) -> Option<&mut Ranking> {
        if self.rankings.is_none() {
            let (batch, record) = (self.batch, (self.key, &mut *self.entry));
            let (mut rankings, changed) =
                batch.for_ranking(record, &batch.store.records).ok()??;
            rankings.at(self.key, &changed)?;
            self.rankings = Some(rankings);
        }
        self.moved.extend_from_slice(moved);
        self.rankings.as_mut()?.latest()
    }
}

impl Drop for StagedRows<'_> {
    fn drop(&mut self) {
        if let Some(rankings) = &mut self.rankings {
            rankings.doubt(self.key, &self.moved);
        }
    }
}

impl GroupCommit<'_> {
    /// The excerpt for a write or a merge of these names, if the record is large.
    pub(super) fn excerpt<'a>(
        &self,
        (key, entry): (&Key, &mut StagedRecord),
        names: impl IntoIterator<Item = &'a Bytes>,
    ) -> Result<Option<State>, Stop> {
        // Hints are stored whole.
        if entry.rows.is_none() {
            return Ok(None);
        }
        entry.split_if_large();
        let names = entry.head().names_to_write(names);
        self.store
            .read_rows((key, entry), |split| split.rows_for(&names))?;
        entry.check_undamaged()?;
        Ok(entry.split().map(|split| split.excerpt(names)))
    }

    /// An excerpt that brings the kept order of a large sorted set up to date. Another reader may move
    /// that order before the caller locks it, so the lock is returned too.
    fn for_ranking<'r>(
        &self,
        (key, entry): (&Key, &mut StagedRecord),
        records: &'r LocalRecords,
    ) -> Result<Option<(MutexGuard<'r, RankingCache>, State)>, Stop> {
        for is_sorted in [false, true] {
            let rankings = records.rankings();
            let lacking = rankings.lacks(key, &entry.head().context, &records.recent_changes());
            if let Some(names) = lacking {
                return Ok(self.excerpt((key, entry), &names)?.map(|it| (rankings, it)));
            }
            drop(rankings);
            self.store
                .read_rows((key, entry), SplitState::rows_for_whole)?;
            match entry.split().filter(|_| !is_sorted).map(SplitState::whole) {
                Some(Ok(whole)) => records.keep_ranking(key, whole),
                Some(Err(_)) | None => break,
            }
        }
        Ok(None)
    }

    /// Stores what has become of such an excerpt.
    pub(super) fn replace(
        &self,
        (key, entry): (&Key, &mut StagedRecord),
        before: &State,
        after: &State,
    ) {
        let (Some(split), Some(excerpt), true) =
            (entry.split_mut(), &before.entries.excerpt, before != after)
        else {
            return;
        };
        split.replace(before, after);
        entry.changed = true;
        let contexts = (&before.context, &after.context);
        (self.store.records.recent_changes()).note(key, contexts, &excerpt.names);
    }

    /// Merges another replica's change.
    pub(super) fn merge_excerpt(
        &self,
        (key, entry): (&Key, &mut StagedRecord),
        incoming: &State,
    ) -> Result<(), Stop> {
        let (known, excerpt) = (&entry.head().context, incoming.entries.excerpt.iter());
        // These two need no row.
        if excerpt.clone().any(|it| !known.covers_all(&it.base)) {
            return Err(Fault::Behind.into());
        } else if known.covers_all(&incoming.context) {
            return Ok(());
        }
        if let Some(own) = self.excerpt((key, entry), excerpt.flat_map(|it| it.names.iter()))? {
            let merged = merge(&own, incoming).ok_or(Fault::Behind)?;
            self.replace((key, entry), &own, &merged);
        } else {
            let merged = merge(&entry.state, incoming).ok_or(Fault::Behind)?;
            entry.set_state(merged, entry.own_actor);
        }
        Ok(())
    }

    /// Gives a changed record the form and the number of rows that its size calls for.
    pub(super) fn lay_out(&self, key: &Key, entry: &mut StagedRecord) -> Result<(), EngineError> {
        if entry.split().is_some_and(SplitState::has_shrunk) {
            self.store.join_rows(key, entry)?;
        }
        entry.split_if_large();
        self.store
            .read_rows((key, entry), SplitState::rows_for_growth)?;
        if !entry.damaged
            && let Some(split) = entry.split_mut()
        {
            split.grow();
        }
        Ok(())
    }
}
