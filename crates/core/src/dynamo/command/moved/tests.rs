//! The copies that a move writes to the ring.

use super::*;
use crate::dynamo::record::{Score, sync};
use crate::executor::moved_values;
use crate::wire::state::{decode_state, encode_state};

const SPARE: u64 = 9;

fn version(writes: u64) -> ShardVersion {
    ShardVersion { shard: 7, writes }
}

fn plain(json: &'static str) -> HeldValue {
    HeldValue::Plain(json.into(), None)
}

fn map(fields: &[(&'static str, &'static str)]) -> HeldValue {
    HeldValue::Map(fields.iter().map(|it| (it.0.into(), it.1.into())).collect())
}

fn samples() -> Vec<MovedValues> {
    let set = HeldValue::Set(vec!["a".into(), "b".into()]);
    let ranks = HeldValue::SortedSet(vec![("a".into(), Score::new(1.5).unwrap())]);
    let raw = HeldValue::Plain("x".into(), Some("text/plain".into()));
    let all = [
        vec![],
        vec![(plain("1"), None)],
        vec![(raw, Some(50))],
        vec![(set.clone(), Some(60))],
        vec![(ranks.clone(), None)],
        vec![(plain("1"), Some(5)), (plain("2"), None)],
        vec![(map(&[("a", "1"), ("a", "2"), ("b", "3")]), None)],
        vec![(ranks, None), (plain("1"), None), (set, None)],
    ];
    all.map(MovedValues).into()
}

/// The stored state of an owner that had `old`, and takes the copy.
fn copied(values: &MovedValues, old: &State, writes: u64) -> State {
    let new = values
        .clone()
        .replacing(old.clone(), version(writes), SPARE);
    decode_state(&encode_state(&sync(old, &new.unwrap_or_default()))).unwrap()
}

#[test]
fn a_copy_replaces_any_earlier_one_whatever_their_versions() {
    for first in samples() {
        for second in samples() {
            for (earlier, later) in [(10, 20), (10, 11), (1, 2), (20, 10)] {
                let old = copied(&first, &State::default(), earlier);
                assert_eq!(moved_values(&old), first);
                assert_eq!(moved_values(&copied(&second, &old, later)), second);
            }
        }
    }
}

#[test]
fn a_version_can_be_copied_again_after_its_copy_was_deleted() {
    for values in samples() {
        let first = copied(&values, &State::default(), 10);
        assert_eq!(copied(&values, &first, 10), first);
        let deleted = copied(&MovedValues::default(), &first, 0);
        assert!(!deleted.is_live());
        assert_eq!(moved_values(&copied(&values, &deleted, 10)), values);
    }
}

#[test]
fn a_clock_of_the_shard_covers_the_values_that_it_has_shown() {
    for values in samples() {
        let state = copied(&values, &State::default(), 10);
        assert!(state.dots().all(|it| version(10).context().covers(it)));
    }
}

#[test]
fn an_owner_that_has_missed_a_deletion_gets_it_with_the_next_copy() {
    let live = copied(&samples()[1], &State::default(), 10);
    let deleted = copied(&MovedValues::default(), &live, 0);
    let again = MovedValues::default().replacing(deleted, version(0), SPARE);
    assert!(!sync(&live, &again.unwrap()).is_live());
}
