//! The backup of one node, as it is sent and as it is stored. It does not depend on the engine.
//!
//! ```text
//! "quorate backup 1\n" | block …
//! block: 4 bytes length | 4 bytes CRC-32C | MessagePack of a BackupBlock     (numbers big-endian)
//! ```
//!
//! The head comes first, then blocks of items, then the totals. A node that cannot go on sends its
//! reason instead. `tests/golden/backup-v1` is a whole backup.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use super::record::record_parts;
use crate::dynamo::node_id::NodeId;
use crate::limits::MAX_PEER_MESSAGE_BYTES;

/// The first bytes. The number is the version of the format.
pub const BACKUP_START: &[u8] = b"quorate backup 1\n";
const BEFORE_VERSION: &[u8] = b"quorate backup ";

/// A block of items is full at this size.
pub const BLOCK_BYTES: usize = 256 * 1024;
/// The last item of a block may be a record of the largest size.
const MAX_BLOCK_BYTES: usize = 2 * MAX_PEER_MESSAGE_BYTES;
const BLOCK_HEADER: usize = 8;

/// A node's answer at `/backup`: the nodes that a backup of its cluster needs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupRoster {
    /// The answering node.
    pub node: NodeId,
    /// The id of its cluster.
    pub cluster: String,
    /// The epoch of its ring.
    pub epoch: u64,
    /// The admin address of each member.
    pub members: BTreeMap<NodeId, String>,
    /// Former members that still run, to hand over their hints.
    pub parting: Vec<NodeId>,
    /// The cluster's time, if the node knows it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_ms: Option<u64>,
    /// Whether the ring has strong keys, which members of release 0.7.0 may still write.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_strong_keys: bool,
    /// Whether one snapshot must have the rows of a shard.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_shard: bool,
}

/// Identifies a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupHead {
    /// The node's name.
    pub node: NodeId,
    /// The id of its cluster.
    pub cluster: String,
    /// The epoch of the ring in the snapshot.
    pub epoch: u64,
    /// The id of its data directory.
    pub data_id: u64,
    /// Its boot number just before the snapshot.
    pub boot: u64,
    /// About its number of records, hints and rows just before the snapshot, for showing progress.
    pub estimate: u64,
    /// Whether the node leads the shard, and so sends its rows after all other items.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_shard: bool,
}

/// One piece of a store. Values are as the engine keeps them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StoredItem {
    /// The name and value of a piece of metadata.
    #[serde(rename = "n")]
    Note(String, Bytes),
    /// A key and its record.
    #[serde(rename = "r")]
    Record(Bytes, Bytes),
    /// The target of a hint, its key and its record.
    #[serde(rename = "h")]
    Hint(NodeId, Bytes, Bytes),
    /// The generation of a row of a paged record, its number and the row. Such items follow the records.
    #[serde(rename = "p")]
    Row(u64, u64, Bytes),
    /// The name of a row of the shard, and its content. A large content goes on in further items with that name.
    #[serde(rename = "s")]
    ShardRow(Bytes, Bytes),
}

/// The numbers of items.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct BackupTotals {
    /// Pieces of metadata.
    pub notes: u64,
    /// Records, including tombstones.
    pub records: u64,
    pub hints: u64,
    /// Rows of paged records. Release 0.6.0 has none.
    #[serde(default, skip_serializing_if = "super::is_zero")]
    pub rows: u64,
    #[serde(default, skip_serializing_if = "super::is_zero")]
    pub shard_rows: u64,
    /// The items among these that were already damaged in the store.
    pub damaged: u64,
}

/// One part of a node's backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum BackupBlock {
    /// The first block.
    Head(BackupHead),
    /// Some items.
    Items(Vec<StoredItem>),
    /// The last block.
    End(BackupTotals),
    /// Why the node cannot go on.
    Failed(String),
}

/// Why the bytes are not a node's whole backup.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BackupFormatError {
    /// The first bytes are wrong.
    #[error("it does not begin like a backup")]
    Foreign,
    /// The version is unknown.
    #[error("it has a format that this version of quorate does not read")]
    Newer,
    /// The block at this offset has a wrong length or checksum, or is out of place.
    #[error("the block at byte {0} is damaged")]
    Damaged(u64),
    /// The last block is missing.
    #[error("it is cut off after byte {0}")]
    Truncated(u64),
    /// The node has sent its reason to stop.
    #[error("{}", .0.escape_debug())]
    Failed(String),
}

