//! The leader's work on caches, in short steps: it follows the ring's rules, counts the keys that a new rule finds, and
//! evicts the least recently used keys.
//!
//! The [queues](crate::data::cached) order the keys by their writes. Reads are noted only in the leader's memory, with the
//! count of writes as their time. A key that has been read since its stamp moves back when its turn comes.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate_core::dynamo::ring::{CacheRule, Ring};

use crate::cache_table::{CachePart, CacheTable, ShardCache};
use crate::data::cached::CacheQueue;
use crate::effect::{CacheEffect, KeyEffect, ShardEffect, ShardKeyName};
use crate::names::{end_of, number_at, row_name};
use crate::request::RunningRequest;
use crate::weighing::{LISTED_ROWS, StepBudget};
use crate::weight::ShardWeight;

/// An eviction frees this part of the size beyond the excess, up to so many bytes, so that not every write needs one.
const HEADROOM_PARTS: u64 = 32;
const HEADROOM_BYTES: u64 = 64 << 10;

/// While a cache is too large, a step is due whenever it has grown by half of what the last one has freed, or by this.
const LEAST_SLACK: u64 = 16 << 10;

/// A cache refuses writes at twice its size, if that is this much above its lowest level.
const GROWTH_BYTES: u64 = if cfg!(test) { 4 << 10 } else { 4 << 20 };

/// What one run of a leader knows beside the rows. It starts again with each table.
#[derive(Default)]
pub(crate) struct ShardEvictor {
    /// The latest ring that was compared with the table.
    ring: Option<Arc<Ring>>,
    /// For each queue, a name below which it has no row. That skips the traces of removed rows.
    fronts: BTreeMap<(u64, CacheQueue), Bytes>,
    /// The least bytes that each cache has had.
    lowest: BTreeMap<usize, u64>,
}

/// The sum of a cache's parts.
#[derive(Default)]
struct CacheLevel {
    keys: u64,
    bytes: u64,
    /// The bytes that the rule does not allow to evict.
    kept_bytes: u64,
    /// The parts that may have keys in each queue.
    oversized: Vec<CachePart>,
    usual: Vec<CachePart>,
    /// A part that is not counted yet, and the position at which its count goes on.
    uncounted: Option<(CachePart, u64)>,
}

/// A row near the front of a queue.
struct QueuedKey {
    part: CachePart,
    name: ShardKeyName,
    stamp: u64,
    /// The stamp, or the key's latest use if that is later.
    used: u64,
}

impl CacheLevel {
    fn of(request: &mut RunningRequest, table: &CacheTable, cache: usize) -> Self {
        let keeps_permanent = table.rules.get(cache).is_some_and(|it| it.only_expiring);
        let mut level = Self::default();
        for part in table.parts().filter(|it| it.cache == cache) {
            let counts = request.state.data.part_counts(part);
            let kept = counts.permanent_bytes * u64::from(keeps_permanent);
            level.keys += counts.keys;
            level.bytes += counts.bytes;
            level.kept_bytes += kept;
            (level.oversized).extend((counts.oversized_keys > 0).then_some(part));
            level.usual.extend((counts.bytes > kept).then_some(part));
            let uncounted = counts.uncounted_from.map(|from| (part, from));
            level.uncounted = level.uncounted.or(uncounted);
        }
        level
    }

    fn must_evict(&self, size: u64) -> bool {
        self.uncounted.is_none() && self.bytes > size.max(self.kept_bytes)
    }
}

impl RunningRequest {
    /// The figures of all caches.
    pub(crate) fn caches(&mut self) -> Vec<ShardCache> {
        let Some(table) = self.state.data.cache_table().cloned() else {
            return Vec::new();
        };
        let figures = |(cache, rule): (usize, &CacheRule)| {
            let level = CacheLevel::of(self, &table, cache);
            ShardCache {
                prefix: rule.prefix.clone(),
                keys: level.keys,
                bytes: level.bytes,
                is_counted: level.uncounted.is_none(),
                refuses_writes: self.full_caches.contains(&cache),
            }
        };
        table.rules.iter().enumerate().map(figures).collect()
    }
}

