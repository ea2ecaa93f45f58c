//! Messages of a partition's move: pages of records, digests to compare, and the flip.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::checksum;

/// Asks an owner for the next records of a partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PullCall {
    /// The epoch whose ring makes the caller an incoming owner.
    pub epoch: u64,
    /// The partition's number.
    pub partition: u16,
    /// The last key of the page before.
    pub after: Option<Bytes>,
    /// The most records to return.
    pub limit: usize,
}

/// A page of a partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PullReply {
    /// Keys and encoded states, in key order.
    pub records: Vec<(Bytes, Bytes)>,
    /// CRC-32C over keys and states, in order.
    pub checksum: u32,
    /// Whether this is the last page.
    pub last: bool,
    /// Records that the owner has and could not give, because they are damaged.
    #[serde(default)]
    pub damaged: usize,
}

fn parts(records: &[(Bytes, Bytes)]) -> impl Iterator<Item = &Bytes> {
    records.iter().flat_map(|(key, state)| [key, state])
}

impl PullReply {
    /// A page with its checksum.
    pub fn new(records: Vec<(Bytes, Bytes)>, last: bool) -> Self {
        let checksum = checksum(parts(&records));
        Self {
            records,
            checksum,
            last,
            damaged: 0,
        }
    }

    /// The approximate size of the page.
    pub fn bytes(&self) -> u64 {
        let weigh = |(key, state): &(Bytes, Bytes)| (key.len() + state.len()) as u64;
        self.records.iter().map(weigh).sum()
    }

    /// Whether the page arrived as it was sent.
    pub fn is_intact(&self) -> bool {
        checksum(parts(&self.records)) == self.checksum
    }
}

/// Asks an owner for the digest of a partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionCall {
    /// The epoch that the caller knows.
    pub epoch: u64,
    /// The partition's number.
    pub partition: u16,
}

/// Asks an owner to serve no more reads of a partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FlipCall {
    /// The epoch that the caller knows.
    pub epoch: u64,
    /// The partition's number.
    pub partition: u16,
    /// Whether the caller has pulled it from the callee, as far as it knows.
    #[serde(default)]
    pub pulled: bool,
}

/// The digest of a partition's records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DigestReply {
    /// The root over all records.
    pub root: u64,
    /// How many records there are.
    pub records: u64,
    /// Whether the owner has lost some of its own, and is pulling them itself.
    #[serde(default)]
    pub recovering: bool,
    /// Whether its check for a rollback is still pending.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unsure: bool,
}

impl DigestReply {
    /// Whether both have the same records.
    pub fn agrees(&self, other: &Self) -> bool {
        (self.root, self.records) == (other.root, other.records)
    }
}

/// Whether an old owner has durably stopped serving reads of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FlipReply {
    /// It has.
    Flipped,
    /// It is at another epoch.
    WrongEpoch,
    /// It does not own the partition, or it is not moving.
    NotMoving,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::state::tests::golden;

    #[test]
    fn a_page_that_changed_on_the_way_is_noticed() {
        let record = (Bytes::from_static(b"key"), Bytes::from_static(b"state"));
        let mut page = PullReply::new(vec![record], true);
        assert!(page.is_intact());
        page.records[0].1 = Bytes::from_static(b"stats");
        assert!(!page.is_intact());
    }

    /// As nodes of version 0.1.0 move partitions.
    #[test]
    fn the_messages_of_a_move_are_still_read_and_written() {
        let call = PullCall {
            epoch: 5,
            partition: 77,
            after: Some(Bytes::from_static(b"key")),
            limit: 256,
        };
        let record = (Bytes::from_static(b"key"), Bytes::from_static(b"state"));
        let page = PullReply::new(vec![record], true);
        let digest = DigestReply {
            root: 0x0102_0304_0506_0708,
            records: 3,
            recovering: false,
            unsure: false,
        };
        let partition = PartitionCall {
            epoch: 5,
            partition: 77,
        };
        let bytes = golden(include_str!("../../../../tests/golden/move-v1.hex"));
        let all = (call, page, partition, digest, FlipReply::Flipped);
        assert_eq!(rmp_serde::to_vec_named(&all).unwrap(), bytes);
        let read: (PullCall, PullReply, PartitionCall, DigestReply, FlipReply) =
            rmp_serde::from_slice(&bytes).unwrap();
        assert_eq!(read, all);
        // They flip with the same call, and do not say whether they have pulled.
        let old = rmp_serde::to_vec_named(&all.2).unwrap();
        let flip: FlipCall = rmp_serde::from_slice(&old).unwrap();
        assert_eq!((flip.epoch, flip.partition, flip.pulled), (5, 77, false));
        let new = rmp_serde::to_vec_named(&flip).unwrap();
        assert_eq!(rmp_serde::from_slice::<PartitionCall>(&new).unwrap(), all.2);
    }
}
