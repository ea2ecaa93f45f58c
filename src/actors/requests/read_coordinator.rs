//! What a coordinator does for the read of one key. It carries out the commands of a [`ReadMachine`], and
//! reports their outcomes as events.

#[cfg(test)]
mod tests;

use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use slog::{debug, warn};
use tokio::time::Instant;

use super::request::Applied;
use crate::actors::requests::calls::PendingCalls;
use crate::actors::requests::catch_up::ReplicaDelivery;
use crate::actors::requests::coordinator::KeyOperation;
use crate::actors::requests::knowledge::RequestKnowledge;
use crate::actors::requests::memory::OperationMemory;
use crate::actors::requests::read_counts::Counted;
use crate::actors::requests::replica_router::{ReplicaRouter, RequestLog};
use crate::actors::requests::request::{AnswerTo, Failure, Read, ReadAnswer};
use crate::actors::requests::waits::{Awaited, WaitLedger};
use crate::actors::view::background::WorkKind;
use crate::actors::view::off_worker::off_worker;
use crate::actors::view::replica::{ReadReply, ReplicaContext, ReplicaRead};
use crate::dynamo::coordinator::{
    ReadCommand, ReadEvent, ReadMachine, ReadPurpose, ReadResult, ReadSettings, ReplicaCall,
};
use crate::dynamo::key::Key;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::{State, Wanted};
use crate::wire::split::encode_briefly;
use crate::wire::state::{StateError, decode_state_or_excerpt, encode_state, has_many_entries};

/// How long the repair of a stale replica may take.
const REPAIR_TIME: Duration = Duration::from_secs(4);

/// Longer replies are mostly values, which cost more to compare than to decode.
const COMPARED_BYTES: usize = 4096;

/// Owns one client's read, or the read before a write.
pub struct KeyRead {
    machine: Box<ReadMachine>,
    node: RequestKnowledge,
    key: Key,
    wanted: Wanted,
    /// The replica that sends the whole record, once that is known to be large.
    source: Option<NodeId>,
    /// A small reply and its state. The next one is usually the same.
    latest: Option<(Bytes, State)>,
    memory: OperationMemory,
    purpose: ReadPurpose,
    /// Why the ring does not answer a client's read: its key waits for the upgrade, or is ordinary and must be strong.
    refusal: Option<Failure>,
    /// The epoch in which keys had last changed their engine when it began.
    switched: u64,
    /// The time by which values have expired, if it is not the cluster time.
    now: Option<u64>,
    deadline: Instant,
    reply: Option<AnswerTo<ReadAnswer>>,
    log: RequestLog,
    /// The commands that are not carried out yet.
    commands: Vec<ReadCommand>,
    calls: PendingCalls<ReadArrival>,
    pub(super) waits: WaitLedger,
}

type DecodedReply = Result<Result<State, StateError>, Fault>;

/// The end of a read's call.
pub enum ReadArrival {
    /// The record has so many bytes. The flag says whether an excerpt would do.
    NoRoom(ReplicaCall, bool, u32),
    Replied(ReplicaCall, Result<ReadReply, Fault>),
    /// A large reply, back from another thread.
    Decoded(ReplicaCall, Box<DecodedReply>),
    WrittenBack(ReplicaCall, Result<(), Fault>),
    Woken,
}

impl KeyRead {
    /// A client's read. Its answer hides expired values.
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

    /// Runs a read outside the admission, and waits for its answer.
    pub async fn run(
        router: ReplicaRouter,
        read: Read,
        deadline: Instant,
    ) -> Result<ReadAnswer, Failure> {
        let (reply, answer) = tokio::sync::oneshot::channel();
        Self::new(router, read, deadline, reply).start();
        answer
            .await
            .unwrap_or(Err(Failure::DeadlineExceeded(Applied::No)))
    }

    /// The read before a write. It asks R owners, and settles for the write's own
    /// quorum if fewer answer.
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

    /// If `is_wanted`, reads a former strong key like an ordinary one. The answer is then what this site's owners have,
    /// which may be outdated.
    #[must_use]
    pub fn of_copies(mut self, is_wanted: bool) -> Self {
        self.refusal.take_if(|_| is_wanted);
        self
    }

    /// Whether the caller is still waiting for this coordinator's answer.
    pub(super) fn is_awaited(&self) -> bool {
        self.reply.is_some()
    }

