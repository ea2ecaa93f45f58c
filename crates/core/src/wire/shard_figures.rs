//! What a node reports about its part in the shard.

use serde::{Deserialize, Serialize};

use crate::dynamo::node_id::NodeId;

/// A replica that lacks more entries is behind. A busy leader commits that many in about ten seconds.
const BEHIND_ENTRIES: u64 = 5000;

/// What a node's replica is to the shard.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ShardRole {
    Leader,
    Voter,
    /// It is catching up, and will then vote.
    Learner,
    /// The node only forwards requests.
    #[default]
    None,
}

/// How far a replica's log reaches. A greater one has all committed entries of a lesser one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogReach {
    /// The number of times that the shard was recovered.
    pub generation: u64,
    /// The term of the last entry.
    pub term: u64,
    pub entries: u64,
}

/// A node's replica, and what that node knows of the others.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReplicaFigures {
    pub role: ShardRole,
    /// The leader that the node hears.
    pub leader: Option<NodeId>,
    /// The term of that leader, which rises with each election.
    pub term: u64,
    pub voters: Vec<NodeId>,
    pub learners: Vec<NodeId>,
    /// The voters that the node does not hear, or that have lost their replicas.
    pub silent: Vec<NodeId>,
    pub reach: LogReach,
    /// The committed entries that another replica has, and this one lacks.
    pub entries_behind: u64,
    /// While its rows are incomplete, the bytes that it has copied from another replica.
    pub copied_bytes: Option<u64>,
    /// Whether it has the rows of a backup, and waits to hear that no member has a replica.
    pub has_backup: bool,
    /// For how long its executor has been busy with one request.
    pub stall_ms: u64,
    pub keys: u64,
    /// The size of its stored rows.
    pub bytes: u64,
    pub log_bytes: u64,
}

impl ReplicaFigures {
    pub fn is_voter(&self) -> bool {
        matches!(self.role, ShardRole::Leader | ShardRole::Voter)
    }

    /// Whether the node has a replica that is not current.
    pub fn is_behind(&self) -> bool {
        self.role == ShardRole::Learner
            || self.copied_bytes.is_some()
            || self.entries_behind > BEHIND_ENTRIES
    }

    /// Whether the node hears a leader, or enough voters to elect one.
    pub fn hears_majority(&self) -> bool {
        self.leader.is_some() || 2 * self.silent.len() < self.voters.len()
    }

    /// Whether the node hears a leader and all voters, and knows of no replica that is catching up.
    pub fn is_settled(&self) -> bool {
        self.leader.is_some()
            && self.silent.is_empty()
            && self.learners.is_empty()
            && !self.is_behind()
    }
}
