//! What the calls of a transaction do with a record. The [locks](crate::dynamo::transaction::LockTable) have
//! admitted them.

use std::borrow::Cow;

use bytes::Bytes;

use super::{Decider, NewState, check_room};
use crate::decision::editor::{RecordEditor, RunPurpose};
use crate::decision::open_record::OpenRecord;
use crate::dynamo::command::{KeyCommand, LockReport, RecordEnds, Returned};
use crate::dynamo::coordinator::DecideReply;
use crate::dynamo::merkle::record_digest;
use crate::dynamo::quorum::{Fault, LockRefusal};
use crate::dynamo::record::{EntryTotals, TimeAndLimits, ValueType, sync};
use crate::dynamo::update::{AppliedWrite, DecideRequest, LockStep, WriteOp};
use crate::executor::END_BYTES;

use crate::limits::{ENTRIES_BYTES, ENTRIES_MAX};
use crate::wire::split::SplitState;
use crate::wire::state::{decode_state, encode_context, encode_state, size_hint};

fn version_of(record: &OpenRecord, write: &DecideRequest) -> u64 {
    if write.terms.strong.is_some() {
        return record.head().strong_version();
    }
    record_digest(&[], &encode_context(&record.head().context))
}

/// See [`LockReport::lasts_until`].
fn lasts_until(record: &OpenRecord) -> Option<u64> {
    if !record.is_live() {
        return Some(0);
    }
    // The tombstone of an expired value may hide the other values.
    let is_shown = record.head().expired_stamp() == 0;
    let until = record.expiry_times().min().unwrap_or(u64::MAX);
    (is_shown && until > 0).then_some(until)
}

/// The reply to a call that leaves nothing to replicate.
pub(super) fn unchanged(returned: Vec<Returned>) -> DecideReply {
    DecideReply::Applied(AppliedWrite::unchanged(returned))
}

