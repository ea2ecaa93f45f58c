//! Random histories of changes on four replicas, against a specification that knows only the
//! operations and what each had seen.

use std::collections::{BTreeMap, BTreeSet};

use super::changes::{change, edit_of};
use super::*;
use crate::dynamo::fixture::Dice;
use crate::dynamo::fixture::seeds;
use crate::dynamo::record::{
    BEFORE_INTERVALS, FieldValue, Lifetime, MAX_OFFSETS, SlotEdit, ValueChange, ValueType,
};
use crate::wire::state::{decode_state, encode_state};

const NEVER: u64 = u64::MAX;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Put,
    Add,
    Remove,
    Renew,
    Delete,
}

struct Done {
    kind: Kind,
    names: Vec<String>,
    amount: i64,
    /// The operations that it had seen.
    saw: BTreeSet<usize>,
    /// The expiry that its caller was told, if the key was left with a value.
    expiry: Option<u64>,
}

/// Each field's values, and the key's expiry; `None` if the key is absent.
type Reading = Option<(BTreeMap<String, BTreeSet<i128>>, u64)>;

/// A put or an addition counts unless a put or a removal of its field, or a delete, had seen it. The
/// key ends at the latest of the expiries that were told to callers whose operation no other had seen.
fn specified(history: &[Done], known: &BTreeSet<usize>) -> Reading {
    let all = || known.iter().map(|at| (at, &history[*at]));
    let mut fields = BTreeMap::<String, (Vec<i128>, i128)>::new();
    for (at, done) in all().filter(|(_, done)| matches!(done.kind, Kind::Put | Kind::Add)) {
        for name in &done.names {
            let replaces = |later: &Done| match later.kind {
                Kind::Put | Kind::Remove => later.names.contains(name),
                Kind::Delete => true,
                Kind::Add | Kind::Renew => false,
            };
            if !all().any(|(_, later)| replaces(later) && later.saw.contains(at)) {
                let (bases, added) = fields.entry(name.clone()).or_default();
                if done.kind == Kind::Put {
                    bases.push(done.amount.into());
                } else {
                    *added += i128::from(done.amount);
                }
            }
        }
    }
    let last = all().filter(|(at, _)| !all().any(|(_, later)| later.saw.contains(at)));
    let expiry = last.filter_map(|(_, done)| done.expiry).max();
    let sums = |(name, (bases, added)): (String, (Vec<i128>, i128))| {
        let bases = if bases.is_empty() { vec![0] } else { bases };
        (name, bases.iter().map(|base| base + added).collect())
    };
    (!fields.is_empty()).then(|| {
        (
            fields.into_iter().map(sums).collect(),
            expiry.unwrap_or(NEVER),
        )
    })
}

fn read(state: &State) -> Reading {
    let expiry = state.values().first()?.expires.unwrap_or(NEVER);
    let number = |value: &FieldValue<'_>| match value {
        FieldValue::Json(json) => str::from_utf8(json).unwrap().parse().unwrap(),
        FieldValue::Sum(sum) => *sum,
    };
    let fields = state.entries.fields().map(|(name, values)| {
        let name = String::from_utf8(name.to_vec()).unwrap();
        (name, values.iter().map(number).collect())
    });
    Some((fields.collect(), expiry))
}

fn write_of(done: &Done, number: usize, record: &State) -> DecideRequest {
    let step = match done.kind {
        Kind::Put => SlotEdit::Put(done.amount.to_string().into()),
        Kind::Add => SlotEdit::Add(done.amount),
        Kind::Remove => SlotEdit::Remove,
        Kind::Delete => return delete(&number.to_string(), &record.context.clone().into()),
        Kind::Renew => {
            let expires = done.expiry.filter(|expiry| *expiry < NEVER);
            return change(
                number,
                ValueChange {
                    expires,
                    renews: true,
                    ..ValueChange::default()
                },
            );
        }
    };
    let steps = done.names.iter().map(|name| (&**name, step.clone()));
    change(number, edit_of(ValueType::Map, &steps.collect::<Vec<_>>()))
}

