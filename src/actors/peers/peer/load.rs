//! The operations of one batch. States of one key that wait together travel as one, so a busy key
//! costs its other owners one merge for each batch, however many clients write it.

use crate::dynamo::record::{State, sync};
use crate::limits::MAX_BATCH_BYTES;
use crate::wire::peer::{Action, Op};
use crate::wire::state::{decode_state, encode_state, size_hint};

/// The operations of a batch that is being filled.
#[derive(Debug, Default)]
pub(super) struct BatchLoad {
    /// Each with its merged state, if others have joined it.
    ops: Vec<(Op, Option<State>)>,
    bytes: usize,
}

impl BatchLoad {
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
        self.ops.push((op, None));
        Ok(self.ops.len() - 1)
    }

    /// Merges a state into an earlier one for the same record or hint.
    fn join(&mut self, op: &Op) -> Option<usize> {
        let Action::Write(new) = &op.action else {
            return None;
        };
        let is_full = self.bytes >= 2 * MAX_BATCH_BYTES;
        let mut ops = self.ops.iter_mut().enumerate().filter(|_| !is_full);
        let (place, (first, merged)) = ops.find(|(_, (first, _))| {
            first.key == op.key && first.set == op.set && matches!(first.action, Action::Write(_))
        })?;
        if let (None, Action::Write(own)) = (&merged, &first.action) {
            *merged = decode_state(own).ok();
        }
        let merged = merged.as_mut()?;
        let before = size_hint(merged);
        *merged = sync(merged, &decode_state(new).ok()?);
        self.bytes = (self.bytes + size_hint(merged)).saturating_sub(before);
        first.left = first.left.max(op.left);
        Some(place)
    }

    pub(super) fn into_ops(self) -> Vec<Op> {
        let ops = self.ops.into_iter().map(|(mut op, merged)| {
            if let Some(merged) = merged {
                op.action = Action::Write(encode_state(&merged));
            }
            op
        });
        ops.collect()
    }
}
