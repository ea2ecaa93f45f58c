//! The answers that clients have not taken yet, by connection.
//!
//! Reads wait while their pool is full. But the answer to an applied write cannot wait, and a client
//! that does not read would keep the pool full. So connections are closed when their answers pass a
//! ceiling, and when they have stalled while others wait or the node is under pressure.
//!
//! Watchers have a pool of their own. They can wait for as long as it takes, so stalled ones would
//! otherwise refill the pool of the requests again and again.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::atomic::{
    AtomicBool, AtomicUsize,
    Ordering::{Relaxed, SeqCst},
};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Context;
use std::time::Duration;

use futures_util::task::AtomicWaker;
use tokio::time::{Instant, timeout};

use super::pool::{BytePool, PoolCharge, UNCOUNTED_BYTES};

/// A client that takes nothing for this long loses its connection if others wait for memory.
const STALL_TIME: Duration = Duration::from_secs(5);
/// The interval of the search for such clients.
const SEARCH_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum UnsentKind {
    Answer,
    Event,
}

/// The unsent answers of a node's requests, or of its watchers. Cheap to clone.
#[derive(Debug, Clone)]
pub struct UnsentAnswers {
    /// Their bytes, and the room that is reserved for answers in preparation.
    pub pool: BytePool,
    kind: UnsentKind,
    ledger: Arc<Mutex<UnsentLedger>>,
}

#[derive(Debug)]
struct UnsentLedger {
    /// The limit on all holdings except the largest, so one answer of any size can always be sent.
    ceiling: usize,
    holdings: HashMap<usize, UnsentHolding>,
    total: usize,
    /// For each kind.
    next_search: HashMap<UnsentKind, Instant>,
}

#[derive(Debug)]
struct UnsentHolding {
    kind: UnsentKind,
    charge: PoolCharge,
    /// When the holding began, or the client last took a part of it.
    progress: Instant,
    signal: Arc<UnsentSignal>,
}

#[derive(Debug, Default)]
struct UnsentSignal {
    must_close: AtomicBool,
    task: AtomicWaker,
}

/// The unsent bytes of one connection, which only its own thread changes. Small amounts touch nothing that is shared.
#[derive(Debug)]
pub struct UnsentBytes {
    answers: UnsentAnswers,
    events: UnsentAnswers,
    is_watcher: AtomicBool,
    /// Zero if the amount is small.
    bytes: AtomicUsize,
    signal: Arc<UnsentSignal>,
}

impl UnsentAnswers {
    /// Reservations wait from `limit` on, and connections are closed from `ceiling` on.
    pub fn new(limit: usize, ceiling: usize) -> Self {
        let ledger = UnsentLedger {
            ceiling,
            holdings: HashMap::new(),
            total: 0,
            next_search: HashMap::new(),
        };
        Self {
            pool: BytePool::new(limit),
            kind: UnsentKind::Answer,
            ledger: Arc::new(Mutex::new(ledger)),
        }
    }

    /// The pool of the watchers, under the same ceiling.
    #[must_use]
    pub fn for_watchers(&self, limit: usize) -> Self {
        Self {
            pool: BytePool::new(limit),
            kind: UnsentKind::Event,
            ledger: self.ledger.clone(),
        }
    }

    /// The share of a new connection. It counts in `events` while the connection serves a watcher.
    pub fn of_connection(&self, events: &Self) -> UnsentBytes {
        UnsentBytes {
            answers: self.clone(),
            events: events.clone(),
            is_watcher: AtomicBool::new(false),
            bytes: AtomicUsize::new(0),
            signal: Arc::default(),
        }
    }

    /// Whether an answer of this size would add to more than clients have taken in time.
    pub fn must_hold_back(&self, bytes: usize) -> bool {
        bytes >= UNCOUNTED_BYTES && self.pool.is_full()
    }

    /// Waits for room for an answer, and closes stalled connections meanwhile.
    pub async fn reserve(&self, bytes: usize) -> PoolCharge {
        let mut reserving = pin!(self.pool.reserve(bytes));
        loop {
            self.close_stalled();
            if let Ok(room) = timeout(SEARCH_INTERVAL, &mut reserving).await {
                return room;
            }
        }
    }

