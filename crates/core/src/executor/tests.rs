//! Commands on both sides of a cut, and beside what REST writes. `tests/programs` compares their answers
//! with those of Redis.

use std::slice::from_ref;

use super::composite::removal;
use super::*;
use crate::dynamo::command::{
    ExpiryCondition, HeldValue, LuaCall, RegisterChange, Returned, ScoreChange, ScriptLimit,
};
use crate::dynamo::fixture::sibling;
use crate::dynamo::node_id::Incarnation;
use crate::dynamo::record::{RankSpan, SlotEdit, sync};

/// Runs commands at a moment, as a writer of its own, under a rule of at most 1000 ms.
fn run(state: &State, now: u64, commands: &[KeyCommand]) -> (State, Vec<Returned>) {
    let mut executor = CommandExecutor {
        state: state.clone(),
        own_writer: None,
        new_writer: &mut || WriterId {
            incarnation: Incarnation(now),
            ordinal: 9,
        },
        bounds: TimeAndLimits {
            now,
            written: now,
            ..TimeAndLimits::NONE
        },
        rule: &|wanted| wanted.map(|expiry| expiry.min(now + 1000)),
        request: RequestId {
            id: now.into(),
            fingerprint: 9,
        },
    };
    let returned = executor.run(commands);
    (executor.state, returned)
}

fn set(value: &'static str, expiry: NewExpiry) -> KeyCommand {
    KeyCommand::Set {
        value: value.into(),
        exists: None,
        expiry,
    }
}

fn shown(state: &State) -> Option<Bytes> {
    string(content(state).as_ref()).unwrap()
}

#[test]
fn additions_on_both_sides_of_a_cut_add_up_and_of_two_strings_the_later_is_shown() {
    let (base, _) = run(&State::default(), 1, &[set("100", NewExpiry::Default)]);
    let [a, b] = [2, 3].map(|now| run(&base, now, &[KeyCommand::Add(None, 1)]).0);
    assert_eq!(shown(&sync(&a, &b)).unwrap(), "102");
    let [a, b] = [(5, "later"), (4, "earlier")]
        .map(|(now, text)| run(&base, now, &[set(text, NewExpiry::Default)]).0);
    let both = sync(&a, &b);
    assert_eq!(
        (shown(&both).unwrap(), both.values().len()),
        ("later".into(), 2)
    );
    let (after, _) = run(&both, 6, &[KeyCommand::Splice(None, "!".into())]);
    assert_eq!(
        (shown(&after).unwrap(), after.values().len()),
        ("later!".into(), 1)
    );
}

#[test]
fn hyperloglogs_of_both_sides_are_one_value_with_the_longest_lifetime() {
    let side = |now, element: &[u8], millis| {
        let add = KeyCommand::Raise(RegisterChange {
            ranks: vec![HyperLogLog::register_of(element)],
            merges_dense: None,
        });
        run(
            &State::default(),
            now,
            &[
                add,
                KeyCommand::ExpireIn(millis, ExpiryCondition::default()),
            ],
        )
        .0
    };
    let count = |state: &State, now| {
        let content = content(&state.at(now));
        (
            HyperLogLog::of(content.as_ref())
                .unwrap()
                .map(|it| it.count()),
            content.and_then(|it| it.expires),
        )
    };
    let both = sync(&side(1, b"a", 900), &side(2, b"b", 100));
    assert_eq!(
        [count(&both, 3), count(&both, 500)],
        [(Some(2), Some(901)), (Some(1), Some(901))]
    );
    let (after, _) = run(
        &both,
        3,
        &[KeyCommand::Raise(RegisterUnion::default().into())],
    );
    assert_eq!(
        (count(&after, 500), after.values().len()),
        ((Some(2), Some(901)), 1)
    );
}

#[test]
fn commands_of_one_list_see_each_other_and_a_refused_one_stops_none() {
    let add = KeyCommand::Add(None, 5);
    let commands = [
        add.clone(),
        KeyCommand::Delete,
        add.clone(),
        set("x", NewExpiry::Default),
        add.clone(),
        set("1", NewExpiry::Default),
        add,
    ];
    let (state, returned) = run(&State::default(), 1, &commands);
    let mut expected = [5, 1, 5, 1, 0, 1, 6].map(Returned::Number);
    expected[4] = Returned::Refused(CommandError::NoNumber);
    assert_eq!(
        (returned, shown(&state)),
        (expected.into(), Some("6".into()))
    );
}

