//! The limits and the time under which a write is decided.

use super::Decider;
use crate::decision::OpenRecord;
use crate::dynamo::command::KeyCommand;
use crate::dynamo::key::Key;
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::{Condition, State, TimeAndLimits, ValueChange};
use crate::dynamo::update::{DecideRequest, WriteKind};
use crate::limits::{
    ENTRIES_BYTES, ENTRIES_MAX, IMPORTED_ENTRIES_FACTOR, IMPORTED_SIBLINGS_FACTOR, SIBLINGS_BYTES,
    SIBLINGS_MAX,
};

impl Decider<'_> {
    /// The limits of a record, and the cluster's time. A node that does not know the time leaves a
    /// write to the next owner if an expiry could decide it. A late change is refused. So is every write
    /// while the ring awaits its level, including the removals of expired keys.
    pub(super) fn bounds(
        &self,
        key: &Key,
        record: &OpenRecord,
        write: &DecideRequest,
    ) -> Result<TimeAndLimits, Fault> {
        if self.view.awaits_level() {
            return Err(Fault::NotReady);
        }
        let has_expiry = record.expiry_times().next().is_some()
            || write.read.state().is_some_and(State::has_expiry);
        let (commands, mut rings) = (write.op.commands(), self.view.ring.iter());
        let has_expiry = has_expiry
            || commands.iter().any(KeyCommand::has_time)
            || write.op.change().is_some_and(names_expiry)
            || !commands.is_empty()
                && rings.any(|ring| ring.expiry_of(key.as_bytes(), 0, None).is_some());
        let needs_time = has_expiry
            || write.op.kind() == WriteKind::Change
            || write.terms.replaces_until.is_some()
            || !record.head().entries.lifetimes.is_empty();
        let now = needs_time.then(|| self.clock.now()).flatten();
        if write.terms.is_too_late(now.unwrap_or(0)) {
            return Err(Fault::Overloaded);
        }
        let is_judged = write.op.kind() != WriteKind::Put
            || write.exact
            || write.terms.condition != Condition::Any;
        if has_expiry && is_judged && now.is_none() {
            return Err(Fault::NotReady);
        }
        let factor = |of_import| if write.terms.restores { of_import } else { 1 };
        let of_siblings = factor(IMPORTED_SIBLINGS_FACTOR);
        let of_entries = factor(IMPORTED_ENTRIES_FACTOR);
        Ok(TimeAndLimits {
            entries: ENTRIES_MAX * of_entries,
            entry_bytes: ENTRIES_BYTES * of_entries,
            written: now.unwrap_or_else(|| self.clock.estimate()),
            values: SIBLINGS_MAX * of_siblings,
            bytes: SIBLINGS_BYTES * of_siblings,
            now: now.unwrap_or(0),
        })
    }
}

fn names_expiry(change: &ValueChange) -> bool {
    change.expires.or(change.latest).is_some()
}
