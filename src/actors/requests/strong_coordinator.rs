//! What a coordinator does for a read or a write of one strong key. It carries out the commands of a [`StrongMachine`],
//! and reports their outcomes as events.

mod intents;

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use tokio::time::Instant;

pub use self::intents::IntentResolver;
use super::calls::PendingCalls;
use super::catch_up::ReplicaDelivery;
use super::coordinator::KeyOperation;
use super::knowledge::RequestKnowledge;
use super::memory::OperationMemory;

use super::replica_router::ReplicaRouter;
use super::request::{
    AnswerTo, Failure, Options, Read, ReadAnswer, Write, WriteAnswer, WriteOperation,
};
use super::waits::{Awaited, WaitLedger};

use crate::actors::view::off_worker::off_worker;
use crate::actors::view::replica::{
    Ahead, DecideReply, ReadReply, ReplicaContext, ReplicaDecide, ReplicaRead, UnsyncedNotice,
};
use crate::dynamo::coordinator::{
    CopyHeader, FencedState, StrongCommand, StrongEvent, StrongGoal, StrongMachine,
};
use crate::dynamo::key::Key;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::{State, Wanted};
use crate::dynamo::ring::OwnerSet;
use crate::dynamo::update::{DecideRequest, WriteOp};
use crate::dynamo::version::RequestId;
use crate::wire::split::encode_briefly;
use crate::wire::state::{decode_stamp, decode_state_or_excerpt, has_many_entries};
use crate::wire::strong::decode_copy;

/// The most confirmations that wait for the next call to a holder. The receipts of further requests stay for longer.
const MAX_CONFIRMED: usize = 4096;

/// Owns one client's request on a strong key.
pub(super) struct KeyStrong {
    machine: StrongMachine,
    node: RequestKnowledge,
    key: Key,
    options: Options,
    memory: OperationMemory,
    /// Whether a full holder may use its allowance for the write.
    has_allowance: bool,
    deadline: Instant,
    reply: Option<StrongReply>,
    /// The commands that are not carried out yet.
    commands: Vec<StrongCommand>,
    calls: PendingCalls<StrongArrival>,
    waits: WaitLedger,
}

/// Starts the coordinator that takes a request over if its key has become ordinary.
type OrdinaryStart<R, A> = fn(ReplicaRouter, R, Instant, AnswerTo<A>);

enum StrongReply {
    Read(AnswerTo<ReadAnswer>, OrdinaryStart<Read, ReadAnswer>),
    Write(AnswerTo<WriteAnswer>, OrdinaryStart<Write, WriteAnswer>),
}

/// The end of a call.
pub(super) enum StrongArrival {
    /// An owner's copy, which is not decoded yet.
    Copy(u32, NodeId, Result<ReadReply, Fault>),
    Event(Box<StrongEvent>),
    Woken,
}

impl From<StrongEvent> for StrongArrival {
    fn from(event: StrongEvent) -> Self {
        Self::Event(Box::new(event))
    }
}

impl KeyStrong {
    pub(super) fn read(
        router: ReplicaRouter,
        read: Read,
        deadline: Instant,
        reply: AnswerTo<ReadAnswer>,
        ordinary: OrdinaryStart<Read, ReadAnswer>,
    ) -> Self {
        let mut operation = WriteOperation::new(read.key, WriteOp::Commands(Vec::new()));
        operation.has_allowance = true;
        let anonymous = random_id();
        let request = (operation, StrongGoal::Read(read.wanted));
        Self::new(
            router,
            request,
            read.options,
            anonymous,
            deadline,
            StrongReply::Read(reply, ordinary),
        )
    }

    /// `anonymous` identifies the write if its client did not.
    pub(super) fn write(
        router: ReplicaRouter,
        Write { operation, options }: Write,
        anonymous: RequestId,
        deadline: Instant,
        reply: AnswerTo<WriteAnswer>,
        ordinary: OrdinaryStart<Write, WriteAnswer>,
    ) -> Self {
        let request = (operation, StrongGoal::Write);
        Self::new(
            router,
            request,
            options,
            anonymous,
            deadline,
            StrongReply::Write(reply, ordinary),
        )
    }

    fn new(
        router: ReplicaRouter,
        request: (WriteOperation, StrongGoal),
        options: Options,
        anonymous: RequestId,
        deadline: Instant,
        reply: StrongReply,
    ) -> Self {
        let (node, mut commands) = (RequestKnowledge::new(router), Vec::new());
        let until = node.since_start(deadline);
        Self {
            key: request.0.key.clone(),
            has_allowance: request.0.has_allowance || !request.0.op.may_grow(),
            machine: StrongMachine::start(request, anonymous, until, &node, &mut commands),
            waits: WaitLedger::new(Awaited::Replicas, node.at(Duration::ZERO)),
            node,
            options,
            memory: OperationMemory::default(),
            deadline,
            reply: Some(reply),
            commands,
            calls: PendingCalls::new(),
        }
    }

