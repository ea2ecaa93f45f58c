//! The health of the other nodes, measured by this node's own traffic and probes. It decides only
//! which replica is asked first. What the calls mean is decided in [`crate::dynamo::health`].

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio::time::Instant;

use crate::dynamo::health::{Call, Delays, Detector, Reachability, review};
use crate::dynamo::key::Partition;
use crate::dynamo::node_id::NodeId;
use crate::metrics::calls::{CallCounts, CallKind, CallOutcome};

/// A longer gap between two reviews means that this node itself was stalled.
const STALL_GAP: Duration = Duration::from_millis(500);

/// The value of a clock lead that is not known.
const UNKNOWN: i64 = i64::MIN;

/// The health of one node.
#[derive(Debug)]
pub struct Health {
    began: Instant,
    /// Locked once per call. The values that every request reads are separate atomics.
    detector: Mutex<Detector>,
    condition: AtomicU8,
    latency_us: AtomicU64,
    distance_us: AtomicU64,
    write_us: AtomicU64,
    /// The minimum duration of a sync on this node. The entries of all nodes share this value.
    sync_us: Arc<AtomicU64>,
    queued: AtomicUsize,
    avoided: AtomicBool,
    has_losses: AtomicBool,
    is_full: AtomicBool,
    distrusted: Mutex<Vec<Partition>>,
    /// [`UNKNOWN`] until the node has reported its time.
    clock_lead_ms: AtomicI64,
    calls: CallCounts,
}

/// One call to a node. If it is dropped without an outcome, it counts as given up.
#[derive(Debug)]
pub struct Attempt {
    health: Arc<Health>,
    call: Call,
    started: Instant,
    kind: CallKind,
    outcome: CallOutcome,
}

/// A change of a node's rating since the last review.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HealthChange {
    pub node: NodeId,
    /// Its previous rating.
    pub before: Reachability,
    /// Its current rating.
    pub now: Reachability,
}

impl Health {
    fn new(began: Instant, sync_us: Arc<AtomicU64>) -> Self {
        Self {
            began,
            detector: Mutex::default(),
            condition: AtomicU8::new(0),
            latency_us: AtomicU64::new(0),
            distance_us: AtomicU64::new(0),
            write_us: AtomicU64::new(0),
            sync_us,
            queued: AtomicUsize::new(0),
            avoided: AtomicBool::new(false),
            has_losses: AtomicBool::new(false),
            is_full: AtomicBool::new(false),
            distrusted: Mutex::default(),
            clock_lead_ms: AtomicI64::new(UNKNOWN),
            calls: CallCounts::default(),
        }
    }

    /// Records the start of a call.
    pub fn attempt(self: &Arc<Self>, call: Call) -> Attempt {
        let kind = match call {
            Call::Light => CallKind::Read,
            Call::Durable => CallKind::Write,
        };
        self.update(|detector, now| detector.sent(call, now));
        self.attempt_of(call, kind)
    }

    /// Records the start of a probe.
    pub fn probe(self: &Arc<Self>) -> Attempt {
        self.update(|detector, now| detector.sent(Call::Light, now));
        self.attempt_of(Call::Light, CallKind::Probe)
    }

    /// Records a call that has had no answer for `waited`, so that the failure detector treats it as a pending probe.
    pub fn overdue(self: &Arc<Self>, waited: Duration) -> Attempt {
        self.update(|detector, now| detector.overdue(now, waited));
        self.attempt_of(Call::Light, CallKind::Probe)
    }

    fn attempt_of(self: &Arc<Self>, call: Call, kind: CallKind) -> Attempt {
        Attempt {
            health: Arc::clone(self),
            call,
            started: Instant::now(),
            kind,
            outcome: CallOutcome::GivenUp,
        }
    }

    /// The outcomes of all calls to the node.
    pub fn calls(&self) -> &CallCounts {
        &self.calls
    }

    /// Notes an answer to a light call, and how long it took.
    pub fn answered(&self, took: Duration) {
        self.update(|detector, now| detector.answered(Call::Light, now, took));
    }

    /// Notes that no call could be made.
    pub fn failed(&self) {
        self.update(Detector::failed);
    }

    /// The node's current rating.
    pub fn condition(&self) -> Reachability {
        match self.condition.load(Ordering::Relaxed) {
            0 => Reachability::Preferred,
            1 => Reachability::Slow,
            _ => Reachability::Unreachable,
        }
    }

    /// Whether it is failing or silent. An operator's mark does not count: it only steers new
    /// requests, and must not leave the writes in flight without an outcome.
    pub fn is_lost(&self) -> bool {
        self.condition() == Reachability::Unreachable
    }

