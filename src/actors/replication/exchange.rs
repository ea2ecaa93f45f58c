//! The exchange of record states with another owner. Anti-entropy, repair, reaping, expiry and
//! retired partitions all use this one call.

use std::time::Duration;

use bytes::Bytes;

use crate::actors::peers::call::AskError;
use crate::actors::ring::node_context::NodeContext;
use crate::actors::store::merging::MergeError;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::Fault;
use crate::dynamo::reaping::Blocked;
use crate::dynamo::ring::Ring;
use crate::wire::entropy::{SyncCall, SyncReply};

/// Why work on a partition ended early. The next round tries again.
#[derive(Debug, thiserror::Error)]
pub(super) enum ExchangeError {
    #[error(transparent)]
    Asked(#[from] AskError),
    #[error(transparent)]
    Merge(#[from] MergeError),
    #[error("the local store does not answer: {0:?}")]
    Store(Fault),
    #[error("{0:?}")]
    Blocked(Blocked),
    #[error("the partition is moving to other nodes")]
    Moving,
    #[error("the digests are not computed yet")]
    NoDigests,
    #[error("a huge key is still being pulled")]
    HugeKey,
}

impl From<Fault> for ExchangeError {
    fn from(fault: Fault) -> Self {
        Self::Store(fault)
    }
}

/// Sends keys and their states to an owner, which merges them. The reply is not checked.
pub(crate) async fn send_states(
    node: &NodeContext,
    to: (&Ring, &NodeId),
    records: Vec<(Bytes, Option<Bytes>)>,
    time: Duration,
) -> Result<SyncReply, AskError> {
    let call = SyncCall::new(to.0.epoch, records);
    node.ask(to, "/peer/v1/merkle/sync", &call, time).await
}

/// Like [`send_states`]. Returns the owner's state of each key, or `None` where it equals the one
/// that was sent.
pub(super) async fn exchange_states(
    node: &NodeContext,
    to: (&Ring, &NodeId),
    records: Vec<(Bytes, Option<Bytes>)>,
    time: Duration,
) -> Result<Vec<Option<Bytes>>, AskError> {
    let sent = records.len();
    let reply = send_states(node, to, records, time).await?;
    if !reply.is_intact() || reply.states.len() != sent {
        return Err(AskError::Damaged);
    }
    Ok(reply.states)
}
