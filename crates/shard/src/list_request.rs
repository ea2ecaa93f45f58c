//! A node's request for one page of an HTTP list, and the leader's reply.

use bytes::Bytes;
use quorate_core::dynamo::listing::{KeyRange, Page};
use quorate_core::dynamo::record::{HugeMark, State, ValueType};
use serde::{Deserialize, Serialize};

use crate::effect::ShardKeyName;
use crate::versioned::VersionedValue;

/// Its reply is a [`ShardPage`] as MessagePack. The caller has checked the grants.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ShardList {
    /// The random id of the shard's generation.
    pub shard: u64,
    /// The epoch in which keys have last changed their engine, as the node knows it. Without it, the page also has the keys
    /// that the shard stores and does not serve.
    pub switched: Option<u64>,
    pub range: KeyRange,
    /// The beginnings of the keys, in the order of their records. They do not overlap.
    pub prefixes: Vec<ShardKeyName>,
    pub limit: usize,
    pub with_values: bool,
    pub with_estimate: bool,
    /// Whether expired keys are listed too, which needs no time.
    pub without_time: bool,
}

pub type ShardPage = Result<Page<ShardListEntry>, ListRefusal>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ListRefusal {
    /// A key expires, and the cluster's time is unknown.
    TimeUnknown,
    /// Some of its keys are closed, or the node does not know where they are.
    Moved,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ShardListEntry {
    pub record: Bytes,
    /// The type and the expiry of each of its concurrent values.
    pub values: Vec<(Option<ValueType>, Option<u64>)>,
    /// The size of its value as JSON, which is an estimate for a large value with entries.
    pub bytes: u64,
    /// Whether it is this site's copy of a shared key, which may be outdated.
    pub is_copy: bool,
    pub(crate) value: Option<VersionedValue>,
}

impl ShardListEntry {
    /// Its value, if the list has asked for values. A huge one has no entries.
    pub fn take_state(&mut self) -> Option<State> {
        let mut state = self.value.take()?.into_state();
        if let Some(excerpt) = &mut state.entries.excerpt {
            excerpt.huge = Some(HugeMark {
                bytes: usize::try_from(self.bytes).unwrap_or(usize::MAX),
                ..HugeMark::default()
            });
        }
        Some(state)
    }
}
