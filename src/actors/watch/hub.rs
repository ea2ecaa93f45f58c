//! The watchers of a node. A notice adds a key to their backlogs, and never waits for one of them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Notify, OwnedSemaphorePermit, watch};
use tokio::time::timeout;

use crate::dynamo::key::Key;
use crate::dynamo::ring::KeyTable;
use crate::dynamo::watch::{BACKLOG_KEYS, Backlog, Interest, ResetReason, prefixes_of};
use crate::limits::Traffic;
use crate::metrics::counter::Counters;
use crate::shard::ShardNotice;

/// The most keys in a backlog while the node's memory is under pressure.
const PRESSURE_BACKLOG_KEYS: usize = 64;
/// How long a new stream waits for the first replies of the members.
const CONTACT_TIME: Duration = Duration::from_secs(1);

/// The watchers of all worker threads. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct WatchHub(Arc<HubState>);

#[derive(Debug)]
struct HubState {
    /// By key or prefix, then by the address of the inbox.
    watchers: Mutex<BTreeMap<Bytes, BTreeMap<usize, Arc<Inbox>>>>,
    /// Changes only under the lock of `watchers`.
    interest: watch::Sender<Interest>,
    coverage: watch::Sender<Coverage>,
    /// Whether each further change on the shard is followed by a notice or a reset.
    follows_shard: watch::Sender<bool>,
    resets: Counters,
    registered: AtomicU64,
}

/// Whether the members report their commits to this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Coverage {
    /// A first call to a member is under way.
    Pending,
    /// Every member that can be reached does.
    Established,
    /// This node is shutting down.
    Closed,
}

/// The keys that a watcher wants.
#[derive(Debug)]
pub(super) enum Topic {
    /// The key under which it is registered.
    Key,
    /// Those with one of these prefixes.
    Within(Vec<Bytes>),
}

#[derive(Debug)]
struct Inbox {
    name: Bytes,
    topic: Topic,
    backlog: Mutex<Backlog>,
    changed: Notify,
}

/// Receives the notices for one watcher until it is dropped.
#[derive(Debug)]
pub struct WatchRegistration {
    hub: WatchHub,
    inbox: Arc<Inbox>,
    _place: Option<OwnedSemaphorePermit>,
}

impl Default for HubState {
    fn default() -> Self {
        Self {
            watchers: Mutex::default(),
            interest: watch::Sender::default(),
            coverage: watch::Sender::new(Coverage::Pending),
            follows_shard: watch::Sender::new(false),
            resets: Counters::new(ResetReason::ALL.len()),
            registered: AtomicU64::new(0),
        }
    }
}

impl WatchHub {
    /// The numbers of requests that wait for a key, and of streams.
    pub fn watchers(&self) -> (usize, usize) {
        let watchers = locked(&self.0.watchers);
        let inboxes = || watchers.values().flat_map(BTreeMap::values);
        let waiting = inboxes().filter(|i| matches!(i.topic, Topic::Key)).count();
        let streams = inboxes().filter(|i| matches!(i.topic, Topic::Within(_)));
        (waiting, streams.count())
    }

    /// How many resets were sent for this reason.
    pub fn resets(&self, reason: ResetReason) -> u64 {
        self.0.resets.at(reason as usize)
    }

    /// Ends all watches, so that none delays the shutdown.
    pub fn close(&self) {
        self.cover(Coverage::Closed);
    }

    /// The number of watchers and lines, without a lock.
    pub(super) fn registered(&self) -> u64 {
        self.0.registered.load(Relaxed)
    }

    pub(super) fn count_reset(&self, reason: ResetReason) {
        self.0.resets.count(reason as usize);
    }

    /// Waits for the first replies of the members. A later one causes a reset.
    pub(super) async fn await_contact(&self) {
        let mut coverage = self.coverage();
        drop(
            timeout(
                CONTACT_TIME,
                coverage.wait_for(|now| *now != Coverage::Pending),
            )
            .await,
        );
    }

    /// The same for the shard.
    pub(super) async fn await_shard(&self) {
        let mut follows = self.0.follows_shard.subscribe();
        drop(timeout(CONTACT_TIME, follows.wait_for(|it| *it)).await);
    }

    /// Passes on the next result of a [`ShardFollower`](super::shard_follower::ShardFollower).
    pub(super) fn take_from_shard(
        &self,
        notices: Option<Vec<ShardNotice>>,
        table: &KeyTable,
        traffic: &Traffic,
    ) {
        let Some(mut notices) = notices else {
            self.reset(|it| table.overlaps_shard(&it.name));
            self.0.follows_shard.send_replace(true);
            return;
        };
        // A flush does not name its keys.
        for flush in notices.extract_if(.., |it| it.is_flush) {
            self.reset(|it| it.name.starts_with(&flush.name) || flush.name.starts_with(&it.name));
        }
        self.notify(notices.into_iter().map(|it| it.name).collect(), traffic);
    }

    pub(super) fn leave_shard(&self) {
        self.0.follows_shard.send_replace(false);
    }

