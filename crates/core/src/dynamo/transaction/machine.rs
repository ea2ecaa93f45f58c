//! The locks and the commit of one round of transactions. It works in steps, and times are durations since it began.

mod writing;

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::time::Duration;

use super::commit::{CALLS_AT_ONCE, TransactionFailure, TransactionWrites};
use super::passes::TransactionPasses;
use super::queue::ContestedKey;
use super::strong_commit::StrongCommit;
use super::table::LEASE;
use super::waiting::{LONGEST_WAIT, LockWait, RefusedKeys};
use crate::dynamo::command::{KeyCommand, LockReport, Returned};
use crate::dynamo::coordinator::{Failure, WriteAnswer, WriteOperation};
use crate::dynamo::handover::{POLL_INTERVAL, WriteGate};
use crate::dynamo::key::Key;
use crate::dynamo::quorum::LockRefusal;
use crate::dynamo::update::{IntentStep, LockCall, LockHolder, LockStep, WriteOp};

/// How often [`TransactionMachine::renewals`] must be sent.
pub const RENEWAL_INTERVAL: Duration = Duration::from_millis(200);

/// How often locking starts again after the failure of a node.
const RETRIES: u32 = 3;

/// The records that come with the locks: the size of one, and of all.
const COPY_BYTES: usize = 8 << 10;
const COPIES_BYTES: usize = 8 << 20;

/// What the coordinator does next.
#[derive(Debug)]
pub enum TransactionStep {
    /// Send these at once, and report each outcome.
    Call(Vec<WriteOperation>),
    Pause(Duration),
    Await(LockWait),
    /// All keys are locked. Run the commands from their start, and then add keys or commit.
    Run,
    /// Answer, and then [release](TransactionMachine::release) what is still locked.
    End(Result<(), TransactionFailure>),
}

/// A locked key.
#[derive(Debug, Clone)]
pub struct LockGrant {
    pub report: LockReport,
    /// Whether an owner has told its value. Fallbacks alone cannot delete it.
    pub has_owner: bool,
}

/// The locks at one node.
#[derive(Debug)]
struct NodeLease {
    /// A key that leads there.
    key: Key,
    locks: usize,
    /// When the last call that has renewed it was sent.
    renewed: Duration,
}

#[derive(Debug)]
enum TransactionPhase {
    Locking,
    /// The leases must have been renewed since this time.
    Checking(TransactionWrites, Option<Duration>),
    Committing(TransactionWrites),
}

/// The state machine that locks the keys of one round of transactions, and then commits the round's effects.
#[derive(Debug)]
pub struct TransactionMachine {
    holder: LockHolder,
    pub(super) deadline: Duration,
    phase: TransactionPhase,
    /// The epoch of the ring under which it holds its locks.
    epoch: u64,
    missing: BTreeSet<Key>,
    grants: BTreeMap<Key, LockGrant>,
    leases: BTreeMap<u64, NodeLease>,
    passes: TransactionPasses,
    /// Whether the transaction's commands are running. No request for a further lock is under way during that time.
    is_running: bool,
    is_lost: bool,
    refused: RefusedKeys,
    /// The key at which this round takes turns with other coordinators: the last one that it has waited for without
    /// holding a lock, or else that of an earlier round.
    contested: Option<Key>,
    /// The key that the leader shares with the next transaction, if there is exactly one.
    pub(super) only_shared: Option<Key>,
    /// The followers' keys whose locks have not been requested yet. `None` until this attempt has got
    /// them from [`Self::offer`].
    offered: Option<BTreeSet<Key>>,
    /// The followers' keys that are locked.
    optional: BTreeSet<Key>,
    /// The keys whose writes need no new space. These writes get [an allowance](WriteOperation::has_allowance), so that
    /// a full disk does not accept some of them and refuse others.
    pub(super) with_allowance: BTreeSet<Key>,
    strong: StrongCommit,
    pub(super) removes_last: Option<u64>,
    failure: Option<Failure>,
    retries: u32,
}

impl TransactionMachine {
    /// A transaction that waits for its locks until the deadline.
    pub fn new(age: (u64, u64), keys: BTreeSet<Key>, deadline: Duration) -> Self {
        Self {
            holder: LockHolder { age, attempt: 0 },
            deadline,
            phase: TransactionPhase::Locking,
            epoch: 0,
            missing: keys,
            grants: BTreeMap::new(),
            leases: BTreeMap::new(),
            passes: TransactionPasses::default(),
            is_running: false,
            is_lost: false,
            refused: RefusedKeys::new(),
            contested: None,
            only_shared: None,
            offered: None,
            optional: BTreeSet::new(),
            with_allowance: BTreeSet::new(),
            strong: StrongCommit::default(),
            removes_last: None,
            failure: None,
            retries: 0,
        }
    }

