//! Decides or merges one write within a commit, unless another thread has done that already.

use std::sync::Arc;

use slog::error;

use super::batch::GroupCommit;
use super::messages::StoreOpRef;
use super::outcome::{PendingReply, Stop};
use super::prepared::{PreparedOutcome, PreparedRecord};
use super::received::ReceivedWrite;
use super::staged::StagedRecord;
use super::store::Destination;
use crate::actors::view::replica::{DecideReply, ReplicaDecide};
use crate::actors::view::ring_view::View;
use crate::dynamo::key::Key;
use crate::dynamo::quorum::Fault;
use crate::dynamo::update::DecideRequest;
use crate::storage::EngineError;

impl GroupCommit<'_> {
    /// `is_remote` says whether the coordinator is on another node, and `room` how large a record it can take.
    pub(super) fn decide_on(
        &mut self,
        key: &Key,
        entry: &mut StagedRecord,
        write: &DecideRequest,
        is_remote: bool,
        room: Option<usize>,
    ) -> Result<DecideReply, Stop> {
        entry.record.check_undamaged()?;
        for incoming in write.read.context().into_iter().chain([&write.seen.seen]) {
            self.store
                .renew_after_rollback(entry.record.history(), incoming)?;
        }
        let mut parts = (self.store).decider_parts(&self.view, self.now, write, is_remote)?;
        let store = &mut *self.store;
        let reply = entry.edit(&store.records, key, |editor| {
            parts.with_decider(&mut store.requests, room, |it| it.decide(editor, write))
        });
        store.scripts.note(parts.script_time);
        if entry.record.own_writer == Some(parts.next_writer) {
            store.lease.take();
        }
        reply
    }

    /// Decides a removal unless its record has changed, which a renewal or any other write may have done.
    pub(super) fn remove_if_unchanged(
        &mut self,
        asked: &ReplicaDecide,
        digest: u64,
    ) -> Result<PendingReply<DecideReply>, EngineError> {
        let admitted = self.admit(&asked.key, &asked.context, View::admit_decision);
        let checked = self.on_staged(&asked.key, admitted, |_, entry| {
            let is_same = !entry.record.changed && entry.digested.digest == digest;
            Ok(is_same
                .then_some(Destination::Record)
                .ok_or(Fault::Behind)?)
        })?;
        // A removal is never retried at another owner, so later decisions need not wait for its sync.
        let was_barrier = self.is_barrier;
        let decided = self.decide_admitted(asked, checked.result, false);
        self.is_barrier = was_barrier;
        decided
    }

    pub(super) fn merge_received(
        &mut self,
        entry: &mut StagedRecord,
        given: &ReceivedWrite,
    ) -> Result<(), Stop> {
        if self.discards(&given.write.key) {
            return Ok(());
        }
        entry.record.check_undamaged()?;
        let incoming = given.state().map_err(|why| {
            error!(self.store.log, "unreadable record state from a replica";
                "error.message" => why.to_string());
            Fault::Unreachable
        })?;
        (self.store).renew_after_rollback(entry.record.history(), &incoming.context)?;
        let now = self.store.age(self.now);
        (self.store.requests).note_received(entry.record.head(), incoming, now);
        entry.edit(&self.store.records, &given.write.key, |it| {
            given.merge_into(it, &self.view)
        })
    }

    /// What another thread has made of this operation, if all that it depends on is still the same. The
    /// stored entry is not even loaded, since a hint is in one piece.
    pub(super) fn take_prepared(
        &mut self,
        admitted: &Result<Destination, Fault>,
        op: StoreOpRef<'_>,
    ) -> Result<Option<PreparedRecord>, EngineError> {
        let (Some(prepared), Ok(place), key) = (&self.prepared, admitted, op.key()) else {
            return Ok(None);
        };
        let history = prepared.before.history();
        let is_valid = match (&prepared.outcome, op) {
            _ if self.has_changed(place, key) => false,
            (PreparedOutcome::Merged(own), StoreOpRef::Write(given)) if own.is(given) => {
                if let Ok(incoming) = given.state() {
                    self.store
                        .renew_after_rollback(history, &incoming.context)?;
                }
                !self.discards(key)
            }
            (PreparedOutcome::Decided(write, ..), StoreOpRef::Decide(asked))
                if Arc::ptr_eq(write, &asked.write) =>
            {
                for incoming in write.read.context().into_iter().chain([&write.seen.seen]) {
                    self.store.renew_after_rollback(history, incoming)?;
                }
                // Its time may have run out meanwhile.
                let mut parts = (self.store).decider_parts(&self.view, self.now, write, false)?;
                parts.with_decider(&mut self.store.requests, None, |it| {
                    it.admit(key, &prepared.before, write).is_ok()
                })
            }
            _ => false,
        };
        let basis = is_valid.then(|| self.store.basis(place.clone(), key, self.view.clone()));
        Ok(basis
            .flatten()
            .and_then(|basis| self.prepared.take_if(|it| it.basis == basis)))
    }

    /// Drops a prepared record that its write has not taken. Other writes may get its dots.
    pub(super) fn drop_prepared(&mut self) {
        if let Some(unused) = self.prepared.take() {
            self.store.records.large().forget(&unused.key);
        }
    }
}
