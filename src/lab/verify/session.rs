//! One client: it does one thing after the other, remembers the last clock it saw of each key, and
//! never repeats a request. Whatever it tries next is a new operation with a new value.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::time::Duration;

use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::history::{ClientAction, ClientOutcome, Operation};
use super::recorder::{Recorder, perform};
use super::workload::{Keys, NextOperation, Workload};
use crate::client::{Client, Credentials};
use crate::lab::harness::Endpoints;
use crate::lab::random::Random;

/// The range of a client's pause between operations, in milliseconds.
const PAUSE_MS: (usize, usize) = (5, 60);

/// The pause after a failed operation.
const AFTER_FAILURE: Duration = Duration::from_millis(200);

/// Keys of W5 over the whole run; more would only make the final reads longer.
const BULK_KEYS: u64 = 2000;

/// What kind of client it is.
pub(super) struct SessionPlan {
    pub(super) number: u32,
    pub(super) workload: Workload,
    /// Whether it asks owners only.
    pub(super) strict: bool,
    /// Whether it goes from node to node; otherwise it stays, whatever happens.
    pub(super) moves: bool,
    pub(super) endpoints: Endpoints,
    pub(super) credentials: Credentials,
    pub(super) begin: Instant,
    pub(super) end: Instant,
    /// Whether the last fault has ended. Clients run until then.
    pub(super) over: Rc<Cell<bool>>,
    pub(super) seed: u64,
}

/// A client's last answer for a key, with its clock and the writes that it covers.
#[derive(Clone)]
struct LastRead {
    op: u64,
    token: String,
    values: Vec<Value>,
}

/// One client.
pub(super) struct Session {
    plan: SessionPlan,
    client: Client,
    random: Random,
    recorder: Rc<RefCell<Recorder>>,
    keys: Rc<RefCell<Keys>>,
    seen: HashMap<String, LastRead>,
    writes: u64,
}

impl Session {
    /// A client that begins at a node of its own.
    pub(super) fn new(
        plan: SessionPlan,
        recorder: Rc<RefCell<Recorder>>,
        keys: Rc<RefCell<Keys>>,
    ) -> Self {
        let stream = (u64::from(plan.number) + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let mut session = Self {
            client: Client::new(""),
            random: Random::new(plan.seed ^ stream),
            recorder,
            keys,
            seen: HashMap::new(),
            writes: 0,
            plan,
        };
        session.turn_to(usize::try_from(session.plan.number).unwrap_or(0));
        session
    }

    /// Works until the end.
    pub(super) async fn run(mut self) {
        while Instant::now() < self.plan.end || !self.plan.over.get() {
            sleep(self.random.millis(PAUSE_MS)).await;
            // Clients leave a node that is no longer a member.
            let is_gone = !self.plan.endpoints.borrow().contains(&self.client.endpoint);
            if is_gone || self.plan.moves && self.random.below(4) == 0 {
                self.move_on();
            }
            self.turn().await;
        }
    }

    fn move_on(&mut self) {
        let nodes = self.plan.endpoints.borrow().len();
        let next = self.random.below(nodes);
        self.turn_to(next);
    }

    fn turn_to(&mut self, node: usize) {
        let endpoints = self.plan.endpoints.borrow();
        let next = endpoints.get(node % endpoints.len().max(1));
        if let Some(next) = next.filter(|next| **next != self.client.endpoint) {
            self.client = Client::new(next).with(&self.plan.credentials);
        }
    }

    async fn turn(&mut self) {
        let (turn, key) = self.choose();
        let known = self.seen.get(&key).cloned();
        let (op, with) = match turn {
            NextOperation::Read => (ClientAction::Get, None),
            NextOperation::Merge => match self.perform(ClientAction::Get, &key, None).await {
                Some(seen) => (ClientAction::Put, Some(seen)),
                None => return,
            },
            NextOperation::Write => (ClientAction::Put, known),
            NextOperation::Create => (ClientAction::Post, None),
            NextOperation::DeleteSeen => (ClientAction::Delete, known),
            NextOperation::Delete => (ClientAction::Delete, None),
        };
        self.perform(op, &key, with).await;
    }

    fn choose(&mut self) -> (NextOperation, String) {
        let (workload, bulk) = (self.plan.workload, self.bulk_by_now());
        let random = &mut self.random;
        let mut keys = self.keys.borrow_mut();
        if workload != Workload::W5 {
            let key = keys.pick(random);
            let turn = workload.turn(random, self.seen.contains_key(&key));
            return (turn, key);
        }
        // They are spread over the whole run, so that every fault meets some.
        if workload.turn(random, false) == NextOperation::Create && keys.made() <= bulk {
            (NextOperation::Create, keys.fresh())
        } else {
            (NextOperation::Read, keys.any(random))
        }
    }

    fn bulk_by_now(&self) -> usize {
        let whole = (self.plan.end - self.plan.begin).as_millis().max(1);
        let share = u128::from(BULK_KEYS) * self.plan.begin.elapsed().as_millis() / whole;
        usize::try_from(share).unwrap_or(0).max(3)
    }

    /// Performs one operation, and returns its answer, if any.
    async fn perform(
        &mut self,
        op: ClientAction,
        key: &str,
        with: Option<LastRead>,
    ) -> Option<LastRead> {
        let value = match op {
            ClientAction::Post | ClientAction::Put => Some(self.new_value(with.as_ref())),
            ClientAction::Get | ClientAction::Delete => None,
        };
        let operation = Operation {
            session: self.plan.number,
            key: key.to_owned(),
            op,
            strict: self.plan.strict,
            value: value.as_ref().map(|(name, _)| name.clone()),
            ttl: self.plan.workload.ttl().filter(|_| value.is_some()),
            clock: with.as_ref().map(|seen| seen.op),
            ..Operation::default()
        };
        let body = body(value.as_ref().map(|(_, value)| value), with.as_ref());
        let (id, answer) = perform(&self.recorder, &mut self.client, operation, body).await;
        if answer.result != ClientOutcome::Ok && answer.token.is_none() {
            if self.plan.moves {
                self.move_on();
            }
            sleep(AFTER_FAILURE).await;
        }
        let written = value.filter(|_| answer.result == ClientOutcome::Ok);
        let values = match answer.values {
            Some(shown) => shown
                .iter()
                .filter_map(|v| serde_json::from_str(v.get()).ok())
                .collect(),
            None => written.into_iter().map(|(_, value)| value).collect(),
        };
        let seen = LastRead {
            op: id,
            token: answer.token?,
            values,
        };
        self.seen.insert(key.to_owned(), seen.clone());
        Some(seen)
    }

    /// A unique value, and its name.
    fn new_value(&mut self, with: Option<&LastRead>) -> (String, Value) {
        self.writes += 1;
        let name = format!("s{}.{}", self.plan.number, self.writes);
        let seen = with.map_or(&[][..], |seen| &seen.values);
        let value = self.plan.workload.value(&name, self.plan.number, seen);
        self.recorder.borrow_mut().writes(&name, &value.to_string());
        (name, value)
    }
}

/// The body of a request, if it has one. Values are written as the recorder hashed them.
fn body(value: Option<&Value>, with: Option<&LastRead>) -> Option<Vec<u8>> {
    let value = value.map(|value| format!("\"value\":{value}"));
    let clock = with.map(|seen| format!("\"clock\":\"{}\"", seen.token));
    let fields: Vec<String> = value.into_iter().chain(clock).collect();
    (!fields.is_empty()).then(|| format!("{{{}}}", fields.join(",")).into_bytes())
}
