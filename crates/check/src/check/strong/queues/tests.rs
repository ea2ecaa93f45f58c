//! Histories of a queue that P22 allows, and histories that it forbids.

use super::*;
use crate::history::RecordedFault;
use crate::history::strong::CheckedAction;

const SECOND: u64 = 1_000_000;

/// Parses a request such as `pop 1 2 @20 unknown`, which runs at second 20 on the node `n1`. Without a time, its place is
/// its second.
fn request(place: usize, text: &str) -> QueueRequest {
    let mut words = text.split(' ');
    let step = serde_json::from_value(words.next().into()).unwrap();
    let mut elements = Vec::new();
    let mut request = CheckedRequest {
        id: place as u64,
        endpoint: "n1".to_owned(),
        key: "queue".to_owned(),
        action: CheckedAction::Write,
        invoked: place as u64 * SECOND,
        result: ClientOutcome::Ok,
        ..CheckedRequest::default()
    };
    for word in words {
        match word {
            "nothing" => request.refused = true,
            "failed" => request.result = ClientOutcome::Fail,
            "unknown" => request.result = ClientOutcome::Info,
            "abandoned" => GAVE_UP.clone_into(&mut request.answer),
            "TRYAGAIN" => word.clone_into(&mut request.answer),
            _ => match word.strip_prefix('@') {
                Some(second) => request.invoked = second.parse::<u64>().unwrap() * SECOND,
                None => elements.push(word.parse().unwrap()),
            },
        }
    }
    request.completed = request.invoked + SECOND / 2;
    QueueRequest {
        request,
        step,
        elements,
    }
}

/// Parses a fault such as `kill 2 5 n2`, with its seconds and the failed nodes.
fn fault(text: &str) -> RecordedFault {
    let words: Vec<&str> = text.split(' ').collect();
    let time = |at: usize| words[at].parse::<u64>().unwrap() * SECOND;
    RecordedFault {
        kind: words[0].to_owned(),
        from: time(1),
        until: time(2),
        failed: words[3..].iter().map(|it| (*it).to_owned()).collect(),
        outage: ["kill", "split"].contains(&words[0]),
        planned: words[0] == "restart",
        ..RecordedFault::default()
    }
}

fn checked(text: &str, faults: &[&str]) -> (Vec<Breach>, Vec<String>, QueueTally) {
    let parts = text.split("; ").enumerate();
    let history = History {
        queues: parts.map(|(at, text)| request(at, text)).collect(),
        faults: faults.iter().map(|it| fault(it)).collect(),
        ..History::default()
    };
    let report = crate::check::check(&history).unwrap();
    let kinds = report.violations.iter().map(|it| it.kind).collect();
    (kinds, report.void, report.counts.queues.unwrap())
}

#[test]
fn histories_that_one_server_could_give_pass() {
    for text in [
        "push 1 2; pop 1; pop 2; pop; audit",
        "push 1; audit 1",
        "push 1 unknown; push 2 unknown; push 3 failed; pop 2; audit",
        "push 1; deliver 1; acknowledge 1; audit",
        "push 1; deliver unknown; claim 1; claim 1; audit 1",
        "push 1; deliver 1; claim 1; acknowledge 1; acknowledge 1 nothing; audit",
        "push 1; deliver 1; acknowledge 1 unknown; audit",
        "push 1; deliver 1; acknowledge 1 unknown; claim 1; acknowledge 1 nothing; audit",
        "push 1; deliver 1; acknowledge 1 @2; claim 1 @2; audit",
        "push 1 @0; push 2 @0; deliver 2; deliver 1; audit 1 2",
        "push 1; push 2; deliver 2 @2; deliver 1 @2; audit 1 2",
        "push 1; pop unknown abandoned; audit",
    ] {
        assert_eq!(checked(text, &[]).0, [], "{text}");
    }
}

