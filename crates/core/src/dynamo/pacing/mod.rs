//! Rate limits for background work. A rate rises while it is used and client latency is normal, and
//! falls when latency rises. Operators can also limit each kind of work. There are two rates. Hints
//! and repair start fast, because readers may see stale data until they finish. Scans of whole
//! partitions start slowly.
//!
//! A unit of work proceeds once the earlier units are paid for at the rate. No kind waits longer
//! than [`LONGEST_PAUSE`], so none starves.

mod tail;
mod trend;

use std::collections::VecDeque;
use std::mem::take;
use std::num::NonZeroU64;
use std::time::Duration;

pub use tail::Tail;
pub use trend::Trend;

/// The lowest rate, in bytes per second.
pub const SLOWEST: u64 = 256 << 10;
/// The highest rate, in bytes per second.
pub const FASTEST: u64 = 64 << 20;
/// The initial rate, in bytes per second. It is low, because the effect on clients shows only
/// afterwards.
pub const FIRST: u64 = 512 << 10;
/// The initial rate for hints and repair.
pub const FIRST_TO_MEND: u64 = 8 << 20;
/// The increase per latency sample, in bytes per second.
pub const RISE: u64 = 128 << 10;
/// The interval between two samples of client latency.
pub const SAMPLE_EVERY: Duration = Duration::from_millis(500);
/// How far work may run ahead of its rate, so that small units do not wait for the next tick.
pub const AHEAD: Duration = Duration::from_millis(200);
/// The longest time that a kind of work waits without any progress.
pub const LONGEST_PAUSE: Duration = Duration::from_secs(30);
/// The minimum cost of a unit, for its fixed overhead.
const LEAST_COST: u64 = 256;

/// The kinds of background work.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum WorkKind {
    /// Delivering hints to their owners.
    Hints,
    /// Repair of single records: stale ones that a read found, and damaged ones.
    Repair,
    /// Comparing partitions with other owners, and repairing the differences.
    AntiEntropy,
    /// Removing old tombstones.
    Reaping,
    /// Moving partitions to new owners.
    Transfers,
}

impl WorkKind {
    /// All kinds.
    pub const ALL: [Self; 5] = [
        Self::Hints,
        Self::Repair,
        Self::AntiEntropy,
        Self::Reaping,
        Self::Transfers,
    ];

    /// Whether it repairs single records after a fault.
    const fn is_repair(self) -> bool {
        match self {
            Self::Hints | Self::Repair => true,
            Self::AntiEntropy | Self::Reaping | Self::Transfers => false,
        }
    }

    /// The name in the admin API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Hints => "hints",
            Self::Repair => "repair",
            Self::AntiEntropy => "anti_entropy",
            Self::Reaping => "reaping",
            Self::Transfers => "transfers",
        }
    }

    /// The kind of this name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.as_str() == name)
    }
}

/// The recent tail latency of clients; `None` if nothing was answered since the last sample.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Foreground {
    /// For reads.
    pub reads: Option<Duration>,
    /// For writes.
    pub writes: Option<Duration>,
}

/// The status of one kind of work, for operators.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KindStatus {
    /// The current rate, in bytes per second.
    pub rate: u64,
    /// The operator's limit, in bytes per second.
    pub limit: Option<NonZeroU64>,
    /// Units that wait for their turn.
    pub waiting: usize,
    /// Bytes granted since the start.
    pub done: u64,
}

/// Schedules background work. `T` is a waiting task. Times count from any fixed moment.
#[derive(Debug)]
pub struct Pacing<T> {
    repairs: Budget,
    scans: Budget,
    lanes: [WorkQueue<T>; WorkKind::ALL.len()],
    reads: Trend,
    writes: Trend,
}

/// The rate that some kinds share.
#[derive(Debug)]
struct Budget {
    kinds: Vec<WorkKind>,
    /// The index of the next kind to serve.
    next: usize,
    first: u64,
    rate: u64,
    /// Whether work has waited for the rate since the last sample.
    waited: bool,
    /// Bytes granted since the last sample.
    used: u64,
    /// The time at which all granted work is paid for.
    paid: Duration,
}

impl Budget {
    fn new(is_repair: bool) -> Self {
        let kinds = WorkKind::ALL
            .into_iter()
            .filter(|kind| kind.is_repair() == is_repair);
        let first = if is_repair { FIRST_TO_MEND } else { FIRST };
        Self {
            kinds: kinds.collect(),
            next: 0,
            first,
            rate: first,
            waited: false,
            used: 0,
            paid: Duration::ZERO,
        }
    }

    /// Takes the next task of the next kind, if the rates allow it.
    fn grant_one<T>(
        &mut self,
        now: Duration,
        lanes: &mut [WorkQueue<T>],
        is_gone: impl Fn(&T) -> bool,
    ) -> Option<T> {
        let kind = *self.kinds.get(self.next)?;
        self.next = (self.next + 1) % self.kinds.len();
        let lane = lanes.get_mut(kind as usize)?;
        while lane
            .waiting
            .pop_front_if(|(task, _)| is_gone(task))
            .is_some()
        {}
        let affordable = self.paid <= now + AHEAD;
        self.waited |= !affordable && !lane.waiting.is_empty();
        let paid = affordable && lane.paid <= now + AHEAD;
        let starved = now >= lane.served + LONGEST_PAUSE;
        if !paid && !starved {
            return None;
        }
        let (task, bytes) = lane.waiting.pop_front()?;
        lane.served = now;
        lane.charge(now, bytes);
        self.pay(now, bytes);
        Some(task)
    }

    fn pay(&mut self, now: Duration, bytes: u64) {
        self.paid = self.paid.max(now) + time_for(bytes, self.rate);
        self.used = self.used.saturating_add(bytes);
    }

