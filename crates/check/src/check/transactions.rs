//! P18: on a healthy cluster a transaction sees another one whole or not at all, and even during
//! faults its locks end with it.
//!
//! A transaction is recorded as one operation for each key, all with its outcome. So the checks of
//! single keys find an addition that is lost or doubled, and a partial commit that was not reported.

use std::collections::BTreeMap;

use super::order::is_calm;
use super::violation::{Breach, Findings, describe, shows};
use crate::history::{ClientOutcome, History, LockProbe, Operation};

/// How long a lock may outlast its transaction.
const LOCK_MICROS: u64 = 2_000_000;

/// Returns the number of audits that had to be exact.
pub(super) fn check(history: &History, findings: &mut Findings) -> usize {
    for probe in history.lock_probes.iter().filter(|probe| probe.locked) {
        check_lock(history, probe, findings);
    }
    if let Some(audit) = history.moves.as_ref().filter(|it| !it.missing.is_empty()) {
        let text = format!(
            "moved members are in neither set: {}",
            audit.missing.join(", ")
        );
        findings.note_among(Breach::Lost, &audit.key, Vec::new(), text);
    }
    let mut transactions: BTreeMap<u64, Vec<&Operation>> = BTreeMap::new();
    for operation in &history.operations {
        if let Some(id) = operation.transaction {
            transactions.entry(id).or_default().push(operation);
        }
    }
    let applies = |o: &&Operation| o.result == ClientOutcome::Ok && is_calm(history, o);
    transactions.retain(|_, operations| operations.iter().all(applies));
    let mut transfers: BTreeMap<&str, Vec<&[&Operation]>> = BTreeMap::new();
    for operations in transactions.values() {
        if let Some(first) = operations.first().filter(|o| o.is_acked()) {
            transfers.entry(&first.key).or_default().push(operations);
        }
    }
    for reads in transactions.values() {
        for writes in reads
            .iter()
            .filter_map(|o| transfers.get(&*o.key))
            .flatten()
        {
            check_view(reads, writes, findings);
        }
    }
    let audits = transactions
        .values()
        .filter(|it| it.iter().all(|o| o.is_read()));
    audits.count()
}

/// A transaction must show all writes of another if it shows one, or if it began after the other's end.
fn check_view(reads: &[&Operation], writes: &[&Operation], findings: &mut Findings) {
    let pairs = writes
        .iter()
        .filter_map(|write| Some((*reads.iter().find(|o| o.key == write.key)?, *write)));
    let (shown, missed): (Vec<_>, Vec<_>) = pairs.partition(|(read, write)| {
        let mut parts = read.values.iter().flatten();
        parts.any(|part| write.adds.contains(part))
    });
    for (read, write) in missed {
        let (breach, why) = match shown.first() {
            Some((other, _)) => (Breach::Torn, format!("it sees in {}", other.key)),
            None if write.completed < read.invoked => (Breach::Stale, "had ended".to_owned()),
            None => continue,
        };
        let part = write.adds.concat();
        findings.note(breach, read, (&part, Some(write)), || {
            let (write, read) = (describe(write), shows(read));
            format!("a transaction misses {part} of a transfer that {why}, {write}: {read}")
        });
    }
}

