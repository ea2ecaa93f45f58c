//! Transactions on both keys, beside ordinary writes (P18). Both keys are hashes of numbers.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use quorate_core::dynamo::command::{ExpiryCondition, HeldValue, KeyCommand};
use quorate_core::dynamo::coordinator::{Applied, Failure, WriteAnswer, WriteOperation};
use quorate_core::dynamo::record::{Edit, SlotEdit, State, ValueType};
use quorate_core::dynamo::transaction::{
    LEASE, RENEWAL_INTERVAL, TransactionFailure, TransactionMachine, TransactionStep,
};
use quorate_core::executor::{content, write_of};
use quorate_core::wire::state::decode_state;

use super::background::{numbers, partition};
use super::clients::Scenario;
use super::exchange::request_of;
use super::{CALM, CHANGE, FAULTS, FOUNDERS, KEYS, Simulation, Then, prepare, seeds_of};

const CLIENTS: usize = 24;

pub(super) type HashOfNumbers = BTreeMap<String, i64>;

/// Makes the effects on both keys from what they hold.
type TransactionLogic = Box<dyn Fn(&[HashOfNumbers; 2]) -> [Vec<KeyCommand>; 2]>;

pub(super) struct SimulatedTransaction {
    /// Its node, and that node's life.
    at: Cell<(usize, u32)>,
    began: Duration,
    machine: RefCell<TransactionMachine>,
    logic: TransactionLogic,
    /// What its last run has read.
    read: RefCell<[HashOfNumbers; 2]>,
    /// `None` for good if its coordinator is lost.
    outcome: RefCell<Option<Result<(), TransactionFailure>>>,
}

fn hash_of(state: &State, now: u64) -> HashOfNumbers {
    let Some(HeldValue::Map(fields)) = content(&state.at(now)).map(|it| it.value) else {
        return HashOfNumbers::new();
    };
    let text = |bytes: &[u8]| str::from_utf8(bytes).unwrap().to_owned();
    fields
        .iter()
        .map(|(name, json)| (text(name), text(json).parse().unwrap()))
        .collect()
}

pub(super) fn field(hash: &HashOfNumbers, name: &str) -> i64 {
    hash.get(name).copied().unwrap_or(0)
}

pub(super) fn add(name: &str, amount: i64) -> KeyCommand {
    KeyCommand::Add(Some(name.to_owned().into()), amount)
}

pub(super) fn set(name: &'static str, value: i64) -> KeyCommand {
    let step = (name.into(), SlotEdit::Put(value.to_string().into()));
    KeyCommand::Edit(Edit::of(ValueType::Map, vec![step]).unwrap())
}

impl Simulation {
    pub(super) fn send_write(
        &mut self,
        node: usize,
        write: WriteOperation,
        then: Then<Result<WriteAnswer, Failure>>,
    ) {
        let key = KEYS.iter().position(|it| *it == write.key).unwrap();
        self.planned += 1;
        self.write((node, key), write, request_of(self.planned), false, then);
    }

    /// Plans a transaction for a random moment within so many milliseconds. A few outlast a lease.
    pub(super) fn plan_transaction(
        &mut self,
        millis: usize,
        logic: TransactionLogic,
    ) -> Rc<SimulatedTransaction> {
        let began = self.up_to(millis);
        let age = (began.as_millis().try_into().unwrap(), self.planned);
        let machine = TransactionMachine::new(age, KEYS.iter().cloned().collect(), 60 * LEASE);
        let planned = Rc::new(SimulatedTransaction {
            at: Cell::default(),
            began,
            machine: machine.into(),
            logic,
            read: RefCell::default(),
            outcome: RefCell::default(),
        });
        let own = planned.clone();
        self.at(began, |it| {
            let node = it.node_for_client();
            own.at.set((node, it.nodes[node].life));
            it.nodes[node].transactions += 1;
            it.renew(own.clone());
            it.advance(own);
        });
        planned
    }

    fn goes_on(&self, own: &SimulatedTransaction) -> bool {
        let (node, life) = own.at.get();
        self.nodes[node].life == life && own.outcome.borrow().is_none()
    }

