//! The calls by which a replica catches up on a huge key.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::split::LoggedChanges;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::version::WriteStamp;

/// The path of a [`KeyPullCall`].
pub const KEY_PULL_PATH: &str = "/peer/v1/huge";

/// A call about one key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyPullCall {
    /// The epoch of the caller's ring. A copy outlasts a change of the ring, so only its opening checks that.
    pub epoch: u64,
    pub key: Bytes,
    pub step: KeyPullStep,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KeyPullStep {
    /// Asks for the stamp of the record.
    Stamp,
    /// Asks for what follows the state with this stamp and this encoded context.
    Changes(WriteStamp, Bytes),
    /// Opens a copy for this node under this generation of its own, and closes an earlier one of the key.
    Open(NodeId, u64),
    /// Asks for the piece of that copy with this number. It must be the next one, or the last one again. The flag
    /// says whether the source may delay it for its own clients.
    Piece(NodeId, u64, u64, bool),
}

/// The answer to a [`KeyPullCall`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KeyPullReply {
    Stamp(WriteStamp),
    Changes(LoggedChanges),
    /// The log does not lead on from the caller's state.
    NeedsCopy,
    /// The encoded head of the copy.
    Head(Bytes),
    /// Rows with their numbers. There are none after the last piece.
    Piece(Vec<(u64, Bytes)>),
}
