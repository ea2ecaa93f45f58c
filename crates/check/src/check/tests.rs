//! Correct histories pass, and each kind of fault, planted once, is found under its own name.

use proptest::collection::vec;
use proptest::prelude::*;

use super::model::{self, Roll, Script};
use super::violation::Breach;
use super::*;
use crate::history::{AllUp, ClientAction, ClientOutcome, Convergence, Operation, RunPhase};

pub(super) fn put(script: &mut Script, value: &str, clock: Option<u64>) -> u64 {
    put_as(script, value, clock, ClientOutcome::Ok)
}

pub(super) fn put_as(
    script: &mut Script,
    value: &str,
    clock: Option<u64>,
    result: ClientOutcome,
) -> u64 {
    script.op(ClientAction::Put, |o| {
        o.value = Some(value.to_owned());
        o.clock = clock;
        o.result = result;
    })
}

pub(super) fn get(script: &mut Script, values: &[&str]) -> u64 {
    script.op(ClientAction::Get, |o| {
        o.values = Some(values.iter().map(ToString::to_string).collect());
    })
}

fn delete(script: &mut Script, clock: Option<u64>, result: ClientOutcome) -> u64 {
    script.op(ClientAction::Delete, |o| {
        o.clock = clock;
        o.result = result;
    })
}

/// Writes a value that lasts for three seconds.
fn session(script: &mut Script, value: &str, clock: Option<u64>) -> u64 {
    script.op(ClientAction::Put, |o| {
        (o.value, o.clock, o.ttl) = (Some(value.to_owned()), clock, Some(3));
    })
}

/// Changes the final reads of one node, or of all, in one round or both.
fn change_finals(history: &mut History, node: &str, phase: Option<RunPhase>, values: &[&str]) {
    let is_meant = |o: &&mut Operation| {
        o.is_final() && o.endpoint.contains(node) && phase.is_none_or(|p| p == o.phase)
    };
    for read in history.operations.iter_mut().filter(is_meant) {
        read.values = Some(values.iter().map(ToString::to_string).collect());
    }
}

/// Writes a history.
pub(super) type Write = fn(&mut Script);

