//! The checks of a key that clients change with PATCH.
//!
//! Its value consists of parts with names: additions, members, values of fields, and whole values. A
//! part must be shown unless a removal may have seen it, and must not be once a removal surely has.

mod lifetime;
#[cfg(test)]
mod tests;

use self::lifetime::Birth;
use super::during::{is_firm, repeated};
use super::key::horizon;
use super::violation::{Breach, Findings, describe, shows};
use super::{finals, order};
use crate::changes::field_of;
use crate::history::{ClientAction, ClientOutcome, History, Operation};

/// How long after its answer a write has reached all owners if nothing fails.
const SPREAD_MICROS: u64 = 1_000_000;

/// What one write has added to the key.
struct ValuePart<'a> {
    name: &'a str,
    writer: &'a Operation,
    /// Whether no other write adds the same name, as two insertions of one member do.
    is_unique: bool,
    /// When W owners surely had it.
    firm_since: u64,
    birth: Birth,
    /// Before this time it cannot have expired.
    lasts_until: u64,
    /// The writes that may have removed it.
    removers: Vec<&'a Operation>,
    /// Those of them that have.
    sure_removers: Vec<&'a Operation>,
}

/// The operations of one key, and their parts.
struct ChangedKey<'a> {
    operations: &'a [&'a Operation],
    parts: Vec<ValuePart<'a>>,
}

/// Checks the key, and returns whether its changes had to be in one order.
pub(super) fn check(history: &History, operations: &[&Operation], findings: &mut Findings) -> bool {
    let key = ChangedKey::new(history, operations);
    for answer in operations.iter().filter(|o| o.values.is_some()) {
        repeated(answer, findings);
        for name in answer.values.iter().flatten() {
            key.check_shown(answer, name, findings);
        }
        if answer.result == ClientOutcome::Ok {
            key.check_missing(answer, findings);
        }
    }
    let last = operations.iter().map(|o| o.completed).max().unwrap_or(0);
    let lasts = |name: &str| key.named(name).all(|part| part.lasts_until > last);
    let reads = operations.iter().filter(|o| o.is_final() && o.is_read());
    let reads: Vec<&Operation> = reads.filter(|o| !o.listed).copied().collect();
    for redis in [false, true] {
        let reads: Vec<&Operation> = reads.iter().filter(|o| o.redis == redis).copied().collect();
        finals::compare(&reads, lasts, findings);
    }
    let is_calm = operations.iter().all(|o| order::is_calm(history, o));
    if is_calm {
        key.check_order(findings);
        key.check_redis_reads(findings);
    }
    is_calm
}

fn is_shown(name: &str, answer: &Operation) -> bool {
    answer.values.iter().flatten().any(|shown| shown == name)
}

/// Lists, refusals and Redis clients get only the latest of a field's concurrent values.
fn may_hold(answer: &Operation, name: &str) -> bool {
    let (field, mut shown) = (field_of(name), answer.values.iter().flatten());
    let is_partial = answer.listed || answer.redis || answer.result != ClientOutcome::Ok;
    let hides = is_partial && !field.is_empty();
    shown.any(|shown| shown == name || hides && field_of(shown) == field)
}

/// Whether W owners had the state that the answer shows.
fn is_settled(answer: &Operation) -> bool {
    is_firm(answer) || answer.is_read() && answer.strict && !answer.listed
}

impl<'a> ValuePart<'a> {
    fn new(name: &'a str, writer: &'a Operation, history: &History, key: &ChangedKey<'a>) -> Self {
        let operations = key.operations;
        let is_unique = operations
            .iter()
            .filter(|o| o.adds.iter().any(|it| it == name))
            .count()
            < 2;
        let has_it = |o: &&&Operation| o.id == writer.id || is_unique && is_shown(name, o);
        let firm = operations.iter().filter(|o| is_settled(o)).filter(has_it);
        let mut part = Self {
            name,
            writer,
            is_unique,
            firm_since: firm.map(|o| o.completed).min().unwrap_or(u64::MAX),
            birth: Birth::of(name, writer, &key.parts),
            lasts_until: 0,
            removers: Vec::new(),
            sure_removers: Vec::new(),
        };
        for &write in operations.iter().filter(|o| is_target(name, writer, o)) {
            let source = operations.iter().find(|o| Some(o.id) == write.clock);
            let (may, has) = match source {
                None => (true, part.was_read_by(write)),
                Some(source) if source.id == writer.id => (true, true),
                Some(source) => (may_hold(source, name), is_unique && is_shown(name, source)),
            };
            part.removers.extend(may.then_some(write));
            part.sure_removers
                .extend((has && write.is_acked()).then_some(write));
        }
        // P5: a delete without a clock is answered only if it has reached an owner.
        let spread = writer.completed.saturating_add(SPREAD_MICROS);
        let mut periods = history.all_up.iter();
        let is_everywhere =
            is_firm(writer) && periods.any(|up| up.from <= writer.invoked && spread <= up.until);
        let has_found = |o: &&Operation| {
            let deletes_all = o.op == ClientAction::Delete && (o.clock.is_none() || o.redis);
            let has_read = part.was_read_by(o) || is_everywhere && spread < o.invoked;
            deletes_all && has_read && (o.is_acked() || o.found_nothing())
        };
        let deletes: Vec<_> = operations.iter().copied().filter(has_found).collect();
        part.sure_removers.extend(deletes);
        part
    }

    /// Whether the operation's quorum read has surely found the part, or its removal.
    fn was_read_by(&self, operation: &Operation) -> bool {
        operation.strict && self.firm_since < operation.invoked
    }

    /// Whether it may have been removed or have expired by this time.
    fn may_be_gone(&self, time: u64) -> bool {
        self.lasts_until <= time || self.removers.iter().any(|write| write.invoked < time)
    }