    /// Whether it is neither lost nor marked down. A node that was never called counts as reachable.
    pub fn is_reachable(&self) -> bool {
        !self.is_lost() && !self.is_avoided()
    }

    /// Whether the last call failed to connect, or its connection broke.
    pub fn has_failed(&self) -> bool {
        self.detector().has_failed()
    }

    /// Since when it has been unreachable, if it is.
    pub fn lost_since(&self) -> Option<Instant> {
        if !self.is_lost() {
            return None;
        }
        let lost = self.detector().lost_since();
        lost.map(|since| self.began + since)
    }

    /// Whether it answers, and in normal time.
    pub fn is_preferred(&self) -> bool {
        self.condition() == Reachability::Preferred && !self.is_avoided()
    }

    /// Whether an operator has marked it down.
    pub fn is_avoided(&self) -> bool {
        self.avoided.load(Ordering::Relaxed)
    }

    /// Marks it down or up.
    pub fn avoid(&self, avoided: bool) {
        self.avoided.store(avoided, Ordering::Relaxed);
    }

    /// Whether the node last reported that it is recovering lost records.
    pub fn has_losses(&self) -> bool {
        self.has_losses.load(Ordering::Relaxed)
    }

    /// Records whether the node reports lost records.
    pub fn note_losses(&self, has_losses: bool) {
        self.has_losses.store(has_losses, Ordering::Relaxed);
    }

    /// The partitions of which the node distrusts its own records, as after a rollback. It leaves their writes to the
    /// next owner.
    pub fn distrusted(&self) -> MutexGuard<'_, Vec<Partition>> {
        (self.distrusted.lock()).unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the node's disk is full, so that the node answers but refuses writes. For the local node, the store
    /// keeps this flag up to date.
    pub fn is_full(&self) -> bool {
        self.is_full.load(Ordering::Relaxed)
    }

    /// Records whether its disk is full.
    pub fn note_full(&self, is_full: bool) {
        self.is_full.store(is_full, Ordering::Relaxed);
    }

    /// How far its clock is ahead of this node's, in milliseconds, if known.
    pub fn clock_lead(&self) -> Option<i64> {
        Some(self.clock_lead_ms.load(Ordering::Relaxed)).filter(|lead| *lead != UNKNOWN)
    }

    /// Records how far its clock is ahead, and returns the previous value.
    pub fn note_clock(&self, lead_ms: i64) -> Option<i64> {
        let before = self.clock_lead_ms.swap(lead_ms, Ordering::Relaxed);
        Some(before).filter(|lead| *lead != UNKNOWN)
    }

    /// Forgets how far its clock is ahead.
    pub fn forget_clock(&self) {
        self.note_clock(UNKNOWN);
    }

    /// The smoothed time of recent answers; zero before the first.
    pub fn latency(&self) -> Duration {
        load(&self.latency_us)
    }

    /// The smoothed time of recent answers, if they are much slower than those of the other nodes.
    pub fn slow_pace(&self) -> Option<Duration> {
        self.detector().slow_pace(self.began.elapsed())
    }

    /// The minimum round trip to the node, the minimum duration of a local sync, and the mean duration
    /// of recent writes to the node.
    pub fn delays(&self) -> Delays {
        Delays {
            round_trip: load(&self.distance_us),
            sync: load(&self.sync_us),
            recent_write: load(&self.write_us),
        }
    }

    /// Operations that wait for this node, or for its answer, on all workers.
    pub fn queued(&self) -> usize {
        self.queued.load(Ordering::Relaxed)
    }

    /// Corrects [`Self::queued`] by one worker's share of it.
    pub fn requeued(&self, before: usize, now: usize) {
        if now >= before {
            self.queued.fetch_add(now - before, Ordering::Relaxed);
        } else {
            self.queued.fetch_sub(before - now, Ordering::Relaxed);
        }
    }

    fn update(&self, event: impl FnOnce(&mut Detector, Duration)) {
        let mut detector = self.detector();
        event(&mut detector, self.began.elapsed());
        self.publish(&detector);
    }

    fn detector(&self) -> MutexGuard<'_, Detector> {
        // No code that could panic runs under the lock.
        self.detector.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn publish(&self, detector: &Detector) {
        let condition = match detector.condition() {
            Reachability::Preferred => 0,
            Reachability::Slow => 1,
            Reachability::Unreachable => 2,
        };
        self.condition.store(condition, Ordering::Relaxed);
        let pace = detector.pace(Call::Light).unwrap_or_default();
        store(&self.latency_us, pace);
        store(&self.distance_us, detector.distance());
        let write = detector.pace(Call::Durable).unwrap_or_default();
        store(&self.write_us, write);
    }
}