/// Any fault but a kill may hold back a request for the lock until the fault ends.
fn check_lock(history: &History, probe: &LockProbe, findings: &mut Findings) {
    let faults = history.faults.iter().filter(|fault| fault.kind != "kill");
    let ends = faults
        .map(|fault| fault.until)
        .filter(|end| *end <= probe.completed);
    let held = probe
        .completed
        .saturating_sub(ends.fold(probe.invoked, u64::max));
    if held.saturating_sub(probe.stall) > LOCK_MICROS {
        let (at, millis, id) = (&probe.endpoint, held / 1000, probe.transaction);
        let text = format!(
            "a write at {at} found the key locked at least {millis} ms after operation {id} had ended"
        );
        findings.note_among(Breach::Locked, &probe.key, vec![id], text);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::history::{AllUp, ClientAction, RecordedFault, RunPhase};

    /// What the two accounts show.
    type Accounts = [&'static str; 2];

    const WHOLE: Accounts = ["out+1", "in+1"];
    const DEBIT: Accounts = ["out+1", ""];
    const CREDIT: Accounts = ["", "in+1"];
    const NOTHING: Accounts = ["", ""];

    fn parts(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    /// A transaction that takes 10 µs.
    fn audit(invoked: u64, shown: Accounts) -> [Operation; 2] {
        [0, 1].map(|at| Operation {
            id: invoked + at as u64,
            key: at.to_string(),
            redis: true,
            transaction: Some(invoked),
            invoked,
            completed: invoked + 10,
            result: ClientOutcome::Ok,
            values: Some(parts(shown[at])),
            ..Operation::default()
        })
    }

    /// One transfer at 10 µs, and these reads.
    fn history(result: ClientOutcome, reads: [Operation; 2]) -> History {
        let transfer = audit(10, WHOLE).map(|read| Operation {
            op: ClientAction::Patch,
            adds: read.values.clone().unwrap(),
            values: read.values.filter(|_| result == ClientOutcome::Ok),
            result,
            ..read
        });
        History {
            operations: [transfer, reads].concat(),
            ..History::default()
        }
    }

    fn assert_finds(history: &History, want: Option<Breach>) {
        let report = crate::check::check(history).unwrap();
        let found: BTreeSet<_> = report.violations.iter().map(|it| it.kind).collect();
        assert_eq!(found, BTreeSet::from_iter(want), "{history:?}");
    }

    #[test]
    fn on_a_healthy_cluster_an_audit_sees_a_transfer_whole_or_not_yet() {
        for (invoked, shown, until, want) in [
            (15, WHOLE, 99, None),
            (15, NOTHING, 99, None),
            (15, DEBIT, 99, Some(Breach::Torn)),
            (15, CREDIT, 99, Some(Breach::Torn)),
            (30, NOTHING, 99, Some(Breach::Stale)),
            // A fault begins during the audit, or during the transfer.
            (15, DEBIT, 22, None),
            (5, DEBIT, 17, None),
        ] {
            let mut history = history(ClientOutcome::Ok, audit(invoked, shown));
            history.all_up.push(AllUp { from: 0, until });
            assert_finds(&history, want);
        }
    }

    #[test]
    fn during_faults_a_transfer_has_the_effect_that_its_reply_names() {
        use ClientOutcome::{Fail, Info, Ok};
        for (result, shown, want) in [
            (Ok, WHOLE, None),
            (Ok, DEBIT, Some(Breach::Lost)),
            (Ok, NOTHING, Some(Breach::Lost)),
            (Ok, ["out+1 out+1", "in+1"], Some(Breach::Duplicate)),
            (Fail, NOTHING, None),
            (Fail, CREDIT, Some(Breach::Dirty)),
            (Info, NOTHING, None),
            (Info, DEBIT, None),
            (Info, WHOLE, None),
            (Info, ["", "in+1 in+1"], Some(Breach::Duplicate)),
        ] {
            let phase = RunPhase::Final1;
            let finals = audit(50, shown).map(|read| Operation { phase, ..read });
            assert_finds(&history(result, finals), want);
        }
    }

    #[test]
    fn a_lock_ends_within_two_seconds_unless_a_stall_or_a_late_request_explains_it() {
        for (locked, completed, stall, fault, want) in [
            (true, 3_000_000, 100_000, "kill", Some(Breach::Locked)),
            (false, 3_000_000, 100_000, "kill", None),
            (true, 2_000_000, 0, "kill", None),
            (true, 3_000_000, 1_200_000, "kill", None),
            (true, 3_000_000, 100_000, "partition", None),
            (true, 5_000_000, 100_000, "partition", Some(Breach::Locked)),
        ] {
            let mut history = History::default();
            history.lock_probes.push(LockProbe {
                completed,
                locked,
                stall,
                ..LockProbe::default()
            });
            history.faults.push(RecordedFault {
                kind: fault.to_owned(),
                until: 2_000_000,
                ..RecordedFault::default()
            });
            assert_finds(&history, want);
        }
    }
}
