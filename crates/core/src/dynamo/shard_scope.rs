//! The keys that a shard holds instead of the ring, and the refusal of work that would look for them on the ring.

use bytes::Bytes;

use super::key::Key;
use super::listing::{KeyRange, last_of};
use super::ring::{CacheRule, Ring};
use super::sites::Linking;

/// The number of Redis databases.
pub const DATABASES: u8 = 16;

/// The prefix of each of them.
const PREFIXES: [&str; DATABASES as usize] = [
    "redis/0/",
    "redis/1/",
    "redis/2/",
    "redis/3/",
    "redis/4/",
    "redis/5/",
    "redis/6/",
    "redis/7/",
    "redis/8/",
    "redis/9/",
    "redis/10/",
    "redis/11/",
    "redis/12/",
    "redis/13/",
    "redis/14/",
    "redis/15/",
];

/// Which keys of a node are on the shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShardScope {
    NoKeys,
    /// The keys of all Redis databases. The record of the scripts is not among them.
    RedisKeys,
}

/// The shard does not support this operation, which is named by a noun. Nothing was done.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "--redis-shard keeps the keys under redis/0/ to redis/15/ on the shard, which does not support {0}"
)]
pub struct ShardRefusal(pub &'static str);

impl ShardScope {
    fn prefixes(self) -> impl Iterator<Item = &'static [u8]> {
        let prefixes: &[&str] = match self {
            Self::NoKeys => &[],
            Self::RedisKeys => &PREFIXES,
        };
        prefixes.iter().map(|prefix| prefix.as_bytes())
    }

    /// The database of a key on the shard, and its name there.
    pub fn split(self, key: &Key) -> Option<(u8, Bytes)> {
        let record = key.as_bytes();
        let mut databases = (0..).zip(self.prefixes());
        let (number, prefix) = databases.find(|(_, prefix)| record.starts_with(prefix))?;
        Some((number, record.slice(prefix.len()..)))
    }

    /// Whether the shard may hold a key with this prefix.
    pub fn overlaps(self, prefix: &[u8]) -> bool {
        (self.prefixes()).any(|own| own.starts_with(prefix) || prefix.starts_with(own))
    }

    /// The database that has all keys with this prefix, if they are on the shard.
    pub fn database_of(self, prefix: &[u8]) -> Option<usize> {
        self.prefixes().position(|own| prefix.starts_with(own))
    }

    /// The parts of these prefixes that are on the shard and not before the range. They are sorted, and each lies in
    /// one database.
    pub fn parts_of(self, within: &[Bytes], range: &KeyRange) -> Vec<Key> {
        let mut parts = Vec::new();
        for prefix in within {
            if self.database_of(prefix).is_some() {
                parts.push(prefix.clone());
            } else {
                let covered = self.prefixes().filter(|own| own.starts_with(prefix));
                parts.extend(covered.map(Bytes::from_static));
            }
        }
        parts.sort_unstable();
        let start = range.start();
        let ahead = parts.into_iter().filter(|part| last_of(part) > start);
        ahead.filter_map(|part| Key::new(part).ok()).collect()
    }

    /// Refuses an operation on a key of the shard.
    pub fn check_key(self, key: &Key, operation: &'static str) -> Result<(), ShardRefusal> {
        (self.split(key)).map_or(Ok(()), |_| Err(ShardRefusal(operation)))
    }

    /// Each database that may have keys with this prefix, and what their names there begin with.
    pub fn split_prefix(self, prefix: &[u8]) -> impl Iterator<Item = (u8, Bytes)> {
        (0..).zip(self.prefixes()).filter_map(move |(number, own)| {
            let rest = (prefix.strip_prefix(own)).or(own.starts_with(prefix).then_some(&[][..]));
            Some((number, Bytes::copy_from_slice(rest?)))
        })
    }

    /// Whether the shard has all keys with this prefix.
    pub fn has_all(self, prefix: &[u8]) -> bool {
        self.database_of(prefix).is_some()
    }

    /// Whether keys of the shard may be evicted under this rule of the ring.
    pub fn has_cache(self, ring: &Ring, rule: &CacheRule) -> bool {
        (self.prefixes()).any(|own| ring.cache_rules_within(own).any(|it| it == rule))
    }

    /// Whether the sites of this list share keys of the shard.
    pub fn is_shared(self, linking: &Linking) -> bool {
        linking.list.sites.len() > 1 && self.prefixes().any(|it| linking.list.shared.overlaps(it))
    }

    /// Refuses a ring under which a shared key of the shard has no home among the sites. A site that is alone needs none.
    pub fn check_ring(self, ring: &Ring) -> Result<(), ShardRefusal> {
        let Some(list) = ring.membership.linking.as_ref().map(|it| &it.list) else {
            return Ok(());
        };
        let named = list.shared.all().iter().chain(list.homes.keys());
        let borders = self.prefixes().map(|it| -> &[u8] { it });
        let mut borders = borders.chain(named.map(String::as_bytes));
        let lacks_home = |border: &[u8]| {
            let home = list.home_of(border);
            let has_home = home.map_or(list.sites.len() == 1, |it| list.sites.contains(it.1));
            self.has_all(border) && list.shared.has(border) && !has_home
        };
        if borders.any(lacks_home) {
            return Err(ShardRefusal(
                "sharing them without a home; first run `quorate site home PREFIX SITE` with a site that stays",
            ));
        }
        Ok(())
    }
}
