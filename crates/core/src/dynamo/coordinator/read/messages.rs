//! The settings, events and commands of a read's coordinator.

use std::time::Duration;

use crate::dynamo::coordinator::{Failure, ReadAnswer};
use crate::dynamo::key::Partition;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::State;
use crate::dynamo::ring::OwnerSet;

/// What a read is to do.
#[derive(Debug, Clone, Copy)]
pub struct ReadSettings {
    /// The key's partition.
    pub partition: Partition,
    /// Who needs the result.
    pub purpose: ReadPurpose,
    /// Whether only owners count.
    pub is_strict: bool,
    /// R.
    pub needed: usize,
    /// Whether an excerpt of a large record will do.
    pub takes_excerpt: bool,
    /// W, for a write-back.
    pub write_quorum: usize,
    pub deadline: Duration,
}

/// Who needs the result of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadPurpose {
    /// A client. If the read is strict, its result is written back to a quorum before the answer.
    Client,
    /// A client that has no strict mode. Its result is written back too, unless that fails or owners
    /// are away. So on a healthy cluster it never sees less than an earlier read.
    Monotonic,
    /// A write. A value that the read misses becomes a sibling.
    Write {
        /// The number of replies that suffices if no more are available.
        least: usize,
        /// Whether the replies of fallbacks alone are not enough.
        needs_owner: bool,
    },
}

/// What happens to a read.
#[derive(Debug)]
pub enum ReadEvent {
    /// The result of [`ReadCommand::Ask`].
    Replied(ReplicaCall, Result<State, Fault>),
    /// The result of [`ReadCommand::WriteBack`] at one node.
    WrittenBack(ReplicaCall, Result<(), Fault>),
    /// The result of [`ReadCommand::Wake`].
    Woken,
}

/// One call to a replica.
#[derive(Debug, Clone)]
pub struct ReplicaCall {
    pub node: NodeId,
    /// The role in which it is addressed.
    pub set: OwnerSet,
    /// The epoch of the ring.
    pub epoch: u64,
    /// Counts the read's restarts, so that replies to an earlier round are ignored.
    pub(super) round: u32,
}

impl ReplicaCall {
    /// Whether the read has started over before it.
    pub fn is_repeated(&self) -> bool {
        self.round > 0
    }
}

/// The merged state of a read, for replicas that lack it.
#[derive(Debug)]
pub struct ReadResult {
    pub state: State,
    /// An owner that has all of it, which a large record needs.
    pub holder: Option<NodeId>,
}

/// What a read needs done.
#[derive(Debug)]
pub enum ReadCommand {
    /// Read a replica; with the flag, an excerpt will do.
    Ask(ReplicaCall, bool),
    /// Count that the next replica is asked because another one is slow.
    Hedge,
    /// Have these replicas merge the state before the answer.
    WriteBack(Vec<ReplicaCall>, ReadResult),
    /// Send [`ReadEvent::Woken`] at this time.
    Wake(Duration),
    /// Remember that the partition is read from its incoming owners.
    NoteIncoming,
    /// Answer. This comes once.
    Answer(Result<ReadAnswer, Failure>),
    /// Have these replicas merge the state, as background work. No event follows.
    Repair(Vec<ReplicaCall>, ReadResult),
}
