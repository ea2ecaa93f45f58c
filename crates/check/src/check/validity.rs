//! Rule 5: whether a run could have shown a broken promise at all.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::strong::StrongTally;
use super::strong::queues::QueueTally;
use super::violation::{MISSING_READS, is_below};
use crate::history::{
    ClientAction, ClientOutcome, History, Operation, RunPhase, SiteRecord, SkippedCheck,
};

/// The percentage of operations during faults that must have a known result.
const DETERMINATE_IN_FAULTS: usize = 30;

/// The percentage of all operations that must have one.
const DETERMINATE: usize = 90;

/// The statistics of a run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct RunCounts {
    pub keys: usize,
    /// All operations except the final reads, whatever their outcome.
    pub operations: usize,
    pub ok: usize,
    pub fail: usize,
    pub info: usize,
    /// Operations during faults.
    pub in_faults: usize,
    /// Operations during faults whose result is known.
    pub determinate_in_faults: usize,
    /// Operations while every node was up, of which none may fail.
    pub while_all_up: usize,
    /// Creates, puts, deletes and changes.
    pub acked_writes: usize,
    /// Those of them that only fallbacks acknowledged, with the default W.
    pub fallback_writes: usize,
    /// Reads that were answered.
    pub strict_reads: usize,
    pub final_reads: usize,
    /// Keys whose history was compared with that of a single server.
    pub ordered_keys: usize,
    /// Keys that clients changed with PATCH.
    pub changed_keys: usize,
    /// Keys that were compared with a watcher's mirror.
    pub mirrored_keys: usize,
    /// Faults that had an effect, by kind.
    pub faults: BTreeMap<String, usize>,
    /// How often the sites were seen to forget a tombstone; absent without sites.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub clean_ups: Option<usize>,
    /// The requests of the clients of strong keys, which the other counts leave out.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub strong: Option<StrongTally>,
    /// The same for the clients of queues.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queues: Option<QueueTally>,
}

impl RunCounts {
    pub fn of(history: &History) -> Self {
        let keys: BTreeSet<&str> = history.operations.iter().map(|o| o.key.as_str()).collect();
        let is_clean_up = |record: &&SiteRecord| matches!(record, SiteRecord::CleanUp { .. });
        let clean_ups = history.sites.iter().filter(is_clean_up).count();
        let mut out = Self {
            clean_ups: (!history.sites.is_empty()).then_some(clean_ups),
            keys: keys.len(),
            mirrored_keys: history.mirrors.iter().map(|one| one.keys).sum(),
            ..Self::default()
        };
        for operation in &history.operations {
            out.add(operation);
            out.while_all_up += usize::from(history.were_all_up(operation));
        }
        for fault in history.faults.iter().filter(|f| f.had_effect) {
            *out.faults.entry(fault.kind.clone()).or_default() += 1;
        }
        out
    }

    fn add(&mut self, operation: &Operation) {
        if operation.is_final() {
            self.final_reads += usize::from(operation.is_read());
            return;
        }
        self.operations += 1;
        match operation.result {
            ClientOutcome::Ok => self.ok += 1,
            ClientOutcome::Fail => self.fail += 1,
            ClientOutcome::Info => self.info += 1,
        }
        if operation.phase == RunPhase::Faults {
            self.in_faults += 1;
            self.determinate_in_faults += usize::from(operation.result != ClientOutcome::Info);
        }
        self.acked_writes += usize::from(operation.is_acked());
        self.fallback_writes += usize::from(operation.is_acked() && operation.hinted > Some(1));
        self.strict_reads += usize::from(operation.is_read() && operation.strict);
    }
}

