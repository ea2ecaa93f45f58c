//! Reads of large records: the entries that a client names, or those that another replica lacks.

use std::cell::RefCell;
use std::sync::{MutexGuard, PoisonError};

use bytes::Bytes;

use super::LocalRecords;
use crate::actors::view::replica::ReadReply;
use crate::dynamo::key::Key;
use crate::dynamo::quorum::Fault;
use crate::dynamo::version::{Context, EntrySample, RankQuery, RecentChanges, State, Wanted};
use crate::script::{RankingCache, ranked, ranking_of};
use crate::storage::{EngineError, FoundRecord};
use crate::wire::record::decode_record;
use crate::wire::split::SplitState;
use crate::wire::state::{decode_state, encode_context, encode_state};

/// The refusal of a record of this size, unless it fits.
pub(crate) fn check_room(bytes: usize, room: Option<usize>) -> Result<(), Fault> {
    if room.is_some_and(|room| bytes > room) {
        return Err(Fault::NoRoom(bytes.try_into().unwrap_or(u32::MAX)));
    }
    Ok(())
}

impl LocalRecords {
    /// The latest changes of large records, which the store keeper notes before their commit.
    pub(crate) fn recent_changes(&self) -> MutexGuard<'_, RecentChanges> {
        self.recent.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets the memory for the orders of sorted sets. The latest one is kept whatever its size.
    #[must_use]
    pub fn with_ranking_bytes(self, ranking_bytes: usize) -> Self {
        Self {
            ranking_bytes,
            ..self
        }
    }

    /// The orders of large sorted sets. Lock them before [`Self::recent_changes`].
    pub(crate) fn rankings(&self) -> MutexGuard<'_, RankingCache> {
        self.rankings.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sorts a whole sorted set, and keeps its order.
    pub(crate) fn keep_ranking(&self, key: &Key, whole: State) {
        let ranking = ranking_of(&whole);
        (self.rankings()).keep(key, (whole.context, ranking), self.ranking_bytes);
    }

    /// Forgets what follows from a failed commit, since other writes may get its dots.
    pub(crate) fn forget_changes(&self) {
        let mut rankings = self.rankings();
        (*rankings, *self.recent_changes()) = Default::default();
    }

    /// Answers a read of a record that had this head just now.
    pub(super) fn read_large(
        &self,
        (key, head): (&Key, &Bytes),
        wanted: &Wanted,
        room: Option<usize>,
    ) -> Result<ReadReply, Fault> {
        let split = SplitState::decode(head).map_err(|why| self.damaged(key, &why))?;
        // With that much room, the read comes again in the read pool.
        if let Some(names) = wanted.many_names() {
            let (bytes, count) = (split.whole_bytes(), split.totals.count().max(1));
            check_room(bytes / count * names.min(count), room)?;
        }
        let [.., scores] = split.totals.slots;
        let excerpt = match wanted {
            Wanted::Context | Wanted::Base => return Ok(Some(encode_context(&split.head.context))),
            Wanted::Whole => None,
            Wanted::Entries(_) | Wanted::Ranks(..) | Wanted::Samples(..)
                if !split.totals.is_uniform(&split.head) =>
            {
                None
            }
            Wanted::Ranks(names, queries) if scores > 0 => {
                let mut ranked = self.ranked(key, names, queries)?;
                if ranked.is_none() {
                    let whole = self.join(key, &split, room)?.map(|it| decode_state(&it));
                    let whole = whole.transpose().map_err(|why| self.damaged(key, &why))?;
                    self.keep_ranking(key, whole.unwrap_or_default());
                    ranked = self.ranked(key, names, queries)?;
                }
                ranked
            }
            Wanted::Entries(names) if names.is_empty() => Some(split.excerpt(Vec::new())),
            Wanted::Entries(names) | Wanted::Ranks(names, _) => self.excerpt(key, |split| {
                let is_uniform = split.totals.is_uniform(&split.head);
                is_uniform.then(|| (split.head.context.clone(), names.clone()))
            })?,
            // An excerpt holds each name twice.
            Wanted::Samples(..) if wanted.many_names() > Some(split.totals.count() / 2) => None,
            Wanted::Samples(names, samples) => self.sampled(key, names, samples)?,
            Wanted::Since(known) => self.excerpt(key, |SplitState { head, .. }| {
                let (base, names) = self.recent_changes().since(key, known, &head.context)?;
                Some((base, head.names_to_write(&names)))
            })?,
        };
        match excerpt {
            Some(excerpt) => Ok(Some(encode_state(&excerpt))),
            None => self.join(key, &split, room),
        }
    }

