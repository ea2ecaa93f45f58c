//! The requests of the node that moves keys, and the leader's replies.

use bytes::Bytes;
use quorate_core::dynamo::command::{HeldValue, KeyCommand, MovedValues, RingVersion};
use serde::{Deserialize, Serialize};

/// Its reply is a [`MoveReply`] as MessagePack.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct MoveRequest {
    /// It runs only under the table that was changed in this epoch.
    pub table: u64,
    pub step: MoveStep,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum MoveStep {
    /// Reads these records, or the first of them.
    Read(Vec<Bytes>),
    /// Replaces keys that the shard does not hold.
    Write(Vec<KeyInTransit>),
    /// Adds further entries to the copy of this record.
    Extend(Bytes, HeldValue),
    /// Runs commands on the copy of this record, as of a time.
    Run(Bytes, Vec<KeyCommand>, u64),
    /// Succeeds if no request can change a closed key any more.
    Check,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct KeyInTransit {
    pub record: Bytes,
    /// The shard's count of writes at the key's latest change, if it comes from there.
    pub version: u64,
    pub on_ring: Option<RingVersion>,
    pub values: MovedValues,
}

impl KeyInTransit {
    /// A key that keeps no version.
    pub fn of(record: &Bytes, values: MovedValues) -> Self {
        Self {
            record: record.clone(),
            version: 0,
            on_ring: None,
            values,
        }
    }
}

/// Only [`Self::Done`] has changed anything.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum MoveReply {
    Done(Vec<KeyInTransit>),
    /// The leader has an earlier table, does not know the time, or holds a pop of a closed key.
    NotYet,
    /// It has a later table.
    Outdated,
    DisksFull,
    /// This record is a stream, or is too large for the target.
    Unfit(Bytes),
}
