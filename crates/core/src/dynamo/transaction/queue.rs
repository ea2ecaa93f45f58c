//! The transactions that wait on one worker. Those whose keys overlap stand in one queue, which has one coordinator.
//!
//! The locks keep transactions apart, so a wrong queue only costs time. Transactions with equal keys always share
//! a queue and keep their order, since a pipeline sends them at once.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

use crate::dynamo::key::Key;

/// The maximum number of keys that a round locks for the transactions that follow its leader.
pub(super) const OFFERED_KEYS: usize = 128;

/// How many contested keys are remembered.
const CONTESTED_KEYS: usize = 64;

/// The keys that a transaction names.
pub type KeySet = Rc<BTreeSet<Key>>;

/// A key at which rounds take turns with those of other coordinators.
#[derive(Debug, Clone)]
pub(super) struct ContestedKey {
    pub(super) key: Key,
    /// Whether the last such round has met the lock of another coordinator.
    pub(super) is_busy: bool,
}

/// Names a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct QueueId(u64);

#[derive(Debug)]
pub(super) struct QueuedTransaction<T> {
    number: u64,
    pub(super) keys: KeySet,
    pub(super) item: T,
}

#[derive(Debug)]
struct TransactionQueue<T> {
    waiting: VecDeque<QueuedTransaction<T>>,
    /// How many transactions after the first get their keys locked in the next round.
    width: usize,
}

/// The queues of the transactions that wait on one worker, indexed by their keys. `T` is the caller's data for one
/// transaction.
#[derive(Debug)]
pub struct TransactionQueues<T> {
    queues: BTreeMap<QueueId, TransactionQueue<T>>,
    /// The queue that each set of keys belongs to, and the number of the last transaction with that set in the queue.
    /// `by_key` holds the same for single keys.
    by_set: BTreeMap<KeySet, (QueueId, u64)>,
    by_key: BTreeMap<Key, (QueueId, u64)>,
    /// The contested keys of recent rounds, the latest first.
    contested: VecDeque<ContestedKey>,
    count: u64,
}

impl<T> Default for TransactionQueues<T> {
    fn default() -> Self {
        Self {
            queues: BTreeMap::new(),
            by_set: BTreeMap::new(),
            by_key: BTreeMap::new(),
            contested: VecDeque::new(),
            count: 0,
        }
    }
}

impl<T> TransactionQueues<T> {
    /// Adds a transaction. Returns its queue if that is new, and so needs a coordinator.
    pub fn push(&mut self, keys: KeySet, item: T) -> Option<QueueId> {
        let same = self.by_set.get(&keys).filter(|_| !keys.is_empty());
        let known = same.or_else(|| keys.iter().find_map(|key| self.by_key.get(key)));
        let known = known.map(|it| it.0);
        let id = known.unwrap_or_else(|| self.open());
        self.count += 1;
        let number = self.count;
        self.append(id, QueuedTransaction { number, keys, item });
        known.is_none().then_some(id)
    }

