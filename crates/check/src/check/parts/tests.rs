//! Histories of changes that pass, and one for each way to fail.

use super::super::check;
use super::super::model::Script;
use super::super::tests::{Write, get, put};
use super::super::violation::Breach;
use crate::history::{AllUp, ClientAction, ClientOutcome, Operation};

fn names(text: &str) -> Vec<String> {
    text.split_whitespace().map(str::to_owned).collect()
}

/// A change that adds parts and clears fields, and what its answer shows.
fn change<'a>(script: &'a mut Script, adds: &str, removes: &str, shown: &str) -> &'a mut Operation {
    script.op(ClientAction::Patch, |o| {
        (o.adds, o.removes, o.values) = (names(adds), names(removes), Some(names(shown)));
    });
    script.history.operations.last_mut().unwrap()
}

fn unanswered(operation: &mut Operation, result: ClientOutcome) {
    (operation.result, operation.values) = (result, None);
}

/// Makes it a write that a fallback has acknowledged.
fn hinted(operation: &mut Operation) {
    (operation.strict, operation.hinted) = (false, Some(1));
}

/// These nodes add to a counter after its end. Only the second addition finds the counter.
fn lose_late_additions(script: &mut Script, nodes: [usize; 2]) {
    change(script, "+1", "", "+1");
    change(script, "", "", "+1").ttl = Some(3);
    script.wait(5);
    for (node, added, shown) in [(nodes[0], "-3", "-3"), (nodes[1], "+9", "+1 -3 +9")] {
        let addition = change(script, added, "", shown);
        addition.deciders = Some(vec![node]);
        hinted(addition);
    }
    script.finals(&[]);
}

/// Makes it a delete in the default mode that was answered with 404.
fn not_found(operation: &mut Operation) {
    (operation.strict, operation.result) = (false, ClientOutcome::Fail);
    operation.answer = "404 not_found".to_owned();
}

fn calm(script: &mut Script) {
    let (from, until) = (0, u64::MAX);
    script.history.all_up.push(AllUp { from, until });
}

