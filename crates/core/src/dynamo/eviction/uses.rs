//! When the clients of one node have last used each key. All its threads share the table.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// A slot holds the time in its low bits, which last until the year 2109, and a part of the hash in the others.
const TIME: u64 = (1 << 42) - 1;

/// The slots that one key may take.
const WAYS: usize = 4;

/// A table of fixed size. A new key displaces the least recently used one of its slots, so the table forgets
/// only what is old.
#[derive(Debug)]
pub struct UseTable(Box<[[AtomicU64; WAYS]]>);

impl UseTable {
    /// A table that takes about so many bytes.
    pub fn new(bytes: usize) -> Self {
        let buckets = (bytes / size_of::<[AtomicU64; WAYS]>()).max(1);
        Self((0..buckets).map(|_| Default::default()).collect())
    }

    /// Notes the use of the key with this hash. Of two concurrent calls one may be lost.
    pub fn note(&self, hash: u64, now: u64) {
        let rank = |slot: &&AtomicU64| {
            let held = slot.load(Relaxed);
            (!is_same_key(held, hash), held & TIME)
        };
        if let Some(slot) = self.slots(hash).min_by_key(rank) {
            slot.store(hash & !TIME | now & TIME, Relaxed);
        }
    }

    /// The time of the last use; 0 if none is known.
    pub fn last_use(&self, hash: u64) -> u64 {
        let held = self.slots(hash).map(|slot| slot.load(Relaxed));
        let own = held.filter(|held| is_same_key(*held, hash));
        own.map(|held| held & TIME).max().unwrap_or(0)
    }

    fn slots(&self, hash: u64) -> impl Iterator<Item = &AtomicU64> {
        let place = usize::try_from((hash & TIME) % self.0.len() as u64).unwrap_or(0);
        self.0.get(place).into_iter().flatten()
    }
}

fn is_same_key(held: u64, hash: u64) -> bool {
    (held ^ hash) & !TIME == 0
}
