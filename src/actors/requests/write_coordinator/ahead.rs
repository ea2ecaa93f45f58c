//! A write that this node mints goes to the other owners while its own store syncs. The rule that makes
//! this safe is in `dynamo/version/ahead.rs`.

use actix::prelude::{Context, Handler};

use super::WriteCoordinator;
use super::target::ReplicaTarget;
use crate::actors::view::replica::{MintReply, MintedAhead};
use crate::dynamo::quorum::Fault;
use crate::mutant::Mutant;

/// The progress of a local mint that may be replicated before its sync.
pub(super) enum OwnMint {
    /// No local mint is pending.
    No,
    Deciding,
    /// The write was sent before the sync. Outcomes of other replicas wait here, so that a client
    /// with an answer finds the write on this node.
    Syncing(Vec<ReplicaOutcome>),
}

type ReplicaOutcome = (ReplicaTarget, Result<(), Fault>);

impl Handler<MintedAhead> for WriteCoordinator {
    type Result = ();

    fn handle(&mut self, MintedAhead(minted): MintedAhead, ctx: &mut Context<Self>) {
        // The store's answer or its timeout may have come first.
        if !matches!(self.own_mint, OwnMint::Deciding) {
            return;
        }
        if Mutant::MinterCountsUnsynced.is_chosen() {
            self.quorum.record(&self.view.me, Ok(()));
        }
        self.minted = Some(minted);
        self.own_mint = OwnMint::Syncing(Vec::new());
        self.replicate(ctx);
    }
}

impl WriteCoordinator {
    /// Handles the minter's answer to a write that was sent before the sync. If the minter does not
    /// hold that state, it receives it like any other owner.
    pub(super) fn synced(
        &mut self,
        minter: ReplicaTarget,
        outcome: &Result<MintReply, Fault>,
        early: Vec<ReplicaOutcome>,
        ctx: &mut Context<Self>,
    ) {
        let Some(ring) = self.view.ring.clone() else {
            return;
        };
        if matches!(outcome, Ok(MintReply::Minted(done)) if Some(done) == self.minted.as_ref()) {
            minter.record(&mut self.quorum, Ok(()));
        } else {
            self.send(minter, &ring, ctx);
        }
        self.decide(self.quorum.decide(), ctx);
        for (target, outcome) in early {
            self.write_outcome(ring.epoch, &target, outcome, ctx);
        }
    }
}