    /// Whether it may have come before a change whose answer does not show it.
    fn may_precede(&self, change: &Operation) -> bool {
        let is_untold = change.values.is_none() && self.writer.invoked < change.completed;
        is_untold || self.may_be_gone(change.completed)
    }

    /// A removal of it that the answer must reflect.
    fn removal_before(&self, answer: &Operation) -> Option<&'a Operation> {
        let is_due = |write: &&Operation| {
            let is_before = answer.strict && is_firm(write) && write.completed < answer.invoked;
            answer.is_final() || answer.id == write.id || is_before
        };
        let removal = self.sure_removers.iter().copied().find(is_due);
        removal.filter(|_| answer.result == ClientOutcome::Ok)
    }
}

/// Whether the write removes the part if it finds it, and may have come after the part's writer.
fn is_target(name: &str, writer: &Operation, write: &Operation) -> bool {
    let aims_at_it = match write.op {
        ClientAction::Put | ClientAction::Delete => true,
        ClientAction::Patch => {
            writer.op == ClientAction::Patch
                && write.removes.iter().any(|field| field == field_of(name))
        }
        ClientAction::Get | ClientAction::Post => false,
    };
    aims_at_it && write.id != writer.id && writer.invoked < horizon(write)
}

impl<'a> ChangedKey<'a> {
    fn new(history: &History, operations: &'a [&'a Operation]) -> Self {
        let parts = Vec::new();
        let mut key = Self { operations, parts };
        for &writer in operations {
            for name in writer.value.iter().chain(&writer.adds) {
                key.parts.push(ValuePart::new(name, writer, history, &key));
            }
        }
        lifetime::set_earliest_ends(&mut key.parts, operations);
        key
    }

    fn named(&self, name: &str) -> impl Iterator<Item = &ValuePart<'a>> {
        self.parts.iter().filter(move |part| part.name == name)
    }

    /// Finds a name that nobody had written, or whose writes were all refused, removed or expired.
    fn check_shown(&self, answer: &Operation, name: &str, findings: &mut Findings) {
        let mut found = (Breach::Phantom, None, "was never written".to_owned());
        for part in self
            .named(name)
            .filter(|part| part.writer.invoked < answer.completed)
        {
            let writer = part.writer;
            if writer.result == ClientOutcome::Fail {
                if found.0 == Breach::Phantom {
                    found = (
                        Breach::Dirty,
                        Some(writer),
                        format!("was refused in {}", describe(writer)),
                    );
                }
            } else if let Some(removal) = part.removal_before(answer) {
                let why = format!("was removed by {}, which had seen it", describe(removal));
                found = (Breach::Resurrected, Some(removal), why);
            } else if part.had_expired(answer, self.operations) {
                let why = format!("had expired since {} wrote it", describe(writer));
                found = (Breach::Outlived, Some(writer), why);
            } else {
                return;
            }
        }
        let (breach, other, why) = found;
        findings.note(breach, answer, (name, other), || {
            format!("{name} {why}, but was returned: {}", shows(answer))
        });
    }

    /// Finds a part that the answer had to show.
    fn check_missing(&self, answer: &Operation, findings: &mut Findings) {
        for part in &self.parts {
            let ValuePart { name, writer, .. } = *part;
            let is_stored = writer.is_acked() || part.firm_since < u64::MAX;
            let breach = if answer.is_final() && is_stored || answer.id == writer.id {
                Breach::Lost
            } else if part.was_read_by(answer) {
                Breach::Stale
            } else {
                continue;
            };
            if !may_hold(answer, name) && !part.may_be_gone(answer.completed) {
                findings.note(breach, answer, (name, Some(writer)), || {
                    format!(
                        "{name}, written by {}, is missing: {}, and it has neither expired nor \
                         been removed by a write that had seen it",
                        describe(writer),
                        shows(answer)
                    )
                });
            }
        }
    }

    /// On a healthy cluster, a Redis read shows no less than one that has ended before it.
    fn check_redis_reads(&self, findings: &mut Findings) {
        let reads = || self.operations.iter().filter(|o| o.redis && o.is_read());
        for part in self.parts.iter().filter(|part| part.is_unique) {
            let shown = reads().filter(|read| is_shown(part.name, read));
            let Some(first) = shown.min_by_key(|read| read.completed) else {
                continue;
            };
            for read in reads().filter(|read| first.completed < read.invoked) {
                if !may_hold(read, part.name) && !part.may_be_gone(read.completed) {
                    findings.note(Breach::NonMonotonic, read, (part.name, Some(first)), || {
                        format!("{}, and later {}", shows(first), shows(read))
                    });
                }
            }
        }
    }

    /// P14: of two changes exactly one comes later, and its answer shows the other. So all results
    /// of a counter differ.
    fn check_order(&self, findings: &mut Findings) {
        let is_change = |part: &&ValuePart<'_>| {
            part.is_unique && part.writer.op == ClientAction::Patch && part.writer.is_acked()
        };
        let changes = self.parts.iter().filter(is_change);
        let pairs = changes
            .clone()
            .flat_map(|a| changes.clone().map(move |b| (a, b)));
        for (a, b) in pairs.filter(|(a, b)| a.writer.id < b.writer.id) {
            let (first, second) = (a.writer, b.writer);
            let text = match (is_shown(b.name, first), is_shown(a.name, second)) {
                (true, true) => "each of two changes shows the other",
                (false, false) if !a.may_precede(second) && !b.may_precede(first) => {
                    "neither of two changes shows the other"
                }
                _ => continue,
            };
            let text = format!("{text}: {}, and {}", shows(first), shows(second));
            return findings.note_among(
                Breach::Unordered,
                &first.key,
                vec![first.id, second.id],
                text,
            );
        }
    }
}
