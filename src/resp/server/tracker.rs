//! Follows the changes of all Redis keys while some client of this node caches them.

mod shard;
mod state;

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::{Notify, watch};
use tokio::task::yield_now;
use tokio::time::{sleep, timeout};

use self::state::{CheckCause, TrackerState};
use super::RespServer;
use crate::actors::requests::request::{Options, Read};
use crate::actors::watch::hub::{WatchHub, WatchRegistration};
use crate::actors::watch::reader::WatchReader;
use crate::commands::arguments::NO_ENTRIES;
use crate::dynamo::command::{KeyCommand, Returned};
use crate::dynamo::key::Key;
use crate::dynamo::watch::{SeenState, TrackedKeys, is_provisional};
use crate::executor::{read, wanted};
use crate::limits::Traffic;
use crate::resp::client::{RespClient, Tracking, TrackingOptions};
use crate::security::tokens::Caller;

/// The most keys that are read at once. The clients of further changed keys are told without a comparison.
const CHECKS_AT_ONCE: usize = 256;
/// How long a command waits until the node follows the changes. If that begins later, its client must forget all keys.
const BEGIN_TIME: Duration = Duration::from_secs(2);
/// The table may take this fraction of the node's memory, and less under pressure.
const MEMORY_FRACTION: u64 = 16;
const PRESSURE_FRACTION: usize = 8;
/// The longest wait for an expiry, since the cluster's time may be corrected meanwhile.
const EXPIRY_WAIT: Duration = Duration::from_secs(1);
/// How long clients may cache what fallbacks have answered. No notice corrects it when the owners return.
const PROVISIONAL_MILLIS: u64 = 2000;

/// The reads whose results make a [`SeenState`].
pub(in crate::resp) const STATE_READS: [KeyCommand; 2] = [KeyCommand::Version, NO_ENTRIES];

pub(in crate::resp) fn version_in(result: &Returned) -> Option<i64> {
    if let Returned::Number(version) = result {
        Some(*version)
    } else {
        None
    }
}

pub(in crate::resp) fn state_in(results: &[Returned]) -> Option<SeenState> {
    let [version, Returned::Content(content)] = results else {
        return None;
    };
    Some(SeenState {
        version: version_in(version)?,
        expires: content.as_ref().and_then(|it| it.expires),
    })
}

/// One for each node.
#[derive(Debug)]
pub struct CacheTracker {
    hub: WatchHub,
    traffic: Arc<Traffic>,
    most_bytes: usize,
    /// A random number, which makes the numbers of clients unique in the cluster.
    salt: u64,
    state: Mutex<TrackerState>,
    /// Wakes the task that follows the changes.
    changed: Notify,
    is_following: watch::Sender<bool>,
    /// The worker thread that has this runs that task.
    turn: tokio::sync::Mutex<()>,
}

impl CacheTracker {
    /// A tracker for a node with so much memory. `salt` is random.
    pub fn new(hub: WatchHub, traffic: Arc<Traffic>, memory: u64, salt: u64) -> Self {
        let state = TrackerState {
            table: TrackedKeys::default(),
            charge: traffic.retained.charge(0),
            trackings: BTreeMap::new(),
            listeners: BTreeMap::new(),
            due: Vec::new(),
            is_wanted: false,
            last_number: 0,
            last_flush: 0,
            last_notice: 0,
        };
        Self {
            hub,
            traffic,
            most_bytes: usize::try_from(memory / MEMORY_FRACTION).unwrap_or(usize::MAX),
            salt,
            state: Mutex::new(state),
            changed: Notify::new(),
            is_following: watch::Sender::new(false),
            turn: tokio::sync::Mutex::new(()),
        }
    }

    fn lock(&self) -> MutexGuard<'_, TrackerState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the state, and keeps the table within its memory.
    fn change(&self, change: impl FnOnce(&mut TrackerState)) {
        let state = &mut *self.lock();
        let first_end = state.table.first_end().map(|it| it.0);
        change(state);
        let most = self.most_bytes
            / if self.traffic.is_under_pressure() {
                PRESSURE_FRACTION
            } else {
                1
            };
        while let Some((key, clients)) = state.table.evict(most) {
            state.tell(&key, &clients);
        }
        state.charge.resize(state.table.bytes());
        if !state.due.is_empty() || state.table.first_end().map(|it| it.0) != first_end {
            self.changed.notify_one();
        }
    }

    /// The numbers of tracking clients, of the keys that they have read, and of their prefixes.
    pub(in crate::resp) fn counts(&self) -> [usize; 3] {
        let state = self.lock();
        [
            state.trackings.len(),
            state.table.read_keys(),
            state.listeners.len(),
        ]
    }

    fn new_number(&self) -> u64 {
        let last = &mut self.lock().last_number;
        *last += 1;
        *last
    }