    /// Every later commit is followed by a notice or a reset.
    pub(super) fn register(
        &self,
        name: &[u8],
        topic: Topic,
        place: impl Into<Option<OwnedSemaphorePermit>>,
    ) -> WatchRegistration {
        let inbox = Arc::new(Inbox {
            name: Bytes::copy_from_slice(name),
            topic,
            backlog: Mutex::default(),
            changed: Notify::new(),
        });
        let mut watchers = locked(&self.0.watchers);
        let same_name = watchers.entry(inbox.name.clone()).or_default();
        same_name.insert(Arc::as_ptr(&inbox).addr(), inbox.clone());
        (self.0.interest).send_if_modified(|interest| interest.widen(&inbox.name));
        self.0.registered.fetch_add(1, Relaxed);
        WatchRegistration {
            hub: self.clone(),
            inbox,
            _place: place.into(),
        }
    }

    /// Passes on the keys that a member has committed.
    pub(super) fn notify(&self, keys: Vec<Bytes>, traffic: &Traffic) {
        for key in keys.into_iter().filter_map(|key| Key::new(key).ok()) {
            let most = if traffic.is_under_pressure() {
                PRESSURE_BACKLOG_KEYS
            } else {
                BACKLOG_KEYS
            };
            let watchers = locked(&self.0.watchers);
            let inboxes = prefixes_of(&watchers, key.as_bytes()).flat_map(BTreeMap::values);
            for inbox in inboxes.filter(|inbox| inbox.wants(key.as_bytes())) {
                inbox.update(|backlog| backlog.note(&key, most));
            }
        }
    }

    /// Makes every watcher read all its keys again.
    pub(super) fn reset_all(&self) {
        self.reset(|_| true);
    }

    fn reset(&self, is_meant: impl Fn(&Inbox) -> bool) {
        let watchers = locked(&self.0.watchers);
        for inbox in watchers
            .values()
            .flat_map(BTreeMap::values)
            .filter(|it| is_meant(it))
        {
            inbox.update(|backlog| backlog.require_reset(ResetReason::Missed));
        }
    }

    pub(super) fn interest(&self) -> watch::Receiver<Interest> {
        self.0.interest.subscribe()
    }

    /// Removes the prefixes of departed watchers from the interest.
    pub(super) fn narrow_interest(&self) {
        let (watchers, mut narrow) = (locked(&self.0.watchers), Interest::default());
        for name in watchers.keys() {
            narrow.widen(name);
        }
        (self.0.interest).send_if_modified(|old| std::mem::replace(old, narrow) != *old);
    }

    pub(super) fn coverage(&self) -> watch::Receiver<Coverage> {
        self.0.coverage.subscribe()
    }

    pub(super) fn cover(&self, now: Coverage) {
        (self.0.coverage).send_if_modified(|old| {
            *old != Coverage::Closed && std::mem::replace(old, now) != *old
        });
    }
}

impl Inbox {
    fn wants(&self, key: &[u8]) -> bool {
        match &self.topic {
            Topic::Key => self.name == key,
            Topic::Within(prefixes) => prefixes.iter().any(|prefix| key.starts_with(prefix)),
        }
    }

    fn update(&self, change: impl FnOnce(&mut Backlog)) {
        change(&mut locked(&self.backlog));
        self.changed.notify_one();
    }
}

impl WatchRegistration {
    /// Waits until the backlog may have changed.
    pub async fn changed(&self) {
        self.inbox.changed.notified().await;
    }

    /// See [`Backlog::take`].
    pub fn take(&self, most: usize) -> Result<BTreeSet<Key>, ResetReason> {
        locked(&self.inbox.backlog).take(most)
    }

    /// See [`Backlog::require_reset`].
    pub(super) fn require_reset(&self, reason: ResetReason) {
        locked(&self.inbox.backlog).require_reset(reason);
    }

    /// Empties the backlog, before all keys are read.
    pub fn clear(&self) {
        *locked(&self.inbox.backlog) = Backlog::default();
    }
}

impl Drop for WatchRegistration {
    fn drop(&mut self) {
        self.hub.0.registered.fetch_sub(1, Relaxed);
        let mut watchers = locked(&self.hub.0.watchers);
        let Some(same_name) = watchers.get_mut(&self.inbox.name) else {
            return;
        };
        same_name.remove(&Arc::as_ptr(&self.inbox).addr());
        if same_name.is_empty() {
            watchers.remove(&self.inbox.name);
        }
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use tokio::sync::Semaphore;

    use super::*;

    #[test]
    fn under_pressure_a_watcher_that_is_a_little_behind_starts_again() {
        let (hub, traffic) = (WatchHub::default(), Traffic::default());
        let place = Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap();
        let watcher = hub.register(b"", Topic::Within(vec![Bytes::new()]), place);
        let keys = (0..=PRESSURE_BACKLOG_KEYS).map(|n| Bytes::from(n.to_string()));
        let backlog_at = |resident| {
            traffic.saw_resident(resident);
            hub.notify(keys.clone().collect(), &traffic);
            watcher.take(BACKLOG_KEYS).map(|taken| taken.len())
        };
        assert_eq!(backlog_at(0), Ok(PRESSURE_BACKLOG_KEYS + 1));
        assert_eq!(backlog_at(traffic.room()), Err(ResetReason::Slow));
        assert_eq!(hub.registered(), 1);
        drop(watcher);
        assert_eq!(hub.registered(), 0);
    }
}
