//! A bounded sample of the requests that this node has coordinated in the last minute: the hottest
//! keys, the slowest requests and the busiest queues.
//!
//! Most requests take no lock and allocate nothing here. One in [`ONE_IN`] is counted for its key,
//! and a request is kept only if it is among the slowest of its period.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use crate::actors::requests::request::{Options, Protocol};
use crate::actors::requests::waits::{Awaited, WaitLedger, WaitSplit};
use crate::dynamo::key::{KeyHash, fmix64};
use crate::metrics::counter::Label;
use crate::metrics::operations::{Operation, Outcome};
use crate::wire::top::{BusyQueue, HotKey, SampledKey, SlowRequest, SlowWaits, TopReport};
use crate::wire::trace::TraceId;

/// One in so many requests is counted for its key.
pub(super) const ONE_IN: u64 = 16;
/// The sample consists of periods. A new one replaces the oldest.
const PERIODS: u64 = 6;
const PERIOD_SECONDS: u64 = 10;
/// The most keys of one period. A key with more than one in 129 of the counted requests stays.
const COUNTED_KEYS: usize = 128;
/// How many keys and how many requests an operator is shown.
pub const TOP_ROWS: usize = 10;

/// What the sample may keep of a request.
#[derive(Debug, Clone)]
pub(super) struct SampledRequest {
    pub(super) operation: Operation,
    pub(super) began: Instant,
    /// Of a list, this is the prefix.
    pub(super) key: Bytes,
    protocol: Protocol,
    trace: TraceId,
    /// How long the request waited for admission before it began.
    earlier: Duration,
}

/// One of the slowest requests.
#[derive(Debug, Clone)]
struct KeptRequest {
    request: SampledRequest,
    outcome: Outcome,
    ended: Instant,
    /// The sum of its waits.
    took: Duration,
    split: WaitSplit,
}

impl SampledRequest {
    /// A request that begins now.
    pub(super) fn new(operation: Operation, key: &Bytes, options: &Options) -> Self {
        let began = Instant::now();
        Self {
            operation,
            began,
            earlier: options.waited.until(began),
            key: key.clone(),
            protocol: options.protocol,
            trace: options.trace,
        }
    }
}

/// The hottest keys and the slowest requests of the last minute. All workers of a node share one sample.
#[derive(Debug)]
pub struct RequestSample {
    started: Instant,
    /// The [`rank`] that a request must exceed to be among the slowest.
    threshold: AtomicU64,
    periods: Mutex<BTreeMap<u64, SamplePeriod>>,
}

/// Its keys are copies, since a request's key may share its buffer with a large body.
#[derive(Debug, Default)]
struct SamplePeriod {
    keys: HashMap<Bytes, KeyHits>,
    /// Every command on a list or a stream counts here as a write.
    queues: HashMap<Bytes, KeyHits>,
    /// The slowest request comes first.
    slowest: Vec<KeptRequest>,
}

#[derive(Debug, Default)]
struct KeyHits {
    reads: u64,
    writes: u64,
    /// The key loses its place when this falls to zero.
    weight: u64,
}