    fn replace(&self, old: Option<&Tracking>, new: Option<Arc<Tracking>>) {
        let state = &mut *self.lock();
        if let Some(old) = old {
            state.trackings.remove(&old.number);
            for prefix in old.options.prefixes.iter().flatten() {
                let numbers = state.listeners.entry(prefix.clone()).or_default();
                numbers.remove(&old.number);
                if numbers.is_empty() {
                    state.listeners.remove(prefix);
                }
            }
        }
        if let Some(new) = new {
            for prefix in new.options.prefixes.iter().flatten() {
                state
                    .listeners
                    .entry(prefix.clone())
                    .or_default()
                    .insert(new.number);
                state.is_wanted = true;
            }
            state.trackings.insert(new.number, new);
        }
        self.changed.notify_one();
    }

    /// The memory of the table. The names that wait for one connection may take as much.
    pub(in crate::resp) fn most_bytes(&self) -> usize {
        self.most_bytes
    }

    /// Invalidates all keys of one client.
    pub(in crate::resp) fn invalidate_all_of(&self, tracking: &Tracking) {
        let state = self.lock();
        for key in state.table.keys_of(tracking.number) {
            tracking.tell_cached(key);
        }
        tracking.tell(None);
    }

    /// Invalidates all keys of every client.
    pub(in crate::resp) fn invalidate_all(&self) {
        self.change(|state| state.invalidate_all(|_| true));
    }

    /// Returns when every later change reaches this client.
    pub(in crate::resp) async fn begin(&self, tracking: &Tracking) {
        if !tracking.has_begun.load(Relaxed) {
            let mut is_following = self.is_following.subscribe();
            let must_wait = !*is_following.borrow_and_update();
            self.lock().is_wanted = true;
            self.changed.notify_one();
            // If the client has turned its tracking off meanwhile, the following ends again at once.
            if must_wait {
                drop(timeout(BEGIN_TIME, is_following.changed()).await);
            }
            tracking.has_begun.store(true, Relaxed);
        }
    }

    pub(in crate::resp) fn notices_of(&self, key: &Key) -> u64 {
        self.lock().table.notices_of(key)
    }

    /// Whether a change of the key may be reported to this client.
    pub(in crate::resp) fn is_told_of(&self, key: &Key, tracking: &Tracking) -> bool {
        tracking.options.prefixes.is_some() || self.lock().table.has(key)
    }

    /// Notes that a client with `BCAST` is about to read a key. An invalidation during the read follows its reply.
    pub(in crate::resp) fn note_copy(&self, key: &Key, tracking: &Tracking) {
        self.change(|state| state.table.note_copy(key, tracking.number));
    }

    /// Notes a read with what is known of its result. `notices` is the key's count from before the read.
    pub(in crate::resp) fn note_read(
        &self,
        key: &Key,
        tracking: &Tracking,
        (version, seen): (Option<i64>, Option<SeenState>),
        notices: u64,
    ) {
        self.change(|state| {
            // A listener is told of every change anyway.
            if tracking.options.prefixes.is_none() {
                state.table.read(key, tracking.number, version);
                if state.table.notices_of(key) != notices {
                    state.due.push((key.detached(), CheckCause::Notice));
                }
            }
            match seen.map(|it| it.expires) {
                Some(Some(end)) => state.table.expect_end(key, end),
                Some(None) => {}
                // Fallbacks may have answered a script, so its version is compared too.
                None if version.is_some() && tracking.options.prefixes.is_none() => {
                    state.due.push((key.detached(), CheckCause::Notice));
                }
                None => state.due.push((key.detached(), CheckCause::Expiry)),
            }
        });
    }

    /// Invalidates a key right behind the reply to the client's own write, so that it never reads its older copy.
    pub(in crate::resp) fn note_own_write(&self, key: &Key, tracking: &Tracking) {
        if self.lock().table.forget(key, tracking.number) {
            tracking.tell_cached(&key.detached());
        }
    }

    pub(in crate::resp) fn begin_write(&self, key: &Key, tracking: &Tracking) {
        self.change(|state| state.table.begin_write(key, tracking.number));
    }

    pub(in crate::resp) fn end_write(
        &self,
        key: &Key,
        tracking: &Tracking,
        versions: Option<[i64; 2]>,
    ) {
        self.change(|state| {
            if state.table.end_write(
                key,
                (tracking.number, tracking.options.prefixes.is_some()),
                versions,
            ) {
                state.due.push((key.detached(), CheckCause::Notice));
            }
        });
    }

    /// Takes the notices and the expiries up to `now`. Returns the keys to read, of which there may be `room`, and
    /// whether more notices wait.
    fn take_due(
        &self,
        notices: &WatchRegistration,
        now: u64,
        room: usize,
    ) -> (Vec<(Key, CheckCause)>, bool) {
        let Ok(keys) = notices.take(CHECKS_AT_ONCE) else {
            notices.clear();
            self.invalidate_all();
            return (Vec::new(), true);
        };
        let (mut due, has_more) = (Vec::new(), keys.len() == CHECKS_AT_ONCE);
        self.change(|state| {
            due = std::mem::take(&mut state.due);
            for key in keys {
                if state.table.notice(&key) || !state.listeners_of(&key).is_empty() {
                    due.push((key.detached(), CheckCause::Notice));
                }
            }
            for (key, _) in due.drain(room.min(due.len())..) {
                state.observe(&key, None);
            }
            while let Some((_, key)) = state.table.first_end().filter(|it| it.0 <= now).cloned() {
                state.observe(&key, None);
            }
        });
        (due, has_more)
    }

