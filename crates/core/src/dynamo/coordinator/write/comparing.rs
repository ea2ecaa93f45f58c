//! The read before an unconditional write, while enough owners are reachable. The deciding owner is
//! one of its quorum, so only R − 1 others are asked, and only for their contexts. Often this node is
//! one of them, and no message is needed.
//!
//! Whatever goes wrong, a quorum read follows: an owner fails or is slow, the deciding owner lacks a
//! write, or another owner must decide.
//! The merged state then travels with the write, because deciding first and repairing afterwards
//! could empty a key.
//!
//! At N = 3 and R = 2 a compared write needs two calls from an owner that does not decide, three
//! from the one that does, and four from any other node. Forwarding the request to the deciding
//! owner would need four, three and four.

use super::{WriteCommand, WriteEvent, WritePhase, WriteStep};
use crate::dynamo::coordinator::{Applied, Failure, Knowledge};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::version::Context;

/// An owner is slow after this many times the delay of a hedge.
const SLOW_AFTER: u32 = 2;

/// What the other owners know.
#[derive(Debug)]
pub(super) struct ComparedOwners {
    /// The owner that completes the quorum, and the epoch of its ring.
    pub(super) decider: (NodeId, u64),
    /// The size of that quorum.
    pub(super) owners: usize,
    pub(super) known: Context,
    asked: Vec<NodeId>,
}

impl<K: Knowledge> WriteStep<'_, K> {
    /// Starts the comparison, if one will do.
    pub(super) fn compare(&mut self) -> Option<WritePhase> {
        let (write, node) = (&mut *self.write, self.node);
        let ring = write.view.ring_to_serve()?;
        let placement = ring.placement(write.operation.key.hash().partition());
        let is_at_rest = placement.incoming.is_none();
        if !is_at_rest || !write.operation.may_compare() || node.cluster_time().is_none() {
            return None;
        }
        let decider = ring
            .deciders(&placement.owners)
            .find(|id| node.reaches(id))?;
        let owners = write.settings.read_quorum.clamp(1, placement.owners.len());
        let mut others = Vec::new();
        if owners > 1 {
            others = node.for_reading(&placement.owners);
            others.retain(|id| id != decider && node.reaches(id));
        }
        others.get(..owners - 1)?;
        others.truncate(owners - 1);
        let ask = |other: &NodeId| WriteCommand::Compare(other.clone(), ring.epoch);
        self.out.extend(others.iter().map(ask));
        let has_remote = others.iter().any(|other| *other != write.view.me);
        write.comparison = Some(ComparedOwners {
            decider: (decider.clone(), ring.epoch),
            owners,
            known: Context::empty(),
            asked: others,
        });
        if has_remote {
            self.wake_when_slow();
        }
        Some(self.await_contexts(owners - 1))
    }

    /// Each wait is at least as long as the earlier ones together.
    fn wake_when_slow(&mut self) {
        let slow = 2 * self.node.elapsed() + SLOW_AFTER * self.node.hedge_delay();
        self.out.push(WriteCommand::Wake(slow));
    }

    fn await_contexts(&mut self, missing: usize) -> WritePhase {
        if missing == 0 {
            self.plan()
        } else {
            WritePhase::Comparing(missing)
        }
    }

    pub(super) fn while_comparing(&mut self, missing: usize, event: WriteEvent) -> WritePhase {
        let mut asked = self.write.comparison.iter().map(|it| &it.asked);
        if matches!(event, WriteEvent::Woken) && !asked.all(|it| self.may_replace(it)) {
            self.wake_when_slow();
            return WritePhase::Comparing(missing);
        }
        match (event, &mut self.write.comparison) {
            (WriteEvent::Compared(Ok(context)), Some(comparison)) => {
                comparison.known.join(&context);
                self.await_contexts(missing - 1)
            }
            (WriteEvent::Deadline, _) => self.fail(Failure::DeadlineExceeded(Applied::No)),
            _ => self.read(None),
        }
    }
}
