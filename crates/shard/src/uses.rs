//! When the clients of one node have last used each key. All its threads share the table.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A slot holds the time in this many low bits, which suffice until the year 2109. The other bits hold
/// a part of the key's hash.
const TIME_BITS: u32 = 42;
const TIME: u64 = (1 << TIME_BITS) - 1;

/// The slots that one key may take.
const WAYS: usize = 4;

/// The size of a slot in a [`UsePage`], in bytes. `PAGE_SLOTS` is the maximum number of slots in a page.
const SAVED_BYTES: usize = 12;
const PAGE_SLOTS: usize = 1 << 16;

/// A part of a [`UseTable`], in the form in which a stopping node saves it and sends it to other nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsePage {
    /// The number of the buckets in the whole table.
    pub buckets: u64,
    /// For each used slot, 4 bytes with the number of its bucket, and then the slot's 8 bytes. Both are big-endian.
    pub slots: Bytes,
    /// Release 0.7.0 sends and saves pages of the ring's keys, whose times mean something else.
    #[serde(default)]
    pub is_of_shard: bool,
}

/// A table of fixed size. A new key takes the least recently used slot of its bucket, so the table
/// forgets only old uses.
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
        if let Some(slot) = self.slot_for(self.bucket_of(hash), hash) {
            slot.store(hash & !TIME | now & TIME, Relaxed);
        }
    }

    /// The time of the last use; 0 if none is known.
    pub fn last_use(&self, hash: u64) -> u64 {
        let held = self
            .slots(self.bucket_of(hash))
            .map(|slot| slot.load(Relaxed));
        let own = held.filter(|held| is_same_key(*held, hash));
        own.map(|held| held & TIME).max().unwrap_or(0)
    }

    /// Returns the whole content of the table as pages.
    pub fn pages(&self) -> impl Iterator<Item = UsePage> {
        let slots = self.0.as_flattened().iter().map(|slot| slot.load(Relaxed));
        let mut used = slots.enumerate().filter(|(_, held)| *held != 0);
        std::iter::from_fn(move || {
            let mut slots = Vec::new();
            for (place, held) in used.by_ref().take(PAGE_SLOTS) {
                slots.extend(u32::try_from(place / WAYS).ok()?.to_be_bytes());
                slots.extend(held.to_be_bytes());
            }
            let buckets = self.0.len() as u64;
            (!slots.is_empty()).then(|| UsePage {
                buckets,
                slots: slots.into(),
                is_of_shard: true,
            })
        })
    }

    /// Adds the uses from a page of another table, which may have any size. An added use only replaces an older use.
    pub fn merge(&self, page: &UsePage) {
        let (own, theirs) = (self.0.len() as u128, u128::from(page.buckets.max(1)));
        for &[b0, b1, b2, b3, ref held @ ..] in page.slots.as_chunks::<SAVED_BYTES>().0 {
            let bucket = u128::from(u32::from_be_bytes([b0, b1, b2, b3]));
            let held = u64::from_be_bytes(*held);
            // A slot lacks most of its key's hash, so the key's exact bucket is unknown. The slot is copied to every
            // bucket whose range of hashes overlaps that of its original bucket.
            for bucket in bucket * own / theirs..((bucket + 1) * own).div_ceil(theirs).min(own) {
                let slot = self.slot_for(bucket, held);
                if let Some(slot) = slot.filter(|it| it.load(Relaxed) & TIME < held & TIME) {
                    slot.store(held, Relaxed);
                }
            }
        }
    }

    /// The buckets divide the low bits of the hashes into equal ranges.
    fn bucket_of(&self, hash: u64) -> u128 {
        (u128::from(hash & TIME) * self.0.len() as u128) >> TIME_BITS
    }

    /// The key's own slot in a bucket, or else the least recently used one.
    fn slot_for(&self, bucket: u128, hash: u64) -> Option<&AtomicU64> {
        self.slots(bucket).min_by_key(|slot| {
            let held = slot.load(Relaxed);
            (!is_same_key(held, hash), held & TIME)
        })
    }

    fn slots(&self, bucket: u128) -> impl Iterator<Item = &AtomicU64> {
        let bucket = usize::try_from(bucket).ok().and_then(|it| self.0.get(it));
        bucket.into_iter().flatten()
    }
}

fn is_same_key(held: u64, hash: u64) -> bool {
    (held ^ hash) & !TIME == 0
}
