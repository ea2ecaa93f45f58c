//! What a coordinator does for the write of one key. It carries out the commands of a [`WriteMachine`], and
//! reports their outcomes as events.

mod hints;
#[cfg(test)]
mod tests;

use std::future::pending;
use std::sync::Arc;
use std::task::Context;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use slog::{debug, warn};
use tokio::sync::oneshot;
use tokio::time::Instant;

use self::hints::MissedWrite;
use crate::actors::requests::calls::{CallLimit, PendingCalls};
use crate::actors::requests::catch_up::ReplicaDelivery;
use crate::actors::requests::coordinator::{KeyOperation, handle_events};
use crate::actors::requests::knowledge::RequestKnowledge;
use crate::actors::requests::memory::OperationMemory;
use crate::actors::requests::read_coordinator::KeyRead;
use crate::actors::requests::replica_router::{ReplicaRouter, RequestLog};
use crate::actors::requests::request::{AnswerTo, Failure, Read, Write, WriteAnswer};
use crate::actors::requests::waits::{Awaited, WaitLedger};
use crate::actors::view::replica::{
    Ahead, ReplicaContext, ReplicaDecide, ReplicaRead, UnsyncedNotice,
};
use crate::crash_point::CrashPoint;
use crate::dynamo::coordinator::{
    MissedOwner, ReplicaTarget, WriteCommand, WriteEvent, WriteMachine, WriteSettings,
};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::Wanted;
use crate::dynamo::ring::OwnerSet;
use crate::dynamo::update::DecideRequest;
use crate::dynamo::version::RequestId;
use crate::limits::SIBLINGS_WARN;
use crate::logging::shown_hash;
use crate::wire::state::{decode_context, is_excerpt};

/// Owns one client's write.
pub struct KeyWrite {
    machine: WriteMachine,
    node: RequestKnowledge,
    /// The key and the options.
    read: Read,
    /// The node that was last asked to decide, and its role.
    decider: Option<(NodeId, OwnerSet)>,
    memory: OperationMemory,
    has_allowance: bool,
    deadline: Instant,
    reply: Option<AnswerTo<WriteAnswer>>,
    log: RequestLog,
    /// The commands that are not carried out yet.
    commands: Vec<WriteCommand>,
    calls: PendingCalls<WriteEvent>,
    /// The quorum reads before it. They may outlast it, to repair replicas.
    reads: Vec<KeyRead>,
    waits: WaitLedger,
}

impl KeyWrite {
    /// `anonymous` identifies the write if its client did not.
    pub fn new(
        router: ReplicaRouter,
        write: Write,
        anonymous: RequestId,
        deadline: Instant,
        reply: impl Into<AnswerTo<WriteAnswer>>,
    ) -> Self {
        let Write { operation, options } = write;
        let (node, mut commands) = (RequestKnowledge::new(router), Vec::new());
        let settings = WriteSettings {
            anonymous,
            needed: node.router.write_quorum(options.quorum),
            read_quorum: node.router.read_quorum(None),
            is_strict: options.strict,
            deadline: node.since_start(deadline),
        };
        let key = operation.key.clone();
        Self {
            has_allowance: operation.has_allowance,
            machine: WriteMachine::start(operation, settings, &node, &mut commands),
            log: node.router.request_log(&options),
            waits: WaitLedger::new(Awaited::Admission, node.at(Duration::ZERO)),
            node,
            read: Read::whole(key, options),
            decider: None,
            memory: OperationMemory::default(),
            deadline,
            reply: Some(reply.into()),
            commands,
            calls: PendingCalls::new(),
            reads: Vec::new(),
        }
    }

