//! The owners of a write under one ring, and the fallbacks that stand in for them.

use std::sync::Arc;

use super::WriteProgress;
use crate::dynamo::coordinator::{Applied, Failure, Knowledge};
use crate::dynamo::key::Partition;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::{Fault, Shortfall, WriteQuorum};
use crate::dynamo::ring::Strength;
use crate::dynamo::ring::{MemberNumber, OwnerSet, Placement, Ring};

/// A node that is asked to fill an owner's slot in the quorum.
#[derive(Debug, Clone)]
pub struct ReplicaTarget {
    pub node: NodeId,
    /// For a fallback: the owner that it replaces, and that owner's number in the ring.
    stands_for: Option<(NodeId, MemberNumber)>,
}

impl ReplicaTarget {
    /// An owner itself.
    pub fn home(node: NodeId) -> Self {
        Self {
            node,
            stands_for: None,
        }
    }

    /// The role in which the node is addressed.
    pub fn set(&self) -> OwnerSet {
        match self.stands_for {
            None => OwnerSet::Current,
            Some((_, number)) => OwnerSet::Fallback(number),
        }
    }

    /// The owner of the slot.
    pub(super) fn owner(&self) -> &NodeId {
        self.stands_for
            .as_ref()
            .map_or(&self.node, |(owner, _)| owner)
    }
}

/// The quorum of a write under one ring.
#[derive(Debug)]
pub(super) struct OwnerSlots {
    pub(super) ring: Arc<Ring>,
    pub(super) quorum: WriteQuorum,
    partition: Partition,
    /// Whether fallbacks may count and the quorum does not know them yet. Finding them costs more
    /// than a healthy write, so it waits until one is needed.
    lacks_fallbacks: bool,
}

impl OwnerSlots {
    pub(super) fn new(ring: Arc<Ring>, write: &WriteProgress, node: &impl Knowledge) -> Self {
        let partition = write.operation.key.hash().partition();
        // The first stamp of a key replaces every write that no majority of its owners has.
        let is_starting = ring.strength(write.operation.key.as_bytes()) == Strength::Starting;
        let least = if is_starting || write.operation.is_exclusive() {
            ring.replicas / 2 + 1
        } else {
            1
        };
        let is_strict = write.settings.is_strict || is_starting;
        let mut quorum =
            WriteQuorum::new(ring.placement(partition), write.settings.needed.max(least));
        if is_strict {
            quorum.discount(|owner| node.has_losses(owner));
        }
        Self {
            ring,
            quorum,
            partition,
            lacks_fallbacks: !is_strict,
        }
    }

    pub(super) fn placement(&self) -> &Placement {
        self.ring.placement(self.partition)
    }

    /// Registers the reachable fallbacks with the quorum, once.
    pub(super) fn find_fallbacks(&mut self, node: &impl Knowledge) {
        if std::mem::take(&mut self.lacks_fallbacks) {
            let fallbacks = self.ring.fallbacks(self.partition).into_iter();
            self.quorum
                .add_fallbacks(fallbacks.filter(|id| node.reaches(id)));
        }
    }

    /// Whether a fallback could still replace a replica that fails.
    pub(super) fn may_fall_back(&self) -> bool {
        let has_others = || self.ring.members.len() > self.placement().writers().count();
        self.quorum.spare() > 0 || self.lacks_fallbacks && has_others()
    }

    pub(super) fn fallback_for(
        &mut self,
        owner: &NodeId,
        node: &impl Knowledge,
    ) -> Option<ReplicaTarget> {
        self.find_fallbacks(node);
        let number = self.ring.number_of(owner)?;
        Some(ReplicaTarget {
            node: self.quorum.assign_fallback(owner)?,
            stands_for: Some((owner.clone(), number)),
        })
    }

    pub(super) fn record(&mut self, target: &ReplicaTarget, outcome: Result<(), Fault>) {
        match &target.stands_for {
            None => self.quorum.record(&target.node, outcome),
            Some((owner, _)) => self.quorum.record_hint(owner, &target.node, outcome),
        };
    }

    /// The failure of a quorum that is out of reach.
    pub(super) fn failure(&self, shortfall: Shortfall, applied: Applied) -> Failure {
        if self.quorum.has_rival() {
            Failure::Contested(shortfall)
        } else if self
            .quorum
            .faults()
            .any(|fault| fault == Fault::StorageFull)
        {
            Failure::StorageFull(applied)
        } else {
            Failure::short_of(shortfall, applied)
        }
    }
}
