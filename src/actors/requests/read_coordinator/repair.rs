//! Read repair: before the answer in strict mode, and otherwise after it, as background work.

use std::time::Duration;

use actix::prelude::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use bytes::Bytes;
use slog::debug;
use tokio::time::Instant;

use super::ReadCoordinator;
use crate::actors::requests::read_counts::Counted;
use crate::actors::requests::request::{Applied, Failure, ReadAnswer};
use crate::actors::view::background::WorkKind;
use crate::actors::view::replica::{ReplicaContext, ReplicaWrite};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::{Decision, Fault};
use crate::wire::state::encode_state;

/// How long the repair of a stale replica may take.
const REPAIR_TIME: Duration = Duration::from_secs(4);

impl ReadCoordinator {
    /// Answers if enough owners hold the merged state, and otherwise writes it back first. Later
    /// replies do not change that state.
    pub(super) fn write_back_or_answer(&mut self, ctx: &mut Context<Self>) {
        if self.back.is_some() {
            return;
        }
        let Some(ring) = self.view.ring.clone() else {
            return self.answer_and_stop(Err(Failure::NotServing), ctx);
        };
        let placement = ring.placement(self.key.hash().partition());
        let back = self
            .quorum
            .write_back(placement, self.router.write_quorum(None));
        if back.is_owed {
            self.router.counts().count(Counted::WriteBack);
            let state = encode_state(&back.merged);
            for node in &back.missing {
                self.send_back(node.clone(), state.clone(), ctx);
            }
            self.back = Some((back, self.quorum.acks()));
            self.decide_write_back(ctx);
        } else {
            let acks = self.quorum.acks();
            self.answer(Ok(ReadAnswer {
                state: back.merged,
                acks,
            }));
            self.stop_when_done(ctx);
        }
    }

    fn send_back(&mut self, node: NodeId, state: Bytes, ctx: &mut Context<Self>) {
        let context = ReplicaContext {
            epoch: self.view.epoch(),
            set: self.set,
            deadline: self.deadline,
            trace: Some(self.log.trace()),
        };
        let key = self.key.clone();
        let message = ReplicaWrite {
            key,
            state,
            context,
        };
        let sent = self.router.replica(&node).write.send(message);
        let round = self.round;
        let arrived = sent.into_actor(self).map(move |outcome, act, ctx| {
            act.open -= 1;
            let outcome = outcome.unwrap_or(Err(Fault::Broken));
            if let (Some((back, _)), true) = (&mut act.back, act.round == round) {
                back.quorum.record(&node, outcome);
                act.decide_write_back(ctx);
            } else {
                act.stop_when_done(ctx);
            }
        });
        self.open += 1;
        ctx.spawn(arrived);
    }

    fn decide_write_back(&mut self, ctx: &mut Context<Self>) {
        let Some((back, acks)) = &self.back else {
            return;
        };
        match back.quorum.decide() {
            Decision::Done if self.reply.is_some() => {
                let (state, acks) = (back.merged.clone(), *acks);
                self.answer(Ok(ReadAnswer { state, acks }));
            }
            Decision::Failed(_) if self.reply.is_some() && self.find_other_owners() => {
                return self.ask(ctx);
            }
            Decision::Failed(shortfall) => {
                self.answer(Err(Failure::QuorumNotMet(shortfall, Applied::No)));
            }
            Decision::Done | Decision::Wait => {}
        }
        self.stop_when_done(ctx);
    }

    /// The faults of this round's reads and write-backs.
    pub(super) fn faults(&self) -> impl Iterator<Item = Fault> + '_ {
        let back = self.back.iter().flat_map(|(back, _)| back.quorum.faults());
        self.quorum.faults().iter().copied().chain(back)
    }

    /// The current and incoming owners outside this read's quorum. During a move they may be as
    /// stale as the replicas that were found behind.
    fn unread_owners(&self) -> Vec<NodeId> {
        let (Some(ring), asked) = (&self.view.ring, self.quorum.owners()) else {
            return Vec::new();
        };
        let placement = ring.placement(self.key.hash().partition());
        let unread_owners = placement.writers().filter(|id| !asked.contains(id));
        unread_owners.cloned().collect()
    }

    /// Repairs the stale replicas, except those that already got the write-back.
    pub(super) fn repair_stale(&mut self) {
        let unread_owners = self.unread_owners();
        let quorum = std::mem::take(&mut self.quorum);
        let Some((mut stale, merged)) = quorum.finish() else {
            return;
        };
        stale.extend(unread_owners);
        if let Some((back, _)) = self.back.take().filter(|(back, _)| back.merged == merged) {
            stale.retain(|node| !back.missing.contains(node));
        }
        let encoded = encode_state(&merged);
        for node in stale {
            // When the queue is full, a later read or anti-entropy does the repair.
            if self.router.background().is_crowded(WorkKind::Repair) {
                self.router.counts().count(Counted::RepairDropped);
                continue;
            }
            debug!(self.log.open(), "repairing a replica that was behind";
                "event.action" => "read-repair", "quorate.peer" => %node);
            self.router.counts().count(Counted::Repair);
            actix::spawn(self.repair(node, encoded.clone()));
        }
    }

    fn repair(&self, node: NodeId, state: Bytes) -> impl Future<Output = ()> + use<> {
        let (router, key) = (self.router.clone(), self.key.clone());
        let (epoch, set) = (self.view.epoch(), self.set);
        let trace = Some(self.log.trace());
        async move {
            let bytes = u64::try_from(state.len()).unwrap_or(u64::MAX);
            router.background().turn(WorkKind::Repair, bytes).await;
            let deadline = Instant::now() + REPAIR_TIME;
            let context = ReplicaContext {
                epoch,
                set,
                deadline,
                trace,
            };
            router.replica(&node).write.do_send(ReplicaWrite {
                key,
                state,
                context,
            });
        }
    }
}
