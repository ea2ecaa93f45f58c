//! Another replica's state, prepared on the thread that received it.
//!
//! The store keeper is one thread, and the first to saturate. A received state usually replaces the
//! record as it is, so the keeper then neither decodes, encodes nor digests it.

use std::sync::Arc;

use slog::error;

use super::batch::{GroupCommit, Stop};
use super::staged::{StagedRecord, mark};
use crate::actors::view::replica::ReplicaWrite;
use crate::dynamo::merkle::Mark;
use crate::dynamo::quorum::Fault;
use crate::dynamo::version::{State, sync};
use crate::wire::state::{StateError, decode_state_or_excerpt, encode_state};

/// A write of a replica's state, ready for a commit.
#[derive(Debug, Clone)]
pub struct ReceivedWrite {
    pub(super) write: ReplicaWrite,
    pub(super) state: Arc<Result<State, StateError>>,
    /// The state's entry in the digests, if this node would encode it to the same bytes. A newer
    /// node may have added fields.
    pub(super) mark: Option<Mark>,
}

impl From<ReplicaWrite> for ReceivedWrite {
    fn from(write: ReplicaWrite) -> Self {
        let state = Arc::new(decode_state_or_excerpt(&write.state));
        let decoded = (*state).as_ref().ok();
        let mark = decoded
            .filter(|state| !state.is_excerpt() && encode_state(state) == write.state)
            .map(|state| mark(&write.key, state, &write.state));
        Self { write, state, mark }
    }
}

impl GroupCommit<'_> {
    pub(super) fn merge_received(
        &mut self,
        entry: &mut StagedRecord,
        given: &ReceivedWrite,
    ) -> Result<(), Stop> {
        let write = &given.write;
        if self.discards(&write.key) {
            return Ok(());
        }
        entry.check_undamaged()?;
        let incoming = (*given.state).as_ref().map_err(|why| {
            error!(self.store.log, "unreadable record state from a replica";
                "error.message" => why.to_string());
            Fault::Unreachable
        })?;
        (self.store).renew_after_rollback(entry.history(), &incoming.context)?;
        if self.take_prepared(entry, &*given.state).is_some() {
            return Ok(());
        } else if incoming.is_excerpt() {
            return self.merge_excerpt((&write.key, entry), incoming);
        }
        self.store.join_rows(&write.key, entry)?;
        entry.check_undamaged()?;
        if *incoming != entry.state {
            let now = self.store.age(self.now);
            (self.store.requests).note_received(&entry.state, incoming, now);
            let merged = sync(&entry.state, incoming);
            self.note_merge((&write.key, entry), &merged);
            entry.set_state(merged, entry.own_actor);
            if entry.state == *incoming {
                entry.received = given.mark.map(|mark| (write.state.clone(), mark));
            }
        }
        Ok(())
    }
}
