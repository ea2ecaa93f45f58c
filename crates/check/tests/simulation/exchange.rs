//! A client's request and its answer, as the history records them.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use quorate_core::dynamo::command::Returned;
use quorate_core::dynamo::coordinator::{
    Applied, Failure, ReadAnswer, ReadPurpose, WriteAnswer, WriteOperation,
};
use quorate_core::dynamo::quorum::Acks;
use quorate_core::dynamo::record::State;
use quorate_core::dynamo::update::RefusalKind;
use quorate_core::dynamo::version::{Clock, RequestId};
use quorate_core::wire::state::decode_state;
use quorate_core::wire::value::{conflicts, json};

use super::clients::Scenario;
use super::{FOUNDERS, KEYS, NAMES, Simulation, Then};
use quorate_check::changes;
use quorate_check::history::{ClientAction, ClientOutcome, Operation, RunPhase, micros};

/// How long a client waits for an answer.
const PATIENCE: Duration = Duration::from_secs(5);
/// How long a balancer waits before it repeats a write at another node.
const BALANCER_PATIENCE: Duration = Duration::from_millis(400);

/// How often a racing client sends a write again.
const RETRIES: usize = 2;

/// What an answer told a client about a key.
#[derive(Clone)]
pub(super) struct LastAnswer {
    pub(super) id: u64,
    pub(super) clock: Clock,
    /// The `ETag`, and the sorted names that it stands for.
    pub(super) tag: Option<(u64, Vec<String>)>,
}

/// An answer; `None` if none came.
type Answered = Option<Result<Shown, Failure>>;

/// A successful answer.
enum Shown {
    Read(ReadAnswer),
    Written(WriteAnswer),
}

/// The id of an operation's request, with or without an `Idempotency-Key`.
pub(super) fn request_of(operation: u64) -> RequestId {
    RequestId {
        id: operation.into(),
        fingerprint: 0,
    }
}

/// Notes in the operation what its answer shows.
fn show(operation: &mut Operation, state: &State, acks: Acks) -> LastAnswer {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let values: Vec<String> = state
        .values()
        .iter()
        .map(|it| text(&json(it.shape)))
        .collect();
    let conflicts = conflicts(&state.entries).map(|it| serde_json::from_slice(&it).unwrap());
    let whole = |text: &str| {
        text.trim_start_matches("{\"w\":\"")
            .trim_end_matches("\"}")
            .to_owned()
    };
    let mut names = changes::names(
        values.iter().map(|it| &**it),
        &conflicts.unwrap_or_default(),
        whole,
    );
    names.sort();
    let tag = state.is_live().then(|| (state.tag(), names.clone()));
    (operation.values, operation.hinted) = (Some(names), u32::try_from(acks.hinted).ok());
    LastAnswer {
        id: operation.id,
        clock: Clock::of(state),
        tag,
    }
}

impl Simulation {
    pub(super) fn operation(&mut self, node: usize, key: usize) -> Operation {
        self.planned += 1;
        Operation {
            id: self.planned,
            endpoint: NAMES[node].to_owned(),
            key: String::from_utf8_lossy(KEYS[key].as_bytes()).into_owned(),
            invoked: micros(self.now),
            ..Operation::default()
        }
    }

    /// Sends a request to a node, and records how it ends.
    pub(super) fn perform(
        &mut self,
        at: (usize, usize),
        operation: Operation,
        write: Option<WriteOperation>,
        then: Then<Option<LastAnswer>>,
    ) {
        let (id, is_strict, is_redis) = (operation.id, operation.strict, operation.redis);
        let waiting = Rc::new(Cell::new(Some((operation, then))));
        let end = move |it: &mut Self, answer: Answered| {
            if let Some((operation, then)) = waiting.take() {
                let seen = it.record(at.0, operation, answer);
                then(it, seen);
            }
        };
        if !self.nodes[at.0].is_up {
            return end(self, Some(Err(Failure::NotServing)));
        }
        let gives_up = end.clone();
        self.at(self.now + PATIENCE, move |it| gives_up(it, None));
        if let Some(write) = write {
            let request = request_of(id).id;
            self.observer.invoked(request, self.now);
            let then = move |it: &mut Self, answer: Result<WriteAnswer, Failure>| {
                if let Ok(written) = &answer {
                    it.observe_acknowledgement(at.1, request, written.acks);
                }
                end(it, Some(answer.map(Shown::Written)));
            };
            if self.scenario == Scenario::Repeated {
                self.balance(at, (write, is_strict), Rc::default(), then);
            } else if self.scenario == Scenario::Races && write.request.is_some() {
                self.retry(at, (write, is_strict), RETRIES, Box::new(then));
            } else {
                self.write(at, write, request_of(id), is_strict, Box::new(then));
            }
        } else {
            let due = self.observer.due(at.1);
            let then = move |it: &mut Self, answer: Result<ReadAnswer, Failure>| {
                if let Some(found) = answer.as_ref().ok().filter(|it| it.acks.hinted == 0) {
                    it.observer.read(id, &due, &found.state);
                    if is_redis {
                        it.observe_redis_read(id, at.1, &found.state);
                    }
                }
                end(it, Some(answer.map(Shown::Read)));
            };
            let purpose = if is_redis {
                ReadPurpose::Monotonic
            } else {
                ReadPurpose::Client
            };
            self.read(at, (is_strict, purpose), Box::new(then));
        }
    }

