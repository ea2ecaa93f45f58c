//! What the holder of a strong key does around an ordinary decision. The store has checked that it holds the term.
//!
//! 1. Unless the record is of this term, the holder takes the highest state of a majority.
//! 2. It looks for the request's receipt. Without one, it removes what has expired and decides the write. A record
//!    with an intent does not expire, and takes only the steps in `intents.rs`.
//! 3. It gives the state a new stamp if the state has changed, if it is of an earlier term, or if the call is a retry.
//!
//! The coordinator answers only when a majority has accepted the state in the reply, even if that state is unchanged.
//! The exception is a reply whose state is of an earlier term or absent, which a majority has already.
//! A [tentative](LockStep::is_tentative) reply has no state.

use std::sync::Arc;

use bytes::Bytes;

use super::{Decider, check_room};
use crate::decision::editor::RecordEditor;
use crate::dynamo::command::Returned;
use crate::dynamo::coordinator::DecideReply;
use crate::dynamo::quorum::{Fault, LockRefusal};
use crate::dynamo::record::{Body, State, TimeAndLimits, precedence};
use crate::dynamo::update::{
    DecideRequest, IntentStep, LockStep, RefusalKind, StrongCall, WriteOp,
};
use crate::dynamo::version::{
    Clock, Ledger, Precedent, Receipt, RequestId, TransactionMarks, WriteStamp,
};
use crate::executor::version;
use crate::wire::state::{decode_state_or_excerpt, encode_state, size_hint};
use crate::wire::strong::{decode_receipt, encode_receipt};

/// The receipt of a PATCH keeps the value that it has made, up to this size. The retry of a PATCH that has made a larger
/// one shows the key's value at the time of the retry.
const SHOWN_BYTES: usize = 16 << 10;

/// Brings a record of an earlier term up to the highest state of a majority. Returns whether that majority has had the
/// same state at first hand.
fn compare(editor: &mut RecordEditor<'_>, call: &StrongCall, since: u64) -> Result<bool, Fault> {
    let head = editor.record.head();
    let own = head.stamp().since(since);
    if own.term == call.term {
        return Ok(false);
    }
    let compared = call.compared.as_ref().ok_or(Fault::Uncompared)?;
    let theirs = compared.stamp().since(since);
    if own.max(theirs).term > call.term {
        return Err(Fault::Fenced);
    }
    let is_first_hand = head.is_empty() || editor.record.is_first_hand && own > WriteStamp::NONE;
    let is_settled = call.is_settled && is_first_hand && own == theirs;
    let lacks_some = || match precedence(head, compared, Some(since)) {
        Some(order) => order.is_lt(),
        None => !head.context.covers_all(&compared.context),
    };
    if !compared.is_excerpt() {
        editor.merge_since(compared, Some(since))?;
    } else if lacks_some() {
        return Err(Fault::Behind);
    }
    Ok(is_settled)
}