impl Decider<'_> {
    pub(super) fn serve_transaction(
        &mut self,
        editor: &mut RecordEditor<'_>,
        (write, step): (&DecideRequest, &LockStep),
        mut bounds: TimeAndLimits,
    ) -> Result<DecideReply, Fault> {
        // A value that was alive when the transaction read it is alive for its writes.
        if let LockStep::Try { at }
        | LockStep::Apply { at }
        | LockStep::Commit { at, .. }
        | LockStep::Resolve { at, .. } = *step
            && at > 0
        {
            (bounds.now, bounds.written) = (at, at);
        }
        let mut report = LockReport::default();
        let mut reply = match step {
            LockStep::Take { most_bytes } | LockStep::TakeFree { most_bytes } => {
                report = self.describe(editor, write, bounds, *most_bytes)?;
                unchanged(Vec::new())
            }
            LockStep::Try { .. } => {
                let tried = self.try_commands(editor, write, bounds)?;
                report.effects = tried.effects.unwrap_or_default();
                unchanged(tried.returned)
            }
            LockStep::Commit { version, .. } if *version != version_of(editor.record, write) => {
                return Err(Fault::Locked(LockRefusal::Changed));
            }
            LockStep::Resolve {
                read: Some(read), ..
            } => self.resolve(editor, write, bounds, read)?,
            LockStep::Commit { .. }
            | LockStep::Resolve { .. }
            | LockStep::Apply { .. }
            | LockStep::Pass => self.apply(editor, write, bounds)?,
            LockStep::Renew | LockStep::End => unchanged(Vec::new()),
            // The key has ceased to be strong.
            LockStep::Intent(_) => return Err(Fault::Locked(LockRefusal::Lost)),
        };
        let theirs = write.terms.lock.as_ref().map_or(0, |call| call.script_time);
        report.script_time = self.clock.exchange_script_time(theirs);
        if let DecideReply::Applied(applied) = &mut reply {
            applied.returned.push(Returned::Lock(report.into()));
        }
        Ok(reply)
    }

    /// Learns what a quorum knows, and reports the record.
    fn describe(
        &mut self,
        editor: &mut RecordEditor<'_>,
        write: &DecideRequest,
        bounds: TimeAndLimits,
        most_bytes: usize,
    ) -> Result<LockReport, Fault> {
        if let Some(found) = write.read.state().filter(|it| !it.is_excerpt()) {
            editor.merge(found)?;
        }
        let split = editor.record.split().map(SplitState::whole_bytes);
        let of_ledger = editor
            .record
            .head()
            .ledger
            .as_ref()
            .map_or(0, |it| it.size());
        let bytes = split.unwrap_or_else(|| size_hint(editor.record.head()) - of_ledger);
        let mut state = None;
        // A copy would apply the limits of ordinary keys.
        let is_near_limits =
            |it: EntryTotals| 2 * it.count() > ENTRIES_MAX || 2 * it.bytes > ENTRIES_BYTES;
        let stays_here = editor.record.is_huge()
            || write.terms.strong.is_some()
                && self
                    .totals_if_unbounded(editor.key, editor.record)
                    .is_some_and(is_near_limits);
        if bytes <= most_bytes && !stays_here {
            check_room(bytes, self.room)?;
            let joined = editor.joined()?;
            let mut whole = joined.map_or(Cow::Borrowed(editor.record.head()), Cow::Owned);
            if whole.ledger.is_some() {
                whole.to_mut().ledger = None;
            }
            state = Some(encode_state(&whole));
        }
        let sends_ends = state.is_none() && most_bytes >= 2 * END_BYTES;
        let ends = sends_ends
            .then(|| self.read_ends(editor, write, bounds))
            .flatten();
        let (head, compared) = (editor.record.head(), write.read.context());
        let compared = compared.filter(|_| write.read.counts_decider());
        Ok(LockReport {
            version: version_of(editor.record, write),
            now: bounds.after(head).now,
            bytes,
            lasts_until: state
                .is_none()
                .then(|| lasts_until(editor.record))
                .flatten(),
            state,
            stays_here,
            ends,
            is_settled: head.context.is_empty()
                || compared.is_some_and(|it| it.covers_all(&head.context)),
            ..LockReport::default()
        })
    }

    /// The ends of a list or a stream. A key that expires has none, and neither has one whose limits a run could reach.
    fn read_ends(
        &mut self,
        editor: &mut RecordEditor<'_>,
        write: &DecideRequest,
        bounds: TimeAndLimits,
    ) -> Option<Box<RecordEnds>> {
        let record = &*editor.record;
        let totals = record.split().map_or_else(
            || EntryTotals::of(&record.head().entries.items),
            |it| it.totals,
        );
        let of = [ValueType::List, ValueType::Stream]
            .into_iter()
            .find(|of| totals.slots_of(*of) > 0)?;
        let has_room = totals.count() + ENTRIES_MAX / 10 < bounds.entries
            && totals.bytes + ENTRIES_BYTES / 10 < bounds.entry_bytes;
        if !has_room || lasts_until(record) != Some(u64::MAX) {
            return None;
        }
        let read = DecideRequest {
            op: WriteOp::Commands(vec![KeyCommand::ReadEnds(of)]),
            ..write.clone()
        };
        let mut ran = self.run(editor, &read, bounds, RunPurpose::Trial).ok()??;
        let Returned::Ends(ends) = ran.returned.pop()? else {
            return None;
        };
        Some(ends)
    }

    fn try_commands(
        &mut self,
        editor: &mut RecordEditor<'_>,
        write: &DecideRequest,
        bounds: TimeAndLimits,
    ) -> Result<NewState, Fault> {
        if editor.record.split().is_some()
            && let Some(tried) = self.run(editor, write, bounds, RunPurpose::Trial)?
        {
            return Ok(tried);
        }
        check_room(editor.record.needed_room(), self.room)?;
        editor.join()?;
        (self.run(editor, write, bounds, RunPurpose::Trial)?).ok_or(Fault::Damaged)
    }

    /// Runs commands on the state that they have read, and merges the result. A removal then takes only what it saw.
    fn resolve(
        &mut self,
        editor: &mut RecordEditor<'_>,
        write: &DecideRequest,
        bounds: TimeAndLimits,
        read: &Bytes,
    ) -> Result<DecideReply, Fault> {
        check_room(editor.record.needed_room(), self.room)?;
        editor.join()?;
        let (read, mut record) = (
            decode_state(read).or(Err(Fault::Damaged))?,
            OpenRecord::default(),
        );
        let (known, own_writer) = editor.record.history();
        let unused = own_writer.filter(|it| known.highest(*it) == read.context.highest(*it));
        record.set_state(read, unused);
        let mut earlier = RecordEditor {
            key: editor.key,
            record: &mut record,
            rows: editor.rows,
            cache: editor.cache,
        };
        let new = self.run(&mut earlier, write, bounds, RunPurpose::Decision)?;
        let mut new = new.ok_or(Fault::Damaged)?;
        new.state = sync(editor.record.head(), &new.state);
        new.own_writer = new.own_writer.or(own_writer);
        Ok(DecideReply::Applied(new.replace(editor, write, bounds)))
    }
}
