//! When a part may expire, and when it must have (P16).
//!
//! A change with a lifetime sets the end of all that it finds, and one without keeps the end. Of
//! lifetimes that overlap the latest end counts. A part ends with the first life that ends after its
//! birth, and an addition is born with its counter.

use super::super::during::is_firm;
use super::super::key::{CLOCKS_MICROS, horizon};
use super::{ValuePart, is_shown};
use crate::changes::field_of;
use crate::history::{ClientAction, ClientOutcome, Operation};

/// What the answer to a part's write tells about the part's birth.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Birth {
    earliest: u64,
    latest: u64,
    /// Whether its writer knew that the key has a lifetime.
    knew_lifetime: bool,
}

/// The end that a write sets if it is coordinated at this time; never, without a lifetime.
fn end_from(time: u64, write: &Operation) -> u64 {
    let seconds = write.ttl.unwrap_or(u64::MAX);
    time.saturating_add(seconds.saturating_mul(1_000_000))
}

fn first_end(write: &Operation) -> u64 {
    end_from(write.invoked, write).saturating_sub(CLOCKS_MICROS)
}

fn last_end(write: &Operation) -> u64 {
    end_from(horizon(write), write).saturating_add(CLOCKS_MICROS)
}

fn is_number(name: &str) -> bool {
    name.contains(['+', '-'])
}

fn is_addition(name: &str, writer: &Operation) -> bool {
    is_number(name) && writer.op == ClientAction::Patch
}

/// Whether the write gives a counter, a set or a map a lifetime if it takes effect.
fn states_lifetime(write: &Operation) -> bool {
    let is_base = write.value.as_deref().is_some_and(is_number);
    write.ttl.is_some()
        && write.result != ClientOutcome::Fail
        && (write.op == ClientAction::Patch || is_base)
}

/// The time by which the life has ended that runs at `from`, with all its renewals.
fn end_of_life(from: u64, lifetimes: &[&Operation]) -> u64 {
    let in_order = lifetimes.iter();
    in_order.fold(from, |end, o| {
        if o.invoked < end {
            end.max(last_end(o))
        } else {
            end
        }
    })
}

