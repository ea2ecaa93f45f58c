//! Causality: which writes of a key are known, and which requests they stand for.
//!
//! Dotted version vectors (Preguiça et al. 2012) with an exact cloud of single dots. A writer is
//! one node's serial order on one record; `n` counts its writes to that record without gaps,
//! which is what lets a vector entry claim "all of 1..n".

mod clock;
mod context;
mod intent;
mod ledger;
mod remembered;
mod shard_version;
mod stamp;

pub use clock::Clock;
pub use context::Context;
pub use intent::{AnchorVerdict, Intent, TransactionMarks};
pub use ledger::Ledger;
pub(super) use remembered::trim;
pub use remembered::{Reason, Remembered, RequestId};
pub use shard_version::ShardVersion;
pub use stamp::{Term, WriteStamp};

use super::node_id::Incarnation;

/// One node's serial order of writes on one record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct WriterId {
    /// The incarnation of the deciding node.
    pub incarnation: Incarnation,
    /// Drawn from the node's durable counter when it first decides a write to the record; never reused.
    pub ordinal: u64,
}

/// One write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Dot {
    /// The writer that decided it.
    pub writer: WriterId,
    /// Its number among this writer's writes to the record, from 1.
    pub n: u64,
}
