//! `verify --strong`: clients on all nodes share a few strong keys, through Redis and HTTP. Further
//! clients send transactions. Each client stays with its node, so that the other clients go on while one node hangs. No
//! request is repeated.

mod banks;
mod calls;
mod groups;
mod queues;
mod rule;
mod setting;
mod turns;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use banks::{BankCaller, BankPlan};
use calls::StrongCaller;
use futures_util::future::join_all;
pub(super) use groups::is_of_group;
pub(super) use queues::{QUEUE_PREFIX, QueueClients};
use quorate_check::history::{ClientOutcome, HistoryLine};
use quorate_check::random::Random;
pub(super) use rule::RuleOperator;
pub use rule::RulePlan;
pub(super) use setting::ClientSetting;
use tokio::time::{Instant, sleep};
use turns::{ClientTurn, KeyKind, SharedKeys};

use super::redis::RedisCaller;
use crate::Error;

/// The prefix of the rule, and of all keys of these clients.
pub(super) const STRONG_PREFIX: &str = "redis/0/strong-";

/// The range of a client's pause between turns, in milliseconds.
const PAUSE_MS: (usize, usize) = (5, 60);

/// The same for a client of the banks, whose requests cost more.
const TELLER_PAUSE_MS: (usize, usize) = (5, 150);

/// The pause after a request without an answer.
const AFTER_FAILURE: Duration = Duration::from_millis(200);

/// The attempts of a final read.
const ATTEMPTS: usize = 5;

/// The clients of the banks are numbered from here.
const FIRST_TELLER: u32 = 500;

/// Final readers are numbered from here.
const FIRST_READER: u32 = 2000;

/// The clients of strong keys, and the operator of their rule.
pub(super) struct StrongClients<'a> {
    run: ClientSetting<'a>,
    rule: RuleOperator<'a>,
    keys: RefCell<SharedKeys>,
    /// The turns that the clients of the banks have begun.
    bank_turns: Cell<usize>,
    /// The keys and banks for which a final read got no answer.
    unread: RefCell<BTreeSet<String>>,
}

impl<'a> StrongClients<'a> {
    /// Makes the keys ordinary if the plan says so. Returns `None` for a run without these clients.
    pub(super) async fn prepare(run: ClientSetting<'a>) -> Result<Option<Self>, Error> {
        let Some(plan) = run.options.strong else {
            return Ok(None);
        };
        Ok(Some(Self {
            run,
            rule: RuleOperator::begin(STRONG_PREFIX, plan, run).await?,
            keys: RefCell::new(SharedKeys::new(plan == RulePlan::Steady)),
            bank_turns: Cell::new(0),
            unread: RefCell::default(),
        }))
    }

    /// Works until the time is up, the last fault is over, and the rule has had its last change.
    pub(super) async fn work(&self, faults_over: &Cell<bool>) {
        let end = Instant::now() + self.run.options.time;
        let is_over = || faults_over.get() && Instant::now() >= end;
        let is_settled = Cell::new(false);
        let changing = async {
            self.rule
                .run(Random::new(!self.run.options.seed), is_over)
                .await;
            is_settled.set(true);
        };
        let count = self.run.options.sessions.max(self.run.options.nodes.into());
        let is_done = || is_over() && is_settled.get();
        let clients = (0..count).map(|it| self.client(it, is_done));
        let tellers =
            (FIRST_TELLER..).take((count / 2).max(self.run.options.nodes.into()) as usize);
        let tellers = tellers.map(|it| self.teller(it, is_done));
        tokio::join!(changing, join_all(clients), join_all(tellers));
    }

    /// A client of the banks.
    async fn teller(&self, session: u32, is_over: impl Fn() -> bool) {
        let mut caller = self.bank_caller(session);
        while !is_over() {
            let pause = caller.random.millis(TELLER_PAUSE_MS);
            let Some(endpoint) = self.run.next_turn(session, pause, &mut caller.random).await
            else {
                continue;
            };
            let turn = self.bank_turns.replace(self.bank_turns.get() + 1);
            let plan = BankPlan::of_turn(turn, self.rule.period(), &mut caller.random);
            if !caller.perform(&endpoint, &plan).await {
                sleep(AFTER_FAILURE).await;
            }
        }
    }

    fn bank_caller(&self, session: u32) -> BankCaller<'a> {
        BankCaller {
            recorder: self.run.recorder,
            session,
            random: self.run.random(session),
            redis: RedisCaller::default(),
        }
    }

    /// A client of single keys.
    async fn client(&self, session: u32, is_over: impl Fn() -> bool) {
        let mut random = self.run.random(session);
        let mut caller = self.caller(session);
        while !is_over() {
            let pause = random.millis(PAUSE_MS);
            let Some(endpoint) = self.run.next_turn(session, pause, &mut random).await else {
                continue;
            };
            caller.use_node(&endpoint);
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
        StrongCaller::new(self.run, session)
    }

    /// Reads every key from every node, and audits every bank.
    pub(super) async fn read_all(&self) {
        let keys: BTreeMap<String, KeyKind> = self.keys.borrow().all().collect();
        let endpoints = self.run.endpoints.borrow().clone();
        let readers = (FIRST_READER..).zip(&endpoints);
        let readers = readers.map(async |(session, endpoint)| {
            let mut caller = self.caller(session);
            caller.use_node(endpoint);
            for (key, kind) in &keys {
                let read =
                    async || caller.perform(key, kind.read()).await.result == ClientOutcome::Ok;
                self.until_answered(key, read).await?;
            }
            let mut caller = self.bank_caller(session);
            for audit in BankPlan::audits(self.bank_turns.get(), self.rule.period()) {
                let read = async || caller.perform(endpoint, &audit).await;
                self.until_answered(&audit.bank(), read).await?;
            }
            Some(())
        });
        join_all(readers).await;
    }

    /// Repeats a final read until it is answered. Otherwise it notes the key, and returns `None`.
    async fn until_answered(&self, key: &str, mut read: impl AsyncFnMut() -> bool) -> Option<()> {
        for _ in 0..ATTEMPTS {
            if read().await {
                return Some(());
            }
            sleep(AFTER_FAILURE).await;
        }
        self.unread.borrow_mut().insert(key.to_owned());
        None
    }

    /// Reads every key again, and records when the rule was in force.
    pub(super) async fn finish(self) {
        self.read_all().await;
        let mut rule = self.rule.into_windows();
        rule.nodes = self.run.options.nodes;
        rule.unread = Vec::from_iter(self.unread.take());
        self.run
            .recorder
            .borrow_mut()
            .record(HistoryLine::Rule(rule));
    }
}
