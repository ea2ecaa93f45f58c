//! One round of a [queue](super::TransactionQueues): which transactions run and commit together, and
//! when they run again.
//!
//! The first transaction of the queue *leads*. If the leader needs more, such as further locks or a thread, the round
//! provides that and runs the leader again. The other transactions *follow* if their keys can be locked without a wait.
//! A follower that needs anything more leaves the round, and stays in the queue.
//!
//! If the leader names keys that are not locked, its run is void. That run goes on as a *survey* of the followers, so
//! that the round can lock their undeclared keys together with those of the leader.

use std::collections::BTreeSet;
use std::time::Duration;

use super::key_limits::{MANY_KEYS_TIME, TOO_MANY_KEYS, TRANSACTION_KEYS};
use super::machine::TransactionMachine;
use super::queue::{KeySet, OFFERED_KEYS, QueueId, TransactionQueues};
use super::run::TransactionRun;
use super::run_stop::RunStop;
use crate::dynamo::key::Key;
use crate::dynamo::update::LockHolder;

/// How often [`TransactionRound::split`] is due.
pub const SPLIT_INTERVAL: Duration = Duration::from_millis(40);

/// A leader with more keys than this must wait for a [turn](TransactionRound::needs_turn), as a long script does. The
/// turns limit the memory that the copies of the records take.
const FEW_KEYS: usize = 32;

/// The maximum number of times that a transaction runs again because it has named further keys. A rerun is *vain* if it
/// does not use the first key that the previous run lacked. `VAIN_RERUNS` vain reruns also end the attempts.
const RERUNS: usize = 128;
const VAIN_RERUNS: usize = 2;

/// After more reruns than this, the leader gets a thread to [search](TransactionRun::searches) for its keys.
const BLIND_RERUNS: usize = 2;

/// How many searches a run on a thread may make if it is the first run. The limit grows fourfold with each rerun.
const FIRST_SEARCHES: usize = 16;

/// A run ends when this many followers have left it.
const LEAVERS: usize = 8;

/// What has become of the transaction that has just run.
#[derive(Debug, PartialEq, Eq)]
pub enum MemberEnd<E> {
    /// Its effects stay in the run. They count unless [`TransactionRound::end_run`] then reports a stop.
    Kept,
    /// The follower had no effect, and runs in a later round.
    Left,
    /// The leader had no effect. [`TransactionRound::provide`] must follow.
    Stopped(RunStop<E>),
}

/// What follows when the leader has stopped.
#[derive(Debug, PartialEq, Eq)]
pub enum RoundStep<E> {
    /// Get the missing locks, and run again.
    RunAgain,
    /// Release all locks, lock the leader's keys, and run again. A long run must not hold the followers' locks.
    StartAgain,
    /// The leader ends without an effect. The commit must still follow, to replicate the states that it has read.
    Refuse(RoundRefusal<E>),
}

/// Why a transaction has ended without an effect.
#[derive(Debug, PartialEq, Eq)]
pub enum RoundRefusal<E> {
    /// The transaction has a single key, and exceeds the memory limit of a script.
    Memory,
    NoOwner,
    NotAtomic(&'static str),
    Failed(E),
}

/// The state of one round of a queue: what its leader needs, and which followers have joined or left the current run.
#[derive(Debug)]
pub struct TransactionRound {
    queue: QueueId,
    /// How many other queued transactions had the same keys as the leader when the round began.
    alike: usize,
    has_thread: bool,
    is_large: bool,
    /// How long the leader may wait for its locks beyond its deadline.
    pub extra_time: Duration,
    reruns: usize,
    vain_reruns: usize,
    /// The first key that the last run needed but had not locked, and the holder of that run's locks. Under the same
    /// locks the next run needs this key too, unless the transaction derives the names of its keys from the time.
    lacked: Option<(Key, LockHolder)>,
    /// The queue position of the transaction that has run last. `members` has the positions of all transactions whose
    /// effects are kept.
    place: usize,
    members: Vec<usize>,
    /// The keys of the followers that have left.
    left: Vec<KeySet>,
    /// Whether the run had room for more followers than there were.
    had_room: bool,
    /// The keys that the leader lacks, while the run is a survey.
    survey: Option<Vec<Key>>,
    /// The undeclared keys that followers have named in surveys, and the number of followers in the last survey.
    surveyed_keys: BTreeSet<Key>,
    surveyed: usize,
}

impl TransactionRound {
    /// Begins the next round of a queue, and returns it with its locks. `locks_for` creates the locks for the leader.
    /// If the queue is empty, this removes the queue and returns `None`.
    pub fn begin<T>(
        queue: QueueId,
        queues: &mut TransactionQueues<T>,
        locks_for: impl FnOnce(&KeySet, &T) -> TransactionMachine,
    ) -> Option<(Self, TransactionMachine)> {
        if queues.close(queue) {
            return None;
        }
        let first = queues.from(queue, 0).next()?;
        let mut locks = locks_for(&first.keys, &first.item);
        if let Some(contested) = queues.contested_among(&first.keys) {
            locks.expect(contested.clone());
        }
        let mut round = Self {
            queue,
            alike: queues
                .from(queue, 1)
                .take(OFFERED_KEYS)
                .filter(|it| it.keys == first.keys)
                .count(),
            has_thread: false,
            is_large: false,
            extra_time: Duration::ZERO,
            reruns: 0,
            vain_reruns: 0,
            lacked: None,
            place: 0,
            members: vec![0],
            left: Vec::new(),
            had_room: false,
            survey: None,
            surveyed_keys: BTreeSet::new(),
            surveyed: 0,
        };
        round.allow_time(&mut locks);
        Some((round, locks))
    }

