//! What a node tells the other members and operators about its part of a cache.

use serde::{Deserialize, Serialize};

use crate::dynamo::key::PARTITIONS;
use crate::dynamo::ring::CacheRule;

/// The totals of the keys under one cache rule, for a set of partitions.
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
    /// The part of `bytes` that belongs to keys without a lifetime.
    #[serde(default, skip_serializing_if = "crate::wire::is_zero")]
    pub permanent_bytes: u64,
}

/// Why a node refuses the writes under a rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CacheRefusal {
    /// Eviction cannot bring the cache back to its size.
    Overfull,
    /// The tombstones take too much of the disk.
    Tombstones,
}

/// One member's part of a cache.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolReport {
    pub prefix: String,
    pub figures: CacheFigures,
    pub refusal: Option<CacheRefusal>,
}

impl CacheFigures {
    /// Adds the figures of other partitions.
    pub fn add(&mut self, other: Self) {
        self.partitions += other.partitions;
        self.keys += other.keys;
        self.bytes += other.bytes;
        self.tombstone_bytes += other.tombstone_bytes;
        self.permanent_bytes += other.permanent_bytes;
    }

    /// Extrapolates these figures to all partitions. `None` if the figures cover no partition.
    pub fn of_cluster(self) -> Option<Self> {
        let scaled = |sum: u64| (sum * u64::from(PARTITIONS)).checked_div(self.partitions);
        Some(Self {
            partitions: self.partitions,
            keys: scaled(self.keys)?,
            bytes: scaled(self.bytes)?,
            tombstone_bytes: scaled(self.tombstone_bytes)?,
            permanent_bytes: scaled(self.permanent_bytes)?,
        })
    }

    /// The bytes that the rule does not allow to evict.
    pub(super) fn kept_bytes(self, rule: &CacheRule) -> u64 {
        if rule.only_expiring {
            self.permanent_bytes
        } else {
            0
        }
    }

    /// The bytes that the rule allows to evict.
    pub fn evictable_bytes(self, rule: &CacheRule) -> u64 {
        self.bytes.saturating_sub(self.kept_bytes(rule))
    }

    /// The bytes that the whole cache has left for evictable keys. `self` must be the sum of all members' figures.
    ///
    /// Missing partitions count as empty, so that an estimate never makes a cache refuse writes. While the deciding
    /// owner of a partition changes, two members may report that partition. The sum is then scaled down.
    pub fn room(self, rule: &CacheRule) -> u64 {
        let scaled = self.of_cluster().unwrap_or_default();
        let kept = self.kept_bytes(rule).min(scaled.kept_bytes(rule));
        rule.size.unwrap_or(u64::MAX).saturating_sub(kept)
    }
}

/// The part of a cache's room that belongs to a node that decides this number of partitions.
pub(in crate::dynamo) fn share_of(room: u64, partitions: u64) -> u64 {
    let share = u128::from(room) * u128::from(partitions) / u128::from(PARTITIONS);
    share.try_into().unwrap_or(u64::MAX)
}

impl std::fmt::Display for CacheRefusal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Overfull => {
                "eviction cannot bring the cache back to its size, because its keys are permanent or are \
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
