//! The actor of one read. It carries out the commands of a [`ReadMachine`], and reports their
//! outcomes as events.

#[cfg(test)]
mod tests;

use std::time::Duration;

use actix::prelude::{Actor, ActorContext, ActorFutureExt, AsyncContext, Context, WrapFuture};
use bytes::Bytes;
use slog::{debug, warn};
use tokio::time::Instant;

use crate::actors::requests::knowledge::RequestKnowledge;
use crate::actors::requests::read_counts::Counted;
use crate::actors::requests::replica_router::{ReplicaRouter, RequestLog};
use crate::actors::requests::request::{AnswerTo, Failure, Read, ReadAnswer};
use crate::actors::view::background::WorkKind;
use crate::actors::view::replica::{ReadReply, ReplicaContext, ReplicaRead, ReplicaWrite};
use crate::dynamo::coordinator::{
    ReadCommand, ReadEvent, ReadMachine, ReadPurpose, ReadSettings, ReplicaCall,
};
use crate::dynamo::key::Key;
use crate::dynamo::quorum::Fault;
use crate::dynamo::version::State;
use crate::wire::state::{decode_state, encode_state};

/// How long the repair of a stale replica may take.
const REPAIR_TIME: Duration = Duration::from_secs(4);

/// Owns one client's read, or the read before a write.
pub struct ReadCoordinator {
    machine: ReadMachine,
    node: RequestKnowledge,
    key: Key,
    purpose: ReadPurpose,
    /// The time by which values have expired, if it is not the cluster time.
    now: Option<u64>,
    deadline: Instant,
    reply: Option<AnswerTo<ReadAnswer>>,
    log: RequestLog,
    /// The commands that are not carried out yet.
    commands: Vec<ReadCommand>,
}

impl ReadCoordinator {
    /// A coordinator for a client's read. Its answer hides expired values.
    #[must_use]
    pub fn new(
        router: ReplicaRouter,
        read: Read,
        deadline: Instant,
        reply: impl Into<AnswerTo<ReadAnswer>>,
    ) -> Self {
        let needed = router.read_quorum(read.options.quorum);
        let purpose = if read.options.monotonic {
            ReadPurpose::Monotonic
        } else {
            ReadPurpose::Client
        };
        Self::with(router, read, (purpose, needed), deadline, reply.into())
    }

    /// A coordinator for the read before a write. It asks R owners, and settles for the write's own
    /// quorum if fewer answer.
    #[must_use]
    pub fn for_write(
        router: ReplicaRouter,
        (read, needs_owner): (Read, bool),
        deadline: Instant,
        reply: impl Into<AnswerTo<ReadAnswer>>,
    ) -> Self {
        let needed = router.read_quorum(None);
        let least = read.options.quorum.unwrap_or(needed);
        Self::with(
            router,
            read,
            (ReadPurpose::Write { least, needs_owner }, needed),
            deadline,
            reply.into(),
        )
    }

    /// Judges expiry by this time, if one is given, instead of the cluster time.
    #[must_use]
    pub fn at(self, now: Option<u64>) -> Self {
        Self { now, ..self }
    }

    fn with(
        router: ReplicaRouter,
        read: Read,
        (purpose, needed): (ReadPurpose, usize),
        deadline: Instant,
        reply: AnswerTo<ReadAnswer>,
    ) -> Self {
        let (node, mut commands) = (RequestKnowledge::new(router), Vec::new());
        let settings = ReadSettings {
            partition: read.key.hash().partition(),
            purpose,
            is_strict: read.options.strict,
            needed,
            write_quorum: node.router.write_quorum(None),
            deadline: node.since_start(deadline),
        };
        Self {
            machine: ReadMachine::start(settings, &node, &mut commands),
            log: node.router.request_log(&read.options),
            node,
            key: read.key,
            purpose,
            now: None,
            deadline,
            reply: Some(reply),
            commands,
        }
    }

    fn on(&mut self, event: ReadEvent, ctx: &mut Context<Self>) {
        self.machine.handle(event, &self.node, &mut self.commands);
        self.carry_out(ctx);
    }