    fn on(&mut self, event: StrongEvent) {
        match &event {
            _ if self.reply.is_none() => {}
            StrongEvent::Looked { owner, outcome, .. } => {
                self.waits.note_call(owner, outcome.is_ok());
            }
            StrongEvent::Stored { owner, outcome, .. } => {
                self.waits.note_call(owner, outcome.is_ok());
            }
            StrongEvent::Decided {
                outcome: Err(Fault::Locked(_) | Fault::Abandoned),
                ..
            } => self.waits.note_lock(),
            StrongEvent::Decided { .. } | StrongEvent::Resolved(_) | StrongEvent::Woken => {}
        }
        self.machine.handle(event, &self.node, &mut self.commands);
        self.carry_out();
    }

    fn carry_out(&mut self) {
        let mut commands = std::mem::take(&mut self.commands);
        for command in commands.drain(..) {
            match command {
                StrongCommand::Look {
                    round,
                    owner,
                    wanted,
                } => self.look(round, owner, wanted),
                StrongCommand::Decide {
                    round,
                    to,
                    write,
                    is_early,
                } => self.decide(round, to, *write, is_early),
                StrongCommand::Store {
                    round,
                    owners,
                    state,
                    source,
                } => self.store(round, owners, state, &source),
                StrongCommand::Resolve => self.resolve(),
                StrongCommand::Wake(at) => self
                    .calls
                    .add_alarm(self.node.at(at), || StrongArrival::Woken),
                StrongCommand::Confirm(holder, id) => {
                    self.node.router.with_confirmed(&holder, |ids| {
                        ids.extend((ids.len() < MAX_CONFIRMED).then_some(id));
                    });
                }
                StrongCommand::AnswerRead(answer) => self.answer_read(Ok(answer)),
                StrongCommand::AnswerWrite(answer) => self.answer_write(Ok(answer)),
                StrongCommand::Fail(failure) => self.fail(failure),
                StrongCommand::Reroute(operation, goal) => self.reroute(*operation, goal),
            }
        }
        self.commands = commands;
    }

    fn context(&self, has_allowance: bool) -> ReplicaContext {
        ReplicaContext {
            epoch: self.machine.view().epoch(),
            set: OwnerSet::Strong,
            deadline: self.deadline,
            trace: Some(self.options.trace),
            room: Some(self.memory.room()),
            has_allowance,
            claimant: None,
        }
    }

    fn look(&mut self, round: u32, owner: NodeId, wanted: Wanted) {
        self.waits.begin(Awaited::Replicas, None);
        let read = ReplicaRead {
            key: self.key.clone(),
            wanted,
            context: self.context(false),
        };
        let (router, memory) = (self.node.router.clone(), self.memory.clone());
        let asked = (owner != *router.me()).then(Instant::now);
        self.calls.add(Box::pin(async move {
            let reply = router.read_within(&owner, read, &memory).await;
            if let (Ok(_), Some(asked)) = (&reply, asked) {
                router.replied(asked.elapsed());
            }
            StrongArrival::Copy(round, owner, reply)
        }));
    }

    /// Decodes the state of a copy if the machine needs it, and on another thread if that takes long.
    fn looked(&mut self, round: u32, owner: NodeId, reply: Result<ReadReply, Fault>) {
        let copy = reply.and_then(|it| decode_copy(&it.unwrap_or_default()).or(Err(Fault::Broken)));
        let is_needed = copy
            .as_ref()
            .is_ok_and(|(header, _)| self.machine.needs_state(header.stamp));
        let is_long = is_needed && matches!(&copy, Ok((_, Some(state))) if has_many_entries(state));
        let decode = move |(header, state): (CopyHeader, Option<Bytes>)| {
            let decoded = || state.map_or(Ok(State::default()), |it| decode_state_or_excerpt(&it));
            Ok((
                header,
                is_needed.then(decoded).transpose().or(Err(Fault::Broken))?,
            ))
        };
        let event = move || StrongEvent::Looked {
            round,
            owner,
            outcome: copy.and_then(decode),
        };
        if is_long {
            self.calls
                .add(Box::pin(off_worker(true, event).map(StrongArrival::from)));
        } else {
            self.on(event());
        }
    }

    fn decide(&mut self, round: u32, to: NodeId, mut write: DecideRequest, is_early: bool) {
        self.waits.begin(Awaited::DecidingOwner, Some(&to));
        let (router, memory) = (self.node.router.clone(), self.memory.clone());
        let mut has_allowance = self.has_allowance;
        if let Some(call) = &mut write.terms.strong {
            let holder = call.relay_to.as_ref().unwrap_or(&to);
            call.confirmed = router.with_confirmed(holder, std::mem::take);
            has_allowance |= call.attempt > 0;
        }
        let ahead = match is_early {
            true if to == *router.me() => Ahead::Message(self.await_unsynced(round)),
            true if router.wants_early_reply(&to, &self.key) => Ahead::Reply,
            true | false => Ahead::No,
        };
        let asked = ReplicaDecide {
            key: self.key.clone(),
            write: Arc::new(write),
            context: self.context(has_allowance),
            ahead,
        };
        self.calls.add(Box::pin(async move {
            let outcome = router.decide_within(&to, &asked, &memory).await;
            if let (Err(fault), Some(call)) = (&outcome, &asked.write.terms.strong) {
                router.note_fault(call.relay_to.as_ref().unwrap_or(&to), *fault);
            }
            decided(round, outcome)
        }));
    }