impl StoredItem {
    /// Its approximate size in a block.
    pub fn size(&self) -> usize {
        match self {
            Self::Note(name, value) => name.len() + value.len(),
            Self::Record(key, record) | Self::Hint(_, key, record) => key.len() + record.len(),
            Self::Row(.., row) => 16 + row.len(),
            Self::ShardRow(name, content) => 16 + name.len() + content.len(),
        }
    }
}

impl BackupTotals {
    /// The number of items apart from metadata.
    pub fn items(&self) -> u64 {
        self.records + self.hints + self.rows + self.shard_rows
    }

    /// Counts an item. Returns whether it is intact.
    pub fn count(&mut self, item: &StoredItem) -> bool {
        let (count, is_intact) = match item {
            StoredItem::Note(..) => (&mut self.notes, true),
            StoredItem::Record(_, record) => (&mut self.records, record_parts(record).is_ok()),
            StoredItem::Hint(_, _, record) => (&mut self.hints, record_parts(record).is_ok()),
            StoredItem::Row(.., row) => (&mut self.rows, record_parts(row).is_ok()),
            StoredItem::ShardRow(..) => (&mut self.shard_rows, true),
        };
        *count += 1;
        self.damaged += u64::from(!is_intact);
        is_intact
    }
}

impl BackupBlock {
    /// The block with its length and checksum.
    pub fn encode(&self) -> Bytes {
        // These types always serialize, and a reader would refuse an empty block.
        let body = rmp_serde::to_vec_named(self).unwrap_or_default();
        let mut out = Vec::with_capacity(BLOCK_HEADER + body.len());
        out.put_u32(u32::try_from(body.len()).unwrap_or(u32::MAX));
        out.put_u32(crc32c::crc32c(&body));
        out.put_slice(&body);
        out.into()
    }
}

/// Checks and decodes a node's backup piece by piece. It keeps only the unfinished block.
#[derive(Debug, Default)]
pub struct BackupDecoder {
    buffer: BytesMut,
    /// The offset of the buffer in the whole.
    offset: u64,
    head: Option<BackupHead>,
    totals: BackupTotals,
    has_ended: bool,
}

impl BackupDecoder {
    /// Takes the next bytes, and returns the items of the blocks that they complete.
    pub fn push(&mut self, bytes: &[u8]) -> Result<Vec<StoredItem>, BackupFormatError> {
        self.buffer.extend_from_slice(bytes);
        let mut all = Vec::new();
        while let Some((at, block)) = self.block()? {
            match (block, &self.head) {
                (BackupBlock::Failed(why), _) => return Err(BackupFormatError::Failed(why)),
                (BackupBlock::Head(head), None) => self.head = Some(head),
                (BackupBlock::Items(items), Some(_)) => {
                    for item in &items {
                        self.totals.count(item);
                    }
                    all.extend(items);
                }
                (BackupBlock::End(totals), Some(_)) if totals == self.totals => {
                    self.has_ended = true;
                }
                _ => return Err(BackupFormatError::Damaged(at)),
            }
        }
        Ok(all)
    }

    /// The head, once it has arrived.
    pub fn head(&self) -> Option<&BackupHead> {
        self.head.as_ref()
    }

    /// The head and the totals, if the bytes so far are a whole backup.
    pub fn finish(&self) -> Result<(BackupHead, BackupTotals), BackupFormatError> {
        let head = self.head.clone().filter(|_| self.has_ended);
        let length = self.offset + self.buffer.len() as u64;
        Ok((
            head.ok_or(BackupFormatError::Truncated(length))?,
            self.totals,
        ))
    }