    fn carry_out(&mut self) {
        let mut commands = std::mem::take(&mut self.commands);
        for command in commands.drain(..) {
            match command {
                WriteCommand::AwaitTime => {
                    let time = self.node.router.time().clone();
                    self.calls.add(Box::pin(async move {
                        time.wait().await;
                        WriteEvent::TimeAwaited
                    }));
                }
                WriteCommand::Compare(owner, epoch) => self.compare(owner, epoch),
                WriteCommand::Read {
                    needs_owner,
                    takes_excerpt,
                } => self.read_first(needs_owner, takes_excerpt),
                WriteCommand::Decide {
                    target,
                    epoch,
                    write,
                    is_early,
                    until,
                } => {
                    let context = self.context(&target, epoch, until);
                    self.waits.begin(Awaited::DecidingOwner, Some(&target.node));
                    self.decider = Some((target.node.clone(), context.set));
                    self.decide_write(target.node, write, is_early, context);
                }
                WriteCommand::Replicate {
                    target,
                    epoch,
                    state,
                    claimant,
                    until,
                } => {
                    let context = ReplicaContext {
                        claimant,
                        ..self.context(&target, epoch, until)
                    };
                    self.replicate(target, state, context);
                }
                WriteCommand::Wake(at) => {
                    self.calls.add_alarm(self.node.at(at), || WriteEvent::Woken);
                }
                WriteCommand::Answer(answer) => self.answer(answer),
                WriteCommand::Hint(missed) => self.hint(missed),
            }
        }
        self.commands = commands;
    }

