//! The goal, the events and the commands of a strong key's coordinator.

use std::time::Duration;

use bytes::Bytes;

use crate::dynamo::coordinator::{
    DecideReply, Failure, Knowledge, ReadAnswer, WriteAnswer, WriteOperation,
};
use crate::dynamo::key::Partition;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::{State, Wanted};
use crate::dynamo::update::DecideRequest;
use crate::dynamo::version::{Term, WriteStamp};

/// What the coordinator of a strong key knows beyond that of an ordinary one.
pub trait StrongKnowledge: Knowledge {
    /// The highest term that is known to have begun.
    fn term(&self, partition: Partition) -> Term;
    /// Whether another node is failing or silent. An operator's mark does not count.
    fn has_lost(&self, node: &NodeId) -> bool;
    /// Whether the node's disk is known to be full.
    fn is_full(&self, node: &NodeId) -> bool;
    /// The cluster's time, or a guess of it.
    fn estimated_time(&self) -> u64;
}

/// What a client wants of the key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StrongGoal {
    Read(Wanted),
    Write,
}

/// What an owner reports beside its state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CopyHeader {
    /// Its promise, which it has read before the record.
    pub promise: Term,
    /// The stamp as it counts under the key's rule.
    pub stamp: WriteStamp,
    /// Whether the state came as a fenced write, or the key is absent.
    pub is_first_hand: bool,
}

/// A state for a fenced write.
#[derive(Debug)]
pub enum FencedState {
    /// As the holder has encoded it.
    Decided(Bytes),
    Read(Box<State>),
}

/// What happens to a request. Each call names its round, so that the replies to earlier attempts are ignored.
#[derive(Debug)]
pub enum StrongEvent {
    /// The result of [`StrongCommand::Look`]. The state may be left out unless
    /// [the machine needs it](super::StrongMachine::needs_state).
    Looked {
        round: u32,
        owner: NodeId,
        outcome: Result<(CopyHeader, Option<State>), Fault>,
    },
    /// The result of [`StrongCommand::Decide`], with the stamp of the state in it. This node's own store may first report
    /// [`DecideReply::Unsynced`], and then its final reply.
    Decided {
        round: u32,
        outcome: Result<(DecideReply, WriteStamp), Fault>,
    },
    /// The result of [`StrongCommand::Store`] at one owner.
    Stored {
        round: u32,
        owner: NodeId,
        outcome: Result<(), Fault>,
    },
    /// The result of [`StrongCommand::Resolve`].
    Resolved(Result<(), Failure>),
    /// The result of [`StrongCommand::Wake`].
    Woken,
}

/// What a request needs done. Calls are made under the epoch of [the machine's view](super::StrongMachine::view).
#[derive(Debug)]
pub enum StrongCommand {
    /// Ask an owner for its copy.
    Look {
        round: u32,
        owner: NodeId,
        wanted: Wanted,
    },
    /// Send a write to its holder, or to an owner that passes it on.
    Decide {
        round: u32,
        to: NodeId,
        write: Box<DecideRequest>,
        /// Whether the holder may report the new state before its sync.
        is_early: bool,
    },
    /// Send a state to these owners as a fenced write. If it is an excerpt, `source` has the rest.
    Store {
        round: u32,
        owners: Vec<NodeId>,
        state: FencedState,
        source: NodeId,
    },
    /// Apply or drop the key's abandoned intent, as its anchor says.
    Resolve,
    /// Send [`StrongEvent::Woken`] at this time.
    Wake(Duration),
    /// Tell this holder with the next call that the request with this id will not be retried.
    Confirm(NodeId, u128),
    /// Exactly one of the following comes, once.
    AnswerRead(ReadAnswer),
    AnswerWrite(WriteAnswer),
    Fail(Failure),
    /// Give the request to an ordinary coordinator, since its key is no longer strong.
    Reroute(Box<WriteOperation>, StrongGoal),
}
