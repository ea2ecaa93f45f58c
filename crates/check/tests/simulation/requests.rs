//! Carries out the commands of the coordinators, as their actors do.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use quorate_core::decision::fixture::MemoryRecord;
use quorate_core::dynamo::coordinator::{
    DecideReply, Failure, MissedOwner, ReadAnswer, ReadCommand, ReadEvent, ReadMachine,
    ReadPurpose, ReadSettings, ReplicaCall, ReplicaTarget, WriteAnswer, WriteCommand, WriteEvent,
    WriteMachine, WriteOperation, WriteSettings,
};
use quorate_core::dynamo::node_id::NodeId;
use quorate_core::dynamo::quorum::Fault;
use quorate_core::dynamo::record::State;
use quorate_core::dynamo::ring::OwnerSet;
use quorate_core::dynamo::update::{DecideRequest, WriteOp};
use quorate_core::dynamo::version::RequestId;
use quorate_core::wire::state::{decode_state, decode_state_or_excerpt, is_excerpt};

use super::deltas::{SimulatedDelivery, excerpt};
use super::knowledge::NodeKnowledge;
use super::network::Outcome;
use super::store::{Address, DecideCall, EarlyReport};
use super::{KEYS, NAMES, Simulation, Then};

/// R and W.
pub(super) const QUORUM: usize = 2;
const READ_TIME: Duration = Duration::from_secs(2);
const WRITE_TIME: Duration = Duration::from_secs(4);

/// A coordinator, and who waits for its answer.
pub(super) enum Request {
    Read(Box<ReadMachine>, Option<Then<Result<ReadAnswer, Failure>>>),
    Write(
        Box<WriteMachine>,
        Option<Then<Result<WriteAnswer, Failure>>>,
    ),
}

/// Where and when a request runs.
#[derive(Clone, Copy)]
struct RequestOrigin {
    number: usize,
    node: usize,
    life: u32,
    key: usize,
    is_strict: bool,
    began: Duration,
    deadline: Duration,
}

pub(super) fn number_of(node: &NodeId) -> usize {
    NAMES
        .iter()
        .position(|name| *name == node.as_str())
        .unwrap()
}

impl Simulation {
    fn origin(
        &mut self,
        (node, key): (usize, usize),
        is_strict: bool,
        time: Duration,
    ) -> RequestOrigin {
        self.requests.push(None);
        RequestOrigin {
            number: self.requests.len() - 1,
            node,
            life: self.nodes[node].life,
            key,
            is_strict,
            began: self.now,
            deadline: self.now + time,
        }
    }

    fn knowledge(&mut self, origin: RequestOrigin) -> NodeKnowledge {
        NodeKnowledge {
            view: self.nodes[origin.node].view.clone(),
            silent_since: self.nodes[origin.node].silent_since,
            elapsed: self.now.saturating_sub(origin.began),
            time: self.cluster_time(origin.node),
            luck: self.random.below(30),
        }
    }

    /// Starts a client's read of a key at a node.
    pub(super) fn read(
        &mut self,
        at: (usize, usize),
        (is_strict, purpose): (bool, ReadPurpose),
        then: Then<Result<ReadAnswer, Failure>>,
    ) {
        let origin = self.origin(at, is_strict, READ_TIME);
        self.start_read(origin, (purpose, false), then);
    }

    fn start_read(
        &mut self,
        origin: RequestOrigin,
        (purpose, takes_excerpt): (ReadPurpose, bool),
        then: Then<Result<ReadAnswer, Failure>>,
    ) {
        let settings = ReadSettings {
            partition: KEYS[origin.key].hash().partition(),
            purpose,
            is_strict: origin.is_strict,
            needed: QUORUM,
            takes_excerpt,
            write_quorum: QUORUM,
            deadline: origin.deadline.saturating_sub(origin.began),
        };
        let mut commands = Vec::new();
        let machine = ReadMachine::start(settings, &self.knowledge(origin), &mut commands);
        self.requests[origin.number] = Some(Request::Read(Box::new(machine), Some(then)));
        for command in commands {
            self.do_for_read(origin, command);
        }
    }

    fn on_read(&mut self, origin: RequestOrigin, event: ReadEvent) {
        let (knowledge, mut commands) = (self.knowledge(origin), Vec::new());
        if let Some(Request::Read(machine, _)) = &mut self.requests[origin.number]
            && self.nodes[origin.node].life == origin.life
        {
            machine.handle(event, &knowledge, &mut commands);
        }
        for command in commands {
            self.do_for_read(origin, command);
        }
    }