    /// The next block and its offset, if it is complete.
    fn block(&mut self) -> Result<Option<(u64, BackupBlock)>, BackupFormatError> {
        if self.offset == 0 {
            match self.buffer.get(..BACKUP_START.len()) {
                None => return Ok(None),
                Some(BACKUP_START) => self.advance(BACKUP_START.len()),
                Some(start) if start.starts_with(BEFORE_VERSION) => {
                    return Err(BackupFormatError::Newer);
                }
                Some(_) => return Err(BackupFormatError::Foreign),
            }
        }
        let (at, damaged) = (self.offset, BackupFormatError::Damaged(self.offset));
        if self.has_ended && !self.buffer.is_empty() {
            return Err(damaged);
        }
        let Some((mut header, rest)) = self.buffer.split_at_checked(BLOCK_HEADER) else {
            return Ok(None);
        };
        let (length, sum) = (header.get_u32() as usize, header.get_u32());
        let body = match rest.get(..length) {
            None if length <= MAX_BLOCK_BYTES => return Ok(None),
            Some(body) if crc32c::crc32c(body) == sum => body,
            Some(_) | None => return Err(damaged),
        };
        let block = rmp_serde::from_slice(body).or(Err(damaged))?;
        self.advance(BLOCK_HEADER + length);
        Ok(Some((at, block)))
    }

    fn advance(&mut self, length: usize) {
        self.buffer.advance(length);
        self.offset += length as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::record::encode_record;

    fn items() -> Vec<StoredItem> {
        let (record, target) = (encode_record(b"state", None), NodeId::new("n2").unwrap());
        vec![
            StoredItem::Note("ring".to_owned(), "r".into()),
            StoredItem::Record(Bytes::from_static(b"\xff\0"), record.clone()),
            StoredItem::Record("damaged".into(), "no record".into()),
            StoredItem::Hint(target, "k".into(), record),
        ]
    }

    /// The start, the head, the items and the end.
    fn parts() -> [Bytes; 4] {
        let head = BackupHead {
            node: NodeId::new("n1").unwrap(),
            cluster: "c".to_owned(),
            epoch: 1,
            data_id: 2,
            boot: 3,
            estimate: 4,
            has_shard: false,
        };
        let totals = BackupTotals {
            notes: 1,
            records: 2,
            rows: 0,
            shard_rows: 0,
            hints: 1,
            damaged: 1,
        };
        [
            BACKUP_START.into(),
            BackupBlock::Head(head).encode(),
            BackupBlock::Items(items()).encode(),
            BackupBlock::End(totals).encode(),
        ]
    }

    fn decode(bytes: &[u8], piece: usize) -> Result<Vec<StoredItem>, BackupFormatError> {
        let (mut decoder, mut all) = (BackupDecoder::default(), Vec::new());
        for piece in bytes.chunks(piece) {
            all.extend(decoder.push(piece)?);
        }
        decoder.finish().map(|_| all)
    }

    #[test]
    fn a_backup_is_read_in_pieces_of_any_size() {
        for piece in [1, 7, 4096] {
            assert_eq!(decode(&parts().concat(), piece), Ok(items()));
        }
    }

    #[test]
    fn every_flipped_bit_and_every_truncation_is_refused() {
        let whole = parts().concat();
        for at in 0..whole.len() {
            let cut = BackupFormatError::Truncated(at as u64);
            assert_eq!(decode(&whole[..at], 64), Err(cut));
            for bit in 0..8 {
                let mut flipped = whole.clone();
                flipped[at] ^= 1 << bit;
                assert!(decode(&flipped, 64).is_err(), "bit {bit} of byte {at}");
            }
        }
    }

    #[test]
    fn a_missing_repeated_or_misplaced_block_is_refused() {
        let parts = parts();
        let orders: [&[usize]; 5] = [
            &[0, 1, 3],
            &[0, 2, 3],
            &[0, 1, 1, 2, 3],
            &[0, 1, 2, 2, 3],
            &[0, 1, 2, 3, 2],
        ];
        for order in orders {
            let bytes: Vec<u8> = order.iter().flat_map(|n| parts[*n].clone()).collect();
            let refused = decode(&bytes, 64);
            let is_damaged = matches!(refused, Err(BackupFormatError::Damaged(_)));
            assert!(is_damaged, "{order:?}: {refused:?}");
        }
        let newer = decode(b"quorate backup 2\n", 64);
        assert_eq!(newer, Err(BackupFormatError::Newer));
    }
}
