//! A write that this node mints goes to the other owners while its own store syncs. The rule that makes
//! this safe is in `dynamo/version/ahead.rs`.

use actix::prelude::{Context, Handler};

use super::WriteCoordinator;
use super::target::ReplicaTarget;
use crate::actors::view::replica::{MintReply, MintedAhead};
use crate::dynamo::quorum::Fault;
use crate::mutant::Mutant;

/// How far this node's own store is with a write that may go ahead.
pub(super) enum OwnMint {
    /// It has none, or has answered.
    No,
    Deciding,
    /// The write went ahead. Outcomes of other replicas wait here, so that a client with an answer finds the
    /// write on this node.
    Syncing(Vec<ReplicaOutcome>),
}

type ReplicaOutcome = (ReplicaTarget, Result<(), Fault>);

impl Handler<MintedAhead> for WriteCoordinator {
    type Result = ();

    fn handle(&mut self, MintedAhead(minted): MintedAhead, ctx: &mut Context<Self>) {
        // The store's answer, or the end of its time, may have come first.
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
    /// The minter has answered a write that went ahead. Unless it holds that state, it is sent it like any
    /// other owner.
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
