//! Each ring epoch is decided once, by single-decree Paxos among the members of the previous epoch
//! (Lamport, "Paxos Made Simple"). A *prediction* is the first phase. It binds the member that
//! answers, so two joining nodes cannot both succeed.
//!
//! A [`Proposer`] lives in memory and may be dropped at any time. An [`Acceptor`] must be stored
//! whenever a call has changed it, before the answer is sent.

mod acceptor;
mod proposer;
mod vote_suspension;

#[cfg(test)]
mod model;

pub use acceptor::{AcceptReply, Acceptor, PredictReply};
pub use proposer::{Loss, Proposer, ProposerStep, Unreachable};
pub use vote_suspension::VoteSuspension;

use serde::{Deserialize, Serialize};

use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::{Change, RingHash};

/// The rank of an attempt. The higher round wins, and the proposer's name breaks ties.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Ballot {
    /// Rises with every attempt.
    pub round: u64,
    /// The proposing node.
    pub proposer: NodeId,
}

impl Ballot {
    /// The lowest ballot of this proposer that outbids the one seen; its first if none was.
    pub fn above(seen: Option<&Self>, proposer: NodeId) -> Self {
        Self {
            round: seen.map_or(1, |b| b.round.saturating_add(1)),
            proposer,
        }
    }
}

/// A change of the ring, and the ring that it makes according to the proposer.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Proposal {
    pub change: Change,
    /// The fingerprint of the ring with the change made.
    pub hash: RingHash,
}

/// A proposal that an acceptor has accepted, and under which ballot. It may have been chosen, so a
/// proposer that learns of it finishes it first.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Accepted {
    /// The highest ballot under which it was accepted.
    pub ballot: Ballot,
    /// The accepted proposal.
    pub proposal: Proposal,
}
