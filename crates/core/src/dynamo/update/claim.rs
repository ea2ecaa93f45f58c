//! At most one of the racing creates or conditional writes of a key succeeds (P14).
//!
//! Such a write is *exclusive*. It is stored like any other write, so a race keeps both values. But it succeeds only
//! if a majority of the owners *confirm* it. An owner confirms it unless the owner knows a *rival*: a write that the
//! deciding owner had not seen when it judged the condition. Two majorities share an owner, and that owner knows the
//! first of two racing writes when it merges the second.
//!
//! Later writes of the same writer are no rivals, since they were judged on a record that had the exclusive write. So on
//! a healthy cluster, the order in which writes reach an owner does not matter.

use std::hash::{Hash, Hasher};

use fnv::FnvHasher;

use crate::dynamo::key::Partition;
use crate::dynamo::quorum::{Fault, Objection};
use crate::dynamo::record::State;
use crate::dynamo::replica_state::View;
use crate::dynamo::version::{Context, Dot, RequestId, WriterId};

/// What the deciding owner reports of an exclusive write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Claim {
    /// The writer of the write's dot.
    pub writer: WriterId,
    /// Why the deciding owner does not confirm the write. It reports a rival only for a retry whose first attempt may
    /// have had one. No owner can confirm such a retry, since its state may already include the rival.
    pub objection: Option<Objection>,
}

/// Whether an owner confirms an exclusive write of this writer. The write's state has the context `judged`, and the
/// owner's record has the context `known`.
pub fn confirm(
    view: &View,
    partition: Partition,
    writer: WriterId,
    judged: &Context,
    known: &Context,
) -> Result<(), Fault> {
    if !judged.covers_all(&known.without(writer)) {
        Err(Fault::Objects(Objection::Rival))
    } else if !view.votes_on(partition) {
        Err(Fault::Objects(Objection::Recovering))
    } else {
        Ok(())
    }
}

/// A digest of a write's dot, and of the writes of other writers in a context. While it stays the same, the record has
/// received no rival of that write.
pub(super) fn digest_of_others(dot: Dot, context: &Context) -> u64 {
    let mut hasher = FnvHasher::default();
    (dot, context.without(dot.writer)).hash(&mut hasher);
    hasher.finish()
}

/// Whether a state shows by itself that an earlier write has no rival in it. Either no other writer has written the key,
/// or the write has replaced all others. A rival would have left a value or a tombstone beside it.
pub(super) fn shows_no_rival(state: &State, dot: Dot, request: RequestId) -> bool {
    let is_alone = state.holds(dot)
        && state.siblings.iter().all(|it| it.request == request)
        && state.entries.dots().next().is_none()
        && !state.is_excerpt();
    is_alone || state.context.without(dot.writer).is_empty()
}
