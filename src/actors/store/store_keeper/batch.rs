//! One group commit. Operations are applied in order to an overlay of the engine, so that those on
//! one key see each other. The changes are then written as one batch.
//!
//! After an [`EngineError`] from any operation, the batch must not be committed.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use fnv::{FnvBuildHasher, FnvHashMap};
use tokio::time::Instant;

use super::messages::StoreOpRef;
use super::outcome::{PendingReply, Stop};
use super::prepared::{PreparedOutcome, PreparedRecord};
use super::staged::StagedRecord;
use super::store::{Destination, Store};
use crate::actors::store::store_keeper::{ReceivedWrite, Recover};
use crate::actors::view::replica::{
    Ahead, AppliedWrite, DecideReply, ReplicaContext, ReplicaDecide,
};
use crate::actors::view::ring_view::View;
use crate::crash_point::CrashPoint;
use crate::decision::check_room;
use crate::dynamo::key::{Key, Partition};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::{State, sync_since};
use crate::dynamo::ring::OwnerSet;
use crate::dynamo::update::confirm;
use crate::dynamo::version::Reason;
use crate::storage::{EngineError, HintTally, Mutation, Space, hint_bytes};
use crate::wire::state::decode_stamp;
use crate::wire::state::encode_state;

/// A batch that is being built.
pub(super) struct GroupCommit<'a> {
    pub(super) store: &'a mut Store,
    pub(super) view: Arc<View>,
    pub(super) now: Instant,
    pub(super) prepared: Option<PreparedRecord>,
    pub(super) entries: FnvHashMap<Key, Box<StagedRecord>>,
    pub(super) hints: HashMap<(NodeId, Key), Box<StagedRecord>>,
    pub(super) tally: HintTally,
    pub(super) meta: Vec<Mutation>,
    /// Send states that are not synced yet, just before the commit.
    pub(super) ahead: Vec<Box<dyn FnOnce()>>,
    /// The state of the disk when the batch began.
    pub(super) space: Space,
    /// The number of the last unsynced batch whose changes the current work has seen. `u64::MAX` stands for the batch
    /// that is being built.
    pub(super) rests_on: u64,
    /// Whether this batch has a decision whose coordinator may give up during the sync. The store must then remember
    /// that request before a later decision overwrites its value.
    pub(super) is_barrier: bool,
    /// Whether the batch is synced whatever the configured durability.
    pub(super) must_sync: bool,
}

impl<'a> GroupCommit<'a> {
    /// An empty batch, sized for `operations`.
    pub(super) fn new(
        store: &'a mut Store,
        view: Arc<View>,
        now: Instant,
        operations: usize,
    ) -> Self {
        // An earlier batch may have been abandoned.
        store.requests.commit(false);
        Self {
            tally: store.hints.clone(),
            space: store.space_for_commit(),
            store,
            view,
            now,
            prepared: None,
            entries: FnvHashMap::with_capacity_and_hasher(operations, FnvBuildHasher::default()),
            hints: HashMap::new(),
            meta: Vec::new(),
            ahead: Vec::new(),
            rests_on: 0,
            is_barrier: false,
            must_sync: false,
        }
    }

    /// Merges a state, and confirms it if it is that of an exclusive write.
    pub(super) fn write(&mut self, given: &ReceivedWrite) -> Result<PendingReply<()>, EngineError> {
        let mut merged = self.merge(given)?;
        let key = &given.write.key;
        if let (Some(writer), Ok(()), Ok(state)) =
            (given.write.context.claimant, merged.result, given.state())
        {
            let known = self.entries.get(key).map_or(state, |it| it.record.head());
            let partition = key.hash().partition();
            merged.result = confirm(
                &self.view,
                partition,
                writer,
                &state.context,
                &known.context,
            );
        }
        Ok(merged)
    }

