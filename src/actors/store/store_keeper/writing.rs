//! Decides or merges one write within a commit, unless another thread has done that already.

use std::sync::Arc;

use slog::error;

use super::batch::GroupCommit;
use super::outcome::Stop;
use super::prepared::{PreparedOutcome, PreparedRecord};
use super::received::ReceivedWrite;
use super::staged::StagedRecord;
use super::store::Destination;
use crate::actors::view::replica::DecideReply;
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
        write: &Arc<DecideRequest>,
        is_remote: bool,
        room: Option<usize>,
    ) -> Result<DecideReply, Stop> {
        entry.record.check_undamaged()?;
        for incoming in write.read.context().into_iter().chain([&write.seen.seen]) {
            self.store.renew_after_rollback(entry.history(), incoming)?;
        }
        let mut parts = (self.store).decider_parts(&self.view, self.now, write, is_remote)?;
        let is_own = |it: &PreparedOutcome| matches!(it, PreparedOutcome::Decided(own, ..) if Arc::ptr_eq(own, write));
        if self.prepared.as_ref().is_some_and(|it| is_own(&it.outcome)) {
            // Its time may have run out meanwhile.
            parts.with_decider(&mut self.store.requests, room, |it| {
                it.admit(key, &entry.record, write)
            })?;
            if !entry.record.changed
                && let Some(PreparedRecord {
                    entry: new,
                    outcome: PreparedOutcome::Decided(_, reply, requests),
                    ..
                }) = self.take_prepared(&Destination::Record)
            {
                *entry = new;
                self.store.requests.take_part(*requests, write);
                return Ok(*reply);
            }
        }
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
        (self.store).renew_after_rollback(entry.history(), &incoming.context)?;
        let now = self.store.age(self.now);
        (self.store.requests).note_received(entry.record.head(), incoming, now);
        entry.edit(&self.store.records, &given.write.key, |it| {
            given.merge_into(it, &self.view)
        })
    }

    /// The entry as another thread has merged this state into it. The stored one is not even loaded, since a
    /// hint is in one piece.
    pub(super) fn take_prepared_merge(
        &mut self,
        place: &Destination,
        given: &ReceivedWrite,
    ) -> Result<Option<StagedRecord>, EngineError> {
        let (key, outcome) = (
            &given.write.key,
            self.prepared.as_ref().map(|it| &it.outcome),
        );
        let Some(PreparedOutcome::Merged(own, known, own_writer)) = outcome else {
            return Ok(None);
        };
        if !own.is(given) || self.discards(key) || self.has_changed(place, key) {
            return Ok(None);
        }
        if let Ok(incoming) = given.state() {
            (self.store).renew_after_rollback((known, *own_writer), &incoming.context)?;
        }
        Ok(self.take_prepared(place).map(|it| it.entry))
    }

    /// The prepared record, if all that it depends on is still the same.
    fn take_prepared(&mut self, place: &Destination) -> Option<PreparedRecord> {
        let key = &self.prepared.as_ref()?.key;
        let basis = self.store.basis(place.clone(), key, self.view.clone())?;
        self.prepared.take_if(|it| it.basis == basis)
    }

    /// Drops a prepared record that its write has not taken. Other writes may get its dots.
    pub(super) fn drop_prepared(&mut self) {
        if let Some(unused) = self.prepared.take() {
            self.store.records.large().forget(&unused.key);
        }
    }
}
