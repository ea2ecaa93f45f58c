//! What one connection is doing and what it holds, so that other threads can choose which one to close.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::task::Context;
use std::time::Duration;

use futures_util::task::AtomicWaker;
use tokio::time::Instant;

use crate::limits::UnsentBytes;

/// A connection's state is one of these, or the time in microseconds at which it became idle.
const SERVING: u64 = u64::MAX;
const ANSWERING: u64 = u64::MAX - 1;
const EVICTED: u64 = u64::MAX - 2;

/// The buffers of a new connection hold this much. A connection that needs no more is not closed
/// for their memory.
pub(super) const SMALL_BUFFERS: usize = 8 * 1024;

/// The HTTP server's read buffer grows no further, and it replaces a larger write buffer when that
/// is empty.
const KEPT_BUFFER: usize = 128 * 1024;

/// The state of one connection, shared between threads.
#[derive(Debug)]
pub struct Activity {
    start: Instant,
    state: AtomicU64,
    /// The time under which its listener lists it. It is written under that list's lock.
    pub(super) listed: AtomicU64,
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

impl Activity {
    /// A new connection of a listener that began at `start`.
    pub(super) fn idle(start: Instant, unsent: UnsentBytes) -> Self {
        let activity = Self {
            start,
            state: AtomicU64::new(ANSWERING),
            listed: AtomicU64::default(),
            wait: AtomicU64::default(),
            task: AtomicWaker::new(),
            is_paused: AtomicBool::new(false),
            body: AtomicUsize::new(0),
            is_uploading: AtomicBool::new(false),
            read_buffer: AtomicUsize::new(0),
            write_buffer: AtomicUsize::new(0),
            unsent,
        };
        activity.answered();
        activity
    }

    /// The time at which it became idle. A busy or evicted connection has a later one than any other.
    pub(super) fn state(&self) -> u64 {
        self.state.load(Relaxed)
    }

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
    pub(super) fn end(&self, state: u64) -> bool {
        let ended = self
            .state
            .compare_exchange(state, EVICTED, Relaxed, Relaxed);
        if ended.is_ok() {
            self.task.wake();
        }
        ended.is_ok()
    }

    /// Whether it is open, and waits for its client or for changes.
    pub(super) fn is_waiting(&self, state: u64) -> bool {
        let is_unhurried = self.is_uploading.load(Relaxed) || !self.wait().is_zero();
        state < EVICTED || state > EVICTED && is_unhurried
    }

    pub(super) fn id(self: &Arc<Self>) -> usize {
        Arc::as_ptr(self).addr()
    }
}
