//! The messages for removing keys in batches, as a flush does.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Where a node reports the keys for which it has writes that the caller lacks.
pub const COMPARE_PATH: &str = "/peer/v1/removal/compare";
/// Takes a page of the last uses of cached keys from a node that stops.
pub const KEEP_USES_PATH: &str = "/peer/v1/removal/keep-uses";
/// Where a node deletes the next keys of a flush.
pub const FLUSH_PATH: &str = "/peer/v1/removal/flush";

/// Asks an owner about keys that are to be removed. The owner answers with the positions in `keys` of the keys for
/// which it has a write that the caller lacks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompareCall {
    /// The epoch that the caller knows.
    pub epoch: u64,
    /// Each key, with the caller's encoded context.
    pub keys: Vec<(Bytes, Bytes)>,
}

/// How far a node has come with a flush.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FlushCursor {
    /// The partition's number.
    pub partition: u16,
    /// The last key of that partition that the flush has processed.
    pub after: Option<Bytes>,
}

/// Asks a node to delete some keys of the partitions that it decides.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FlushCall {
    /// Sorted, and not overlapping.
    pub prefixes: Vec<Bytes>,
    pub from: FlushCursor,
    /// A deadline in cluster time. The node deletes only records that it has read before the deadline. After it, the
    /// flush may already have been answered, and the client may have written new values.
    pub until: u64,
}

/// The result of a [`FlushCall`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FlushReply {
    /// The deleted keys whose tombstones have missed the write quorum.
    pub unsettled: Vec<Bytes>,
    /// The position at which the next call continues. `None` if the node has finished the flush.
    pub next: Option<FlushCursor>,
}
