//! Limits the connections of one listener. At the limit, a new connection evicts the one that has
//! been idle longest. A connection with a request is never evicted for that.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use tokio::sync::watch;
use tokio::time::Instant;

use super::activity::{Activity, SMALL_BUFFERS};
use crate::limits::Traffic;

/// Microseconds until a busy connection is considered for eviction again.
const RECHECK: u64 = 100_000;

/// The least that a stalled connection counts. Its buffers and its queue of requests are full.
const STALLED_BYTES: usize = 256 * 1024;

/// The connections of one listener, across all worker threads.
#[derive(Debug)]
pub struct Connections {
    limit: usize,
    start: Instant,
    open: Mutex<Open>,
    traffic: Arc<Traffic>,
    is_for_clients: bool,
    /// Whether connections were just closed for their memory.
    is_freeing: AtomicBool,
    is_closing: watch::Sender<bool>,
}

/// Ordered by the last known idle time. That may be stale, so it is checked again before an
/// eviction.
type Open = BTreeMap<(u64, usize), Arc<Activity>>;

/// Counts an open connection against the limit until it is dropped.
#[derive(Debug)]
pub struct ConnectionPermit {
    all: Arc<Connections>,
    pub(super) activity: Arc<Activity>,
}

impl Connections {
    /// Allows `limit` connections.
    pub fn at_most(limit: usize) -> Arc<Self> {
        Self::of_clients(limit, Arc::default())
    }

    /// Allows `limit` connections, whose bytes in flight count as this traffic.
    pub fn sharing(limit: usize, traffic: Arc<Traffic>) -> Arc<Self> {
        Self::new(limit, traffic, false)
    }

    /// The same for clients. Their pipelines are read slowly, and their stalled connections may be
    /// closed for memory. That would harm backups and the streams of other nodes.
    pub fn of_clients(limit: usize, traffic: Arc<Traffic>) -> Arc<Self> {
        Self::new(limit, traffic, true)
    }

    fn new(limit: usize, traffic: Arc<Traffic>, is_for_clients: bool) -> Arc<Self> {
        Arc::new(Self {
            limit,
            traffic,
            is_for_clients,
            is_freeing: AtomicBool::new(false),
            is_closing: watch::Sender::default(),
            start: Instant::now(),
            open: Mutex::default(),
        })
    }

    /// The bytes in flight on the node.
    pub fn traffic(&self) -> &Arc<Traffic> {
        &self.traffic
    }

    /// The number of open connections, and the limit.
    pub fn count(&self) -> (usize, usize) {
        (self.lock().len(), self.limit)
    }

    /// Tells every connection to answer what it has read, and then to close.
    pub fn close_all(&self) {
        self.is_closing.send_replace(true);
    }

    /// Returns after [`Self::close_all`], or when the whole `server` stops.
    pub async fn closing(&self, server: impl Future<Output = ()>) {
        let mut is_closing = self.is_closing.subscribe();
        tokio::select! {
            _ = is_closing.wait_for(|it| *it) => {}
            () = server => {}
        }
    }

    /// Admits a new connection. `None` if the limit is reached and all connections are busy.
    pub fn admit(self: &Arc<Self>) -> Option<ConnectionPermit> {
        let unsent = self.traffic.answers.of_connection(&self.traffic.events);
        let activity = Arc::new(Activity::idle(self.start, unsent));
        let now = activity.state();
        let mut open = self.lock();
        if open.len() >= self.limit && !evict_idlest(&mut open, now) {
            return None;
        }
        list(&mut open, activity.clone(), now);
        drop(open);
        Some(ConnectionPermit {
            all: self.clone(),
            activity,
        })
    }

    /// Closes connections with large buffers until the rest holds at most `kept` bytes: those
    /// that have been idle longest, and then the largest watchers and unfinished uploads. Running
    /// requests are neither closed nor counted.
    pub fn free_buffers(&self, kept: u64) {
        let mut large: Vec<_> = (self.lock().values())
            .map(|one| (one.state(), one.buffers(), one))
            .filter(|(state, bytes, one)| *bytes > SMALL_BUFFERS && one.is_waiting(*state))
            .map(|(state, bytes, one)| (state, bytes as u64, one.clone()))
            .collect();
        large.sort_by_key(|(state, bytes, _)| (*state, Reverse(*bytes)));
        let mut total: u64 = large.iter().map(|(_, bytes, _)| bytes).sum();
        self.is_freeing.store(total > kept, Relaxed);
        for (state, bytes, one) in large {
            if total > kept && one.end(state) {
                total -= bytes;
            }
        }
    }

    /// Ends the pause that [`Self::free_buffers`] may have begun.
    pub fn resume_reading(&self) {
        self.is_freeing.store(false, Relaxed);
    }

    /// Whether a connection that has read this much of a request must let others go first. A closed
    /// connection frees its memory at its next turn, and thousands of others could grow before that.
    pub fn must_yield(&self, received: usize) -> bool {
        received >= SMALL_BUFFERS && self.is_freeing.load(Relaxed)
    }

    fn lock(&self) -> MutexGuard<'_, Open> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn list(open: &mut Open, activity: Arc<Activity>, since: u64) {
    activity.listed.store(since, Relaxed);
    open.insert((since, activity.id()), activity);
}