fn load(micros: &AtomicU64) -> Duration {
    Duration::from_micros(micros.load(Ordering::Relaxed))
}

fn store(micros: &AtomicU64, time: Duration) {
    let time = u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
    micros.store(time, Ordering::Relaxed);
}

impl Attempt {
    /// Records an answer.
    pub fn answered(mut self) {
        self.outcome = CallOutcome::Answered;
        let (call, took) = (self.call, self.started.elapsed());
        self.health
            .update(|node, now| node.answered(call, now, took));
    }

    /// Records a failed or broken connection.
    pub fn failed(mut self) {
        self.outcome = CallOutcome::Failed;
        self.health.failed();
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        let (call, took) = (self.call, self.started.elapsed());
        self.health.calls.ended(self.kind, self.outcome, took);
        self.health
            .update(|detector, now| detector.ended(call, now));
    }
}

/// The health of every known node, shared by all workers.
#[derive(Debug, Clone)]
pub struct HealthBoard(Arc<HealthTable>);

#[derive(Debug)]
struct HealthTable {
    began: Instant,
    nodes: ArcSwap<BTreeMap<NodeId, Arc<Health>>>,
    last: Mutex<Last>,
    sync_us: Arc<AtomicU64>,
}

/// The result of the last review.
#[derive(Debug)]
struct Last {
    at: Instant,
    conditions: BTreeMap<NodeId, Reachability>,
}

impl Default for HealthBoard {
    fn default() -> Self {
        let began = Instant::now();
        Self(Arc::new(HealthTable {
            began,
            nodes: ArcSwap::default(),
            last: Mutex::new(Last {
                at: began,
                conditions: BTreeMap::new(),
            }),
            sync_us: Arc::default(),
        }))
    }
}

impl HealthBoard {
    /// Publishes the least time of a sync on this node.
    pub fn note_sync(&self, time: Duration) {
        store(&self.0.sync_us, time);
    }

    /// Whether the disk of any such member is full.
    pub fn has_full_disk(&self, is_such: impl Fn(&NodeId) -> bool) -> bool {
        let nodes = self.0.nodes.load();
        nodes.iter().any(|(id, node)| node.is_full() && is_such(id))
    }

    /// Forgets the failures and clocks of former members. A new node may take the name of one.
    pub fn forget_others(&self, is_member: impl Fn(&NodeId) -> bool) {
        let nodes = self.0.nodes.load();
        let mut last = self.0.last.lock().unwrap_or_else(PoisonError::into_inner);
        for (id, node) in nodes.iter().filter(|(id, _)| !is_member(id)) {
            node.update(|detector, _| *detector = Detector::default());
            node.forget_clock();
            node.note_full(false);
            node.distrusted().clear();
            last.conditions.remove(id);
        }
    }

    /// The entry of a node, made when first asked for.
    pub fn of(&self, node: &NodeId) -> Arc<Health> {
        if let Some(known) = self.0.nodes.load().get(node) {
            return known.clone();
        }
        let fresh = Arc::new(Health::new(self.0.began, self.0.sync_us.clone()));
        self.0.nodes.rcu(|nodes| {
            let mut nodes = BTreeMap::clone(nodes);
            nodes.entry(node.clone()).or_insert_with(|| fresh.clone());
            nodes
        });
        // Another thread may have inserted it first.
        self.0.nodes.load().get(node).cloned().unwrap_or(fresh)
    }

    /// Rates all nodes by their silence and relative latency, and returns the changes. The prober
    /// calls it periodically.
    pub fn review(&self) -> Vec<HealthChange> {
        let nodes = self.0.nodes.load();
        let mut last = self.0.last.lock().unwrap_or_else(PoisonError::into_inner);
        let was_stalled = last.at.elapsed() > STALL_GAP;
        last.at = Instant::now();
        let now = self.0.began.elapsed();
        let mut guards: Vec<_> = nodes.values().map(|node| node.detector()).collect();
        let mut detectors: Vec<&mut Detector> =
            guards.iter_mut().map(|guard| &mut **guard).collect();
        if was_stalled {
            for node in &mut detectors {
                node.excuse(now);
            }
        }
        review(&mut detectors, now);
        let mut changes = Vec::new();
        for ((id, node), detector) in nodes.iter().zip(detectors) {
            node.publish(detector);
            let now = detector.condition();
            let before = last.conditions.insert(id.clone(), now);
            let before = before.unwrap_or(Reachability::Preferred);
            if before != now {
                let node = id.clone();
                changes.push(HealthChange { node, before, now });
            }
        }
        changes
    }
}

#[cfg(test)]
mod tests;
