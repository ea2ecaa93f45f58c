//! The keys that a watcher must read again at a certain time, although nothing is committed.

use std::collections::{BTreeMap, BTreeSet};

use crate::dynamo::key::Key;
use crate::dynamo::quorum::Acks;

/// The most keys that are scheduled for one watcher.
pub(super) const REREAD_KEYS: usize = 10_000;

/// The memory for one such key, apart from its name.
const ENTRY_BYTES: usize = 256;

/// Why a key is read again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reread {
    /// A value expires. The owners commit its removal a few seconds later.
    Expiry,
    /// The last read failed, or [`is_provisional`].
    Retry,
}

/// At most one time for each key.
#[derive(Debug)]
pub struct Rereads<T> {
    by_time: BTreeMap<(T, Key), Reread>,
    by_key: BTreeMap<Key, T>,
    bytes: usize,
}

/// Whether a read needed fallbacks for its quorum. It may then have missed an earlier commit, and no
/// notice follows when the owners return.
pub fn is_provisional(acks: Acks, needed: usize) -> bool {
    acks.hinted > 0 && acks.home.min(acks.incoming.unwrap_or(usize::MAX)) < needed
}

fn entry_bytes(key: &Key) -> usize {
    ENTRY_BYTES + key.as_bytes().len()
}

impl<T> Default for Rereads<T> {
    fn default() -> Self {
        Self {
            by_time: BTreeMap::new(),
            by_key: BTreeMap::new(),
            bytes: 0,
        }
    }
}

impl<T: Ord + Copy> Rereads<T> {
    /// Replaces the time of a key. At the limit the latest entry is dropped, and its reason returned.
    pub fn set(&mut self, key: &Key, reread: Option<(T, Reread)>) -> Option<Reread> {
        if let Some((key, at)) = self.by_key.remove_entry(key) {
            self.bytes -= entry_bytes(&key);
            self.by_time.remove(&(at, key));
        }
        let ((at, why), key) = (reread?, key.detached());
        self.bytes += entry_bytes(&key);
        self.by_key.insert(key.clone(), at);
        self.by_time.insert((at, key), why);
        if self.by_key.len() <= REREAD_KEYS {
            return None;
        }
        self.drop_latest()
    }

    /// About how much memory the entries take.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Drops the latest entries until the rest takes at most these bytes. Returns whether a retry was
    /// among them.
    pub fn shrink_to(&mut self, bytes: usize) -> bool {
        let mut has_dropped_retry = false;
        while self.bytes > bytes {
            has_dropped_retry |= self.drop_latest() == Some(Reread::Retry);
        }
        has_dropped_retry
    }

    fn drop_latest(&mut self) -> Option<Reread> {
        let ((_, latest), why) = self.by_time.pop_last()?;
        self.bytes -= entry_bytes(&latest);
        self.by_key.remove(&latest);
        Some(why)
    }

    /// The earliest time.
    pub fn first(&self) -> Option<T> {
        self.by_time.first_key_value().map(|((at, _), _)| *at)
    }

    /// The keys that are due. Each stays so until it is [`set`](Self::set) again.
    pub fn due(&self, now: T, most: usize) -> BTreeSet<Key> {
        let due = self.by_time.keys().take_while(|(at, _)| *at <= now);
        due.take(most).map(|(_, key)| key.clone()).collect()
    }
}
