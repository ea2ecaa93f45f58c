//! The counts of one rule in the partitions that a node decides.
//!
//! A scan counts each partition, and commits adjust the result. A commit during the scan may count twice, which
//! is a negligible error.
//!
//! A small, busy cache has many times more tombstones than keys, so a scan would find few candidates. A
//! partition therefore keeps its evictable keys in memory while they fit.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

use serde::{Deserialize, Serialize};

use super::{Evictable, KeyWeight, SAMPLE_FACTOR};
use crate::dynamo::key::{Key, PARTITIONS, Partition};
use crate::dynamo::ring::CacheRule;

/// The memory of a key in the index, besides its name.
const INDEX_ENTRY_BYTES: usize = 128;

/// A round evicts this part of the share beyond the excess, so that rounds are not tiny.
const HEADROOM_PARTS: u64 = 32;
/// That headroom is at most about so many keys.
const HEADROOM_KEYS: u64 = 256;
/// The most keys of one round, on average.
const ROUND_KEYS: u64 = 2048;
/// The least keys of a sample, and of its part from one partition.
const LEAST_SAMPLE: u64 = 64;
const LEAST_STRIP: u64 = 16;

/// The most oversized keys that wait for a round. Further ones go in the order of their use.
const OVERSIZED_KEYS: usize = 64;

/// A pool counts as growing when it is this far above its lowest level. A burst into a small cache is less.
const GROWTH_BYTES: u64 = 4 << 20;

/// A rule's tombstones may take this part of the free space on a disk.
const TOMBSTONE_PARTS: u64 = 4;

/// What some partitions hold under one rule.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CacheFigures {
    /// The number of the partitions.
    pub partitions: u64,
    /// The keys with a value.
    pub keys: u64,
    /// The bytes of these keys and their values.
    pub bytes: u64,
    /// The stored bytes of the tombstones.
    pub tombstone_bytes: u64,
}

/// Why a node refuses the writes under a rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CacheRefusal {
    /// The keys take more than twice the size, and still grow.
    Overfull,
    /// The tombstones take too much of the disk.
    Tombstones,
}

/// See the module.
#[derive(Debug)]
pub struct CachePool {
    pub rule: CacheRule,
    /// Set by [`Self::review`].
    pub refusal: Option<CacheRefusal>,
    tallies: BTreeMap<Partition, PartitionTally>,
    /// The most memory for the index of one partition.
    index_limit: usize,
    /// The fewest bytes that these partitions have held together.
    lowest: u64,
    /// The partition that the last sample has ended with.
    sampled: Option<Partition>,
    /// Keys that alone exceed the share. In the order of their use, they would first push out all others.
    oversized: Vec<(Key, Evictable)>,
}

#[derive(Debug, Default)]
struct PartitionTally {
    /// Without the result of the scan, the sums can be negative.
    keys: i64,
    bytes: i64,
    tombstone_bytes: i64,
    is_counted: bool,
    index: BTreeMap<Key, Evictable>,
    index_bytes: usize,
    /// Set when the index has outgrown its memory: the number of keys that had fitted.
    overflowed_at: Option<usize>,
    /// The next sample begins after this key.
    cursor: Option<Key>,
}

/// What to evict next.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct EvictionRound {
    /// Keys that cannot stay, however recently they were used.
    pub oversized: Vec<(Key, Evictable)>,
    pub bytes: u64,
    /// The part of the sample that comes from memory.
    pub sample: Vec<(Key, Evictable)>,
    /// The parts that must be read from the disk.
    pub strips: Vec<SampleStrip>,
}

/// Consecutive keys of one partition. The partitions begin at random keys, so that the strips together are a
/// fair sample even if similar keys are used alike.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SampleStrip {
    pub partition: Partition,
    pub after: Option<Key>,
    pub keys: usize,
}

impl CacheFigures {
    /// Adds the figures of other partitions.
    pub fn add(&mut self, other: Self) {
        self.partitions += other.partitions;
        self.keys += other.keys;
        self.bytes += other.bytes;
        self.tombstone_bytes += other.tombstone_bytes;
    }

    /// The estimate for all partitions; `None` if these are none.
    pub fn of_cluster(self) -> Option<Self> {
        let scaled = |sum: u64| (sum * u64::from(PARTITIONS)).checked_div(self.partitions);
        Some(Self {
            partitions: self.partitions,
            keys: scaled(self.keys)?,
            bytes: scaled(self.bytes)?,
            tombstone_bytes: scaled(self.tombstone_bytes)?,
        })
    }
}