    /// Gives a leader with very many keys the time to lock them.
    fn allow_time(&mut self, locks: &mut TransactionMachine) {
        if self.extra_time.is_zero() && locks.needed().nth(TRANSACTION_KEYS).is_some() {
            self.extra_time = MANY_KEYS_TIME;
            locks.deadline += MANY_KEYS_TIME;
        }
    }

    /// Whether the round needs one of the turns that limit how many long scripts run at once. The round must hold no
    /// lock while it waits for a turn.
    pub fn needs_turn(&self, locks: &TransactionMachine) -> bool {
        self.has_thread || self.is_large || locks.needed().nth(FEW_KEYS).is_some()
    }

    /// Offers the followers' keys to `locks`. From the level `handover` on, call it before each step of `locks`.
    pub fn offer<T>(&self, queues: &TransactionQueues<T>, locks: &mut TransactionMachine) {
        if !self.has_thread && !self.is_large {
            locks.offer(|| &queues.offer(self.queue) | &self.surveyed_keys);
            locks.only_shared = queues.only_shared(self.queue).cloned();
        }
    }

    /// Gives a new queue to the transactions that need not wait for a slow or waiting leader.
    pub fn split<T>(
        &self,
        queues: &mut TransactionQueues<T>,
        locks: &TransactionMachine,
    ) -> Option<QueueId> {
        // No split once a follower has run, since the round remembers such followers by their positions in the queue.
        (self.place == 0).then(|| queues.split(self.queue, |key| locks.blocks(key)))?
    }

    /// Starts a run with the leader, once all its keys are locked. `now` is this node's time.
    pub fn begin_run<E>(&mut self, locks: &TransactionMachine, now: u64) -> TransactionRun<E> {
        (self.place, self.members, self.left) = (0, vec![0], Vec::new());
        self.had_room = false;
        let searches = FIRST_SEARCHES << (2 * self.reruns.min(8));
        let searches = if self.has_thread { searches } else { 0 };
        TransactionRun::new(locks.time(now), self.has_thread, searches, self.alike)
    }

