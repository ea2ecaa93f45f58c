//! The locks that one node has granted. They live in its memory, and times are durations since its start.

use std::time::Duration;

use foldhash::{HashMap, HashSet};

use super::key_limits::{DELETED_KEYS, NAMES_BYTES, TRANSACTION_KEYS};
use crate::dynamo::command::Returned;
use crate::dynamo::coordinator::DecideReply;
use crate::dynamo::key::{Key, fmix64};
use crate::dynamo::quorum::{Fault, LockRefusal};
use crate::dynamo::update::{
    DecideRequest, IntentStep, LockCall, LockHolder, LockStep, PriorRead, WriteOp,
};

/// For this long after a call of its holder, no other caller breaks a lock.
pub const LEASE: Duration = Duration::from_secs(1);

/// A lease that is in nobody's way lasts this much longer.
const UNCONTESTED: Duration = Duration::from_secs(4);

/// How long a key is kept for a transaction or a write after its last request for it.
const KEPT_FOR: Duration = Duration::from_millis(150);

/// After the first waiting write, the others get a quarter of its wait to follow it, up to this.
const LONGEST_GAP: Duration = Duration::from_millis(50);

/// The memory of all locks, and that of one beside its key. The largest transaction fits into the table of one node.
const TABLE_BYTES: usize = (TRANSACTION_KEYS + DELETED_KEYS) * LOCK_BYTES + NAMES_BYTES;
const LOCK_BYTES: usize = 320;

/// How many transactions can wait at the table for one key.
const WAITERS: usize = 32;

/// The locks that this node has granted, and the transactions that wait for them. A `W` wakes a waiting transaction.
#[derive(Debug)]
pub struct LockTable<W> {
    /// Tells this node's leases from those of others.
    salt: u64,
    keys: HashMap<Key, KeyLock>,
    leases: HashMap<LockHolder, HolderLease>,
    bytes: usize,
    next_sweep: Duration,
    waiters: HashMap<Key, Vec<WaitingTurn<W>>>,
    woken: Vec<W>,
}

#[derive(Debug)]
struct WaitingTurn<W> {
    age: (u64, u64),
    until: Duration,
    waker: W,
}

#[derive(Debug, Default)]
struct KeyLock {
    holder: Option<LockHolder>,
    /// The age of the oldest transaction that waits, and until when.
    next: Option<((u64, u64), Duration)>,
    /// Whether that transaction has been woken, and so is about to ask for the key.
    is_next_woken: bool,
    /// Since when ordinary writes wait, and when the last one was refused.
    writes_wait: Option<(Duration, Duration)>,
    /// Until when the key is left to them.
    gap_until: Duration,
}

/// One without keys has ended. It is remembered, so that a late call locks nothing.
#[derive(Debug, Default)]
struct HolderLease {
    name: u64,
    until: Duration,
    keys: HashSet<Key>,
}

impl KeyLock {
    /// Whether no transaction holds it, and the writes that have waited have had their turn.
    fn is_free(&self, now: Duration) -> bool {
        self.holder.is_none()
            && self.gap_until <= now
            && self
                .writes_wait
                .is_none_or(|(_, last)| last + KEPT_FOR <= now)
    }

    fn is_idle(&self, now: Duration) -> bool {
        self.is_free(now) && self.next.is_none_or(|it| it.1 <= now)
    }

    fn is_kept_for_older(&self, than: (u64, u64), now: Duration) -> bool {
        (self.next).is_some_and(|(age, until)| age < than && now < until)
    }

    /// Whether another transaction holds the key, or will get it before the one of this age.
    fn is_due_to_other(&self, own: (u64, u64), now: Duration) -> bool {
        let is_other = |(age, until)| age != own && now < until;
        self.holder.is_some()
            || self.is_kept_for_older(own, now)
            || self.is_next_woken && self.next.is_some_and(is_other)
    }

    fn admit_transaction(&mut self, asker: LockHolder, now: Duration) -> Result<(), LockRefusal> {
        if self.is_kept_for_older(asker.age, now) {
            return Err(LockRefusal::Later);
        }
        self.next = Some((asker.age, now + KEPT_FOR));
        self.is_next_woken = false;
        match self.holder {
            Some(holder) if holder < asker => Err(LockRefusal::NextAfterOlder),
            None if self.is_free(now) => Ok(()),
            Some(_) | None => Err(LockRefusal::Next),
        }
    }

