//! Mutation tests. The feature `mutants` injects logic faults. The tests listed here for each fault
//! must pass without it and fail with it. `make mutants` runs this.

#![expect(
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::unwrap_used,
    reason = "a failure here fails the test"
)]

#[path = "mutants/programs.rs"]
mod programs;
#[path = "mutants/rules.rs"]
mod rules;
mod support;
#[path = "mutants/witnesses.rs"]
mod witnesses;

use std::collections::BTreeMap;
use std::io::{Write, stdout};

use programs::Bench;
use quorate::mutant::Mutant;
use rules::RULES;

/// The program with the library's own tests.
const LIB: &str = "lib";

/// A test: the program that it is in, and its name there.
type Test = (&'static str, &'static str);

/// The result of one test.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ended {
    Passed,
    Failed,
    /// The test does not exist, or it was killed after the timeout.
    Otherwise,
}

/// Prints and flushes one line of the table.
fn tell(mutant: &str, rule: &str, test: &str) {
    let mut out = stdout().lock();
    writeln!(out, "{mutant:<28}  {rule:<38}  {test}").unwrap();
    out.flush().unwrap();
}

#[test]
fn every_mutant_is_caught() {
    assert_eq!(RULES.map(|(mutant, ..)| mutant), Mutant::ALL);
    let bench = Bench::new();
    let mut sound: BTreeMap<Test, Ended> = BTreeMap::new();
    let mut survivors = Vec::new();
    tell("\nmutant", "rule it breaks", "test that caught it");
    for (mutant, rule, tests) in RULES {
        for test in tests {
            let sound = *sound.entry(*test).or_insert_with(|| bench.run(*test, None));
            let ended = bench.run(*test, Some(mutant));
            let caught = (sound, ended) == (Ended::Passed, Ended::Failed);
            let said = format!("{}: {}", test.0, test.1);
            if caught {
                tell(mutant.name(), rule, &said);
            } else {
                survivors.push(format!("{mutant:?}: {said}: {sound:?}, then {ended:?}"));
                tell(mutant.name(), rule, &format!("NOT caught by {said}"));
            }
        }
    }
    assert!(survivors.is_empty(), "\n{}", survivors.join("\n"));
}

#[test]
fn a_test_that_does_not_notice_or_is_not_there_catches_nothing() {
    let bench = Bench::new();
    let blind = (LIB, "dynamo::node_id::tests::names_are_short_and_plain");
    let mutant = Some(Mutant::LastWriteWins);
    assert_eq!(bench.run(blind, None), Ended::Passed);
    assert_eq!(bench.run(blind, mutant), Ended::Passed);
    assert_eq!(bench.run((LIB, "no::such::test"), mutant), Ended::Otherwise);
}