    /// Ends the following if no client tracks.
    fn stops(&self) -> bool {
        let state = &mut *self.lock();
        if state.trackings.is_empty() {
            drop(state.table.clear());
            state.charge.resize(0);
            state.is_wanted = false;
            self.is_following.send_replace(false);
        }
        state.trackings.is_empty()
    }
}

impl RespServer {
    /// Sets the options of a client's tracking, or turns that off. Keys that it has read stay tracked under new options.
    pub(in crate::resp) fn track(
        &self,
        client: &Arc<RespClient>,
        caller: Option<&Arc<Caller>>,
        options: Option<TrackingOptions>,
    ) {
        let old = client.state().tracking.take();
        let new = options.map(|options| {
            let target = options.redirect.map_or(Some(client.clone()), |id| {
                self.clients.lock().get(&id).cloned()
            });
            let number = old
                .as_ref()
                .map_or_else(|| self.tracker.new_number(), |it| it.number);
            let new = Tracking::new(
                (number, options),
                (client, caller.cloned()),
                target.as_ref(),
                &self.channels,
                self.tracker.most_bytes,
            );
            new.has_begun.store(
                old.as_ref().is_some_and(|it| it.has_begun.load(Relaxed)),
                Relaxed,
            );
            new
        });
        self.tracker.replace(old.as_deref(), new.clone());
        client.is_tracking.store(new.is_some(), Relaxed);
        client.state().tracking = new;
    }

    /// Serves the tracking clients of all worker threads, for as long as the node runs.
    pub(in crate::resp) async fn serve_tracking(
        self: Arc<Self>,
        reader: WatchReader,
        options: Options,
    ) {
        let tracker = &self.tracker;
        let _turn = tracker.turn.lock().await;
        loop {
            while !tracker.lock().is_wanted {
                tracker.changed.notified().await;
            }
            if let Some(shard) = &reader.shard {
                tracker.follow_shard(shard.clone(), &self.view).await;
                continue;
            }
            let notices = tracker.hub.listen_for_caches(b"redis/").await;
            tracker.change(|state| state.invalidate_all(|it| it.has_begun.load(Relaxed)));
            tracker.is_following.send_replace(true);
            self.follow_changes((&reader, &options), &notices).await;
        }
    }

    async fn follow_changes(&self, reader: (&WatchReader, &Options), notices: &WatchRegistration) {
        let (tracker, mut checks) = (&self.tracker, FuturesUnordered::new());
        while !tracker.stops() {
            let now = self.time.estimate();
            let (due, has_more) = tracker.take_due(notices, now, CHECKS_AT_ONCE - checks.len());
            checks.extend(
                due.into_iter()
                    .map(|(key, cause)| self.check_tracked(reader, key, cause)),
            );
            let first_end = tracker
                .lock()
                .table
                .first_end()
                .map(|it| it.0.saturating_sub(now));
            let pause = async {
                match first_end {
                    _ if has_more => yield_now().await,
                    Some(left) => sleep(Duration::from_millis(left).min(EXPIRY_WAIT)).await,
                    None => pending().await,
                }
            };
            tokio::select! {
                biased;
                Some(()) = checks.next() => {}
                () = notices.changed() => {}
                () = tracker.changed.notified() => {}
                () = pause => {}
            }
        }
    }

    /// What a read has found, with an early end if the read [is provisional](is_provisional).
    pub(in crate::resp) fn cacheable(&self, seen: SeenState, is_provisional: bool) -> SeenState {
        let end = is_provisional.then(|| self.time.estimate() + PROVISIONAL_MILLIS);
        SeenState {
            expires: seen.expires.into_iter().chain(end).min(),
            ..seen
        }
    }

    /// Reads a key. If that fails, its clients are told.
    async fn check_tracked(
        &self,
        (reader, options): (&WatchReader, &Options),
        key: Key,
        cause: CheckCause,
    ) {
        let found = reader
            .read(Read {
                key: key.clone(),
                wanted: wanted(&STATE_READS),
                options: options.clone(),
            })
            .await;
        let now = found.ok().and_then(|it| {
            let seen = state_in(&read(&it.state, &STATE_READS))?;
            Some(self.cacheable(seen, is_provisional(it.acks, self.read_quorum)))
        });
        self.tracker
            .change(|state| match now.filter(|_| cause == CheckCause::Expiry) {
                Some(now) => now
                    .expires
                    .into_iter()
                    .for_each(|end| state.table.expect_end(&key, end)),
                None => state.observe(&key, now),
            });
    }
}

#[cfg(test)]
mod tests;