    fn do_for_read(&mut self, origin: RequestOrigin, command: ReadCommand) {
        let address = |call: &ReplicaCall| {
            let (key, epoch, set) = (origin.key, call.epoch, call.set);
            (number_of(&call.node), Address { key, epoch, set })
        };
        match command {
            ReadCommand::Ask(call, takes_excerpt) => {
                let (to, address) = address(&call);
                let work = move |it: &mut Self, reply| it.read_record(to, address, reply);
                let cut = move |record: MemoryRecord| {
                    let part = takes_excerpt.then(|| excerpt(&record, &[]));
                    part.flatten().unwrap_or(record.state)
                };
                self.call(
                    (origin.node, to),
                    origin.deadline,
                    work,
                    move |it, outcome| {
                        it.on_read(origin, ReadEvent::Replied(call, outcome.map(cut)));
                    },
                );
            }
            ReadCommand::WriteBack(calls, found) | ReadCommand::Repair(calls, found) => {
                // A read that has ended ignores the outcomes of its repairs.
                for call in calls {
                    let (to, holder) = (address(&call), found.holder.as_ref());
                    let way = SimulatedDelivery {
                        source: holder.map(|holder| (number_of(holder), to.1)),
                        ..self.way(origin, to, origin.deadline)
                    };
                    let then = move |it: &mut Self, outcome| {
                        it.on_read(origin, ReadEvent::WrittenBack(call, outcome));
                    };
                    self.deliver(way, found.state.clone(), Box::new(then));
                }
            }
            ReadCommand::Wake(at) => self.at(origin.began + at, move |it| {
                it.on_read(origin, ReadEvent::Woken);
            }),
            ReadCommand::Answer(answer) => {
                if let Some(Request::Read(_, then)) = &mut self.requests[origin.number] {
                    then.take().expect("one answer")(self, answer);
                }
            }
            ReadCommand::Hedge | ReadCommand::NoteIncoming => {}
        }
    }

    fn way(
        &self,
        origin: RequestOrigin,
        to: (usize, Address),
        until: Duration,
    ) -> SimulatedDelivery {
        let (from, source) = (origin.node, self.deciders.get(&origin.number).copied());
        SimulatedDelivery {
            from,
            to,
            source,
            claimant: None,
            until,
        }
    }

    /// Starts a client's write of a key at a node.
    pub(super) fn write(
        &mut self,
        at: (usize, usize),
        operation: WriteOperation,
        anonymous: RequestId,
        is_strict: bool,
        then: Then<Result<WriteAnswer, Failure>>,
    ) {
        let (origin, mut commands) = (self.origin(at, is_strict, WRITE_TIME), Vec::new());
        let settings = WriteSettings {
            anonymous,
            needed: QUORUM,
            read_quorum: QUORUM,
            is_strict,
            deadline: WRITE_TIME,
        };
        if operation.op == WriteOp::Delete && operation.clock.is_none() {
            self.observer.deletes.insert(origin.number);
        }
        let machine =
            WriteMachine::start(operation, settings, &self.knowledge(origin), &mut commands);
        self.requests[origin.number] = Some(Request::Write(Box::new(machine), Some(then)));
        self.at(origin.deadline, move |it| {
            it.on_write(origin, WriteEvent::Deadline);
        });
        for command in commands {
            self.do_for_write(origin, command);
        }
    }

    fn on_write(&mut self, origin: RequestOrigin, event: WriteEvent) {
        let (knowledge, mut commands) = (self.knowledge(origin), Vec::new());
        if let Some(Request::Write(machine, _)) = &mut self.requests[origin.number]
            && self.nodes[origin.node].life == origin.life
        {
            machine.handle(event, &knowledge, &mut commands);
        }
        for command in commands {
            self.do_for_write(origin, command);
        }
    }

    fn do_for_write(&mut self, origin: RequestOrigin, command: WriteCommand) {
        let key = origin.key;
        let address = |target: &ReplicaTarget, epoch| {
            let set = target.set();
            (number_of(&target.node), Address { key, epoch, set })
        };
        match command {
            WriteCommand::AwaitTime => panic!("the time is known"),
            WriteCommand::Compare(owner, epoch) => {
                self.compare(origin, address(&ReplicaTarget::home(owner), epoch));
            }
            WriteCommand::Read {
                needs_owner,
                takes_excerpt,
            } => self.read_first(origin, needs_owner, takes_excerpt),
            WriteCommand::Decide {
                target,
                epoch,
                write,
                is_early,
                until,
            } => {
                let to = address(&target, epoch);
                self.deciders.insert(origin.number, to);
                self.ask_decider(origin, to, (*write).clone(), is_early, origin.began + until);
            }
            WriteCommand::Replicate {
                target,
                epoch,
                state,
                claimant,
                until,
            } => {
                let mut way = self.way(origin, address(&target, epoch), origin.began + until);
                way.claimant = claimant;
                let then = move |it: &mut Self, outcome| {
                    it.on_write(
                        origin,
                        WriteEvent::Replicated {
                            target,
                            epoch,
                            outcome,
                        },
                    );
                };
                self.deliver(
                    way,
                    decode_state_or_excerpt(&state).unwrap(),
                    Box::new(then),
                );
            }
            WriteCommand::Wake(at) => self.at(origin.began + at, move |it| {
                it.on_write(origin, WriteEvent::Woken);
            }),
            WriteCommand::Answer(answer) => {
                if let Some(Request::Write(_, then)) = &mut self.requests[origin.number] {
                    then.take().expect("one answer")(self, answer);
                }
            }
            WriteCommand::Hint(missed) if is_excerpt(&missed.state) => {
                let epoch = self.nodes[origin.node].view.epoch();
                let to = address(&ReplicaTarget::home(missed.owner), epoch);
                let way = self.way(origin, to, self.now + WRITE_TIME);
                self.catch_up(way, Box::new(|_, _| {}));
            }
            WriteCommand::Hint(missed) => self.leave_hint(origin, missed),
        }
    }

