//! The version of a key on a shard, in the forms that clocks and tags have.

use serde::{Deserialize, Serialize};

use super::{Context, Dot, WriterId};
use crate::dynamo::key::fmix64;
use crate::dynamo::node_id::Incarnation;

/// Marks the writer that stands for a shard. The counter of a node never reaches it.
const SHARD_ORDINAL: u64 = u64::MAX;

/// A shard orders all writes of its keys, so it is their only writer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardVersion {
    /// The random id of the shard's generation.
    pub shard: u64,
    /// The shard's count of writes at the key's latest change. For an absent key, it is the count at the read.
    pub writes: u64,
}

impl ShardVersion {
    /// The version that a context stands for, if it has no other writer than a shard.
    pub fn of(context: &Context) -> Option<Self> {
        let &[(only, writes)] = context.vector() else {
            return None;
        };
        let shard = only.incarnation.0;
        (only.ordinal == SHARD_ORDINAL && context.cloud().is_empty())
            .then_some(Self { shard, writes })
    }

    /// The version that a dot stands for, if its value has come from a shard.
    pub fn of_dot(dot: Dot) -> Option<Self> {
        (dot.writer.ordinal == SHARD_ORDINAL).then_some(Self {
            shard: dot.writer.incarnation.0,
            writes: dot.n,
        })
    }

    pub fn writer_of(shard: u64) -> WriterId {
        WriterId {
            incarnation: Incarnation(shard),
            ordinal: SHARD_ORDINAL,
        }
    }

    pub fn dot(self) -> Dot {
        Dot {
            writer: Self::writer_of(self.shard),
            n: self.writes,
        }
    }

    /// It covers this version and all earlier ones.
    pub fn context(self) -> Context {
        Context::from_parts(vec![(Self::writer_of(self.shard), self.writes)], Vec::new())
    }

    /// The key's `ETag`. It does not depend on the entries, so a condition costs the same at any size.
    pub fn tag(self) -> u64 {
        fmix64(self.shard ^ fmix64(self.writes))
    }
}