    /// Closes stalled connections, the oldest first, until the pool has room.
    pub fn close_stalled(&self) {
        let (mut ledger, now) = (self.lock(), Instant::now());
        if (ledger.next_search.get(&self.kind)).is_some_and(|next| now < *next) {
            return;
        }
        while self.pool.is_full() {
            match ledger.oldest(|_, holding| holding.kind == self.kind) {
                Some((id, progress)) if progress + STALL_TIME <= now => ledger.close(id),
                Some(_) | None => {
                    ledger.next_search.insert(self.kind, now + SEARCH_INTERVAL);
                    return;
                }
            }
        }
    }

    /// Closes connections that have taken nothing for this long, the oldest first, until requests and
    /// watchers together hold at most `kept` bytes.
    pub fn free_stalled(&self, time: Duration, kept: u64) {
        let mut ledger = self.lock();
        while ledger.total as u64 > kept
            && let Some((id, progress)) = ledger.oldest(|_, _| true)
            && progress.elapsed() >= time
        {
            ledger.close(id);
        }
    }

    fn lock(&self) -> MutexGuard<'_, UnsentLedger> {
        self.ledger.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl UnsentLedger {
    /// Of the chosen holdings, the one that has made no progress for longest.
    fn oldest(
        &self,
        is_chosen: impl Fn(usize, &UnsentHolding) -> bool,
    ) -> Option<(usize, Instant)> {
        let chosen = self
            .holdings
            .iter()
            .filter(|(id, one)| is_chosen(**id, one));
        let times = chosen.map(|(id, holding)| (*id, holding.progress));
        times.min_by_key(|(_, progress)| *progress)
    }

    fn is_above_ceiling(&self) -> bool {
        let largest = || self.holdings.values().map(|one| one.charge.bytes()).max();
        self.total > self.ceiling && self.total - largest().unwrap_or(0) > self.ceiling
    }

    fn remove(&mut self, id: usize) -> Option<UnsentHolding> {
        let holding = self.holdings.remove(&id)?;
        self.total -= holding.charge.bytes();
        Some(holding)
    }

    fn close(&mut self, id: usize) {
        if let Some(UnsentHolding { signal, .. }) = self.remove(id) {
            signal.must_close.store(true, SeqCst);
            signal.task.wake();
        }
    }
}

impl UnsentBytes {
    /// Chooses the pool of the next answers.
    pub fn set_watcher(&self, is_watcher: bool) {
        self.is_watcher.store(is_watcher, Relaxed);
    }

    /// Replaces the amount. This may close other connections.
    pub fn set(&self, bytes: usize) {
        let bytes = bytes - bytes % UNCOUNTED_BYTES;
        if bytes == self.bytes.load(Relaxed) {
            return;
        }
        self.bytes.store(bytes, Relaxed);
        let (mut ledger, id) = (self.answers.lock(), self.id());
        if bytes == 0 {
            ledger.remove(id);
            return self.signal.must_close.store(false, SeqCst);
        }
        if self.signal.must_close.load(SeqCst) {
            return;
        }
        let all = if self.is_watcher.load(Relaxed) {
            &self.events
        } else {
            &self.answers
        };
        let holding = ledger.holdings.entry(id).or_insert_with(|| UnsentHolding {
            kind: all.kind,
            charge: all.pool.charge(0),
            progress: Instant::now(),
            signal: self.signal.clone(),
        });
        let before = holding.charge.bytes();
        holding.charge.resize(bytes);
        ledger.total = ledger.total - before + bytes;
        while bytes > before
            && ledger.is_above_ceiling()
            && let Some((oldest, _)) = ledger.oldest(|other, _| other != id)
        {
            ledger.close(oldest);
        }
    }

    /// Counts one more answer.
    pub fn add(&self, bytes: usize) {
        self.set(self.bytes.load(Relaxed) + bytes);
    }

