//! The keys and bytes under a prefix, by the next segment of their names.

use std::cmp::Reverse;
mod caches;

pub use caches::{CacheForecast, CacheRefusal, KeyWeight};

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// When a report reaches twice this number of groups, it keeps this many of the largest. The other groups are merged
/// into [`UsageReport::other`].
pub const MAX_GROUPS: usize = 2000;

/// Which keys to count.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageQuery {
    pub prefix: Bytes,
    /// Each of these bytes ends a segment.
    pub delimiters: Bytes,
    /// Keys with these prefixes are left out.
    pub except: Vec<Bytes>,
}

/// A number of keys, and their bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageSum {
    pub keys: u64,
    pub bytes: u64,
}

/// The numbers of keys and bytes that a scan has found under a prefix, for a set of partitions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageReport {
    /// The number of the partitions that were scanned.
    pub partitions: u64,
    /// Each group is a longer prefix that ends with a delimiter, or else one key.
    pub groups: BTreeMap<Bytes, UsageSum>,
    /// The keys of the groups that are left out.
    pub other: UsageSum,
    pub tombstones: UsageSum,

    /// The bytes of the keys without a lifetime.
    #[serde(default, skip_serializing_if = "crate::wire::is_zero")]
    pub permanent_bytes: u64,
}

impl UsageQuery {
    /// Whether a group is a prefix, and not one key.
    pub fn is_folder(&self, group: &[u8]) -> bool {
        let last = group.last().filter(|_| group.len() > self.prefix.len());
        last.is_some_and(|last| self.delimiters.contains(last))
    }

    fn group_of<'a>(&self, key: &'a [u8]) -> &'a [u8] {
        let mut rest = key.iter().enumerate().skip(self.prefix.len());
        let end = rest.find(|(_, byte)| self.delimiters.contains(byte));
        end.and_then(|(at, _)| key.get(..=at)).unwrap_or(key)
    }
}

impl UsageSum {
    fn add(&mut self, other: Self) {
        self.keys += other.keys;
        self.bytes += other.bytes;
    }
}

impl UsageReport {
    /// Counts a record that has the query's prefix.
    pub fn note(&mut self, query: &UsageQuery, key: &[u8], weight: KeyWeight) {
        match weight {
            _ if query.except.iter().any(|it| key.starts_with(it)) => {}
            KeyWeight::Absent => {}
            KeyWeight::Deleted(bytes) => self.tombstones.add(UsageSum { keys: 1, bytes }),
            KeyWeight::Expiring(bytes) | KeyWeight::Permanent(bytes) => {
                self.add(query.group_of(key), UsageSum { keys: 1, bytes });
                if weight == KeyWeight::Permanent(bytes) {
                    self.permanent_bytes += bytes;
                }
            }
        }
    }

    fn add(&mut self, group: &[u8], sum: UsageSum) {
        if let Some(known) = self.groups.get_mut(group) {
            return known.add(sum);
        }
        self.groups.insert(Bytes::copy_from_slice(group), sum);
        if self.groups.len() >= 2 * MAX_GROUPS {
            self.keep_largest(MAX_GROUPS);
        }
    }

    /// Adds the groups and the tombstones of other partitions.
    pub fn merge(&mut self, other: Self) {
        self.partitions += other.partitions;
        self.permanent_bytes += other.permanent_bytes;
        self.other.add(other.other);
        self.tombstones.add(other.tombstones);
        for (group, sum) in other.groups {
            self.add(&group, sum);
        }
    }

    /// Joins two reports on different keys, each of which has been extrapolated. The smaller sample describes both.
    #[must_use]
    pub fn beside(mut self, other: Self) -> Self {
        let partitions = self.partitions.min(other.partitions);

        self.merge(other);
        Self { partitions, ..self }
    }

    /// The groups, the largest first.
    pub fn ranked(&self) -> Vec<(Bytes, UsageSum)> {
        let mut groups = Vec::from_iter(self.groups.clone());
        groups.sort_by_key(|(_, sum)| Reverse(sum.bytes));
        groups
    }

    /// Merges all but the largest groups into [`Self::other`].
    pub fn keep_largest(&mut self, count: usize) {
        for (group, sum) in self.ranked().into_iter().skip(count) {
            self.groups.remove(&group);
            self.other.add(sum);
        }
    }

    /// Extrapolates the figures from the scanned partitions to this number of partitions.
    ///
    /// A group of a single key is not scaled. The further keys that are estimated from such a group are
    /// added to [`Self::other`].
    pub fn extrapolate(&mut self, partitions: u64) {
        let scanned = self.partitions.max(1);
        let more = |sum: UsageSum| UsageSum {
            keys: sum.keys * partitions.saturating_sub(scanned) / scanned,
            bytes: sum.bytes * partitions.saturating_sub(scanned) / scanned,
        };
        let mut unnamed = self.other;
        for sum in self.groups.values_mut() {
            if sum.keys > 1 {
                sum.add(more(*sum));
            } else {
                unnamed.add(*sum);
            }
        }
        self.other.add(more(unnamed));
        self.tombstones.add(more(self.tombstones));
        self.permanent_bytes += self.permanent_bytes * partitions.saturating_sub(scanned) / scanned;
    }

    /// All keys with a value.
    pub fn total(&self) -> UsageSum {
        let mut total = self.other;
        self.groups.values().for_each(|sum| total.add(*sum));
        total
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report<'a>(prefix: &'static str, keys: impl IntoIterator<Item = &'a str>) -> UsageReport {
        let query = UsageQuery {
            prefix: prefix.into(),
            delimiters: "/:".into(),
            except: vec!["a/lock:".into()],
        };
        let mut report = UsageReport {
            partitions: 1,
            ..UsageReport::default()
        };
        for key in keys {
            report.note(
                &query,
                key.as_bytes(),
                KeyWeight::Permanent(key.len() as u64),
            );
        }
        report
    }

    fn rows(report: &UsageReport) -> Vec<String> {
        let row = |(name, sum): (Bytes, UsageSum)| {
            format!(
                "{} {} {}",
                String::from_utf8_lossy(&name),
                sum.keys,
                sum.bytes
            )
        };
        report.ranked().into_iter().map(row).collect()
    }

    #[test]
    fn keys_are_grouped_at_the_next_delimiter_and_a_sample_is_scaled() {
        let mut found = report(
            "a/",
            [
                "a/u:1", "a/u:2:x", "a/v/1", "a/top:", "a/w", "a/", "a/lock:1",
            ],
        );
        assert_eq!(
            rows(&found),
            ["a/u: 2 12", "a/top: 1 6", "a/v/ 1 5", "a/w 1 3", "a/ 1 2"]
        );
        found.extrapolate(3);
        assert_eq!(rows(&found)[..2], ["a/u: 6 36", "a/top: 1 6"]);
        assert_eq!(
            found.total(),
            UsageSum {
                keys: 18,
                bytes: 84
            }
        );
    }

    #[test]
    fn many_small_groups_take_bounded_memory_and_hide_no_large_one() {
        let names = (0..20_000).map(|n| format!("{n}/x")).collect::<Vec<_>>();
        let found = report("", names.iter().flat_map(|name| [&**name, "big/1"]));
        assert!(found.groups.len() < 2 * MAX_GROUPS);
        assert_eq!(rows(&found)[0], "big/ 20000 100000");
        assert_eq!(found.total().keys, 40_000);
    }
}
