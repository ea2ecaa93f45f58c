//! A write goes to the other owners while its minter syncs. The rule that makes this safe is in
//! `dynamo/version/ahead.rs`.
//!
//! The local store reports twice: before its sync and after it. Another node replies once, before its
//! sync. It is then sent the state like every other owner, and acknowledges it when the sync is done.

use actix::prelude::{AsyncContext, Context, Handler};

use super::WriteCoordinator;
use super::target::ReplicaTarget;
use crate::actors::view::replica::{Ahead, MintReply, Minted, MintedAhead};
use crate::dynamo::node_id::NodeId;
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
        if matches!(self.own_mint, OwnMint::Deciding) {
            self.own_mint = OwnMint::Syncing(Vec::new());
            self.replicate_ahead(&self.view.me.clone(), minted, ctx);
        }
    }
}

impl WriteCoordinator {
    /// How to ask this minter for the state before its sync. A quorum of one would gain nothing.
    pub(super) fn ask_ahead(&mut self, minter: &ReplicaTarget, ctx: &Context<Self>) -> Ahead {
        if self.needed <= 1 || *minter.owner() != minter.node {
            Ahead::No
        } else if minter.node == self.view.me {
            self.own_mint = OwnMint::Deciding;
            Ahead::Message(ctx.address().recipient())
        } else {
            Ahead::Reply
        }
    }

    /// Replicates a state that its minter has not synced, and so without counting the minter.
    pub(super) fn replicate_ahead(
        &mut self,
        minter: &NodeId,
        done: Minted,
        ctx: &mut Context<Self>,
    ) {
        if Mutant::MinterCountsUnsynced.is_chosen() {
            self.quorum.record(minter, Ok(()));
        }
        self.minted = Some(done);
        self.replicate(ctx);
    }

    /// Handles the local store's answer to a write that was sent before the sync. If the minter does not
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