    /// Raises the amount to at least this.
    pub fn grow_to(&self, bytes: usize) {
        self.set(self.bytes.load(Relaxed).max(bytes));
    }

    /// Notes that the client has taken some bytes.
    pub fn progress(&self) {
        if self.bytes.load(Relaxed) > 0
            && let Some(holding) = self.answers.lock().holdings.get_mut(&self.id())
        {
            holding.progress = Instant::now();
        }
    }

    /// Whether the connection must be closed, since its memory is needed. If not, the task is woken
    /// when that changes. Ask only when a write would block, so that a client that keeps up is spared.
    pub fn must_close(&self, cx: &Context<'_>) -> bool {
        self.signal.task.register(cx.waker());
        self.signal.must_close.load(SeqCst)
    }

    fn id(&self) -> usize {
        Arc::as_ptr(&self.signal).addr()
    }
}

impl Drop for UnsentBytes {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use tokio::time::advance;

    use super::*;

    const UNIT: usize = UNCOUNTED_BYTES;

    /// Connections that hold these amounts, each since a second after the one before.
    async fn holding(all: &UnsentAnswers, units: &[usize]) -> Vec<UnsentBytes> {
        let mut connections = Vec::new();
        for units in units {
            connections.push(all.of_connection(all));
            connections.last().unwrap().add(units * UNIT);
            advance(Duration::from_secs(1)).await;
        }
        connections
    }

    fn closed(connections: &[UnsentBytes]) -> Vec<usize> {
        let cx = Context::from_waker(Waker::noop());
        let numbers = 0..connections.len();
        numbers
            .filter(|at| connections[*at].must_close(&cx))
            .collect()
    }

    #[tokio::test(start_paused = true)]
    async fn above_the_ceiling_the_oldest_holding_is_closed_and_the_largest_does_not_count() {
        let all = UnsentAnswers::new(UNIT, 4 * UNIT);
        let connections = holding(&all, &[100, 2, 2, 0]).await;
        assert!(closed(&connections).is_empty());
        connections[0].progress();
        connections[3].add(UNIT);
        assert_eq!(closed(&connections), [1]);
        assert_eq!(all.pool.used(), 103 * UNIT);
        connections[1].set(0);
        assert!(closed(&connections).is_empty(), "it has sent all");
        drop(connections);
        assert_eq!((all.pool.used(), all.lock().total), (0, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_connections_are_closed_only_for_a_waiting_answer_and_only_as_needed() {
        let all = UnsentAnswers::new(3 * UNIT, 100 * UNIT);
        let connections = holding(&all, &[1, 1, 1]).await;
        advance(100 * STALL_TIME).await;
        assert!(closed(&connections).is_empty());
        connections[0].progress();
        let _room = all.reserve(UNIT).await;
        assert_eq!(closed(&connections), [1]);

        connections[2].progress();
        let start = Instant::now();
        all.reserve(UNIT).await;
        assert!((STALL_TIME..2 * STALL_TIME).contains(&start.elapsed()));
        assert_eq!(closed(&connections).len(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn under_pressure_only_stalled_connections_are_closed_and_only_as_needed() {
        let all = UnsentAnswers::new(100 * UNIT, 100 * UNIT);
        let connections = holding(&all, &[9, 1, 1, 1]).await;
        connections[0].progress();
        all.free_stalled(Duration::from_secs(2), 11 * UNIT as u64);
        assert_eq!(closed(&connections), [1]);
        all.free_stalled(Duration::from_secs(2), 0);
        assert_eq!(closed(&connections), [1, 2]);
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_watchers_hold_back_only_other_watchers() {
        let all = UnsentAnswers::new(2 * UNIT, 100 * UNIT);
        let events = all.for_watchers(UNIT);
        let mut connections = holding(&all, &[1]).await;
        connections.push(all.of_connection(&events));
        connections[1].set_watcher(true);
        connections[1].add(9 * UNIT);
        assert!(events.must_hold_back(UNIT) && !all.must_hold_back(UNIT));
        events.reserve(UNIT).await;
        assert_eq!(closed(&connections), [1]);
    }
}
