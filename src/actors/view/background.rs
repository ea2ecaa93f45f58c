//! The node's controller of background work. Hints, repair, anti-entropy, reaping and transfers ask
//! it before each unit of work. `dynamo::pacing` decides when they may proceed.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use actix::prelude::{Actor, Addr, AsyncContext, Context, Handler, Message, MessageResult};
use serde::Serialize;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::actors::view::standing::GoingDown;
pub use crate::dynamo::pacing::WorkKind;
use crate::dynamo::pacing::{Foreground, Pacing, SAMPLE_EVERY, Tail};
use crate::metrics::histogram::{Histogram, MICROS};
use crate::threads::ActorThread;

/// How often waiting tasks are released.
const TICK: Duration = Duration::from_millis(100);
/// Units of one kind that may wait before [`Background::is_crowded`].
pub const CROWD: usize = 256;
/// A waiting unit counts once more for each of these bytes, since it may hold them in memory.
const UNIT_BYTES: u64 = 32 * 1024;

/// The handle of the controller; cheap to clone, and usable on any thread.
#[derive(Debug, Clone)]
pub struct Background {
    pacer: Addr<Pacer>,
    waiting: Arc<[AtomicUsize; WorkKind::ALL.len()]>,
    latency: Arc<Latency>,
}

/// Owns the pacing.
#[derive(Debug)]
pub struct Pacer {
    pacing: Pacing<oneshot::Sender<()>>,
    latency: Arc<Latency>,
    reads: Tail,
    writes: Tail,
    started: Instant,
    sampled: Duration,
}

/// Client latency, over all worker threads.
#[derive(Debug)]
struct Latency {
    reads: Histogram,
    writes: Histogram,
}

/// One kind of work, as `/status` shows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct KindShown {
    /// The rate it may have now, in bytes per second.
    pub rate_bytes_s: u64,
    /// The operator's limit, in bytes per second.
    pub limit_bytes_s: Option<NonZeroU64>,
    /// Units that wait for their turn.
    pub waiting: usize,
    /// Bytes let through since the start.
    pub done_bytes: u64,
}

/// Every kind of work by its name.
pub type BackgroundStatus = BTreeMap<&'static str, KindShown>;

/// New limits of some kinds, in bytes per second; `None` removes a limit.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[rtype(result = "BackgroundStatus")]
pub struct SetLimits(pub Vec<(WorkKind, Option<NonZeroU64>)>);

/// Asks for the status of background work.
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "BackgroundStatus")]
pub struct GetBackground;

#[derive(Debug, Message)]
#[rtype(result = "()")]
struct Ask {
    kind: WorkKind,
    bytes: u64,
    waiter: oneshot::Sender<()>,
}

#[derive(Debug, Message)]
#[rtype(result = "()")]
struct Charge {
    kind: WorkKind,
    bytes: u64,
}

/// Counts a waiting task until it is dropped.
struct WaitGuard<'a>(&'a AtomicUsize, usize);

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(self.1, Ordering::Relaxed);
    }
}

impl Background {
    /// Starts the controller on a thread.
    pub fn start(thread: &ActorThread) -> Self {
        let [reads, writes] = [(); 2].map(|()| Histogram::of_durations());
        let latency = Arc::new(Latency { reads, writes });
        let seen = latency.clone();
        let pacer = thread.start(|| Pacer {
            pacing: Pacing::default(),
            latency: seen,
            reads: Tail::new(MICROS),
            writes: Tail::new(MICROS),
            started: Instant::now(),
            sampled: Duration::ZERO,
        });
        Self {
            pacer,
            waiting: Arc::default(),
            latency,
        }
    }

    /// Waits until work of about `bytes` may proceed. The caller bounds the number of waiting
    /// tasks. Dropping the future cancels the wait.
    pub async fn turn(&self, kind: WorkKind, bytes: u64) {
        let waiting = self.waiting_of(kind);
        let units = usize::try_from(1 + bytes / UNIT_BYTES).unwrap_or(CROWD);
        waiting.fetch_add(units, Ordering::Relaxed);
        let _guard = WaitGuard(waiting, units);
        let (waiter, turn) = oneshot::channel();
        self.pacer.do_send(Ask {
            kind,
            bytes,
            waiter,
        });
        // During shutdown the controller is gone, and the work proceeds.
        drop(turn.await);
    }