const ROWS: [(&str, Write, &[Breach]); 36] = [
    (
        "an unknown addition may count or not",
        |s| {
            change(s, "+1", "", "+1");
            unanswered(change(s, "-3", "", ""), ClientOutcome::Info);
            unanswered(change(s, "+9", "", ""), ClientOutcome::Info);
            s.finals(&["+1", "+9"]);
        },
        &[],
    ),
    (
        "an acknowledged addition is missing",
        |s| {
            hinted(change(s, "+1", "", "+1"));
            change(s, "-3", "", "-3");
            s.finals(&["-3"]);
        },
        &[Breach::Lost],
    ),
    (
        "an unknown addition that a strict read showed is missing",
        |s| {
            unanswered(change(s, "+1", "", ""), ClientOutcome::Info);
            get(s, &["+1"]);
            s.finals(&[]);
        },
        &[Breach::Lost],
    ),
    (
        "an addition counts twice",
        |s| {
            change(s, "+1", "", "+1");
            s.finals(&["+1", "+1"]);
        },
        &[Breach::Duplicate],
    ),
    (
        "a refused addition counts",
        |s| {
            unanswered(change(s, "+1", "", ""), ClientOutcome::Fail);
            s.finals(&["+1"]);
        },
        &[Breach::Dirty],
    ),
    (
        "a sum has more than was added",
        |s| {
            change(s, "+1", "", "+1");
            s.finals(&["+1", "+9"]);
        },
        &[Breach::Phantom],
    ),
    (
        "a strict change misses an earlier one",
        |s| {
            change(s, "a=x", "a", "a=x");
            change(s, "b=y", "b", "b=y");
            s.finals(&["a=x", "b=y"]);
        },
        &[Breach::Stale],
    ),
    (
        "a reset is undone",
        |s| {
            change(s, "+1", "", "+1");
            s.op(ClientAction::Delete, |_| {});
            hinted(change(s, "-3", "", "+1 -3"));
            s.finals(&["+1", "-3"]);
        },
        &[Breach::Resurrected],
    ),
    (
        "an addition during a reset stays alone",
        |s| {
            change(s, "+1", "", "+1");
            s.op(ClientAction::Delete, |_| {});
            hinted(change(s, "-3", "", "+1 -3"));
            s.finals(&["-3"]);
        },
        &[],
    ),
    (
        "a delete with a clock takes more than it saw",
        |s| {
            let seen = change(s, "+1", "", "+1").id;
            change(s, "-3", "", "+1 -3");
            s.op(ClientAction::Delete, |o| o.clock = Some(seen));
            s.finals(&[]);
        },
        &[Breach::Lost],
    ),
    (
        "a removed member is back",
        |s| {
            change(s, "k1", "", "k1");
            change(s, "", "k1", "");
            s.finals(&["k1"]);
        },
        &[Breach::Resurrected],
    ),
    (
        "an insertion that the removal may not have seen stays",
        |s| {
            change(s, "k1", "", "k1");
            hinted(change(s, "k1", "", "k1"));
            change(s, "", "k1", "");
            s.finals(&["k1"]);
        },
        &[],
    ),
    (
        "a member that was inserted again is missing",
        |s| {
            change(s, "k1", "", "k1");
            change(s, "", "k1", "");
            change(s, "k1", "", "k1");
            s.finals(&[]);
        },
        &[Breach::Lost],
    ),
    (
        "nodes differ about an unknown insertion",
        |s| {
            unanswered(change(s, "k1", "", ""), ClientOutcome::Info);
            s.finals(&[]);
            s.history.operations.last_mut().unwrap().values = Some(names("k1"));
        },
        &[Breach::Diverged, Breach::Flapping],
    ),
    (
        "a key expires",
        |s| {
            change(s, "a=x", "a", "a=x").ttl = Some(3);
            s.wait(5);
            s.finals(&[]);
        },
        &[],
    ),
    (
        "a key outlives its end",
        |s| {
            change(s, "a=x", "a", "a=x").ttl = Some(3);
            s.wait(5);
            s.finals(&["a=x"]);
        },
        &[Breach::Outlived],
    ),
    (
        "a late renewal brings a key back",
        |s| {
            change(s, "a=x", "a", "a=x").ttl = Some(3);
            s.wait(5);
            change(s, "", "", "a=x").ttl = Some(60);
        },
        &[Breach::Outlived],
    ),
    (
        "a key expires although it was renewed",
        |s| {
            change(s, "a=x", "a", "a=x").ttl = Some(3);
            change(s, "", "", "a=x").ttl = Some(60);
            s.wait(5);
            s.finals(&[]);
        },
        &[Breach::Lost],
    ),
    (
        "a write that has missed a renewal replaces the key after its old end",
        |s| {
            change(s, "a=x", "a", "a=x").ttl = Some(3);
            change(s, "", "", "a=x").ttl = Some(60);
            s.wait(5);
            hinted(change(s, "b=y", "b", "b=y"));
            s.finals(&["b=y"]);
        },
        &[],
    ),
    (
        "the removal of a member leaves a whole value of the same name",
        |s| {
            put(s, "a", None);
            change(s, "", "a", "a");
            s.finals(&["a"]);
        },
        &[],
    ),
    (
        "a renewal shortens a life",
        |s| {
            change(s, "a=x", "a", "a=x").ttl = Some(60);
            change(s, "", "", "a=x").ttl = Some(3);
            s.wait(5);
            s.finals(&[]);
        },
        &[],
    ),
    (
        "the earlier of two concurrent ends counts",
        |s| {
            change(s, "a=x", "a", "a=x").ttl = Some(60);
            let other = change(s, "b=y", "b", "b=y");
            other.ttl = Some(3);
            hinted(other);
            s.wait(5);
            s.finals(&[]);
        },
        &[Breach::Lost],
    ),
    (
        "a write without a lifetime brings an expired field back",
        |s| {
            change(s, "a=x", "a", "a=x").ttl = Some(3);
            s.wait(5);
            hinted(change(s, "b=y", "b", "b=y"));
            s.finals(&["a=x", "b=y"]);
        },
        &[Breach::Outlived],
    ),
    (
        "a life that has ended takes a later field",
        |s| {
            change(s, "a=x", "a", "a=x").ttl = Some(3);
            s.wait(5);
            hinted(change(s, "b=y", "b", "b=y"));
            s.finals(&[]);
        },
        &[Breach::Lost],
    ),
    (
        "a field outlives the lifetime that its writer has missed",
        |s| {
            change(s, "a=x", "a", "a=x").ttl = Some(3);
            hinted(change(s, "b=y", "b", "b=y"));
            s.wait(5);
            s.finals(&["b=y"]);
        },
        &[Breach::Outlived],
    ),
    (
        "a field outlives the lifetime that its writer knew and a delete took",
        |s| {
            change(s, "a=x", "a", "a=x").ttl = Some(3);
            s.op(ClientAction::Delete, |_| {});
            hinted(change(s, "b=y", "b", "a=x b=y"));
            s.wait(5);
            s.finals(&["b=y"]);
        },
        &[Breach::Outlived],
    ),
    (
        "a limiter never ends because one side has missed its lifetime",
        |s| {
            change(s, "+1", "", "+1");
            change(s, "", "", "+1").ttl = Some(3);
            s.wait(5);
            hinted(change(s, "-3", "", "+1 -3"));
            s.finals(&["-3"]);
        },
        &[Breach::Outlived],
    ),
    (
        "a late addition ends with an older counter that its node has learnt of",
        |s| lose_late_additions(s, [0, 0]),
        &[],
    ),
    (
        "a late addition ends with an older counter that only another node has learnt of",
        |s| lose_late_additions(s, [0, 1]),
        &[Breach::Lost],
    ),
    (
        "a delete that has reached no owner answers that the key is absent",
        |s| {
            let (from, until) = (0, 2_000_000);
            s.history.all_up.push(AllUp { from, until });
            change(s, "a=x", "a", "a=x");
            s.wait(3);
            s.op(ClientAction::Delete, not_found);
            s.finals(&["a=x"]);
        },
        &[Breach::Resurrected],
    ),
    (
        "a delete that has missed a renewal removes what seems expired",
        |s| {
            change(s, "a=x", "a", "a=x").ttl = Some(3);
            change(s, "", "", "a=x").ttl = Some(60);
            s.wait(5);
            s.op(ClientAction::Delete, not_found);
            s.finals(&[]);
        },
        &[],
    ),
    (
        "a Redis read shows less than an earlier one without faults",
        |s| {
            calm(s);
            change(s, "+1", "", "+1").completed += 100;
            for shown in ["+1", ""] {
                s.op(ClientAction::Get, |o| {
                    (o.redis, o.strict, o.values) = (true, false, Some(names(shown)));
                });
            }
        },
        &[Breach::NonMonotonic],
    ),
    (
        "two additions have the same result without faults",
        |s| {
            calm(s);
            change(s, "+1", "", "+1 -3").completed += 10;
            change(s, "-3", "", "+1 -3");
        },
        &[Breach::Unordered],
    ),
    (
        "two additions miss each other without faults",
        |s| {
            calm(s);
            change(s, "+1", "", "+1").completed += 10;
            change(s, "-3", "", "-3");
        },
        &[Breach::Unordered],
    ),
    (
        "a later change does not ask for the value",
        |s| {
            calm(s);
            change(s, "+1", "", "+1");
            change(s, "-3", "", "").values = None;
        },
        &[],
    ),
    (
        "a change misses an earlier one that did not ask for the value",
        |s| {
            calm(s);
            change(s, "+1", "", "").values = None;
            change(s, "-3", "", "-3").strict = false;
        },
        &[Breach::Unordered],
    ),
];

#[test]
fn each_fault_of_a_change_is_found_under_its_own_name_and_nothing_else_is() {
    for (what, write, expected) in ROWS {
        let mut script = Script::default();
        write(&mut script);
        let violations = check(&script.history).unwrap().violations;
        let found: Vec<Breach> = violations.iter().map(|it| it.kind).collect();
        assert_eq!(found, expected, "{what}: {violations:#?}");
    }
}