    /// The first of these keys that a queued transaction has too.
    pub fn queued_key<'a>(&self, keys: &'a BTreeSet<Key>) -> Option<&'a Key> {
        keys.iter().find(|key| self.by_key.contains_key(key))
    }

    fn open(&mut self) -> QueueId {
        self.count += 1;
        let (waiting, width) = (VecDeque::new(), OFFERED_KEYS);
        self.queues
            .insert(QueueId(self.count), TransactionQueue { waiting, width });
        QueueId(self.count)
    }

    fn append(&mut self, id: QueueId, queued: QueuedTransaction<T>) {
        let latest = (id, queued.number);
        self.by_set.insert(queued.keys.clone(), latest);
        for key in &*queued.keys {
            let known = self.by_key.entry(key.clone()).or_insert(latest);
            if known.0 == id {
                *known = latest;
            }
        }
        if let Some(queue) = self.queues.get_mut(&id) {
            queue.waiting.push_back(queued);
        }
    }

    fn forget(&mut self, queued: &QueuedTransaction<T>) {
        let is_own = |known: Option<&(_, u64)>| known.is_some_and(|it| it.1 == queued.number);
        if is_own(self.by_set.get(&queued.keys)) {
            self.by_set.remove(&queued.keys);
        }
        for key in &*queued.keys {
            if is_own(self.by_key.get(key)) {
                self.by_key.remove(key);
            }
        }
    }

    /// The transactions of a queue, starting at the position `place`.
    pub(super) fn from(
        &self,
        id: QueueId,
        place: usize,
    ) -> impl Iterator<Item = &QueuedTransaction<T>> {
        let queue = self.queues.get(&id).into_iter();
        queue.flat_map(move |it| it.waiting.iter().skip(place))
    }

    /// Removes a queue if it is empty, and returns whether it was empty.
    pub(super) fn close(&mut self, id: QueueId) -> bool {
        let is_empty = self.from(id, 0).next().is_none();
        if is_empty {
            self.queues.remove(&id);
        }
        is_empty
    }

    /// How many transactions after the first may get their keys locked.
    pub(super) fn width(&self, id: QueueId) -> usize {
        self.queues.get(&id).map_or(0, |it| it.width)
    }

    /// The keys of the transactions that may follow the first one.
    pub(super) fn offer(&self, id: QueueId) -> BTreeSet<Key> {
        let mut keys = BTreeSet::new();
        for queued in self.from(id, 1).take(self.width(id)) {
            if keys.len() + queued.keys.len() <= OFFERED_KEYS {
                keys.extend(queued.keys.iter().cloned());
            }
        }
        keys
    }

    /// The key that the first two transactions share, if there is exactly one.
    pub(super) fn only_shared(&self, id: QueueId) -> Option<&Key> {
        let mut waiting = self.from(id, 0);
        let mut shared = waiting.next()?.keys.intersection(&waiting.next()?.keys);
        shared.next().filter(|_| shared.next().is_none())
    }

    /// Removes and returns the transactions at the positions `places`, which must be in ascending order. `width` is the
    /// number of followers whose keys the next round may lock.
    pub(super) fn remove(&mut self, id: QueueId, places: &[usize], width: usize) -> Vec<T> {
        let Some(queue) = self.queues.get_mut(&id) else {
            return Vec::new();
        };
        queue.width = width;
        let places = (0..).zip(places).map(|(gone, place)| place - gone);
        let removed: Vec<_> = places
            .filter_map(|place| queue.waiting.remove(place))
            .collect();
        for queued in &removed {
            self.forget(queued);
        }
        removed.into_iter().map(|it| it.item).collect()
    }

    /// Moves the transactions that are not `blocked` by the first one to a new queue, if there are any.
    pub(super) fn split(&mut self, id: QueueId, blocked: impl Fn(&Key) -> bool) -> Option<QueueId> {
        let waiting = &mut self.queues.get_mut(&id)?.waiting;
        let first = waiting.front()?.keys.clone();
        let is_free = |it: &QueuedTransaction<T>| it.keys != first && !it.keys.iter().any(&blocked);
        let (free, stay): (VecDeque<_>, _) = waiting.drain(..).partition(is_free);
        *waiting = stay;
        let new = (!free.is_empty()).then(|| self.open())?;
        for key in free.iter().flat_map(|it| &*it.keys) {
            self.by_key.remove(key);
        }
        for queued in free {
            self.append(new, queued);
        }
        Some(new)
    }

    /// The one of these keys that was last contested.
    pub(super) fn contested_among(&self, keys: &KeySet) -> Option<&ContestedKey> {
        self.contested.iter().find(|it| keys.contains(&it.key))
    }

    pub(super) fn note_contested(&mut self, mut latest: ContestedKey) {
        latest.key = latest.key.detached();
        self.contested.retain(|it| it.key != latest.key);
        self.contested.truncate(CONTESTED_KEYS - 1);
        self.contested.push_front(latest);
    }
}
