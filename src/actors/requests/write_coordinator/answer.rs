//! When a write is answered, and how.

use actix::prelude::{ActorContext, AsyncContext, Context};
use slog::warn;
use tokio::time::Instant;

use super::WriteCoordinator;
use crate::actors::requests::request::{Applied, Failure, WriteAnswer};
use crate::crash_point::CrashPoint;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::{Decision, Fault, Shortfall};
use crate::dynamo::version::{Body, tag_of};
use crate::limits::SIBLINGS_WARN;

impl WriteCoordinator {
    pub(super) fn decide(&mut self, decision: Decision, ctx: &mut Context<Self>) {
        match (decision, &self.minted) {
            (Decision::Done, Some(_)) if self.reply.is_some() && self.awaits_owners() => {
                let left = self.owners_until.saturating_duration_since(Instant::now());
                ctx.run_later(left, |act, ctx| act.decide(act.quorum.decide(), ctx));
            }
            (Decision::Done, Some(_)) if self.reply.is_none() => CrashPoint::Answered.pass(),
            (Decision::Done, Some(done)) => {
                CrashPoint::QuorumMet.pass();
                let answer = WriteAnswer {
                    clock: done.answer.clone(),
                    siblings: done.siblings,
                    wraps: done.wraps,
                    tag: (done.siblings == 1 && self.write.body != Body::Tombstone)
                        .then(|| tag_of([self.request])),
                    acks: self.quorum.acks(),
                };
                self.warn_of_siblings(answer.siblings);
                self.answer(Ok(answer));
            }
            (Decision::Failed(shortfall), _) if self.reply.is_some() => {
                self.fail_quorum(shortfall, ctx);
            }
            (Decision::Done | Decision::Wait | Decision::Failed(_), _) => {}
        }
        if self.open == 0 && self.reply.is_none() {
            ctx.stop();
        }
    }

    fn awaits_owners(&self) -> bool {
        let is_reachable = |owner: &NodeId| self.router.reaches(owner);
        self.quorum.may_do_without_hints(is_reachable) && Instant::now() < self.owners_until
    }

    fn warn_of_siblings(&self, siblings: usize) {
        if siblings >= SIBLINGS_WARN {
            let hash = format!("{:016x}", self.write.key.hash().as_u64());
            warn!(self.log.open(), "a key has many siblings: its writers do not merge what they read";
                "quorate.key.hash" => hash, "quorate.siblings" => siblings);
        }
    }

    pub(super) fn fail_quorum(&mut self, shortfall: Shortfall, ctx: &mut Context<Self>) {
        let full = self
            .quorum
            .faults()
            .any(|fault| fault == Fault::StorageFull);
        let failure = if full {
            Failure::StorageFull(self.applied())
        } else {
            Failure::QuorumNotMet(shortfall, self.applied())
        };
        self.fail(failure, ctx);
    }

    fn applied(&self) -> Applied {
        if self.minted.is_some() || self.doubtful {
            Applied::Unknown
        } else {
            Applied::No
        }
    }

    /// If an earlier minter may have applied the write, a later refusal has an unknown outcome.
    pub(super) fn fail(&mut self, failure: Failure, ctx: &mut Context<Self>) {
        let failure = if self.doubtful && failure.applied() == Applied::No {
            Failure::QuorumNotMet(self.quorum.shortfall(), Applied::Unknown)
        } else {
            failure
        };
        self.answer(Err(failure));
        if self.open == 0 {
            ctx.stop();
        }
    }

    pub(super) fn answer(&mut self, answer: Result<WriteAnswer, Failure>) {
        if let Some(reply) = self.reply.take() {
            reply.send(answer);
        }
    }
}
