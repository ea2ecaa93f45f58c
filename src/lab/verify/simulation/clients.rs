//! The clients of a run, and the history of what they ask and are answered.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use super::{FOUNDERS, KEYS, NAMES, Simulation, Then};
use crate::dynamo::coordinator::{Applied, Failure, ReadAnswer, WriteAnswer, WriteOperation};
use crate::dynamo::quorum::Acks;
use crate::dynamo::version::{Body, Clock, Condition, RequestId, State, WriteKind};
use crate::lab::verify::history::{
    ClientAction, ClientOutcome, Expected, Operation, RunPhase, micros,
};

const CLIENTS: u32 = 5;
const OPERATIONS: usize = 10;
/// How long a client waits for an answer.
const PATIENCE: Duration = Duration::from_secs(5);

/// How a key is written.
#[derive(Clone, Copy, PartialEq, Eq)]
enum KeyUse {
    /// Without clocks and in strict mode, so that it must behave as on a single server.
    Ordered,
    /// With clocks only, so that no write with an unknown outcome can excuse a lost value.
    Clocks,
    Mixed,
}

/// A client between two operations.
#[derive(Default)]
struct SimulatedClient {
    session: u32,
    done: usize,
    /// The last answer about each key.
    seen: [Option<LastAnswer>; 2],
}

/// What an answer told a client about a key.
#[derive(Clone)]
struct LastAnswer {
    id: u64,
    clock: Clock,
    /// The `ETag`, and the sorted values that it stands for.
    tag: Option<(u64, Vec<String>)>,
}

/// An answer; `None` if none came.
type Answered = Option<Result<Shown, Failure>>;

/// A successful answer.
enum Shown {
    Read(ReadAnswer),
    Written(WriteAnswer),
}

impl Simulation {
    pub(super) fn start_clients(&mut self) {
        self.clients = CLIENTS as usize;
        let mut uses = [
            KeyUse::Ordered,
            [KeyUse::Clocks, KeyUse::Mixed][self.random.below(2)],
        ];
        uses.rotate_left(self.random.below(2));
        for session in 0..CLIENTS {
            let client = SimulatedClient {
                session,
                ..SimulatedClient::default()
            };
            self.within(self.pace(), move |it| it.take_turn(client, uses));
        }
    }

    fn take_turn(&mut self, mut client: SimulatedClient, uses: [KeyUse; 2]) {
        if client.done == OPERATIONS {
            self.clients -= 1;
            return;
        }
        let (node, key) = (self.random.below(FOUNDERS), self.random.below(KEYS.len()));
        let mut operation = self.operation(node, key);
        operation.session = client.session;
        operation.strict = uses[key] == KeyUse::Ordered || self.random.below(2) == 0;
        let write = self.choose(&mut operation, (key, uses[key]), client.seen[key].as_ref());
        self.perform(
            (node, key),
            operation,
            write,
            Box::new(move |it, seen| {
                client.done += 1;
                client.seen[key] = seen.or(client.seen[key].take());
                it.within(it.pace(), move |it| it.take_turn(client, uses));
            }),
        );
    }

    fn operation(&mut self, node: usize, key: usize) -> Operation {
        self.planned += 1;
        Operation {
            id: self.planned,
            endpoint: NAMES[node].to_owned(),
            key: String::from_utf8_lossy(KEYS[key].as_bytes()).into_owned(),
            invoked: micros(self.now),
            ..Operation::default()
        }
    }

    /// Picks a write, or `None` for a read, and notes it in the operation.
    fn choose(
        &mut self,
        operation: &mut Operation,
        (key, usage): (usize, KeyUse),
        seen: Option<&LastAnswer>,
    ) -> Option<WriteOperation> {
        let (kind, op) = match self.random.below(10) {
            0..3 => return None,
            3 => (WriteKind::Create, ClientAction::Post),
            4 => (WriteKind::Delete, ClientAction::Delete),
            _ => (WriteKind::Put, ClientAction::Put),
        };
        let is_create = kind == WriteKind::Create;
        let has_clock =
            usage == KeyUse::Clocks || usage == KeyUse::Mixed && self.random.below(4) != 0;
        let clock = seen.filter(|_| has_clock && !is_create);
        if has_clock && !is_create && clock.is_none() {
            return None;
        }
        let tag = seen.and_then(|seen| seen.tag.clone());
        let (condition, expected) = match (self.random.below(4), tag) {
            _ if is_create || clock.is_some() => (Condition::Any, None),
            (0, _) => (Condition::SomeValue, Some(Expected::Present)),
            (1 | 2, Some((tag, values))) => (
                Condition::Exactly(vec![tag]),
                Some(Expected::Values(values)),
            ),
            _ => (Condition::Any, None),
        };
        let value = (kind != WriteKind::Delete).then(|| format!("v{}", operation.id));
        let is_keyed = self.random.below(5) == 0;
        (operation.op, operation.condition) = (op, expected);
        operation.clock = clock.map(|seen| seen.id);
        operation.latest = kind == WriteKind::Put && clock.is_none();
        operation.value.clone_from(&value);
        Some(WriteOperation {
            key: KEYS[key].clone(),
            kind,
            clock: clock.map(|seen| seen.clock.clone()),
            condition,
            body: Body::of(value.map(Into::into), None),
            ttl: None,
            change: None,
            request: is_keyed.then_some(RequestId {
                id: operation.id.into(),
                fingerprint: 0,
            }),
            remember: true,
            commands: Vec::new(),
        })
    }