impl Birth {
    /// `earlier` holds the parts whose writes were invoked before this one's.
    pub(super) fn of(name: &str, writer: &Operation, earlier: &[ValuePart<'_>]) -> Self {
        let mut birth = Self {
            earliest: writer.invoked,
            latest: horizon(writer),
            knew_lifetime: false,
        };
        let is_addition = is_addition(name, writer);
        if is_addition && !is_shown(name, writer) {
            birth.earliest = 0;
        }
        for shown in writer.values.iter().flatten().filter(|it| *it != name) {
            let is_counted = is_addition && is_number(shown) && field_of(shown) == field_of(name);
            match earlier.iter().find(|part| part.name == shown) {
                Some(part) if part.is_unique => {
                    birth.knew_lifetime |= part.birth.knew_lifetime || states_lifetime(part.writer);
                    if is_counted {
                        birth.earliest = birth.earliest.min(part.birth.earliest);
                        birth.latest = birth.latest.min(horizon(part.writer));
                    }
                }
                Some(_) | None if is_counted => birth.earliest = 0,
                Some(_) | None => {}
            }
        }
        birth
    }
}

fn may_share_decider(one: &Operation, other: &Operation) -> bool {
    let known = one.deciders.as_ref().zip(other.deciders.as_ref());
    known.is_none_or(|(one, other)| one.iter().any(|node| other.contains(node)))
}

/// A node keeps its additions as one sum. So when it adds again, and by then knows an older part of the
/// counter, its earlier additions take that birth too.
pub(super) fn set_earliest_ends(parts: &mut [ValuePart<'_>], operations: &[&Operation]) {
    let additions = parts.iter().filter(|it| is_addition(it.name, it.writer));
    let additions: Vec<_> = additions.map(|it| (it.name, it.writer, it.birth)).collect();
    for part in parts {
        for (name, writer, birth) in &additions {
            if birth.earliest < part.birth.earliest
                && is_addition(part.name, part.writer)
                && field_of(name) == field_of(part.name)
                && is_shown(part.name, writer)
                && may_share_decider(part.writer, writer)
            {
                part.birth.earliest = birth.earliest;
            }
        }
        part.lasts_until = part.earliest_end(operations);
    }
}

impl ValuePart<'_> {
    /// The time before which no node may take it for expired.
    fn earliest_end(&self, operations: &[&Operation]) -> u64 {
        let writes = || {
            let is_applied = |o: &&Operation| o.result != ClientOutcome::Fail || o.found_nothing();
            operations.iter().copied().filter(is_applied)
        };
        // The end that this write has set, unless another one has shortened it afterwards.
        let promised = |write: &Operation| {
            let may_follow = |other: &Operation| {
                let has_found = other.result == ClientOutcome::Info || is_shown(self.name, other);
                other.op == ClientAction::Patch && has_found && write.invoked < horizon(other)
            };
            let is_inherited = write.ttl.is_none() || self.birth.earliest < self.writer.invoked;
            let may_apply = |o: &Operation| is_inherited && last_end(o) > self.birth.earliest;
            let setters = writes().filter(|other| may_apply(other) || may_follow(other));
            setters.map(first_end).fold(first_end(write), u64::min)
        };
        let mut end = promised(self.writer);
        // A renewal that only fallbacks took, or that ended after the key, may have come too late. And
        // a write that has not heard of it finds the key expired, and replaces it.
        for renewal in writes().filter(|o| o.ttl.is_some() && is_firm(o)) {
            if self.is_unique && is_shown(self.name, renewal) && renewal.completed < end {
                let knows_renewal =
                    |o: &Operation| o.strict && o.clock.is_none() && renewal.completed < o.invoked;
                let unaware = writes().filter(|o| o.op != ClientAction::Get && !knows_renewal(o));
                let is_late = |o: &&Operation| horizon(o).max(o.completed) > end;
                let late = unaware.filter(is_late).filter(|o| !is_shown(self.name, o));
                end = end.max(late.map(|o| o.invoked).fold(promised(renewal), u64::min));
            }
        }
        end
    }

    /// Whether it had expired before the answer was asked for, and no change can have renewed it.
    pub(super) fn had_expired(&self, answer: &Operation, operations: &[&Operation]) -> bool {
        let all = operations.iter().copied().filter(|o| states_lifetime(o));
        let lifetimes: Vec<&Operation> = all.filter(|o| o.invoked < answer.completed).collect();
        let end = if self.writer.ttl.is_some() {
            self.own_expiry(&lifetimes)
        } else if self.writer.op != ClientAction::Patch {
            u64::MAX
        } else if self.birth.knew_lifetime {
            end_of_life(
                horizon(self.writer).saturating_add(CLOCKS_MICROS),
                &lifetimes,
            )
        } else {
            u64::MAX
        };
        end < answer.invoked || self.ended_with_first_life(answer, operations, &lifetimes)
    }

    /// The latest end of a part that was written with a lifetime.
    fn own_expiry(&self, lifetimes: &[&Operation]) -> u64 {
        let own = last_end(self.writer);
        // A replica that has missed the write may still renew a longer life that the write replaced.
        let for_others = end_of_life(own, lifetimes);
        lifetimes.iter().fold(own, |end, o| {
            let is_in_time = o.invoked < end || o.invoked < for_others && !self.was_read_by(o);
            let is_replaced = self.writer.strict && is_firm(o) && o.completed < self.writer.invoked;
            if is_in_time && !is_replaced {
                end.max(last_end(o))
            } else {
                end
            }
        })
    }

    /// Whether it was born during the key's first life, which its writer need not have known, and the
    /// answer must reflect the end of that life.
    fn ended_with_first_life(
        &self,
        answer: &Operation,
        operations: &[&Operation],
        lifetimes: &[&Operation],
    ) -> bool {
        let first = lifetimes.iter().map(|o| first_end(o)).min().unwrap_or(0);
        let is_known = |o: &&&Operation| {
            let is_read = answer.strict && is_firm(o) && o.completed < answer.invoked;
            o.is_acked() && o.completed < first && (answer.is_final() || is_read)
        };
        let Some(known) = lifetimes.iter().find(is_known) else {
            return false;
        };
        let end = end_of_life(last_end(known), lifetimes);
        let (own, later): (Vec<&Operation>, Vec<&Operation>) =
            lifetimes.iter().partition(|o| o.invoked < end);
        // A record remembers only the last life that has ended.
        let is_remembered = later.iter().all(|o| first_end(o) > answer.completed);
        let ends = later.iter().filter(|_| !is_remembered).map(|o| last_end(o));
        let end = ends.fold(end, u64::max);
        // A life goes with the key's last value. A late renewal may find that value removed.
        let may_empty = |o: &&Operation| {
            let replaces = matches!(o.op, ClientAction::Put | ClientAction::Delete);
            let is_applied = o.result != ClientOutcome::Fail || o.found_nothing();
            is_applied
                && o.invoked < end
                && (replaces || o.adds.is_empty() && !o.removes.is_empty())
        };
        let is_late = |o: &&Operation| o.id != known.id && o.adds.is_empty() && !is_firm(o);
        self.writer.op == ClientAction::Patch
            && answer.result == ClientOutcome::Ok
            && self.birth.latest < first
            && end < answer.invoked
            && !operations.iter().any(may_empty)
            && !own.iter().any(is_late)
    }
}