    fn admit_write(&mut self, write: &DecideRequest, now: Duration) -> Result<(), LockRefusal> {
        let is_clean_up = write
            .terms
            .expired_by
            .or(write.terms.removal_stamp)
            .is_some();
        if self.holder.is_none() {
            if let Some((since, _)) = self.writes_wait.take() {
                self.gap_until = now + (now.saturating_sub(since) / 4).min(LONGEST_GAP);
            }
            return Ok(());
        } else if is_clean_up
            || write.terms.strong.is_some() && write.op == WriteOp::Commands(Vec::new())
        {
            // The read of a strong key may not come again, so the key is not kept for it.
            return Err(LockRefusal::Later);
        } else if write.read == PriorRead::Skipped && write.terms.strong.is_none() {
            // Its clock says what it replaces.
            return Ok(());
        }
        self.writes_wait = Some((self.writes_wait.map_or(now, |it| it.0), now));
        Err(LockRefusal::Next)
    }
}

fn lock_bytes(key: &Key) -> usize {
    LOCK_BYTES + key.as_bytes().len()
}

impl<W> LockTable<W> {
    /// `salt` differs between nodes.
    pub fn new(salt: u64) -> Self {
        Self {
            salt: fmix64(salt),
            keys: HashMap::default(),
            leases: HashMap::default(),
            bytes: 0,
            next_sweep: Duration::ZERO,
            waiters: HashMap::default(),
            woken: Vec::new(),
        }
    }

    /// Lets a transaction wait for its turn at a key, for at most `longest`. Returns the waker instead if no
    /// transaction is ahead of this one, or if too many already wait.
    pub fn await_release(
        &mut self,
        key: &Key,
        age: (u64, u64),
        (now, longest): (Duration, Duration),
        waker: W,
    ) -> Result<(), W> {
        let lock = self.keys.get(key);
        if !lock.is_some_and(|it| it.is_due_to_other(age, now)) {
            return Err(waker);
        }
        let (waiters, until) = (
            self.waiters.entry(key.detached()).or_default(),
            now + longest,
        );
        waiters.retain(|it| now < it.until && it.age != age);
        if waiters.len() >= WAITERS {
            return Err(waker);
        }
        waiters.push(WaitingTurn { age, until, waker });
        Ok(())
    }

    /// The wakers of the transactions whose turn has come.
    pub fn take_woken(&mut self) -> Vec<W> {
        std::mem::take(&mut self.woken)
    }

    /// Checks that the locks allow a decision. If that succeeds, [`Self::decided`] must follow before the next one.
    pub fn admit(
        &mut self,
        key: &Key,
        write: &DecideRequest,
        now: impl FnOnce() -> Duration,
    ) -> Result<(), Fault> {
        if self.leases.is_empty() && write.terms.lock.is_none() {
            return Ok(());
        }
        self.judge(key, write, now()).map_err(Fault::Locked)
    }

    fn judge(
        &mut self,
        key: &Key,
        write: &DecideRequest,
        now: Duration,
    ) -> Result<(), LockRefusal> {
        self.sweep(now);
        let caller = write.terms.lock.as_ref().map(|call| call.holder);
        if let Some(holder) = self.keys.get(key).and_then(|lock| lock.holder) {
            if Some(holder) == caller {
                return Ok(());
            } else if self.leases.get(&holder).is_none_or(|it| it.until <= now) {
                self.end(holder, now);
            }
        }
        let lock = self.keys.get_mut(key);
        let Some((caller, step)) = caller.zip(write.lock_step()) else {
            return lock.map_or(Ok(()), |lock| lock.admit_write(write, now));
        };
        let has_ended = self
            .leases
            .get(&caller)
            .is_some_and(|it| it.keys.is_empty());
        match (step, lock) {
            (step, _) if step.takes() && has_ended => Err(LockRefusal::Lost),
            (LockStep::Take { .. }, Some(lock)) => lock.admit_transaction(caller, now),
            (LockStep::TakeFree { .. }, Some(lock)) if !lock.is_idle(now) => {
                Err(LockRefusal::Later)
            }
            (step, None) if step.takes() && self.bytes >= TABLE_BYTES => Err(LockRefusal::Later),
            (
                LockStep::Commit { .. } | LockStep::Intent(IntentStep::Prepare { .. }),
                Some(KeyLock {
                    holder: Some(_), ..
                }),
            )
            | (LockStep::Try { .. } | LockStep::Apply { .. } | LockStep::Resolve { .. }, _) => {
                Err(LockRefusal::Lost)
            }
            _ => Ok(()),
        }
    }

