//! What this node knows, for the state machine of one request.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::replica_router::ReplicaRouter;
use crate::dynamo::coordinator::Knowledge;
use crate::dynamo::key::Partition;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::replica_state::View;

/// A worker's router, and the moment from which one request counts its time.
pub(super) struct RequestKnowledge {
    pub(super) router: ReplicaRouter,
    began: Instant,
}

impl RequestKnowledge {
    pub(super) fn new(router: ReplicaRouter) -> Self {
        let began = Instant::now();
        Self { router, began }
    }

    /// A moment in the time of the request.
    pub(super) fn since_start(&self, moment: Instant) -> Duration {
        moment.saturating_duration_since(self.began)
    }

    /// The moment of a time of the request.
    pub(super) fn at(&self, time: Duration) -> Instant {
        self.began + time
    }
}

impl Knowledge for RequestKnowledge {
    fn view(&self) -> Arc<View> {
        self.router.view()
    }

    fn elapsed(&self) -> Duration {
        self.began.elapsed()
    }

    fn cluster_time(&self) -> Option<u64> {
        self.router.time().now()
    }

    fn reaches(&self, node: &NodeId) -> bool {
        self.router.reaches(node)
    }

    fn prefers(&self, node: &NodeId) -> bool {
        self.router.prefers(node)
    }

    fn avoids(&self, node: &NodeId) -> bool {
        self.router.avoids(node)
    }

    fn has_losses(&self, node: &NodeId) -> bool {
        self.router.has_losses(node)
    }

    fn holding_level_back(&self) -> NodeId {
        self.router.holding_level_back()
    }

    fn by_preference(&self, nodes: &[NodeId]) -> Vec<NodeId> {
        self.router.by_preference(nodes)
    }

    fn for_reading(&self, nodes: &[NodeId]) -> Vec<NodeId> {
        self.router.for_reading(nodes)
    }

    fn reads_incoming(&self, view: &View, partition: Partition) -> bool {
        self.router.reads_incoming(view, partition)
    }

    fn asks_all(&self) -> bool {
        self.router.asks_all()
    }

    fn may_hedge(&self) -> bool {
        self.router.may_hedge()
    }

    fn may_retry(&self) -> bool {
        self.router.may_retry()
    }

    fn hedge_delay(&self) -> Duration {
        self.router.hedge_delay()
    }
}
