//! Changes, case by case: beside plain values, with clocks, and as time passes.

use super::*;
use crate::dynamo::fixture::seeds;
use crate::dynamo::record::{Condition, Edit, Score, SlotEdit, Unfit, ValueChange, ValueType};
use crate::dynamo::update::{RefusalKind, WriteRefusal};
use crate::wire::value::{conflicts, json};

pub(super) fn change(number: usize, change: ValueChange) -> DecideRequest {
    let mut write = delete(&format!("change {number}"), &Clock::default());
    write.op = WriteOp::Change(Box::new(change));
    write
}

pub(super) fn edit_of(of: ValueType, steps: &[(&str, SlotEdit)]) -> ValueChange {
    let steps = (steps.iter()).map(|(name, step)| ((*name).to_owned().into(), step.clone()));
    let edit = Some(Edit::of(of, steps.collect()).unwrap());
    ValueChange {
        edit,
        ..ValueChange::default()
    }
}

pub(super) fn add(amount: i64) -> ValueChange {
    edit_of(ValueType::Counter, &[("", SlotEdit::Add(amount))])
}

fn insert(member: &str) -> ValueChange {
    edit_of(ValueType::Set, &[(member, SlotEdit::Put(Bytes::new()))])
}

fn remove(member: &str) -> ValueChange {
    edit_of(ValueType::Set, &[(member, SlotEdit::Remove)])
}

pub(super) fn set(name: &str, json: &'static str) -> ValueChange {
    edit_of(ValueType::Map, &[(name, SlotEdit::Put(json.into()))])
}

pub(super) fn until(expiry: u64, change: ValueChange) -> ValueChange {
    ValueChange {
        expires: Some(expiry),
        renews: true,
        ..change
    }
}

pub(super) fn at(now: u64) -> TimeAndLimits {
    TimeAndLimits {
        now,
        written: now,
        entries: 2,
        entry_bytes: 60,
        ..BOUNDS
    }
}

pub(super) fn expiring(value: &str, expiry: u64) -> DecideRequest {
    let mut write = put(value, &Clock::default());
    write.op = WriteOp::Put(write.op.body().until(Some(expiry)));
    write
}

impl Node {
    pub(super) fn change(&mut self, now: u64, asked: ValueChange) -> Result<(), Unfit> {
        match self.write_beside(&change(0, asked), at(now)) {
            Ok(_) => Ok(()),
            Err(WriteRefusal {
                kind: RefusalKind::Unfit(why),
                ..
            }) => Err(why),
            Err(other) => panic!("{other:?}"),
        }
    }

    fn delete_all(&mut self) {
        self.write_beside(&delete("all", &Clock::of(&self.state)), at(0))
            .unwrap();
    }

    /// Another node with the same record.
    pub(super) fn copy(&self, name: u64) -> Self {
        Self {
            state: self.state.clone(),
            ..node(name)
        }
    }
}

pub(super) fn shown(state: &State, now: u64) -> Vec<String> {
    let state = state.at(now);
    let values = state.values().into_iter();
    values
        .map(|value| String::from_utf8(json(value.shape).to_vec()).unwrap())
        .collect()
}

pub(super) fn merged(a: &Node, b: &Node, now: u64) -> Vec<String> {
    shown(&sync(&a.state, &b.state), now)
}

#[test]
fn a_whole_number_is_the_base_and_counts_once_on_both_sides_of_a_cut() {
    let mut a = node(1);
    a.write_beside(&put(" 100\n", &Clock::default()), at(0))
        .unwrap();
    let mut b = a.copy(2);
    a.change(0, add(-1)).unwrap();
    b.change(0, add(-2)).unwrap();
    assert_eq!(shown(&a.state, 0), ["99"]);
    assert_eq!(merged(&a, &b, 0), ["97"]);
}

