//! The rules of the lock table and of the machine, one by one. The simulation runs them together.

mod handovers;
mod rounds;
mod sizes;
mod strong;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::*;
use crate::dynamo::command::{KeyCommand, LockReport, Returned};
use crate::dynamo::coordinator::{Applied, DecideReply, Failure, WriteAnswer, WriteOperation};
use crate::dynamo::handover::WriteGate;
use crate::dynamo::key::Key;
use crate::dynamo::quorum::LockRefusal::{self, Later, Lost, Next, NextAfterOlder};
use crate::dynamo::quorum::{Acks, Fault};
use crate::dynamo::update::{AppliedWrite, DecideRequest, LockStep, PriorRead, WriteOp};
use crate::dynamo::version::{Clock, Context, RequestId};

const TAKE: LockStep = LockStep::Take { most_bytes: 0 };
const COMMIT: LockStep = LockStep::Commit { at: 0, version: 0 };
const ADD: KeyCommand = KeyCommand::Add(None, 1);

fn key(name: &str) -> Key {
    Key::new(name.to_owned().into()).unwrap()
}

fn transaction(age: u64, keys: &str) -> TransactionMachine {
    TransactionMachine::new((age, 0), keys.split(' ').map(key).collect(), 10 * LEASE)
}

fn request(read: PriorRead) -> DecideRequest {
    let write = DecideRequest::new(WriteOp::Delete, Clock::default(), RequestId::default());
    DecideRequest { read, ..write }
}

/// The deciding owner of all keys, without their records.
#[derive(Default)]
struct LockingNode {
    table: LockTable<u64>,
    now: Duration,
    epoch: u64,
    gate: Arc<WriteGate>,
    is_unsettled: bool,
    /// The key whose commit fails.
    full: Option<Key>,
    committed: Vec<Key>,
}

impl Default for LockTable<u64> {
    fn default() -> Self {
        Self::new(0)
    }
}

impl LockingNode {
    fn admit(&mut self, key: &Key, write: &DecideRequest) -> Result<(), LockRefusal> {
        self.table.admit(key, write, || self.now).map_err(|fault| {
            let Fault::Locked(why) = fault else {
                panic!("{fault:?}")
            };
            why
        })
    }

    fn serve(&mut self, asked: &WriteOperation) -> Result<WriteAnswer, LockRefusal> {
        let (mut write, call) = (request(PriorRead::Skipped), asked.lock.as_ref().unwrap());
        write.terms.lock = Some(call.clone());
        self.admit(&asked.key, &write)?;
        let report = LockReport {
            is_settled: !self.is_unsettled,
            state: Some(Bytes::new()),
            ..LockReport::default()
        };
        let returned = vec![Returned::Lock(report.into())];
        let mut reply = DecideReply::Applied(AppliedWrite {
            state: Bytes::new(),
            is_excerpt: false,
            answer: Clock::default(),
            siblings: 0,
            wraps: false,
            returned,
            claim: None,
        });
        self.table.decided(&asked.key, call, &mut reply, self.now);
        self.committed
            .extend(call.step.writes().then(|| asked.key.clone()));
        let DecideReply::Applied(it) = reply else {
            unreachable!()
        };
        Ok(WriteAnswer {
            clock: it.answer,
            siblings: 0,
            wraps: false,
            tag: None,
            state: it.state,
            returned: it.returned,
            acks: Acks::default(),
        })
    }

    fn ask(&mut self, age: u64, name: &str, step: LockStep) -> Result<(), LockRefusal> {
        self.serve(&transaction(age, name).call(&key(name), step, Vec::new()))
            .map(drop)
    }

    fn takes_write(&mut self, name: &str) -> bool {
        self.admit(&key(name), &request(PriorRead::Compared(Context::empty())))
            .is_ok()
    }

    /// Serves a transaction until it runs, ends, or has waited for so many milliseconds.
    fn advance(&mut self, machine: &mut TransactionMachine, millis: u64) -> String {
        let until = self.now + Duration::from_millis(millis);
        while self.now <= until {
            match machine.step(self.now, self.epoch, &self.gate) {
                TransactionStep::Call(calls) => self.answer(machine, calls),
                TransactionStep::Pause(time)
                | TransactionStep::Await(LockWait { pause: time, .. }) => self.now += time,
                step @ (TransactionStep::Run | TransactionStep::End(_)) => {
                    return format!("{step:?}");
                }
            }
        }
        "waits".to_owned()
    }

