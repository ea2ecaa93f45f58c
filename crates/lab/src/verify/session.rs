//! The clients of a run. Each performs one operation at a time, remembers the last clock that it saw
//! for each key, and never repeats a request: a retry is a new operation with a new value.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_check::changes::{self, WriteMark};
use quorate_check::history::{ClientAction, ClientOutcome, Expected, Operation, micros};
use quorate_check::random::Random;
use quorate_check::workload::{Keys, NextOperation, Workload};
use quorate_core::dynamo::record::{Edit, ValueType};
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::VerifyOptions;
use super::recorder::{Payload, Recorder, perform};
use super::redis::{self, RedisCaller};
use crate::client::{Client, write_body};

/// The range of a client's pause between operations, in milliseconds.
const PAUSE_MS: (usize, usize) = (5, 60);

/// The clients of W7 begin their turns together, at multiples of this many microseconds. So
/// even a few of them race, without more load than other clients cause.
const BEAT_MICROS: u64 = 40_000;

/// The pause after a failed operation.
const AFTER_FAILURE: Duration = Duration::from_millis(200);

/// Keys of W5 over the whole run; more would only make the final reads longer.
const BULK_KEYS: u64 = 2000;

/// The state that all clients of a run share.
pub(super) struct Sessions<'a> {
    options: &'a VerifyOptions,
    endpoints: &'a RefCell<Vec<String>>,
    faults_over: &'a Cell<bool>,
    recorder: &'a RefCell<Recorder>,
    begin: Instant,
}

/// A client's last answer for a key, with its clock and the writes that it covers.
#[derive(Clone, Default)]
struct LastRead {
    op: u64,
    token: String,
    values: Vec<Value>,
    /// Their names, or those of their parts.
    names: Vec<String>,
    etag: Option<String>,
}

/// What a write says about the values that it replaces.
enum Basis {
    /// No clock and no condition.
    Nothing,
    /// The clock of an answer.
    Clock(LastRead),
    /// A condition, and its `ETag` if it names values.
    Condition(Expected, String),
}

impl Basis {
    fn clock_of(seen: Option<LastRead>) -> Self {
        seen.map_or(Self::Nothing, Self::Clock)
    }

    fn expecting(expected: Expected) -> Self {
        Self::Condition(expected, String::new())
    }
}

/// The write with the `ETag` of an answer. Without one, a PUT that expects no value.
fn if_unchanged(op: ClientAction, seen: Option<LastRead>) -> (ClientAction, Basis) {
    let seen = seen.filter(|seen| !seen.names.is_empty());
    let Some((etag, mut names)) = seen.and_then(|seen| Some((seen.etag?, seen.names))) else {
        return (ClientAction::Put, Basis::expecting(Expected::Absent));
    };
    names.sort_unstable();
    (op, Basis::Condition(Expected::Values(names), etag))
}

/// The start of a workload's keys. In the run's own cluster, a seed always gives the same keys. An
/// existing cluster may still hold an earlier run's values.
pub(super) fn key_prefix(options: &VerifyOptions, workload: Workload) -> String {
    let run = if options.endpoints.is_empty() {
        options.seed.to_string()
    } else {
        format!("{}-{}", options.seed, std::process::id())
    };
    let database = if workload.uses_redis() {
        redis::PREFIX
    } else {
        ""
    };
    format!("{database}verify-{run}-{workload:?}").to_lowercase()
}

/// One client.
struct Session<'a> {
    shared: &'a Sessions<'a>,
    number: u32,
    workload: Workload,
    keys: &'a RefCell<Keys>,
    /// Whether only owners may serve it.
    strict: bool,
    client: Client,
    redis: RedisCaller,
    random: Random,
    seen: HashMap<String, LastRead>,
    writes: u64,
    /// How many turns all clients have taken before on the key of this turn.
    key_uses: usize,
    /// What it does in this turn.
    turn: NextOperation,
}

impl<'a> Sessions<'a> {
    /// Runs the clients until their time is up and the last fault is over.
    pub(super) async fn run(
        options: &'a VerifyOptions,
        endpoints: &'a RefCell<Vec<String>>,
        faults_over: &'a Cell<bool>,
        recorder: &'a RefCell<Recorder>,
    ) {
        let (begin, seed) = (Instant::now(), options.seed);
        let shared = &Self {
            options,
            endpoints,
            faults_over,
            recorder,
            begin,
        };
        let keys = |workload| Keys::new(key_prefix(options, workload), workload);
        let workloads = options
            .workloads
            .iter()
            .map(|w| (*w, RefCell::new(keys(*w))));
        let workloads: Vec<_> = workloads.collect();
        let numbered = (0..options.sessions).zip(workloads.iter().cycle());
        let sessions = numbered.map(|(number, (workload, keys))| Session {
            shared,
            number,
            workload: *workload,
            keys,
            strict: number as usize / workloads.len() % 2 == 1,
            client: Client::new(""),
            redis: RedisCaller::default(),
            random: Random::new(seed ^ (u64::from(number) + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15)),
            seen: HashMap::new(),
            writes: 0,
            key_uses: 0,
            turn: NextOperation::Read,
        });
        join_all(sessions.map(Session::run)).await;
    }