/// Histories in which everything is as promised.
const CORRECT: [(&str, Write); 14] = [
    (
        "a session ends after its time, and not if it is renewed",
        |s| {
            let seen = session(s, "a", None);
            s.wait(2);
            session(s, "b", Some(seen));
            s.wait(1);
            get(s, &["b"]);
            s.wait(3);
            get(s, &[]);
            s.finals(&[]);
        },
    ),
    (
        "a sloppy read may show what a write with fallbacks had replaced",
        |s| {
            let a = put(s, "a", None);
            s.op(ClientAction::Put, |o| {
                o.value = Some("b".to_owned());
                o.clock = Some(a);
                o.strict = false;
                o.hinted = Some(1);
            });
            s.op(ClientAction::Get, |o| {
                o.strict = false;
                o.values = Some(vec!["a".to_owned(), "b".to_owned()]);
            });
            s.finals(&["b"]);
        },
    ),
    ("two writes with one clock are siblings", |s| {
        let seen = get(s, &[]);
        put(s, "a", Some(seen));
        put(s, "b", Some(seen));
        s.finals(&["a", "b"]);
    }),
    ("a chain of writes leaves its last", |s| {
        let a = put(s, "a", None);
        let b = put(s, "b", Some(a));
        let seen = get(s, &["b"]);
        put(s, "c", Some(seen));
        assert_eq!(b, 1);
        s.finals(&["c"]);
    }),
    (
        "an unknown write that took effect covers what it saw",
        |s| {
            let a = put(s, "a", None);
            put_as(s, "b", Some(a), ClientOutcome::Info);
            s.finals(&["b"]);
        },
    ),
    ("an unknown write that did not leaves it", |s| {
        let a = put(s, "a", None);
        put_as(s, "b", Some(a), ClientOutcome::Info);
        s.finals(&["a"]);
    }),
    ("a chain through an unknown write that somebody read", |s| {
        let a = put(s, "a", None);
        put_as(s, "b", Some(a), ClientOutcome::Info);
        let seen = get(s, &["b"]);
        put(s, "c", Some(seen));
        s.finals(&["c"]);
    }),
    ("a delete with a clock leaves concurrent writes", |s| {
        let a = put(s, "a", None);
        put(s, "b", None);
        delete(s, Some(a), ClientOutcome::Ok);
        s.finals(&["b"]);
    }),
    ("a delete without a clock may take all before it", |s| {
        put(s, "a", None);
        put(s, "b", None);
        delete(s, None, ClientOutcome::Ok);
        s.finals(&[]);
    }),
    ("an unknown delete may take what comes after it", |s| {
        delete(s, None, ClientOutcome::Info);
        put(s, "a", None);
        s.finals(&[]);
    }),
    ("a delete that found nothing covers nothing", |s| {
        let nothing = get(s, &[]);
        s.op(ClientAction::Delete, |o| {
            o.clock = Some(nothing);
            o.result = ClientOutcome::Fail;
            o.values = Some(Vec::new());
        });
        put(s, "a", Some(1));
        s.finals(&["a"]);
    }),
    ("a refused create shows what there is", |s| {
        put(s, "a", None);
        let refused = s.op(ClientAction::Post, |o| {
            o.value = Some("b".to_owned());
            o.result = ClientOutcome::Fail;
            o.values = Some(vec!["a".to_owned()]);
        });
        put(s, "c", Some(refused));
        s.finals(&["c"]);
    }),
    (
        "what a stand-in acknowledged may be missing from a strict read",
        |s| {
            s.op(ClientAction::Put, |o| {
                o.value = Some("a".to_owned());
                o.strict = false;
                o.hinted = Some(1);
            });
            get(s, &[]);
            s.finals(&["a"]);
        },
    ),
    (
        "a read that began before an acknowledgement may miss it",
        |s| {
            s.op(ClientAction::Put, |o| {
                o.value = Some("a".to_owned());
                o.completed += 100;
            });
            get(s, &[]);
            s.finals(&["a"]);
        },
    ),
];

#[test]
fn correct_histories_pass() {
    for (name, write) in CORRECT {
        let mut script = Script::default();
        write(&mut script);
        let report = check(&script.history).unwrap();
        assert_eq!(report.violations, [], "{name}");
        let known = script
            .history
            .operations
            .iter()
            .all(|o| o.result != ClientOutcome::Info);
        assert_eq!(report.verdict == Verdict::Ok, known, "{name}: {report:#?}");
    }
}

