//! The limits and the time under which a write is decided.

use super::{Decider, check_room};
use crate::decision::{OpenRecord, RecordEditor};
use crate::dynamo::command::KeyCommand;
use crate::dynamo::key::Key;
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::{Condition, EntryTotals, State, TimeAndLimits, ValueChange};
use crate::dynamo::update::{DecideRequest, WriteKind};
use crate::limits::{
    ENTRIES_BYTES, ENTRIES_MAX, HUGE_ENTRIES_BYTES, HUGE_ENTRIES_MAX, IMPORTED_ENTRIES_FACTOR,
    IMPORTED_SIBLINGS_FACTOR, ROW_BUDGET_BYTES, SIBLINGS_BYTES, SIBLINGS_MAX,
};

/// The memory for the rows of a huge key, for a write that other keys wait for. One that needs more comes again as a
/// long write.
const SHORT_BUDGET_BYTES: usize = 2 << 20;

impl Decider<'_> {
    /// Limits the rows of a huge key that a write may read. The effects of an intent were tried under that limit, and must
    /// not be refused now.
    pub(super) fn limit_rows(&self, editor: &mut RecordEditor<'_>, write: &DecideRequest) {
        if editor.record.is_huge() && write.intent_step().is_none() {
            let is_long =
                write.is_long() || check_room(editor.record.needed_room(), self.room).is_ok();
            if let Some(split) = editor.record.split_mut() {
                split.limit_rows(Some(if is_long {
                    ROW_BUDGET_BYTES
                } else {
                    SHORT_BUDGET_BYTES
                }));
            }
        }
    }

    /// The limits of a record, and the cluster's time. A node that does not know the time leaves a
    /// write to the next owner if an expiry could decide it. A late change is refused. So is every write
    /// while the ring awaits its level, including the removals of expired and evicted keys.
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
            || write.terms.strong.is_some()
            || !record.head().entries.lifetimes.is_empty();
        let mut now = needs_time.then(|| self.clock.now()).flatten();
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
        let mut entries = ENTRIES_MAX * of_entries;
        let mut entry_bytes = ENTRIES_BYTES * of_entries;
        if write.terms.strong.is_some()
            && let Some(totals) = self.totals_if_unbounded(key, record)
        {
            // One write adds no more than an ordinary key holds, which bounds its messages.
            entries = HUGE_ENTRIES_MAX.min(totals.count() + entries);
            entry_bytes = HUGE_ENTRIES_BYTES.min(totals.bytes + entry_bytes);
            // An entry without a time of birth would keep the key from ever getting a lifetime. Nothing expires by this
            // guess, since the key has no expiry.
            now = now.or_else(|| (!has_expiry).then(|| self.clock.estimate()));
        }
        Ok(TimeAndLimits {
            entries,
            entry_bytes,
            written: now.unwrap_or_else(|| self.clock.estimate()),
            values: SIBLINGS_MAX * of_siblings,
            bytes: SIBLINGS_BYTES * of_siblings,
            now: now.unwrap_or(0),
        })
    }

    /// The totals of a large strong key, if it may grow beyond the limits of ordinary keys. A rule cannot end while it has
    /// a huge key, so no further key becomes huge meanwhile.
    pub(super) fn totals_if_unbounded(
        &self,
        key: &Key,
        record: &OpenRecord,
    ) -> Option<EntryTotals> {
        let split = record.split().filter(|it| it.totals.is_uniform(&it.head))?;
        (split.is_huge() || self.view.ring.as_ref()?.lets_grow(key.as_bytes()))
            .then_some(split.totals)
    }
}

fn names_expiry(change: &ValueChange) -> bool {
    change.expires.or(change.latest).is_some()
}