/// Orders requests by their period and then by their duration, so a threshold ends with its period.
fn rank(period: u64, took: Duration) -> u64 {
    period << 32 | micros(took).min(u32::MAX.into())
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

impl Default for RequestSample {
    fn default() -> Self {
        Self {
            started: Instant::now(),
            threshold: AtomicU64::new(0),
            periods: Mutex::default(),
        }
    }
}

impl RequestSample {
    /// Counts some requests for their keys. `number` differs for each request. The choice is by its
    /// hash, because clients that repeat a sequence of keys would hide some from a fixed interval.
    pub(super) fn arrived(&self, request: &SampledRequest, number: u64) {
        if fmix64(number).is_multiple_of(ONE_IN) {
            self.count(request);
        }
    }

    /// Counts a request that stands for [`ONE_IN`].
    pub(super) fn count(&self, request: &SampledRequest) {
        if request.operation != Operation::List {
            let period = self.period_at(request.began);
            let mut periods = self.lock(period);
            let keys = &mut periods.entry(period).or_default().keys;
            if let Some(hits) = place_of(keys, &request.key) {
                if request.operation == Operation::Get {
                    hits.reads += 1;
                } else {
                    hits.writes += 1;
                }
            }
        }
    }

    /// Counts commands on a list or a stream.
    pub fn note_queue(&self, key: &[u8], commands: u64) {
        let period = self.period_at(Instant::now());
        let mut periods = self.lock(period);
        if let Some(hits) = place_of(&mut periods.entry(period).or_default().queues, key) {
            hits.writes += commands;
        }
    }

    /// Whether a request is among the slowest of its period.
    pub(super) fn is_slow(&self, ended: Instant, took: Duration) -> bool {
        rank(self.period_at(ended), took) > self.threshold.load(Ordering::Relaxed)
    }

    /// Keeps a request if it is among the slowest of its period. `ran` is the time since the request's admission. If
    /// `waits` is `None`, all of that time counts as a wait for replicas.
    pub(super) fn ended(
        &self,
        request: &SampledRequest,
        outcome: Outcome,
        ran: Duration,
        waits: Option<&WaitLedger>,
    ) {
        let (ended, admission) = (request.began + ran, request.earlier);
        let (period, took) = (self.period_at(ended), admission + ran);
        if !self.is_slow(ended, took) {
            return;
        }
        let whole = WaitLedger::new(Awaited::Replicas, request.began);
        let mut split = waits.unwrap_or(&whole).split_at(ended);
        split.add(Awaited::Admission, admission);
        let request = SampledRequest {
            key: Bytes::copy_from_slice(&request.key),
            ..*request
        };
        let mut periods = self.lock(period);
        let slowest = &mut periods.entry(period).or_default().slowest;
        let place = slowest.partition_point(|other| other.took >= took);
        slowest.insert(
            place,
            KeptRequest {
                request,
                outcome,
                ended,
                took,
                split,
            },
        );
        slowest.truncate(TOP_ROWS);
        if let Some(last) = slowest.get(TOP_ROWS - 1) {
            (self.threshold).fetch_max(rank(period, last.took), Ordering::Relaxed);
        }
    }

    /// The hottest keys and the slowest requests. It has more keys than are shown, because a key's
    /// requests may be spread over the nodes.
    pub fn report(&self, now: Instant) -> TopReport {
        let sampled = |key: &Bytes| SampledKey {
            hash: KeyHash::of(key).as_u64(),
            name: Some(key.clone()),
        };
        // Hashing is left until the lock is released.
        let (mut hits, mut slowest) = (Vec::new(), Vec::new());
        let mut queues = Vec::new();
        for period in self.lock(self.period_at(now)).values() {
            let keys = period.keys.iter();
            hits.extend(keys.map(|(key, hits)| (key.clone(), hits.reads, hits.writes)));
            slowest.extend_from_slice(&period.slowest);
            queues.extend(period.queues.iter().map(|(key, hits)| BusyQueue {
                key: key.clone(),
                commands: hits.writes,
                waiting: 0,
            }));
        }
        let hot = hits.into_iter().map(|(key, reads, writes)| HotKey {
            key: sampled(&key),
            reads: reads * ONE_IN,
            writes: writes * ONE_IN,
        });
        let mut keys = hottest(hot, COUNTED_KEYS);
        // A key that was counted once may have had only that request.
        keys.retain(|hot| hot.reads + hot.writes > ONE_IN);
        slowest.sort_by_key(|kept| Reverse(kept.took));
        let slowest = slowest.into_iter().take(TOP_ROWS);
        let slowest = slowest.map(
            |KeptRequest {
                 request,
                 outcome,
                 ended,
                 took,
                 split,
             }| {
                let [admission_us, deciding_owner_us, replicas_us] = split.parts.map(micros);
                SlowRequest {
                    key: sampled(&request.key),
                    protocol: request.protocol.as_str().to_owned(),
                    operation: request.operation.as_str().to_owned(),
                    outcome: outcome.as_str().to_owned(),
                    trace: request.trace.as_str().to_owned(),
                    took_us: micros(took),
                    age_ms: micros(now.duration_since(ended)) / 1000,
                    waits: Some(SlowWaits {
                        admission_us,
                        deciding_owner_us,
                        replicas_us,
                        slowest_node: split.slowest.map(|(_, node)| node.to_string()),
                    }),
                }
            },
        );
        let slowest = slowest.collect();
        TopReport {
            keys,
            slowest,
            queues,
        }
    }

    fn period_at(&self, moment: Instant) -> u64 {
        moment.duration_since(self.started).as_secs() / PERIOD_SECONDS
    }

    /// The periods, without those that are too old during this one.
    fn lock(&self, period: u64) -> MutexGuard<'_, BTreeMap<u64, SamplePeriod>> {
        let mut periods = self.periods.lock().unwrap_or_else(PoisonError::into_inner);
        periods.retain(|number, _| number + PERIODS > period);
        periods
    }
}

/// The algorithm of Misra and Gries: a key that finds no place lowers the weight of all others.
fn place_of<'a>(keys: &'a mut HashMap<Bytes, KeyHits>, key: &[u8]) -> Option<&'a mut KeyHits> {
    if !keys.contains_key(key) {
        if keys.len() >= COUNTED_KEYS {
            keys.retain(|_, hits| {
                hits.weight -= 1;
                hits.weight > 0
            });
            return None;
        }
        keys.insert(Bytes::copy_from_slice(key), KeyHits::default());
    }
    let hits = keys.get_mut(key)?;
    hits.weight += 1;
    Some(hits)
}

/// Adds the clients that wait for each key to a node's report.
pub fn with_waiting(report: TopReport, waiting: Vec<(Bytes, u64)>) -> TopReport {
    let waiting = waiting.into_iter().map(|(key, waiting)| BusyQueue {
        key,
        commands: 0,
        waiting,
    });
    let queues = busiest(report.queues.into_iter().chain(waiting), COUNTED_KEYS);
    TopReport { queues, ..report }
}

/// Adds up the entries of each queue, and returns at most `most` queues, the busiest first.
pub fn busiest(entries: impl Iterator<Item = BusyQueue>, most: usize) -> Vec<BusyQueue> {
    let mut sums = BTreeMap::<Bytes, BusyQueue>::new();
    for entry in entries {
        let sum = sums.entry(entry.key.clone()).or_default();
        sum.commands += entry.commands;
        sum.waiting += entry.waiting;
        sum.key = entry.key;
    }
    let mut queues: Vec<BusyQueue> = sums.into_values().collect();
    queues.sort_by_key(|it| Reverse((it.commands, it.waiting)));
    queues.truncate(most);
    queues
}

/// Adds up the entries of each key, and returns at most `most` keys, the hottest first.
pub fn hottest(entries: impl Iterator<Item = HotKey>, most: usize) -> Vec<HotKey> {
    let mut sums = BTreeMap::<u64, HotKey>::new();
    for entry in entries {
        let sum = sums.entry(entry.key.hash).or_default();
        sum.reads += entry.reads;
        sum.writes += entry.writes;
        if sum.key.name.is_none() {
            sum.key = entry.key;
        }
    }
    let mut keys: Vec<HotKey> = sums.into_values().collect();
    keys.sort_by_key(|hot| Reverse(hot.reads + hot.writes));
    keys.truncate(most);
    keys
}

#[cfg(test)]
mod tests;
