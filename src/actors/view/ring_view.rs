//! What every actor knows of the ring: an immutable snapshot that the ring keeper alone replaces.

use std::sync::Arc;

use actix::prelude::Message;
use arc_swap::ArcSwap;

pub use crate::dynamo::replica_state::View;
use crate::dynamo::ring::Ring;

/// Reads the current [`View`]. Cheap to clone.
#[derive(Debug, Clone)]
pub struct RingView(Arc<ArcSwap<View>>);

/// Replaces the [`View`]; there is one, and the ring keeper has it.
#[derive(Debug)]
pub struct RingPublisher(Arc<ArcSwap<View>>);

impl RingView {
    /// The view as it is now; it does not change under its holder.
    pub fn load(&self) -> Arc<View> {
        self.0.load_full()
    }
}

impl RingPublisher {
    /// A publisher and the first view.
    pub fn new(view: View) -> Self {
        Self(Arc::new(ArcSwap::from_pointee(view)))
    }

    /// A reader of the published views.
    pub fn view(&self) -> RingView {
        RingView(Arc::clone(&self.0))
    }

    /// Replaces the view for all later readers.
    pub fn publish(&self, view: View) {
        self.0.store(Arc::new(view));
    }
}

/// Puts a committed ring in force, if it is newer; answers with the epoch that is then in force.
#[derive(Debug, Clone, Message)]
#[rtype(result = "Result<u64, KeeperError>")]
pub struct InstallRing(pub Ring);

/// Why the ring keeper refused a request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeeperError {
    /// The change could not be stored, so it was not applied.
    #[error("the store could not save the change")]
    NotStored,
    /// This node has no ring yet.
    #[error("this node has no ring")]
    NoRing,
    /// The node may have lost earlier promises.
    #[error("this node may have lost its earlier votes, so it cannot vote yet")]
    NoVote,
    /// This node is at another epoch.
    #[error("this node is at epoch {current}")]
    OtherEpoch {
        /// The epoch in force.
        current: u64,
    },
    /// The event is invalid for the partition: its records must be discarded first, or this node
    /// does not own it.
    #[error("the partition's state on this node does not allow this step")]
    NotSo,
    /// The ring is another cluster's.
    #[error("the ring belongs to another cluster")]
    OtherCluster,
    /// The ring has a lower feature level than the one in force.
    #[error("this node's ring has a higher feature level")]
    LowerLevel,
    /// Another ring is in force at the same epoch, which should never be decided twice.
    #[error("this node has a different ring at epoch {epoch}")]
    OtherRing {
        /// The epoch of both.
        epoch: u64,
    },
}
