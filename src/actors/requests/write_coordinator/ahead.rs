//! A write that this node mints goes to the other owners while its own store syncs. The rule that makes
//! this safe is in `dynamo/version/ahead.rs`.

use actix::prelude::{Context, Handler};

use super::WriteCoordinator;
use super::target::ReplicaTarget;
use crate::actors::view::replica::{MintReply, MintedAhead};
use crate::dynamo::quorum::Fault;
use crate::mutant::Mutant;

impl Handler<MintedAhead> for WriteCoordinator {
    type Result = ();

    fn handle(&mut self, MintedAhead(minted): MintedAhead, ctx: &mut Context<Self>) {
        // The store's answer, or the end of its time, may have come first.
        if !self.mints_here {
            return;
        }
        if Mutant::MinterCountsUnsynced.is_chosen() {
            self.quorum.record(&self.view.me, Ok(()));
        }
        self.minted = Some(minted);
        self.open += 1;
        self.replicate(ctx);
        // Under a newer ring this node is asked like any other.
        self.mints_here = false;
    }
}

impl WriteCoordinator {
    /// The minter has answered a write that went ahead. Unless it holds that state, it is sent it like any
    /// other owner.
    pub(super) fn synced(
        &mut self,
        epoch: u64,
        minter: ReplicaTarget,
        outcome: &Result<MintReply, Fault>,
        ctx: &mut Context<Self>,
    ) {
        self.open -= 1;
        let holds =
            matches!(outcome, Ok(MintReply::Minted(done)) if Some(done) == self.minted.as_ref());
        if let Some(ring) = self.view.ring.clone().filter(|ring| ring.epoch == epoch) {
            if holds {
                minter.record(&mut self.quorum, Ok(()));
            } else {
                self.send(minter, &ring, ctx);
            }
        }
        self.decide(self.quorum.decide(), ctx);
    }
}