/// Histories with one fault, the word for it, and the value it is about.
const PLANTED: [(Breach, &str, Write); 20] = [
    (Breach::FalseSibling, "a", |s| {
        let a = put(s, "a", None);
        put(s, "b", Some(a));
        s.op(ClientAction::Get, |o| {
            o.strict = false;
            o.values = Some(vec!["a".to_owned(), "b".to_owned()]);
        });
        s.finals(&["b"]);
    }),
    (Breach::Lost, "a", |s| {
        put(s, "a", None);
        s.finals(&[]);
    }),
    (Breach::Lost, "b", |s| {
        put(s, "a", None);
        put(s, "b", None);
        let seen = s.op(ClientAction::Get, |o| {
            o.strict = false;
            o.values = Some(vec!["a".to_owned()]);
        });
        put(s, "c", Some(seen));
        s.finals(&["c"]);
    }),
    (Breach::Lost, "a", |s| {
        let a = put(s, "a", None);
        put_as(s, "b", Some(a), ClientOutcome::Fail);
        s.finals(&[]);
    }),
    (Breach::Lost, "a", |s| {
        let a = put(s, "a", None);
        delete(s, Some(a), ClientOutcome::Fail);
        s.finals(&[]);
    }),
    (Breach::Lost, "a", |s| {
        delete(s, None, ClientOutcome::Ok);
        put(s, "a", None);
        s.finals(&[]);
    }),
    (Breach::Lost, "b", |s| {
        let a = put(s, "a", None);
        put(s, "b", None);
        delete(s, Some(a), ClientOutcome::Ok);
        s.finals(&[]);
    }),
    (Breach::Phantom, "x", |s| {
        put(s, "a", None);
        s.finals(&["a", "x"]);
    }),
    (Breach::Phantom, "a", |s| {
        get(s, &["a"]);
        put(s, "a", None);
        s.finals(&["a"]);
    }),
    (Breach::Dirty, "b", |s| {
        put(s, "a", None);
        put_as(s, "b", None, ClientOutcome::Fail);
        s.finals(&["a", "b"]);
    }),
    (Breach::Resurrected, "a", |s| {
        let a = put(s, "a", None);
        delete(s, Some(a), ClientOutcome::Ok);
        s.finals(&["a"]);
    }),
    (Breach::FalseSibling, "a", |s| {
        let a = put(s, "a", None);
        put(s, "b", Some(a));
        s.finals(&["a", "b"]);
    }),
    (Breach::FalseSibling, "a", |s| {
        let a = put(s, "a", None);
        put_as(s, "b", Some(a), ClientOutcome::Info);
        get(s, &["a", "b"]);
        s.finals(&["b"]);
    }),
    (Breach::Outlived, "a", |s| {
        session(s, "a", None);
        s.wait(5);
        get(s, &["a"]);
    }),
    (Breach::Stale, "b", |s| {
        let seen = session(s, "a", None);
        s.wait(2);
        session(s, "b", Some(seen));
        s.wait(1);
        get(s, &[]);
    }),
    (Breach::Duplicate, "a", |s| {
        put(s, "a", None);
        s.finals(&["a", "a"]);
    }),
    (Breach::Diverged, "", |s| {
        put(s, "a", None);
        put_as(s, "b", None, ClientOutcome::Info);
        s.finals(&["a"]);
        change_finals(&mut s.history, "n2", None, &["a", "b"]);
    }),
    (Breach::Flapping, "", |s| {
        put(s, "a", None);
        put_as(s, "b", None, ClientOutcome::Info);
        s.finals(&["a"]);
        change_finals(&mut s.history, "", Some(RunPhase::Final2), &["a", "b"]);
    }),
    (Breach::Stale, "a", |s| {
        put(s, "a", None);
        get(s, &[]);
        s.finals(&["a"]);
    }),
    (Breach::NonMonotonic, "a", |s| {
        put_as(s, "a", None, ClientOutcome::Info);
        get(s, &["a"]);
        get(s, &[]);
        put(s, "b", None);
        s.finals(&["a", "b"]);
    }),
];

#[test]
fn each_planted_fault_is_found_under_its_own_name() {
    for (row, (kind, value, write)) in PLANTED.into_iter().enumerate() {
        let mut script = Script::default();
        write(&mut script);
        let report = check(&script.history).unwrap();
        let found: Vec<_> = report
            .violations
            .iter()
            .map(|v| (v.kind, v.value.as_str()))
            .collect();
        assert_eq!(found, [(kind, value)], "row {row}: {report:#?}");
        assert_eq!(report.verdict, Verdict::Violated, "row {row}");
    }
}

#[test]
fn a_strict_read_that_shows_what_was_replaced_is_stale() {
    let mut script = Script::default();
    let a = put(&mut script, "a", None);
    let b = put(&mut script, "b", Some(a));
    get(&mut script, &["a"]);
    script.finals(&["b"]);
    let report = check(&script.history).unwrap();
    let found: Vec<_> = report
        .violations
        .iter()
        .map(|v| (v.kind, v.value.as_str()))
        .collect();
    assert_eq!(
        found,
        [(Breach::Stale, "a"), (Breach::Stale, "b")],
        "{report:#?}"
    );
    assert_eq!(report.violations[0].operations, [2, b]);
}

#[test]
fn owners_that_still_differ_have_diverged() {
    let mut script = Script::default();
    put(&mut script, "a", None);
    script.finals(&["a"]);
    script.history.convergence = Some(Convergence {
        after: 60_000_000,
        differing: vec!["k".to_owned()],
    });
    let report = check(&script.history).unwrap();
    let text = report.violations[0].to_string();
    assert!(
        text.starts_with("DIVERGED (P8), key k: ") && text.contains(" 60 s"),
        "{text}"
    );
}

