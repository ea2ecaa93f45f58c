//! Limits the connections of one listener. At the limit, a new connection evicts the one that has
//! been idle longest. A connection with a request is never evicted for that.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::task::AtomicWaker;
use tokio::time::Instant;

use crate::limits::{Traffic, UnsentBytes};

/// A connection's state is one of these, or the time in microseconds at which it became idle.
const SERVING: u64 = u64::MAX;
const ANSWERING: u64 = u64::MAX - 1;
const EVICTED: u64 = u64::MAX - 2;

/// Microseconds until a busy connection is considered for eviction again.
const RECHECK: u64 = 100_000;

/// The least that a stalled connection counts. Its buffers and its queue of requests are full.
const STALLED_BYTES: usize = 256 * 1024;

/// The buffers of a new connection hold this much. A connection that needs no more is not closed
/// for their memory.
const SMALL_BUFFERS: usize = 8 * 1024;

/// The HTTP server's read buffer grows no further, and it replaces a larger write buffer when that
/// is empty.
const KEPT_BUFFER: usize = 128 * 1024;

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
}

/// Ordered by the last known idle time. That may be stale, so it is checked again before an
/// eviction.
type Open = BTreeMap<(u64, usize), Arc<Activity>>;

/// The state of one connection, shared between threads.
#[derive(Debug)]
pub struct Activity {
    start: Instant,
    state: AtomicU64,
    /// The time in its key in [`Open`]. It is written under that lock.
    listed: AtomicU64,
    /// For how many seconds the current request may wait for changes.
    wait: AtomicU64,
    task: AtomicWaker,
    /// Whether its request waits for memory.
    is_paused: AtomicBool,
    /// How many more bytes the body of the current request may have.
    body: AtomicUsize,
    /// Whether that body is still incomplete. Its start may have been read with the head.
    is_uploading: AtomicBool,
    /// The estimated sizes of the buffers that only a close frees.
    read_buffer: AtomicUsize,
    write_buffer: AtomicUsize,
    unsent: UnsentBytes,
}

/// Counts an open connection against the limit until it is dropped.
#[derive(Debug)]
pub struct ConnectionPermit {
    all: Arc<Connections>,
    pub(super) activity: Arc<Activity>,
}

impl Connections {
    /// Allows `limit` connections.
    #[must_use]
    pub fn at_most(limit: usize) -> Arc<Self> {
        Self::of_clients(limit, Arc::default())
    }

    /// Allows `limit` connections, whose bytes in flight count as this traffic.
    #[must_use]
    pub fn sharing(limit: usize, traffic: Arc<Traffic>) -> Arc<Self> {
        Self::new(limit, traffic, false)
    }

    /// The same for clients. Their pipelines are read slowly, and their stalled connections may be
    /// closed for memory. That would harm backups and the streams of other nodes.
    #[must_use]
    pub fn of_clients(limit: usize, traffic: Arc<Traffic>) -> Arc<Self> {
        Self::new(limit, traffic, true)
    }

    fn new(limit: usize, traffic: Arc<Traffic>, is_for_clients: bool) -> Arc<Self> {
        Arc::new(Self {
            limit,
            traffic,
            is_for_clients,
            is_freeing: AtomicBool::new(false),
            start: Instant::now(),
            open: Mutex::default(),
        })
    }

    /// The bytes in flight on the node.
    #[must_use]
    pub fn traffic(&self) -> &Arc<Traffic> {
        &self.traffic
    }

    /// The number of open connections, and the limit.
    #[must_use]
    pub fn count(&self) -> (usize, usize) {
        (self.lock().len(), self.limit)
    }

