//! A coordinator's side of a handover: the nodes whose rounds keep the coordinator's gate closed.
//!
//! The coordinator polls each of these nodes until that node's round is over. A lost message therefore
//! cannot leave the gate closed.

use std::collections::BTreeMap;
use std::time::Duration;

use super::open_calls::{CallTicket, OpenCalls, POLL_INTERVAL};
use super::{PartitionSet, WriteGate};
use crate::dynamo::node_id::NodeId;

/// After this time the gate opens, even if the node still answers that its round goes on.
pub(super) const LONGEST_PAUSE: Duration = Duration::from_secs(3);

/// The nodes whose rounds keep this node's gate closed, and the calls that poll those nodes.
#[derive(Debug, Default)]
pub(super) struct GatePauses {
    /// For each node, the partitions that are closed for its round, and the time at which that pause expires.
    held: BTreeMap<NodeId, (PartitionSet, Duration)>,
    pub(super) calls: OpenCalls,
}

impl GatePauses {
    pub(super) fn add(&mut self, node: &NodeId, partitions: PartitionSet, now: Duration) {
        // The partitions of the caller's previous round stay closed, since this node may still lack that round's ring.
        let earlier = self.held.get(node).map_or_default(|it| it.0);
        let all = earlier.iter().chain(partitions.iter()).collect();
        self.held.insert(node.clone(), (all, now + LONGEST_PAUSE));
        self.calls.plan(node, now);
    }

    pub(super) fn has(&self, node: &NodeId) -> bool {
        self.held.contains_key(node)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    /// Takes the outcome of asking a node, and returns whether the pause has ended.
    pub(super) fn asked(
        &mut self,
        (node, ticket): (&NodeId, CallTicket),
        is_over: bool,
        now: Duration,
    ) -> bool {
        if !self.calls.end(node, ticket) {
            return false;
        }
        if is_over {
            self.held.remove(node);
        } else {
            self.calls.plan(node, now + POLL_INTERVAL);
        }
        is_over
    }

    /// Ends the pauses that have lasted too long, and returns whether there were any.
    pub(super) fn expire(&mut self, now: Duration) -> bool {
        let before = self.held.len();
        for (node, _) in self.held.extract_if(.., |_, (_, until)| *until <= now) {
            self.calls.forget(&node);
        }
        self.held.len() < before
    }

    pub(super) fn apply_to(&self, gate: &WriteGate) {
        gate.close_only(self.held.values().flat_map(|it| it.0.iter()).collect());
    }
}
