//! Listing keys in the order of the ring. A page then ends at a number instead of a key, which is
//! what a cursor of Redis has to be.
//!
//! A partition is stored in the order of its keys, so any part of it costs a scan of all of it. A
//! page therefore holds whole partitions, unless it would have more than [`MAX_SWEPT`] keys.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::dynamo::key::{KeyHash, Partition};

/// The most keys on a page. Keys with the same position stay together, even beyond it.
pub const MAX_SWEPT: usize = 10_000;

/// The upper 53 bits of a key's hash. Clients in JavaScript cannot hold a larger number.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RingPosition(pub u64);

/// Asks for a page in the order of the ring.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RingSweep {
    /// The first position of the page.
    pub from: RingPosition,
    /// No further partition is begun after so many keys.
    pub enough: usize,
}

/// Of the keys that are offered in any order, those with the lowest positions.
#[derive(Debug)]
pub struct LowestKeys<T> {
    groups: BTreeMap<RingPosition, Vec<T>>,
    count: usize,
    limit: usize,
    end: Option<RingPosition>,
}

impl RingPosition {
    const BITS: u32 = 53;

    /// The position of a key.
    pub fn of(key: &[u8]) -> Self {
        Self(KeyHash::of(key).as_u64() >> (u64::BITS - Self::BITS))
    }

    /// The first position of a partition.
    pub fn start_of(partition: Partition) -> Self {
        Self(u64::from(partition.number()) << (Self::BITS - u8::BITS))
    }

    /// The partition of this position, and those after it.
    pub fn partitions(self) -> impl Iterator<Item = Partition> {
        let first = self.0 >> (Self::BITS - u8::BITS);
        Partition::all().filter(move |partition| u64::from(partition.number()) >= first)
    }
}

impl<T> LowestKeys<T> {
    /// Keeps at most `limit` keys, all of them before `end`.
    pub fn new(limit: usize, end: Option<RingPosition>) -> Self {
        Self {
            groups: BTreeMap::new(),
            count: 0,
            limit,
            end,
        }
    }

    /// How many keys are kept.
    pub fn count(&self) -> usize {
        self.count
    }

    /// Whether a key at this position could be kept.
    pub fn admits(&self, position: RingPosition) -> bool {
        self.end.is_none_or(|end| position < end)
    }

    /// Offers a key. It may displace those with the highest position.
    pub fn offer(&mut self, position: RingPosition, key: T) {
        if !self.admits(position) {
            return;
        }
        self.groups.entry(position).or_default().push(key);
        self.count += 1;
        while self.count > self.limit
            && self.groups.len() > 1
            && let Some((last, keys)) = self.groups.pop_last()
        {
            (self.count, self.end) = (self.count - keys.len(), Some(last));
        }
    }

    /// The first position whose keys are not kept; `None` if all are.
    pub fn end(&self) -> Option<RingPosition> {
        self.end
    }

    /// The keys with their positions, in the order of the ring.
    pub fn into_keys(self) -> impl Iterator<Item = (RingPosition, T)> {
        let groups = self.groups.into_iter();
        groups.flat_map(|(position, keys)| keys.into_iter().map(move |key| (position, key)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_fits_into_a_double_and_lies_in_the_partition_of_its_key() {
        for key in (0..5000).map(|n| format!("k{n}").into_bytes()) {
            let (position, partition) = (RingPosition::of(&key), KeyHash::of(&key).partition());
            assert!(position.0 < 1 << 53 && RingPosition::start_of(partition) <= position);
            assert_eq!(position.partitions().next(), Some(partition));
        }
        assert_eq!(RingPosition(1 << 53).partitions().next(), None);
    }

    #[test]
    fn the_lowest_keys_are_kept_and_those_of_one_position_are_never_divided() {
        for (offered, kept, end) in [
            (&[5, 1][..], &[1, 5][..], None),
            (&[9, 5, 1, 7, 3], &[1, 3], Some(5)),
            (&[5, 5, 1, 5, 6], &[1], Some(5)),
            (&[1, 1, 1, 2], &[1, 1, 1], Some(2)),
        ] {
            let mut lowest = LowestKeys::new(2, None);
            for at in offered {
                lowest.offer(RingPosition(*at), *at);
            }
            assert_eq!(lowest.end(), end.map(RingPosition));
            assert!(
                lowest
                    .into_keys()
                    .map(|(_, key)| key)
                    .eq(kept.iter().copied())
            );
        }
    }
}
