//! Reads of large records: the entries that a client names, or those that another replica lacks.

use std::cell::RefCell;

use bytes::Bytes;

use super::LocalRecords;
use super::paged::as_sent;
use crate::actors::view::replica::ReadReply;
use crate::decision::{LargeRecordCache, OrderSlot, check_room};
use crate::dynamo::key::Key;
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::{EntrySample, LONG_REQUEST_STEPS, RankQuery, State, ValueType, Wanted};
use crate::dynamo::version::Context;
use crate::executor::ranked;
use crate::storage::{EngineError, EngineRows, FoundRecord};
use crate::wire::record::decode_record;
use crate::wire::split::{RowSizes, RowStore, SplitState};
use crate::wire::state::{encode_context, encode_state};

impl LocalRecords {
    /// The latest changes of large records, and the orders of sorted sets.
    pub(crate) fn large(&self) -> &LargeRecordCache {
        &self.large
    }

    /// Sets the memory for those orders, and the sizes of the records that become paged.
    #[must_use]
    pub fn with_large_records(self, ranking_bytes: usize, sizes: RowSizes) -> Self {
        let mut large = LargeRecordCache::new(ranking_bytes);
        large.sizes = sizes;
        Self {
            large: large.into(),
            ..self
        }
    }

    /// The head of a record, if it is split.
    pub(crate) fn head(&self, key: &Key) -> Option<Box<SplitState>> {
        let is_split = self.engine.is_split(key.hash().partition(), key);
        let head = is_split.then(|| self.stored(key))?.ok()??;
        SplitState::decode(&head).ok().map(Box::new)
    }

    /// Whether a record is split, so that a write of it may wait for the disk.
    pub(crate) fn has_rows_on_disk(&self, key: &Key) -> bool {
        self.pool.is_some() && self.engine.is_split(key.hash().partition(), key)
    }

    /// Brings rows into the caches. Their next reader meets any error again.
    pub(super) fn fetch_rows(&self, key: &Key, head: &SplitState, rows: &[u64]) {
        if !rows.is_empty() && (rows.len() <= LONG_REQUEST_STEPS || !head.is_huge()) {
            drop(EngineRows::latest(&*self.engine, key).read(head.generation(), rows));
        }
    }

    /// Answers a read of a record that had this head just now. One that needs rows and may not read them is postponed.
    pub(super) fn read_large(
        &self,
        key: &Key,
        head: &Bytes,
        wanted: &Wanted,
        room: Option<usize>,
        may_read_rows: bool,
    ) -> Result<ReadReply, Fault> {
        let split = SplitState::decode(head).map_err(|why| self.damaged(key, &why))?;
        // With that much room, the read comes again in the read pool.
        if let Some(names) = wanted.many_names() {
            let (bytes, count) = (split.whole_bytes(), split.totals.count().max(1));
            check_room(
                (bytes / count * names.min(count)).min(split.needed_room()),
                room,
            )?;
        }
        let is_uniform = split.totals.is_uniform(&split.head);
        let excerpt = match wanted {
            Wanted::Context | Wanted::Base => return Ok(Some(encode_context(&split.head.context))),
            Wanted::Whole if split.is_huge() => Some(split.in_place_of_whole()),
            Wanted::Whole => None,
            Wanted::Part(_) if !split.is_huge() => None,
            Wanted::Entries(_) | Wanted::Ranks(..) | Wanted::Samples(..) if !is_uniform => None,
            Wanted::Entries(names) if names.is_empty() => Some(split.excerpt(Vec::new())),
            _ if !may_read_rows => return Err(Fault::Postponed),
            _ if split.is_huge() => self.read_paged(key, wanted)?,
            Wanted::Ranks(..) if split.is_paged() => self.read_paged(key, wanted)?,
            Wanted::Part(_) => None,
            Wanted::Ranks(names, queries) if split.totals.slots_of(ValueType::SortedSet) > 0 => {
                // The store's thread may need the order, which is locked while they are read.
                self.fetch_rows(key, &split, &split.rows_for(names));
                let slot = self.large.slot(key);
                let ranked = || self.ranked(key, &slot, names, queries);
                let mut found = ranked()?;
                if found.is_none() {
                    check_room(split.whole_bytes(), room)?;
                    let _turn = slot.turn_to_sort();
                    found = ranked()?;
                    if found.is_none() {
                        self.sort(key, &slot)?;
                        found = ranked()?;
                    }
                }
                found
            }
            Wanted::Entries(names) | Wanted::Ranks(names, _) => self.excerpt(key, |split| {
                let is_uniform = split.totals.is_uniform(&split.head);
                is_uniform.then(|| (split.head.context.clone(), names.clone()))
            })?,
            // An excerpt holds each name twice.
            Wanted::Samples(..) if wanted.many_names() > Some(split.totals.count() / 2) => None,
            Wanted::Samples(names, samples) => self.sampled(key, names, samples)?,
            // That replica may have a write of a dead holder, which only the whole state replaces.
            Wanted::Since(known)
                if split.head.ledger.is_some() && !split.head.context.covers_all(known) =>
            {
                None
            }
            Wanted::Since(known) => self.excerpt(key, |SplitState { head, .. }| {
                let (base, names) = self.large.changes().since(key, known, &head.context)?;
                Some((base, head.names_to_write(&names)))
            })?,
        };
        if let Some(excerpt) = excerpt {
            return Ok(Some(encode_state(&excerpt)));
        }
        check_room(split.needed_room(), room)?;
        may_read_rows.then_some(()).ok_or(Fault::Postponed)?;
        self.join(key)
    }

