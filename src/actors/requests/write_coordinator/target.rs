//! The target of one replica write: an owner, or a fallback for it.

use tokio::time::Instant;

use super::WriteCoordinator;
use crate::actors::view::replica::ReplicaContext;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::{Decision, Fault, WriteQuorum};
use crate::dynamo::ring::{MemberNumber, OwnerSet, Ring};
use crate::wire::trace::TraceId;

/// A node that is asked to fill an owner's slot in the quorum.
#[derive(Debug, Clone)]
pub(super) struct ReplicaTarget {
    pub(super) node: NodeId,
    /// For a fallback: the owner that it replaces, and that owner's number in the ring.
    stands_for: Option<(NodeId, MemberNumber)>,
}

impl ReplicaTarget {
    pub(super) fn home(node: NodeId) -> Self {
        Self {
            node,
            stands_for: None,
        }
    }

    pub(super) fn fallback(node: NodeId, owner: NodeId, number: MemberNumber) -> Self {
        Self {
            node,
            stands_for: Some((owner, number)),
        }
    }

    /// The owner of the slot.
    pub(super) fn owner(&self) -> &NodeId {
        self.stands_for
            .as_ref()
            .map_or(&self.node, |(owner, _)| owner)
    }

    pub(super) fn context(&self, epoch: u64, deadline: Instant, trace: TraceId) -> ReplicaContext {
        let set = match self.stands_for {
            None => OwnerSet::Current,
            Some((_, number)) => OwnerSet::Fallback(number),
        };
        ReplicaContext {
            epoch,
            set,
            deadline,
            trace: Some(trace),
        }
    }

    pub(super) fn record(&self, quorum: &mut WriteQuorum, outcome: Result<(), Fault>) -> Decision {
        match &self.stands_for {
            None => quorum.record(&self.node, outcome),
            Some((owner, _)) => quorum.record_hint(owner, &self.node, outcome),
        }
    }
}

impl WriteCoordinator {
    /// Picks a reachable owner, then a fallback, then an owner that seems unreachable.
    pub(super) fn next_minter(&mut self, ring: &Ring) -> Option<ReplicaTarget> {
        if let Some(owner) = self.untried.pop() {
            return Some(ReplicaTarget::home(owner));
        }
        self.register_fallbacks(ring);
        let vacant = self.quorum.vacancy().cloned();
        let fallback = vacant.and_then(|owner| self.fallback_for(&owner, ring));
        fallback.or_else(|| self.last_resort.pop().map(ReplicaTarget::home))
    }

    /// The deadline of one replica write: half of the remaining time if a fallback may need the
    /// rest.
    pub(super) fn replica_deadline(&self, ring: &Ring) -> Instant {
        let owners = ring
            .placement(self.write.key.hash().partition())
            .writers()
            .count();
        let may_be = !self.write.options.strict && ring.members.len() > owners;
        if may_be && (!self.has_fallbacks || self.quorum.spare() > 0) {
            let now = Instant::now();
            now + self.deadline.saturating_duration_since(now) / 2
        } else {
            self.deadline
        }
    }

    /// Registers the reachable fallbacks with the quorum, once.
    pub(super) fn register_fallbacks(&mut self, ring: &Ring) {
        if self.has_fallbacks || self.write.options.strict {
            return;
        }
        self.has_fallbacks = true;
        let mut fallbacks = ring.fallbacks(self.write.key.hash().partition());
        fallbacks.retain(|id| self.router.reaches(id));
        self.quorum.add_fallbacks(fallbacks);
    }

    pub(super) fn fallback_for(&mut self, owner: &NodeId, ring: &Ring) -> Option<ReplicaTarget> {
        let number = ring.number_of(owner)?;
        let node = self.quorum.assign_fallback(owner)?;
        Some(ReplicaTarget::fallback(node, owner.clone(), number))
    }
}