/// The reasons why the run is inconclusive.
pub(super) fn check(history: &History, counts: &RunCounts) -> Vec<String> {
    let mut out = Vec::new();
    let has_strong_keys = history.rule.is_some() || !history.queues.is_empty();
    let has_only_strong_keys = counts.operations == 0 && has_strong_keys;
    if counts.acked_writes == 0 && !has_only_strong_keys {
        out.push("no write was acknowledged".to_owned());
    }
    if counts.clean_ups == Some(0) {
        out.push("the sites forgot no tombstone".to_owned());
    }
    let resets = history
        .sites
        .iter()
        .filter(|it| matches!(it, SiteRecord::Reset(_)));
    let unwitnessed = history
        .skipped
        .iter()
        .filter(|it| it.check == SkippedCheck::WITNESS);
    if unwitnessed.count() >= resets.count().max(1) {
        out.push("no rejoin was checked with a witness key".to_owned());
    }
    let wanted = history.run.iter().flat_map(|run| &run.faults);
    for fault in wanted.filter(|f| !counts.faults.contains_key(*f)) {
        out.push(format!("the fault {fault} had no effect"));
    }
    let (determinate, all) = (counts.ok + counts.fail, counts.operations);
    if is_below(determinate, all, DETERMINATE) {
        out.push(format!(
            "only {determinate} of {all} operations have a known result: less than {DETERMINATE} %"
        ));
    }
    let (known, all) = (counts.determinate_in_faults, counts.in_faults);
    if is_below(known, all, DETERMINATE_IN_FAULTS) {
        out.push(format!(
            "only {known} of {all} operations during faults have a known result: less than \
             {DETERMINATE_IN_FAULTS} %"
        ));
    }
    let unread = unread(history);
    if let Some((key, endpoint)) = unread.first() {
        let n = unread.len();
        out.push(format!(
            "{n} {MISSING_READS}, the first of key {key} at {endpoint}"
        ));
    }
    out
}

/// The missing final reads. Every written key must be read twice from every node.
fn unread(history: &History) -> Vec<(&str, &str)> {
    let finals = || history.operations.iter().filter(|o| o.is_final());
    let mut nodes: BTreeSet<&str> = finals().map(|o| o.endpoint.as_str()).collect();
    if nodes.is_empty() {
        nodes.insert("any node");
    }
    let answered = finals().filter(|o| o.is_read());
    let answered: BTreeSet<(&str, &str, RunPhase)> = answered
        .map(|o| (o.key.as_str(), o.endpoint.as_str(), o.phase))
        .collect();
    let written = history
        .operations
        .iter()
        .filter(|o| o.op != ClientAction::Get);
    let written: BTreeSet<&str> = written.map(|o| o.key.as_str()).collect();
    let mut out = Vec::new();
    for key in written {
        for &node in &nodes {
            for round in [RunPhase::Final1, RunPhase::Final2] {
                if !answered.contains(&(key, node, round)) {
                    out.push((key, node));
                }
            }
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::super::model::Script;
    use super::super::tests::{Write, get, put, put_as};
    use super::super::{Verdict, check};
    use super::*;
    use crate::history::{RecordedFault, Run};

    /// What makes a run show nothing, and a part of what is said about it.
    const VOID: [(&str, Write); 6] = [
        ("no write was acknowledged", |s| {
            get(s, &[]);
        }),
        ("the fault pause had no effect", |s| {
            put(s, "a", None);
            s.finals(&["a"]);
            s.history.run = Some(Run {
                faults: vec!["kill".to_owned(), "pause".to_owned()],
                ..Run::default()
            });
            for (fault, had_effect) in [("kill", true), ("pause", false)] {
                s.history.faults.push(RecordedFault {
                    kind: fault.to_owned(),
                    had_effect,
                    ..RecordedFault::default()
                });
            }
        }),
        ("only 8 of 10 operations have a known result", |s| {
            put(s, "a", None);
            for n in 0..9 {
                let result = if n < 7 {
                    ClientOutcome::Fail
                } else {
                    ClientOutcome::Info
                };
                put_as(s, &format!("b{n}"), None, result);
            }
            s.finals(&["a"]);
        }),
        ("only 1 of 4 operations during faults", |s| {
            for n in 0..40 {
                put_as(s, &format!("x{n}"), None, ClientOutcome::Fail);
            }
            put(s, "a", None);
            for n in 0..3 {
                put_as(s, &format!("b{n}"), None, ClientOutcome::Info);
            }
            for operation in &mut s.history.operations[40..] {
                operation.phase = RunPhase::Faults;
            }
            s.finals(&["a"]);
        }),
        (
            "2 final reads are missing, the first of key k at any node",
            |s| {
                put(s, "a", None);
            },
        ),
        ("1 final reads are missing, the first of key k at n3", |s| {
            put(s, "a", None);
            s.finals(&["a"]);
            if let Some(last) = s.history.operations.last_mut() {
                last.result = ClientOutcome::Info;
            }
        }),
    ];

    #[test]
    fn a_run_that_could_show_nothing_is_void() {
        for (reason, write) in VOID {
            let mut script = Script::default();
            write(&mut script);
            let report = check(&script.history).unwrap();
            assert_eq!(report.verdict, Verdict::Void, "{reason}: {report:#?}");
            let said = report.void.join("\n");
            assert!(said.contains(reason), "{reason:?} is not in {said:?}");
        }
    }
}