    fn renew(&mut self, own: Rc<SimulatedTransaction>) {
        if self.goes_on(&own) {
            let calls = own.machine.borrow_mut().renewals();
            self.send_calls(&own, calls, |_, _| {});
            self.at(self.now + RENEWAL_INTERVAL, |it| it.renew(own));
        }
    }

    fn send_calls(
        &mut self,
        own: &Rc<SimulatedTransaction>,
        calls: Vec<WriteOperation>,
        then: fn(&mut Self, Rc<SimulatedTransaction>),
    ) {
        let (open, sent) = (
            Rc::new(Cell::new(calls.len())),
            self.now.saturating_sub(own.began),
        );
        if calls.is_empty() {
            then(self, own.clone());
        }
        for call in calls {
            let (node, write, own, open) = (own.node(), call.clone(), own.clone(), open.clone());
            let replied = move |it: &mut Self, outcome| {
                own.machine.borrow_mut().replied(call, sent, &outcome);
                if open.replace(open.get() - 1) == 1 {
                    then(it, own);
                }
            };
            self.send_write(node, write, Box::new(replied));
        }
    }

    fn advance(&mut self, own: Rc<SimulatedTransaction>) {
        if !self.goes_on(&own) {
            return;
        }
        let (now, node) = (self.now.saturating_sub(own.began), &self.nodes[own.node()]);
        let step = (own.machine.borrow_mut()).step(now, node.view.epoch(), &node.gate);
        match step {
            TransactionStep::Call(calls) => self.send_calls(&own, calls, Self::advance),
            TransactionStep::Pause(time) => self.at(self.now + time, |it| it.advance(own)),
            TransactionStep::Run => {
                own.run(self.cluster_time(own.node()));
                let millis = if self.random.below(50) == 0 {
                    self.longest_script
                } else {
                    2
                };
                self.within(millis, |it| it.advance(own));
            }
            TransactionStep::End(outcome) => {
                own.outcome.replace(Some(outcome));
                self.nodes[own.node()].transactions -= 1;
                let calls = own.machine.borrow_mut().release();
                self.send_calls(&own, calls, |_, _| {});
            }
        }
    }

    /// Runs what is planned, with faults for 5 s. Returns both keys after their repair.
    pub(super) fn run_transactions(&mut self) -> [HashOfNumbers; 2] {
        // In the product, the owners without the lock wait for minutes.
        (self.clients, self.cleaning_owners) = (1, 1);
        self.at(5 * LEASE, |it| it.clients = 0);
        self.work_in_background();
        self.run_out();
        // Hints of the last writes.
        self.work_in_background();
        self.run_out();
        self.repair_everything();
        let ring = self.nodes[1].view.ring.clone().unwrap();
        [0, 1].map(|key| {
            let owner = numbers(&ring.placement(partition(key)).owners)[0];
            hash_of(&self.nodes[owner].load(&(key, None)).state, 1)
        })
    }
}

impl SimulatedTransaction {
    fn node(&self) -> usize {
        self.at.get().0
    }

    fn run(&self, now: u64) {
        let mut machine = self.machine.borrow_mut();
        let at = machine.time(now);
        let state =
            |key| decode_state(machine.grants()[key].report.state.as_ref().unwrap()).unwrap();
        let read = KEYS.each_ref().map(|key| hash_of(&state(key), at));
        machine.write(at, KEYS.iter().cloned().zip((self.logic)(&read)).collect());
        self.read.replace(read);
    }

    /// What it has read, if it has succeeded.
    pub(super) fn seen(&self, seed: u64) -> [HashOfNumbers; 2] {
        let outcome = self.outcome.borrow();
        assert!(matches!(*outcome, Some(Ok(()))), "seed {seed}: {outcome:?}");
        self.read.borrow().clone()
    }
}

