//! Coordinates one read. It asks as many owners as the quorum needs, and one more for each that
//! fails or is slow. It answers with the merged replies, and then repairs stale replicas. In strict
//! mode it repairs first, so that reads are monotonic.

mod fallbacks;
mod repair;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use actix::prelude::{Actor, ActorContext, ActorFutureExt, AsyncContext, Context, WrapFuture};
use slog::{debug, warn};
use tokio::time::Instant;

use self::fallbacks::Fallbacks;
use crate::actors::requests::read_counts::Counted;
use crate::actors::requests::replica_router::{ReplicaRouter, RequestLog};
use crate::actors::requests::request::{AnswerTo, Applied, Failure, Read, ReadAnswer};
use crate::actors::view::replica::{ReadReply, ReplicaContext, ReplicaRead};
use crate::actors::view::ring_view::View;
use crate::dynamo::key::Key;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::{Acks, Decision, Fault, ReadQuorum, WriteBack};
use crate::dynamo::ring::OwnerSet;
use crate::dynamo::version::State;
use crate::wire::state::decode_state;

/// The most restarts of one read after a change of the ring or a flip of its partition.
const MAX_RESTARTS: u32 = 8;

/// Owns one client's read, or the read before a write.
pub struct ReadCoordinator {
    router: ReplicaRouter,
    key: Key,
    /// Whether the result is written back to a quorum before the answer.
    writes_back: bool,
    /// Whether expired values are hidden. A write needs the state as the owners hold it.
    hides_expired: bool,
    needed: usize,
    /// The number of replies that suffices if no more are available.
    least: usize,
    deadline: Instant,
    reply: Option<AnswerTo<ReadAnswer>>,
    log: RequestLog,
    view: Arc<View>,
    set: OwnerSet,
    restarts: u32,
    unasked: Vec<NodeId>,
    fallbacks: Fallbacks,
    /// The nodes whose replies are pending.
    awaited: Vec<NodeId>,
    quorum: ReadQuorum,
    /// The write-back in progress, and the acknowledgements of the read.
    back: Option<(WriteBack, Acks)>,
    /// Counts restarts, so that replies to an earlier round are ignored.
    round: u32,
    open: usize,
}

impl ReadCoordinator {
    /// A coordinator for a client's read.
    #[must_use]
    pub fn new(
        router: ReplicaRouter,
        read: Read,
        deadline: Instant,
        reply: impl Into<AnswerTo<ReadAnswer>>,
    ) -> Self {
        let (view, log) = (router.view(), router.request_log(&read.options));
        let (needed, strict) = (router.read_quorum(read.options.quorum), read.options.strict);
        Self {
            router,
            key: read.key,
            writes_back: strict,
            hides_expired: true,
            needed,
            least: needed,
            deadline,
            reply: Some(reply.into()),
            log,
            view,
            set: OwnerSet::Current,
            restarts: 0,
            unasked: Vec::new(),
            fallbacks: Fallbacks::new(strict),
            awaited: Vec::new(),
            back: None,
            quorum: ReadQuorum::default(),
            round: 0,
            open: 0,
        }
    }

    /// A coordinator for the read before a write. It asks R owners, and settles for the write's own
    /// quorum if fewer answer. A value that it misses becomes a sibling.
    #[must_use]
    pub fn for_write(
        router: ReplicaRouter,
        read: Read,
        deadline: Instant,
        reply: impl Into<AnswerTo<ReadAnswer>>,
    ) -> Self {
        let (needed, least) = (router.read_quorum(None), read.options.quorum);
        Self {
            writes_back: false,
            hides_expired: false,
            needed,
            least: least.unwrap_or(needed),
            ..Self::new(router, read, deadline, reply)
        }
    }

