//! The events and commands of a write's coordinator.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::ReplicaTarget;
use crate::dynamo::coordinator::{Failure, ReadAnswer, WriteAnswer};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::Fault;
use crate::dynamo::update::{AppliedWrite, DecideRequest, WriteRefusal};
use crate::dynamo::version::{Context, WriterId};

/// What happens to a write.
#[derive(Debug)]
pub enum WriteEvent {
    /// The result of [`WriteCommand::AwaitTime`].
    TimeAwaited,
    /// The result of [`WriteCommand::Compare`].
    Compared(Result<Context, Fault>),
    /// The result of [`WriteCommand::Read`].
    Read(Result<ReadAnswer, Failure>),
    /// This node's own store has applied the write and still syncs it. Its reply follows.
    Syncing(AppliedWrite),
    /// The result of [`WriteCommand::Decide`].
    Decided(Result<DecideReply, Fault>),
    /// The result of [`WriteCommand::Replicate`].
    Replicated {
        /// The replica.
        target: ReplicaTarget,
        /// The epoch under which it was asked.
        epoch: u64,
        /// Whether it holds the state durably.
        outcome: Result<(), Fault>,
    },
    /// The result of [`WriteCommand::Wake`].
    Woken,
    /// The write's deadline has passed.
    Deadline,
}

/// A deciding owner's reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DecideReply {
    /// The write is applied and durable there.
    Applied(AppliedWrite),
    /// It is applied. The deciding owner counts only once it has acknowledged the state like any replica.
    Unsynced(AppliedWrite),
    /// It is refused. The bytes are the judged state, encoded.
    Refused(WriteRefusal, Bytes),
}

/// What a write needs done. Every call must end in its event by its deadline.
#[derive(Debug)]
pub enum WriteCommand {
    /// Wait briefly until the cluster's time is known.
    AwaitTime,
    /// Ask an owner for its context, under this epoch.
    Compare(NodeId, u64),
    /// Read the key from a quorum.
    Read {
        /// Whether an owner must be among its replicas.
        needs_owner: bool,
        /// Whether an excerpt of a large record will do, without any entries.
        takes_excerpt: bool,
    },
    /// Ask a node to decide the write.
    Decide {
        /// The node.
        target: ReplicaTarget,
        /// The epoch of the ring.
        epoch: u64,
        write: Arc<DecideRequest>,
        /// Whether the node may report the new state before its sync.
        is_early: bool,
        /// The deadline of the call.
        until: Duration,
    },
    /// Ask a node to merge a state. If that is an excerpt and the node lacks its base, the deciding owner supplies it.
    Replicate {
        /// The node.
        target: ReplicaTarget,
        /// The epoch of the ring.
        epoch: u64,
        /// The state, encoded.
        state: Bytes,
        /// For an exclusive write: its writer. The node must then [confirm](crate::dynamo::update::confirm) the write.
        claimant: Option<WriterId>,
        /// The deadline of the call.
        until: Duration,
    },
    /// Send [`WriteEvent::Woken`] at this time.
    Wake(Duration),
    /// Answer the client. This comes once.
    Answer(Result<WriteAnswer, Failure>),
    /// Store a hint for an owner that has missed the write. No event follows.
    Hint(MissedOwner),
}

/// An owner that lacks a write. Its hint does not count for the quorum; it brings the owner up to
/// date within seconds of its return.
#[derive(Debug)]
pub struct MissedOwner {
    pub owner: NodeId,
    /// The nodes to ask, until one keeps the hint.
    pub keepers: Vec<NodeId>,
    /// The state, encoded. An excerpt makes no hint: the deciding owner supplies it on the owner's return.
    pub state: Bytes,
}