    /// Sends a write to one node after the other, until one of them acknowledges it.
    fn balance(
        &mut self,
        (node, key): (usize, usize),
        (write, is_strict): (WriteOperation, bool),
        is_done: Rc<Cell<bool>>,
        then: impl Fn(&mut Self, Result<WriteAnswer, Failure>) + Clone + 'static,
    ) {
        if is_done.get() {
            return;
        }
        if self.nodes[node].is_up {
            let (is_done, then) = (is_done.clone(), then.clone());
            let answered = move |it: &mut Self, answer: Result<WriteAnswer, Failure>| {
                if answer.is_ok() && !is_done.replace(true) {
                    then(it, answer);
                }
            };
            let (attempt, request) = (write.clone(), write.request.unwrap());
            self.write((node, key), attempt, request, is_strict, Box::new(answered));
        }
        self.at(self.now + BALANCER_PATIENCE, move |it| {
            it.balance(
                ((node + 1) % FOUNDERS, key),
                (write, is_strict),
                is_done,
                then,
            );
        });
    }

    /// Sends a write, and sends it to the next node if the outcome is unknown. Some answers get lost.
    fn retry(
        &mut self,
        (node, key): (usize, usize),
        (write, is_strict): (WriteOperation, bool),
        left: usize,
        then: Then<Result<WriteAnswer, Failure>>,
    ) {
        let (attempt, request) = (write.clone(), write.request.unwrap());
        let answered = move |it: &mut Self, answer: Result<WriteAnswer, Failure>| {
            let is_open = match &answer {
                Ok(_) => it.strikes(20),
                Err(failure) => failure.applied() == Applied::Unknown,
            };
            let next = (node + 1) % FOUNDERS;
            if !is_open || left == 0 || !it.nodes[next].is_up {
                return then(it, answer);
            }
            // The refusal of a retry says nothing about the first attempt.
            let then = move |it: &mut Self, again: Result<WriteAnswer, Failure>| {
                then(
                    it,
                    again.or(Err(Failure::DeadlineExceeded(Applied::Unknown))),
                );
            };
            it.retry((next, key), (write, is_strict), left - 1, Box::new(then));
        };
        self.write((node, key), attempt, request, is_strict, Box::new(answered));
    }

    fn record(
        &mut self,
        node: usize,
        mut operation: Operation,
        answer: Answered,
    ) -> Option<LastAnswer> {
        let (id, now, mut seen) = (operation.id, self.cluster_time(node), None);
        (operation.result, operation.answer) = match answer {
            None => (ClientOutcome::Info, "no answer".to_owned()),
            Some(Ok(Shown::Read(found))) => {
                seen = Some(show(&mut operation, &found.state.at(now), found.acks));
                (ClientOutcome::Ok, "200".to_owned())
            }
            Some(Ok(Shown::Written(written))) if operation.op == ClientAction::Patch => {
                let whole = self.observer.deltas.get(&written.state).cloned();
                let state = whole.unwrap_or_else(|| decode_state(&written.state).unwrap());
                // The answer hides only what had expired when its request arrived.
                let began = now - (micros(self.now) - operation.invoked) / 1000;
                seen = Some(show(&mut operation, &state.at(began), written.acks));
                (ClientOutcome::Ok, "200".to_owned())
            }
            // The DEL of a transaction has found nothing.
            Some(Ok(Shown::Written(written)))
                if written.returned.last() == Some(&Returned::Number(0)) =>
            {
                operation.values = Some(Vec::new());
                (ClientOutcome::Fail, "404 not_found".to_owned())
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
                let status = if let Failure::Refused(refusal, acks) = &failure {
                    match refusal.kind {
                        RefusalKind::AlreadyExists | RefusalKind::ConditionFailed => {
                            seen = Some(show(&mut operation, &refusal.state, *acks));
                            if refusal.kind == RefusalKind::AlreadyExists {
                                409
                            } else {
                                412
                            }
                        }
                        RefusalKind::NotFound(_) => {
                            operation.values = Some(Vec::new());
                            404
                        }
                        RefusalKind::Unfit(_) => 409,
                        RefusalKind::TooManySiblings | RefusalKind::RequestReused => 503,
                    }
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

    /// Reads a key for a client that does nothing else.
    pub(super) fn read_once(&mut self, at: (usize, usize), phase: RunPhase) {
        let mut read = Operation {
            phase,
            ..self.operation(at.0, at.1)
        };
        read.session = u32::try_from(read.id).unwrap();
        self.perform(at, read, None, Box::new(|_, _| {}));
    }

    /// Reads both keys at two nodes, twice.
    pub(super) fn read_finally(&mut self) {
        for phase in [RunPhase::Final1, RunPhase::Final2] {
            for at in [(1, 0), (1, 1), (2, 0), (2, 1)] {
                self.read_once(at, phase);
            }
            self.run_out();
        }
    }
}
