//! The generations of paged records: new ones, copies from other nodes, and those that nothing names any more.

use actix::{Context, Handler, Message};
use bytes::Bytes;
use tokio::time::Instant;

use super::StoreKeeper;
use super::batch::GroupCommit;
use super::outcome::PendingReply;
use super::staged::StagedRecord;
use super::store::{Destination, Store};
use crate::dynamo::key::Key;
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::precedence;
use crate::dynamo::ring::OwnerSet;
use crate::storage::{
    Engine, EngineError, Mutation, Presence, RowShelf, Space, Sync, list_generation,
};
use crate::wire::split::SplitState;

/// A sweep is followed by a compaction if it has removed this fraction of the store.
const COMPACTED_FRACTION: u64 = 8;

/// Begins the copy of a key, and returns its generation. The source must open its cursor after that.
#[derive(Debug, Message)]
#[rtype(result = "Result<u64, Fault>")]
pub struct BeginCopy(pub Key);

/// Stores rows of a copy. It fails if the copy was dropped.
#[derive(Debug, Message)]
#[rtype(result = "Result<(), Fault>")]
pub struct StoreCopied(pub u64, pub Vec<(u64, Bytes)>);

/// Makes a complete copy the record, durably, unless that has a state which is at least as late. It ends the copy.
#[derive(Debug, Message)]
#[rtype(result = "Result<(), Fault>")]
pub struct SwapCopy {
    pub generation: u64,
    pub head: Box<SplitState>,
    /// Whether it replaces a damaged record. The terms in which that has acknowledged writes must have ended.
    pub is_repair: bool,
}

/// Leaves the rows of a copy to the sweep.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct DropCopy(pub u64);

/// Asks for the generations that neither a head nor a running copy names. The answer is empty if none can have become
/// so since the last call.
#[derive(Debug, Message)]
#[rtype(result = "Result<Vec<u64>, Fault>")]
pub struct FindGarbage;

/// Removes rows of such a generation, or the generation itself if there are none left.
#[derive(Debug, Message)]
#[rtype(result = "Result<(), Fault>")]
pub struct SweepRows {
    pub generation: u64,
    pub numbers: Vec<u64>,
    pub bytes: u64,
}

impl Store {
    /// Generations are taken from the durable lease of the writers' ordinals, so that none is used twice.
    fn new_generation(&mut self) -> Result<u64, EngineError> {
        let generation = self.lease_ordinal()?;
        self.lease.take();
        Ok(generation)
    }

    /// Gives a record that has become paged its generation, and notes one that a record leaves.
    #[inline]
    pub(super) fn note_generations(
        &mut self,
        key: &Key,
        entry: &mut StagedRecord,
        changes: &mut Vec<Mutation>,
    ) -> Result<(), EngineError> {
        if let Some(generation) = entry.record.provide_generation(|| self.new_generation())? {
            changes.push(list_generation(generation, Some(key)));
        }
        self.generations.may_have_garbage |= entry.was_damaged || entry.record.leaves_generation();
        Ok(())
    }

    fn garbage(&self) -> Result<Vec<u64>, EngineError> {
        let mut garbage = Vec::new();
        for (generation, key) in self.records.engine().generations()? {
            let record = self.load(&Destination::Record, &key)?.record;
            let is_named = record.split().and_then(SplitState::generation) == Some(generation);
            // A head that is unreadable now may name it.
            let may_be_named = is_named || record.damaged && record.split().is_none();
            if !may_be_named && !self.generations.copies.contains_key(&generation) {
                garbage.push(generation);
            }
        }
        Ok(garbage)
    }
}

impl GroupCommit<'_> {
    fn swap(&mut self, key: &Key, copy: SwapCopy) -> Result<PendingReply<()>, EngineError> {
        let admitted =
            self.view
                .admit_write(key.hash().partition(), self.view.epoch(), OwnerSet::Current);
        let swapped = self.on_staged(
            key,
            admitted.map(|()| Destination::Record),
            |batch, entry| {
                let (record, theirs) = (&mut entry.record, &copy.head.head);
                if !(copy.is_repair && record.damaged) {
                    record.check_undamaged()?;
                    if precedence(theirs, record.head(), batch.view.strong_since(key))
                        .is_none_or(std::cmp::Ordering::is_le)
                    {
                        return Ok(());
                    }
                }
                if record.head().is_empty() && record.damaged {
                    // The counts include the unreadable record, most likely with the same presence.
                    entry.was = Presence::Live;
                }
                batch.store.records.large().forget(key);
                batch.store.records.damage().reopen(key);
                entry.record.swap(*copy.head, copy.generation);
                entry.has_allowance = true;
                Ok(())
            },
        )?;
        self.must_sync = true;
        Ok(swapped)
    }
}

