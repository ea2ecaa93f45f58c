//! Rule 3: what the final reads must show, taken from every node after everything is healed, twice.

use std::collections::{BTreeMap, BTreeSet};

use super::key::KeyHistory;
use super::violation::{Breach, Findings, describe, shows};
use crate::history::{ClientAction, History, Operation, RunPhase, SiteRecord};

/// Checks each final read of the key, and compares them.
pub(super) fn check(key: &KeyHistory<'_>, findings: &mut Findings) {
    let finals = key.operations.iter();
    let finals = finals.filter(|o| o.is_final() && o.is_read());
    let finals: Vec<&Operation> = finals.copied().collect();
    for read in &finals {
        lost(key, read, findings);
        returned(key, read, findings);
    }
    let lasts = |value: &str| key.writer(value).is_none_or(|write| write.ttl.is_none());
    compare(&finals, lasts, findings);
}

/// Finds an acknowledged write that is neither present nor covered.
fn lost(key: &KeyHistory<'_>, read: &Operation, findings: &mut Findings) {
    let explained = key.explained_by(read);
    let acked = key.places(|w| w.is_acked() && w.op != ClientAction::Delete);
    for (_, write) in key.among(&acked).filter(|(n, _)| !explained.contains(*n)) {
        findings.note_write(Breach::Lost, read, write, write, |value| {
            format!(
                "{value}, written by {}, is gone: {}, and nothing that had seen {value} replaced \
                 or deleted it",
                describe(write),
                shows(read)
            )
        });
    }
}

/// Finds a value that is present although an acknowledged write or delete covered it.
fn returned(key: &KeyHistory<'_>, read: &Operation, findings: &mut Findings) {
    for (place, write) in key.among(&key.shown(read)) {
        let deleted = key.acked_cover(place, |o| o.op == ClientAction::Delete);
        let (breach, verb, cover) = match (deleted, key.acked_cover(place, |_| true)) {
            (Some(cover), _) => (Breach::Resurrected, "deleted", cover),
            (None, Some(cover)) => (Breach::FalseSibling, "replaced", cover),
            (None, None) => continue,
        };
        findings.note_write(breach, read, write, cover, |value| {
            let (write, cover) = (describe(write), describe(cover));
            let read = shows(read);
            format!(
                "{value}, written by {write}, was {verb} by {cover}, which had seen it, and is \
                 back: {read}"
            )
        });
    }
}

/// All nodes must agree, in both rounds. `lasts` says that a value cannot expire in between.
pub(super) fn compare(
    finals: &[&Operation],
    lasts: impl Fn(&str) -> bool,
    findings: &mut Findings,
) {
    let set = |read: &Operation| -> BTreeSet<String> {
        let values = read.values.iter().flatten();
        values.filter(|value| lasts(value)).cloned().collect()
    };
    let differ = |one: &Operation, other: &Operation| set(one) != set(other);
    let mut rounds: BTreeMap<RunPhase, &Operation> = BTreeMap::new();
    let mut nodes: BTreeMap<&str, &Operation> = BTreeMap::new();
    for &read in finals {
        let first = *rounds.entry(read.phase).or_insert(read);
        if differ(first, read) {
            findings.note(Breach::Diverged, read, ("", Some(first)), || {
                format!("two nodes differ: {}, but {}", shows(first), shows(read))
            });
        }
        let first = *nodes.entry(&read.endpoint).or_insert(read);
        if first.phase != read.phase && differ(first, read) {
            findings.note(Breach::Flapping, read, ("", Some(first)), || {
                let (before, after) = (shows(first), shows(read));
                format!("a node's answer changed: {before}, then {after}")
            });
        }
    }
}

/// The owners of every key must hold the same, the mirrors must match, and the ring must come to rest.
pub(super) fn check_whole(history: &History, findings: &mut Findings) {
    if let Some(convergence) = &history.convergence {
        for key in &convergence.differing {
            let seconds = convergence.after / 1_000_000;
            let text = format!(
                "its replicas still hold different records {seconds} s after the last fault"
            );
            findings.note_whole(Breach::Diverged, key, text);
        }
    }
    for mirror in &history.mirrors {
        for one in &mirror.differing {
            let (at, mirrored, read) = (&mirror.endpoint, &one.mirrored, &one.read);
            let text =
                format!("the watcher at {at} ends with {mirrored:?}, but a GET shows {read:?}");
            findings.note_whole(Breach::Missed, &one.key, text);
        }
    }
    for record in &history.sites {
        if let SiteRecord::Returned { site, key } = record {
            let text = format!("the run had deleted it, and site {site} shows it after a rejoin");
            findings.note_whole(Breach::Resurrected, key, text);
        }
    }
    let restless = history.rest.as_ref().map(|rest| rest.restless.join("; "));
    if let Some(restless) = restless.filter(|text| !text.is_empty()) {
        let text = format!("the cluster did not settle after the last fault: {restless}");
        findings.note_whole(Breach::Stuck, "", text);
    }
}
