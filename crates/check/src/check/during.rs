//! The checks of every answer, and rule 4: the checks of strict reads during the run.

use std::collections::{BTreeMap, BTreeSet};

use super::key::{KeyHistory, had_expired};
use super::races;
use super::violation::{Breach, Findings, describe, shows};
use crate::history::{ClientAction, ClientOutcome, History, Operation};

/// Checks each answer that showed values of the key.
pub(super) fn check(key: &KeyHistory<'_>, findings: &mut Findings) {
    let mut last_of_session: BTreeMap<u32, &Operation> = BTreeMap::new();
    for read in &key.operations {
        repeated(read, findings);
        foreign(key, read, findings);
        beside(key, read, findings);
        if read.is_read() && read.strict && !read.is_final() {
            stale(key, read, findings);
            returned(key, read, findings);
            if let Some(before) = last_of_session.insert(read.session, read) {
                forgotten(key, before, read, findings);
            }
        }
    }
}

/// Finds the requests that failed while every node was up, other than by a race.
pub(super) fn check_served(history: &History, findings: &mut Findings) {
    for failed in history.operations.iter().filter(|o| !o.was_served()) {
        if history.were_all_up(failed) && !races::is_contested(history, failed) {
            findings.note(Breach::Unavailable, failed, ("", None), || {
                format!("every node was up, and {} failed", describe(failed))
            });
        }
    }
}

/// Finds values that appear twice.
pub(super) fn repeated(read: &Operation, findings: &mut Findings) {
    let mut seen = BTreeSet::new();
    for value in read.values.iter().flatten() {
        if !seen.insert(value) {
            findings.note(Breach::Duplicate, read, (value, None), || {
                format!("{value} appears twice: {}", shows(read))
            });
        }
    }
}

/// Finds values that were never written, were refused, or had expired.
fn foreign(key: &KeyHistory<'_>, read: &Operation, findings: &mut Findings) {
    for value in read.values.iter().flatten() {
        let write = key.writer(value).filter(|w| w.invoked < read.completed);
        if write.is_none() {
            findings.note(Breach::Phantom, read, (value, None), || {
                format!("{value} was never written to this key: {}", shows(read))
            });
        }
        if let Some(write) = write.filter(|write| had_expired(write, read)) {
            findings.note(Breach::Outlived, read, (value, Some(write)), || {
                let (write, read) = (describe(write), shows(read));
                format!("{value} had expired, but was returned: written by {write}; {read}")
            });
        }
        if let Some(write) = write.filter(|w| w.result == ClientOutcome::Fail) {
            findings.note(Breach::Dirty, read, (value, Some(write)), || {
                let write = describe(write);
                let read = shows(read);
                format!("{value} was refused, but was returned: written by {write}; {read}")
            });
        }
    }
}

/// Finds a value that is shown beside one that covered it. A sloppy read is allowed to show that
/// for a while: a write may be only on fallbacks, or may have been decided twice after a timeout.
fn beside(key: &KeyHistory<'_>, read: &Operation, findings: &mut Findings) {
    let shown = key.shown(read);
    for (by, cover) in key.among(&shown) {
        for (_, write) in key
            .among(&shown)
            .filter(|(place, _)| key.covers(by, *place))
        {
            if !(read.strict || read.is_final() || (is_firm(write) && is_firm(cover))) {
                continue;
            }
            findings.note_write(Breach::FalseSibling, read, write, cover, |value| {
                format!(
                    "{value}, written by {}, was returned together with its replacement, written \
                     by {}: {}",
                    describe(write),
                    describe(cover),
                    shows(read)
                )
            });
        }
    }
}

/// Whether W owners surely had it when it was acknowledged.
pub(super) fn is_firm(write: &Operation) -> bool {
    write.is_acked() && (write.strict || write.hinted == Some(0))
}

/// Finds a write that owners acknowledged before a strict read, and that the read misses.
fn stale(key: &KeyHistory<'_>, read: &Operation, findings: &mut Findings) {
    let explained = key.explained_by(read);
    let due =
        key.places(|w| is_firm(w) && w.op != ClientAction::Delete && w.completed < read.invoked);
    for (_, write) in key.among(&due).filter(|(n, _)| !explained.contains(*n)) {
        findings.note_write(Breach::Stale, read, write, write, |value| {
            format!(
                "{}, but neither {value}, acknowledged earlier by {}, nor a write that had seen it",
                shows(read),
                describe(write)
            )
        });
    }
}

/// Finds a value in a strict read whose replacement or deletion owners had already acknowledged.
fn returned(key: &KeyHistory<'_>, read: &Operation, findings: &mut Findings) {
    for (place, write) in key.among(&key.shown(read)) {
        let before = |y: &Operation| is_firm(y) && y.completed < read.invoked;
        let Some(cover) = key.acked_cover(place, before) else {
            continue;
        };
        findings.note_write(Breach::Stale, read, write, cover, |value| {
            let (read, cover) = (shows(read), describe(cover));
            format!(
                "{read}, though {value} had been replaced or deleted before by {cover}, which had \
                 seen it"
            )
        });
    }
}

/// Finds a value that the session's previous strict read showed, and that this one misses.
fn forgotten(key: &KeyHistory<'_>, before: &Operation, read: &Operation, findings: &mut Findings) {
    if before.completed > read.invoked {
        return;
    }
    let (had, explained) = (key.shown(before), key.explained_by(read));
    for (_, write) in key.among(&had).filter(|(n, _)| !explained.contains(*n)) {
        if findings.has(Breach::Stale, write) {
            continue;
        }
        findings.note_write(Breach::NonMonotonic, read, write, before, |value| {
            format!(
                "session {} saw {value} in {}, but not in a later read: {}",
                read.session,
                describe(before),
                shows(read)
            )
        });
    }
}
