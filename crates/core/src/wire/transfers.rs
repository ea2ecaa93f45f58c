//! The progress of a move, for other nodes and operators.

use serde::{Deserialize, Serialize};

use crate::dynamo::key::Partition;
use crate::dynamo::node_id::NodeId;

/// The progress of a partition that a node gains.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TransferStage {
    /// Its transfer has not started.
    #[default]
    Queued,
    /// Its records are being pulled.
    Pulling,
    /// Everything acknowledged is there; the old owners still serve reads.
    Verified,
    /// The new owners serve reads.
    Flipped,
    /// The incoming owner does not answer.
    Unknown,
}

/// One partition on its way to one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transfer {
    /// The partition's number.
    pub partition: u16,
    /// The owner that is being pulled from, or was last.
    pub from: Option<String>,
    /// The incoming owner.
    pub to: String,
    /// Its progress.
    pub step: TransferStage,
    /// Records looked at.
    pub done: u64,
    /// Records that the owner has.
    pub total: u64,
    /// Bytes pulled.
    pub bytes: u64,
    /// Bytes per second.
    pub rate_bytes_s: u64,
    /// What it is waiting for.
    pub waiting_for: Option<String>,
}

impl Transfer {
    /// A transfer that has not begun.
    pub fn of(partition: Partition, to: &NodeId) -> Self {
        Self {
            partition: partition.number(),
            to: to.to_string(),
            ..Self::default()
        }
    }

    /// A transfer to an unreachable node.
    pub fn unknown(partition: Partition, to: &NodeId) -> Self {
        Self {
            step: TransferStage::Unknown,
            waiting_for: Some(format!("{to} to answer")),
            ..Self::of(partition, to)
        }
    }
}

/// How much a node holds, and how fast its transfers may go.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Burden {
    /// Keys with a value.
    pub keys: u64,
    /// Bytes of records.
    pub bytes: u64,
    /// Bytes per second that transfers may take now.
    pub rate_bytes_s: u64,
    /// Its old copies of partitions that other nodes own now.
    #[serde(default)]
    pub kept: OldCopies,
    /// Moving partitions whose reads it leaves to their new owners.
    #[serde(default)]
    pub flipped: u64,
    /// Partitions that it owns and has lost records of.
    #[serde(default)]
    pub recovering: u64,
    /// Damaged records that it has found and not yet replaced.
    #[serde(default)]
    pub damaged: u64,
}

/// A node's retired partitions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OldCopies {
    pub partitions: u64,
    /// Keys with a value in them.
    pub keys: u64,
    /// The time until the last of them may be removed.
    pub seconds_left: u64,
}

/// The limits of a node's transfers, valid until its process ends.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LimitCall {
    /// The number of concurrent transfers; unchanged if absent.
    #[serde(default)]
    pub at_once: Option<u32>,
    /// Bytes per second; absent, no limit.
    #[serde(default)]
    pub bytes_s: Option<u64>,
}