#[test]
fn a_number_that_rest_has_written_in_quotes_counts_on() {
    let siblings = vec![sibling(7, Body::Value("\"41\"".into()))];
    let mut state = State {
        siblings,
        ..State::default()
    };
    state.context.add(state.siblings[0].dot);
    let (state, returned) = run(&state, 1, &[KeyCommand::Add(None, 1)]);
    assert_eq!(
        (returned, state.values().len()),
        (vec![Returned::Number(42)], 1)
    );
    assert_eq!(shown(&state).unwrap(), "42");
}

#[test]
fn ends_follow_the_rule_and_a_key_starts_afresh_after_its_end() {
    let (state, _) = run(
        &State::default(),
        1,
        &[set("5", NewExpiry::At(9000)), KeyCommand::Add(None, 1)],
    );
    assert_eq!(state.expiries(), [Some(1001)]);
    let (state, _) = run(
        &state,
        2,
        &[KeyCommand::Expire(None, ExpiryCondition::default())],
    );
    assert_eq!(state.expiries(), [Some(1002)]);
    let (state, returned) = run(&state, 1002, &[KeyCommand::Add(None, 1)]);
    assert_eq!(
        (returned, state.expiries()),
        (vec![Returned::Number(1)], vec![Some(2002)])
    );
}

#[test]
fn results_are_bounded() {
    let long = KeyCommand::Splice(Some(VALUE_BYTES - 1), b"\xff"[..].into());
    let (state, _) = run(&State::default(), 1, &[long]);
    let (_, returned) = run(&state, 2, &vec![KeyCommand::Read; 20]);
    assert_eq!(
        returned.last(),
        Some(&Returned::Refused(CommandError::TooMuchReturned))
    );
    let (_, returned) = run(&state, 2, &[KeyCommand::Splice(None, "x".into())]);
    assert_eq!(returned, [Returned::Refused(CommandError::TooLarge)]);
}

#[test]
fn a_permanent_value_that_is_appended_to_or_restored_gets_only_the_maximum_of_a_rule() {
    let (permanent, _) = run(&State::default(), 1, &[set("a", NewExpiry::Default)]);
    let restore = KeyCommand::Restore(content(&permanent).unwrap());
    for command in [KeyCommand::Splice(None, "b".into()), restore] {
        assert_eq!(run(&permanent, 2, &[command]).0.expiries(), [Some(1002)]);
    }
}

#[test]
fn all_commands_of_a_commit_count_lifetimes_from_its_time() {
    let expire = KeyCommand::ExpireIn(300, ExpiryCondition::default());
    let commands = [
        set("0", NewExpiry::In(200)),
        KeyCommand::Add(None, 1),
        KeyCommand::Read,
    ];
    let (state, returned) = run(&State::default(), 5000, &commands);
    let Returned::Content(Some(read)) = &returned[2] else {
        panic!("{returned:?}");
    };
    assert_eq!((read.read_at, read.expires), (Some(5000), Some(5200)));
    assert_eq!(run(&state, 5100, &[expire]).0.expiries(), [Some(5400)]);
}