    /// Uses the memory of the write that it is for.
    pub(super) fn sharing(self, memory: OperationMemory) -> Self {
        Self { memory, ..self }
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
            takes_excerpt: !matches!(read.wanted, Wanted::Whole | Wanted::Part(_)),
            write_quorum: node.router.write_quorum(None),
            deadline: node.since_start(deadline),
        };
        let machine = Box::new(ReadMachine::start(settings, &node, &mut commands));
        let is_former = machine.view().is_strong(&read.key);
        let refusal = (is_former.then_some(Failure::Moved))
            .or(read.options.needs_strong.then_some(Failure::NotStrong));
        Self {
            switched: machine.view().key_table().switched,
            machine,
            refusal,
            log: node.router.request_log(&read.options),
            waits: WaitLedger::new(Awaited::Replicas, node.at(Duration::ZERO)),
            node,
            key: read.key,
            wanted: read.wanted,
            source: None,
            latest: None,
            memory: OperationMemory::default(),
            purpose,
            now: None,
            deadline,
            reply: Some(reply),
            commands,
            calls: PendingCalls::new(),
        }
    }

    fn on(&mut self, event: ReadEvent) {
        match &event {
            _ if self.reply.is_none() => {}
            ReadEvent::Replied(call, outcome) => self.waits.note_call(&call.node, outcome.is_ok()),
            ReadEvent::WrittenBack(call, outcome) => {
                self.waits.note_call(&call.node, outcome.is_ok());
            }
            ReadEvent::Woken => {}
        }
        self.machine.handle(event, &self.node, &mut self.commands);
        self.carry_out();
    }

    fn carry_out(&mut self) {
        let mut commands = std::mem::take(&mut self.commands);
        for command in commands.drain(..) {
            let router = &self.node.router;
            match command {
                ReadCommand::Ask(call, takes_excerpt) => self.ask(call, takes_excerpt),
                ReadCommand::Hedge => router.counts().count(Counted::Hedge),
                ReadCommand::WriteBack(calls, result) => {
                    router.counts().count(Counted::WriteBack);
                    let (state, holder) = encoded(result);
                    for call in calls {
                        let delivery = self.delivery(&call, holder.clone());
                        let state = state.clone();
                        self.calls.add(Box::pin(async move {
                            ReadArrival::WrittenBack(call, delivery.send(state).await)
                        }));
                    }
                }
                ReadCommand::Wake(at) => self
                    .calls
                    .add_alarm(self.node.at(at), || ReadArrival::Woken),
                ReadCommand::NoteIncoming => {
                    router.read_incoming(self.machine.view(), self.key.hash().partition());
                }
                ReadCommand::Answer(answer) => self.answer(answer),
                ReadCommand::Repair(calls, result) => {
                    let (state, holder) = encoded(result);
                    for call in calls {
                        self.repair(self.delivery(&call, holder.clone()), state.clone());
                    }
                }
            }
        }
        self.commands = commands;
    }

    fn context(&self, call: &ReplicaCall) -> ReplicaContext {
        ReplicaContext {
            epoch: call.epoch,
            set: call.set,
            deadline: self.deadline,
            trace: Some(self.log.trace()),
            room: Some(self.memory.room()),
            has_allowance: false,
            claimant: None,
        }
    }

    fn delivery(&self, call: &ReplicaCall, holder: Option<NodeId>) -> ReplicaDelivery {
        ReplicaDelivery {
            router: self.node.router.clone(),
            key: self.key.clone(),
            to: call.node.clone(),
            context: self.context(call),
            source: holder.map(|holder| (holder, call.set)),
        }
    }

    fn ask(&mut self, call: ReplicaCall, takes_excerpt: bool) {
        let (read, router) = (self.read(&call, takes_excerpt), self.node.router.clone());
        let asked = (call.node != *router.me()).then(Instant::now);
        let sent = router.replica(&call.node).read.send(read);
        self.calls.add(Box::pin(sent.map(move |outcome| {
            let outcome = outcome.unwrap_or(Err(Fault::Broken));
            if let Err(Fault::NoRoom(bytes)) = outcome {
                return ReadArrival::NoRoom(call, takes_excerpt, bytes);
            }
            if let (Ok(_), Some(asked)) = (&outcome, asked) {
                router.replied(asked.elapsed());
            }
            ReadArrival::Replied(call, outcome)
        })));
    }

    fn ask_with_room(&mut self, call: ReplicaCall, takes_excerpt: bool, bytes: u32) {
        self.source.get_or_insert_with(|| call.node.clone());
        let (router, memory) = (self.node.router.clone(), self.memory.clone());
        let (read, node) = (self.read(&call, takes_excerpt), call.node.clone());
        let again = async move {
            (memory.widen(router.operations(), bytes, read.context.deadline)).await?;
            router.read_within(&node, read, &memory).await
        };
        let again = again.map(|outcome| ReadArrival::Replied(call, outcome));
        self.calls.add(Box::pin(again));
    }

    fn read(&self, call: &ReplicaCall, takes_excerpt: bool) -> ReplicaRead {
        ReplicaRead {
            key: self.key.clone(),
            wanted: if takes_excerpt {
                self.wanted.clone()
            } else if self.source.iter().any(|it| *it != call.node) && !call.is_repeated() {
                Wanted::Entries(Vec::new())
            } else {
                Wanted::Whole
            },
            context: self.context(call),
        }
    }

    fn replied(&mut self, call: ReplicaCall, outcome: Result<ReadReply, Fault>) {
        let decode = |reply: ReadReply| {
            reply.map_or_else(|| Ok(State::default()), |it| decode_state_or_excerpt(&it))
        };
        if matches!(&outcome, Ok(Some(state)) if has_many_entries(state)) {
            let decoded = off_worker(true, move || Box::new(outcome.map(decode)));
            let decoded = decoded.map(|outcome| ReadArrival::Decoded(call, outcome));
            self.calls.add(Box::pin(decoded));
        } else {
            let outcome = outcome.map(|reply| match reply {
                Some(bytes) if bytes.len() <= COMPARED_BYTES => self.decode_once(bytes),
                other => decode(other),
            });
            self.decoded(call, outcome);
        }
    }

    fn decode_once(&mut self, bytes: Bytes) -> Result<State, StateError> {
        if let Some((_, state)) = self.latest.take_if(|(earlier, _)| *earlier == bytes) {
            return Ok(state);
        }
        let state = decode_state_or_excerpt(&bytes)?;
        self.latest = Some((bytes, state.clone()));
        Ok(state)
    }

    fn decoded(&mut self, call: ReplicaCall, outcome: DecodedReply) {
        let outcome = outcome.and_then(|state| {
            state.map_err(|error| {
                warn!(self.log.open(), "invalid record state from a replica";
                    "quorate.peer" => %call.node, "error.message" => %error);
                Fault::Broken
            })
        });
        if let Err(fault) = &outcome {
            debug!(self.log.open(), "replica did not answer";
                "quorate.peer" => %call.node, "quorate.fault" => ?fault);
        }
        self.on(ReadEvent::Replied(call, outcome));
    }

    fn repair(&self, mut delivery: ReplicaDelivery, state: Bytes) {
        let router = self.node.router.clone();
        // When the queue is full, a later read or anti-entropy does the repair.
        if router.background().is_crowded(WorkKind::Repair) {
            return router.counts().count(Counted::RepairDropped);
        }
        debug!(self.log.open(), "repairing a stale replica";
            "event.action" => "read-repair", "quorate.peer" => %delivery.to);
        router.counts().count(Counted::Repair);
        actix::spawn(async move {
            router
                .background()
                .turn(WorkKind::Repair, state.len() as u64)
                .await;
            delivery.context.deadline = Instant::now() + REPAIR_TIME;
            let _left_to_anti_entropy = delivery.send(state).await;
        });
    }

    fn answer(&mut self, mut answer: Result<ReadAnswer, Failure>) {
        let Some(reply) = self.reply.take() else {
            return;
        };
        // No key changes its engine before this node has closed it.
        let view = self.node.router.view();
        if view.has_given_up(self.key.as_bytes()) || view.key_table().switched != self.switched {
            answer = Err(Failure::Moved);
        }
        let is_for_client = !matches!(self.purpose, ReadPurpose::Write { .. });
        if is_for_client || answer.is_err() {
            self.memory.release(&mut answer);
        }
        if let Err(failure) = &mut answer {
            (self.waits).explain(failure, (&self.key, self.deadline), &self.node);
        }
        let waits = Some(self.waits.hand_over());
        match (answer, self.now) {
            (Ok(found), Some(now)) => reply.send_with(Ok(found.without_expired(now)), waits),
            (Ok(found), None) if is_for_client && found.state.has_expiry() => {
                let time = self.node.router.time().clone();
                if let Some(now) = time.now() {
                    return reply.send_with(Ok(found.without_expired(now)), waits);
                }
                actix::spawn(async move {
                    let now = time.wait().await.ok_or(Failure::TimeUnknown);
                    reply.send_with(now.map(|now| found.without_expired(now)), waits);
                });
            }
            (answer, _) => reply.send_with(answer, waits),
        }
    }
}