    /// Asks the owners, from the start.
    fn ask(&mut self, ctx: &mut Context<Self>) {
        let Some(ring) = self.view.ring_to_serve() else {
            return self.answer_and_stop(Err(Failure::NotServing), ctx);
        };
        let placement = ring.placement(self.key.hash().partition());
        self.quorum = ReadQuorum::new(placement, self.set, self.needed);
        let mut order = if self.set == OwnerSet::Current {
            self.router.for_reading(&self.quorum.owners())
        } else {
            // The incoming owners stay in front, since some of them count for both quorums.
            self.router.by_preference(&self.quorum.owners())
        };
        if self.writes_back {
            // Nodes that stay owners go first: their replies need no write-back before the answer.
            order.sort_by_key(|id| !(placement.keeps(id) && self.router.reaches(id)));
        }
        self.fallbacks.forget();
        self.insert_fallbacks(&mut order);
        order.reverse();
        self.unasked = order;
        self.awaited.clear();
        self.back = None;
        self.round += 1;
        if self.router.asks_all() {
            // Fallbacks are skipped: their empty reply does not prove that the key is absent.
            let is_near =
                |id: &NodeId| self.fallbacks.role(id).is_none() && self.router.reaches(id);
            let all = std::mem::take(&mut self.unasked).into_iter();
            let (near, far): (Vec<_>, Vec<_>) = all.partition(is_near);
            self.unasked = far;
            for node in near.into_iter().rev() {
                self.ask_node(node, ctx);
            }
        }
        self.ask_needed(ctx);
        self.decide(self.quorum.decide(), ctx);
    }

    /// Asks the nodes that a quorum still needs, in order. During a move there are two quorums.
    fn ask_needed(&mut self, ctx: &mut Context<Self>) {
        let next = |act: &Self| {
            let mut unasked = act.unasked.iter();
            unasked.rposition(|node| act.quorum.wants(act.fallbacks.owner(node)))
        };
        while let Some(place) = next(self) {
            let node = self.unasked.remove(place);
            self.ask_node(node, ctx);
        }
    }

    fn ask_node(&mut self, node: NodeId, ctx: &mut Context<Self>) {
        self.quorum.ask(self.fallbacks.owner(&node));
        let role = self.fallbacks.role(&node);
        let context = ReplicaContext {
            epoch: self.view.epoch(),
            set: role.unwrap_or_else(|| self.set_of(&node)),
            deadline: self.deadline,
            trace: Some(self.log.trace()),
        };
        let sent = self.router.replica(&node).read.send(ReplicaRead {
            key: self.key.clone(),
            context,
        });
        let (round, asked) = (self.round, Instant::now());
        self.awaited.push(node.clone());
        let arrived = sent.into_actor(self).map(move |outcome, act, ctx| {
            act.open -= 1;
            if matches!(outcome, Ok(Ok(_))) && node != act.view.me {
                act.router.replied(asked.elapsed());
            }
            act.outcome(round, &node, outcome.unwrap_or(Err(Fault::Broken)), ctx);
        });
        self.open += 1;
        ctx.spawn(arrived);
    }

    /// The owner set under which an owner of a moving partition is addressed.
    fn set_of(&self, owner: &NodeId) -> OwnerSet {
        if self.quorum.reads(owner) {
            self.set
        } else {
            OwnerSet::Current
        }
    }

    /// Sets the timer: for the next hedge while a replica is left to ask, otherwise for the deadline.
    fn await_timer(&self, hedge_after: Duration, ctx: &mut Context<Self>) {
        let left = self.deadline.saturating_duration_since(Instant::now());
        if self.unasked.is_empty() || hedge_after >= left {
            ctx.run_later(left, |act, ctx| {
                act.answer_and_stop(Err(Failure::DeadlineExceeded(Applied::No)), ctx);
            });
        } else {
            ctx.run_later(hedge_after, move |act, ctx| {
                act.hedge(ctx);
                act.await_timer(hedge_after * 2, ctx);
            });
        }
    }

    /// Asks one more replica if the budget for hedges allows it, or if an awaited node is slow and the
    /// next one is not.
    fn hedge(&mut self, ctx: &mut Context<Self>) {
        let mut unasked = self.unasked.iter();
        let could_use = |node: &NodeId| self.quorum.could_use(self.fallbacks.owner(node));
        let next = unasked
            .rposition(could_use)
            .filter(|_| self.reply.is_some());
        let Some((place, next)) = next.and_then(|at| Some((at, self.unasked.get(at)?))) else {
            return;
        };
        let is_stuck = || self.awaited.iter().any(|id| !self.router.prefers(id));
        let helps = self.router.prefers(next) && is_stuck();
        if helps || !self.router.avoids(next) && self.router.may_hedge() {
            self.router.counts().count(Counted::Hedge);
            let next = self.unasked.remove(place);
            self.ask_node(next, ctx);
        }
    }

