//! Follows the changes of all Redis keys while some client of this node caches them.

mod shard;
mod state;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use self::state::TrackerState;
use super::RespServer;
use crate::actors::watch::reader::WatchReader;
use crate::dynamo::watch::TrackedKeys;
use crate::limits::Traffic;
use crate::resp::client::{RespClient, Tracking, TrackingOptions};
use crate::security::tokens::Caller;

/// How long a command waits until the node follows the changes. If that begins later, its client must forget all keys.
const BEGIN_TIME: Duration = Duration::from_secs(2);
/// The table may take this fraction of the node's memory, and less under pressure.
const MEMORY_FRACTION: u64 = 16;
const PRESSURE_FRACTION: usize = 8;

/// One for each node.
#[derive(Debug)]
pub struct CacheTracker {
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
    pub fn new(traffic: Arc<Traffic>, memory: u64, salt: u64) -> Self {
        let state = TrackerState {
            table: TrackedKeys::default(),
            charge: traffic.retained.charge(0),
            trackings: BTreeMap::new(),
            listeners: BTreeMap::new(),
            is_wanted: false,
            last_number: 0,
            last_flush: 0,
            last_notice: 0,
        };
        Self {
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
    pub(in crate::resp) async fn serve_tracking(self: Arc<Self>, reader: WatchReader) {
        let tracker = &self.tracker;
        let _turn = tracker.turn.lock().await;
        loop {
            while !tracker.lock().is_wanted {
                tracker.changed.notified().await;
            }
            if let Some(shard) = &reader.shard {
                tracker.follow_shard(shard.clone(), &self.view).await;
            }
        }
    }
}

#[cfg(test)]
mod tests;
