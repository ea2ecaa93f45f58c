//! One write, from the client's request to the last replica's reply.
//!
//! Read a quorum, if the write needs that → mint (give the write its dot) at one owner → replicate to
//! the others, if possible while the minter syncs → answer at the quorum → wait for late replicas →
//! leave hints for owners that missed it. Unless the request is strict, a fallback replaces an owner
//! that is away. A ring that changes in between is followed.

mod ahead;
mod answer;
mod hints;
mod prepare;
mod target;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use actix::prelude::{Actor, ActorContext, ActorFutureExt, AsyncContext, Context, WrapFuture};
use bytes::Bytes;
use slog::{debug, warn};
use tokio::time::{Instant, timeout_at};

use self::ahead::OwnMint;
use self::target::ReplicaTarget;
use crate::actors::requests::replica_router::{ReplicaRouter, RequestLog};
use crate::actors::requests::request::{AnswerTo, Applied, Failure, Write, WriteAnswer};
use crate::actors::view::replica::{MintReply, Minted, ReplicaMint, ReplicaWrite};
use crate::actors::view::ring_view::View;
use crate::actors::view::timely::timely;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::{Acks, Decision, Fault, WriteQuorum};
use crate::dynamo::ring::{Placement, Ring};
use crate::dynamo::version::{Clock, Condition, Mint, Reason, RequestId, State, WriteKind};
use crate::wire::state::decode_state;

/// The most changes of the ring that one write follows.
const MAX_RING_CHANGES: u32 = 8;

/// How long reachable owners are awaited although hints would meet the quorum. An owner that returns may
/// be read before it has its hints, and the other owners must then have the write.
const OWNERS_FIRST: Duration = Duration::from_millis(500);

/// Owns one client's write.
pub struct WriteCoordinator {
    router: ReplicaRouter,
    write: Write,
    request: RequestId,
    needed: usize,
    deadline: Instant,
    reply: Option<AnswerTo<WriteAnswer>>,
    log: RequestLog,
    view: Arc<View>,
    ring_changes: u32,
    /// The cluster's time by which the write is judged; 0 while nothing that it meets expires.
    now: u64,
    /// The result of the read before the write, if there was one.
    first_read: Option<(State, Acks)>,
    /// Owners that may mint, the preferred one last.
    untried: Vec<NodeId>,
    /// Owners that seem unreachable. They are tried when no fallback is left.
    last_resort: Vec<NodeId>,
    /// Whether the quorum knows the fallbacks.
    has_fallbacks: bool,
    /// Whether some attempt to mint may have succeeded unseen.
    doubtful: bool,
    own_mint: OwnMint,
    minted: Option<Minted>,
    quorum: WriteQuorum,
    /// Until when the owners' own acknowledgements are preferred to hints.
    owners_until: Instant,
    /// The number of pending replica calls.
    open: usize,
}

impl WriteCoordinator {
    /// A coordinator for one write; `anonymous` identifies it if its client did not.
    #[must_use]
    pub fn new(
        router: ReplicaRouter,
        write: Write,
        anonymous: RequestId,
        deadline: Instant,
        reply: impl Into<AnswerTo<WriteAnswer>>,
    ) -> Self {
        let view = router.view();
        let log = router.request_log(&write.options);
        let request = write.request.unwrap_or(anonymous);
        let needed = router.write_quorum(write.options.quorum);
        let nowhere = Placement {
            owners: Vec::new(),
            incoming: None,
        };
        Self {
            router,
            write,
            request,
            needed,
            deadline,
            reply: Some(reply.into()),
            log,
            view,
            ring_changes: 0,
            now: 0,
            first_read: None,
            untried: Vec::new(),
            last_resort: Vec::new(),
            has_fallbacks: false,
            doubtful: false,
            own_mint: OwnMint::No,
            minted: None,
            quorum: WriteQuorum::new(&nowhere, 1),
            owners_until: deadline,
            open: 0,
        }
    }