    /// How many keys of W5 may exist by now.
    fn bulk_by_now(&self) -> usize {
        let whole = self.options.time.as_millis().max(1);
        let share = u128::from(BULK_KEYS) * self.begin.elapsed().as_millis() / whole;
        usize::try_from(share).unwrap_or(0).max(3)
    }
}

impl Session<'_> {
    async fn run(mut self) {
        let shared = self.shared;
        self.connect_to(self.number as usize);
        while shared.begin.elapsed() < shared.options.time || !shared.faults_over.get() {
            sleep(self.pause()).await;
            // Clients leave a node that is no longer a member.
            let is_gone = !shared.endpoints.borrow().contains(&self.client.endpoint);
            if is_gone || self.changes_nodes() && self.random.below(4) == 0 {
                self.change_node();
            }
            self.turn().await;
        }
    }

    fn pause(&mut self) -> Duration {
        let factor = self.shared.options.pause_factor;
        if self.workload != Workload::W7 {
            let is_slow = self.workload.outlasts_lifetimes();
            return self.random.millis(PAUSE_MS) * (1 + u32::from(is_slow)) * factor;
        }
        let beat = BEAT_MICROS * u64::from(factor);
        Duration::from_micros(beat - micros(self.shared.begin.elapsed()) % beat)
    }

    /// Every second client moves between nodes. The others stay with one node, even if it fails.
    /// A check of lifetimes needs writes on both sides of a cut.
    fn changes_nodes(&self) -> bool {
        self.number % 2 == 1 || self.workload.outlasts_lifetimes()
    }

    fn change_node(&mut self) {
        let next = self.random.below(self.shared.endpoints.borrow().len());
        self.connect_to(next);
    }

    fn connect_to(&mut self, node: usize) {
        let endpoints = self.shared.endpoints.borrow();
        let next = endpoints.get(node % endpoints.len().max(1));
        if let Some(next) = next.filter(|next| **next != self.client.endpoint) {
            self.client = Client::new(next).with(&self.shared.options.credentials);
        }
    }

    async fn turn(&mut self) {
        let (turn, key) = self.choose();
        self.turn = turn;
        // A strict read is possible only by REST.
        let is_strict_read = self.strict && turn == NextOperation::Read;
        if let Some(of) = redis::type_of(&key).filter(|_| !is_strict_read) {
            return self.redis_turn(turn, &key, of).await;
        }
        let known = self.seen.get(&key).cloned();
        let (op, basis) = match turn {
            NextOperation::Read => (ClientAction::Get, Basis::Nothing),
            NextOperation::Merge => match self.read(&key).await {
                Some(seen) => (ClientAction::Put, Basis::Clock(seen)),
                None => return,
            },
            NextOperation::Write => (ClientAction::Put, Basis::clock_of(known)),
            NextOperation::Create => (ClientAction::Post, Basis::Nothing),
            NextOperation::DeleteSeen => (ClientAction::Delete, Basis::clock_of(known)),
            NextOperation::Delete => (ClientAction::Delete, Basis::Nothing),
            NextOperation::Replace => (ClientAction::Put, Basis::Nothing),
            NextOperation::PutIfAbsent => (ClientAction::Put, Basis::expecting(Expected::Absent)),
            NextOperation::IfPresent(op) => (op, Basis::expecting(Expected::Present)),
            NextOperation::Change | NextOperation::LogIn => (ClientAction::Patch, Basis::Nothing),
            NextOperation::Renew => return self.renew(&key).await,
            NextOperation::IfSeen(op) => if_unchanged(op, known),
            NextOperation::IfRead(op) => match self.read(&key).await {
                Some(seen) => if_unchanged(op, Some(seen)),
                None => return,
            },
        };
        let seen = self.perform(op, &key, basis).await;
        let opens_window = seen.is_some_and(|seen| self.workload.opens_window(&seen.names));
        if opens_window && op == ClientAction::Patch {
            self.renew(&key).await;
        }
    }

    async fn redis_turn(&mut self, turn: NextOperation, key: &str, of: ValueType) {
        let (mut operation, mut edit) = (self.operation(ClientAction::Get, key), None);
        operation.endpoint.clone_from(&self.client.endpoint);
        if turn == NextOperation::Delete {
            operation.op = ClientAction::Delete;
        } else if turn == NextOperation::Change {
            operation.op = ClientAction::Patch;
            edit = Some(self.new_edit(of, &mut operation));
        }
        let done = self
            .redis
            .perform(self.shared.recorder, operation, edit.as_ref());
        let Some(names) = done.await else {
            return self.after_failure().await;
        };
        self.seen.insert(
            key.to_owned(),
            LastRead {
                names,
                ..LastRead::default()
            },
        );
    }

    async fn after_failure(&mut self) {
        if self.changes_nodes() {
            self.change_node();
        }
        sleep(AFTER_FAILURE).await;
    }

    async fn read(&mut self, key: &str) -> Option<LastRead> {
        self.perform(ClientAction::Get, key, Basis::Nothing).await
    }

    fn choose(&mut self) -> (NextOperation, String) {
        let (workload, bulk) = (self.workload, self.shared.bulk_by_now());
        let random = &mut self.random;
        let mut keys = self.keys.borrow_mut();
        if workload != Workload::W5 {
            let (key, uses) = keys.pick(random);
            self.key_uses = uses;
            let turn = workload.turn(random, self.seen.contains_key(&key));
            return (turn, key);
        }
        // Creates are spread over the whole run, so that every fault meets some.
        if workload.turn(random, false) == NextOperation::Create && keys.made() <= bulk {
            (NextOperation::Create, keys.fresh())
        } else {
            (NextOperation::Read, keys.any(random))
        }
    }

    fn operation(&mut self, op: ClientAction, key: &str) -> Operation {
        Operation {
            session: self.number,
            key: key.to_owned(),
            op,
            strict: if self.workload.outlasts_lifetimes() {
                op == ClientAction::Get
            } else {
                self.strict || (self.workload == Workload::W7 && op == ClientAction::Get)
            },
            listed: op == ClientAction::Get && self.workload.lists(&mut self.random),
            ..Operation::default()
        }
    }

    async fn renew(&mut self, key: &str) {
        let operation = Operation {
            ttl: self.workload.ttl(NextOperation::Renew, &mut self.random),
            ..self.operation(ClientAction::Patch, key)
        };
        let payload = Payload {
            body: Some(b"{}".to_vec()),
            ..Payload::default()
        };
        self.send(operation, payload, None).await;
    }

    /// Performs one operation, and returns its answer, if any.
    async fn perform(&mut self, op: ClientAction, key: &str, basis: Basis) -> Option<LastRead> {
        let (with, condition, etag) = match basis {
            Basis::Nothing => (None, None, String::new()),
            Basis::Clock(seen) => (Some(seen), None, String::new()),
            Basis::Condition(expected, etag) => (None, Some(expected), etag),
        };
        let mut operation = Operation {
            clock: with.as_ref().map(|seen| seen.op),
            latest: op == ClientAction::Put && with.is_none(),
            condition,
            ..self.operation(op, key)
        };
        let (mut value, token) = (None, with.as_ref().map(|seen| &*seen.token));
        let body = match op {
            ClientAction::Get | ClientAction::Delete => write_body(None, token),
            ClientAction::Post | ClientAction::Put => {
                let written = value.insert(self.new_value(&mut operation, with.as_ref()));
                write_body(Some(&written.to_string()), token)
            }
            ClientAction::Patch => {
                let edit = self.new_edit(self.workload.value_type()?, &mut operation);
                Some(changes::body(&edit).to_string().into_bytes())
            }
        };
        self.send(operation, Payload { body, etag }, value).await
    }

    /// Sends an operation that may write this whole value, and remembers its answer.
    async fn send(
        &mut self,
        operation: Operation,
        payload: Payload,
        value: Option<Value>,
    ) -> Option<LastRead> {
        let (recorder, key, name) = (
            self.shared.recorder,
            operation.key.clone(),
            operation.value.clone(),
        );
        let (id, answer) = perform(recorder, &mut self.client, operation, payload).await;
        if answer.result != ClientOutcome::Ok && answer.token.is_none() {
            self.after_failure().await;
        }
        let is_done = answer.result == ClientOutcome::Ok;
        let names = recorder.borrow().names(&answer);
        let values = match answer.values {
            Some(shown) => shown
                .iter()
                .filter_map(|v| serde_json::from_str(v.get()).ok())
                .collect(),
            None => Vec::from_iter(value.filter(|_| is_done)),
        };
        let seen = LastRead {
            op: id,
            token: answer.token?,
            values,
            names: names.unwrap_or_else(|| Vec::from_iter(name.filter(|_| is_done))),
            etag: answer.etag,
        };
        self.seen.insert(key, seen.clone());
        Some(seen)
    }

    /// Makes the operation a write with a lifetime, if the workload has one, and a name of its own.
    fn new_write(&mut self, operation: &mut Operation) -> WriteMark {
        self.writes += 1;
        operation.ttl = self.workload.ttl(self.turn, &mut self.random);
        WriteMark::new(format!("s{}.{}", self.number, self.writes), self.key_uses)
    }

    /// A unique value. The operation gets its name.
    fn new_value(&mut self, operation: &mut Operation, with: Option<&LastRead>) -> Value {
        let name = self.workload.name(self.new_write(operation));
        let seen = with.map_or(&[][..], |seen| &seen.values);
        let value = self.workload.value(&name, self.number, seen);
        let mut recorder = self.shared.recorder.borrow_mut();
        recorder.writes(&name, &value.to_string());
        operation.value = Some(name);
        value
    }

    /// An edit of this type. The operation gets the names of its parts.
    fn new_edit(&mut self, of: ValueType, operation: &mut Operation) -> Edit {
        let mark = self.new_write(operation);
        let seen = self
            .seen
            .get(&operation.key)
            .map_or(&[][..], |seen| &seen.names);
        let edit = self.workload.edit(of, &mark, seen, &mut self.random);
        changes::note(&edit, operation);
        edit
    }
}