impl Decider<'_> {
    pub(super) fn decide_as_holder(
        &mut self,
        editor: &mut RecordEditor<'_>,
        write: &DecideRequest,
        call: &StrongCall,
    ) -> Result<DecideReply, Fault> {
        editor.record.check_undamaged()?;
        let since = self.view.strong_since(editor.key).ok_or(Fault::Fenced)?;
        if write.lock_step().is_some_and(LockStep::is_about_lease) {
            return self.carry_out(editor, write, TimeAndLimits::NONE);
        }
        // These steps rely on a lock alone, which a takeover may have made void.
        if let Some(LockStep::Apply { .. } | LockStep::Resolve { .. }) = write.lock_step() {
            return Err(Fault::Locked(LockRefusal::Lost));
        }
        let is_settled = compare(editor, call, since)?;
        let bounds = self.admit(editor.key, editor.record, write)?;
        let head = editor.record.head();
        let ledger = (head.ledger.clone()).filter(|it| it.stamp.since(since) > WriteStamp::NONE);
        let (before, had_ledger) = (head.context.clone(), head.ledger.is_some());
        let ledger = ledger.unwrap_or_default();
        // Unlike receipts, the marks of transactions outlast the move of a home.
        let marks_before = head.ledger.as_ref().map_or_default(|it| it.marks.clone());
        let mut marks = marks_before.clone();
        let (mut outcome, receipt) = match ledger.precedent(call.id, call.attempt) {
            Precedent::None => (self.decide_anew(editor, write, bounds, &mut marks), None),
            Precedent::Applied(reply) => (self.replay(editor, write, reply), Some(reply)),
            Precedent::Overtaken => return Err(Fault::Overloaded),
            Precedent::Forgotten(time) => {
                return Err(Fault::Forgotten(
                    (time / 1000 + 1).try_into().unwrap_or(u32::MAX),
                ));
            }
        };
        // Every decision that changes a state removes its ledger.
        let head = editor.record.head();
        let has_changed =
            head.context != before || had_ledger && head.ledger.is_none() || marks != marks_before;
        let is_current = ledger.stamp.term == call.term;
        // A retry replaces a first attempt that only an earlier holder has, and stops one that is still on its way.
        let is_due = call.attempt > 0 || write.intent_step() == Some(&IntentStep::Inspect);
        let must_write = outcome.is_ok() && (is_due || !is_current && !is_settled);
        if has_changed || must_write {
            if editor.record.head().is_empty() {
                self.make_tombstone(editor, bounds)?;
            }
            let reply = match &mut outcome {
                Ok(DecideReply::Applied(applied)) if has_changed && receipt.is_none() => {
                    let shown = write
                        .op
                        .change()
                        .and_then(|_| shown(editor, &applied.state));
                    applied.returned.extend(shown.map(Returned::Encoded));
                    let needs_receipt = write.lock_step().is_none_or(LockStep::needs_receipt);
                    needs_receipt.then(|| encode_receipt(applied))
                }
                Ok(_) | Err(_) => None,
            };
            let reply = receipt.or(reply.as_deref()).unwrap_or_default();
            let is_needed = !reply.is_empty() || call.attempt > 0 && outcome.is_ok();
            self.stamp(editor, (&ledger, marks), call, is_needed.then_some(reply));
        }
        if editor.record.head().stamp().term == call.term {
            editor.record.mark_first_hand();
        }
        with_state(editor, write, outcome?)
    }

    /// Gives an absent key a record that can hold a ledger. A client that watches the key sees no change.
    fn make_tombstone(
        &mut self,
        editor: &mut RecordEditor<'_>,
        bounds: TimeAndLimits,
    ) -> Result<(), Fault> {
        let tombstone = WriteOp::Put(Body::Tombstone);
        let write = DecideRequest::new(tombstone, Clock::default(), RequestId::default());
        self.apply(editor, &write, bounds)?;
        let versions = [&State::default(), editor.record.head()].map(version);
        self.requests.note_restated(editor.key.hash(), versions);
        Ok(())
    }

    /// Gives the record the next stamp, these marks, and a receipt with this reply.
    fn stamp(
        &self,
        editor: &mut RecordEditor<'_>,
        (ledger, marks): (&Ledger, TransactionMarks),
        call: &StrongCall,
        reply: Option<&[u8]>,
    ) {
        // The node's age puts a new value above a tombstone that the reaper has removed only from this node.
        let age = u64::try_from(self.age.as_micros()).unwrap_or(0);
        let earlier = Some(ledger.stamp).filter(|it| it.term == call.term);
        let stamp = WriteStamp {
            term: call.term,
            count: earlier.map_or(0, |it| it.count + 1).max(age),
        };
        let (id, attempt) = (call.id, call.attempt);
        let own = reply.map(|reply| Receipt { id, attempt, reply });
        let is_confirmed = |id| self.requests.is_receipt_confirmed(id);
        let next = ledger.next(stamp, own, self.clock.estimate(), is_confirmed);
        editor.record.set_ledger(Arc::new(Ledger { marks, ..next }));
    }

    fn replay(
        &self,
        editor: &mut RecordEditor<'_>,
        write: &DecideRequest,
        reply: &[u8],
    ) -> Result<DecideReply, Fault> {
        if !write.takes_excerpt && editor.record.split().is_some() {
            check_room(editor.record.needed_room(), self.room)?;
            editor.join()?;
        }
        Ok(DecideReply::Applied(
            decode_receipt(reply).or(Err(Fault::Damaged))?,
        ))
    }

    /// Decides a write that has had no effect so far. No state that it returns holds an expired value, so a holder with
    /// a slower clock cannot bring one back.
    fn decide_anew(
        &mut self,
        editor: &mut RecordEditor<'_>,
        write: &DecideRequest,
        bounds: TimeAndLimits,
        marks: &mut TransactionMarks,
    ) -> Result<DecideReply, Fault> {
        if marks.intent.is_none() {
            self.remove_expired(editor, write, bounds)?;
        }
        let outcome = match write.intent_step() {
            Some(step) => self.take_step(editor, (write, step), bounds, marks),
            // The locks have let the request pass, so the intent's transaction no longer holds the key.
            None if marks.intent.is_some() => Err(Fault::Abandoned),
            None => self.carry_out(editor, write, bounds),
        };
        let mut reply = match outcome {
            // Unlike a fault, a refusal can carry the state that a retry must write.
            Err(Fault::Locked(LockRefusal::Changed)) => {
                DecideReply::Refused(RefusalKind::ConditionFailed.into(), Bytes::new())
            }
            outcome => outcome?,
        };
        // A tentative reply has shown the record as it is now.
        if marks.intent.is_some() || write.lock_step().is_some_and(LockStep::is_tentative) {
            return Ok(reply);
        }
        let has_removed = self.remove_expired(editor, write, bounds);
        if let DecideReply::Applied(applied) = &mut reply {
            // A failed removal must not hide that the write is applied.
            applied.is_excerpt &= has_removed == Ok(false);
        }
        Ok(reply)
    }

    /// Returns whether anything has expired.
    fn remove_expired(
        &mut self,
        editor: &mut RecordEditor<'_>,
        write: &DecideRequest,
        bounds: TimeAndLimits,
    ) -> Result<bool, Fault> {
        let Some(first) = editor.record.expiry_times().min() else {
            return Ok(false);
        };
        let now = bounds.after(editor.record.head()).now;
        if first > now {
            return Ok(false);
        } else if (editor.record.split()).is_some_and(|it| !it.totals.is_uniform(&it.head)) {
            check_room(editor.record.needed_room(), self.room)?;
        }
        let Some(removal) = editor.removal_of_expired(now, !write.request.id)? else {
            return Ok(false);
        };
        self.apply(editor, &removal, bounds).map(|_| true)
    }
}