#[test]
fn a_change_for_another_type_is_refused_with_both_types() {
    for value in [
        "\"5\"",
        "1.0",
        "1e2",
        "+1",
        "007",
        "9223372036854775808",
        "[]",
        "{}",
        "-",
    ] {
        let mut a = node(1);
        a.write_beside(&put(value, &Clock::default()), at(0))
            .unwrap();
        for (wanted, change) in ValueType::ALL
            .into_iter()
            .zip([add(1), insert("x"), set("x", "1")])
        {
            assert_eq!(
                a.change(0, change),
                Err(Unfit::WrongType { has: None, wanted }),
                "{value}"
            );
        }
    }
    let mut a = node(1);
    a.change(0, set("name", "\"Ada\"")).unwrap();
    let (has, wanted) = (Some(ValueType::Map), ValueType::Set);
    assert_eq!(
        a.change(0, remove("name")),
        Err(Unfit::WrongType { has, wanted })
    );
    let more = edit_of(
        ValueType::Map,
        &[("a", SlotEdit::Add(1)), ("name", SlotEdit::Add(1))],
    );
    assert_eq!(a.change(0, more), Err(Unfit::NoNumber("name".to_owned())));
    assert_eq!(shown(&a.state, 0), [r#"{"name":"Ada"}"#]);
}

#[test]
fn different_types_after_a_cut_are_a_conflict_in_which_each_can_be_changed() {
    let (mut a, mut b) = (node(1), node(2));
    a.change(0, add(1)).unwrap();
    b.change(0, insert("x")).unwrap();
    b.write_beside(&put("\"text\"", &Clock::default()), at(0))
        .unwrap();
    a.state = sync(&a.state, &b.state);
    a.change(0, add(1)).unwrap();
    assert_eq!(shown(&a.state, 0), ["\"text\"", "2", r#"["x"]"#]);
    assert!(a.change(0, set("x", "1")).is_err());
}

#[test]
fn of_concurrent_values_of_a_field_the_latest_is_shown_and_all_are_kept() {
    let (mut a, mut b) = (node(1), node(2));
    a.change(9, set("name", "\"Ada\"")).unwrap();
    b.change(5, set("name", "\"Bob\"")).unwrap();
    assert_eq!(merged(&a, &b, 9), [r#"{"name":"Ada"}"#]);
    let both = conflicts(&sync(&a.state, &b.state).entries);
    assert_eq!(both.unwrap(), br#"{"name":["Bob","Ada"]}"#);
    assert_eq!(conflicts(&a.state.entries), None);
}

#[test]
fn a_delete_takes_what_it_saw_and_a_reset_is_not_undone() {
    let mut a = node(1);
    a.change(0, add(100)).unwrap();
    let (mut b, read) = (a.copy(2), a.state.clone());
    b.delete_all();
    assert!(!b.state.is_live());
    a.change(0, add(1)).unwrap();
    assert_eq!(merged(&a, &b, 0), ["1"]);
    // A delete that comes too late to replace all takes what its coordinator had read.
    let mut late = delete("late", &read.context.clone().into());
    late.read = PriorRead::Merged(Box::new(read));
    a.write_beside(&late, at(0)).unwrap();
    assert_eq!(shown(&a.state, 0), ["1"]);
}

#[test]
fn a_removal_takes_only_the_insertions_that_it_saw() {
    let mut a = node(1);
    a.change(0, insert("tea")).unwrap();
    let mut b = a.copy(2);
    b.change(0, remove("tea")).unwrap();
    assert!(merged(&a, &b, 0).is_empty() && b.state.entries.is_empty());
    a.change(0, insert("tea")).unwrap();
    assert_eq!(merged(&a, &b, 0), [r#"["tea"]"#]);
}

#[test]
fn limits_refuse_growth_but_neither_merges_nor_shrinking() {
    let (mut a, mut b) = (node(1), node(2));
    for (one, other) in [("a", "c"), ("b", "d")] {
        a.change(0, insert(one)).unwrap();
        b.change(0, insert(other)).unwrap();
    }
    a.state = sync(&a.state, &b.state);
    assert_eq!(a.change(0, insert("e")), Err(Unfit::TooManyEntries));
    assert_eq!(
        [insert("a"), remove("d")].map(|fits| a.change(0, fits)),
        [Ok(()), Ok(())]
    );
    // Escapes count, so that the JSON stays within the limit.
    assert_eq!(
        node(1).change(0, insert(&"\0".repeat(10))),
        Err(Unfit::TooManyEntries)
    );
}

#[test]
fn a_sum_beyond_64_bits_is_refused_and_shown_exactly_after_a_merge() {
    let (mut a, mut b) = (node(1), node(2));
    a.change(0, add(i64::MAX)).unwrap();
    b.change(0, add(i64::MAX)).unwrap();
    assert_eq!(a.change(0, add(1)), Err(Unfit::Overflow));
    assert_eq!(merged(&a, &b, 0), ["18446744073709551614"]);
    let field = |amount| edit_of(ValueType::Map, &[("n", SlotEdit::Add(amount))]);
    let mut c = node(3);
    c.change(0, field(i64::MIN)).unwrap();
    assert_eq!(c.change(0, field(-1)), Err(Unfit::Overflow));
}

#[test]
fn a_renewal_keeps_the_tag_and_brings_nothing_back() {
    let mut a = node(1);
    a.write_beside(&expiring("1", 10), at(0)).unwrap();
    let (mut deleting, mut writing, tag) = (a.copy(2), a.copy(3), a.state.tag());
    a.change(5, until(20, ValueChange::default())).unwrap();
    assert_eq!((a.state.tag(), a.state.expiries()), (tag, vec![Some(20)]));
    assert_eq!([19, 20].map(|now| shown(&a.state, now).len()), [1, 0]);
    deleting.delete_all();
    assert!(merged(&a, &deleting, 5).is_empty());
    writing
        .write_beside(&put("2", &Clock::of(&writing.state)), at(5))
        .unwrap();
    assert_eq!(merged(&a, &writing, 99), ["2"]);
    let late = a.write_beside(&change(0, until(30, ValueChange::default())), at(20));
    assert!(matches!(
        late.unwrap_err(),
        WriteRefusal {
            kind: RefusalKind::NotFound(_),
            ..
        }
    ));
}

#[test]
fn a_change_keeps_the_end_and_starts_afresh_after_it() {
    let mut a = node(1);
    a.write_beside(&expiring("100", 50), at(0)).unwrap();
    a.change(1, add(1)).unwrap();
    assert_eq!(a.state.expiries(), [Some(50)]);
    a.change(2, until(10, add(1))).unwrap();
    assert_eq!(shown(&a.state, 9), ["102"]);
    assert!(shown(&a.state, 10).is_empty());
    a.change(10, add(1)).unwrap();
    assert_eq!(
        (shown(&a.state, 11), a.state.has_expiry()),
        (vec!["1".to_owned()], false)
    );
}

#[test]
fn a_replica_that_missed_a_renewal_does_not_remove_the_value() {
    let mut a = node(1);
    a.write_beside(&expiring("1", 10), at(0)).unwrap();
    let mut stale = a.copy(2);
    a.change(5, until(20, ValueChange::default())).unwrap();
    stale
        .write_beside(&put("2", &Clock::default()), at(15))
        .unwrap();
    assert_eq!(merged(&a, &stale, 15), ["1", "2"]);
}

#[test]
fn a_keyed_change_counts_once_and_its_clock_names_the_values() {
    let (mut a, mut keyed) = (node(1), change(1, add(1)));
    keyed.remember = Some(Reason::Keyed);
    for _ in 0..2 {
        assert_eq!(a.write_beside(&keyed, at(0)).unwrap().answer.tag, None);
    }
    assert_eq!(shown(&a.state, 0), ["1"]);
    let read = Condition::Any.and_exactly(Clock::of(&a.state).tag.unwrap());
    assert!(read.holds(&a.state));
    a.change(0, until(9, ValueChange::default())).unwrap();
    assert!(read.holds(&a.state));
    a.change(0, add(0)).unwrap();
    assert!(!read.holds(&a.state));
}

#[test]
fn the_maximum_of_a_rule_shortens_the_end_that_a_key_would_keep() {
    let mut a = node(1);
    a.change(0, add(1)).unwrap();
    for (now, latest) in [(1, 50), (2, 60)] {
        a.change(
            now,
            ValueChange {
                latest: Some(latest),
                ..add(1)
            },
        )
        .unwrap();
        assert_eq!(a.state.expiries(), [Some(50)]);
    }
}

#[test]
fn bytes_that_spell_a_number_are_no_base() {
    let (mut a, mut b, mut bytes) = (node(1), node(2), put("5", &Clock::default()));
    bytes.op = WriteOp::Put(bytes.op.body().clone().with_media(Some("image/png".into())));
    a.write_beside(&bytes, at(0)).unwrap();
    assert!(a.change(0, add(1)).is_err());
    b.change(0, add(1)).unwrap();
    assert_eq!(
        merged(&a, &b, 0),
        [r#"{"type":"image/png","base64":"NQ=="}"#, "1"]
    );
}

#[test]
fn additions_to_a_score_at_one_owner_round_as_those_to_a_float() {
    for seed in seeds(200) {
        let (mut rng, mut owner, mut expected) = (fastrand::Rng::with_seed(seed), node(1), 0.0);
        for _ in 0..20 {
            let size = rng.choice([1e-9, 0.1, 1.0, 1e17, 1e300]).unwrap();
            let any = size * f64::from(rng.i32(-9..10));
            let number = Score::new(rng.choice([any, any, -expected]).unwrap()).unwrap();
            let step = if rng.u8(..5) == 0 {
                expected = number.get();
                SlotEdit::Put(number.json())
            } else {
                expected += number.get();
                SlotEdit::AddScore(number)
            };
            let asked = change(0, edit_of(ValueType::SortedSet, &[("a", step)]));
            owner.write_beside(&asked, TimeAndLimits::NONE).unwrap();
            let shown = owner.state.entries.scores().next().map(|(_, score)| score);
            assert_eq!(shown, Score::new(expected), "seed {seed}");
        }
    }
}