    fn await_unsynced(&mut self, round: u32) -> UnsyncedNotice {
        let (notice, unsynced) = UnsyncedNotice::new();
        self.calls.add(Box::pin(async move {
            match unsynced.await {
                Ok(applied) => decided(round, Ok(DecideReply::Unsynced(applied))),
                Err(_has_synced_first) => pending().await,
            }
        }));
        notice
    }

    fn store(&mut self, round: u32, owners: Vec<NodeId>, state: FencedState, source: &NodeId) {
        self.waits.begin(Awaited::Replicas, None);
        let state = match state {
            FencedState::Decided(encoded) => encoded,
            FencedState::Read(state) => encode_briefly(&state),
        };
        for owner in owners {
            let delivery = ReplicaDelivery {
                router: self.node.router.clone(),
                key: self.key.clone(),
                to: owner,
                // Only the holder refuses a write for lack of space.
                context: self.context(true),
                source: Some((source.clone(), OwnerSet::Current)),
            };
            let state = state.clone();
            self.calls.add(Box::pin(async move {
                let outcome = delivery.send(state).await;
                StrongEvent::Stored {
                    round,
                    owner: delivery.to,
                    outcome,
                }
                .into()
            }));
        }
    }

    fn resolve(&mut self) {
        let time = self.deadline.saturating_duration_since(Instant::now());
        let (router, key) = (self.node.router.clone(), self.key.clone());
        self.calls.add(Box::pin(async move {
            let outcome = IntentResolver { router, time }.end_intent(&key).await;
            StrongEvent::Resolved(outcome.map(drop)).into()
        }));
    }

    fn answer_read(&mut self, mut answer: Result<ReadAnswer, Failure>) {
        self.memory.release(&mut answer);
        if let Some(StrongReply::Read(reply, _)) = self.reply.take() {
            reply.send_with(answer, Some(self.waits.hand_over()));
        }
    }

    fn answer_write(&mut self, mut answer: Result<WriteAnswer, Failure>) {
        self.memory.release(&mut answer);
        if let Some(StrongReply::Write(reply, _)) = self.reply.take() {
            reply.send_with(answer, Some(self.waits.hand_over()));
        }
    }

    fn fail(&mut self, failure: Failure) {
        match self.reply {
            Some(StrongReply::Read(..)) => self.answer_read(Err(failure)),
            Some(StrongReply::Write(..)) | None => self.answer_write(Err(failure)),
        }
    }

    fn reroute(&mut self, operation: WriteOperation, goal: StrongGoal) {
        if self.options.needs_strong {
            return self.fail(Failure::NotStrong);
        }
        let (router, options) = (self.node.router.clone(), self.options.clone());
        match (self.reply.take(), goal) {
            (Some(StrongReply::Read(reply, ordinary)), StrongGoal::Read(wanted)) => {
                let read = Read {
                    key: operation.key,
                    wanted,
                    options,
                };
                ordinary(router, read, self.deadline, reply);
            }
            (Some(StrongReply::Write(reply, ordinary)), _) => {
                let write = Write { operation, options };
                ordinary(router, write, self.deadline, reply);
            }
            (Some(StrongReply::Read(..)) | None, _) => {}
        }
    }
}

fn decided(round: u32, outcome: Result<DecideReply, Fault>) -> StrongArrival {
    let with_stamp = |reply: DecideReply| {
        let stamp = match &reply {
            DecideReply::Applied(it) | DecideReply::Unsynced(it) => decode_stamp(&it.state),
            DecideReply::Refused(_, state) => decode_stamp(state),
        };
        (reply, stamp)
    };
    let outcome = outcome.map(with_stamp);
    StrongEvent::Decided { round, outcome }.into()
}

impl KeyOperation for KeyStrong {
    type Event = StrongArrival;

    fn begin(&mut self) {
        self.carry_out();
    }

    fn calls(&mut self) -> &mut PendingCalls<StrongArrival> {
        &mut self.calls
    }

    fn handle(&mut self, arrival: StrongArrival) {
        match arrival {
            StrongArrival::Copy(round, owner, reply) => self.looked(round, owner, reply),
            StrongArrival::Event(event) => self.on(*event),
            StrongArrival::Woken => self.on(StrongEvent::Woken),
        }
    }

    fn is_done(&self) -> bool {
        self.machine.is_done()
    }
}

/// Identifies a request that has not come through the admission, or that changes its coordinator.
pub(super) fn random_id() -> RequestId {
    RequestId {
        id: fastrand::u128(..),
        fingerprint: 0,
    }
}
