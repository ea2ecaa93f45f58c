//! Carries out the steps of a [`TransactionMachine`]. Each of its calls is a write with a coordinator.

use std::cell::{RefCell, RefMut};
use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::handle::NodeHandle;
use super::request::{Failure, Options, Write, WriteAnswer, WriteOperation};
use crate::actors::view::ring_view::RingView;
use crate::decision::DecisionClock;
use crate::dynamo::command::Returned;
use crate::dynamo::key::Key;
use crate::dynamo::transaction::{
    LockWait, RENEWAL_INTERVAL, TransactionFailure, TransactionMachine, TransactionStep,
};
use crate::dynamo::update::{IntentStep, LockStep};
use crate::threads::PerThread;

/// How many calls are under way at once when a large transaction ends.
const CALLS_AT_ONCE: usize = 512;

/// How long a verdict that is no longer needed waits for the next intent on its anchor, which removes it at no cost.
const FORGET_AFTER: Duration = Duration::from_secs(1);

thread_local! {
    /// For each anchor, the transactions of this worker whose intents are all applied.
    static FINISHED: PerThread<BTreeMap<Key, Vec<u128>>> = const { PerThread::empty() };
}

fn with_finished<T>(job: impl FnOnce(&mut BTreeMap<Key, Vec<u128>>) -> T) -> T {
    FINISHED.with(|it| it.with(BTreeMap::new, job))
}

/// The locks of one transaction.
pub struct KeyLocks {
    node: Rc<NodeHandle>,
    view: RingView,
    options: Options,
    machine: RefCell<TransactionMachine>,
    began: Instant,
    /// The key whose lock the transaction has not acquired yet, and the time at which it began to wait for that lock.
    awaited: RefCell<Option<(Key, Duration)>>,
}

/// Creates the state machine of a transaction that begins now, and may wait until the deadline to lock these keys.
pub fn machine_for(
    node: &NodeHandle,
    keys: BTreeSet<Key>,
    deadline: Instant,
) -> TransactionMachine {
    let age = (node.time().estimate(), fastrand::u64(..));
    TransactionMachine::new(
        age,
        keys,
        deadline.saturating_duration_since(Instant::now()),
    )
}

impl KeyLocks {
    pub fn new(
        (node, view): (Rc<NodeHandle>, RingView),
        options: Options,
        machine: TransactionMachine,
    ) -> Rc<Self> {
        Rc::new(Self {
            node,
            view,
            options,
            machine: machine.into(),
            began: Instant::now(),
            awaited: RefCell::new(None),
        })
    }

    pub fn machine(&self) -> RefMut<'_, TransactionMachine> {
        self.machine.borrow_mut()
    }

    /// Runs the state machine until the transaction has ended, and returns the outcome. Returns `None` if the
    /// transaction's commands must run first. `prepare` is called before each step.
    pub async fn advance(
        &self,
        prepare: impl Fn(&mut TransactionMachine),
    ) -> Option<Result<(), TransactionFailure>> {
        loop {
            prepare(&mut self.machine());
            let (now, epoch) = (self.began.elapsed(), self.view.load().epoch());
            let step = self.machine().step(now, epoch, self.node.gate());
            match step {
                TransactionStep::Call(calls) => drop(self.send_all(calls).await),
                TransactionStep::Pause(time) => sleep(time).await,
                TransactionStep::Await(wait) => Box::pin(self.wait(wait, now)).await,
                TransactionStep::Run => return None,
                TransactionStep::End(outcome) => return Some(outcome),
            }
        }
    }

    async fn wait(&self, wait: LockWait, now: Duration) {
        let since = self.awaited.take().map_or(now, |(_, since)| since);
        self.awaited.replace(Some((wait.key.clone(), since)));
        let has_waited = self.node.await_release(&wait, &self.view.load()).await;
        if !has_waited && !wait.pause.is_zero() {
            sleep(wait.pause).await;
        } else if self.began.elapsed() < now + wait.longest {
            self.machine().woken(has_waited);
        }
    }

    /// Keeps the locks while the work runs. No renewal waits for another, so a slow node costs no other lease.
    pub async fn renewed_during<T>(self: &Rc<Self>, work: impl Future<Output = T>) -> T {
        let renewing = async {
            loop {
                sleep(RENEWAL_INTERVAL).await;
                let (locks, calls) = (self.clone(), self.machine().renewals());
                actix::spawn(async move { locks.send_all(calls).await });
            }
        };
        tokio::select! {
            result = work => result,
            never = renewing => never,
        }
    }

    /// The key that the transaction has last waited for, unless it has acquired that lock since.
    pub fn take_awaited(&self) -> Option<Key> {
        self.awaited.take().map(|(key, _)| key)
    }

    /// Ends the attempt: applies or drops its intents, and unlocks its keys.
    pub async fn release(&self) {
        let verdict = self.machine().verdict();
        let calls = self.machine().release();
        if self.send_all(calls).await
            && let Some((anchor, id)) = verdict
        {
            self.forget_later(anchor, id);
        }
    }

    /// If this fails, the anchor's owners remove the verdict some seconds later.
    fn forget_later(&self, anchor: Key, id: u128) {
        let is_planned = with_finished(|all| {
            let is_planned = all.contains_key(&anchor);
            all.entry(anchor.clone()).or_default().push(id);
            is_planned
        });
        if is_planned {
            return;
        }
        let (node, options) = (self.node.clone(), self.options.clone());
        actix::spawn(async move {
            sleep(FORGET_AFTER).await;
            if let Some(ids) = with_finished(|all| all.remove(&anchor)).filter(|it| !it.is_empty())
            {
                let operation = WriteOperation::of_step(anchor, IntentStep::Forget(ids));
                drop(node.write(Write { operation, options }).await);
            }
        });
    }

    /// Sends one call, and tells the machine its outcome.
    pub async fn send(&self, call: WriteOperation) -> Result<WriteAnswer, Failure> {
        let (mut operation, mut options, sent) =
            (call.clone(), self.options.clone(), self.began.elapsed());
        if let Some(lock) = &mut operation.lock {
            lock.script_time = self.node.time().exchange_script_time(0);
            if let LockStep::Intent(IntentStep::Prepare { finished, .. }) = &mut lock.step {
                *finished =
                    with_finished(|all| all.get_mut(&call.key).map(take)).unwrap_or_default();
            }
        }
        let is_awaited = |(key, _): &mut (Key, Duration)| {
            *key == call.key && call.lock_step().is_some_and(LockStep::takes)
        };
        let awaited = self.awaited.borrow_mut().take_if(is_awaited);
        let since = awaited.as_ref().map_or(sent, |(_, since)| *since);
        options.waited.lock = sent.saturating_sub(since);
        options.is_admitted = !self.machine().grants().is_empty();
        let outcome = self.node.write(Write { operation, options }).await;
        if awaited.is_some() && matches!(outcome, Err(Failure::Locked(_))) {
            self.awaited.replace(awaited);
        }
        if let Ok(Some(Returned::Lock(report))) = outcome.as_ref().map(|it| it.returned.last()) {
            self.node.time().exchange_script_time(report.script_time);
        }
        self.machine().replied(call, sent, &outcome);
        outcome
    }

    /// Returns whether all calls have succeeded.
    async fn send_all(&self, calls: Vec<WriteOperation>) -> bool {
        let (mut calls, mut has_failed) = (calls.into_iter(), false);
        while calls.len() > 0 {
            let some = calls.by_ref().take(CALLS_AT_ONCE);
            let failed = join_all(some.map(async |call| self.send(call).await.is_err())).await;
            has_failed |= failed.contains(&true);
        }
        !has_failed
    }
}