    /// Admits a new connection. `None` if the limit is reached and all connections are busy.
    #[must_use]
    pub fn admit(self: &Arc<Self>) -> Option<ConnectionPermit> {
        let activity = Arc::new(Activity {
            start: self.start,
            state: AtomicU64::new(ANSWERING),
            listed: AtomicU64::default(),
            wait: AtomicU64::default(),
            task: AtomicWaker::new(),
            is_paused: AtomicBool::new(false),
            body: AtomicUsize::new(0),
            is_uploading: AtomicBool::new(false),
            read_buffer: AtomicUsize::new(0),
            write_buffer: AtomicUsize::new(0),
            unsent: self.traffic.answers.of_connection(&self.traffic.events),
        });
        activity.answered();
        let now = activity.state.load(Relaxed);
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
            .map(|one| (one.state.load(Relaxed), one.buffers(), one))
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
    #[must_use]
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
        let state = activity.state.load(Relaxed);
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
            self.activity.unsent.grow_to(bytes.max(STALLED_BYTES));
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

impl Activity {
    /// Marks the start of a request. Returns whether the connection was evicted, which makes this
    /// its last request.
    pub fn serving(&self) -> bool {
        self.state.swap(SERVING, Relaxed) == EVICTED
    }

    /// Marks that up to this many bytes of the request's body have yet to be read.
    pub fn await_body(&self, bytes: usize) {
        self.body.store(bytes, Relaxed);
        self.is_uploading.store(bytes > 0, Relaxed);
    }

    /// What is left of those bytes; `None` if no request is in progress.
    pub(super) fn awaited_body(&self) -> Option<usize> {
        (self.state.load(Relaxed) >= ANSWERING).then(|| self.body.load(Relaxed))
    }

    pub(super) fn body_arrived(&self, bytes: usize) {
        let left = self.body.load(Relaxed).saturating_sub(bytes);
        self.body.store(left, Relaxed);
    }

    /// Marks that the answer is about to be written.
    pub fn answering(&self) {
        self.await_body(0);
        self.state.store(ANSWERING, Relaxed);
    }

    /// Marks that the request waits for changes. Its timeouts are longer by this time, and it ends
    /// when the client closes its side of the connection.
    pub fn waiting(&self, time: Duration) {
        self.wait.store(time.as_secs(), Relaxed);
        self.unsent.set_watcher(!time.is_zero());
    }

    /// The time that was given to [`Self::waiting`]; zero for other requests.
    pub(super) fn wait(&self) -> Duration {
        Duration::from_secs(self.wait.load(Relaxed))
    }

    /// Ends the connection, even if it is busy.
    pub fn abort(&self) {
        self.state.store(EVICTED, Relaxed);
        self.task.wake();
    }

    /// Marks that the answer is completely written.
    pub fn answered(&self) {
        if self.state.load(Relaxed) == ANSWERING {
            self.waiting(Duration::ZERO);
            let now = u64::try_from(self.start.elapsed().as_micros()).unwrap_or(u64::MAX);
            self.state.store(now.min(EVICTED - 1), Relaxed);
        }
    }

    /// Stops or resumes the reading of the connection.
    pub fn pause_reading(&self, is_paused: bool) {
        self.is_paused.store(is_paused, Relaxed);
        if !is_paused {
            self.task.wake();
        }
    }

    pub(super) fn is_paused(&self) -> bool {
        self.is_paused.load(Relaxed)
    }

    /// The size of the buffers that only a close frees.
    pub fn buffers(&self) -> usize {
        self.read_buffer.load(Relaxed) + self.write_buffer.load(Relaxed)
    }

    /// Notes the size of the input that a Redis connection holds.
    pub fn set_input(&self, bytes: usize) {
        self.read_buffer.store(bytes, Relaxed);
    }

    /// Notes that the HTTP server has read this much without an answer.
    pub(super) fn has_read(&self, bytes: usize) {
        if bytes > SMALL_BUFFERS {
            let grown = KEPT_BUFFER.min(2 * bytes);
            self.read_buffer.fetch_max(grown, Relaxed);
        }
    }

    /// Notes that the HTTP server writes this much at once.
    pub fn writes(&self, bytes: usize) {
        if bytes > KEPT_BUFFER {
            self.write_buffer.store(0, Relaxed);
        } else if bytes > SMALL_BUFFERS {
            let grown = KEPT_BUFFER.min(2 * bytes);
            self.write_buffer.fetch_max(grown, Relaxed);
        }
    }

    /// The memory of its answers, until they are written.
    pub fn unsent(&self) -> &UnsentBytes {
        &self.unsent
    }

    /// Whether the connection is evicted. If not, an eviction wakes the task.
    pub fn is_evicted(&self, cx: &Context<'_>) -> bool {
        self.task.register(cx.waker());
        self.state.load(Relaxed) == EVICTED
    }

    /// Evicts the connection if it is still in this state, and returns whether it did.
    fn end(&self, state: u64) -> bool {
        let ended = self
            .state
            .compare_exchange(state, EVICTED, Relaxed, Relaxed);
        if ended.is_ok() {
            self.task.wake();
        }
        ended.is_ok()
    }

    /// Whether it is open, and waits for its client or for changes.
    fn is_waiting(&self, state: u64) -> bool {
        let is_unhurried = self.is_uploading.load(Relaxed) || !self.wait().is_zero();
        state < EVICTED || state > EVICTED && is_unhurried
    }

    fn id(self: &Arc<Self>) -> usize {
        Arc::as_ptr(self).addr()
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
