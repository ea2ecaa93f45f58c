//! `verify --strong`: clients on all nodes share a few keys under a strong rule, through Redis and HTTP. Each client
//! stays with its node, so that the other clients go on while one node hangs. No request is repeated.

mod calls;
mod rule;
mod turns;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use calls::StrongCaller;
use futures_util::future::join_all;
use quorate_check::history::{ClientOutcome, HistoryLine, micros};
use quorate_check::random::Random;
use rule::RuleOperator;
pub use rule::RulePlan;
use tokio::time::{Instant, sleep};
use turns::{ClientTurn, KeyKind, SharedKeys};

use super::VerifyOptions;
use super::recorder::Recorder;
use super::schedule::FaultKind;
use crate::Error;
use crate::harness::Endpoints;

/// The prefix of the rule, and of all keys of these clients.
pub(super) const STRONG_PREFIX: &str = "redis/0/strong-";

/// The range of a client's pause between turns, in milliseconds.
const PAUSE_MS: (usize, usize) = (5, 60);

/// Every second pause ends at a multiple of this many microseconds, so that even a few clients race.
const BEAT_MICROS: u64 = 40_000;

/// The pause after a request without an answer.
const AFTER_FAILURE: Duration = Duration::from_millis(200);

/// The attempts of a final read.
const ATTEMPTS: usize = 5;

/// Final readers are numbered from here.
const FIRST_READER: u32 = 2000;

/// The clients of strong keys, and the operator of their rule.
pub(super) struct StrongClients<'a> {
    options: &'a VerifyOptions,
    endpoints: &'a Endpoints,
    recorder: &'a RefCell<Recorder>,
    rule: RuleOperator<'a>,
    keys: RefCell<SharedKeys>,
    /// The keys for which a final read got no answer.
    unread: RefCell<BTreeSet<String>>,
}

impl<'a> StrongClients<'a> {
    /// Sets the rule if it must be in force from the start. Returns `None` for a run without these clients.
    pub(super) async fn prepare(
        options: &'a VerifyOptions,
        endpoints: &'a Endpoints,
        recorder: &'a RefCell<Recorder>,
    ) -> Result<Option<Self>, Error> {
        let Some(plan) = options.strong else {
            return Ok(None);
        };
        let rule = RuleOperator::begin(plan, endpoints, recorder).await;
        Ok(Some(Self {
            options,
            endpoints,
            recorder,
            rule: rule.map_err(Error::Rule)?,
            keys: RefCell::default(),
            unread: RefCell::default(),
        }))
    }

    /// Works until the time is up, the last fault is over, and the rule has had its last change.
    pub(super) async fn work(&self, faults_over: &Cell<bool>) {
        let end = Instant::now() + self.options.time;
        let is_over = || faults_over.get() && Instant::now() >= end;
        let is_settled = Cell::new(false);
        let changing = async {
            self.rule
                .run(Random::new(!self.options.seed), is_over)
                .await;
            is_settled.set(true);
        };
        let count = self.options.sessions.max(self.options.nodes.into());
        let clients = (0..count).map(|it| self.client(it, || is_over() && is_settled.get()));
        tokio::join!(changing, join_all(clients));
    }

    async fn client(&self, session: u32, is_over: impl Fn() -> bool) {
        let seed = (u64::from(session) + 1).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mut random = Random::new(self.options.seed ^ seed);
        let mut caller = self.caller(session);
        while !is_over() {
            let mut pause = micros(random.millis(PAUSE_MS) * self.options.pause_factor);
            if random.below(2) == 0 {
                let now = self.recorder.borrow().now();
                pause = (now + pause).next_multiple_of(BEAT_MICROS) - now;
            }
            sleep(Duration::from_micros(pause)).await;
            let endpoints = self.endpoints.borrow().clone();
            let Some(endpoint) = endpoints.iter().cycle().nth(session as usize) else {
                continue;
            };
            caller.use_node(endpoint);
            let (kind, key, age) = self.keys.borrow_mut().pick(&mut random);
            let turn = ClientTurn {
                caller: &mut caller,
                random: &mut random,
                key: &key,
                is_strong: self.rule.is_in_force(),
            };
            if turn.run(kind, age).await.is_none() {
                sleep(AFTER_FAILURE).await;
            }
        }
    }

    fn caller(&self, session: u32) -> StrongCaller<'a> {
        let is_of_clock = |it: &FaultKind| matches!(it, FaultKind::Clock | FaultKind::ClockJump);
        let has_wrong_clocks = self.options.faults.iter().any(is_of_clock);
        StrongCaller::new(self.recorder, session, has_wrong_clocks)
    }

    /// Reads every key from every node.
    pub(super) async fn read_all(&self) {
        let keys: BTreeMap<String, KeyKind> = self.keys.borrow().all().collect();
        let endpoints = self.endpoints.borrow().clone();
        let readers = (FIRST_READER..).zip(&endpoints);
        let readers = readers.map(async |(session, endpoint)| {
            let mut caller = self.caller(session);
            caller.use_node(endpoint);
            for (key, kind) in &keys {
                let mut attempts = 1..ATTEMPTS;
                while caller.perform(key, kind.read()).await.result != ClientOutcome::Ok {
                    if attempts.next().is_none() {
                        self.unread.borrow_mut().insert(key.clone());
                        return;
                    }
                    sleep(AFTER_FAILURE).await;
                }
            }
        });
        join_all(readers).await;
    }

    /// Reads every key again, and records when the rule was in force.
    pub(super) async fn finish(self) {
        self.read_all().await;
        let mut rule = self.rule.into_windows();
        rule.nodes = self.options.nodes;
        rule.unread = Vec::from_iter(self.unread.take());
        self.recorder.borrow_mut().record(HistoryLine::Rule(rule));
    }
}