    fn answer(&mut self, machine: &mut TransactionMachine, calls: Vec<WriteOperation>) {
        for call in calls {
            let outcome = match &self.full {
                Some(full) if *full == call.key => Err(Failure::StorageFull(Applied::No)),
                _ => self.serve(&call).map_err(Failure::Locked),
            };
            machine.replied(call, self.now, &outcome);
        }
    }

    /// A transaction that has run with these effects on `a` and `b`.
    fn after_run(&mut self, effects: [KeyCommand; 2]) -> TransactionMachine {
        let mut machine = transaction(1, "a b");
        assert_eq!(self.advance(&mut machine, 0), "Run");
        let effects = [key("a"), key("b")]
            .into_iter()
            .zip(effects.map(|it| vec![it]));
        machine.write(1, effects.collect());
        machine
    }
}

#[test]
fn p18_a_key_goes_to_one_transaction_at_a_time_and_to_the_oldest_first() {
    let mut node = LockingNode::default();
    let asked = [5, 5, 7, 3, 4].map(|age| node.ask(age, "a", TAKE));
    assert_eq!(
        asked,
        [Ok(()), Ok(()), Err(NextAfterOlder), Err(Next), Err(Later)]
    );
    node.ask(5, "a", COMMIT).unwrap();
    assert_eq!(
        [4, 3].map(|age| node.ask(age, "a", TAKE)),
        [Err(Later), Ok(())]
    );
}

#[test]
fn a_released_key_wakes_the_oldest_waiter_and_is_kept_for_it() {
    let mut node = LockingNode::default();
    let wait = |node: &mut LockingNode, age| {
        let times = (node.now, LONGEST_WAIT);
        node.table
            .await_release(&key("a"), (age, 0), times, age)
            .is_ok()
    };
    assert!(!wait(&mut node, 1));
    node.ask(2, "a", TAKE).unwrap();
    assert!(wait(&mut node, 1));
    node.now = LONGEST_WAIT;
    assert!(wait(&mut node, 7) && wait(&mut node, 5));
    for (holder, next) in [(2, 5), (5, 7)] {
        node.ask(holder, "a", COMMIT).unwrap();
        assert_eq!(node.table.take_woken(), [next]);
        assert_eq!(
            [9, next].map(|age| node.ask(age, "a", TAKE)),
            [Err(Later), Ok(())]
        );
    }
}

/// The clocks of nodes differ, so a new round can seem older than one that has waited.
#[test]
fn even_an_older_waiter_lets_a_woken_transaction_take_its_turn() {
    let mut node = LockingNode::default();
    let times = (node.now, LONGEST_WAIT);
    node.ask(2, "a", TAKE).unwrap();
    for (holder, next) in [(2, 5), (5, 1)] {
        let wait = node.table.await_release(&key("a"), (next, 0), times, next);
        assert_eq!(wait, Ok(()));
        node.ask(holder, "a", TAKE).unwrap();
        node.ask(holder, "a", COMMIT).unwrap();
        assert_eq!(node.table.take_woken(), [next]);
    }
}

#[test]
fn p18_a_lock_stops_writes_and_the_clean_up_but_no_write_with_a_clock() {
    let (mut node, mut write) = (LockingNode::default(), request(PriorRead::Skipped));
    node.ask(1, "a", TAKE).unwrap();
    assert_eq!(["a", "b"].map(|it| node.takes_write(it)), [false, true]);
    assert_eq!(node.admit(&key("a"), &write), Ok(()));
    write.terms.expired_by = Some(1);
    assert_eq!(node.admit(&key("a"), &write), Err(Later));
    let eviction = crate::dynamo::record::State::default().removal_of_all(0, 1);
    assert_eq!(node.admit(&key("a"), &eviction), Err(Later));
}