    fn outcome(
        &mut self,
        round: u32,
        node: &NodeId,
        outcome: Result<ReadReply, Fault>,
        ctx: &mut Context<Self>,
    ) {
        if round != self.round {
            return self.stop_when_done(ctx);
        }
        self.awaited.retain(|id| id != node);
        let outcome = outcome.and_then(|reply| match reply {
            None => Ok(State::default()),
            Some(bytes) => decode_state(&bytes).map_err(|error| {
                warn!(self.log.open(), "invalid record state from a replica";
                    "quorate.peer" => %node, "error.message" => %error);
                Fault::Broken
            }),
        });
        if let Err(fault) = &outcome {
            debug!(self.log.open(), "a replica did not answer";
                "quorate.peer" => %node, "quorate.fault" => ?fault);
            self.replace_failed(node, *fault);
        }
        let decision = match self.fallbacks.role(node) {
            None => self.quorum.record(node, outcome),
            Some(_) => self.quorum.record_hint(self.fallbacks.owner(node), outcome),
        };
        if decision == Decision::Wait {
            self.ask_needed(ctx);
        }
        self.decide(decision, ctx);
    }

    fn decide(&mut self, decision: Decision, ctx: &mut Context<Self>) {
        match decision {
            Decision::Done if self.reply.is_some() && self.writes_back => {
                return self.write_back_or_answer(ctx);
            }
            Decision::Done if self.reply.is_some() => {
                if self.set == OwnerSet::Incoming {
                    let partition = self.key.hash().partition();
                    self.router.read_incoming(&self.view, partition);
                }
                let state = self.quorum.merged();
                self.answer(Ok(ReadAnswer {
                    state,
                    acks: self.quorum.acks(),
                }));
            }
            Decision::Failed(_) if self.reply.is_some() && self.find_other_owners() => {
                return self.ask(ctx);
            }
            Decision::Failed(_) if self.reply.is_some() && self.quorum.settle_for(self.least) => {
                self.ask_needed(ctx);
                return self.decide(self.quorum.decide(), ctx);
            }
            Decision::Failed(shortfall) => {
                self.answer(Err(Failure::QuorumNotMet(shortfall, Applied::No)));
            }
            Decision::Done | Decision::Wait => {}
        }
        self.stop_when_done(ctx);
    }

    /// Switches to a newer ring, or after a refusal about the ring to the other owner set. Returns
    /// whether a retry makes sense. Owners that have left do not refuse: they are unreachable.
    fn find_other_owners(&mut self) -> bool {
        let newer = self.router.view();
        let is_newer = newer.epoch() > self.view.epoch();
        let about_the_ring = is_newer || self.faults().any(Fault::is_about_the_ring);
        if !about_the_ring || self.restarts >= MAX_RESTARTS {
            return false;
        }
        self.restarts += 1;
        let moving = newer.is_moving(self.key.hash().partition());
        self.set = match self.set {
            OwnerSet::Current if moving && !is_newer => OwnerSet::Incoming,
            OwnerSet::Current | OwnerSet::Incoming | OwnerSet::Fallback(_) => OwnerSet::Current,
        };
        self.view = newer;
        is_newer || moving
    }

    fn stop_when_done(&mut self, ctx: &mut Context<Self>) {
        if self.reply.is_none() && self.open == 0 {
            ctx.stop();
        }
    }

    fn answer_and_stop(&mut self, answer: Result<ReadAnswer, Failure>, ctx: &mut Context<Self>) {
        self.answer(answer);
        ctx.stop();
    }

    fn answer(&mut self, answer: Result<ReadAnswer, Failure>) {
        let Some(reply) = self.reply.take() else {
            return;
        };
        match answer {
            Ok(found) if self.hides_expired && found.state.has_ends() => {
                let time = self.router.time().clone();
                actix::spawn(async move {
                    let now = time.wait().await.ok_or(Failure::TimeUnknown);
                    reply.send(now.map(|now| found.without_expired(now)));
                });
            }
            answer => reply.send(answer),
        }
    }
}

impl Actor for ReadCoordinator {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        let partition = self.key.hash().partition();
        if self.router.reads_incoming(&self.view, partition) {
            self.set = OwnerSet::Incoming;
        }
        self.ask(ctx);
        self.await_timer(self.router.hedge_delay(), ctx);
    }

    fn stopped(&mut self, _ctx: &mut Self::Context) {
        self.repair_stale();
    }
}