#[test]
fn a_violation_names_operation_value_clock_and_key() {
    let mut script = Script::default();
    let a = put(&mut script, "a", None);
    put(&mut script, "b", Some(a));
    script.finals(&[]);
    let report = check(&script.history).unwrap();
    let text = report.violations[1].to_string();
    for part in [
        "LOST (P1, P2), key k: b, written by operation 1 (PUT at n1 by session 1, ",
        "with the clock of operation 0), is gone: operation 2 (final GET at n1",
        "seen in 6 answers",
        "clock: token-1",
    ] {
        assert!(text.contains(part), "{part:?} is not in: {text}");
    }
}

#[test]
fn a_history_that_contradicts_itself_is_refused() {
    let rows: [(&str, Write); 3] = [
        ("writes the value a to k a second time", |s| {
            put(s, "a", None);
            put(s, "a", None);
        }),
        ("uses the clock of operation 7, which is not an", |s| {
            put(s, "a", Some(7));
        }),
        ("is a write without a value", |s| {
            s.op(ClientAction::Put, |_| {});
        }),
    ];
    for (reason, write) in rows {
        let mut script = Script::default();
        write(&mut script);
        let refused = check(&script.history).unwrap_err().to_string();
        assert!(refused.contains(reason), "{refused}");
    }
}

fn rolls() -> impl Strategy<Value = Vec<Roll>> {
    let roll = (0_u8..16, any::<u8>(), any::<u8>());
    vec(
        roll.prop_map(|(what, at, how)| Roll { what, at, how }),
        1..80,
    )
}

/// Without deletes of which nobody knows whether they were done: they would excuse a loss.
fn known_deletes() -> impl Strategy<Value = Vec<Roll>> {
    let known = |roll: Roll| match roll.what {
        9..12 => Roll {
            how: roll.how | 4,
            ..roll
        },
        _ => roll,
    };
    rolls().prop_map(move |rolls| rolls.into_iter().map(known).collect())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1500, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn what_the_rules_of_causality_produce_breaks_no_promise(rolls in rolls()) {
        let report = check(&model::run(&rolls)).unwrap();
        prop_assert!(report.violations.is_empty(), "{:#?}", report.violations);
    }

    #[test]
    fn a_loss_planted_in_a_correct_history_is_found(rolls in known_deletes()) {
        let history = model::run(&rolls);
        let last = history.operations.last().and_then(|o| o.values.clone()).unwrap_or_default();
        let is_acked = |v: &&String| {
            history.operations.iter().any(|o| o.value.as_ref() == Some(*v) && o.is_acked())
        };
        for lost in last.iter().filter(is_acked) {
            let mut planted = history.clone();
            let rest: Vec<&str> = last.iter().filter(|v| *v != lost).map(String::as_str).collect();
            change_finals(&mut planted, "", None, &rest);
            let report = check(&planted).unwrap();
            let found = report.violations.iter().any(|v| v.kind == Breach::Lost && v.value == *lost);
            prop_assert!(found, "{lost} was taken away: {:#?}", report.violations);
        }
    }
}

#[test]
fn a_request_may_fail_only_while_a_node_or_a_link_is_down() {
    // The failed request lasts from 20 to 25.
    let rows = [
        ("503 quorum_not_met", 0, 99, true),
        ("no answer in time", 20, 25, true),
        ("409 already_exists", 0, 99, false),
        ("503 quorum_not_met", 21, 99, false),
        ("503 quorum_not_met", 0, 24, false),
    ];
    for (answer, from, until, is_breach) in rows {
        let mut script = Script::default();
        put(&mut script, "a", None);
        put_as(&mut script, "b", None, ClientOutcome::Fail);
        script.history.operations[1].answer = answer.to_owned();
        script.finals(&["a"]);
        script.history.all_up.push(AllUp { from, until });
        let found = check(&script.history).unwrap().violations;
        let found: Vec<Breach> = found.iter().map(|violation| violation.kind).collect();
        let expected = Vec::from_iter(is_breach.then_some(Breach::Unavailable));
        assert_eq!(found, expected, "{answer}, {from} to {until}");
    }
}
