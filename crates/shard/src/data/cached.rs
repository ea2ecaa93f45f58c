//! What every replica keeps for the keys under cache rules: their counts, and the order in which they were written.
//!
//! Each key that may be evicted has a row in a queue of its [part](CachePart), under a *stamp*, which is a count of
//! writes. A write moves the row to the key's new version. The [evictor](crate::evictor) may move it to a later stamp.
//! The key's next write then does not find that row, which stays until the evictor reaches it.

use std::rc::Rc;

use bytes::Bytes;
use quorate_core::dynamo::key::KeyHash;
use quorate_core::dynamo::ring::CacheRule;
use serde::{Deserialize, Serialize};

use crate::cache_table::{CachePart, CacheTable};
use crate::data::{LoadedKey, ShardData};
use crate::effect::{CacheEffect, ShardKeyName, encoded};
use crate::head::KeyHead;
use crate::names::{CACHE_COUNTS, CACHE_QUEUE, CACHE_TABLE, row_name};
use crate::weight::ShardWeight;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum CacheQueue {
    /// Keys that each exceed the size of their cache. They go first, or they would displace all others.
    Oversized,
    Usual,
}

/// The default is an empty part.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct PartCounts {
    pub(crate) keys: u64,
    pub(crate) bytes: u64,
    pub(crate) permanent_bytes: u64,
    pub(crate) oversized_keys: u64,
    /// The keys from this position on are neither counted nor queued yet.
    pub(crate) uncounted_from: Option<u64>,
}

/// What a replica holds of its caches apart from the rows.
#[derive(Default)]
pub(crate) struct LoadedCaches {
    /// The hash of the row of `table`. The totals name the current one, also after effects were taken back.
    hash: u64,
    table: Rc<CacheTable>,
    /// The bytes by which each cache may grow before the evictor must look at it. Only a leader sets them.
    pub(crate) slack: Vec<u64>,
    pub(crate) needs_evictor: bool,
}

impl CacheQueue {
    /// `None` if the rule does not allow to evict the key.
    pub(crate) fn of(rule: &CacheRule, weight: ShardWeight) -> Option<Self> {
        if rule.only_expiring && weight.is_permanent {
            None
        } else if Some(weight.bytes) > rule.size {
            Some(Self::Oversized)
        } else {
            Some(Self::Usual)
        }
    }
}

impl ShardData {
    /// `None` if the shard has never had a cache.
    #[inline]
    pub(crate) fn cache_table(&mut self) -> Option<&Rc<CacheTable>> {
        let hash = self.totals.cache_table?;
        if self.caches.hash != hash {
            self.caches.table = Rc::new(self.decoded(CACHE_TABLE));
            self.caches.hash = hash;
        }
        Some(&self.caches.table)
    }

    #[inline]
    pub(crate) fn cache_part_of(&mut self, name: &ShardKeyName) -> Option<CachePart> {
        self.cache_table()?.part_of(name.database, &name.key)
    }

    fn part_start(&self, kind: u8, part: CachePart) -> Bytes {
        row_name(&self.start_of(kind, part.database), &[part.id], &[])
    }

    /// What the names of a queue's rows begin with. The stamp and the key follow.
    pub(crate) fn queue_start(&self, part: CachePart, queue: CacheQueue) -> Bytes {
        let start = self.start_of(CACHE_QUEUE, part.database);
        row_name(&start, &[part.id], &[queue as u8])
    }

    pub(crate) fn part_counts(&mut self, part: CachePart) -> PartCounts {
        self.decoded(&self.part_start(CACHE_COUNTS, part))
    }

    fn set_part_counts(&mut self, part: CachePart, counts: Option<&PartCounts>) {
        let name = self.part_start(CACHE_COUNTS, part);
        self.rows.put(&name, counts.map(encoded));
    }

    /// Counts the next version of a key.
    pub(crate) fn count_cached(&mut self, part: CachePart, key: &LoadedKey, next: &KeyHead) {
        let (name, mut counts) = (&key.name, self.part_counts(part));
        if (counts.uncounted_from).is_some_and(|from| from <= name.position()) {
            return;
        }
        let before = counts.bytes;
        for (head, is_added) in [(&key.head, false), (next, true)] {
            if let Some(weight) = ShardWeight::of(name.database, &name.key, head) {
                self.count_key(part, &mut counts, (&name.key, weight), is_added);
            }
        }
        self.set_part_counts(part, Some(&counts));
        if let Some(slack) = self.caches.slack.get_mut(part.cache) {
            *slack = slack.saturating_sub(counts.bytes.saturating_sub(before));
            self.caches.needs_evictor |= *slack == 0;
        }
    }

    fn count_key(
        &mut self,
        part: CachePart,
        counts: &mut PartCounts,
        (key, weight): (&[u8], ShardWeight),
        is_added: bool,
    ) {
        let rule = self.cache_table().and_then(|it| it.rules.get(part.cache));
        let queue = rule.and_then(|rule| CacheQueue::of(rule, weight));
        let is_oversized = queue == Some(CacheQueue::Oversized);
        let permanent = if weight.is_permanent { weight.bytes } else { 0 };
        for (sum, own) in [
            (&mut counts.keys, 1),
            (&mut counts.bytes, weight.bytes),
            (&mut counts.permanent_bytes, permanent),
            (&mut counts.oversized_keys, u64::from(is_oversized)),
        ] {
            *sum = if is_added { *sum + own } else { *sum - own };
        }
        if let Some(queue) = queue {
            let row = row_name(&self.queue_start(part, queue), &[weight.version], key);
            self.mark(&row, is_added);
        }
    }

    pub(crate) fn apply_to_caches(&mut self, effect: CacheEffect) {
        match effect {
            CacheEffect::Table(table) => self.replace_cache_table(&table),
            CacheEffect::Count(part, found) => {
                let mut counts = self.part_counts(part);
                for (key, weight) in &found.keys {
                    self.count_key(part, &mut counts, (key, *weight), true);
                }
                counts.uncounted_from = found.next;
                self.set_part_counts(part, Some(&counts));
            }
            CacheEffect::Requeue(name, from, to) => {
                let Some(part) = self.cache_part_of(&name) else {
                    return;
                };
                let start = self.queue_start(part, CacheQueue::Usual);
                self.mark(&row_name(&start, &[from], &name.key), false);
                if let Some(to) = to {
                    self.mark(&row_name(&start, &[to], &name.key), true);
                }
            }
        }
    }

    fn replace_cache_table(&mut self, table: &CacheTable) {
        let former = self.cache_table().cloned().unwrap_or_default();
        let lacks = |table: &CacheTable, part: CachePart| table.parts().all(|it| it.id != part.id);
        for ended in former.parts().filter(|it| lacks(table, *it)) {
            self.set_part_counts(ended, None);
            self.discard(&self.part_start(CACHE_QUEUE, ended));
        }
        for begun in table.parts().filter(|it| lacks(&former, *it)) {
            let counts = PartCounts {
                uncounted_from: (self.database(begun.database).keys > 0).then_some(0),
                ..PartCounts::default()
            };
            self.set_part_counts(begun, Some(&counts));
        }
        let row = encoded(table);
        self.totals.cache_table = Some(KeyHash::of(&row).as_u64());
        self.rows.put(CACHE_TABLE, Some(row));
    }
}