    /// Charges a cost that was not known in advance. Later work waits for it.
    pub fn charge(&self, kind: WorkKind, bytes: u64) {
        self.pacer.do_send(Charge { kind, bytes });
    }

    /// Whether the queue of this kind is so long that optional work should be dropped.
    pub fn is_crowded(&self, kind: WorkKind) -> bool {
        self.waiting_of(kind).load(Ordering::Relaxed) >= CROWD
    }

    /// Records the latency of a client's read.
    pub fn read_answered(&self, took: Duration) {
        self.latency.reads.took(took);
    }

    /// Records the latency of a client's write.
    pub fn write_answered(&self, took: Duration) {
        self.latency.writes.took(took);
    }

    /// The status of background work.
    pub async fn status(&self) -> Result<BackgroundStatus, GoingDown> {
        self.pacer.send(GetBackground).await.or(Err(GoingDown))
    }

    /// Sets limits, and returns the new status.
    pub async fn limit(&self, limits: SetLimits) -> Result<BackgroundStatus, GoingDown> {
        self.pacer.send(limits).await.or(Err(GoingDown))
    }

    #[expect(clippy::indexing_slicing, reason = "there is a number for each kind")]
    fn waiting_of(&self, kind: WorkKind) -> &AtomicUsize {
        &self.waiting[kind as usize]
    }
}

impl Pacer {
    fn now(&self) -> Duration {
        self.started.elapsed()
    }

    fn grant(&mut self) {
        let now = self.now();
        for waiter in self.pacing.grant(now, oneshot::Sender::is_closed) {
            // If the task has just stopped waiting, its budget is lost.
            let _sent = waiter.send(());
        }
    }

    fn tick(&mut self) {
        if self.now() >= self.sampled + SAMPLE_EVERY {
            self.sampled = self.now();
            self.pacing.adjust(Foreground {
                reads: self.reads.sample(&self.latency.reads.shown().steps),
                writes: self.writes.sample(&self.latency.writes.shown().steps),
            });
        }
        self.grant();
    }

    fn status(&self) -> BackgroundStatus {
        let shown = |kind: WorkKind| {
            let status = self.pacing.status(kind);
            let shown = KindShown {
                rate_bytes_s: status.rate,
                limit_bytes_s: status.limit,
                waiting: status.waiting,
                done_bytes: status.done,
            };
            (kind.as_str(), shown)
        };
        WorkKind::ALL.into_iter().map(shown).collect()
    }
}

impl Actor for Pacer {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.run_interval(TICK, |pacer, _| pacer.tick());
    }
}

impl Handler<Ask> for Pacer {
    type Result = ();

    fn handle(
        &mut self,
        Ask {
            kind,
            bytes,
            waiter,
        }: Ask,
        _: &mut Self::Context,
    ) {
        self.pacing.ask(self.now(), kind, bytes, waiter);
        self.grant();
    }
}

impl Handler<SetLimits> for Pacer {
    type Result = MessageResult<SetLimits>;

    fn handle(&mut self, SetLimits(limits): SetLimits, _: &mut Self::Context) -> Self::Result {
        for (kind, limit) in limits {
            self.pacing.limit(kind, limit);
        }
        self.grant();
        MessageResult(self.status())
    }
}

impl Handler<Charge> for Pacer {
    type Result = ();

    fn handle(&mut self, Charge { kind, bytes }: Charge, _: &mut Self::Context) {
        let now = self.now();
        self.pacing.charge(now, kind, bytes);
    }
}

impl Handler<GetBackground> for Pacer {
    type Result = MessageResult<GetBackground>;