    /// Locks, renews or unlocks as a decided call asks, and names the lease in its reply.
    pub fn decided(&mut self, key: &Key, call: &LockCall, reply: &mut DecideReply, now: Duration) {
        if call.step.takes() {
            self.grant(key, call.holder, now);
        } else if call.step == LockStep::End {
            self.end(call.holder, now);
        } else if call.step == LockStep::Intent(IntentStep::Inspect)
            && let DecideReply::Applied(applied) = reply
            && let Some(Returned::Lock(report)) = applied.returned.last_mut()
        {
            let holder = self.keys.get(key).and_then(|lock| lock.holder);
            report.lease = holder.map(|it| LockHolder::transaction_of(it.intent_id()));
        }
        let lease = self.leases.get_mut(&call.holder);
        let Some(lease) = lease.filter(|it| !it.keys.is_empty()) else {
            return;
        };
        lease.until = now + LEASE;
        if let DecideReply::Applied(applied) = reply
            && let Some(Returned::Lock(report)) = applied.returned.last_mut()
            && (call.step == LockStep::Renew || lease.keys.contains(key))
        {
            report.lease = Some(lease.name);
        }
        if call.step.unlocks_key() && lease.keys.remove(key) {
            self.unlock(key, now);
        }
    }

    fn grant(&mut self, key: &Key, holder: LockHolder, now: Duration) {
        let key = key.detached();
        let lock = self.keys.entry(key.clone()).or_insert_with(|| {
            self.bytes += lock_bytes(&key);
            KeyLock::default()
        });
        lock.holder = Some(holder);
        lock.next.take_if(|(age, _)| *age == holder.age);
        let lease = self.leases.entry(holder).or_insert_with(|| HolderLease {
            name: self.salt ^ u64::try_from(now.as_nanos()).unwrap_or(0),
            ..HolderLease::default()
        });
        lease.keys.insert(key);
    }

    fn end(&mut self, holder: LockHolder, now: Duration) {
        let lease = self.leases.entry(holder).or_default();
        lease.until = now + LEASE;
        for key in std::mem::take(&mut lease.keys) {
            self.unlock(&key, now);
        }
    }

    fn unlock(&mut self, key: &Key, now: Duration) {
        let Some(lock) = self.keys.get_mut(key) else {
            return;
        };
        lock.holder = None;
        if let Some(waiters) = self.waiters.get_mut(key) {
            waiters.retain(|it| now < it.until);
            waiters.sort_unstable_by_key(|it| std::cmp::Reverse(it.age));
            if let Some(oldest) = waiters.pop_if(|it| !lock.is_kept_for_older(it.age, now)) {
                lock.next = Some((oldest.age, now + KEPT_FOR));
                lock.is_next_woken = true;
                self.woken.push(oldest.waker);
            }
        }
        if lock.is_idle(now) {
            self.keys.remove(key);
            self.bytes -= lock_bytes(key);
        }
    }

    fn sweep(&mut self, now: Duration) {
        if now < self.next_sweep {
            return;
        }
        self.next_sweep = now + LEASE;
        self.leases
            .retain(|_, it| now < it.until || !it.keys.is_empty());
        let abandoned = self
            .leases
            .iter()
            .filter(|(_, it)| it.until + UNCONTESTED <= now);
        for holder in abandoned.map(|(holder, _)| *holder).collect::<Vec<_>>() {
            self.end(holder, now);
        }
        self.keys.retain(|_, lock| !lock.is_idle(now));
        self.bytes = self.keys.keys().map(lock_bytes).sum();
        self.waiters
            .retain(|_, all| all.iter().any(|it| now < it.until));
        self.keys.shrink_to_fit();
        self.leases.shrink_to_fit();
    }
}
