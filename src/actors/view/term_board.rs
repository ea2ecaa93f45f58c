//! What a node knows of the terms of strong keys.

use std::sync::{Mutex, PoisonError};

use crate::dynamo::node_id::NodeId;

/// What operators are shown of the strong keys at one node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StrongFigures {
    /// The partitions for which this node is the holder.
    pub held: usize,
    /// How often this node has taken a partition over from another holder since its start.
    pub takeovers: u64,
    /// The partitions of this node for which it reaches no majority of owners.
    pub without_majority: usize,
    /// The other owners of those partitions that do not answer, or count for nothing.
    pub silent: Vec<NodeId>,
    /// What a pending change of the strong rules waits for, such as "n2 to deliver its hints".
    pub waiting_for: Vec<String>,
    /// How many keys had concurrent values when they last became strong, as far as this node has heard.
    pub keys_with_siblings: u64,
}

/// The terms of all partitions.
#[derive(Debug, Default)]
pub struct TermBoard {
    figures: Mutex<StrongFigures>,
}

impl TermBoard {
    pub fn figures(&self) -> StrongFigures {
        (self.figures.lock().unwrap_or_else(PoisonError::into_inner)).clone()
    }
}