    /// Merges a state into the record, or into a hint: as a fallback, or beside an old copy.
    fn merge(&mut self, given: &ReceivedWrite) -> Result<PendingReply<()>, EngineError> {
        let write = &given.write;
        let admitted = match self.admit(&write.key, &write.context, View::admit_write) {
            Err(Fault::NotReady) if self.view.holds_back_writes(write.key.hash().partition()) => {
                Ok(Destination::Hint(self.view.me.clone()))
            }
            admitted => admitted,
        };
        if let Some(prepared) = self.take_prepared(&admitted, StoreOpRef::Write(given))? {
            return Ok(self.stage(prepared, &write.context).map(drop));
        }
        self.on_staged(&write.key, admitted, |batch, entry| {
            CrashPoint::Received.pass();
            entry.has_allowance = write.context.has_allowance;
            match batch.merge_received(entry, given) {
                Err(Stop::Refuse(Fault::Behind))
                    if given.state().is_ok_and(|it| it.huge().is_some()) =>
                {
                    batch
                        .store
                        .records
                        .pulls()
                        .note(&write.key, decode_stamp(&write.state));
                    Err(Fault::Pulling.into())
                }
                merged => merged,
            }
        })
    }

    /// Replaces a damaged record by the state of the other owners.
    pub(super) fn recover(&mut self, recover: Recover) -> Result<PendingReply<()>, EngineError> {
        let admitted = self.admit(&recover.key, &recover.context, View::admit_write);
        self.on_entry(&recover.key, admitted, |batch, entry| {
            batch.store.records.damage().reopen(&recover.key);
            if batch.discards(&recover.key) {
                entry.recover(State::default());
            } else if entry.record.damaged {
                entry.recover(recover.state);
            } else {
                // Repaired already, or read from the cache: it is written once more.
                let merged = sync_since(
                    entry.record.head(),
                    &recover.state,
                    batch.view.strong_since(&recover.key),
                );
                entry.record.overwrite(merged, entry.record.own_writer);
            }
            Ok(())
        })
    }

    /// Applies a client's write. If it is `remote`, the reply may be lost and the next owner be asked
    /// too, so the record remembers the request.
    pub(super) fn decide_write(
        &mut self,
        asked: &ReplicaDecide,
        remote: bool,
    ) -> Result<PendingReply<DecideReply>, EngineError> {
        let admitted = self.admit(&asked.key, &asked.context, View::admit_decision);
        let admitted = admitted.and_then(|place| self.admit_in_site(&asked.key).map(|()| place));
        self.decide_admitted(asked, admitted, remote)
    }

    pub(super) fn decide_admitted(
        &mut self,
        asked: &ReplicaDecide,
        mut admitted: Result<Destination, Fault>,
        remote: bool,
    ) -> Result<PendingReply<DecideReply>, EngineError> {
        let (key, room) = (&asked.key, asked.context.room);
        let is_record = matches!(admitted, Ok(Destination::Record));
        let decided =
            if let Some(prepared) = self.take_prepared(&admitted, StoreOpRef::Decide(asked))? {
                let staged = self.stage(prepared, &asked.context);
                PendingReply {
                    result: staged.result.and_then(|reply| reply.ok_or(Fault::Broken)),
                    depends: staged.depends,
                }
            } else {
                if let Some(hint) = (admitted.iter()).find_map(|it| self.store.long_hint(it, key)) {
                    admitted = check_room(hint.len(), room).and(admitted);
                }
                self.on_staged(key, admitted, |batch, entry| {
                    entry.has_allowance = asked.context.has_allowance;
                    batch.decide_on(key, entry, &asked.write, remote, room)
                })?
            };
        Ok(decided.map(|reply| {
            self.note_for_sites(key, &reply);
            CrashPoint::Decided.pass();
            let DecideReply::Applied(applied) = reply else {
                return reply;
            };
            let record = self.entries.get(key).filter(|_| is_record);
            let may_leave = record.is_some_and(|it| it.record.head().may_send_before_sync())
                && self.space == Space::Ample
                && self.store.syncs_next_commit();
            let ahead = if may_leave { &asked.ahead } else { &Ahead::No };
            self.is_barrier |= !remote && matches!(ahead, Ahead::No) && asked.may_be_abandoned();
            self.report_before_sync(ahead, applied)
        }))
    }