impl ShardEvictor {
    /// Takes one step. `is_expiring` says that expired keys are still being deleted. Returns whether there is more to do.
    pub(crate) fn step(&mut self, request: &mut RunningRequest, is_expiring: bool) -> bool {
        self.follow_ring(request);
        request.full_caches.clear();
        request.state.data.caches.needs_evictor = false;
        let Some(table) = request.state.data.cache_table().cloned() else {
            return false;
        };
        let (mut slack, mut uncounted, mut has_more) = (Vec::new(), None, false);
        for (cache, rule) in table.rules.iter().enumerate() {
            let size = rule.size.unwrap_or(u64::MAX);
            let mut level = CacheLevel::of(request, &table, cache);
            let before = level.bytes;
            // Expired keys go first, but those of other prefixes must not hold the cache up for long.
            if level.must_evict(size) && !(is_expiring && level.bytes / 3 <= size / 2) {
                self.shrink(request, rule, &level);
                level = CacheLevel::of(request, &table, cache);
            }
            let refuses = self.refuses_writes(cache, size, &level);
            request.full_caches.extend(refuses.then_some(cache));
            slack.push(match size.checked_sub(level.bytes) {
                _ if refuses => 0,
                _ if level.uncounted.is_some() => u64::MAX,
                Some(free) => free.saturating_add(1),
                None => LEAST_SLACK.max((before - level.bytes) / 2),
            });
            has_more |= level.must_evict(size);
            uncounted = uncounted.or(level.uncounted);
        }
        if let Some((part, from)) = uncounted {
            let is_own = |key: &[u8]| table.part_of(part.database, key) == Some(part);
            let found = request.weigh((part.database, from), is_own);
            (request.state).emit(ShardEffect::Cache(CacheEffect::Count(part, found)));
        }
        request.state.data.caches.slack = slack;
        request.state.data.caches.needs_evictor = false;
        let caches = request.caches();
        request.around.show_caches(caches);
        has_more || uncounted.is_some()
    }

    fn follow_ring(&mut self, request: &mut RunningRequest) {
        let is_known = |ring: &_| self.ring.as_ref().is_some_and(|it| Arc::ptr_eq(it, ring));
        let Some(ring) = request.around.ring().filter(|ring| !is_known(ring)) else {
            return;
        };
        let table = request.state.data.cache_table().cloned();
        if let Some(next) = table.unwrap_or_default().successor(&ring) {
            (request.state).emit(ShardEffect::Cache(CacheEffect::Table(next)));
            *self = Self::default();
        }
        self.ring = Some(ring);
    }

    fn refuses_writes(&mut self, cache: usize, size: u64, level: &CacheLevel) -> bool {
        let is_outrun = level.uncounted.is_none() && {
            let lowest = self.lowest.entry(cache).or_insert(u64::MAX);
            *lowest = level.bytes.min(*lowest);
            level.bytes / 2 > size && level.bytes - *lowest > GROWTH_BYTES
        };
        is_outrun || level.kept_bytes >= size
    }

    fn shrink(&mut self, request: &mut RunningRequest, rule: &CacheRule, level: &CacheLevel) {
        let size = rule.size.unwrap_or(u64::MAX);
        let headroom = (size.saturating_sub(level.kept_bytes) / HEADROOM_PARTS).min(HEADROOM_BYTES);
        let (queue, parts, mut wanted) = if level.oversized.is_empty() {
            let wanted = level.bytes - size + headroom;
            (CacheQueue::Usual, &level.usual, wanted)
        } else {
            (CacheQueue::Oversized, &level.oversized, u64::MAX)
        };
        let mut budget = StepBudget::default();
        while wanted > 0 && !budget.is_spent() {
            let (keys, bound) = self.front_keys(request, parts, queue);
            budget.spend_on_list();
            if keys.is_empty() && bound.is_none() {
                return;
            }
            for key in keys {
                let mut stays_at = Some(key.stamp);
                if wanted > 0 && !budget.is_spent() {
                    let is_oldest = bound.is_none_or(|bound| key.used <= bound);
                    let freed;
                    (freed, stays_at) = key.take_turn(request, (rule, queue), is_oldest);
                    wanted = wanted.saturating_sub(freed);
                    budget.spend_on_key(&*request.around);
                }
                if let Some(stamp) = stays_at {
                    self.keep(request, &key, queue, stamp);
                }
            }
        }
    }

