//! An ordered write at its node's [gate](crate::dynamo::handover::WriteGate).

use super::{WritePhase, WriteStep};
use crate::dynamo::coordinator::Knowledge;
use crate::dynamo::ring::Strength;

impl<K: Knowledge> WriteStep<'_, K> {
    /// Gets a pass at the gate before the write reads anything. The calls of a transaction need no pass of their own,
    /// since the transaction's machine holds the passes.
    ///
    /// After half of its timeout, a write continues without a pass, as it would after a node failure.
    pub(super) fn pass_gate(&mut self) -> WritePhase {
        let (write, node) = (&mut *self.write, self.node);
        let key = write.operation.key.as_bytes();
        let strength = write.view.ring.as_ref().map(|ring| ring.strength(key));
        if matches!(strength, Some(Strength::Strong | Strength::Ending)) {
            return self.reroute();
        }
        // The epoch that makes a key strong waits for all its writes.
        let is_ordered = write.operation.is_ordered() || strength == Some(Strength::Starting);
        if is_ordered && write.operation.lock_step().is_none() {
            write.pass = node.gate().enter(write.operation.key.hash().partition());
            if write.pass.is_none() && self.wake_soon() {
                return WritePhase::Paused;
            }
        }
        if self.write.operation.reads_first() {
            self.compare().unwrap_or_else(|| self.read(None))
        } else {
            self.plan()
        }
    }
}
