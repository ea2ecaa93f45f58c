//! What the replica of a shard, its executor and the executor's callers tell each other.

use actix::Message;
use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};

use crate::dynamo::node_id::NodeId;

/// From the replica to the executor, in order.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub enum ShardEvent {
    /// The next committed entries. This node has synced them too, so a checkpoint is never ahead of its log.
    Committed {
        entries: Vec<CommittedEntry>,
        /// Describes the last entry. A checkpoint stores it, and gives it back at the next start.
        place: Bytes,
        /// The executor drops it or sends on it when it is done, which bounds the entries in flight.
        applied: oneshot::Sender<()>,
    },
    /// This node leads in this term. Every earlier entry has been sent as `Committed`, and no earlier proposal can still
    /// enter the log.
    Leads(u64),
    /// The replica drops proposals and confirmations until the next `Leads`, which may name the same term.
    Follows,
    /// A majority has confirmed the leader of this term after the `Confirm` with this round arrived.
    Confirmed { term: u64, round: u64 },
    /// No entry follows until `Reload`. The executor drops the sender once no job reads the stored rows and no checkpoint writes them.
    Suspend(oneshot::Sender<()>),
    /// The executor forgets what it has in memory, and answers with the place of the stored rows.
    Reload(oneshot::Sender<Option<Bytes>>),
    /// The executor begins a checkpoint, if it can.
    Save,
    /// Needs no action. Its handling shows that the executor runs, and has seen all earlier events.
    Probe,
}

/// One entry of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommittedEntry {
    pub index: u64,
    /// `None` for Raft's own entries.
    pub payload: Option<Bytes>,
}

/// From the executor to the replica.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub enum ToReplica {
    /// Proposals enter the log in their order, and never in another term. If one is refused, `Follows` is sent, and some
    /// later ones may still enter.
    Propose { term: u64, payload: Bytes },
    /// Is answered by `Confirmed` or `Follows`.
    Confirm { term: u64, round: u64 },
    /// A synced checkpoint has this place.
    Checkpointed { place: Bytes },
    /// Whether the disk lacks the space for more data.
    DiskFull(bool),
}

/// The node whose executor has been told that it leads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leadership {
    pub node: NodeId,
    pub term: u64,
}

/// What happens on a caller's link to this node's executor. A link may reach a node that does not lead.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub enum CallerEvent {
    /// Dropping `replies` closes the link.
    Opened {
        link: u64,
        replies: mpsc::UnboundedSender<Bytes>,
    },
    Received {
        link: u64,
        message: Bytes,
    },
    Closed {
        link: u64,
    },
}