impl std::fmt::Display for CacheRefusal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Overfull => {
                "the cache holds more than twice its size, because its keys are permanent or are \
                 written faster than they are evicted; delete keys, give them lifetimes, or raise the size with \
                 `quorate cache set`"
            }
            Self::Tombstones => {
                "the tombstones of the cache take too much of the disk; see `reaping` in `quorate \
                 status` for what keeps them"
            }
        })
    }
}

impl PartitionTally {
    fn shift(&mut self, weight: KeyWeight, sign: i64) {
        match weight {
            KeyWeight::Absent => {}
            KeyWeight::Deleted(bytes) => self.tombstone_bytes += sign * bytes.cast_signed(),
            KeyWeight::Live(bytes) => {
                self.keys += sign;
                self.bytes += sign * bytes.cast_signed();
            }
        }
    }

    fn set_index(&mut self, key: &Key, entry: Option<Evictable>, limit: usize) {
        let bytes = INDEX_ENTRY_BYTES + key.as_bytes().len();
        match (entry, self.index.get_mut(key)) {
            (None, None) => {}
            (Some(entry), Some(known)) => *known = entry,
            (None, Some(_)) => {
                self.index.remove(key);
                self.index_bytes -= bytes;
            }
            (Some(_), None) if self.overflowed_at.is_some() => {}
            (Some(_), None) if self.index_bytes + bytes > limit => {
                self.overflowed_at = Some(std::mem::take(&mut self.index).len());
                self.index_bytes = 0;
            }
            (Some(entry), None) => {
                self.index.insert(key.detached(), entry);
                self.index_bytes += bytes;
            }
        }
    }

    /// The next keys of the index, in a circle.
    fn next_indexed(&mut self, count: usize) -> Vec<(Key, Evictable)> {
        let start = self.cursor.as_ref().map_or(Unbounded, Excluded);
        let circle = self.index.range((start, Unbounded)).chain(&self.index);
        let taken = circle.take(count.min(self.index.len()));
        let strip: Vec<_> = taken.map(|(key, entry)| (key.clone(), *entry)).collect();
        self.cursor = strip.last().map(|(key, _)| key.clone());
        strip
    }
}

impl CachePool {
    /// A pool without partitions.
    pub fn new(rule: CacheRule) -> Self {
        Self {
            rule,
            refusal: None,
            tallies: BTreeMap::new(),
            index_limit: 0,
            lowest: u64::MAX,
            sampled: None,
            oversized: Vec::new(),
        }
    }

    /// Makes these sorted partitions the pool, with so much memory for their indexes. New ones are not counted yet.
    pub fn hold(&mut self, partitions: &[Partition], index_bytes: usize) {
        self.index_limit = index_bytes / partitions.len().max(1);
        if !self.tallies.keys().eq(partitions) {
            let mut before = std::mem::take(&mut self.tallies);
            let tally = |it: &Partition| (*it, before.remove(it).unwrap_or_default());
            self.tallies = partitions.iter().map(tally).collect();
            self.lowest = u64::MAX;
            self.oversized.clear();
        }
    }

    /// Begins the count of a partition that has none, or whose keys now fit into the index.
    pub fn begin_count(&mut self) -> Option<Partition> {
        let has_shrunk = |it: &PartitionTally| {
            let keys = usize::try_from(it.keys).unwrap_or(0);
            it.overflowed_at.is_some_and(|fitted| 2 * keys < fitted)
        };
        let mut tallies = self.tallies.iter_mut();
        let (partition, tally) = tallies.find(|(_, it)| !it.is_counted || has_shrunk(it))?;
        *tally = PartitionTally::default();
        Some(*partition)
    }

    /// Adds a record that the count has found. A later commit of the key has precedence in the index.
    pub fn note_found(&mut self, key: &Key, weight: KeyWeight, entry: Option<Evictable>) {
        if let Some(tally) = self.tallies.get_mut(&key.hash().partition()) {
            tally.shift(weight, 1);
            if !tally.index.contains_key(key) {
                tally.set_index(key, entry, self.index_limit);
            }
        }
    }

    /// Ends a count. The partition's samples begin after `start`.
    pub fn end_count(&mut self, partition: Partition, start: Option<Key>) {
        if let Some(tally) = self.tallies.get_mut(&partition) {
            (tally.is_counted, tally.cursor) = (true, start);
        }
    }

    /// Drops the count of a partition, so that errors do not add up for ever.
    pub fn doubt(&mut self, partition: Partition) {
        if let Some(tally) = self.tallies.get_mut(&partition) {
            tally.is_counted = false;
        }
    }

