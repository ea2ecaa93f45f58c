//! Lifetimes on replicas that miss each other's writes (P16): case by case, and in random histories.

use std::collections::BTreeMap;

use super::changes::{add, at, change, edit_of, expiring, merged, set, shown, until};
use super::*;
use crate::dynamo::fixture::Dice;
use crate::dynamo::fixture::seeds;
use crate::dynamo::record::{MAX_OFFSETS, SlotEdit, ValueChange, ValueType};
use crate::dynamo::update::{RefusalKind, WriteRefusal};
use crate::wire::state::{decode_state, encode_state};

const NOTHING: [&str; 0] = [];

fn renew(expiry: u64) -> ValueChange {
    until(expiry, ValueChange::default())
}

/// A session from 1 until `expiry`.
fn session(expiry: u64) -> Node {
    let mut owner = node(1);
    owner.change(1, until(expiry, set("user", "1"))).unwrap();
    owner
}

/// A fallback that has made one change.
fn fallback(now: u64, change: ValueChange) -> Node {
    let mut fallback = node(9);
    fallback.change(now, change).unwrap();
    fallback
}

fn expiry_times(a: &Node, b: &Node, now: u64) -> Vec<Option<u64>> {
    sync(&a.state, &b.state).at(now).expiries()
}

impl Node {
    fn clean_up(&mut self, now: u64) {
        let removal = self.state.removal_of_expired(now, now.into()).unwrap();
        self.write_beside(&removal, at(now)).unwrap();
    }

    fn delete_at(&mut self, now: u64) -> Result<Decided, WriteRefusal> {
        self.write_beside(&delete("all", &self.state.context.clone().into()), at(now))
    }
}

