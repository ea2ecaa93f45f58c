//! The clients of a run. Each performs one operation at a time, remembers the last clock that it saw
//! for each key, and never repeats a request: a retry is a new operation with a new value.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::VerifyOptions;
use super::history::{ClientAction, ClientOutcome, Operation};
use super::recorder::{Recorder, perform};
use super::workload::{Keys, NextOperation, Workload};
use crate::client::{Client, write_body};
use crate::lab::random::Random;

/// The range of a client's pause between operations, in milliseconds.
const PAUSE_MS: (usize, usize) = (5, 60);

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
#[derive(Clone)]
struct LastRead {
    op: u64,
    token: String,
    values: Vec<Value>,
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
    random: Random,
    seen: HashMap<String, LastRead>,
    writes: u64,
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
        // In its own cluster, a seed always gives the same keys. An existing cluster may still hold
        // an earlier run's values.
        let prefix = if options.endpoints.is_empty() {
            format!("verify-{seed}")
        } else {
            format!("verify-{seed}-{}", std::process::id())
        };
        let keys = |workload| Keys::new(format!("{prefix}-{workload:?}").to_lowercase());
        let workloads = options
            .workloads
            .iter()
            .map(|w| (*w, RefCell::new(keys(w))));
        let workloads: Vec<_> = workloads.collect();
        let numbered = (0..options.sessions).zip(workloads.iter().cycle());
        let sessions = numbered.map(|(number, (workload, keys))| Session {
            shared,
            number,
            workload: *workload,
            keys,
            strict: number as usize / workloads.len() % 2 == 1,
            client: Client::new(""),
            random: Random::new(seed ^ (u64::from(number) + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15)),
            seen: HashMap::new(),
            writes: 0,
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
            sleep(self.random.millis(PAUSE_MS)).await;
            // Clients leave a node that is no longer a member.
            let is_gone = !shared.endpoints.borrow().contains(&self.client.endpoint);
            if is_gone || self.changes_nodes() && self.random.below(4) == 0 {
                self.change_node();
            }
            self.turn().await;
        }
    }

    /// Every second client moves between nodes. The others stay with one node, even if it fails.
    fn changes_nodes(&self) -> bool {
        self.number % 2 == 1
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
        let (workload, bulk) = (self.workload, self.shared.bulk_by_now());
        let random = &mut self.random;
        let mut keys = self.keys.borrow_mut();
        if workload != Workload::W5 {
            let key = keys.pick(random);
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
            session: self.number,
            key: key.to_owned(),
            op,
            strict: self.strict,
            listed: op == ClientAction::Get && self.workload.lists(&mut self.random),
            value: value.as_ref().map(|(name, _)| name.clone()),
            ttl: self.workload.ttl().filter(|_| value.is_some()),
            clock: with.as_ref().map(|seen| seen.op),
            ..Operation::default()
        };
        let text = value.as_ref().map(|(_, value)| value.to_string());
        let body = write_body(text.as_deref(), with.as_ref().map(|seen| &*seen.token));
        let (id, answer) = perform(self.shared.recorder, &mut self.client, operation, body).await;
        if answer.result != ClientOutcome::Ok && answer.token.is_none() {
            if self.changes_nodes() {
                self.change_node();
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
        let name = format!("s{}.{}", self.number, self.writes);
        let seen = with.map_or(&[][..], |seen| &seen.values);
        let value = self.workload.value(&name, self.number, seen);
        let mut recorder = self.shared.recorder.borrow_mut();
        recorder.writes(&name, &value.to_string());
        (name, value)
    }
}
