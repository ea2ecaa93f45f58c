//! W17: scripts move amounts between the accounts of a bank, and read-only scripts audit it.
//!
//! An account is a hash whose fields `in` and `out` sum its credits and debits. Each amount is unique
//! in its bank, so the sums show which transfers they include.
//!
//! A probe misses locks shorter than 2.3 s. A script without a reply is not probed, since it may
//! still run.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use quorate_check::history::{ClientAction, HistoryLine, LockProbe, Operation};
use quorate_check::random::Random;
use quorate_core::dynamo::record::ValueType;
use tokio::time::sleep;

use super::answer::ask;
use super::recorder::Recorder;
use super::redis::{ASIDE, PREFIX, RedisCaller, Words, observed, script};
use crate::client::connection::Broken;
use crate::client::redis::RedisValue;
use crate::client::{Client, Request};

const ACCOUNTS: usize = 4;

/// The pause between two writes that measure stalls while a probe waits.
const CONTROL_EVERY: Duration = Duration::from_millis(50);

/// A probe begins again after this time, so that its refusal comes clearly later than a lock may last.
const FIRST_PROBE: Duration = Duration::from_millis(300);

/// One turn of a client.
pub(super) struct BankTurn<'a> {
    pub(super) recorder: &'a RefCell<Recorder>,
    pub(super) caller: &'a mut RedisCaller,
    pub(super) random: &'a mut Random,
    pub(super) session: u32,
    pub(super) endpoint: &'a str,
    /// The node that gets the probe for a leftover lock.
    pub(super) witness: &'a str,
}

fn command(name: &str, key: &str, args: &[&str]) -> Words {
    let start = [name, key.trim_start_matches(PREFIX)];
    start.iter().chain(args).map(|&it| it.to_owned()).collect()
}

impl BankTurn<'_> {
    /// Transfers the amount, or audits the bank if there is none. Returns whether that succeeded.
    pub(super) async fn run(mut self, bank: &str, amount: Option<i64>) -> bool {
        let (mut operations, mut commands) = self.plan(bank, amount);
        let mut first = None;
        for operation in &mut operations {
            self.recorder.borrow_mut().begins(operation);
            first = first.or(Some(operation.id));
            operation.transaction = first;
        }
        // The others have only shared keys, so that a node may run them under one lock.
        let probed = first.filter(|_| self.random.below(2) == 0);
        if let Some(id) = probed {
            commands.insert(0, command("GET", &own_key(id), &[]));
        }
        let verb = amount.map_or("EVAL_RO", |_| "EVAL");
        let words = script(verb, &commands, self.random.below(4) > 0);
        let reply = self.caller.ask(self.endpoint, vec![words]).await;
        for (from_end, operation) in operations.into_iter().rev().enumerate() {
            let answer = match reply.as_deref() {
                Ok([RedisValue::Array(results)]) => {
                    observed(ValueType::Map, results.iter().nth_back(from_end))
                }
                Ok(other) => observed(ValueType::Map, other.first()),
                Err(failure) => failure.observed(),
            };
            self.recorder.borrow_mut().ends(operation, &answer);
        }
        let may_still_run = matches!(&reply, Err(it) if it.text == Broken::TimedOut.to_string());
        if let Some(id) = probed.filter(|_| !may_still_run) {
            self.probe(id).await;
        }
        reply.is_ok()
    }

    /// An operation for each account, in random order. The last commands show these accounts.
    fn plan(&mut self, bank: &str, amount: Option<i64>) -> (Vec<Operation>, Vec<Words>) {
        let mut unused: Vec<usize> = (0..ACCOUNTS).collect();
        let operations = (0..amount.map_or(ACCOUNTS, |_| 2)).map(|_| {
            let account = unused.swap_remove(self.random.below(unused.len()));
            Operation {
                session: self.session,
                endpoint: self.endpoint.to_owned(),
                key: format!("{bank}-{account}"),
                redis: true,
                ..Operation::default()
            }
        });
        let (mut operations, mut commands) = (operations.collect::<Vec<_>>(), Vec::new());
        if let Some(amount) = amount {
            for (write, field) in operations.iter_mut().zip(["out", "in"]) {
                write.op = ClientAction::Patch;
                write.adds.push(format!("{field}{amount:+}"));
                commands.push(command(
                    "HINCRBY",
                    &write.key,
                    &[field, &amount.to_string()],
                ));
            }
        }
        commands.extend(operations.iter().map(|o| command("HGETALL", &o.key, &[])));
        (operations, commands)
    }

    /// Writes the key that only this transaction has locked. While that waits, writes of keys that
    /// were never locked show whether the cluster or this process stalls.
    async fn probe(self, transaction: u64) {
        let (key, now) = (own_key(transaction), || self.recorder.borrow().now());
        let (invoked, write) = (now(), |key: &str| vec![command("INCR", key, &[])]);
        let (answered, stall) = (Cell::new(invoked), Cell::new(0));
        let end_gap = || {
            let previous = answered.replace(now());
            stall.update(|longest| longest.max(answered.get() - previous));
        };
        let controls = async {
            let mut caller = RedisCaller::default();
            loop {
                sleep(CONTROL_EVERY).await;
                let control = write(&format!("{key}-{}", now()));
                if caller.ask(self.witness, control).await.is_ok() {
                    end_gap();
                }
            }
        };
        // Unlike a Redis write, a PATCH gives up after 2 s.
        let probing = async {
            let path = format!("/v1/{}", key.replace('/', "%2F"));
            let increment = Request::json("PATCH", &path, Some(&serde_json::json!({"add": 1})));
            match Client::new(self.witness).ask(&increment, FIRST_PROBE).await {
                Err(Broken::TimedOut) => ask(&mut Client::new(self.witness), &increment).await,
                reply => reply,
            }
        };
        let reply = tokio::select! {
            reply = probing => reply,
            never = controls => never,
        };
        end_gap();
        let probe = HistoryLine::LockProbe(LockProbe {
            transaction,
            key,
            endpoint: self.witness.to_owned(),
            invoked,
            completed: answered.get(),
            locked: reply
                .is_ok_and(|it| String::from_utf8_lossy(&it.body).contains("kept the key locked")),
            stall: stall.get(),
        });
        self.recorder.borrow_mut().record(probe);
    }
}

fn own_key(transaction: u64) -> String {
    format!("{PREFIX}{ASIDE}probe-{transaction}")
}
