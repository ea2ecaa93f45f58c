//! The actor of one write. It carries out the commands of a [`WriteMachine`], and reports their
//! outcomes as events.

mod hints;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use actix::prelude::{
    Actor, ActorContext, ActorFutureExt, AsyncContext, Context, Handler, WrapFuture,
};
use bytes::Bytes;
use slog::{debug, warn};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use self::hints::MissedWrite;
use crate::actors::requests::catch_up::ReplicaDelivery;
use crate::actors::requests::knowledge::RequestKnowledge;
use crate::actors::requests::memory::OperationMemory;
use crate::actors::requests::read_coordinator::ReadCoordinator;
use crate::actors::requests::replica_router::{ReplicaRouter, RequestLog};
use crate::actors::requests::request::{AnswerTo, Failure, Read, Write, WriteAnswer};
use crate::actors::view::replica::{
    Ahead, AppliedUnsynced, ReplicaContext, ReplicaDecide, ReplicaRead,
};
use crate::actors::view::timely::timely;
use crate::crash_point::CrashPoint;
use crate::dynamo::coordinator::{
    MissedOwner, ReplicaTarget, WriteCommand, WriteEvent, WriteMachine, WriteSettings,
};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::Wanted;
use crate::dynamo::ring::{Level, OwnerSet};
use crate::dynamo::update::{DecideRequest, WriteOp};
use crate::dynamo::version::RequestId;
use crate::limits::SIBLINGS_WARN;
use crate::wire::state::{decode_context, is_excerpt};
use crate::wire::value::for_earlier_releases;

/// Owns one client's write.
pub struct WriteCoordinator {
    machine: Box<WriteMachine>,
    node: RequestKnowledge,
    /// The key and the options.
    read: Read,
    /// The node that was last asked to decide, and its role.
    decider: Option<(NodeId, OwnerSet)>,
    memory: OperationMemory,
    deadline: Instant,
    reply: Option<AnswerTo<WriteAnswer>>,
    log: RequestLog,
    /// The commands that are not carried out yet.
    commands: Vec<WriteCommand>,
}

impl WriteCoordinator {
    /// A coordinator for one write; `anonymous` identifies it if its client did not.
    pub fn new(
        router: ReplicaRouter,
        write: Write,
        anonymous: RequestId,
        deadline: Instant,
        reply: impl Into<AnswerTo<WriteAnswer>>,
    ) -> Self {
        let Write {
            mut operation,
            options,
        } = write;
        let (node, mut commands) = (RequestKnowledge::new(router), Vec::new());
        let is_early =
            || (node.router.view().ring.iter()).any(|ring| ring.level() < Level::Operations);
        if let WriteOp::Create(body) | WriteOp::Put(body) = &mut operation.op
            && body.media().is_some()
            && is_early()
            && let Some(earlier) = for_earlier_releases(body)
        {
            *body = earlier;
        }
        let settings = WriteSettings {
            anonymous,
            needed: node.router.write_quorum(options.quorum),
            read_quorum: node.router.read_quorum(None),
            is_strict: options.strict,
            deadline: node.since_start(deadline),
        };
        let key = operation.key.clone();
        Self {
            machine: Box::new(WriteMachine::start(
                operation,
                settings,
                &node,
                &mut commands,
            )),
            log: node.router.request_log(&options),
            node,
            read: Read::whole(key, options),
            decider: None,
            memory: OperationMemory::default(),
            deadline,
            reply: Some(reply.into()),
            commands,
        }
    }

    fn on(&mut self, event: WriteEvent, ctx: &mut Context<Self>) {
        self.machine.handle(event, &self.node, &mut self.commands);
        self.carry_out(ctx);
    }

    fn carry_out(&mut self, ctx: &mut Context<Self>) {
        let mut commands = std::mem::take(&mut self.commands);
        for command in commands.drain(..) {
            match command {
                WriteCommand::AwaitTime => {
                    let time = self.node.router.time().clone();
                    let known = async move { time.wait().await }.into_actor(self);
                    ctx.spawn(known.map(|_, act, ctx| act.on(WriteEvent::TimeAwaited, ctx)));
                }
                WriteCommand::Compare(owner, epoch) => self.compare(owner, epoch, ctx),
                WriteCommand::Read {
                    needs_owner,
                    takes_excerpt,
                } => self.read_first(needs_owner, takes_excerpt, ctx),
                WriteCommand::Decide {
                    target,
                    epoch,
                    write,
                    is_early,
                    until,
                } => {
                    let context = self.context(&target, epoch, until);
                    self.decider = Some((target.node.clone(), context.set));
                    self.decide_write(target, write, is_early, context, ctx);
                }
                WriteCommand::Replicate {
                    target,
                    epoch,
                    state,
                    until,
                } => {
                    let context = self.context(&target, epoch, until);
                    self.replicate(target, state, context, ctx);
                }
                WriteCommand::Wake(at) => {
                    ctx.run_later(self.node.until(at), |act, ctx| {
                        act.on(WriteEvent::Woken, ctx);
                    });
                }
                WriteCommand::Answer(answer) => self.answer(answer),
                WriteCommand::Hint(missed) => self.hint(missed),
            }
        }
        self.commands = commands;
        if self.machine.is_done() {
            ctx.stop();
        }
    }

    fn context(&self, target: &ReplicaTarget, epoch: u64, until: Duration) -> ReplicaContext {
        ReplicaContext {
            epoch,
            set: target.set(),
            deadline: self.node.at(until),
            trace: Some(self.log.trace()),
            room: Some(self.memory.room()),
        }
    }

