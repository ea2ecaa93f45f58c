//! Why an attempt to move keys has ended.

use bytes::Bytes;

use crate::dynamo::coordinator::Failure;
use crate::dynamo::node_id::NodeId;
use crate::text::{bytes, printable};

/// Each text is the end of "waiting for ...".
#[derive(Debug, thiserror::Error)]
pub(super) enum MoveObstacle {
    #[error("{0} to {1}")]
    Member(NodeId, &'static str),
    #[error("{0} to have {size} free, which the keys may take", size = bytes(*.1))]
    Room(NodeId, u64),
    #[error(
        "the key {key} to be deleted or shortened, since it is a stream or too large for its new place \
        (the ring takes strings of 1 MiB, and other keys of 100 000 entries and 8 MiB)",
        key = printable(&String::from_utf8_lossy(.0))
    )]
    Unfit(Bytes),
    #[error("the home of {0:?} to open (see quorate site status)")]
    Home(String),
    #[error("a damaged record to be repaired")]
    Damage,
    #[error("the voters of the shard to have free space")]
    DisksFull,
    #[error("the nodes to agree on the time")]
    Time,
    #[error("the members to agree on the next step")]
    Ring,
    #[error("another attempt, since the copy has fallen behind the latest changes")]
    Behind,
    #[error("the members and the shard to answer ({})", .0.code())]
    Request(Failure),
}

impl MoveObstacle {
    pub(super) fn silence_of(member: &NodeId) -> Self {
        Self::Member(member.clone(), "answer")
    }
}

impl From<Failure> for MoveObstacle {
    fn from(failure: Failure) -> Self {
        Self::Request(failure)
    }
}