    pub fn holder(&self) -> LockHolder {
        self.holder
    }

    pub fn grants(&self) -> &BTreeMap<Key, LockGrant> {
        &self.grants
    }

    /// The keys that the leading transaction needs in order to run, whether or not they are locked yet.
    pub fn needed(&self) -> impl Iterator<Item = &Key> {
        let held = self
            .grants
            .keys()
            .filter(|key| !self.optional.contains(key));
        self.missing.iter().chain(held)
    }

    /// Whether another transaction that needs this key would have to wait as long as the leading transaction.
    pub(super) fn blocks(&self, key: &Key) -> bool {
        match self.asked_alone() {
            Some(awaited) => awaited == key,
            None => self.missing.contains(key) || self.grants.contains_key(key),
        }
    }

    /// Begins with a wait for the contested key if that is busy, since a request would probably be refused.
    pub(super) fn expect(&mut self, contested: ContestedKey) {
        if contested.is_busy {
            (self.refused.keys).push((contested.key.clone(), LockRefusal::Later));
        }
        self.contested = Some(contested.key);
    }

    /// What the next round should [expect](Self::expect).
    pub(super) fn contested_key(&self) -> Option<ContestedKey> {
        let is_busy = self.refused.has_met_lock;
        (self.contested.clone()).map(|key| ContestedKey { key, is_busy })
    }

    /// Reports that a wait has ended without a timeout or a pause. The key is then probably free, so the next step asks
    /// for all keys at once. `was_locked` says whether the owner had anything to wait for.
    pub fn woken(&mut self, was_locked: bool) {
        self.refused.keys.clear();
        self.refused.has_waited = false;
        self.refused.has_met_lock |= was_locked;
    }

    /// Offers the followers' keys, which the machine also locks if they are free. The machine calls `keys` before a
    /// request for all missing keys, unless it has asked for the followers' keys already.
    pub(super) fn offer(&mut self, keys: impl FnOnce() -> BTreeSet<Key>) {
        let is_due =
            matches!(self.phase, TransactionPhase::Locking) && self.asked_alone().is_none();
        if is_due && self.offered.is_none() {
            self.offered = Some(keys());
        }
    }

    pub(super) fn has_offered_keys(&self) -> bool {
        !self.optional.is_empty()
    }

    /// The key that must be locked before any other key is requested.
    fn asked_alone(&self) -> Option<&Key> {
        self.refused.awaited(self.contested.as_ref())
    }

    /// The one time of a run: no key has been written later.
    pub fn time(&self, own: u64) -> u64 {
        self.grants
            .values()
            .map(|it| it.report.now)
            .fold(own, u64::max)
    }

    /// Adds keys that a run has named and that are not locked.
    pub fn add_keys(&mut self, keys: impl IntoIterator<Item = Key>) {
        self.missing.extend(keys);
        self.offered = None;
    }

    /// A call on a key.
    pub fn call(&self, key: &Key, step: LockStep, commands: Vec<KeyCommand>) -> WriteOperation {
        WriteOperation {
            lock: Some(LockCall::new(self.holder, step)),
            has_allowance: self.with_allowance.contains(key),
            ..WriteOperation::new(key.clone(), WriteOp::Commands(commands))
        }
    }

    /// The calls that renew the locks. They are sent independently of the machine's other calls.
    ///
    /// If a handover waits for a long run, the returned calls release the locks instead, and the run is void.
    pub fn renewals(&mut self) -> Vec<WriteOperation> {
        if self.is_running && self.passes.are_awaited() {
            self.is_lost = true;
            return self.end_locks();
        }
        self.to_each_node(&LockStep::Renew)
    }

    /// The calls that end this attempt. Another one may follow, with the same age.
    pub fn release(&mut self) -> Vec<WriteOperation> {
        let calls = self.end_locks();
        self.holder.attempt += 1;
        let (held, optional) = (take(&mut self.grants), take(&mut self.optional));
        self.missing
            .extend(held.into_keys().filter(|key| !optional.contains(key)));
        self.leases.clear();
        (self.phase, self.is_lost) = (TransactionPhase::Locking, false);
        (self.offered, self.refused.since) = (None, None);
        self.refused.has_asked_again = false;
        calls
    }

    fn end_locks(&mut self) -> Vec<WriteOperation> {
        let mut calls = self.end_intents();
        calls.extend(self.to_each_node(&LockStep::End));
        self.passes.leave(&calls);
        calls
    }

