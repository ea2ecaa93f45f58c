//! The operations of one batch. States of one key that wait together travel as one, so a busy key
//! costs its other owners one merge for each batch, however many clients write it.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use crate::dynamo::record::{State, sync};
use crate::limits::MAX_BATCH_BYTES;
use crate::wire::peer::{Action, Op};
use crate::wire::state::{decode_state, encode_state, size_hint};

/// The operations of a batch that is being filled.
#[derive(Debug)]
pub(super) struct BatchLoad {
    ops: Vec<Op>,
    /// The merged states of those that others have joined, by their places.
    merged: BTreeMap<usize, State>,
    bytes: usize,
}

impl BatchLoad {
    pub(super) fn with_capacity(operations: usize) -> Self {
        Self {
            ops: Vec::with_capacity(operations),
            merged: BTreeMap::new(),
            bytes: 0,
        }
    }

    /// Takes an operation, and returns the place of its result in the reply.
    ///
    /// # Errors
    /// The operation, if the batch is full.
    #[expect(
        clippy::result_large_err,
        reason = "the operation goes back to its queue"
    )]
    pub(super) fn take(&mut self, op: Op) -> Result<usize, Op> {
        if let Some(place) = self.join(&op) {
            return Ok(place);
        }
        if self.bytes >= MAX_BATCH_BYTES {
            return Err(op);
        }
        self.bytes += op.action.size();
        self.ops.push(op);
        Ok(self.ops.len() - 1)
    }

    /// Merges a state into an earlier one for the same record or hint. An exclusive write travels alone, since the
    /// receiver compares its record with the state that was judged.
    fn join(&mut self, op: &Op) -> Option<usize> {
        let Action::Write(new) = &op.action else {
            return None;
        };
        let is_full = self.bytes >= 2 * MAX_BATCH_BYTES;
        let mut ops = self.ops.iter_mut().enumerate().filter(|_| !is_full);
        let (place, first) = ops.find(|(_, first)| {
            first.key == op.key
                && first.set == op.set
                && first.claimant.or(op.claimant).is_none()
                && first.has_allowance == op.has_allowance
                && matches!(&first.action, Action::Write(_))
        })?;
        let merged = match (self.merged.entry(place), &first.action) {
            (Entry::Occupied(merged), _) => merged.into_mut(),
            (Entry::Vacant(free), Action::Write(own)) => free.insert(decode_state(own).ok()?),
            (Entry::Vacant(_), _) => return None,
        };
        let before = size_hint(merged);
        *merged = sync(merged, &decode_state(new).ok()?);
        self.bytes = (self.bytes + size_hint(merged)).saturating_sub(before);
        first.left = first.left.max(op.left);
        Some(place)
    }

    pub(super) fn into_ops(mut self) -> Vec<Op> {
        for (place, merged) in &self.merged {
            if let Some(op) = self.ops.get_mut(*place) {
                op.action = Action::Write(encode_state(merged));
            }
        }
        self.ops
    }
}
