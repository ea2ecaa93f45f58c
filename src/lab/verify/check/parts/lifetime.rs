//! When a part may expire, and when it must have.
//!
//! A change with a lifetime sets the end of all that it finds, and one without keeps the end. Of
//! concurrent ends the latest counts.

use super::super::super::history::{ClientAction, ClientOutcome, Operation};
use super::super::during::is_firm;
use super::super::key::{CLOCKS_MICROS, horizon};
use super::{ValuePart, is_shown};

/// The end that a write sets if it is coordinated at this time; never, without a lifetime.
fn end_from(time: u64, write: &Operation) -> u64 {
    let seconds = write.ttl.unwrap_or(u64::MAX);
    time.saturating_add(seconds.saturating_mul(1_000_000))
}

impl ValuePart<'_> {
    /// The time before which no node may take it for expired.
    pub(super) fn earliest_end(&self, operations: &[&Operation]) -> u64 {
        let writes = || {
            operations
                .iter()
                .copied()
                .filter(|o| o.result != ClientOutcome::Fail)
        };
        // The end that this write has set, unless another one has shortened it afterwards.
        let promised = |write: &Operation| {
            let may_follow = |other: &&Operation| {
                let has_found = other.result == ClientOutcome::Info || is_shown(self.name, other);
                other.op == ClientAction::Patch && has_found && write.invoked < horizon(other)
            };
            let setters = writes().filter(|other| write.ttl.is_none() || may_follow(other));
            let ends = setters.map(|o| end_from(o.invoked, o));
            let end = ends.fold(end_from(write.invoked, write), u64::min);
            end.saturating_sub(CLOCKS_MICROS)
        };
        let mut end = promised(self.writer);
        // A renewal that only fallbacks took, or that ended after the key, may have come too late. And
        // a write that has not heard of it finds the key expired, and replaces it.
        for renewal in writes().filter(|o| o.ttl.is_some() && is_firm(o)) {
            if self.is_unique && is_shown(self.name, renewal) && renewal.completed < end {
                let has_heard =
                    |o: &Operation| o.strict && o.clock.is_none() && renewal.completed < o.invoked;
                let unaware = writes().filter(|o| o.op != ClientAction::Get && !has_heard(o));
                let late = unaware.filter(|o| horizon(o) > end && !is_shown(self.name, o));
                end = end.max(late.map(|o| o.invoked).fold(promised(renewal), u64::min));
            }
        }
        end
    }

    /// Whether it had expired before the answer was asked for, and no change can have renewed it.
    pub(super) fn had_expired(&self, answer: &Operation, operations: &[&Operation]) -> bool {
        let latest_end = |write| end_from(horizon(write), write).saturating_add(CLOCKS_MICROS);
        let mut end = latest_end(self.writer);
        while end < answer.invoked {
            let may_renew = |o: &&Operation| {
                let is_in_time = o.invoked < end || !self.was_read_by(o);
                let is_replaced =
                    self.writer.strict && is_firm(o) && o.completed < self.writer.invoked;
                o.op == ClientAction::Patch
                    && o.result != ClientOutcome::Fail
                    && is_in_time
                    && !is_replaced
            };
            let changes = operations.iter().copied().filter(may_renew);
            let ends = changes
                .filter(|o| o.invoked < answer.completed)
                .map(latest_end);
            match ends.max().filter(|later| *later > end) {
                Some(later) => end = later,
                None => return true,
            }
        }
        false
    }
}