    /// Takes the result of a long write into the batch, and returns its reply if it is a decision.
    fn stage(
        &mut self,
        prepared: PreparedRecord,
        context: &ReplicaContext,
    ) -> PendingReply<Option<DecideReply>> {
        let PreparedRecord {
            key,
            basis,
            mut entry,
            outcome,
            ..
        } = prepared;
        entry.has_allowance = context.has_allowance;
        if entry.record.changed
            && let Err(full) = self.check_space((&basis.place, &key), &mut entry)
        {
            return PendingReply::refused(full);
        }
        let depends = self.note_unsynced(&basis.place, &key, &entry);
        self.put_back(basis.place, &key, entry);
        let result = Ok(match outcome {
            PreparedOutcome::Merged(_) => None,
            PreparedOutcome::Decided(write, reply, requests) => {
                self.store.requests.take_part(*requests, &write);
                Some(*reply)
            }
        });
        PendingReply { result, depends }
    }

    /// Sends a new state to the write's coordinator before the sync, if the coordinator has asked for that.
    fn report_before_sync(&mut self, ahead: &Ahead, applied: AppliedWrite) -> DecideReply {
        let is_slow = self.store.times.least_sync.get() >= self.store.replies_early_from;
        match ahead {
            Ahead::Reply if is_slow => return DecideReply::Unsynced(applied),
            Ahead::Message(coordinator) => {
                let (coordinator, message) = (coordinator.clone(), applied.clone());
                self.send_ahead(move || coordinator.send(message));
            }
            Ahead::No | Ahead::Reply => {}
        }
        DecideReply::Applied(applied)
    }

    /// Runs `send` just before the commit. If the commit then fails, the node recovers as after a crash.
    pub(super) fn send_ahead(&mut self, send: impl FnOnce() + 'static) {
        self.ahead.push(Box::new(send));
    }

    /// Remembers the request of a stored decision. No client sees that, so ring and deadline are not
    /// checked.
    pub(super) fn remember(
        &mut self,
        asked: &ReplicaDecide,
        place: Destination,
    ) -> Result<PendingReply<()>, EngineError> {
        self.on_entry(&asked.key, Ok(place), |_, StagedRecord { record, .. }| {
            record.check_undamaged()?;
            let mut state = record.head().clone();
            state.remember(asked.write.request.id, Reason::Doubtful);
            record.set_state(state, record.own_writer);
            Ok(())
        })
    }

    /// Removes a hint if it is still exactly what its target has acknowledged, or unreadable.
    pub(super) fn drop_hint(
        &mut self,
        target: &NodeId,
        key: &Key,
        acknowledged: &Bytes,
    ) -> Result<PendingReply<()>, EngineError> {
        self.on_entry(key, Ok(Destination::Hint(target.clone())), |_, entry| {
            let hint = entry.record.head();
            let is_the_same = encode_state(hint) == *acknowledged;
            if hint.is_empty() || is_the_same {
                entry.record.overwrite(State::default(), None);
            }
            Ok(())
        })
    }

    /// Checks deadline and ring, and returns the operation's destination.
    pub(super) fn admit(
        &self,
        key: &Key,
        context: &ReplicaContext,
        rule: fn(&View, Partition, u64, OwnerSet) -> Result<(), Fault>,
    ) -> Result<Destination, Fault> {
        if context.deadline <= self.now {
            return Err(Fault::Overloaded);
        }
        rule(
            &self.view,
            key.hash().partition(),
            context.epoch,
            context.set,
        )?;
        Ok(self.place(context))
    }

    /// Whether an operation goes to the record or to a hint.
    pub(super) fn place(&self, context: &ReplicaContext) -> Destination {
        let target = self.view.stands_for(context.set).cloned();
        target.map_or(Destination::Record, Destination::Hint)
    }

    /// Takes an entry out of the overlay, or loads it from the engine.
    fn take(&mut self, place: &Destination, key: &Key) -> Result<Box<StagedRecord>, EngineError> {
        let known = match place {
            Destination::Record => self.entries.remove(key),
            Destination::Hint(target) => self.hints.remove(&(target.clone(), key.clone())),
        };
        known.map_or_else(|| self.store.load(place, key), Ok)
    }

    /// Whether an earlier operation of this batch has changed the entry.
    pub(super) fn has_changed(&self, place: &Destination, key: &Key) -> bool {
        let known = match place {
            Destination::Record => self.entries.get(key),
            Destination::Hint(target) => self.hints.get(&(target.clone(), key.clone())),
        };
        known.is_some_and(|entry| entry.record.changed)
    }