#[test]
fn the_latest_value_decides_also_once_it_has_expired_and_was_removed() {
    let field = |name: &'static str| {
        let steps = vec![(name.into(), SlotEdit::Put("1".into()))];
        KeyCommand::Edit(Edit::of(ValueType::Map, steps).unwrap())
    };
    let expire = KeyCommand::Expire(Some(10), ExpiryCondition::default());
    let old = [
        set("7", NewExpiry::Default),
        set("x", NewExpiry::Default),
        field("old"),
    ];
    let new = [
        vec![set("8", NewExpiry::At(10))],
        vec![set("y", NewExpiry::At(10))],
        vec![set("expired already", NewExpiry::At(1))],
        vec![field("new"), expire],
    ];
    for (older, later) in old.iter().flat_map(|a| new.iter().map(move |b| (a, b))) {
        let (old, _) = run(&State::default(), 1, from_ref(older));
        let (new, _) = run(&State::default(), 2, later);
        let removal = new.removal_of_expired(20, 20).unwrap();
        let writer = new.context.vector()[0].0;
        let at = TimeAndLimits {
            now: 20,
            ..TimeAndLimits::NONE
        };
        let removed = decide(&new, Some(writer), &removal, at, || writer).unwrap();
        for both in [sync(&old, &new), sync(&old, &removed.state)] {
            assert_eq!(content(&both.at(20)), None, "{older:?} {later:?}");
            assert_eq!(
                both.at(20).live().len(),
                old.live().len(),
                "HTTP clients see it"
            );
            for write in [KeyCommand::Add(None, 1), field("old")] {
                let (after, returned) = run(&both, 21, &[write]);
                assert_eq!(
                    (returned, after.at(21).values().len()),
                    (vec![Returned::Number(1)], 1)
                );
            }
            let (after, returned) = run(&both, 21, &[KeyCommand::Delete]);
            assert_eq!(
                (returned, after.is_live()),
                (vec![Returned::Number(0)], false)
            );
        }
    }
}

#[test]
fn a_counter_stays_shown_when_the_shorter_window_of_the_other_side_expires() {
    let window = |now, millis| {
        let commands = [set("0", NewExpiry::In(millis)), KeyCommand::Add(None, 1)];
        run(&State::default(), now, &commands).0
    };
    let (after, returned) = run(
        &sync(&window(1, 300), &window(2, 3)),
        9,
        &[KeyCommand::Add(None, 1)],
    );
    assert_eq!(
        (returned, after.expiries()),
        (vec![Returned::Number(3)], vec![Some(301)])
    );
}

/// Each pair of commands runs on the two sides of a cut, before or after the key's expiry at 10. The
/// second side has the key, or has only fallbacks.
#[test]
fn p16_no_race_of_two_commands_brings_an_expired_key_back_or_makes_it_permanent() {
    let field = |name: &'static str, step| {
        KeyCommand::Edit(Edit::of(ValueType::Map, vec![(name.into(), step)]).unwrap())
    };
    let put = |name| field(name, SlotEdit::Put("1".into()));
    let expire = |millis| KeyCommand::ExpireIn(millis, ExpiryCondition::default());
    let hash = [
        put("user"),
        put("seen"),
        KeyCommand::Add(Some("n".into()), 1),
        field("x", SlotEdit::Remove),
    ];
    let counter = [100, 1].map(|amount| KeyCommand::Add(None, amount));
    let base = [set("100", NewExpiry::Default), KeyCommand::Add(None, 1)];
    let has_first = |state: &State| match content(&state.at(16)).map(|it| it.value) {
        Some(HeldValue::Map(fields)) => fields.iter().any(|(name, _)| name == "user"),
        Some(HeldValue::Plain(number, _)) => number.len() == 3,
        Some(_) | None => false,
    };
    for commands in [&hash[..], &counter, &base] {
        let (start, _) = run(&State::default(), 1, &[commands[0].clone(), expire(9)]);
        let others = [expire(2), expire(30), KeyCommand::Delete];
        let moves = commands[1..]
            .iter()
            .chain(&others)
            .flat_map(|it| [(it, 4), (it, 14)]);
        let pairs = moves
            .clone()
            .flat_map(|a| moves.clone().map(move |b| (a, b)));
        for (((a, at), (b, then)), has_key) in pairs.flat_map(|it| [(it, true), (it, false)]) {
            let second = if has_key { &start } else { &State::default() };
            let sides = [(&start, a, at), (second, b, then + 1)];
            let [one, other] = sides.map(|(state, it, now)| run(state, now, from_ref(it)).0);
            let both = sync(&one, &other);
            let what = format!("{a:?} at {at}, {b:?} at {then}, {has_key}: {both:?}");
            let renews = |(state, it, now): &(&State, _, _)| {
                state.is_live() && *it == &others[1] && *now < 10
            };
            assert!(!has_first(&both) || sides.iter().any(renews), "{what}");
            let is_blind_beside_delete = !has_key && *a == KeyCommand::Delete;
            let may_last = at.max(then) > 10 || is_blind_beside_delete;
            assert!(content(&both.at(2000)).is_none() || may_last, "{what}");
        }
    }
}

