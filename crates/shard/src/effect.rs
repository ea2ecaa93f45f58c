//! What the log carries. A leader runs commands, and every replica applies the effects that they leave.
//!
//! An entry is an [`EntryHeader`] and then its effects, each as one value of MessagePack.

use std::ops::Range;

use bytes::Bytes;
use quorate_commands::grants::record_of;
use quorate_core::dynamo::listing::sweep::RingPosition;
use quorate_core::dynamo::record::ValueType;
use quorate_core::dynamo::record::list::ListEnd;
use quorate_core::dynamo::shard_scope::split_record;
use serde::{Deserialize, Serialize};

use crate::cache_table::{CachePart, CacheTable};
use crate::head::ReplacedKey;
use crate::keyed_writes::IdempotentWrite;
use crate::tree::TreeChange;
use crate::weight::WeighedKeys;

/// A key as a Redis client names it.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ShardKeyName {
    pub database: u8,
    pub key: Bytes,
}

/// Names an entry for good. One process leads a term, and never uses a number twice.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EntryName {
    pub(crate) term: u64,
    pub(crate) number: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct EntryHeader {
    pub(crate) name: EntryName,
    /// The entry whose effects the leader had applied last. Replicas skip an entry that does not follow it.
    pub(crate) after: EntryName,
    /// The count of writes after its last effect.
    pub(crate) writes: u64,
    /// The cluster's time when it was proposed, if the leader knew it. An entry with a flush counts as a millisecond later,
    /// so the time of a flush selects exactly the entries before it.
    pub(crate) time: Option<u64>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ShardEffect {
    #[serde(rename = "k")]
    OnKey(ShardKeyName, KeyEffect),
    /// Gives a key another name in its database.
    #[serde(rename = "r")]
    Rename(ShardKeyName, Bytes),
    #[serde(rename = "f")]
    Flush(u8),
    /// The new caller's id is the count of writes.
    #[serde(rename = "o")]
    OpenCaller,
    /// The same for a caller in another site.
    #[serde(rename = "v")]
    OpenGuest,
    #[serde(rename = "e")]
    EndCaller(u64),
    /// A caller, one of its slots, and the encoded answer to that slot's batch.
    #[serde(rename = "a")]
    Answered(u64, u64, Bytes),
    /// A caller has popped these elements. The pop's id is the count of writes.
    #[serde(rename = "h")]
    Hold(u64, HeldPop),
    /// A caller and its pop, whose elements can no longer return.
    #[serde(rename = "l")]
    Release(u64, u64),
    /// The write before it had an `Idempotency-Key`.
    #[serde(rename = "i")]
    Keyed(IdempotentWrite),
    #[serde(rename = "c")]
    Cache(CacheEffect),
    #[serde(rename = "s")]
    Sharing(SharingEffect),
    /// The encoded table of the keys that the shard serves.
    #[serde(rename = "t")]
    KeyTable(Bytes),
    /// The shard was recovered for this time. The count of writes leaps beyond any that the lost entries had.
    #[serde(rename = "g")]
    Generation(u64),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum KeyEffect {
    /// Replaces the key by JSON, or by bytes of a media type, with this expiry. The leader adds what it has replaced.
    #[serde(rename = "p")]
    Put(Bytes, Option<Bytes>, Option<u64>, Option<ReplacedKey>),
    /// Sets or removes entries. It creates an absent key, and removes one that loses its last entry. The leader adds
    /// whether the key had no row.
    #[serde(rename = "e")]
    Edit(ValueType, Vec<TreeChange>, bool),
    /// Removes these places of the value's order.
    #[serde(rename = "r")]
    Remove(Range<usize>),
    #[serde(rename = "x")]
    Renew(Option<u64>),
    #[serde(rename = "d")]
    Delete,
    /// Adds the encoded former record of a key that has moved here.
    #[serde(rename = "c")]
    Former(Bytes),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum CacheEffect {
    #[serde(rename = "t")]
    Table(CacheTable),
    /// Counts the next keys that a part had before its rule.
    #[serde(rename = "c")]
    Count(CachePart, WeighedKeys),
    /// Moves a key's row in the usual queue from one stamp to another, or removes it.
    #[serde(rename = "q")]
    Requeue(ShardKeyName, u64, Option<u64>),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum SharingEffect {
    /// The encoded table of spans.
    #[serde(rename = "t")]
    Table(Bytes),
    /// Adds a record to the outbox: the leader's run, and the effects of some whole requests.
    #[serde(rename = "r")]
    Record(u64, Bytes),
    /// Removes the records up to this number, which have so many bytes.
    #[serde(rename = "x")]
    Trim(u64, u64),
    /// Sets or removes the row that describes a copy from another site.
    #[serde(rename = "i")]
    Inbox(Option<Bytes>),
    /// The id of a copy, the number of a piece, and its effects.
    #[serde(rename = "p")]
    Piece(u64, u64, Bytes),
    #[serde(rename = "d")]
    DiscardPieces(u64),
}

/// The elements of a pop that is not final, in the order in which they were popped.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct HeldPop {
    pub(crate) list: ShardKeyName,
    pub(crate) end: ListEnd,
    pub(crate) elements: Vec<Bytes>,
}

impl ShardKeyName {
    /// The name under which HTTP, grants and rules know the key.
    pub fn record(&self) -> Bytes {
        record_of(self.database, &self.key)
    }

    pub fn of_record(record: &Bytes) -> Self {
        let (database, key) = split_record(record);
        Self { database, key }
    }

    /// Its place in the order of `SCAN`, which is the same on the ring.
    pub(crate) fn position(&self) -> u64 {
        RingPosition::of(&self.record()).0
    }

    /// Another key of its database.
    pub(crate) fn renamed(&self, key: &Bytes) -> Self {
        Self {
            database: self.database,
            key: key.clone(),
        }
    }
}

/// Appends a value as MessagePack.
#[expect(clippy::expect_used, reason = "these types always fit into a vector")]
pub(crate) fn append_encoded(out: &mut Vec<u8>, value: &impl Serialize) {
    rmp_serde::encode::write(out, value).expect("a value of MessagePack");
}

/// A value as `MessagePack`, without the names of its fields.
pub fn encoded(value: &impl Serialize) -> Bytes {
    let mut out = Vec::with_capacity(64);
    append_encoded(&mut out, value);
    out.into()
}