    /// The excerpt with the answers to these queries, if the order is kept.
    fn ranked(
        &self,
        key: &Key,
        slot: &OrderSlot,
        names: &[Bytes],
        queries: &[RankQuery],
    ) -> Result<Option<State>, Fault> {
        let mut order = slot.lock();
        let Some(order) = &mut *order else {
            return Ok(None);
        };
        let excerpt = self.excerpt(key, |SplitState { head, totals, .. }| {
            let mut lacking = order.lacks(key, &head.context, &self.large)?;
            lacking.extend_from_slice(names);
            totals
                .is_uniform(head)
                .then(|| (head.context.clone(), lacking))
        })?;
        Ok(excerpt.and_then(|mut state| {
            state.entries.excerpt.as_mut()?.ranked = ranked(order.follow(&state), queries);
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
            let rows = samples
                .iter()
                .filter_map(|it| split.rows_for_sample(*it))
                .flatten();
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
        self.rows_or_fault(key, self.engine.with_rows(key, rows, cut))
    }

    fn sort(&self, key: &Key, slot: &OrderSlot) -> Result<(), Fault> {
        let sorted = self
            .engine
            .with_all_rows(key.hash().partition(), key, |found| {
                if let FoundRecord::Split(split, _) = found
                    && !split.is_huge()
                {
                    self.large.sort(slot, &split.into_whole()?);
                }
                Ok(())
            });
        self.rows_or_fault(key, sorted)
    }

    fn join(&self, key: &Key) -> Result<ReadReply, Fault> {
        let record = self.engine.whole(key.hash().partition(), key);
        let record = self
            .rows_or_fault(key, record)?
            .map(decode_record)
            .transpose();
        Ok(record
            .map_err(|why| self.damaged(key, &why))?
            .map(|it| as_sent(it.state)))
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
                .map_or_default(|(_, names)| split.rows_for(names))
        };
        let cut = |found| {
            let (FoundRecord::Split(split, _), Some((base, names))) = (found, chosen.take()) else {
                return Ok(None);
            };
            Ok(Some(split.excerpt(names).based_on(base)))
        };
        let excerpt = self.engine.with_rows(key, rows, cut);
        self.rows_or_fault(key, excerpt)
    }

    pub(super) fn rows_or_fault<T>(
        &self,
        key: &Key,
        read: Result<T, EngineError>,
    ) -> Result<T, Fault> {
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
