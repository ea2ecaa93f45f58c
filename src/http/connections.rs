//! Limits the connections of one listener. At the limit, a new connection evicts the one that has
//! been idle longest. A connection with a request is never evicted.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use futures_util::task::AtomicWaker;
use tokio::time::Instant;

/// A connection's state is one of these, or the time in microseconds at which it became idle.
const SERVING: u64 = u64::MAX;
const ANSWERING: u64 = u64::MAX - 1;
const ENDED: u64 = u64::MAX - 2;

/// Microseconds until a busy connection is considered for eviction again.
const LOOK_AGAIN: u64 = 100_000;

/// Marks the requests of a connection that is encrypted, and proved as its entrance asks.
#[derive(Debug, Clone, Copy)]
pub(super) struct OverTls;

/// All connections of a listener, on whatever thread they are served.
#[derive(Debug)]
pub struct Connections {
    limit: usize,
    start: Instant,
    open: Mutex<Open>,
}

/// Ordered by the last known idle time. That may be stale, so it is checked again before an
/// eviction.
type Open = BTreeMap<(u64, usize), Arc<Activity>>;

/// What one connection does, for all threads to see.
#[derive(Debug)]
pub(super) struct Activity {
    start: Instant,
    state: AtomicU64,
    /// The first half of its place in [`Open`]; written under that lock.
    listed: AtomicU64,
    task: AtomicWaker,
}

/// The place of an open connection; free again when dropped.
#[derive(Debug)]
pub struct ConnectionPermit {
    all: Arc<Connections>,
    pub(super) activity: Arc<Activity>,
}

impl Connections {
    /// Allows `limit` connections.
    #[must_use]
    pub fn at_most(limit: usize) -> Arc<Self> {
        Arc::new(Self {
            limit,
            start: Instant::now(),
            open: Mutex::default(),
        })
    }

    /// How many there are, and how many there may be.
    #[must_use]
    pub fn count(&self) -> (usize, usize) {
        (self.lock().len(), self.limit)
    }

    /// A place for a new connection. `None` if there is none, and all others are busy.
    #[must_use]
    pub fn admit(self: &Arc<Self>) -> Option<ConnectionPermit> {
        let activity = Arc::new(Activity {
            start: self.start,
            state: AtomicU64::new(ANSWERING),
            listed: AtomicU64::default(),
            task: AtomicWaker::new(),
        });
        activity.answered();
        let now = activity.state.load(Relaxed);
        let mut open = self.lock();
        if open.len() >= self.limit && !end_idlest(&mut open, now) {
            return None;
        }
        list(&mut open, activity.clone(), now);
        drop(open);
        Some(ConnectionPermit {
            all: self.clone(),
            activity,
        })
    }

    fn lock(&self) -> MutexGuard<'_, Open> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn list(open: &mut Open, activity: Arc<Activity>, since: u64) {
    activity.listed.store(since, Relaxed);
    open.insert((since, activity.id()), activity);
}

/// Ends the connection that has been idle longest, if any is idle.
fn end_idlest(open: &mut Open, now: u64) -> bool {
    while let Some(first) = open.first_entry().filter(|first| first.key().0 <= now) {
        let listed = first.key().0;
        let activity = first.remove();
        let state = activity.state.load(Relaxed);
        if state <= listed && activity.end(state) {
            return true;
        }
        let since = if state > now { now + LOOK_AGAIN } else { state };
        list(open, activity, since);
    }
    false
}

impl ConnectionPermit {
    /// Waits until the place is taken for a newer connection.
    pub(super) async fn taken(&self) {
        let taken = |cx: &mut Context<'_>| {
            if self.activity.is_ended(cx) {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        };
        poll_fn(taken).await;
    }
}

impl Activity {
    /// A request begins. Whether it is the last one, because the connection's place is taken.
    pub(super) fn serving(&self) -> bool {
        self.state.swap(SERVING, Relaxed) == ENDED
    }

    /// The request's answer is there, and about to be written.
    pub(super) fn answering(&self) {
        self.state.store(ANSWERING, Relaxed);
    }

    /// All that there was to write is written.
    pub(super) fn answered(&self) {
        if self.state.load(Relaxed) == ANSWERING {
            let now = u64::try_from(self.start.elapsed().as_micros()).unwrap_or(u64::MAX);
            self.state.store(now.min(ENDED - 1), Relaxed);
        }
    }

    /// Whether its place is taken; if not, the task is woken when it is.
    pub(super) fn is_ended(&self, cx: &Context<'_>) -> bool {
        self.task.register(cx.waker());
        self.state.load(Relaxed) == ENDED
    }

    /// Whether it was still idle, and so is ended.
    fn end(&self, idle_since: u64) -> bool {
        let ended = self
            .state
            .compare_exchange(idle_since, ENDED, Relaxed, Relaxed);
        if ended.is_ok() {
            self.task.wake();
        }
        ended.is_ok()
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

    fn is_ended(place: &ConnectionPermit) -> bool {
        place.activity.is_ended(&Context::from_waker(&noop_waker()))
    }

    /// So many connections, opened a second apart.
    async fn full(limit: usize) -> (Arc<Connections>, Vec<ConnectionPermit>) {
        let connections = Connections::at_most(limit);
        let mut places = Vec::new();
        for _ in 0..limit {
            places.push(connections.admit().unwrap());
            advance(SECOND).await;
        }
        assert!(!places.iter().any(is_ended));
        (connections, places)
    }

    fn exchange(place: &ConnectionPermit) {
        assert!(!place.activity.serving());
        place.activity.answering();
        place.activity.answered();
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_connection_takes_the_place_of_the_one_that_was_idle_longest() {
        let (connections, mut places) = full(4).await;
        exchange(&places[0]);
        advance(SECOND).await;
        exchange(&places[2]);
        for ended in [1, 3, 0, 2] {
            advance(SECOND).await;
            places.push(connections.admit().unwrap());
            assert!(is_ended(&places[ended]), "{ended}");
            assert_eq!(connections.count(), (4, 4));
        }
        assert!(!places[4..].iter().any(is_ended));
    }

    #[tokio::test(start_paused = true)]
    async fn a_busy_connection_keeps_its_place() {
        let (connections, places) = full(3).await;
        places[0].activity.serving();
        places[1].activity.serving();
        places[1].activity.answering();
        let new = connections.admit().unwrap();
        assert!(is_ended(&places[2]));
        new.activity.serving();
        assert!(connections.admit().is_none(), "all are busy");
        assert!(!places[..2].iter().any(is_ended));
        places[1].activity.answered();
        advance(SECOND).await;
        assert!(connections.admit().is_some());
        assert!(is_ended(&places[1]));
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_that_meets_the_end_of_its_connection_is_the_last_one() {
        let (connections, places) = full(1).await;
        let _new = connections.admit().unwrap();
        assert!(places[0].activity.serving());
        assert!(!is_ended(&places[0]));
    }

    #[tokio::test(start_paused = true)]
    async fn a_closed_connection_leaves_its_place() {
        let (connections, mut places) = full(3).await;
        exchange(&places[1]);
        drop(places.remove(1));
        assert_eq!(connections.count(), (2, 3));
        let _new = connections.admit().unwrap();
        assert!(!places.iter().any(is_ended));
        let _newer = connections.admit().unwrap();
        assert!(is_ended(&places[0]));
        drop(places);
        assert_eq!(connections.count(), (2, 3));
    }
}