    fn carry_out(&mut self, ctx: &mut Context<Self>) {
        let mut commands = std::mem::take(&mut self.commands);
        for command in commands.drain(..) {
            let router = &self.node.router;
            match command {
                ReadCommand::Ask(call) => self.ask(call, ctx),
                ReadCommand::Hedge => router.counts().count(Counted::Hedge),
                ReadCommand::WriteBack(calls, state) => {
                    router.counts().count(Counted::WriteBack);
                    let state = encode_state(&state);
                    for call in calls {
                        self.write_back(call, state.clone(), ctx);
                    }
                }
                ReadCommand::Wake(at) => {
                    ctx.run_later(self.node.until(at), |act, ctx| {
                        act.on(ReadEvent::Woken, ctx);
                    });
                }
                ReadCommand::NoteIncoming => {
                    router.read_incoming(self.machine.view(), self.key.hash().partition());
                }
                ReadCommand::Answer(answer) => self.answer(answer),
                ReadCommand::Repair(calls, state) => {
                    let state = encode_state(&state);
                    for call in calls {
                        self.repair(call, state.clone());
                    }
                }
            }
        }
        self.commands = commands;
        if self.machine.is_done() {
            ctx.stop();
        }
    }

    fn context(&self, call: &ReplicaCall) -> ReplicaContext {
        ReplicaContext {
            epoch: call.epoch,
            set: call.set,
            deadline: self.deadline,
            trace: Some(self.log.trace()),
        }
    }

    fn ask(&self, call: ReplicaCall, ctx: &mut Context<Self>) {
        let (key, context, asked) = (self.key.clone(), self.context(&call), Instant::now());
        let replica = self.node.router.replica(&call.node);
        let sent = replica.read.send(ReplicaRead { key, context });
        ctx.spawn(sent.into_actor(self).map(move |outcome, act, ctx| {
            let outcome = outcome.unwrap_or(Err(Fault::Broken));
            if outcome.is_ok() && call.node != act.machine.view().me {
                act.node.router.replied(asked.elapsed());
            }
            let outcome = outcome.and_then(|reply| act.decoded(&call, reply));
            if let Err(fault) = &outcome {
                debug!(act.log.open(), "replica did not answer";
                    "quorate.peer" => %call.node, "quorate.fault" => ?fault);
            }
            act.on(ReadEvent::Replied(call, outcome), ctx);
        }));
    }

    fn decoded(&self, call: &ReplicaCall, reply: ReadReply) -> Result<State, Fault> {
        let Some(bytes) = reply else {
            return Ok(State::default());
        };
        decode_state(&bytes).map_err(|error| {
            warn!(self.log.open(), "invalid record state from a replica";
                "quorate.peer" => %call.node, "error.message" => %error);
            Fault::Broken
        })
    }

    fn write_back(&self, call: ReplicaCall, state: Bytes, ctx: &mut Context<Self>) {
        let (key, context) = (self.key.clone(), self.context(&call));
        let replica = self.node.router.replica(&call.node);
        let sent = replica.write.send(ReplicaWrite {
            key,
            state,
            context,
        });
        ctx.spawn(sent.into_actor(self).map(|outcome, act, ctx| {
            let outcome = outcome.unwrap_or(Err(Fault::Broken));
            act.on(ReadEvent::WrittenBack(call, outcome), ctx);
        }));
    }

    fn repair(&self, call: ReplicaCall, state: Bytes) {
        let router = self.node.router.clone();
        // When the queue is full, a later read or anti-entropy does the repair.
        if router.background().is_crowded(WorkKind::Repair) {
            return router.counts().count(Counted::RepairDropped);
        }
        debug!(self.log.open(), "repairing a stale replica";
            "event.action" => "read-repair", "quorate.peer" => %call.node);
        router.counts().count(Counted::Repair);
        let (key, mut context) = (self.key.clone(), self.context(&call));
        actix::spawn(async move {
            router
                .background()
                .turn(WorkKind::Repair, state.len() as u64)
                .await;
            context.deadline = Instant::now() + REPAIR_TIME;
            let replica = router.replica(&call.node);
            replica.write.do_send(ReplicaWrite {
                key,
                state,
                context,
            });
        });
    }

    fn answer(&mut self, answer: Result<ReadAnswer, Failure>) {
        let Some(reply) = self.reply.take() else {
            return;
        };
        let is_for_client = !matches!(self.purpose, ReadPurpose::Write { .. });
        match (answer, self.now) {
            (Ok(found), Some(now)) => reply.send(Ok(found.without_expired(now))),
            (Ok(found), None) if is_for_client && found.state.has_expiry() => {
                let time = self.node.router.time().clone();
                actix::spawn(async move {
                    let now = time.wait().await.ok_or(Failure::TimeUnknown);
                    reply.send(now.map(|now| found.without_expired(now)));
                });
            }
            (answer, _) => reply.send(answer),
        }
    }
}

impl Actor for ReadCoordinator {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.carry_out(ctx);
    }
}