    /// Sends a request to a node, and records how it ends.
    fn perform(
        &mut self,
        at: (usize, usize),
        operation: Operation,
        write: Option<WriteOperation>,
        then: Then<Option<LastAnswer>>,
    ) {
        let (is_strict, waiting) = (
            operation.strict,
            Rc::new(Cell::new(Some((operation, then)))),
        );
        let end = move |it: &mut Self, answer: Answered| {
            if let Some((operation, then)) = waiting.take() {
                let seen = it.record(operation, answer);
                then(it, seen);
            }
        };
        if !self.nodes[at.0].is_up {
            return end(self, Some(Err(Failure::NotServing)));
        }
        let gives_up = end.clone();
        self.at(self.now + PATIENCE, move |it| gives_up(it, None));
        match write {
            Some(write) => self.write(
                at,
                (write, is_strict),
                Box::new(move |it, answer| {
                    end(it, Some(answer.map(Shown::Written)));
                }),
            ),
            None => self.read(
                at,
                is_strict,
                Box::new(move |it, answer| {
                    end(it, Some(answer.map(Shown::Read)));
                }),
            ),
        }
    }

    fn record(&mut self, mut operation: Operation, answer: Answered) -> Option<LastAnswer> {
        let (id, mut seen) = (operation.id, None);
        let mut show = |operation: &mut Operation, state: &State, acks: Acks| {
            let values = state.live().into_iter();
            let mut values: Vec<_> = values
                .map(|(_, v)| String::from_utf8_lossy(v).into_owned())
                .collect();
            values.sort();
            let tag = state.is_live().then(|| (state.tag(), values.clone()));
            (operation.values, operation.hinted) = (Some(values), u32::try_from(acks.hinted).ok());
            seen = Some(LastAnswer {
                id,
                clock: Clock::of(state),
                tag,
            });
        };
        (operation.result, operation.answer) = match answer {
            None => (ClientOutcome::Info, "no answer".to_owned()),
            Some(Ok(Shown::Read(found))) => {
                show(&mut operation, &found.state, found.acks);
                (ClientOutcome::Ok, "200".to_owned())
            }
            Some(Ok(Shown::Written(written))) => {
                let tag = written
                    .tag
                    .map(|tag| (tag, Vec::from_iter(operation.value.clone())));
                operation.hinted = u32::try_from(written.acks.hinted).ok();
                seen = Some(LastAnswer {
                    id,
                    clock: written.clock,
                    tag,
                });
                (ClientOutcome::Ok, "200".to_owned())
            }
            Some(Err(failure)) => {
                let status = if let Failure::AlreadyExists(state, acks) = &failure {
                    show(&mut operation, state, *acks);
                    409
                } else if let Failure::ConditionFailed(state, acks) = &failure {
                    show(&mut operation, state, *acks);
                    412
                } else if let Failure::NotFound(..) = &failure {
                    operation.values = Some(Vec::new());
                    404
                } else {
                    503
                };
                let is_open = failure.applied() == Applied::Unknown;
                let result = if is_open {
                    ClientOutcome::Info
                } else {
                    ClientOutcome::Fail
                };
                (result, format!("{status} {}", failure.code()))
            }
        };
        operation.completed = micros(self.now);
        self.history.operations.push(operation);
        seen
    }

    /// Reads both keys at two nodes, twice.
    pub(super) fn read_finally(&mut self) {
        for phase in [RunPhase::Final1, RunPhase::Final2] {
            for (node, key) in [(1, 0), (1, 1), (2, 0), (2, 1)] {
                let read = Operation {
                    phase,
                    session: CLIENTS,
                    ..self.operation(node, key)
                };
                self.perform((node, key), read, None, Box::new(|_, _| {}));
            }
            self.run_out();
        }
    }
}
