//! The keys that a request of a client with `CLIENT TRACKING` has used, as its node learns them.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The keys of one request.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrackedReport {
    /// The count of writes at the request's end. Only a later [notice](crate::ShardNotice) is news to its client.
    pub moment: u64,
    pub has_flushed: bool,
    /// By their records.
    pub keys: BTreeMap<Bytes, TrackedUse>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrackedUse {
    pub is_read: bool,
    pub is_written: bool,
}

/// The report of the running request.
pub(crate) struct TrackedDraft {
    pub(crate) author: u64,
    pub(crate) keys: BTreeMap<Bytes, TrackedUse>,
    pub(crate) bytes: usize,
}

impl TrackedDraft {
    pub(crate) fn by(author: u64) -> Self {
        Self {
            author,
            keys: BTreeMap::new(),
            bytes: 0,
        }
    }
}