    fn handle(&mut self, _: GetBackground, _: &mut Self::Context) -> Self::Result {
        MessageResult(self.status())
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use tokio::time::timeout;

    use super::*;
    use crate::dynamo::pacing::{FIRST, FIRST_TO_MEND, SLOWEST};
    use crate::testing::fake::settle;

    /// A controller on the test's own thread.
    pub(crate) fn background() -> Background {
        Background::start(&ActorThread::current())
    }

    #[actix::test]
    async fn units_wait_once_the_rate_is_used_up_and_show_it() {
        tokio::time::pause();
        let background = background();
        let started = Instant::now();
        for _ in 0..4 {
            background.turn(WorkKind::Hints, FIRST_TO_MEND).await;
        }
        let took = started.elapsed().as_millis();
        assert!((1500..3000).contains(&took), "{took} ms");
        let waits = tokio::spawn({
            let background = background.clone();
            async move { background.turn(WorkKind::Hints, 1).await }
        });
        settle().await;
        let shown = background.status().await.unwrap()["hints"];
        assert_eq!((shown.waiting, shown.done_bytes), (1, 4 * FIRST_TO_MEND));
        waits.abort();
        settle().await;
        tokio::time::sleep(2 * TICK).await;
        assert_eq!(background.status().await.unwrap()["hints"].waiting, 0);
    }

    #[actix::test]
    async fn a_limit_set_at_run_time_is_felt_by_those_who_wait() {
        tokio::time::pause();
        let background = background();
        let limits = |rate| SetLimits(vec![(WorkKind::Repair, NonZeroU64::new(rate))]);
        let shown = background.limit(limits(1000)).await.unwrap();
        assert_eq!(shown["repair"].rate_bytes_s, 1000);
        assert_eq!(shown["hints"].limit_bytes_s, None);
        background.turn(WorkKind::Repair, 20_000).await;
        let second = background.turn(WorkKind::Repair, 20_000);
        tokio::pin!(second);
        let early = timeout(Duration::from_secs(10), &mut second).await;
        assert!(early.is_err(), "20 s of bytes");
        background.limit(limits(0)).await.unwrap();
        timeout(TICK, second).await.unwrap();
    }

    #[actix::test]
    async fn slow_answers_to_clients_slow_the_background_down() {
        tokio::time::pause();
        let background = background();
        let rate = async || background.status().await.unwrap()["transfers"].rate_bytes_s;
        let crowd: Vec<_> = (0..1000)
            .map(|_| {
                let background = background.clone();
                tokio::spawn(async move { background.turn(WorkKind::Transfers, 1 << 20).await })
            })
            .collect();
        for _ in 0..3 {
            background.read_answered(Duration::from_millis(1));
            background.write_answered(Duration::from_millis(5));
            tokio::time::sleep(SAMPLE_EVERY).await;
        }
        assert!(rate().await > FIRST);
        for _ in 0..20 {
            background.write_answered(Duration::from_millis(300));
            tokio::time::sleep(SAMPLE_EVERY).await;
        }
        assert_eq!(rate().await, SLOWEST);
        crowd.iter().for_each(tokio::task::JoinHandle::abort);
    }

    #[actix::test]
    async fn a_crowd_is_known_as_one_and_parts() {
        tokio::time::pause();
        let background = background();
        background.turn(WorkKind::Repair, FIRST_TO_MEND * 10).await;
        for (bytes, count) in [(1, CROWD), (1 << 20, 8)] {
            let mut crowd = Vec::new();
            for _ in 0..count {
                assert!(!background.is_crowded(WorkKind::Repair));
                let background = background.clone();
                crowd.push(tokio::spawn(async move {
                    background.turn(WorkKind::Repair, bytes).await;
                }));
                tokio::task::yield_now().await;
            }
            assert!(background.is_crowded(WorkKind::Repair));
            assert!(!background.is_crowded(WorkKind::Hints));
            for one in crowd {
                one.abort();
            }
            settle().await;
            assert!(!background.is_crowded(WorkKind::Repair));
        }
    }
}