fn scoring(name: &'static str, number: f64, adds: bool) -> KeyCommand {
    KeyCommand::Score(ScoreChange {
        members: vec![(name.into(), Score::new(number).unwrap())],
        adds,
        ..ScoreChange::default()
    })
}

/// Both sides of a cut begin with the score 10. The second one writes later.
#[test]
fn p1_each_pair_of_concurrent_changes_of_a_score_merges_in_both_orders() {
    let (start, _) = run(&State::default(), 1, &[scoring("a", 10.0, false)]);
    let remove = KeyCommand::Edit(removal(ValueType::SortedSet, ["a".into()].into_iter()));
    let (add, set, infinite) = (
        |n| scoring("a", n, true),
        |n| scoring("a", n, false),
        f64::INFINITY,
    );
    let rows = [
        (add(1.5), add(2.0), Some(13.5)),
        (set(1.0), set(2.0), Some(2.0)),
        (add(1.0), set(2.0), Some(3.0)),
        (add(1.0), remove.clone(), Some(1.0)),
        (set(1.0), remove.clone(), Some(1.0)),
        (add(1.0), KeyCommand::Delete, Some(1.0)),
        (
            KeyCommand::RemoveSpan(RankSpan::Ranks(0, -1)),
            add(2.0),
            Some(2.0),
        ),
        (remove.clone(), remove, None),
        (add(infinite), add(-infinite), Some(-infinite)),
        (
            add(1.0),
            KeyCommand::ExpireIn(5, ExpiryCondition::default()),
            None,
        ),
    ];
    for (first, second, expected) in rows {
        let (a, b) = (
            run(&start, 2, std::slice::from_ref(&first)).0,
            run(&start, 3, std::slice::from_ref(&second)).0,
        );
        assert_eq!(sync(&a, &b), sync(&b, &a));
        let shown = sync(&a, &b)
            .at(20)
            .entries
            .scores()
            .next()
            .map(|(_, score)| score.get());
        assert_eq!(shown, expected, "{first:?}, {second:?}");
    }
}

#[test]
fn p1_increments_on_both_sides_of_a_cut_count_after_large_ones_have_cancelled_each_other() {
    let add = |amount| scoring("a", amount, true);
    let (start, _) = run(&State::default(), 1, &[scoring("a", 1e17, false)]);
    let (start, _) = run(&start, 9, &[add(-1e17)]);
    let [a, b] = [(2, 1024.0), (3, 2048.0)].map(|(now, n)| run(&start, now, &[add(n), add(1.0)]).0);
    let both = sync(&a, &b);
    assert_eq!(
        Some(both.entries.scores().next().unwrap().1),
        Score::new(3074.0)
    );
}

#[test]
fn p14_a_condition_or_a_script_that_declines_undoes_the_whole_write() {
    let (start, results) = run(
        &State::default(),
        1,
        &[KeyCommand::Add(None, 1), KeyCommand::Version],
    );
    let Returned::Number(version) = results[1] else {
        panic!("{results:?}")
    };
    let conditional = [KeyCommand::IfVersion(version), KeyCommand::Add(None, 1)];
    let (changed, results) = run(&start, 2, &conditional);
    assert_eq!(results[1], Returned::Number(2));
    let refused = |why| vec![Returned::Refused(why); 2];
    assert_eq!(
        run(&changed, 3, &conditional),
        (changed.clone(), refused(CommandError::Changed))
    );
    let executor = KeyCommand::Lua(Box::new(LuaCall {
        source: Bytes::new(),
        keys: Vec::new(),
        args: Vec::new(),
        may_read: true,
        may_write: true,
        is_read_only: false,
        is_resp3: false,
        seed: None,
    }));
    let too_long = refused(CommandError::ScriptLimit(ScriptLimit::Time));
    assert_eq!(
        run(&changed, 3, &[KeyCommand::Add(None, 1), executor]),
        (changed, too_long)
    );
}
