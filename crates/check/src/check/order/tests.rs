//! Writes without a clock: what they excuse under faults, and their order without faults.

use super::super::model::Script;
use super::super::{CheckReport, check};
use super::*;
use crate::history::{AllUp, RecordedFault};
use crate::random::Random;

const ALWAYS: AllUp = AllUp {
    from: 0,
    until: u64::MAX,
};

/// Builds a history from operations separated by `;`, and the values of the final reads.
///
/// An operation is `put V`, `post V`, `delete` or `get`, followed by any of: `if=V`, `if=*` or
/// `if=-` (absent); the status of a refusal, or `unknown`; `shows=V,V`; `slow`, which makes it
/// overlap the next operation.
fn history(operations: &str, finals: &[&str]) -> History {
    let mut script = Script::default();
    for text in operations.split(';') {
        let mut words = text.split_whitespace();
        let op = match words.next().unwrap() {
            "put" => ClientAction::Put,
            "post" => ClientAction::Post,
            "delete" => ClientAction::Delete,
            _ => ClientAction::Get,
        };
        script.op(op, |o| {
            o.latest = op == ClientAction::Put;
            words.for_each(|word| describe_by(o, word));
        });
    }
    script.finals(finals);
    script.history
}

fn describe_by(operation: &mut Operation, word: &str) {
    let names = |list: &str| list.split_terminator(',').map(str::to_owned).collect();
    match word.split_once('=').unwrap_or((word, "")) {
        ("if", "*") => operation.condition = Some(Expected::Present),
        ("if", "-") => operation.condition = Some(Expected::Absent),
        ("if", list) => operation.condition = Some(Expected::Values(names(list))),
        ("shows", list) => operation.values = Some(names(list)),
        ("404", _) => refuse(operation, "404 not_found"),
        ("409", _) => refuse(operation, "409 already_exists"),
        ("412", _) => refuse(operation, "412 condition_failed"),
        ("unknown", _) => operation.result = ClientOutcome::Info,
        ("slow", _) => operation.completed += 10,
        (value, _) => operation.value = Some(value.to_owned()),
    }
}

fn refuse(operation: &mut Operation, answer: &str) {
    (operation.result, operation.answer) = (ClientOutcome::Fail, answer.to_owned());
}

fn check_calm(mut history: History) -> CheckReport {
    history.all_up.push(ALWAYS);
    check(&history).unwrap()
}

fn unordered(report: &CheckReport) -> Option<&[u64]> {
    let mut found = report.violations.iter();
    let found = found.find(|violation| violation.kind == Breach::Unordered);
    found.map(|violation| &*violation.operations)
}

#[test]
fn under_faults_a_write_without_a_clock_may_cover_and_one_with_an_etag_must() {
    let rows: [(&str, &[&str], Option<Breach>); 14] = [
        ("put a; put b", &["b"], None),
        ("put a; put b", &["a", "b"], None),
        ("put a; delete", &["a"], None),
        ("put a slow; put b", &["a"], None),
        ("put a slow; put b slow; put c", &["a"], None),
        ("put a unknown; put b", &["a"], None),
        (
            "put a; put b if=a; put c if=a",
            &["b", "c"],
            Some(Breach::TwoWinners),
        ),
        ("put a; put b if=a unknown", &["a"], None),
        ("put a; put b", &["a"], Some(Breach::Lost)),
        ("put a; put b unknown", &[], Some(Breach::Lost)),
        (
            "put a slow; put b if=- 412 slow; put c",
            &["a"],
            Some(Breach::Lost),
        ),
        ("put a; post b", &["b"], Some(Breach::Lost)),
        ("put a; put b if=a", &["a", "b"], Some(Breach::FalseSibling)),
        ("put a; delete if=a", &["a"], Some(Breach::Resurrected)),
    ];
    for (operations, finals, expected) in rows {
        let report = check(&history(operations, finals)).unwrap();
        let found: Vec<Breach> = report.violations.iter().map(|v| v.kind).collect();
        assert_eq!(found, Vec::from_iter(expected), "{operations}: {finals:?}");
    }
}

#[test]
fn what_no_single_server_answers_is_unordered_and_its_operations_are_named() {
    let rows: [(&str, &[&str], &[u64]); 13] = [
        // Two racing writes both succeed.
        ("put a; put b if=a slow; put c if=a", &["c"], &[1, 2, 0]),
        ("put a; delete if=a slow; put b if=a", &["b"], &[1, 2, 0]),
        ("post a slow; put b if=-", &["b"], &[1, 0]),
        ("put a; delete slow; delete", &[], &[2, 1]),
        ("put a; put b if=* slow; delete", &["b"], &[2, 3, 1]),
        // A value survives a later delete.
        ("put a; delete; get shows=a", &[], &[1, 2, 0]),
        ("put a; delete", &["a"], &[1, 2, 0]),
        // A refusal for a value that never shows again.
        ("put a slow; put b; post c 409 shows=a", &["b"], &[1, 2, 0]),
        ("put a; delete 404 shows=", &["a"], &[1, 2, 0]),
        ("put a; put b if=a 412 shows=a", &["a"], &[1]),
        ("put a; put b; get shows=a,b; put c", &["c"], &[2]),
        ("put a slow; put b", &["a", "b"], &[2]),
        ("put a if=*", &["a"], &[0]),
    ];
    for (operations, finals, named) in rows {
        let report = check_calm(history(operations, finals));
        assert_eq!(unordered(&report), Some(named), "{operations}: {report:#?}");
        assert_eq!(report.counts.ordered_keys, 1, "{operations}");
    }
}

