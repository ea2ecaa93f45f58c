//! Replica operations between nodes: one POST or frame carries a batch of them, MessagePack with named
//! fields. States and clocks travel as the bytes that `wire::state` makes.

mod codec;
mod size;

pub(super) use codec::{decode_clock, encode_clock};
pub use size::request_size;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::pack::Malformed;
use super::state::{StateError, encode_state};
use super::trace::TraceId;
pub use crate::dynamo::coordinator::DecideReply;
use crate::dynamo::key::Key;
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::Wanted;
use crate::dynamo::ring::OwnerSet;
pub use crate::dynamo::update::AppliedWrite;
use crate::dynamo::update::{DecideRequest, RefusalKind, WriteRefusal};
use crate::dynamo::version::WriterId;

/// The header that names the calling node. Any holder of the secret may claim any name.
pub const FROM_HEADER: &str = "x-quorate-from";
/// Where a node takes batches.
pub const BATCH_PATH: &str = "/peer/v1/batch";
/// Where a node lists its keys.
pub const KEYS_PATH: &str = "/peer/v1/keys";

/// Many operations of one node for another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Batch {
    /// The epoch of the sender's ring.
    pub epoch: u64,
    /// What to do, in order.
    pub ops: Vec<Op>,
    /// Decisions whose replies, in earlier batches, have reached their coordinators.
    pub confirmed: Vec<u128>,
    /// Whether all operations are decisions that may be answered with [`DecideReply::Unsynced`].
    pub ahead: bool,
}

/// One operation and the time left for it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Op {
    pub key: Key,
    /// The role in which the node is addressed.
    pub set: OwnerSet,
    /// The time until the caller's deadline.
    pub left: Duration,
    /// The request that it is part of.
    pub trace: Option<TraceId>,
    /// The most bytes of a record that the caller has memory for.
    pub room: Option<usize>,
    /// Whether the write may add to its key even when space has run out, as described at
    /// [`WriteOperation::has_allowance`](crate::dynamo::coordinator::WriteOperation).
    pub has_allowance: bool,
    /// For the merge of an exclusive write: its writer.
    pub claimant: Option<WriterId>,
    /// What to do.
    pub action: Action,
}

/// A replica operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Return the state, or an excerpt.
    Read(Wanted),
    /// Merge this encoded state or excerpt.
    Write(Bytes),
    /// Apply a client's write.
    Decide(Arc<DecideRequest>),
    /// A call of release 0.7.0 about a lock or a strong key. It is refused, as by a node that is too busy.
    Refused,
}

/// The answer to a [`Batch`]: one result per operation, in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BatchReply {
    /// The epoch of the answering node's ring.
    pub epoch: u64,
    /// One result per operation.
    pub results: Vec<Result<Done, Fault>>,
}

/// The result of a replica operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Done {
    /// The state, encoded.
    Read(Option<Bytes>),
    /// Merged and durable.
    Written,
    /// The outcome of a decision.
    Decide(DecideReply),
}

impl From<WriteRefusal> for DecideReply {
    fn from(refusal: WriteRefusal) -> Self {
        let has_state = refusal.kind != RefusalKind::RequestReused;
        let encoded = has_state.then(|| encode_state(&refusal.state));
        Self::Refused(refusal, encoded.unwrap_or_default())
    }
}

/// Why bytes are not a message.
#[derive(Debug, thiserror::Error)]
pub enum PeerMessageError {
    /// Not MessagePack of this shape.
    #[error("malformed peer message: {0}")]
    Malformed(#[from] Malformed),
    /// A key that no client could have written.
    #[error("a peer message names an invalid key")]
    Key,
    /// A clock or state that does not decode.
    #[error("a peer message holds an invalid clock: {0}")]
    State(#[from] StateError),
}

#[cfg(test)]
mod tests;