    /// The transaction that is to run.
    pub fn member<'a, T>(&self, queues: &'a TransactionQueues<T>) -> Option<&'a T> {
        queues
            .from(self.queue, self.place)
            .next()
            .map(|it| &it.item)
    }

    /// Handles the end of the transaction that [`Self::member`] has returned, and keeps or drops its effects.
    pub fn ran<E, T>(
        &mut self,
        run: &mut TransactionRun<E>,
        queues: &TransactionQueues<T>,
    ) -> MemberEnd<E> {
        if self.survey.is_some() {
            self.surveyed += 1;
            let room = OFFERED_KEYS.saturating_sub(self.surveyed_keys.len());
            (self.surveyed_keys).extend(run.take_unlocked().into_iter().take(room));
            return MemberEnd::Kept;
        } else if self.place == 0 && run.lacks_only_keys() && !self.has_thread && !self.is_large {
            (self.survey, self.surveyed) = (Some(run.take_unlocked()), 0);
            return MemberEnd::Kept;
        }
        match (run.keep(), self.place) {
            (Ok(()), 0) => MemberEnd::Kept,
            (Err(stop), 0) => MemberEnd::Stopped(stop),
            (Ok(()), place) => {
                self.members.push(place);
                MemberEnd::Kept
            }
            (Err(_), place) => {
                let left = queues.from(self.queue, place).take(1);
                self.left.extend(left.map(|it| it.keys.clone()));
                MemberEnd::Left
            }
        }
    }

    /// Goes on to the next follower, and returns whether there is one.
    pub fn follow<E, T>(
        &mut self,
        run: &TransactionRun<E>,
        queues: &TransactionQueues<T>,
        locks: &TransactionMachine,
    ) -> bool {
        let ends_survey = run.is_stopped()
            || self.surveyed >= queues.width(self.queue)
            || self.surveyed_keys.len() >= OFFERED_KEYS;
        if !run.has_room() || self.left.len() >= LEAVERS || self.survey.is_some() && ends_survey {
            return false;
        }
        let skipped = queues.from(self.queue, self.place + 1).position(|it| {
            it.keys.iter().all(|key| locks.grants().contains_key(key))
                && !self.left.contains(&it.keys)
        });
        self.place += skipped.map_or(0, |skipped| skipped + 1);
        self.had_room = skipped.is_none();
        !self.had_room
    }

    /// Ends a run after its last follower. If the run was a survey, this drops its effects and returns the leader's
    /// stop, and [`Self::provide`] must follow. `may_lock` says whether the round may lock a follower's key.
    pub fn end_run<E>(
        &mut self,
        run: &mut TransactionRun<E>,
        may_lock: impl Fn(&Key) -> bool,
    ) -> Result<(), RunStop<E>> {
        let Some(lacked) = self.survey.take() else {
            return Ok(());
        };
        run.drop_unkept();
        self.place = 0;
        self.surveyed_keys.retain(may_lock);
        Err(RunStop::NeedsKeys(lacked))
    }

    /// Provides what the stopped leader needs, such as a thread or further keys, or refuses the leader. `obstacle`
    /// returns the reason if some keys cannot be locked.
    pub fn provide<E>(
        &mut self,
        stop: RunStop<E>,
        (run, locks): (&TransactionRun<E>, &mut TransactionMachine),
        obstacle: impl FnOnce(&[Key]) -> Option<&'static str>,
    ) -> RoundStep<E> {
        let refusal = match stop {
            RunStop::NeedsThread => {
                self.has_thread = true;
                None
            }
            RunStop::NeedsTurn => {
                self.is_large = true;
                None
            }
            RunStop::NeedsOwnCommit => None,
            RunStop::NeedsKeys(keys) => {
                let why = self
                    .count_rerun(&keys, run, locks)
                    .or_else(|| obstacle(&keys));
                locks.add_keys(keys.into_iter().filter(|_| why.is_none()));
                self.allow_time(locks);
                why.map(RoundRefusal::NotAtomic)
            }
            RunStop::TooLarge if self.reruns == 0 && locks.needed().count() == 1 => {
                Some(RoundRefusal::Memory)
            }
            RunStop::TooLarge => Some(RoundRefusal::NotAtomic("its writes exceed 16 MiB")),
            RunStop::NoOwner => Some(RoundRefusal::NoOwner),
            RunStop::NotAtomic(why) => Some(RoundRefusal::NotAtomic(why)),
            RunStop::Failed(error) => Some(RoundRefusal::Failed(error)),
        };
        match refusal {
            Some(refusal) => RoundStep::Refuse(refusal),
            None if (self.has_thread || self.is_large) && locks.has_offered_keys() => {
                RoundStep::StartAgain
            }
            None => RoundStep::RunAgain,
        }
    }

    /// Returns the reason if the leader may not run again with these further keys.
    fn count_rerun<E>(
        &mut self,
        keys: &[Key],
        run: &TransactionRun<E>,
        locks: &TransactionMachine,
    ) -> Option<&'static str> {
        let was_vain = |(key, holder): &(Key, _)| *holder == locks.holder() && !run.has_used(key);
        self.vain_reruns += usize::from(self.lacked.as_ref().is_some_and(was_vain));
        self.reruns += 1;
        self.has_thread |= self.reruns > BLIND_RERUNS;
        self.lacked = keys.first().map(|key| (key.clone(), locks.holder()));
        if self.reruns > RERUNS || self.vain_reruns >= VAIN_RERUNS {
            return Some("each run of it names further keys, such as by TIME");
        }
        run.exceeds_limits(locks.needed().count() + keys.len())
            .then_some(TOO_MANY_KEYS)
    }

    /// Removes the first `count` transactions of the last run from the queue, and returns them so that the caller can
    /// answer them.
    pub fn end<T>(
        &self,
        count: usize,
        queues: &mut TransactionQueues<T>,
        locks: &TransactionMachine,
    ) -> Vec<T> {
        if let Some(contested) = locks.contested_key() {
            queues.note_contested(contested);
        }
        // The next round locks keys only for as many followers as are likely to run, since other locks would be wasted.
        let followers = self.members.len() - 1;
        let width = if self.has_thread {
            0
        } else if followers < self.surveyed {
            2 * followers + 1
        } else if self.had_room {
            OFFERED_KEYS
        } else {
            2 * followers
        };
        queues.remove(
            self.queue,
            self.members.get(..count).unwrap_or_default(),
            width,
        )
    }
}