/// Evicts the connection that has been idle longest, if any is idle.
fn evict_idlest(open: &mut Open, now: u64) -> bool {
    while let Some(first) = open.first_entry().filter(|first| first.key().0 <= now) {
        let listed = first.key().0;
        let activity = first.remove();
        let state = activity.state();
        if state <= listed && activity.end(state) {
            return true;
        }
        let since = if state > now { now + RECHECK } else { state };
        list(open, activity, since);
    }
    false
}

impl ConnectionPermit {
    /// Where the protocol notes that a request begins and is answered.
    pub fn activity(&self) -> Arc<Activity> {
        self.activity.clone()
    }

    pub(super) fn traffic(&self) -> &Arc<Traffic> {
        &self.all.traffic
    }

    pub(super) fn is_of_client(&self) -> bool {
        self.all.is_for_clients
    }

    pub(super) fn must_yield(&self, received: usize) -> bool {
        self.all.must_yield(received)
    }

    /// Notes that the other side does not take these bytes now.
    pub(super) fn stalled(&self, bytes: usize) {
        if self.is_of_client() {
            self.activity.unsent().grow_to(bytes.max(STALLED_BYTES));
        }
    }

    /// Waits until the connection is evicted.
    pub(super) async fn evicted(&self) {
        let evicted = |cx: &mut Context<'_>| {
            if self.activity.is_evicted(cx) {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        };
        poll_fn(evicted).await;
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut open = self.all.lock();
        let listed = self.activity.listed.load(Relaxed);
        open.remove(&(listed, self.activity.id()));
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::task::noop_waker;
    use tokio::time::advance;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn is_evicted(permit: &ConnectionPermit) -> bool {
        permit
            .activity
            .is_evicted(&Context::from_waker(&noop_waker()))
    }

    /// Opens `limit` connections, a second apart.
    async fn full(limit: usize) -> (Arc<Connections>, Vec<ConnectionPermit>) {
        let connections = Connections::at_most(limit);
        let mut permits = Vec::new();
        for _ in 0..limit {
            permits.push(connections.admit().unwrap());
            advance(SECOND).await;
        }
        assert!(!permits.iter().any(is_evicted));
        (connections, permits)
    }

    fn exchange(permit: &ConnectionPermit) {
        assert!(!permit.activity.serving());
        permit.activity.answering();
        permit.activity.answered();
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_connection_takes_the_place_of_the_one_that_was_idle_longest() {
        let (connections, mut permits) = full(4).await;
        exchange(&permits[0]);
        advance(SECOND).await;
        exchange(&permits[2]);
        for ended in [1, 3, 0, 2] {
            advance(SECOND).await;
            permits.push(connections.admit().unwrap());
            assert!(is_evicted(&permits[ended]), "{ended}");
            assert_eq!(connections.count(), (4, 4));
        }
        assert!(!permits[4..].iter().any(is_evicted));
    }

    #[tokio::test(start_paused = true)]
    async fn a_busy_connection_keeps_its_place() {
        let (connections, permits) = full(3).await;
        permits[0].activity.serving();
        permits[1].activity.serving();
        permits[1].activity.answering();
        let new = connections.admit().unwrap();
        assert!(is_evicted(&permits[2]));
        new.activity.serving();
        assert!(connections.admit().is_none(), "all are busy");
        assert!(!permits[..2].iter().any(is_evicted));
        permits[1].activity.answered();
        advance(SECOND).await;
        assert!(connections.admit().is_some());
        assert!(is_evicted(&permits[1]));
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_that_meets_the_end_of_its_connection_is_the_last_one() {
        let (connections, permits) = full(1).await;
        let _new = connections.admit().unwrap();
        assert!(permits[0].activity.serving());
        assert!(!is_evicted(&permits[0]));
    }

    #[tokio::test(start_paused = true)]
    async fn memory_is_taken_from_idle_connections_first_and_never_from_running_requests() {
        const LARGE: usize = 10 * SMALL_BUFFERS;
        let (connections, permits) = full(6).await;
        let [small, running, uploading, watching, ..] = &permits[..] else {
            panic!("six connections");
        };
        for one in &permits {
            one.activity.set_input(LARGE);
        }
        small.activity.set_input(SMALL_BUFFERS);
        watching.activity.set_input(2 * LARGE);
        for busy in [running, uploading, watching] {
            busy.activity.serving();
        }
        uploading.activity.await_body(1);
        watching.activity.waiting(SECOND);
        let closed_for = |kept: usize| {
            connections.free_buffers((kept * LARGE) as u64);
            let closed = (0..6).filter(|at| is_evicted(&permits[*at]));
            closed.collect::<Vec<_>>()
        };
        assert!(closed_for(5).is_empty() && !connections.must_yield(LARGE));
        assert_eq!(closed_for(4), [4]);
        assert!(connections.must_yield(LARGE) && !connections.must_yield(1000));
        assert_eq!(closed_for(2), [3, 4, 5]);
        assert_eq!(closed_for(0), [2, 3, 4, 5]);
        assert!(closed_for(0).len() == 4 && !connections.must_yield(LARGE));
    }

    #[tokio::test(start_paused = true)]
    async fn a_closed_connection_leaves_its_place() {
        let (connections, mut permits) = full(3).await;
        exchange(&permits[1]);
        drop(permits.remove(1));
        assert_eq!(connections.count(), (2, 3));
        let _new = connections.admit().unwrap();
        assert!(!permits.iter().any(is_evicted));
        let _newer = connections.admit().unwrap();
        assert!(is_evicted(&permits[0]));
        drop(permits);
        assert_eq!(connections.count(), (2, 3));
    }
}