    /// Adjusts the counts and the index after a commit. `entry` is set if the key is evictable now.
    pub fn note_change(&mut self, key: &Key, [was, is]: [KeyWeight; 2], entry: Option<Evictable>) {
        if let Some(tally) = self.tallies.get_mut(&key.hash().partition()) {
            tally.shift(was, -1);
            tally.shift(is, 1);
            tally.set_index(key, entry, self.index_limit);
            let is_oversized = |it: &Evictable| self.share().is_some_and(|share| it.bytes > share);
            if let Some(entry) = entry.filter(is_oversized)
                && self.oversized.len() < OVERSIZED_KEYS
            {
                self.oversized.push((key.detached(), entry));
            }
        }
    }

    /// Corrects an entry of the index that a sample has got, unless a commit has replaced it since.
    pub fn correct(&mut self, key: &Key, sampled: Evictable, found: Option<Evictable>) {
        let tally = self.tallies.get_mut(&key.hash().partition());
        if let Some(tally) = tally.filter(|it| it.index.get(key) == Some(&sampled)) {
            tally.set_index(key, found, self.index_limit);
        }
    }

    /// Notes where the scan of a strip has ended; `None` at the end of its partition.
    pub fn end_strip(&mut self, partition: Partition, last: Option<Key>) {
        if let Some(tally) = self.tallies.get_mut(&partition) {
            tally.cursor = last;
        }
    }

    /// The figures of the counted partitions.
    pub fn figures(&self) -> CacheFigures {
        let mut all = CacheFigures::default();
        for tally in self.tallies.values().filter(|it| it.is_counted) {
            all.add(CacheFigures {
                partitions: 1,
                keys: tally.keys.try_into().unwrap_or(0),
                bytes: tally.bytes.try_into().unwrap_or(0),
                tombstone_bytes: tally.tombstone_bytes.try_into().unwrap_or(0),
            });
        }
        all
    }

    /// The figures and the pool's share of the size, if every partition is counted.
    fn level(&self) -> Option<(CacheFigures, u64)> {
        let figures =
            Some(self.figures()).filter(|it| it.partitions == self.tallies.len() as u64)?;
        Some((figures, self.share()?))
    }

    fn share(&self) -> Option<u64> {
        let share = u128::from(self.rule.size?) * self.tallies.len() as u128;
        (share / u128::from(PARTITIONS)).try_into().ok()
    }

    /// Decides whether to refuse writes. The node's disk has `free` bytes, and holds `replicas` times the pool.
    pub fn review(&mut self, free: Option<u64>, replicas: u64) {
        let Some((figures, share)) = self.level() else {
            return;
        };
        self.lowest = self.lowest.min(figures.bytes);
        let is_overfull = figures.bytes / 2 > share && figures.bytes - self.lowest > GROWTH_BYTES;
        let tombstones = figures.tombstone_bytes * replicas;
        let lacks_space = free.is_some_and(|free| tombstones > free / TOMBSTONE_PARTS);
        let refusal = is_overfull.then_some(CacheRefusal::Overfull);
        self.refusal = refusal.or(lacks_space.then_some(CacheRefusal::Tombstones));
    }

    /// The next round, if the pool is known to exceed its share.
    pub fn next_round(&mut self) -> Option<EvictionRound> {
        let (figures, share) = self.level().filter(|(it, share)| it.bytes > *share)?;
        if !self.oversized.is_empty() {
            let oversized = std::mem::take(&mut self.oversized);
            return Some(EvictionRound {
                oversized,
                ..EvictionRound::default()
            });
        }
        let mean = figures.bytes.checked_div(figures.keys)?.max(1);
        let headroom = (share / HEADROOM_PARTS).min(HEADROOM_KEYS * mean);
        let bytes = (figures.bytes - share + headroom).min(ROUND_KEYS * mean);
        let wanted = (SAMPLE_FACTOR * bytes.div_ceil(mean)).max(LEAST_SAMPLE);
        let keys = wanted.div_ceil(figures.partitions).max(LEAST_STRIP);
        let [wanted, keys] = [wanted, keys].map(|it| usize::try_from(it).unwrap_or(usize::MAX));
        let mut order: Vec<Partition> = self.tallies.keys().copied().collect();
        let first = order.partition_point(|it| Some(*it) <= self.sampled);
        order.rotate_left(first);
        let (mut sample, mut strips) = (Vec::new(), Vec::new());
        for partition in order {
            if sample.len() + keys * strips.len() >= wanted {
                break;
            }
            let tally = self.tallies.get_mut(&partition)?;
            if tally.overflowed_at.is_some() {
                let after = tally.cursor.clone();
                strips.push(SampleStrip {
                    partition,
                    after,
                    keys,
                });
            } else {
                sample.extend(tally.next_indexed(keys));
            }
            self.sampled = Some(partition);
        }
        Some(EvictionRound {
            oversized: Vec::new(),
            bytes,
            sample,
            strips,
        })
    }
}
