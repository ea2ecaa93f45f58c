//! What a coordinator's node knows.

use std::sync::Arc;
use std::time::Duration;

use quorate_core::dynamo::coordinator::Knowledge;
use quorate_core::dynamo::key::Partition;
use quorate_core::dynamo::node_id::NodeId;
use quorate_core::dynamo::replica_state::View;

use super::NAMES;
use super::requests::number_of;

/// What a node knows at one moment.
pub(super) struct NodeKnowledge {
    pub(super) view: Arc<View>,
    pub(super) silent_since: [Option<Duration>; NAMES.len()],
    pub(super) elapsed: Duration,
    pub(super) time: u64,
    /// Decides the choices that the product makes by latency or by sampling.
    pub(super) luck: usize,
}

impl Knowledge for NodeKnowledge {
    fn view(&self) -> Arc<View> {
        self.view.clone()
    }

    fn elapsed(&self) -> Duration {
        self.elapsed
    }

    fn cluster_time(&self) -> Option<u64> {
        Some(self.time)
    }

    fn reaches(&self, node: &NodeId) -> bool {
        self.silent_since[number_of(node)].is_none()
    }

    fn prefers(&self, node: &NodeId) -> bool {
        self.reaches(node)
    }

    fn avoids(&self, _: &NodeId) -> bool {
        false
    }

    fn has_losses(&self, _: &NodeId) -> bool {
        false
    }

    fn holding_level_back(&self) -> NodeId {
        self.view().me.clone()
    }

    fn by_preference(&self, nodes: &[NodeId]) -> Vec<NodeId> {
        let mut order = nodes.to_vec();
        order.rotate_left(self.luck % nodes.len());
        order.sort_by_key(|id| (*id != self.view.me, !self.reaches(id)));
        order
    }

    fn for_reading(&self, nodes: &[NodeId]) -> Vec<NodeId> {
        self.by_preference(nodes)
    }

    fn reads_incoming(&self, view: &View, partition: Partition) -> bool {
        view.is_flipped(partition)
    }

    fn asks_all(&self) -> bool {
        self.luck.is_multiple_of(10)
    }

    fn may_hedge(&self) -> bool {
        true
    }

    fn may_retry(&self) -> bool {
        self.luck % 7 != 3
    }

    fn hedge_delay(&self) -> Duration {
        Duration::from_millis(50)
    }
}