    fn adjust(&mut self, clients_are_slow: bool, no_clients: bool) {
        let (waited, used) = (take(&mut self.waited), take(&mut self.used));
        self.rate = if clients_are_slow {
            (self.rate / 2).max(SLOWEST)
        } else if waited {
            (self.rate + if no_clients { self.rate } else { RISE }).min(FASTEST)
        } else {
            (self.rate + RISE).min(twice_the_rate(used).clamp(self.first, FASTEST))
        };
    }
}

#[derive(Debug)]
struct WorkQueue<T> {
    limit: Option<NonZeroU64>,
    paid: Duration,
    waiting: VecDeque<(T, u64)>,
    /// When a unit was last granted, or joined the empty queue.
    served: Duration,
    done: u64,
}

impl<T> Default for WorkQueue<T> {
    fn default() -> Self {
        Self {
            limit: None,
            paid: Duration::ZERO,
            waiting: VecDeque::new(),
            served: Duration::ZERO,
            done: 0,
        }
    }
}

impl<T> WorkQueue<T> {
    fn charge(&mut self, now: Duration, bytes: u64) {
        if let Some(limit) = self.limit {
            self.paid = self.paid.max(now) + time_for(bytes, limit.get());
        }
        self.done += bytes;
    }
}

impl<T> Default for Pacing<T> {
    fn default() -> Self {
        Self {
            repairs: Budget::new(true),
            scans: Budget::new(false),
            lanes: Default::default(),
            reads: Trend::default(),
            writes: Trend::default(),
        }
    }
}

impl<T> Pacing<T> {
    /// Queues a unit of work.
    pub fn ask(&mut self, now: Duration, kind: WorkKind, bytes: u64, task: T) {
        let lane = self.lane_mut(kind);
        if lane.waiting.is_empty() {
            lane.served = lane.served.max(now);
        }
        lane.waiting.push_back((task, bytes.max(LEAST_COST)));
    }

    /// The tasks that may proceed now. The kinds take turns. Cancelled tasks are dropped.
    pub fn grant(&mut self, now: Duration, is_gone: impl Fn(&T) -> bool) -> Vec<T> {
        let mut granted = Vec::new();
        for budget in [&mut self.repairs, &mut self.scans] {
            let mut refusals = 0;
            while refusals < budget.kinds.len() {
                if let Some(task) = budget.grant_one(now, &mut self.lanes, &is_gone) {
                    granted.push(task);
                    refusals = 0;
                } else {
                    refusals += 1;
                }
            }
        }
        granted
    }

    /// Charges the extra cost of a finished unit. Later units wait for it.
    pub fn charge(&mut self, now: Duration, kind: WorkKind, bytes: u64) {
        self.lane_mut(kind).charge(now, bytes);
        let budget = if kind.is_repair() {
            &mut self.repairs
        } else {
            &mut self.scans
        };
        budget.pay(now, bytes);
    }

    /// Adjusts the rates to the clients' latency, once every [`SAMPLE_EVERY`]. A rate is halved
    /// when clients wait longer than usual. Otherwise it rises by a step, or doubles if work has
    /// waited for it and there are no clients. While no work waits for it, it stays within twice
    /// what was used of it, or within [`FIRST`] or [`FIRST_TO_MEND`] if that is more.
    pub fn adjust(&mut self, clients: Foreground) {
        let reads = clients.reads.is_some_and(|now| self.reads.suffers(now));
        let writes = clients.writes.is_some_and(|now| self.writes.suffers(now));
        let no_clients = clients == Foreground::default();
        self.repairs.adjust(reads || writes, no_clients);
        self.scans.adjust(reads || writes, no_clients);
    }

    /// Sets or removes a kind's limit. Its debt is cleared, so that a higher limit applies at once.
    pub fn limit(&mut self, kind: WorkKind, limit: Option<NonZeroU64>) {
        let lane = self.lane_mut(kind);
        lane.limit = limit;
        lane.paid = Duration::ZERO;
    }

    /// The status of a kind.
    pub fn status(&self, kind: WorkKind) -> KindStatus {
        let lane = self.lane(kind);
        let limit = lane.limit.map_or(u64::MAX, NonZeroU64::get);
        KindStatus {
            rate: self.budget(kind).rate.min(limit),
            limit: lane.limit,
            waiting: lane.waiting.len(),
            done: lane.done,
        }
    }

    const fn budget(&self, kind: WorkKind) -> &Budget {
        if kind.is_repair() {
            &self.repairs
        } else {
            &self.scans
        }
    }

    #[expect(clippy::indexing_slicing, reason = "there is a lane for each kind")]
    fn lane(&self, kind: WorkKind) -> &WorkQueue<T> {
        &self.lanes[kind as usize]
    }

    #[expect(clippy::indexing_slicing, reason = "there is a lane for each kind")]
    fn lane_mut(&mut self, kind: WorkKind) -> &mut WorkQueue<T> {
        &mut self.lanes[kind as usize]
    }
}

/// Twice the rate of `bytes` per sample interval.
fn twice_the_rate(bytes: u64) -> u64 {
    let samples = Duration::from_secs(2).as_millis() / SAMPLE_EVERY.as_millis();
    bytes.saturating_mul(u64::try_from(samples).unwrap_or(1))
}

/// The time for `bytes` at a rate, capped at an hour.
fn time_for(bytes: u64, rate: u64) -> Duration {
    const HOUR: u64 = 3600 * 1_000_000;
    let micros = u128::from(bytes) * 1_000_000 / u128::from(rate.max(1));
    Duration::from_micros(u64::try_from(micros).unwrap_or(HOUR).min(HOUR))
}

#[cfg(test)]
mod tests;