    /// Starts, or starts over under a newer ring, at the first owner that is likely to answer.
    fn plan_mint(&mut self, ctx: &mut Context<Self>) {
        self.view = self.router.view();
        let Some(ring) = self.view.ring_to_serve().cloned() else {
            return self.fail(Failure::NotServing, ctx);
        };
        let placement = ring.placement(self.write.key.hash().partition());
        self.reset_quorum(placement);
        if self.write.options.strict
            && let Decision::Failed(shortfall) = self.quorum.foresee(|id| self.router.reaches(id))
        {
            return self.fail_quorum(shortfall, ctx);
        }
        // Conditional writes that race must meet at one minter. Others are fastest on this node.
        self.untried = if self.write.kind == WriteKind::Create || self.is_exact() {
            self.router.in_ring_order(&placement.owners)
        } else {
            self.router.by_preference(&placement.owners)
        };
        self.untried.reverse();
        let (near, far) = (self.untried.drain(..)).partition(|id| self.router.reaches(id));
        (self.untried, self.last_resort) = (near, far);
        if !self.last_resort.is_empty() {
            self.register_fallbacks(&ring);
        }
        self.mint(&ring, ctx);
    }

    fn reset_quorum(&mut self, placement: &Placement) {
        self.quorum = WriteQuorum::new(placement, self.needed);
        if self.write.options.strict {
            self.quorum.discount(|owner| self.router.has_losses(owner));
        }
        self.has_fallbacks = false;
    }

    fn mint(&mut self, ring: &Ring, ctx: &mut Context<Self>) {
        if let Decision::Failed(shortfall) = self.quorum.decide() {
            return self.fail_quorum(shortfall, ctx);
        }
        let Some(minter) = self.next_minter(ring) else {
            return self.fail_quorum(self.quorum.shortfall(), ctx);
        };
        let left = self.deadline.saturating_duration_since(Instant::now());
        // A silent node must not use up the time of the remaining candidates.
        let others = self.untried.len() + self.quorum.spare() + self.last_resort.len();
        let share = left / u32::try_from(others + 1).unwrap_or(u32::MAX);
        let context = minter.context(ring.epoch, Instant::now() + share, self.log.trace());
        let ahead = self.ask_ahead(&minter, ctx);
        let message = ReplicaMint {
            key: self.write.key.clone(),
            mint: self.as_mint(),
            context,
            ahead,
        };
        let sent = self.router.replica(&minter.node).mint.send(message);
        let sent = timely(context.deadline, sent).into_actor(self);
        let arrived = sent.map(move |outcome, act, ctx| {
            let outcome = outcome.map(|sent| sent.unwrap_or(Err(Fault::Broken)));
            let outcome = outcome.unwrap_or(Err(Fault::TimedOut));
            match std::mem::replace(&mut act.own_mint, OwnMint::No) {
                OwnMint::No | OwnMint::Deciding => act.mint_outcome(&minter, outcome, ctx),
                OwnMint::Syncing(early) => act.synced(minter, &outcome, early, ctx),
            }
        });
        ctx.spawn(arrived);
    }

    fn as_mint(&self) -> Mint {
        let merged = (self.first_read.as_ref()).map(|(state, _)| Box::new(state.clone()));
        let seen = match (self.write.kind, &self.write.clock, &merged) {
            (_, Some(clock), _) => clock.clone(),
            (WriteKind::Delete, None, Some(merged)) => Clock::from(merged.context.clone()),
            (WriteKind::Put, None, Some(merged)) => Clock::of(merged),
            // A create covers the expired values.
            (WriteKind::Create, None, Some(merged)) => Clock::from(merged.expired(self.now)),
            _ => Clock::default(),
        };
        Mint {
            kind: self.write.kind,
            seen,
            exact: self.is_exact(),
            body: self.write.body.clone(),
            request: self.request,
            remember: if self.doubtful {
                Some(Reason::Doubtful)
            } else {
                (self.write.request.is_some() && self.write.remember).then_some(Reason::Keyed)
            },
            merged,
        }
    }