#[test]
fn p18_waiting_writes_get_the_key_between_two_transactions() {
    let mut node = LockingNode::default();
    node.ask(1, "a", TAKE).unwrap();
    assert!(!node.takes_write("a"));
    node.ask(1, "a", COMMIT).unwrap();
    assert_eq!(node.ask(2, "a", TAKE), Err(Next));
    assert!(node.takes_write("a"));
    assert_eq!(node.advance(&mut transaction(2, "a"), 50), "Run");
}

#[test]
fn p18_a_lock_lasts_for_one_lease_after_the_last_call_of_its_holder() {
    let mut node = LockingNode::default();
    assert_eq!(node.advance(&mut transaction(1, "a b"), 0), "Run");
    node.now = LEASE / 2;
    node.ask(1, "a", LockStep::Renew).unwrap();
    node.now = LEASE;
    assert!(!node.takes_write("b"));
    node.now += LEASE / 2;
    assert!(node.takes_write("b"));
    assert_eq!(
        node.ask(1, "a", LockStep::Resolve { at: 0, read: None }),
        Err(Lost)
    );
    node.ask(2, "a", TAKE).unwrap();
    assert_eq!(node.ask(1, "a", COMMIT), Err(Lost));
}

#[test]
fn p18_a_late_call_locks_nothing() {
    let mut node = LockingNode::default();
    node.ask(1, "a", LockStep::End).unwrap();
    assert_eq!(node.ask(1, "b", TAKE), Err(Lost));
    assert!(node.takes_write("b"));
}

#[test]
fn the_table_is_bounded_and_forgets_abandoned_locks() {
    let (mut node, name) = (LockingNode::default(), |n: usize| format!("{n:01000}"));
    let granted = (0..50_000).take_while(|n| node.ask(1, &name(*n), TAKE).is_ok());
    assert!((35_000..45_000).contains(&granted.count()));
    node.now = 5 * LEASE;
    assert_eq!(node.ask(2, "a", TAKE), Ok(()));
}

#[test]
fn p18_a_transaction_keeps_no_key_behind_an_older_one_and_only_briefly_behind_a_younger_one() {
    for (holder, millis, is_free) in [(1, 0, true), (9, 40, false), (9, 60, true)] {
        let (mut node, mut machine) = (LockingNode::default(), transaction(5, "a b"));
        node.ask(holder, "a", TAKE).unwrap();
        assert_eq!(node.advance(&mut machine, millis), "waits");
        assert_eq!(node.takes_write("b"), is_free, "{holder}, {millis}");
        assert_eq!(node.advance(&mut machine, 1100), "Run");
        assert_eq!(machine.holder().age, (5, 0));
    }
}

#[test]
fn p18_a_transaction_runs_again_if_its_lease_or_its_ring_has_ended_before_its_commit() {
    for (pause, epoch, expected) in [
        (LEASE / 10 * 9, 0, "End(Ok(()))"),
        (LEASE, 0, "Run"),
        (Duration::ZERO, 1, "Run"),
    ] {
        let mut node = LockingNode::default();
        let mut machine = node.after_run([ADD, ADD]);
        (node.now, node.epoch) = (pause, epoch);
        node.takes_write("a");
        assert_eq!(node.advance(&mut machine, 200), expected);
        assert_eq!(node.committed.is_empty(), expected == "Run");
    }
}

#[test]
fn p18_a_failed_move_keeps_its_source_and_a_partial_commit_says_so() {
    for (full, expected, committed) in [("b", "Whole", vec![]), ("a", "InPart", vec![key("b")])] {
        let mut node = LockingNode::default();
        let mut machine = node.after_run([KeyCommand::Delete, ADD]);
        node.full = Some(key(full));
        assert!(node.advance(&mut machine, 0).contains(expected), "{full}");
        assert_eq!(node.committed, committed);
    }
}

#[test]
fn p18_what_a_transaction_has_read_reaches_a_quorum_before_its_answer() {
    for is_unsettled in [false, true] {
        let mut node = LockingNode {
            is_unsettled,
            ..LockingNode::default()
        };
        let mut machine = transaction(1, "a");
        node.advance(&mut machine, 0);
        machine.write(1, BTreeMap::new());
        assert_eq!(node.advance(&mut machine, 0), "End(Ok(()))");
        assert_eq!(node.committed.len(), usize::from(is_unsettled));
    }
}
