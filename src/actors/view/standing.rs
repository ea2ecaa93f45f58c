//! The state of this node as a member, which every actor can read.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arc_swap::ArcSwap;

use crate::dynamo::membership::lifecycle::NodeState;
use crate::dynamo::node_id::NodeId;

/// A snapshot of the node's lifecycle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Standing {
    /// Its lifecycle state.
    pub state: NodeState,
    /// Its reason for waiting; `None` when it is leaving, or READY and not isolated.
    pub waiting: Option<String>,
    /// The cause and the remedy for each other member that has a known problem.
    pub problems: BTreeMap<NodeId, String>,
    /// The version of each node that has greeted since the start.
    pub versions: BTreeMap<NodeId, String>,
    /// The nodes that keep the feature level from rising.
    pub holding_level_back: Vec<NodeId>,
    /// The nodes that have seen no later start of this node; `None` on its first start.
    pub vouched_by: Option<BTreeSet<NodeId>>,
    /// The process number that this node knows for each other node.
    pub processes: BTreeMap<NodeId, u64>,
}

/// Reads the current [`Standing`]; cheap to clone.
#[derive(Debug, Clone)]
pub struct StandingView(Arc<ArcSwap<Standing>>);

/// Replaces the [`Standing`]; the lifecycle has it.
#[derive(Debug)]
pub struct StandingPublisher(Arc<ArcSwap<Standing>>);

impl StandingView {
    /// The current snapshot.
    pub fn load(&self) -> Arc<Standing> {
        self.0.load_full()
    }
}

impl Default for StandingPublisher {
    fn default() -> Self {
        Self(Arc::new(ArcSwap::from_pointee(Standing {
            state: NodeState::New,
            waiting: None,
            problems: BTreeMap::new(),
            versions: BTreeMap::new(),
            holding_level_back: Vec::new(),
            vouched_by: None,
            processes: BTreeMap::new(),
        })))
    }
}

impl StandingPublisher {
    /// A reader of the published snapshots.
    pub fn view(&self) -> StandingView {
        StandingView(self.0.clone())
    }

    /// Publishes a snapshot if it differs from the last one.
    pub fn publish(&self, standing: Standing) {
        if **self.0.load() != standing {
            self.0.store(Arc::new(standing));
        }
    }
}

/// The actor has stopped because the node is shutting down.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("this node is shutting down")]
pub struct GoingDown;