fn encoded(ReadResult { state, holder }: ReadResult) -> (Bytes, Option<NodeId>) {
    let encode = if holder.is_some() {
        encode_briefly
    } else {
        encode_state
    };
    (encode(&state), holder)
}

impl KeyOperation for KeyRead {
    type Event = ReadArrival;

    fn begin(&mut self) {
        match (self.refusal.take()).and_then(|it| Some((it, self.reply.take()?))) {
            Some((refusal, reply)) => reply.send(Err(refusal)),
            None => self.carry_out(),
        }
    }

    fn calls(&mut self) -> &mut PendingCalls<ReadArrival> {
        &mut self.calls
    }

    fn handle(&mut self, arrival: ReadArrival) {
        match arrival {
            ReadArrival::NoRoom(call, takes_excerpt, bytes) => {
                self.ask_with_room(call, takes_excerpt, bytes);
            }
            ReadArrival::Replied(call, outcome) => self.replied(call, outcome),
            ReadArrival::Decoded(call, outcome) => self.decoded(call, *outcome),
            ReadArrival::WrittenBack(call, outcome) => {
                self.on(ReadEvent::WrittenBack(call, outcome));
            }
            ReadArrival::Woken => self.on(ReadEvent::Woken),
        }
    }

    fn is_done(&self) -> bool {
        self.machine.is_done()
    }
}