    fn mint_outcome(
        &mut self,
        minter: &ReplicaTarget,
        outcome: Result<MintReply, Fault>,
        ctx: &mut Context<Self>,
    ) {
        if self.reply.is_none() {
            return;
        }
        match outcome {
            Ok(MintReply::Minted(done)) => {
                self.minted = Some(done);
                minter.record(&mut self.quorum, Ok(()));
                self.replicate(ctx);
            }
            Ok(MintReply::Unsynced(done)) => self.replicate_ahead(&minter.node, done, ctx),
            Ok(MintReply::AlreadyExists(state)) => {
                let failure = if self.write.condition == Condition::Any {
                    Failure::AlreadyExists
                } else {
                    Failure::ConditionFailed
                };
                self.refused(&state, failure, ctx);
            }
            Ok(MintReply::NothingToDelete(state)) => {
                let not_found = |s: State, acks| Failure::NotFound(Clock::of(&s), acks);
                self.refused(&state, not_found, ctx);
            }
            // The refusal shows the values to merge, which takes a quorum read.
            Ok(MintReply::TooManySiblings(_)) if self.first_read.is_none() => self.read_first(ctx),
            Ok(MintReply::TooManySiblings(state)) => {
                self.refused(&state, Failure::TooManySiblings, ctx);
            }
            Ok(MintReply::RequestReused) => self.fail(Failure::RequestReused, ctx),
            // An owner that has left does not refuse: it is unreachable.
            Err(fault) if !fault.may_have_applied() && self.follow_ring() => self.plan_mint(ctx),
            Err(fault) => {
                debug!(self.log.open(), "a mint failed"; "quorate.peer" => %minter.node,
                    "quorate.fault" => ?fault);
                self.doubtful |= fault.may_have_applied();
                let Some(ring) = self.view.ring.clone() else {
                    return self.fail(Failure::NotServing, ctx);
                };
                self.register_fallbacks(&ring);
                minter.record(&mut self.quorum, Err(fault));
                self.mint(&ring, ctx);
            }
        }
    }

    fn refused(
        &mut self,
        state: &Bytes,
        failure: impl FnOnce(State, Acks) -> Failure,
        ctx: &mut Context<Self>,
    ) {
        let acks = self.first_read.as_ref().map(|(_, acks)| *acks);
        let acks = acks.unwrap_or_default();
        match decode_state(state) {
            Ok(state) => {
                let now = self.router.time().now().unwrap_or(self.now);
                self.fail(failure(state.at(now).into_owned(), acks), ctx);
            }
            Err(error) => {
                warn!(self.log.open(), "invalid record state from the writing owner";
                    "error.message" => %error);
                self.fail_quorum(self.quorum.shortfall(), ctx);
            }
        }
    }

    /// Sends the minted state to every other owner, old and new, or to a fallback for it.
    fn replicate(&mut self, ctx: &mut Context<Self>) {
        let Some(ring) = self.view.ring.clone() else {
            return;
        };
        self.owners_until = Instant::now() + OWNERS_FIRST;
        let placement = ring.placement(self.write.key.hash().partition());
        for owner in placement.writers() {
            let syncs = *owner == self.view.me && matches!(self.own_mint, OwnMint::Syncing(_));
            if syncs || self.quorum.is_filled(owner) {
                continue;
            }
            let is_silent =
                (self.quorum.outcome(owner)).is_some_and(|o| o.is_err_and(Fault::is_silence));
            let fallback = if is_silent || !self.router.reaches(owner) {
                self.register_fallbacks(&ring);
                self.fallback_for(owner, &ring)
            } else {
                None
            };
            let target = fallback.unwrap_or_else(|| ReplicaTarget::home(owner.clone()));
            self.send(target, &ring, ctx);
        }
        self.decide(self.quorum.decide(), ctx);
    }