    fn to_each_node(&self, step: &LockStep) -> Vec<WriteOperation> {
        let held = self.leases.values().filter(|lease| lease.locks > 0);
        held.map(|lease| self.call(&lease.key, step.clone(), Vec::new()))
            .collect()
    }

    /// The next step, once all calls of the last one have ended. `epoch` is that of the node's ring.
    pub fn step(&mut self, now: Duration, epoch: u64, gate: &WriteGate) -> TransactionStep {
        // Under another ring, other nodes may decide.
        self.is_lost |= epoch != self.epoch && !self.grants.is_empty();
        (self.epoch, self.is_running) = (epoch, false);
        match &mut self.phase {
            TransactionPhase::Committing(writes) => {
                let outcome = match self.strong.next_calls(now) {
                    Ok(calls) if !calls.is_empty() => return TransactionStep::Call(calls),
                    Ok(_) => match writes.next_calls() {
                        calls if !calls.is_empty() => return TransactionStep::Call(calls),
                        _ => writes.outcome(),
                    },
                    Err(failure) => Err(TransactionFailure::Whole(failure)),
                };
                match outcome {
                    Err(TransactionFailure::Whole(Failure::Locked(_))) => self.start_again(now),
                    outcome => TransactionStep::End(outcome),
                }
            }
            _ if self.is_lost => self.start_again(now),
            TransactionPhase::Locking => self.lock(now, gate),
            TransactionPhase::Checking(writes, asked) => {
                let since = asked.unwrap_or(now.saturating_sub(LEASE / 2));
                if self.leases.values().all(|lease| lease.renewed >= since) {
                    self.phase = TransactionPhase::Committing(take(writes));
                    self.step(now, epoch, gate)
                } else if asked.replace(now).is_none() {
                    TransactionStep::Call(self.renewals())
                } else {
                    self.start_again(now)
                }
            }
        }
    }

    fn start_again(&mut self, now: Duration) -> TransactionStep {
        if now >= self.deadline {
            return not_applied(Failure::Locked(LockRefusal::Lost));
        }
        TransactionStep::Call(self.release())
    }

    fn lock(&mut self, now: Duration, gate: &WriteGate) -> TransactionStep {
        if self.grants.is_empty() {
            self.passes.leave(&[]);
        }
        if let Some(failure) = self.failure.take() {
            self.retries += u32::from(!matches!(failure, Failure::Overloaded));
            if self.retries > RETRIES || now >= self.deadline {
                return not_applied(failure);
            }
        }
        let keys: Vec<Key> = match self.asked_alone().cloned() {
            Some(key) if take(&mut self.refused.has_waited) => vec![key],
            Some(key) => return self.wait(key, now),
            None => {
                self.refused.since = None;
                self.missing.iter().take(CALLS_AT_ONCE).cloned().collect()
            }
        };
        self.refused.keys.clear();
        let mut offered = self.offered.as_mut().map_or_default(take);
        offered.retain(|key| {
            !self.missing.contains(key)
                && !self.grants.contains_key(key)
                && self.passes.enter(key, gate)
        });
        if keys.is_empty() && offered.is_empty() {
            self.is_running = true;
            return TransactionStep::Run;
        } else if !keys.iter().all(|key| self.passes.enter(key, gate)) || self.passes.are_awaited()
        {
            return self.await_handover(now);
        }
        let most_bytes =
            COPY_BYTES.min(COPIES_BYTES / (self.missing.len() + self.grants.len()).max(1));
        let needed = keys.iter().map(|key| (key, LockStep::Take { most_bytes }));
        let calls = needed.chain(
            offered
                .iter()
                .map(|key| (key, LockStep::TakeFree { most_bytes })),
        );
        TransactionStep::Call(
            calls
                .map(|(key, step)| self.call(key, step, Vec::new()))
                .collect(),
        )
    }

    /// Waits for a handover to end. The transaction keeps no lock meanwhile, since the handover may be waiting for a
    /// write that needs one of the locked keys.
    fn await_handover(&mut self, now: Duration) -> TransactionStep {
        if !self.grants.is_empty() || now >= self.deadline {
            return self.start_again(now);
        }
        self.passes.leave(&[]);
        TransactionStep::Pause(POLL_INTERVAL)
    }

