//! A transaction's passes at its node's [gate](WriteGate). They keep the deciding owners of its keys, from the first
//! request for a lock until that lock has ended.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::mem::take;

use crate::dynamo::coordinator::WriteOperation;
use crate::dynamo::handover::{GatePass, WriteGate};
use crate::dynamo::key::{Key, Partition};

/// See the module.
#[derive(Debug, Default)]
pub(super) struct TransactionPasses {
    held: BTreeMap<Partition, GatePass>,
    /// Those of the calls that end its locks, while these calls are under way.
    ending: BTreeMap<Partition, GatePass>,
}

impl TransactionPasses {
    /// Returns whether the transaction may ask for this lock.
    pub(super) fn enter(&mut self, key: &Key, gate: &WriteGate) -> bool {
        let partition = key.hash().partition();
        match self.held.entry(partition) {
            Entry::Vacant(place) => gate
                .enter(partition)
                .map(|pass| place.insert(pass))
                .is_some(),
            Entry::Occupied(_) => true,
        }
    }

    /// Whether a handover waits for the transaction to give up its locks.
    pub(super) fn are_awaited(&self) -> bool {
        self.held.values().any(GatePass::is_awaited)
    }

    /// Gives up the passes, but keeps those of these calls until [`Self::ended`]. A call that came to the next
    /// deciding owner would leave its lock at the earlier one, which may get the key back within the lease.
    pub(super) fn leave(&mut self, calls: &[WriteOperation]) {
        let mut held = take(&mut self.held);
        let pass_of = |call: &WriteOperation| held.remove_entry(&call.key.hash().partition());
        self.ending.extend(calls.iter().filter_map(pass_of));
    }

    /// Takes the end of such a call.
    pub(super) fn ended(&mut self, key: &Key) {
        self.ending.remove(&key.hash().partition());
    }
}