    fn delivery(&self, to: NodeId, context: ReplicaContext) -> ReplicaDelivery {
        ReplicaDelivery {
            router: self.node.router.clone(),
            key: self.read.key.clone(),
            to,
            context,
            source: self.decider.clone(),
        }
    }

    fn hint(&self, missed: MissedOwner) {
        if is_excerpt(&missed.state) {
            let context = self.context(
                &ReplicaTarget::home(missed.owner.clone()),
                0,
                Duration::ZERO,
            );
            actix::spawn(self.delivery(missed.owner, context).send_on_return());
            return;
        }
        let (router, log) = (self.node.router.clone(), self.log.clone());
        let key = self.read.key.clone();
        actix::spawn(
            MissedWrite {
                router,
                key,
                missed,
                log,
            }
            .store_hint(),
        );
    }

    fn compare(&self, owner: NodeId, epoch: u64, ctx: &mut Context<Self>) {
        let (owner, until) = (
            ReplicaTarget::home(owner),
            self.node.since_start(self.deadline),
        );
        let read = ReplicaRead {
            key: self.read.key.clone(),
            wanted: Wanted::Context,
            context: self.context(&owner, epoch, until),
        };
        let asked = (owner.node != *self.node.router.me()).then(Instant::now);
        let sent = self.node.router.replica(&owner.node).read.send(read);
        ctx.spawn(sent.into_actor(self).map(move |reply, act, ctx| {
            let known = reply.unwrap_or(Err(Fault::Broken)).and_then(|reply| {
                let known = reply.as_deref().map(decode_context).transpose();
                Ok(known.or(Err(Fault::Damaged))?.unwrap_or_default())
            });
            if let (Ok(_), Some(asked)) = (&known, asked) {
                act.node.router.replied(asked.elapsed());
            }
            act.on(WriteEvent::Compared(known), ctx);
        }));
    }

    fn read_first(&self, needs_owner: bool, takes_excerpt: bool, ctx: &mut Context<Self>) {
        let ((sender, found), router) = (oneshot::channel(), self.node.router.clone());
        let mut read = self.read.clone();
        if takes_excerpt {
            read.wanted = Wanted::Entries(Vec::new());
        }
        let read = ReadCoordinator::for_write(router, (read, needs_owner), self.deadline, sender);
        read.sharing(self.memory.clone()).start();
        ctx.spawn(found.into_actor(self).map(|found, act, ctx| {
            act.on(
                WriteEvent::Read(found.unwrap_or(Err(Failure::NotServing))),
                ctx,
            );
        }));
    }

    fn decide_write(
        &self,
        decider: ReplicaTarget,
        write: Arc<DecideRequest>,
        is_early: bool,
        context: ReplicaContext,
        ctx: &mut Context<Self>,
    ) {
        let router = &self.node.router;
        let ahead = match is_early {
            false => Ahead::No,
            true if decider.node == *router.me() => Ahead::Message(ctx.address().recipient()),
            true => Ahead::Reply,
        };
        let asked = ReplicaDecide {
            key: self.read.key.clone(),
            write,
            context,
            ahead,
        };
        let sent = (router.clone(), decider.node.clone(), self.memory.clone());
        let sent = async move { sent.0.decide_within(&sent.1, asked, &sent.2).await };
        let sent = timely(context.deadline, sent).into_actor(self);
        ctx.spawn(sent.map(move |outcome, act, ctx| {
            let outcome = outcome.unwrap_or(Err(Fault::TimedOut));
            if let Err(fault) = &outcome {
                debug!(act.log.open(), "creating a new version failed";
                    "quorate.peer" => %decider.node,
                    "quorate.fault" => ?fault);
            }
            act.on(WriteEvent::Decided(outcome), ctx);
        }));
    }

    fn replicate(
        &self,
        target: ReplicaTarget,
        state: Bytes,
        context: ReplicaContext,
        ctx: &mut Context<Self>,
    ) {
        let epoch = context.epoch;
        let taken = self.delivery(target.node.clone(), context).send(state);
        let taken = timeout_at(context.deadline, taken).into_actor(self);
        ctx.spawn(taken.map(move |outcome, act, ctx| {
            let outcome = outcome.unwrap_or(Err(Fault::TimedOut));
            if let Err(fault) = outcome {
                debug!(act.log.open(), "replica write failed";
                    "quorate.peer" => %target.node, "quorate.fault" => ?fault);
            } else if act.reply.is_none() {
                CrashPoint::Answered.pass();
            }
            act.on(
                WriteEvent::Replicated {
                    target,
                    epoch,
                    outcome,
                },
                ctx,
            );
        }));
    }

    fn answer(&mut self, mut answer: Result<WriteAnswer, Failure>) {
        self.memory.release(&mut answer);
        if let Ok(WriteAnswer { siblings, .. }) = answer {
            CrashPoint::QuorumMet.pass();
            if siblings >= SIBLINGS_WARN {
                let hash = format!("{:016x}", self.read.key.hash().as_u64());
                warn!(self.log.open(), "key has many siblings; its writers do not merge the \
                    values that they read";
                    "quorate.key.hash" => hash, "quorate.siblings" => siblings);
            }
        }
        if let Some(reply) = self.reply.take() {
            reply.send(answer);
        }
    }
}

impl Actor for WriteCoordinator {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        let left = self.deadline.saturating_duration_since(Instant::now());
        ctx.run_later(left, |act, ctx| act.on(WriteEvent::Deadline, ctx));
        self.carry_out(ctx);
    }
}

impl Handler<AppliedUnsynced> for WriteCoordinator {
    type Result = ();

    fn handle(&mut self, AppliedUnsynced(applied): AppliedUnsynced, ctx: &mut Context<Self>) {
        self.on(WriteEvent::Syncing(applied), ctx);
    }
}