    /// The excerpt with the answers to these queries, if the order is kept.
    fn ranked(
        &self,
        key: &Key,
        names: &[Bytes],
        queries: &[RankQuery],
    ) -> Result<Option<State>, Fault> {
        let mut rankings = self.rankings();
        let excerpt = self.excerpt(key, |SplitState { head, totals, .. }| {
            let mut lacking = rankings.lacks(key, &head.context, &self.recent_changes())?;
            lacking.extend_from_slice(names);
            totals
                .is_uniform(head)
                .then(|| (head.context.clone(), lacking))
        })?;
        Ok(excerpt.and_then(|mut state| {
            state.entries.excerpt.as_mut()?.ranked = ranked(rankings.at(key, &state)?, queries);
            Some(state)
        }))
    }

    /// The excerpt with these names and samples, unless a sample has too few entries.
    fn sampled(
        &self,
        key: &Key,
        names: &[Bytes],
        samples: &[EntrySample],
    ) -> Result<Option<State>, Fault> {
        let rows = |split: &SplitState| {
            let rows = samples.iter().flat_map(|it| split.rows_for_sample(*it));
            split.unread(rows.chain(split.rows_for(names)))
        };
        let cut = |found| {
            let FoundRecord::Split(split, _) = found else {
                return Ok(None);
            };
            let chosen: Option<Vec<_>> = samples.iter().map(|it| split.sampled(*it)).collect();
            let chosen = chosen.filter(|_| split.totals.is_uniform(&split.head));
            Ok(chosen.map(|all| split.excerpt([&all.concat(), names].concat())))
        };
        let place = (key.hash().partition(), key);
        self.rows_or_fault(key, self.engine.with_rows(place, rows, cut))
    }

    fn join(&self, key: &Key, split: &SplitState, room: Option<usize>) -> Result<ReadReply, Fault> {
        check_room(split.whole_bytes(), room)?;
        let record = self.engine.whole(key.hash().partition(), key);
        let record = self
            .rows_or_fault(key, record)?
            .map(decode_record)
            .transpose();
        Ok(record
            .map_err(|why| self.damaged(key, &why))?
            .map(|it| it.state))
    }

    /// The excerpt with the base and the names that `choose` gives for the record's head.
    fn excerpt(
        &self,
        key: &Key,
        choose: impl Fn(&SplitState) -> Option<(Context, Vec<Bytes>)>,
    ) -> Result<Option<State>, Fault> {
        let chosen = RefCell::new(None);
        let rows = |split: &SplitState| {
            chosen.replace(choose(split));
            let chosen = chosen.borrow();
            chosen
                .as_ref()
                .map(|(_, names)| split.rows_for(names))
                .unwrap_or_default()
        };
        let cut = |found| {
            let (FoundRecord::Split(split, _), Some((base, names))) = (found, chosen.take()) else {
                return Ok(None);
            };
            Ok(Some(split.excerpt(names).based_on(base)))
        };
        let excerpt = self
            .engine
            .with_rows((key.hash().partition(), key), rows, cut);
        self.rows_or_fault(key, excerpt)
    }

    fn rows_or_fault<T>(&self, key: &Key, read: Result<T, EngineError>) -> Result<T, Fault> {
        match read {
            Err(EngineError::Damaged(why)) => Err(self.damaged(key, &*why)),
            other => self.or_fault(other),
        }
    }

    fn damaged(&self, key: &Key, why: &dyn std::error::Error) -> Fault {
        self.note_damage(key, why);
        Fault::Damaged
    }
}