    fn context(&self, target: &ReplicaTarget, epoch: u64, until: Duration) -> ReplicaContext {
        ReplicaContext {
            epoch,
            set: target.set(),
            deadline: self.node.at(until),
            trace: Some(self.log.trace()),
            room: Some(self.memory.room()),
            has_allowance: self.has_allowance,
            claimant: None,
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

    fn compare(&mut self, owner: NodeId, epoch: u64) {
        self.waits.begin(Awaited::Replicas, Some(&owner));
        let (owner, until) = (
            ReplicaTarget::home(owner),
            self.node.since_start(self.deadline),
        );
        let read = ReplicaRead {
            key: self.read.key.clone(),
            wanted: Wanted::Context,
            context: self.context(&owner, epoch, until),
        };
        let router = self.node.router.clone();
        let asked = (owner.node != *router.me()).then(Instant::now);
        let sent = router.replica(&owner.node).read.send(read);
        self.calls.add(Box::pin(sent.map(move |reply| {
            let known = reply.unwrap_or(Err(Fault::Broken)).and_then(|reply| {
                let known = reply.as_deref().map(decode_context).transpose();
                Ok(known.or(Err(Fault::Damaged))?.unwrap_or_default())
            });
            if let (Ok(_), Some(asked)) = (&known, asked) {
                router.replied(asked.elapsed());
            }
            WriteEvent::Compared(known)
        })));
    }

    fn read_first(&mut self, needs_owner: bool, takes_excerpt: bool) {
        self.waits.begin(Awaited::Replicas, None);
        let ((sender, found), router) = (oneshot::channel(), self.node.router.clone());
        let mut read = self.read.clone();
        if takes_excerpt {
            read.wanted = Wanted::Entries(Vec::new());
        }
        let read = KeyRead::for_write(router, (read, needs_owner), self.deadline, sender);
        self.reads.reserve_exact(1);
        self.reads
            .push_mut(read.sharing(self.memory.clone()))
            .begin();
        let found = found.map(|it| WriteEvent::Read(it.unwrap_or(Err(Failure::NotServing))));
        self.calls.add(Box::pin(found));
    }

    fn decide_write(
        &mut self,
        decider: NodeId,
        write: Arc<DecideRequest>,
        is_early: bool,
        context: ReplicaContext,
    ) {
        let (router, memory) = (self.node.router.clone(), self.memory.clone());
        let ahead = match is_early {
            true if decider == *router.me() => Ahead::Message(self.await_unsynced()),
            true if router.wants_early_reply(&decider, &self.read.key) => Ahead::Reply,
            true | false => Ahead::No,
        };
        let asked = ReplicaDecide {
            key: self.read.key.clone(),
            write,
            context,
            ahead,
        };
        let limit = CallLimit {
            has_grace: true,
            ..CallLimit::new(context.deadline, || {
                WriteEvent::Decided(Err(Fault::TimedOut))
            })
        };
        let sent = Box::pin(async move {
            WriteEvent::Decided(router.decide_within(&decider, &asked, &memory).await)
        });
        self.calls.add_limited(limit, sent);
    }

    fn await_unsynced(&mut self) -> UnsyncedNotice {
        let (notice, unsynced) = UnsyncedNotice::new();
        self.calls.add(Box::pin(async move {
            match unsynced.await {
                Ok(applied) => WriteEvent::Syncing(applied),
                Err(_has_synced_first) => pending().await,
            }
        }));
        notice
    }

    fn replicate(&mut self, target: ReplicaTarget, state: Bytes, context: ReplicaContext) {
        self.waits.begin(Awaited::Replicas, None);
        let (delivery, epoch) = (self.delivery(target.node.clone(), context), context.epoch);
        let event = move |outcome| WriteEvent::Replicated {
            target,
            epoch,
            outcome,
        };
        let late = event.clone();
        let limit = CallLimit::new(context.deadline, move || late(Err(Fault::TimedOut)));
        let taken = Box::pin(async move { event(delivery.send(state).await) });
        self.calls.add_limited(limit, taken);
    }

    fn answer(&mut self, mut answer: Result<WriteAnswer, Failure>) {
        self.memory.release(&mut answer);
        if let Ok(WriteAnswer { siblings, .. }) = answer {
            CrashPoint::QuorumMet.pass();
            if siblings >= SIBLINGS_WARN {
                let hash = shown_hash(self.read.key.hash());
                warn!(self.log.open(), "key has many siblings; its writers do not merge the \
                    values that they read";
                    "quorate.key.hash" => hash, "quorate.siblings" => siblings);
            }
        }
        if let Err(failure) = &mut answer {
            (self.waits).explain(failure, (&self.read.key, self.deadline), &self.node);
        }
        if let Some(reply) = self.reply.take() {
            reply.send_with(answer, Some(self.waits.hand_over()));
        }
    }

    fn note_wait(&mut self, event: &WriteEvent) {
        match (event, &self.decider) {
            _ if self.reply.is_none() => {}
            (WriteEvent::Decided(reply), Some((decider, _))) => {
                self.waits.note_call(decider, reply.is_ok());
            }
            (
                WriteEvent::Replicated {
                    target, outcome, ..
                },
                _,
            ) => self.waits.note_call(&target.node, outcome.is_ok()),
            _ => {}
        }
    }
}

impl KeyOperation for KeyWrite {
    type Event = WriteEvent;

    fn begin(&mut self) {
        self.calls.add_alarm(self.deadline, || WriteEvent::Deadline);
        self.carry_out();
    }

    fn calls(&mut self) -> &mut PendingCalls<WriteEvent> {
        &mut self.calls
    }

    fn handle(&mut self, event: WriteEvent) {
        if let (WriteEvent::Decided(Err(fault)), Some((decider, _))) = (&event, &self.decider) {
            debug!(self.log.open(), "creating a new version failed";
                "quorate.peer" => %decider, "quorate.fault" => ?fault);
            self.node.router.note_fault(decider, *fault);
        } else if let WriteEvent::Replicated {
            target, outcome, ..
        } = &event
        {
            if let Err(fault) = outcome {
                debug!(self.log.open(), "replica write failed";
                    "quorate.peer" => %target.node, "quorate.fault" => ?fault);
                self.node.router.note_fault(&target.node, *fault);
            } else if self.reply.is_none() {
                CrashPoint::Answered.pass();
            }
        }
        self.note_wait(&event);
        self.machine.handle(event, &self.node, &mut self.commands);
        self.carry_out();
    }

    fn turn(&mut self, now: Option<Instant>, cx: &mut Context<'_>) -> bool {
        let goes_on = handle_events(self, now, cx);
        self.reads.retain_mut(|read| {
            let was_awaited = read.is_awaited();
            let goes_on = read.turn(now, cx);
            if was_awaited {
                self.waits.follow(&read.waits);
            }
            goes_on
        });
        goes_on || !self.reads.is_empty()
    }

    fn first_limit(&mut self) -> Option<Instant> {
        let of_reads = self.reads.iter_mut().filter_map(KeyRead::first_limit);
        of_reads.chain(self.calls.first_limit()).min()
    }

    fn is_done(&self) -> bool {
        self.machine.is_done()
    }
}
