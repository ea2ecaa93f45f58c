//! The keys that one watcher has yet to read, and the states that it was sent. Both are bounded.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::{Hash, Hasher};

use fnv::FnvHasher;

use crate::dynamo::key::Key;
use crate::dynamo::record::State;

/// The most keys in a backlog. A watcher that is further behind starts again.
pub const BACKLOG_KEYS: usize = 10_000;
/// The most keys whose last state is remembered.
pub(super) const SENT_KEYS: usize = 4096;

/// The memory for one such key, apart from its name.
const SENT_ENTRY_BYTES: usize = 128;

/// Why a watcher gets all keys again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResetReason {
    /// Its backlog has overflowed.
    Slow,
    /// Its node may have missed a commit.
    Missed,
}

/// The keys that were committed since a watcher last read them, oldest first.
#[derive(Debug, Default)]
pub struct Backlog {
    queue: VecDeque<Key>,
    queued: BTreeSet<Key>,
    reset: Option<ResetReason>,
}

/// The last state that a watcher was sent of each key. Every replica reports a write, and this
/// keeps the watcher from getting it as often.
#[derive(Debug, Default)]
pub struct SentStates {
    /// The [`fingerprint`] of each key; `None` after a delete.
    states: BTreeMap<Key, Option<u64>>,
    /// Whether keys were forgotten. Until then, an unknown key is absent for the watcher.
    is_partial: bool,
    bytes: usize,
}

impl ResetReason {
    /// All reasons.
    pub const ALL: [Self; 2] = [Self::Slow, Self::Missed];

    /// The reason as events and metrics show it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Slow => "slow",
            Self::Missed => "missed",
        }
    }
}

impl Backlog {
    /// Adds a key, unless it is waiting already or a reset is due. More than `most` keys make one due.
    pub fn note(&mut self, key: &Key, most: usize) {
        if self.reset.is_some() || self.queued.contains(key) {
            return;
        }
        if self.queue.len() >= most {
            return self.require_reset(ResetReason::Slow);
        }
        self.queued.insert(key.clone());
        self.queue.push_back(key.clone());
    }

    /// Drops all keys, since the watcher has to list them again.
    pub fn require_reset(&mut self, reason: ResetReason) {
        *self = Self {
            reset: self.reset.or(Some(reason)),
            ..Self::default()
        };
    }

    /// Removes the oldest keys.
    ///
    /// # Errors
    /// A reset is due.
    pub fn take(&mut self, most: usize) -> Result<BTreeSet<Key>, ResetReason> {
        if let Some(reason) = self.reset {
            return Err(reason);
        }
        let taken: BTreeSet<Key> = self.queue.drain(..most.min(self.queue.len())).collect();
        for key in &taken {
            self.queued.remove(key);
        }
        if self.queue.is_empty() {
            self.queue.shrink_to(most);
        }
        Ok(taken)
    }
}

impl SentStates {
    /// Records the state of a key, and returns whether the watcher has to be sent it.
    pub fn update(&mut self, key: &Key, state: Option<u64>) -> bool {
        let absent = (!self.is_partial).then_some(None);
        if self.states.get(key).copied().or(absent) == Some(state) {
            return false;
        }
        let bytes = SENT_ENTRY_BYTES + key.as_bytes().len();
        if absent == Some(state) {
            self.bytes -= self.states.remove(key).map_or(0, |_| bytes);
            return true;
        }
        if self.states.len() >= SENT_KEYS && !self.states.contains_key(key) {
            self.forget();
        }
        if self.states.insert(key.detached(), state).is_none() {
            self.bytes += bytes;
        }
        true
    }

    /// About how much memory the states take.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Forgets all states. The next state of each key is then sent, even if it is the same.
    pub fn forget(&mut self) {
        *self = Self {
            is_partial: true,
            ..Self::default()
        };
    }
}

/// Identifies all that a read shows of a state: values, expiry times and clock.
pub fn fingerprint(state: &State) -> u64 {
    let mut hasher = FnvHasher::with_key(state.tag());
    (state.expiries(), &state.context).hash(&mut hasher);
    hasher.finish()
}