/// A random operation of a replica that knows these others; `None` if it would be a 404.
fn draw(dice: &mut Dice, fields: usize, history: &[Done], known: &BTreeSet<usize>) -> Option<Done> {
    use Kind::{Add, Delete, Put, Remove, Renew};
    let kind = [
        Put, Put, Add, Add, Add, Add, Add, Remove, Remove, Renew, Renew, Delete,
    ][dice.below(12)];
    let (first, amount) = (dice.below(fields), dice.below(1_000_000) + 1);
    let names = (0..fields).filter(|at| *at == first || dice.below(2) == 0);
    let names: Vec<String> = names.map(|at| format!("f{at}")).collect();
    let expiry = match (kind, specified(history, known)) {
        (Renew | Delete, None) => return None,
        (Renew, _) => Some(if amount % 4 == 0 {
            NEVER
        } else {
            amount as u64
        }),
        (Delete, _) | (Remove, None) => None,
        (Remove, Some((there, _))) if there.keys().all(|name| names.contains(name)) => None,
        (Put | Add | Remove, before) => Some(before.map_or(NEVER, |(_, expiry)| expiry)),
    };
    let (amount, saw) = (amount.try_into().unwrap(), known.clone());
    Some(Done {
        kind,
        names,
        amount,
        saw,
        expiry,
    })
}

impl Node {
    /// Gives the record the form in which releases before 0.4.0 stored the change that was just made. It has one
    /// expiry for all items, and no times of birth.
    pub(super) fn forget_intervals(&mut self, expires: Option<u64>) {
        let (state, writer) = (&mut self.state, self.own_writer.unwrap());
        let n = state.context.highest(writer);
        let lifetime = state.is_live().then(|| Lifetime {
            renewed: state.requests(),
            ..Lifetime::new(Dot { writer, n }, 0, expires)
        });
        state.entries.lifetimes = lifetime.into_iter().collect();
        for item in &mut state.entries.items {
            item.born = BEFORE_INTERVALS;
        }
    }
}

/// Plays one history, and checks each step if `is_exact`. Returns all states that it went through.
/// Every second one is from before lifetimes were intervals; only there is the expiry specified.
fn play(seed: u64, fields: usize, is_exact: bool) -> Vec<State> {
    let has_intervals = seed.is_multiple_of(2);
    let compared =
        |reading: Reading| reading.map(|(all, expiry)| (all, (!has_intervals).then_some(expiry)));
    let (mut dice, mut history) = (Dice(seed), Vec::new());
    let mut replicas: Vec<_> = (1..=4).map(|name| (node(name), BTreeSet::new())).collect();
    let mut earlier = vec![(State::default(), BTreeSet::new())];
    for step in 0..40 {
        let (replica, known) = &mut replicas[dice.below(4)];
        let back = if dice.below(10) < 7 { 6 } else { usize::MAX };
        let (state, its) = earlier[earlier.len() - 1 - dice.below(back.min(earlier.len()))].clone();
        match dice.below(100) {
            0..35 => {
                replica.state = sync(&replica.state, &state);
                known.extend(its);
            }
            // A crash or a lost disk: an older state, under a new writer.
            35..39 => (replica.state, replica.own_writer, *known) = (state, None, its),
            _ => {
                let Some(done) = draw(&mut dice, fields, &history, known) else {
                    continue;
                };
                replica
                    .write_beside(
                        &write_of(&done, history.len(), &replica.state),
                        TimeAndLimits::NONE,
                    )
                    .unwrap();
                if !has_intervals && done.kind != Kind::Delete {
                    replica.forget_intervals(done.expiry.filter(|expiry| *expiry < NEVER));
                }
                known.insert(history.len());
                history.push(done);
            }
        }
        if is_exact {
            assert_eq!(
                compared(read(&replica.state)),
                compared(specified(&history, known)),
                "seed {seed}, step {step}"
            );
        }
        earlier.push((replica.state.clone(), known.clone()));
    }
    earlier.into_iter().map(|(state, _)| state).collect()
}

#[test]
fn every_replica_shows_what_the_operations_that_it_knows_specify() {
    for seed in seeds(600) {
        play(seed, 3, true);
    }
}

/// With 40 fields, more shares are removed than offsets are kept. An offset then stays only if it
/// meets its share in time, so the order of merges matters.
#[test]
fn merges_of_entries_are_commutative_associative_and_idempotent() {
    for (seed, fields) in seeds(100).zip([3, MAX_OFFSETS, 40].into_iter().cycle()) {
        let (states, mut dice) = (play(seed, fields, false), Dice(!seed));
        for _ in 0..10 {
            let [a, b, c] = [(); 3].map(|()| &states[dice.below(states.len())]);
            let both = sync(a, b);
            assert_eq!(both, sync(b, a), "seed {seed}");
            assert_eq!(both, sync(&both, a), "seed {seed}");
            if fields <= MAX_OFFSETS {
                assert_eq!(sync(&both, c), sync(a, &sync(b, c)), "seed {seed}");
            }
            assert_eq!(
                decode_state(&encode_state(&both)).unwrap(),
                both,
                "seed {seed}"
            );
            assert!(
                a.tag() != b.tag() || read(a).map(|r| r.0) == read(b).map(|r| r.0),
                "seed {seed}"
            );
        }
    }
}