/// Transfers overwrite what they have read, drains move what ordinary writes add, and audits only read.
#[test]
fn p18_without_faults_each_transaction_runs_as_if_alone() {
    for seed in seeds_of(&[CALM], 100) {
        let (mut run, added) = (
            prepare(Scenario::Commands(ValueType::Map), seed),
            Rc::new(Cell::new(0)),
        );
        let mut all = Vec::new();
        for client in 0..CLIENTS {
            let logic = move |[a, b]: &[HashOfNumbers; 2]| match client % 3 {
                0 => [
                    vec![set("n", field(a, "n") - 1)],
                    vec![set("n", field(b, "n") + 1)],
                ],
                1 => [vec![set("hits", 0)], vec![add("hits", field(a, "hits"))]],
                _ => Default::default(),
            };
            all.push(run.plan_transaction(1500, Box::new(logic)));
            let added = added.clone();
            let hit = write_of(KEYS[0].clone(), &[add("hits", 1)], None);
            let count = move |_: &mut Simulation, outcome| match outcome {
                Ok(_) => added.update(|sum| sum + 1),
                Err(why) => assert!(matches!(why, Failure::Locked(_)), "seed {seed}: {why:?}"),
            };
            run.within(1500, move |it| {
                it.send_write(client % FOUNDERS, hit, Box::new(count));
            });
        }
        let [a, b] = run.run_transactions();
        assert_eq!([field(&a, "n"), field(&b, "n")], [-8, 8], "seed {seed}");
        assert!(added.get() > 0, "seed {seed}");
        assert_eq!(
            field(&a, "hits") + field(&b, "hits"),
            added.get(),
            "seed {seed}"
        );
        for [a, b] in all.iter().map(|it| it.seen(seed)) {
            assert_eq!(field(&a, "n"), -field(&b, "n"), "seed {seed}");
        }
    }
}

/// Each counts in both keys, and gives them a lifetime that often ends during the next one.
#[test]
fn p18_keys_with_one_lifetime_end_together() {
    let mut windows = 0;
    for seed in seeds_of(&[CALM], 100) {
        let mut run = prepare(Scenario::Commands(ValueType::Map), seed);
        let count = || {
            vec![
                add("n", 1),
                KeyCommand::ExpireIn(80, ExpiryCondition::default()),
            ]
        };
        let plan = |_| run.plan_transaction(2000, Box::new(move |_| [count(), count()]));
        let all: Vec<_> = (0..CLIENTS).map(plan).collect();
        run.run_transactions();
        for [a, b] in all.iter().map(|it| it.seen(seed)) {
            assert_eq!(a, b, "seed {seed}");
            windows += usize::from(field(&a, "n") == 1);
        }
    }
    assert!(windows > 0);
}

/// Each adds 1 to a field of its own in both keys.
#[test]
fn p18_under_faults_the_reply_tells_what_was_applied_and_no_key_stays_locked() {
    let mut succeeded = 0;
    for seed in seeds_of(&[FAULTS, CHANGE, FAULTS | CHANGE], 240) {
        let mut run = prepare(Scenario::Commands(ValueType::Map), seed);
        let plan = |client: usize| {
            let logic = move |_: &_| [(); 2].map(|()| vec![add(&client.to_string(), 1)]);
            run.plan_transaction(10 * run.pace, Box::new(logic))
        };
        let all: Vec<_> = (0..CLIENTS / 2).map(plan).collect();
        let keys = run.run_transactions();
        for (client, outcome) in all.iter().map(|it| it.outcome.take()).enumerate() {
            let [a, b] = keys.each_ref().map(|it| field(it, &client.to_string()));
            let allowed = match &outcome {
                Some(Ok(())) => 2..=2,
                Some(Err(TransactionFailure::Whole(why))) if why.applied() == Applied::No => 0..=0,
                Some(Err(TransactionFailure::InPart(_))) => 1..=2,
                Some(Err(_)) | None => 0..=2,
            };
            assert!(
                a.max(b) <= 1 && allowed.contains(&(a + b)),
                "seed {seed}: {a} and {b} after {outcome:?}"
            );
            succeeded += usize::from(seed & FAULTS != 0 && matches!(outcome, Some(Ok(()))));
        }
        for key in &*KEYS {
            let check = move |_: &mut Simulation, it: Result<_, _>| {
                assert!(it.is_ok(), "seed {seed}: {it:?}");
            };
            let last = write_of(key.clone(), &[add("last", 1)], None);
            run.send_write(1, last, Box::new(check));
        }
        run.run_out();
    }
    assert!(succeeded > 0);
}