#[test]
fn a_write_that_has_missed_an_expiry_brings_nothing_back() {
    let mut counter = node(1);
    counter.change(1, until(10, add(100))).unwrap();
    for (mut owner, change, expected) in [
        (session(10), set("seen", "1"), r#"{"seen":1}"#),
        (session(10), until(99, set("seen", "1")), r#"{"seen":1}"#),
        (counter, add(1), "1"),
    ] {
        let late = fallback(10, change);
        assert_eq!(merged(&owner, &late, 11), [expected]);
        assert_eq!(
            merged(&owner, &late, 0),
            [expected],
            "if the time is unknown"
        );
        owner.clean_up(20);
        assert_eq!(merged(&owner, &late, 21), [expected]);
    }
}

#[test]
fn a_write_that_has_missed_a_lifetime_ends_with_it_however_late_it_arrives() {
    let (mut owner, early) = (session(10), fallback(5, set("seen", "1")));
    assert_eq!(merged(&owner, &early, 9), [r#"{"seen":1,"user":1}"#]);
    assert_eq!(expiry_times(&owner, &early, 9), [Some(10)]);
    owner.clean_up(20);
    assert_eq!(merged(&owner, &early, 20), NOTHING);
    owner.change(30, set("new", "1")).unwrap();
    assert_eq!(merged(&owner, &early, 30), [r#"{"new":1}"#]);
    owner.delete_at(40).unwrap();
    assert_eq!(merged(&owner, &early, 40), NOTHING);
}

#[test]
fn a_change_keeps_the_end_that_it_knew_when_a_delete_takes_the_lifetime() {
    let mut owner = session(10);
    let mut other = owner.copy(2);
    other.change(5, set("seen", "1")).unwrap();
    owner.delete_at(6).unwrap();
    assert_eq!(merged(&owner, &other, 9), [r#"{"seen":1}"#]);
    assert_eq!(expiry_times(&owner, &other, 9), [Some(10)]);
}

#[test]
fn a_change_does_not_undo_a_shorter_lifetime_and_never_outlasts_the_one_that_it_knew() {
    let mut owner = session(100);
    let mut other = owner.copy(2);
    owner.change(4, renew(10)).unwrap();
    other.change(5, set("seen", "1")).unwrap();
    assert_eq!(expiry_times(&owner, &other, 9), [Some(10)]);
    other.change(20, set("seen", "2")).unwrap();
    assert_eq!(merged(&owner, &other, 20), [r#"{"seen":2}"#]);
    assert_eq!(expiry_times(&owner, &other, 20), [Some(100)]);
}

#[test]
fn the_default_of_a_rule_does_not_prolong_a_lifetime_that_its_writer_has_missed() {
    let expires = Some(1000);
    let with_default = ValueChange {
        expires,
        ..set("seen", "1")
    };
    let alone = fallback(5, with_default);
    assert_eq!(alone.state.expiries(), [expires]);
    assert_eq!(expiry_times(&session(10), &alone, 9), [Some(10)]);
    assert_eq!(merged(&session(10), &alone, 10), NOTHING);
}

#[test]
fn renewals_in_time_hold_when_they_arrive_together_after_the_old_end() {
    let mut other = fallback(3, until(50, set("theme", "1")));
    other.change(20, renew(100)).unwrap();
    assert_eq!(merged(&session(4), &other, 21), [r#"{"theme":1,"user":1}"#]);
}

#[test]
fn a_counter_ends_whole_with_the_additions_of_a_side_that_has_missed_its_lifetime() {
    let mut owner = node(1);
    owner.change(1, add(1)).unwrap();
    let mut other = owner.copy(2);
    owner.change(2, renew(10)).unwrap();
    other.change(20, add(1)).unwrap();
    assert_eq!(merged(&owner, &other, 20), NOTHING);
    owner.change(15, add(7)).unwrap();
    assert_eq!(merged(&owner, &other, 20), ["7"]);
}

#[test]
fn the_expiry_of_a_base_ends_the_additions_that_have_missed_it() {
    let (mut owner, early) = (node(1), fallback(5, add(1)));
    owner.write_beside(&expiring("100", 10), at(1)).unwrap();
    assert_eq!(merged(&owner, &early, 9), ["101"]);
    assert_eq!(merged(&owner, &early, 10), NOTHING);
    assert_eq!(merged(&owner, &fallback(10, add(1)), 10), ["1"]);
    owner.clean_up(20);
    assert!(owner.state.has_only_expired());
    assert_eq!(merged(&owner, &early, 20), NOTHING);
}

#[test]
fn an_integer_in_conflict_with_a_map_expires_alone() {
    let mut owner = fallback(1, set("user", "1"));
    owner.write_beside(&expiring("5", 10), at(2)).unwrap();
    owner.clean_up(20);
    assert_eq!(shown(&owner.state, 20), [r#"{"user":1}"#]);
}

#[test]
fn a_write_whose_expiry_has_passed_leaves_a_valid_record_without_a_value() {
    let mut owner = node(1);
    owner.write_beside(&expiring("5", 10), at(20)).unwrap();
    owner.change(21, until(10, add(1))).unwrap();
    assert_eq!(shown(&owner.state, 21), NOTHING);
    assert_eq!(
        decode_state(&encode_state(&owner.state)).unwrap(),
        owner.state
    );
}

#[test]
fn a_permanent_base_counts_on_after_a_concurrent_life_has_ended() {
    let mut owner = node(1);
    owner
        .write_beside(&put("100", &Clock::default()), at(1))
        .unwrap();
    owner.receive(&fallback(5, until(10, add(1))));
    owner.change(20, add(2)).unwrap();
    assert_eq!(shown(&owner.state, 20), ["102"]);
}

#[test]
fn a_field_that_a_change_sets_outlives_the_counter_that_it_adds_to() {
    let count = |amount| ("n", SlotEdit::Add(amount));
    let mut owner = node(1);
    owner
        .change(1, edit_of(ValueType::Map, &[count(1)]))
        .unwrap();
    let mut other = owner.copy(2);
    owner.change(2, renew(10)).unwrap();
    let both = [count(1), ("x", SlotEdit::Put("1".into()))];
    other.change(20, edit_of(ValueType::Map, &both)).unwrap();
    owner.receive(&other);
    owner.clean_up(30);
    assert_eq!(shown(&owner.state, 30), [r#"{"x":1}"#]);
}

#[test]
fn p12_an_item_of_a_writer_without_the_time_ends_only_by_a_lifetime_that_saw_it() {
    for wrong in [1, 1 << 50] {
        let (mut owner, mut other) = (session(10), node(2));
        let unknown = TimeAndLimits {
            written: wrong,
            ..at(0)
        };
        other
            .write_beside(&change(0, set("seen", "1")), unknown)
            .unwrap();
        assert_eq!(merged(&owner, &other, 20), [r#"{"seen":1}"#]);
        owner.receive(&other);
        owner.change(20, renew(30)).unwrap();
        assert_eq!([29, 30].map(|now| shown(&owner.state, now).len()), [1, 0]);
        let stored = decode_state(&encode_state(&owner.state)).unwrap();
        assert_eq!(stored, owner.state);
    }
}

#[test]
fn p12_a_slow_clock_ends_nothing_with_a_life_that_is_over_and_a_wrong_one_moves_no_time() {
    let mut owner = session(10);
    owner.change(12, set("a", "1")).unwrap();
    owner.change(8, set("b", "1")).unwrap();
    assert_eq!(shown(&owner.state, 20), [r#"{"a":1,"b":1}"#]);
    // The whole cluster's clock was a day ahead, and is corrected.
    let mut owner = fallback(86_400_000, set("a", "1"));
    owner.change(5, renew(10)).unwrap();
    assert_eq!([9, 10].map(|now| shown(&owner.state, now).len()), [1, 0]);
}

#[test]
fn a_relative_lifetime_counts_from_the_decision_unless_that_may_follow_the_answer() {
    let limited = |deadline, replaces_until| WriteConditions {
        deadline,
        replaces_until,
        counted_from: Some(100),
        ..WriteConditions::default()
    };
    let mut counting = change(0, until(300, add(1)));
    counting.terms = limited(Some(900), None);
    let setting = |until| DecideRequest {
        terms: limited(None, Some(until)),
        ..expiring("1", 300)
    };
    for (write, expiry) in [(counting, 700), (setting(900), 700), (setting(400), 300)] {
        let decided = node(1).write_beside(&write, at(500)).unwrap();
        assert_eq!(decided.state.expiries(), [Some(expiry)]);
    }
}

#[test]
fn a_renewal_that_a_delete_has_missed_does_not_undo_it() {
    let mut plain = node(1);
    plain.write_beside(&expiring("\"s\"", 10), at(1)).unwrap();
    for mut owner in [session(10), plain] {
        let mut other = owner.copy(2);
        other.change(5, renew(100)).unwrap();
        assert!(owner.delete_at(20).unwrap().found_nothing);
        assert_eq!(merged(&owner, &other, 20), NOTHING);
        assert!(matches!(
            owner.delete_at(21),
            Err(WriteRefusal {
                kind: RefusalKind::NotFound(_),
                ..
            })
        ));
    }
}

#[test]
fn a_reset_holds_however_many_other_counters_are_removed() {
    let field = |name: &str, step| edit_of(ValueType::Map, &[(name, step)]);
    let mut owner = node(1);
    owner.change(1, field("n", SlotEdit::Add(1000))).unwrap();
    let mut other = owner.copy(2);
    owner.change(2, field("n", SlotEdit::Add(1))).unwrap();
    other.change(2, set("n", "0")).unwrap();
    owner.receive(&other);
    for name in (0..3 * MAX_OFFSETS).map(|number| format!("f{number}")) {
        owner.change(3, field(&name, SlotEdit::Add(1))).unwrap();
        owner.change(3, field(&name, SlotEdit::Remove)).unwrap();
    }
    let stored = decode_state(&encode_state(&owner.state)).unwrap();
    assert_eq!(stored, owner.state);
    assert_eq!(merged(&owner, &other, 3), [r#"{"n":1}"#]);
    assert_eq!(stored.entries.offsets.len(), MAX_OFFSETS + 1);
}

#[test]
fn a_record_from_before_intervals_ends_as_it_did_and_then_follows_the_new_rules() {
    let mut owner = node(1);
    // Such an item ends with its lifetime even if a wrong clock has stamped it later.
    let before = TimeAndLimits {
        written: 500,
        ..at(1)
    };
    owner
        .write_beside(&change(0, until(10, set("user", "1"))), before)
        .unwrap();
    owner.forget_intervals(Some(10));
    assert_eq!([9, 10].map(|now| shown(&owner.state, now).len()), [1, 0]);
    assert_eq!(
        expiry_times(&owner, &fallback(5, set("seen", "1")), 5),
        [Some(10)]
    );
    assert_eq!(
        merged(&owner, &fallback(10, set("seen", "1")), 10),
        [r#"{"seen":1}"#]
    );
}

/// A map on one server.
#[derive(Default)]
struct Server {
    fields: BTreeMap<String, i64>,
    expiry: Option<u64>,
}

/// Takes one random step at a replica, and the same one at a single server.
fn step(dice: &mut Dice, now: u64, replica: &mut Node, server: &mut Server) {
    if server.expiry.is_some_and(|expiry| expiry <= now) {
        *server = Server::default();
    }
    let (name, expiry) = (
        format!("f{}", dice.below(3)),
        now + [2, 5, 12][dice.below(3)],
    );
    let field = |step| edit_of(ValueType::Map, &[(&name, step)]);
    let asked = match dice.below(10) {
        0..3 => {
            server.fields.insert(name.clone(), 0);
            change(0, field(SlotEdit::Put("0".into())))
        }
        3..5 => {
            *server.fields.entry(name.clone()).or_default() += 1;
            change(0, field(SlotEdit::Add(1)))
        }
        5 => {
            server.fields.remove(&name);
            change(0, field(SlotEdit::Remove))
        }
        roll @ 6..9 => {
            server.expiry = (roll < 8).then_some(expiry);
            change(
                0,
                ValueChange {
                    expires: server.expiry,
                    ..renew(0)
                },
            )
        }
        _ => {
            server.fields.clear();
            delete(&now.to_string(), &replica.state.context.clone().into())
        }
    };
    server.expiry = server.expiry.filter(|_| !server.fields.is_empty());
    let bounds = TimeAndLimits {
        now,
        written: now,
        ..TimeAndLimits::NONE
    };
    let outcome = replica.write_beside(&asked, bounds);
    assert!(matches!(
        outcome,
        Ok(_)
            | Err(WriteRefusal {
                kind: RefusalKind::NotFound(_),
                ..
            })
    ));
}

#[test]
fn replicas_that_miss_nothing_behave_as_one_server() {
    for seed in seeds(1000) {
        let (mut dice, mut server, mut now) = (Dice(seed), Server::default(), 1);
        let (mut replicas, mut latest) = ([1, 2, 3].map(node), State::default());
        for _ in 0..30 {
            now += [1, 1, 1, 2, 6][dice.below(5)];
            let replica = &mut replicas[dice.below(3)];
            replica.state = sync(&replica.state, &latest);
            if dice.below(3) == 0 && replica.state.expiry_times().any(|expiry| expiry <= now) {
                replica.clean_up(now);
            }
            step(&mut dice, now, replica, &mut server);
            latest = replica.state.clone();
            let json = serde_json::to_string(&server.fields).unwrap();
            let expected = Vec::from_iter((!server.fields.is_empty()).then_some(json));
            assert_eq!(shown(&latest, now), expected, "seed {seed}");
            assert_eq!(
                latest.at(now).expiries().pop().flatten(),
                server.expiry,
                "seed {seed}"
            );
            assert!(
                latest.entries.lifetimes.len() <= 4,
                "seed {seed}: {latest:?}"
            );
        }
    }
}

#[test]
fn states_with_lifetimes_obey_the_laws_of_a_merge_and_are_stored_as_they_are() {
    for seed in seeds(300) {
        let (mut dice, mut replicas, mut states) = (Dice(seed), [1, 2, 3].map(node), Vec::new());
        for now in (1..60).step_by(2) {
            let replica = &mut replicas[dice.below(3)];
            if dice.below(3) == 0 && !states.is_empty() {
                replica.state = sync(&replica.state, &states[dice.below(states.len())]);
            }
            step(&mut dice, now, replica, &mut Server::default());
            states.push(replica.state.clone());
            let [a, b, c] = [(); 3].map(|()| &states[dice.below(states.len())]);
            let both = sync(a, b);
            assert_eq!(
                (&both, &both),
                (&sync(b, a), &sync(&both, a)),
                "seed {seed}"
            );
            assert_eq!(sync(&both, c), sync(a, &sync(b, c)), "seed {seed}");
            assert_eq!(
                decode_state(&encode_state(&both)).unwrap(),
                both,
                "seed {seed}"
            );
        }
    }
}
