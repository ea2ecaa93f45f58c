//! Histories of a bank that one server could give, and histories that it could not.

use super::*;
use crate::check::{Verdict, check};
use crate::history::RecordedFault;
use crate::history::strong::{CheckedAction, CheckedRequest};

const ALWAYS: RuleWindow = RuleWindow {
    from: 0,
    until: None,
};

/// Parses a transaction such as `10-20 a=0,1 b= +a +b unknown`, which reads and writes the accounts `a` and `b`. Its id
/// is its place. Without times, it follows the one before it.
fn transaction(place: usize, text: &str) -> CheckedTransaction {
    let mut it = CheckedTransaction {
        request: CheckedRequest {
            id: place as u64,
            key: "bank".to_owned(),
            invoked: 100 * place as u64,
            completed: 100 * place as u64 + 50,
            result: ClientOutcome::Ok,
            ..CheckedRequest::default()
        },
        ..CheckedTransaction::default()
    };
    for word in text.split(' ') {
        if let Some(account) = word.strip_prefix('+') {
            it.request.action = CheckedAction::Write;
            it.writes.push(account.to_owned());
        } else if let Some((account, entries)) = word.split_once('=') {
            let entries = entries.split(',').filter_map(|id| id.parse().ok());
            it.reads.insert(account.to_owned(), entries.collect());
        } else if let Some((from, until)) = word.split_once('-') {
            it.request.invoked = from.parse().unwrap();
            it.request.completed = until.parse().unwrap();
        } else {
            match word {
                "refused" => it.request.refused = true,
                "failed" => it.request.result = ClientOutcome::Fail,
                "unknown" => it.request.result = ClientOutcome::Info,
                other => panic!("{other}"),
            }
        }
    }
    it
}

/// A run on one node, which promises no service.
fn history(text: &str, windows: &[RuleWindow]) -> History {
    let parts = text.split("; ").enumerate();
    History {
        transactions: parts.map(|(at, text)| transaction(at, text)).collect(),
        rule: Some(RuleWindows {
            windows: windows.to_vec(),
            nodes: 1,
            ..RuleWindows::default()
        }),
        ..History::default()
    }
}

fn breaches(history: &History) -> Vec<Breach> {
    let violations = check(history).unwrap().violations;
    violations.iter().map(|it| it.kind).collect()
}

#[test]
fn p21_histories_that_one_server_could_give_are_accepted() {
    for text in [
        "a= b= +a +b; a=0 b=0 +b; a=0 b=0,1",
        "0-90 +a +b; 10-20 a= b=; 30-40 a=0 b=0",
        "0-90 +a +b; 10-20 a=; 30-40 b=0",
        "0-50 a= +b; 0-50 b=0 +a",
        "+a +b unknown; a= b=; a= b=",
        "+a +b unknown; a= b=; +a; a=0,2 b=0",
        "+a +b failed; +a +b refused; a= b=",
    ] {
        assert_eq!(breaches(&history(text, &[ALWAYS])), [], "{text}");
    }
}

#[test]
fn p21_histories_that_no_server_could_give_are_rejected() {
    for (why, text) in [
        ("an audit sees a half", "0-90 +a +b; 10-20 a=0 b="),
        ("two reads see a half", "0-90 +a +b; 10-20 a=0; 30-40 b="),
        ("a half stays", "+a +b unknown; a=0 b="),
        ("two reads show that", "+a +b unknown; a=0; b="),
        ("a transfer is lost", "+a +b; a= b="),
        ("an entry goes again", "+a unknown; a=0; a="),
        ("a read from the future", "a=1; +a"),
        ("so for an unknown write", "a=1; +a unknown"),
        ("two miss each other", "0-50 a= +b; 0-50 b= +a"),
        ("two see each other", "0-50 a=1 +b; 0-50 b=0 +a"),
        ("an update is lost", "0-50 a= +a; 0-50 a= +a"),
        ("a script has run before", "a=0 +a"),
        ("only real time forbids it", "0-900 a= +b; +a; b="),
        (
            "two audits disagree",
            "0-90 +a; 0-90 +b; 0-90 a=0 b=; 0-90 a= b=1",
        ),
    ] {
        let found = breaches(&history(text, &[ALWAYS]));
        assert_eq!(found, [Breach::BankUnordered], "{why}");
    }
    for (breach, text) in [
        (Breach::Dirty, "+a +b failed; a=0"),
        (Breach::Dirty, "+a +b refused; a=0"),
        (Breach::Duplicate, "+a +b unknown; a=0,0 b=0"),
        (Breach::Phantom, "+a; a=0 b=0"),
        (Breach::Phantom, "a=7"),
    ] {
        assert_eq!(breaches(&history(text, &[ALWAYS])), [breach], "{text}");
    }
}

#[test]
fn a_violation_names_only_the_requests_of_a_shortest_cycle() {
    let history = history("+a; a=0 +a +b; +b; a=0,1 b=2; a=0,1 b=1,2", &[ALWAYS]);
    assert_eq!(check(&history).unwrap().violations[0].operations, [1, 3]);
}

#[test]
fn only_transactions_under_the_rule_must_be_whole_but_every_acknowledged_entry_stays() {
    let window = |from, until| RuleWindow { from, until };
    let windows = [window(190, Some(390)), window(590, None)];
    for (text, breach) in [
        ("+a +b unknown; a=0 b=; a=0 b=; a=0 b=", None),
        ("0-250 +a +b; a=; a=0 b=", None),
        ("+a +b; a=; a=0 b=", Some(Breach::Lost)),
        ("380-400 +a +b; 385-395 a=0 b=", None),
        ("380-400 +a +b; 385-386 a=0 b=", Some(Breach::BankUnordered)),
        ("200-210 +a +b; 600-610 a=0 b=", Some(Breach::Lost)),
    ] {
        let found = breaches(&history(text, &windows));
        assert_eq!(found, Vec::from_iter(breach), "{text}");
    }
}

#[test]
fn a_run_with_few_transfers_is_void() {
    for (transfers, is_void) in [(2, true), (3, false)] {
        let text = "+a +b; ".repeat(transfers) + "+a; +a +b refused; +a +b unknown";
        let report = check(&history(&text, &[ALWAYS])).unwrap();
        assert_ne!(report.verdict, Verdict::Violated);
        assert_eq!(report.void.concat().contains("transfers"), is_void);
    }
}

#[test]
fn a_transaction_at_a_node_with_a_majority_must_not_fail_or_wait_long_for_a_dead_node() {
    for (text, breach) in [
        ("200-2900000 +a +b", None),
        ("200-3100000 +a +b", Some(Breach::BankSlow)),
        ("200-300 +a +b failed", Some(Breach::BankUnavailable)),
    ] {
        let mut history = history(text, &[ALWAYS]);
        history.rule.as_mut().unwrap().nodes = 3;
        history.faults.push(RecordedFault {
            until: 5_000_000,
            failed: vec!["n2".to_owned()],
            outage: true,
            ..RecordedFault::default()
        });
        assert_eq!(breaches(&history), Vec::from_iter(breach), "{text}");
    }
}
