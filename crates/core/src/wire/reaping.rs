//! The messages for reaping tombstones.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Asks a member whether tombstones of some partitions may go.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SteadyCall {
    /// The epoch that the caller knows.
    pub epoch: u64,
    pub partitions: Vec<u16>,
}

/// A member's answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SteadyReply {
    /// The time since the last event on it that could delay a message, in milliseconds.
    pub steady_ms: u64,
    /// The requested partitions of which it holds records without owning them.
    pub leftovers: Vec<u16>,
}

/// Asks an owner to remove tombstones.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReapCall {
    /// The epoch that the caller knows.
    pub epoch: u64,
    /// The partition's number.
    pub partition: u16,
    /// Keys, and the encoded states on which all owners agree: exactly these are removed.
    pub records: Vec<(Bytes, Bytes)>,
}

/// The result of a removal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReapReply {
    /// How many of the records are not there any more.
    pub gone: u64,
}
