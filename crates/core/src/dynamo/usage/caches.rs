//! What a key weighs under a cache rule, and what such a rule would do to the keys that are stored now.

use serde::{Deserialize, Serialize};

use super::UsageReport;
use crate::dynamo::ring::CacheRule;

/// The kind and the size with which a record counts in a usage report.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum KeyWeight {
    #[default]
    Absent,
    /// A tombstone, with its stored bytes.
    Deleted(u64),
    /// A key whose values all have a lifetime, with the bytes of its name and its values.
    Expiring(u64),
    /// Any other key with a value, with the bytes of its name and its values.
    Permanent(u64),
}

/// Why a cache refuses writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum CacheRefusal {
    #[serde(other)]
    #[error(
        "eviction cannot bring the cache back to its size, because its keys are permanent or are written faster than they are evicted; delete keys, give them lifetimes, or raise the size with `quorate cache set`"
    )]
    Overfull,
}

/// The predicted effect of a cache rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CacheForecast {
    /// About how many bytes would be evicted at once.
    pub evicted_bytes: u64,
    /// Whether the permanent keys alone would fill the cache, so that it refuses writes.
    pub is_blocked: bool,
}

impl CacheForecast {
    /// The forecast from a report on all keys under the rule.
    pub fn of(rule: &CacheRule, all: &UsageReport) -> Self {
        let kept = if rule.only_expiring {
            all.permanent_bytes
        } else {
            0
        };
        let room = rule.size.unwrap_or(u64::MAX).saturating_sub(kept);
        Self {
            evicted_bytes: all.total().bytes.saturating_sub(kept).saturating_sub(room),
            is_blocked: room == 0,
        }
    }
}
