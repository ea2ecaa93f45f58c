//! The order of the calls that commit on strong keys. The tests play the holders.

use super::*;
use crate::dynamo::update::IntentStep;

/// A transaction whose keys are strong, and locked at one node.
struct PlayedCommit {
    machine: TransactionMachine,
    now: Duration,
    /// The call that fails, as [`name`] shows it.
    failing: Option<(&'static str, Failure)>,
    /// The version that a trial shows.
    version: u64,
}

fn name(call: &WriteOperation) -> String {
    let step = match call.lock_step().unwrap() {
        LockStep::Intent(IntentStep::End { applies: true, .. }) => "Apply".to_owned(),
        LockStep::Intent(IntentStep::End { applies: false, .. }) => "Drop".to_owned(),
        LockStep::Intent(step) => format!("{step:?}"),
        LockStep::End => return "Unlock".to_owned(),
        step @ (LockStep::Take { .. }
        | LockStep::TakeFree { .. }
        | LockStep::Try { .. }
        | LockStep::Commit { .. }
        | LockStep::Resolve { .. }
        | LockStep::Apply { .. }
        | LockStep::Renew
        | LockStep::Pass) => format!("{step:?}"),
    };
    format!(
        "{} {}",
        step.split(' ').next().unwrap(),
        String::from_utf8_lossy(call.key.as_bytes())
    )
}

impl PlayedCommit {
    /// It has locked `a`, `b`, `c` and `d`.
    fn locked() -> Self {
        let mut it = Self {
            machine: transaction(1, "a b c d"),
            now: Duration::ZERO,
            failing: None,
            version: 1,
        };
        it.next();
        assert_eq!(it.next(), "Run");
        it
    }

    fn ran(mut self, written: &str, read: &str) -> Self {
        let written = written.split_whitespace().map(|it| (key(it), vec![ADD]));
        let read = read.split_whitespace().map(|it| (key(it), Vec::new()));
        self.machine.write(1, written.chain(read).collect());
        self
    }

    fn answer(&mut self, calls: Vec<WriteOperation>) -> String {
        let names: Vec<_> = calls.iter().map(name).collect();
        for (call, name) in calls.into_iter().zip(&names) {
            let is_tentative = call.lock_step().is_some_and(LockStep::is_tentative);
            let report = LockReport {
                lease: Some(1),
                version: self.version,
                is_strong: is_tentative,
                ..LockReport::default()
            };
            let applied = AppliedWrite::unchanged(vec![Returned::Lock(report.into())]);
            let outcome = match self.failing.take_if(|it| it.0 == name) {
                Some((_, failure)) => Err(failure),
                None => Ok(call.answer(applied, RequestId::default(), Acks::default())),
            };
            self.machine.replied(call, self.now, &outcome);
        }
        names.join(", ")
    }

    fn next(&mut self) -> String {
        match self.machine.step(self.now, 0, &WriteGate::default()) {
            TransactionStep::Call(calls) => self.answer(calls),
            step @ (TransactionStep::Pause(_)
            | TransactionStep::Await(_)
            | TransactionStep::Run
            | TransactionStep::End(_)) => format!("{step:?}"),
        }
    }

    /// All steps until the transaction runs again, or has ended and is released.
    fn steps(&mut self) -> String {
        let mut all = vec![self.next()];
        while all
            .last()
            .is_some_and(|it| it != "Run" && !it.starts_with("End"))
        {
            all.push(self.next());
        }
        if all.last().is_some_and(|it| it != "Run") {
            let calls = self.machine.release();
            all.push(self.answer(calls));
        }
        all.join("; ")
    }
}

const AGAIN: &str = "Take a, Take b, Take c, Take d; Run";

#[test]
fn the_commit_unlocks_an_anchor_that_is_the_only_shared_key() {
    for (shared, end) in [
        ("a", "Apply b, Apply c, Apply d"),
        ("b", "Apply b, Apply c, Apply d, Unlock"),
    ] {
        let mut commit = PlayedCommit::locked();
        commit.machine.only_shared = Some(key(shared));
        let steps = commit.ran("a b c d", "").steps();
        assert!(steps.ends_with(end), "{steps}");
    }
}

#[test]
fn p21_checks_follow_the_intents_and_applies_follow_the_commit() {
    for (written, read, steps) in [
        (
            "a b",
            "",
            "Prepare a, Prepare b; Commit a; End(Ok(())); Apply b, Unlock",
        ),
        (
            "a b c d",
            "",
            "Prepare a, Prepare b, Prepare c, Prepare d; Commit a; End(Ok(())); Apply b, Apply c, Apply d, Unlock",
        ),
        (
            "b",
            "a",
            "Prepare b; Check a; Commit b; End(Ok(())); Unlock",
        ),
        (
            "a b",
            "c d",
            "Check c, Check d, Prepare a, Prepare b; Check c, Check d; Commit a; End(Ok(())); Apply b, Unlock",
        ),
        (
            "",
            "a b",
            "Check a, Check b; Check a, Check b; End(Ok(())); Unlock",
        ),
        ("", "c", "Check c; End(Ok(())); Unlock"),
        ("c", "", "Commit c; End(Ok(())); Unlock"),
    ] {
        assert_eq!(PlayedCommit::locked().ran(written, read).steps(), steps);
    }
}

#[test]
fn p21_a_transaction_drops_its_intents_unless_it_may_have_committed() {
    let (lost, unknown) = (
        Failure::Locked(Lost),
        Failure::DeadlineExceeded(Applied::Unknown),
    );
    let dropped = "Drop a, Drop b, Unlock";
    for (call, failure, steps) in [
        ("Prepare b", &lost, format!("{dropped}; {AGAIN}")),
        ("Check c", &lost, format!("Check c; {dropped}; {AGAIN}")),
        (
            "Commit a",
            &lost,
            format!("Check c; Commit a; {dropped}; {AGAIN}"),
        ),
        (
            "Prepare b",
            &unknown,
            format!("End(Err(Whole(DeadlineExceeded(No)))); {dropped}"),
        ),
        (
            "Commit a",
            &unknown,
            "Check c; Commit a; End(Err(Whole(DeadlineExceeded(Unknown)))); Unlock".to_owned(),
        ),
    ] {
        let mut commit = PlayedCommit::locked().ran("a b", "c");
        commit.failing = Some((call, failure.clone()));
        assert_eq!(commit.steps(), format!("Prepare a, Prepare b; {steps}"));
    }
}

#[test]
fn p21_a_run_that_has_seen_another_version_of_a_large_key_runs_again() {
    let mut commit = PlayedCommit::locked();
    commit.version = 2;
    commit.answer(vec![commit.machine.call(
        &key("a"),
        LockStep::Try { at: 1 },
        vec![ADD],
    )]);
    assert_eq!(commit.ran("a b", "").steps(), format!("Unlock; {AGAIN}"));
}

#[test]
fn p21_a_coordinator_that_has_paused_for_longer_than_a_tombstone_lasts_does_not_commit() {
    let mut commit = PlayedCommit::locked().ran("a b", "");
    commit.next();
    commit.now = Duration::from_mins(2);
    assert_eq!(
        commit.steps(),
        "End(Err(Whole(Locked(Lost)))); Drop a, Drop b, Unlock"
    );
}
