//! The one call by which nodes ask for terms, announce them, and notice that a holder is lost.

use serde::{Deserialize, Serialize};

use super::TermTable;
use crate::dynamo::handover::PartitionSet;

/// Every node sends this to every member a few times a second, while the ring has a strong rule.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TermCall {
    /// The epoch of the caller's ring. A node with another ring only reports.
    pub epoch: u64,
    /// The terms that are known to have begun. The node promises them in any case.
    pub begun: TermTable,
    /// The terms that the caller asks for. The node promises those for which it regards the caller as the best owner.
    pub asked: TermTable,
}

/// The answer to a [`TermCall`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TermReport {
    pub epoch: u64,
    /// The node's promises. They are on its disk.
    pub promises: TermTable,
    /// See [`TermCall::begun`].
    pub begun: TermTable,
    /// The partitions for whose majorities the node does not count, since it may have lost records or promises.
    pub abstains: PartitionSet,
    /// The partitions for which it reaches no majority, has asked in vain, or is far behind on a huge key.
    pub declines: PartitionSet,
    pub fitness: Fitness,
    pub progress: RuleProgress,
    /// The keys with concurrent values that it has counted for the latest rule, in the partitions that it owns first.
    pub keys_with_siblings: u64,
}

/// How well a node would serve as a holder. The best sorts first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Fitness {
    #[default]
    Fit,
    /// It is starting or stopping.
    HandedOver,
    /// Its disk is full.
    Full,
    /// Its writes hang.
    Stalled,
}

/// How far a node is with the pending changes of the strong rules in its ring.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RuleProgress {
    #[default]
    Begun,
    /// It waits for partitions to move.
    Moving,
    /// It has lost records, or has those of a former partition that their owners may lack.
    Recovering,
    /// It has hints for the affected keys.
    Hinting,
    /// Every write that it has acknowledged for those keys is at an owner.
    Delivered,
    /// Every other owner has all that this node held of those keys when all members had delivered.
    Compared,
}

impl RuleProgress {
    /// What the node must still do, as the end of "waiting for n2 to ...".
    pub fn remaining(self) -> Option<&'static str> {
        Some(match self {
            Self::Begun => "take the new ring",
            Self::Moving => "finish the move of partitions",
            Self::Recovering => "finish its recovery",
            Self::Hinting => "deliver its hints",
            Self::Delivered => "compare its keys with the other owners",
            Self::Compared => return None,
        })
    }
}