    /// Moves the front of a queue back to a row that stays.
    fn keep(&mut self, request: &RunningRequest, key: &QueuedKey, queue: CacheQueue, stamp: u64) {
        let start = request.state.data.queue_start(key.part, queue);
        let front = self.fronts.entry((key.part.id, queue)).or_default();
        *front = row_name(&start, &[stamp], &key.name.key).min(front.clone());
    }

    /// The first rows of these parts' queues, the least recently used first, and the lowest stamp that a further row
    /// can have. It moves the fronts behind these rows.
    fn front_keys(
        &mut self,
        request: &RunningRequest,
        parts: &[CachePart],
        queue: CacheQueue,
    ) -> (Vec<QueuedKey>, Option<u64>) {
        let data = &request.state.data;
        let (mut keys, mut bound) = (Vec::new(), None);
        for &part in parts {
            let start = data.queue_start(part, queue);
            let stamp_of = |row: &Bytes| number_at(row, start.len());
            let front = self.fronts.entry((part.id, queue)).or_default();
            let page = (data.rows).scan((&*front).max(&start), &end_of(&start), LISTED_ROWS);
            bound = (bound.into_iter().chain(page.next.iter().map(stamp_of))).min();
            if let Some(end) = page.next.as_ref().or(page.rows.last().map(|it| &it.0)) {
                front.clone_from(end);
            }
            keys.extend(page.rows.iter().map(|(row, _)| {
                let (database, key) = (part.database, row.slice(start.len() + 8..));
                let name = ShardKeyName { database, key };
                // A use under an earlier leader may lie beyond the writes that were committed.
                let used = request.last_use(&name).min(data.totals.writes);
                QueuedKey {
                    part,
                    name,
                    stamp: stamp_of(row),
                    used: used.max(stamp_of(row)),
                }
            }));
        }
        if queue == CacheQueue::Oversized {
            return (keys, bound.map(|_| u64::MAX));
        }
        keys.sort_by_key(|it| it.used);
        // The rows of a part that is ahead of the others have nothing to move for.
        for key in keys.extract_if(.., |it| bound.is_some_and(|bound| it.stamp > bound)) {
            self.keep(request, &key, queue, key.stamp);
        }
        (keys, bound)
    }
}

impl QueuedKey {
    /// Evicts the key if it `is_oldest`, and otherwise moves its row to its latest use. Returns the bytes that this has
    /// freed, and the stamp of the row that stays.
    fn take_turn(
        &self,
        request: &mut RunningRequest,
        (rule, queue): (&CacheRule, CacheQueue),
        is_oldest: bool,
    ) -> (u64, Option<u64>) {
        let mut key = request.state.data.load(self.name.clone());
        // Otherwise the key has changed since this row was moved, and has another row or needs none.
        let weight = ShardWeight::of(key.name.database, &key.name.key, &key.head)
            .filter(|it| it.version <= self.stamp && CacheQueue::of(rule, *it) == Some(queue));
        let victim = weight.filter(|_| is_oldest);
        let moved_to = weight.filter(|_| !is_oldest).map(|_| self.used);
        if victim.is_none_or(|it| it.version != self.stamp) {
            let requeue = CacheEffect::Requeue(self.name.clone(), self.stamp, moved_to);
            request.state.emit(ShardEffect::Cache(requeue));
        }
        if victim.is_some() {
            request.change(&mut key, KeyEffect::Delete);
            request.state.data.totals.evicted += 1;
        }
        (victim.map_or(0, |it| it.bytes), moved_to)
    }
}