    fn compare(&mut self, origin: RequestOrigin, (to, address): (usize, Address)) {
        let work = move |it: &mut Self, reply| it.read_replica(to, address, reply);
        let then = move |it: &mut Self, outcome: Result<State, Fault>| {
            let known = outcome.map(|state| state.context);
            it.on_write(origin, WriteEvent::Compared(known));
        };
        self.call((origin.node, to), origin.deadline, work, then);
    }

    fn read_first(&mut self, origin: RequestOrigin, needs_owner: bool, takes_excerpt: bool) {
        let left = origin.deadline.saturating_sub(self.now);
        let read = self.origin((origin.node, origin.key), origin.is_strict, left);
        let then = move |it: &mut Self, found: Result<ReadAnswer, Failure>| {
            if let Ok(found) = &found {
                it.observer.read_before_write(origin.number, found.acks);
            }
            it.on_write(origin, WriteEvent::Read(found));
        };
        let least = QUORUM;
        let purpose = ReadPurpose::Write { least, needs_owner };
        self.start_read(read, (purpose, takes_excerpt), Box::new(then));
    }

    fn ask_decider(
        &mut self,
        origin: RequestOrigin,
        (to, address): (usize, Address),
        write: DecideRequest,
        is_early: bool,
        until: Duration,
    ) {
        let (is_local, id) = (to == origin.node, write.request.id);
        let has_arrived = Rc::new(Cell::new(false));
        let work = move |it: &mut Self, reply: Outcome<DecideReply>| {
            // Peers never send a change twice. A fallback that has delivered its hint would apply it again.
            if has_arrived.replace(true) && !write.op.may_be_repeated() {
                return;
            }
            let early = match is_early {
                false => EarlyReport::Nowhere,
                true if is_local => EarlyReport::Message(Box::new(move |it, applied| {
                    it.on_write(origin, WriteEvent::Syncing(applied));
                })),
                true => EarlyReport::Reply,
            };
            let write = write.clone();
            it.decide_write(
                to,
                DecideCall {
                    address,
                    write,
                    early,
                    until,
                    is_local,
                },
                reply,
            );
        };
        if !is_local && self.strikes(3) {
            // The coordinator dies, and its call is delayed for longer than any deadline.
            self.crash(origin.node);
            return self.within(10_000, move |it| {
                if it.nodes[to].is_up {
                    work(it, Box::new(|_, _| {}));
                }
            });
        }
        let is_repeated = Rc::new(Cell::new(false));
        let was_repeated = is_repeated.clone();
        is_repeated.set(
            self.call((origin.node, to), until, work, move |it, mut outcome| {
                // As between peers, the refusal of one copy says nothing about the other.
                if was_repeated.get() && matches!(outcome, Err(_) | Ok(DecideReply::Refused(..))) {
                    outcome = Err(Fault::Broken);
                }
                if outcome.is_ok() {
                    it.within(5, move |it| it.nodes[to].requests.confirm(&[id]));
                }
                it.on_write(origin, WriteEvent::Decided(outcome));
            }),
        );
    }

    fn leave_hint(&mut self, origin: RequestOrigin, mut missed: MissedOwner) {
        let view = self.nodes[origin.node].view.clone();
        let number = view
            .ring
            .as_ref()
            .and_then(|ring| ring.number_of(&missed.owner));
        let Some(number) = number.filter(|_| !missed.keepers.is_empty()) else {
            return;
        };
        let (key, epoch, set) = (origin.key, view.epoch(), OwnerSet::Fallback(number));
        let to = (
            number_of(&missed.keepers.remove(0)),
            Address { key, epoch, set },
        );
        let (state, until) = (decode_state(&missed.state).unwrap(), self.now + WRITE_TIME);
        let then = move |it: &mut Self, outcome: Result<(), Fault>| {
            if outcome.is_err() {
                it.leave_hint(origin, missed);
            }
        };
        self.deliver(self.way(origin, to, until), state, Box::new(then));
    }
}
