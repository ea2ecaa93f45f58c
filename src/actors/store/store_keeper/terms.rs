//! Stores this node's promises, and fences the writes of strong keys by them.

use actix::{Context, Handler, Message};

use super::StoreKeeper;
use super::batch::GroupCommit;
use super::store::Store;
use crate::actors::store::local_reader::LocalRecords;
use crate::actors::view::replica::{ReplicaDecide, ReplicaWrite};
use crate::dynamo::handover::PartitionSet;
use crate::dynamo::quorum::Fault;
use crate::dynamo::ring::OwnerSet;
use crate::dynamo::terms::{OwnTerms, TermTable};
use crate::dynamo::update::LockStep;
use crate::storage::{Engine, EngineError, Mutation};
use crate::wire::state::decode_stamp;

/// The name under which the promises are stored.
const META_PROMISES: &str = "promises";

/// Raises this node's promises, durably. It then holds those terms of `won` that are above its earlier promises.
#[derive(Debug, Default, Message)]
#[rtype(result = "Result<(), Fault>")]
pub struct PromiseTerms {
    pub agreed: TermTable,
    pub won: TermTable,
}

/// Publishes the stored promises. A node that starts holds no term.
pub(super) fn load(engine: &dyn Engine, records: &LocalRecords) -> Result<(), EngineError> {
    records.promises().publish(OwnTerms {
        promises: engine.note(META_PROMISES)?.unwrap_or_default(),
        held: PartitionSet::default(),
    });
    Ok(())
}

impl Store {
    /// Ends this node's terms after it has lost a batch. Other owners may have the stamps of that batch.
    pub(super) fn end_terms(&self) {
        let board = self.records.promises();
        board.publish(OwnTerms {
            promises: board.load().promises.clone(),
            held: PartitionSet::default(),
        });
    }
}

impl GroupCommit<'_> {
    /// Checks that a fenced write is of a term that this node has not promised to refuse.
    pub(super) fn check_fence(&mut self, write: &ReplicaWrite) -> Result<(), Fault> {
        if write.context.set != OwnerSet::Strong {
            return Ok(());
        }
        self.must_sync = true;
        let era = self.view.ring.as_ref().map_or(0, |ring| ring.era());
        let (terms, term) = (
            self.store.records.promises().load(),
            decode_stamp(&write.state).term,
        );
        let is_accepted = terms.accepts(write.key.hash().partition(), term, era);
        is_accepted.then_some(()).ok_or(Fault::Fenced)
    }

    /// Checks that this node holds the term in which it is to decide a write of a strong key, and that no backup has
    /// paused such writes.
    pub(super) fn check_term(&mut self, asked: &ReplicaDecide) -> Result<(), Fault> {
        let Some(call) = &asked.write.terms.strong else {
            return Ok(());
        };
        self.must_sync = true;
        self.store.requests.confirm_receipts(&call.confirmed);
        let era = self.view.ring.as_ref().map_or(0, |ring| ring.era());
        let terms = self.store.records.promises().load();
        let is_held = call.term.era == era && terms.holds(asked.key.hash().partition(), call.term);
        is_held.then_some(()).ok_or(Fault::Fenced)?;
        let is_exempt = asked
            .write
            .lock_step()
            .is_some_and(LockStep::is_about_lease);
        let is_paused = !is_exempt && self.store.records.backup_pauses().is_any();
        (!is_paused).then_some(()).ok_or(Fault::Overloaded)
    }
}

impl Handler<PromiseTerms> for StoreKeeper {
    type Result = Result<(), Fault>;

    /// Earlier writes are committed first, so a reader that sees the new promise sees them too.
    fn handle(&mut self, asked: PromiseTerms, _: &mut Context<Self>) -> Self::Result {
        self.finish_pending()?;
        let board = self.store.records.promises().clone();
        let before = board.load().clone();
        let after = before.after(&asked.agreed, &asked.won);
        if after != *before {
            let encoded = rmp_serde::to_vec(&after.promises).or(Err(Fault::Broken))?;
            let change = Mutation::Meta(META_PROMISES, encoded.into());
            (self.store.commit_synced(vec![change])).map_err(|error| self.failed(&error))?;
            board.publish(after);
        }
        Ok(())
    }
}