#[test]
fn each_kind_of_violation_is_found() {
    use Breach::{QueueDoubled, QueueLost, QueuePhantom, QueueUnavailable, QueueUnordered};
    for (text, breach) in [
        ("push 1 2; pop 2; audit", QueueLost),
        ("push 1; pop unknown; audit", QueueLost),
        ("pop unknown abandoned; push 1; audit", QueueLost),
        ("push 1 2 3; pop unknown abandoned; audit", QueueLost),
        ("push 1; deliver unknown abandoned; audit", QueueLost),
        ("push 1 unknown; deliver 1; audit", QueueLost),
        ("push 1; deliver 1; acknowledge 1 failed; audit", QueueLost),
        (
            "push 1; deliver 1; acknowledge 1 nothing; audit 1",
            QueueLost,
        ),
        ("push 1 2; deliver 2; deliver 1; audit 1 2", QueueUnordered),
        ("pop 1; audit", QueuePhantom),
        ("push 1 failed; audit 1", QueuePhantom),
        ("pop 1; push 1; audit", QueuePhantom),
        ("push 1; pop 1; pop 1 @20; audit @21", QueueDoubled),
        ("push 1; pop 1; audit 1", QueueDoubled),
        ("push 1; audit 1 1", QueueDoubled),
        ("push 1; deliver 1; deliver 1; audit 1", QueueDoubled),
        (
            "push 1; deliver 1; acknowledge 1; claim 1; audit",
            QueueDoubled,
        ),
        ("push 1; deliver 1; acknowledge 1; audit 1", QueueDoubled),
        (
            "push 1; deliver 1; acknowledge 1; acknowledge 1; audit",
            QueueDoubled,
        ),
        (
            "push 1; push 2; deliver 2; deliver 1; audit 1 2",
            QueueUnordered,
        ),
        ("pop failed TRYAGAIN; audit", QueueUnavailable),
    ] {
        assert_eq!(checked(text, &[]).0, [breach], "{text}");
    }
}

#[test]
fn an_element_returns_only_after_its_time_and_a_failure_of_its_node() {
    let rows: [(u64, &[&str], bool); 11] = [
        (26, &["kill 11 14 n1"], true),
        (26, &["split 11 25 n2 n3"], true),
        (26, &["kill 9 25 n2", "kill 11 25 n3"], true),
        (26, &["wipe 11 14 n2"], true),
        (12, &["clock-jump 9 14 n2"], true),
        (20, &["kill 11 14 n1"], false),
        (26, &["kill 11 14 n2"], false),
        (26, &["kill 5 9 n2", "kill 11 14 n3"], false),
        (26, &["kill 14 17 n1"], false),
        (26, &["wipe 2 5 n2"], false),
        (26, &["restart 11 14 n1"], false),
    ];
    for (second, faults, is_allowed) in rows {
        let text = format!("push 1; pop 1 @10; pop 1 @{second}; audit @30");
        let (breaches, _, tally) = checked(&text, faults);
        let expected = Vec::from_iter((!is_allowed).then_some(Breach::QueueDoubled));
        assert_eq!(breaches, expected, "{second} {faults:?}");
        assert_eq!(tally.returned, usize::from(is_allowed));
    }
}

#[test]
fn a_run_with_too_few_definite_results_is_void() {
    let ten = "push 0 1 2 3 4 5 6 7 8 9; pop 0 1 2 3 4 5 6 7 8 9";
    assert_eq!(checked(&format!("{ten}; audit"), &[]).1, [""; 0]);
    for (text, why) in [
        (format!("{ten}; push 10; audit failed"), MISSING_READS),
        ("push 1; pop 1; audit".to_owned(), "only 1 elements"),
        (format!("{ten}; pop unknown; audit"), "only 3 of 4 requests"),
    ] {
        let (breaches, void, _) = checked(&text, &[]);
        assert_eq!(breaches, [], "{text}");
        assert!(void.concat().contains(why), "{text}: {void:?}");
    }
}
