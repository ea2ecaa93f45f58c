//! Which keys leave a cache, and when.
//!
//! The partitions that a node decides are its *pool*. The node keeps the pool within the pool's share of the
//! rule's size. It takes a sample of the keys, asks all members when they have last used them, and removes the
//! least recently used ones.

mod pool;
#[cfg(test)]
mod tests;
mod uses;

pub use pool::{CacheFigures, CachePool, CacheRefusal, EvictionRound, SampleStrip};
pub use uses::UseTable;

use super::key::Key;

/// A sample has this many times the bytes that are evicted from it. Redis has the same default.
const SAMPLE_FACTOR: u64 = 5;

/// What a record counts for under a cache rule, and in a report of usage.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum KeyWeight {
    #[default]
    Absent,
    /// A tombstone, with its stored bytes.
    Deleted(u64),
    /// A key with a value, with the bytes of both.
    Live(u64),
}

/// A key that its rule allows to evict.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Evictable {
    /// The bytes of the key and its values.
    pub bytes: u64,
    /// The cluster's time of its latest write.
    pub written: u64,
}

/// The least recently used keys of a sample that together have `bytes`. `uses` has the time of each key's last
/// use, or 0. A small sample gives at most its older half, since the rest may be in use.
pub fn least_recently_used(
    sample: Vec<(Key, Evictable)>,
    uses: &[u64],
    bytes: u64,
) -> Vec<(Key, Evictable)> {
    let most = sample.len().div_ceil(2);
    let mut ranked: Vec<_> = sample.into_iter().zip(uses).collect();
    ranked.sort_unstable_by_key(|((_, key), used)| key.written.max(**used));
    let mut missing = bytes;
    let is_needed = |(_, key): &(Key, Evictable)| {
        let before = missing;
        missing = missing.saturating_sub(key.bytes);
        before > 0
    };
    let oldest = ranked.into_iter().map(|(key, _)| key).take(most);
    oldest.take_while(is_needed).collect()
}