#[test]
fn the_message_says_what_each_operation_did() {
    let report = check_calm(history("put a; put b if=a slow; delete if=a", &["b"]));
    let text = report.violations[0].to_string();
    for part in [
        "UNORDERED (P14), key k: ",
        "ends when operation 0 (PUT at n1",
        "operation 1 (PUT if it has a at n1",
        ") writes b; operation 2 (DELETE if it has a at n1",
    ] {
        assert!(text.contains(part), "{part:?} is not in: {text}");
    }
}

#[test]
fn a_key_is_left_out_where_no_order_is_promised() {
    type Change = fn(&mut History);
    let rows: [(&str, Change); 8] = [
        ("a node is down", |h| h.all_up[0].from = 11),
        ("members change", |h| {
            h.faults.push(RecordedFault {
                from: 22,
                until: 23,
                ..RecordedFault::default()
            });
        }),
        ("unknown", |h| h.operations[1].result = ClientOutcome::Info),
        ("a clock", |h| h.operations[1].clock = Some(0)),
        ("the empty clock", |h| h.operations[2].latest = false),
        ("expiry", |h| h.operations[0].ttl = Some(60)),
        ("a fallback", |h| h.operations[0].hinted = Some(1)),
        ("an earlier release", |h| {
            for write in &mut h.operations[..3] {
                (write.op, write.latest) = (ClientAction::Post, false);
            }
        }),
    ];
    let mut unchanged = history("put a; put b; put c", &["b", "c"]);
    unchanged.all_up.push(ALWAYS);
    assert!(unordered(&check(&unchanged).unwrap()).is_some());
    for (name, change) in rows {
        let mut history = unchanged.clone();
        change(&mut history);
        let report = check(&history).unwrap();
        assert_eq!(unordered(&report), None, "{name}");
        assert_eq!(report.counts.ordered_keys, 0, "{name}");
    }
}

/// A single server: answers the request, and changes the register.
fn serve(register: &mut Option<String>, request: &Operation) -> Operation {
    let mut answer = request.clone();
    (answer.result, answer.answer) = (ClientOutcome::Ok, "200".to_owned());
    let shown = Vec::from_iter(register.clone());
    let holds = match &request.condition {
        None => true,
        Some(Expected::Absent) => shown.is_empty(),
        Some(Expected::Present) => !shown.is_empty(),
        Some(Expected::Values(values)) => *values == shown,
    };
    answer.values = Some(shown);
    match (request.op, &register) {
        (ClientAction::Get, _) => {}
        _ if !holds => refuse(&mut answer, "412 condition_failed"),
        (ClientAction::Post, Some(_)) => refuse(&mut answer, "409 already_exists"),
        (ClientAction::Delete, None) => refuse(&mut answer, "404 not_found"),
        _ => (*register, answer.values) = (request.value.clone(), None),
    }
    answer
}

/// Random operations on a single server, each of which overlaps up to `overlap` earlier and later
/// ones.
fn served(random: &mut Random, operations: usize, overlap: usize) -> History {
    const REQUESTS: [&str; 9] = [
        "get",
        "put",
        "put if=-",
        "put if=*",
        "put if=?",
        "post",
        "delete",
        "delete if=*",
        "delete if=?",
    ];
    let (mut register, mut written) = (None, vec!["v0".to_owned()]);
    let mut out = History::default();
    for n in 0..operations {
        let recent = &written[written.len() - 1 - random.below(written.len().min(2))];
        let text = REQUESTS[random.below(REQUESTS.len())].replace('?', recent);
        let mut request = history(&text, &[]).operations.remove(0);
        if matches!(request.op, ClientAction::Put | ClientAction::Post) {
            request.value = Some(format!("v{}", n + 1));
        }
        let (at, spread) = (10 * (n + overlap + 1), 10 * overlap);
        request.id = n as u64;
        request.invoked = (at - random.below(spread)) as u64;
        request.completed = (at + 1 + random.below(spread)) as u64;
        out.operations.push(serve(&mut register, &request));
        written.extend(register.clone().filter(|v| !written.contains(v)));
    }
    out
}

#[test]
fn the_histories_of_a_single_server_break_no_promise() {
    for seed in 0..300 {
        let overlap = [1, 3, 8, 20][seed % 4];
        let report = check_calm(served(&mut Random::new(seed as u64), 60, overlap));
        assert_eq!(report.violations, [], "seed {seed}");
        assert_eq!(report.counts.ordered_keys, 1, "seed {seed}");
    }
}

/// Tries every order on the single server.
fn has_order(register: Option<&String>, left: &[&Operation]) -> bool {
    let can_be_first = |first: &&Operation| {
        let mut register = register.cloned();
        let rest: Vec<&Operation> = left.iter().copied().filter(|o| o.id != first.id).collect();
        rest.iter().all(|other| other.completed >= first.invoked)
            && serve(&mut register, first) == **first
            && has_order(register.as_ref(), &rest)
    };
    left.is_empty() || left.iter().any(can_be_first)
}

#[test]
fn the_search_agrees_with_trying_every_order() {
    let mut verdicts = [0, 0];
    for seed in 0..1500 {
        let mut random = Random::new(seed);
        let mut history = served(&mut random, 8, 3);
        for _ in 0..2 {
            let moved = &mut history.operations[random.below(8)];
            moved.invoked = random.below(140) as u64;
            moved.completed = moved.invoked + random.below(30) as u64;
        }
        let expected = has_order(None, &Vec::from_iter(&history.operations));
        let report = check_calm(history);
        if report.counts.ordered_keys == 1 {
            assert_eq!(unordered(&report).is_none(), expected, "seed {seed}");
            verdicts[usize::from(expected)] += 1;
        }
    }
    assert!(verdicts.iter().all(|n| *n > 200), "{verdicts:?}");
}