    /// Makes the answer of the current work wait until the entry is synced. Returns whether the entry
    /// is still unsynced.
    fn note_unsynced(&mut self, place: &Destination, key: &Key, entry: &StagedRecord) -> bool {
        let earlier = || self.store.engine.batch_of(key, place.hint_target());
        let batch = entry.record.changed.then_some(u64::MAX).or_else(earlier);
        self.rests_on = self.rests_on.max(batch.unwrap_or(0));
        batch.is_some()
    }

    fn put_back(&mut self, place: Destination, key: &Key, mut entry: Box<StagedRecord>) {
        entry.has_allowance = false;
        match place {
            Destination::Record => self.entries.insert(key.clone(), entry),
            Destination::Hint(target) => self.hints.insert((target, key.clone()), entry),
        };
    }

    /// Refuses a changed entry for which the disk or the limit of hints has no space.
    fn check_space(
        &mut self,
        (place, key): (&Destination, &Key),
        entry: &mut StagedRecord,
    ) -> Result<(), Fault> {
        if self.space == Space::Full && !self.store.fits_full_disk(place, key, entry) {
            self.store.refused += 1;
            self.store.boards.health().of(&self.view.me).note_full(true);
            if entry.record.has_rows() {
                self.store.records.large().forget(key);
            }
            return Err(Fault::StorageFull);
        }
        match place {
            Destination::Record => Ok(()),
            Destination::Hint(target) => self.update_hint_size(target, key, entry),
        }
    }

    /// Updates the size of a changed hint, and refuses growth beyond the limit.
    fn update_hint_size(
        &mut self,
        target: &NodeId,
        key: &Key,
        entry: &mut StagedRecord,
    ) -> Result<(), Fault> {
        let was = entry.hint_size;
        let is =
            (!entry.record.head().is_empty()).then(|| hint_bytes(key, &entry.record.encode().0));
        let others = self.tally.bytes().saturating_sub(was.unwrap_or(0));
        if is > was && others + is.unwrap_or(0) > self.store.hint_limit {
            return Err(Fault::HintsFull);
        }
        self.tally.shift(target, was, is);
        entry.hint_size = is;
        Ok(())
    }

    /// Runs an operation on the key's whole entry in the overlay.
    fn on_entry<T>(
        &mut self,
        key: &Key,
        admitted: Result<Destination, Fault>,
        operation: impl FnOnce(&mut Self, &mut StagedRecord) -> Result<T, Stop>,
    ) -> Result<PendingReply<T>, EngineError> {
        self.on_staged(key, admitted, |batch, entry| {
            if !entry.record.damaged {
                #[expect(clippy::redundant_closure_for_method_calls, reason = "its lifetime")]
                entry.despite_damage(&batch.store.records, key, |it| it.join())?;
            }
            operation(batch, entry)
        })
    }

    /// The same for an operation that can do with a split one.
    pub(super) fn on_staged<T>(
        &mut self,
        key: &Key,
        admitted: Result<Destination, Fault>,
        operation: impl FnOnce(&mut Self, &mut StagedRecord) -> Result<T, Stop>,
    ) -> Result<PendingReply<T>, EngineError> {
        let place = match admitted {
            Ok(place) => place,
            Err(fault) => return Ok(PendingReply::refused(fault)),
        };
        let mut entry = self.take(&place, key)?;
        // Each operation is refused alone, so that a delete does not fail with the writes beside it.
        let is_limited = self.space == Space::Full || matches!(place, Destination::Hint(_));
        let before = is_limited.then(|| (entry.clone(), self.store.requests.checkpoint()));
        let mut done = operation(self, &mut entry);
        if let Some((before, checkpoint)) = before
            && entry.record.changed
            && !matches!(done, Err(Stop::Engine(_)))
            && let Err(full) = self.check_space((&place, key), &mut entry)
        {
            entry = before;
            self.store.requests.undo(checkpoint);
            done = Err(Stop::Refuse(full));
        }
        let depends = done.is_ok() && self.note_unsynced(&place, key, &entry);
        self.put_back(place, key, entry);
        match done {
            Ok(reply) => Ok(PendingReply {
                result: Ok(reply),
                depends,
            }),
            Err(Stop::Refuse(fault)) => Ok(PendingReply::refused(fault)),
            Err(Stop::Engine(error)) => Err(error),
        }
    }
}
