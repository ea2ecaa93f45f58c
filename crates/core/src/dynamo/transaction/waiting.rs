//! How a transaction waits for the keys that were refused, and whether it keeps its other locks meanwhile.

use std::time::Duration;

use crate::dynamo::key::Key;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::LockRefusal;
use crate::dynamo::replica_state::View;

/// The maximum length of one wait. If the holder's lease has run out meanwhile, the next lock request detects that.
pub const LONGEST_WAIT: Duration = Duration::from_millis(50);

/// How long a transaction first waits for a key while it holds others. A lost coordinator then delays only its
/// own keys. It doubles each time, so that slow transactions on each of its keys cannot starve it.
const FIRST_PATIENCE: Duration = Duration::from_millis(50);

/// A transaction that waits with its locks asks again after this time, and then at doubling intervals. An older
/// transaction may have taken the key meanwhile, and may now be waiting for one of those locks.
const FIRST_RECHECK: Duration = Duration::from_millis(2);

/// After so many waits of a round, an owner that has nothing to wait for causes a pause. Before that, the likely reason
/// is that the key has just been released.
const WAITS_WITHOUT_PAUSE: u32 = 3;

/// The bounds of a pause: for any transaction, for the next one in line, and for the others.
const SHORTEST_PAUSE: Duration = Duration::from_micros(500);
const PAUSE_OF_NEXT: Duration = Duration::from_millis(5);
const LONGEST_PAUSE: Duration = Duration::from_millis(500);

/// A wait at a key's deciding owner, [until the key is released](super::LockTable::await_release). The call is sent
/// outside of any batch, since it would delay the other calls of the batch.
#[derive(Debug, Clone)]
pub struct LockWait {
    pub key: Key,
    pub age: (u64, u64),
    pub longest: Duration,
    /// How long the transaction pauses instead, if the owner does not accept the wait. It may be zero.
    pub pause: Duration,
}

impl LockWait {
    /// The node at which to wait, which is the first deciding owner that this node `reaches`.
    pub fn owner<'a>(
        &self,
        view: &'a View,
        reaches: impl Fn(&NodeId) -> bool,
    ) -> Option<&'a NodeId> {
        let ring = view.ring.as_deref()?;
        let owners = &ring.placement(self.key.hash().partition()).owners;
        ring.deciders(owners).find(|id| reaches(id))
    }
}

/// The keys whose locks were refused to a transaction, and how long it may keep its other locks while it waits.
#[derive(Debug)]
pub(super) struct RefusedKeys {
    /// The keys that the last calls could not lock, each with the reason.
    pub(super) keys: Vec<(Key, LockRefusal)>,
    /// Whether any key was refused, or had to be waited for.
    pub(super) has_met_lock: bool,
    /// Since when the transaction has waited while holding locks. `patience` is how long it may do so.
    pub(super) since: Option<Duration>,
    patience: Duration,
    /// Whether this attempt has used its [second request](Self::asks_again).
    pub(super) has_asked_again: bool,
    /// Whether the transaction has waited since its last request.
    pub(super) has_waited: bool,
    waits: u32,
}

impl RefusedKeys {
    pub(super) fn new() -> Self {
        Self {
            keys: Vec::new(),
            has_met_lock: false,
            since: None,
            patience: FIRST_PATIENCE,
            has_asked_again: false,
            has_waited: false,
            waits: 0,
        }
    }

    pub(super) fn add(&mut self, key: Key, why: LockRefusal) {
        self.has_met_lock = true;
        self.keys.push((key, why));
    }

    /// Adds a key whose request has failed. No request follows it without a pause.
    pub(super) fn add_failed(&mut self, key: Key) {
        self.waits = WAITS_WITHOUT_PAUSE;
        self.add(key, LockRefusal::Later);
    }

    /// The refused key that the transaction waits for: the contested one, or else the smallest.
    pub(super) fn awaited(&self, contested: Option<&Key>) -> Option<&Key> {
        let keys = self.keys.iter().map(|it| &it.0);
        keys.min_by_key(|key| (Some(*key) != contested, *key))
    }

    fn all_are(&self, wanted: &[LockRefusal]) -> bool {
        self.keys.iter().all(|(_, why)| wanted.contains(why))
    }

    /// Whether a transaction that holds the contested key asks for its other keys a second time, without a wait.
    ///
    /// The older holder of those keys has probably just released the contested key, and is about to release them too.
    /// It may instead be waiting for the contested key, so a wait for it could end only with a timeout.
    pub(super) fn asks_again(&mut self) -> bool {
        let asks_again = !self.has_asked_again
            && !self.all_are(&[LockRefusal::Next])
            && self.all_are(&[LockRefusal::Next, LockRefusal::NextAfterOlder]);
        if asks_again {
            self.has_asked_again = true;
            self.keys.clear();
        }
        asks_again
    }

    /// How long the transaction may keep its locks during its next wait.
    pub(super) fn time_to_hold(&mut self, now: Duration) -> Duration {
        let waited = now.saturating_sub(*self.since.get_or_insert(now));
        let left = if self.all_are(&[LockRefusal::Next]) {
            self.patience.saturating_sub(waited)
        } else {
            Duration::ZERO
        };
        self.patience *= if waited >= self.patience { 2 } else { 1 };
        left.min(waited.max(FIRST_RECHECK))
    }

    pub(super) fn wait(
        &mut self,
        key: Key,
        age: (u64, u64),
        now: Duration,
        longest: Duration,
    ) -> LockWait {
        self.has_waited = true;
        self.waits = self.waits.saturating_add(1);
        let pause = if self.waits <= WAITS_WITHOUT_PAUSE {
            Duration::ZERO
        } else if self.all_are(&[LockRefusal::Later]) {
            (now / 4).clamp(SHORTEST_PAUSE, LONGEST_PAUSE)
        } else {
            (now / 32).clamp(SHORTEST_PAUSE, PAUSE_OF_NEXT)
        };
        LockWait {
            key,
            age,
            longest: longest.min(LONGEST_WAIT),
            pause,
        }
    }
}