    fn send(&mut self, target: ReplicaTarget, ring: &Ring, ctx: &mut Context<Self>) {
        let Some(done) = &self.minted else {
            return;
        };
        let deadline = self.replica_deadline(ring);
        let message = ReplicaWrite {
            key: self.write.key.clone(),
            state: done.state.clone(),
            context: target.context(ring.epoch, deadline, self.log.trace()),
        };
        let epoch = ring.epoch;
        let taken = self.router.replica(&target.node).write.send(message);
        let taken = timeout_at(deadline, taken).into_actor(self);
        let arrived = taken.map(move |outcome, act, ctx| {
            let outcome = outcome.map(|taken| taken.unwrap_or(Err(Fault::Broken)));
            act.write_outcome(epoch, &target, outcome.unwrap_or(Err(Fault::TimedOut)), ctx);
        });
        self.open += 1;
        ctx.spawn(arrived);
    }

    fn write_outcome(
        &mut self,
        epoch: u64,
        target: &ReplicaTarget,
        outcome: Result<(), Fault>,
        ctx: &mut Context<Self>,
    ) {
        if let OwnMint::Syncing(early) = &mut self.own_mint {
            return early.push((target.clone(), outcome));
        }
        self.open -= 1;
        let may_be_stale = outcome.is_err();
        if may_be_stale && self.reply.is_some() && self.view.epoch() == epoch && self.follow_ring()
        {
            return self.replicate_again(ctx);
        }
        if self.view.epoch() != epoch {
            // All replicas were asked again under the newer ring. An acknowledgement under the older one
            // does not count, since reads under the newer one may miss it.
            return self.decide(self.quorum.decide(), ctx);
        }
        if let Err(fault) = outcome {
            debug!(self.log.open(), "a replica did not take a write";
                "quorate.peer" => %target.node, "quorate.fault" => ?fault);
            self.replace(target, fault, ctx);
        } else {
            target.record(&mut self.quorum, outcome);
        }
        self.decide(self.quorum.decide(), ctx);
    }

    /// Replaces a failed node by the next fallback. If none is left, asks the owner itself, unless
    /// it was tried already.
    fn replace(&mut self, failed: &ReplicaTarget, fault: Fault, ctx: &mut Context<Self>) {
        let Some(ring) = self.view.ring.clone() else {
            return;
        };
        self.register_fallbacks(&ring);
        failed.record(&mut self.quorum, Err(fault));
        let owner = failed.owner();
        if self.quorum.is_filled(owner) || fault.is_about_the_ring() {
            return;
        }
        let untried = self.quorum.outcome(owner).is_none();
        let next = self.fallback_for(owner, &ring);
        if let Some(target) = next.or_else(|| untried.then(|| ReplicaTarget::home(owner.clone()))) {
            self.send(target, &ring, ctx);
        }
    }

    /// Restarts the count after the owners have changed. The minter is asked again too, since it
    /// must know the new ring.
    fn replicate_again(&mut self, ctx: &mut Context<Self>) {
        if let Some(ring) = self.view.ring.clone() {
            self.reset_quorum(ring.placement(self.write.key.hash().partition()));
            self.replicate(ctx);
        }
    }

    /// Switches to a newer ring, and returns whether there was one.
    fn follow_ring(&mut self) -> bool {
        let newer = self.router.view();
        if newer.epoch() <= self.view.epoch() || self.ring_changes >= MAX_RING_CHANGES {
            return false;
        }
        self.ring_changes += 1;
        self.view = newer;
        true
    }
}

impl Actor for WriteCoordinator {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        let left: Duration = self.deadline.saturating_duration_since(Instant::now());
        ctx.run_later(left, |act, ctx| {
            // A mint in flight at the deadline may yet be applied.
            let sent = act.view.ring.is_some() && (act.first_read.is_some() || !act.reads_first());
            let applied = if sent { Applied::Unknown } else { Applied::No };
            act.answer(Err(Failure::DeadlineExceeded(applied)));
            ctx.stop();
        });
        self.begin(ctx);
    }

    fn stopped(&mut self, _ctx: &mut Self::Context) {
        self.store_hints();
    }
}