impl Handler<BeginCopy> for StoreKeeper {
    type Result = Result<u64, Fault>;

    fn handle(&mut self, BeginCopy(key): BeginCopy, _: &mut Context<Self>) -> Self::Result {
        self.finish_pending()?;
        let begun = self.store.new_generation().and_then(|generation| {
            self.store
                .commit_to(vec![list_generation(generation, Some(&key))], Sync::Os)?;
            self.store.generations.copies.insert(generation, key);
            Ok(generation)
        });
        begun.map_err(|error| self.failed(&error))
    }
}

impl Handler<StoreCopied> for StoreKeeper {
    type Result = Result<(), Fault>;

    /// The swap syncs the rows.
    fn handle(
        &mut self,
        StoreCopied(generation, rows): StoreCopied,
        _: &mut Context<Self>,
    ) -> Self::Result {
        if self.ended.is_some() || !self.store.generations.copies.contains_key(&generation) {
            return Err(Fault::Broken);
        } else if self.store.space_for_commit() == Space::Full {
            return Err(Fault::StorageFull);
        }
        let change =
            |(number, row)| Mutation::Row(RowShelf::Generation(generation), number, Some(row));
        let stored = self
            .store
            .commit_to(rows.into_iter().map(change).collect(), Sync::Os);
        stored.map_err(|error| self.failed(&error))
    }
}

impl Handler<SwapCopy> for StoreKeeper {
    type Result = Result<(), Fault>;

    fn handle(&mut self, copy: SwapCopy, _: &mut Context<Self>) -> Self::Result {
        self.finish_pending()?;
        let key = self
            .store
            .generations
            .copies
            .remove(&copy.generation)
            .ok_or(Fault::Broken)?;
        self.store.generations.may_have_garbage = true;
        let mut batch = GroupCommit::new(&mut self.store, self.view.load(), Instant::now(), 1);
        let swapped = batch
            .swap(&key, copy)
            .and_then(|result| Ok(result.after(batch.commit()?)));
        swapped.map_err(|error| self.failed(&error))?
    }
}

impl Handler<DropCopy> for StoreKeeper {
    type Result = ();

    fn handle(&mut self, DropCopy(generation): DropCopy, _: &mut Context<Self>) {
        let generations = &mut self.store.generations;
        generations.may_have_garbage |= generations.copies.remove(&generation).is_some();
    }
}

impl Handler<FindGarbage> for StoreKeeper {
    type Result = Result<Vec<u64>, Fault>;

    /// The heads that it reads are durable by then, since the list is read after all earlier changes.
    fn handle(&mut self, _: FindGarbage, _: &mut Context<Self>) -> Self::Result {
        if self.ended.is_some() || self.store.outdated || !self.store.generations.may_have_garbage {
            return Ok(Vec::new());
        }
        let garbage = self.store.garbage().or(Err(Fault::Broken))?;
        // The sweep may fail, so the next call looks again.
        self.store.generations.may_have_garbage = !garbage.is_empty();
        Ok(garbage)
    }
}

impl Handler<SweepRows> for StoreKeeper {
    type Result = Result<(), Fault>;

    fn handle(&mut self, sweep: SweepRows, _: &mut Context<Self>) -> Self::Result {
        if self.ended.is_some() {
            return Err(Fault::Broken);
        }
        let SweepRows {
            generation,
            numbers,
            bytes,
        } = sweep;
        let remove = |number: &u64| Mutation::Row(RowShelf::Generation(generation), *number, None);
        let mut changes: Vec<_> = numbers.iter().map(remove).collect();
        changes.extend(
            numbers
                .is_empty()
                .then(|| list_generation(generation, None)),
        );
        self.store
            .commit_to(changes, Sync::Os)
            .map_err(|error| self.failed(&error))?;
        let Store {
            generations,
            engine,
            ..
        } = &mut self.store;
        generations.swept += bytes;
        if numbers.is_empty() && generations.swept > engine.bytes() / COMPACTED_FRACTION {
            generations.swept = 0;
            engine.want_compaction();
        }
        Ok(())
    }
}