    fn wait(&mut self, key: Key, now: Duration) -> TransactionStep {
        if now >= self.deadline {
            return not_applied(Failure::Locked(LockRefusal::Later));
        }
        let holds_contested = (self.contested.iter()).any(|it| self.grants.contains_key(it));
        let longest = if self.grants.is_empty() {
            (self.contested, self.offered) = (Some(key.clone()), None);
            LONGEST_WAIT
        } else if holds_contested && self.refused.asks_again() {
            // The step has no calls, so that the followers' keys can be offered again before the next one.
            self.offered = None;
            return TransactionStep::Call(Vec::new());
        } else {
            self.contested.get_or_insert_with(|| key.clone());
            self.refused.time_to_hold(now)
        };
        if longest.is_zero() {
            return TransactionStep::Call(self.release());
        }
        TransactionStep::Await(self.refused.wait(key, self.holder.age, now, longest))
    }

    /// Takes the outcome of a call that was `sent` at this time.
    pub fn replied(
        &mut self,
        mut asked: WriteOperation,
        sent: Duration,
        outcome: &Result<WriteAnswer, Failure>,
    ) {
        if let Some(LockStep::End | LockStep::Intent(IntentStep::End { .. })) = asked.lock_step() {
            self.passes.ended(&asked.key);
        }
        let Some(call) = asked.lock.as_mut().filter(|it| it.holder == self.holder) else {
            return;
        };
        let report = outcome.as_ref().ok().and_then(report_of);
        if let Some(lease) = report.and_then(|it| self.leases.get_mut(&it.lease?)) {
            lease.renewed = lease.renewed.max(sent);
            lease.locks = lease.locks.saturating_sub(call.step.unlocks_key().into());
        }
        // A strong key's commit checks the version of its lock, so the run must have seen no other.
        let (shown, held) = (
            report.filter(|it| it.is_strong),
            self.grants.get(&asked.key),
        );
        self.is_lost |= shown
            .zip(held)
            .is_some_and(|(shown, held)| shown.version != held.report.version);
        match (&mut self.phase, &call.step, outcome) {
            (_, LockStep::Intent(step), outcome) => self.strong.count(step, outcome.as_ref().err()),
            (_, LockStep::Take { .. }, outcome) => self.taken(asked.key, sent, outcome),
            (_, LockStep::TakeFree { .. }, Ok(_)) if report.is_some() => {
                self.optional.insert(asked.key.clone());
                self.taken(asked.key, sent, outcome);
            }
            _ if asked.op.commands().is_empty() => {}
            (
                TransactionPhase::Committing(writes),
                &LockStep::Commit { at, .. },
                Err(Failure::Locked(LockRefusal::Changed)),
            ) => {
                let read = (self.grants.get(&asked.key)).and_then(|it| it.report.state.clone());
                call.step = LockStep::Resolve { at, read };
                writes.first.push(asked);
            }
            (TransactionPhase::Committing(writes), _, outcome) => writes.count(outcome),
            (_, _, outcome) => self.is_lost |= matches!(outcome, Err(Failure::Locked(_))),
        }
    }

    fn taken(&mut self, key: Key, sent: Duration, outcome: &Result<WriteAnswer, Failure>) {
        let grant = outcome.as_ref().map_err(Failure::clone).and_then(|answer| {
            let report = report_of(answer).ok_or(Failure::NotServing)?.clone();
            let has_owner = answer.acks.has_owner();
            Ok(LockGrant { report, has_owner })
        });
        match (grant, self.grants.get_mut(&key)) {
            // A run has asked for all of a large record.
            (Ok(grant), Some(held)) if grant.report.lease == held.report.lease => *held = grant,
            (Ok(_) | Err(Failure::Locked(_)), Some(_))
            | (Err(Failure::Locked(LockRefusal::Lost)), None) => self.is_lost = true,
            (Err(_), Some(_)) => {}
            (Ok(grant), None) => {
                let lease = self.leases.entry(grant.report.lease.unwrap_or(0));
                let new = || NodeLease {
                    key: key.clone(),
                    locks: 0,
                    renewed: sent,
                };
                lease.or_insert_with(new).locks += 1;
                self.missing.remove(&key);
                self.grants.insert(key, grant);
            }
            (Err(Failure::Locked(why)), None) => self.refused.add(key, why),
            (Err(failure), None) => {
                self.refused.add_failed(key);
                self.failure = Some(failure);
            }
        }
    }
}

fn report_of(answer: &WriteAnswer) -> Option<&LockReport> {
    let Returned::Lock(report) = answer.returned.last()? else {
        return None;
    };
    Some(report)
}

fn not_applied(failure: Failure) -> TransactionStep {
    TransactionStep::End(Err(TransactionFailure::Whole(failure.without_effect())))
}
