//! The coordinators of reads and writes, as state machines: events in, commands out. An actor
//! carries out the commands of each, and so does the simulation.
//!
//! Times are durations since the request began.

mod outcome;
mod read;
mod write;

pub use outcome::{Applied, Failure, ReadAnswer, WriteAnswer};
pub use read::{
    MAX_RESTARTS, ReadCommand, ReadEvent, ReadMachine, ReadPurpose, ReadResult, ReadSettings,
    ReplicaCall,
};
pub use write::{
    DecideReply, FOREVER, MAX_RING_CHANGES, MissedOwner, ReplicaTarget, WriteCommand, WriteEvent,
    WriteMachine, WriteOperation, WriteSettings,
};

use std::sync::Arc;
use std::time::Duration;

use super::key::Partition;
use super::node_id::NodeId;
use super::replica_state::View;

/// How long a coordinator waits for reachable owners even though fallbacks would meet the quorum.
///
/// An owner that returns from an outage may be read before it has received its hints. A write must therefore reach the
/// other owners, and a read must get their replies.
const OWNERS_FIRST: Duration = Duration::from_millis(500);

/// What a coordinator's node knows at the moment of an event.
pub trait Knowledge {
    /// The ring in force.
    fn view(&self) -> Arc<View>;
    /// The time since the request began.
    fn elapsed(&self) -> Duration;
    /// The cluster's time in milliseconds since 1970, if it is known.
    fn cluster_time(&self) -> Option<u64>;
    /// Whether the node is believed to be reachable. This node always is.
    fn reaches(&self, node: &NodeId) -> bool;
    /// Whether the node answers in normal time.
    fn prefers(&self, node: &NodeId) -> bool;
    /// Whether an operator has marked the node down.
    fn avoids(&self, node: &NodeId) -> bool;
    /// Whether the node is known to be recovering lost records.
    fn has_losses(&self, node: &NodeId) -> bool;
    /// A node that keeps the ring below its newest level.
    fn holding_level_back(&self) -> NodeId;
    /// The nodes in the order in which to ask them.
    fn by_preference(&self, nodes: &[NodeId]) -> Vec<NodeId>;
    /// The same for a read.
    fn for_reading(&self, nodes: &[NodeId]) -> Vec<NodeId>;
    /// Whether the partition is known to be read from its incoming owners.
    fn reads_incoming(&self, view: &View, partition: Partition) -> bool;
    /// Whether this read is one of those that ask every owner. Each call draws anew.
    fn asks_all(&self) -> bool;
    /// Whether a read may ask an extra replica. If so, the budget for that is charged.
    fn may_hedge(&self) -> bool;
    /// Whether a write may ask another node in place of a busy one. If so, the budget for that is charged.
    fn may_retry(&self) -> bool;
    /// How long a read waits before it may ask an extra replica.
    fn hedge_delay(&self) -> Duration;
}