/// The encoded result of a PATCH, if its receipt may keep it. `excerpt` is empty unless the PATCH has made one.
fn shown(editor: &RecordEditor<'_>, excerpt: &Bytes) -> Option<Bytes> {
    if !excerpt.is_empty() {
        return (excerpt.len() <= SHOWN_BYTES).then(|| excerpt.clone());
    }
    let whole = (editor.record.split().is_none()).then(|| editor.record.head());
    whole
        .filter(|it| size_hint(it) <= SHOWN_BYTES)
        .map(encode_state)
}

/// Puts the record's present state into a reply, for the other owners. A tentative reply gets the version instead.
fn with_state(
    editor: &mut RecordEditor<'_>,
    write: &DecideRequest,
    mut reply: DecideReply,
) -> Result<DecideReply, Fault> {
    if write.lock_step().is_some_and(LockStep::is_tentative) {
        if let DecideReply::Applied(applied) = &mut reply
            && let Some(Returned::Lock(report)) = applied.returned.last_mut()
        {
            (report.is_strong, report.version) = (true, editor.record.head().strong_version());
        }
        return Ok(reply);
    }
    let mut present = || match editor.record.split() {
        Some(split) => (encode_state(&split.excerpt(Vec::new())), true),
        None => (editor.record.encode().1, false),
    };
    Ok(match reply {
        DecideReply::Refused(refusal, _) => DecideReply::Refused(refusal, present().0),
        DecideReply::Applied(mut applied) | DecideReply::Unsynced(mut applied) => {
            if applied.is_excerpt {
                let change = decode_state_or_excerpt(&applied.state).or(Err(Fault::Broken))?;
                let ledger = editor.record.head().ledger.clone();
                applied.state = encode_state(&State { ledger, ..change });
            } else {
                (applied.state, applied.is_excerpt) = present();
            }
            DecideReply::Applied(applied)
        }
    })
}
