//! What must hold of long sequences of changes: loads, zones, little movement, and one ring on
//! every node that follows them.

use crate::dynamo::fixture::seeds;
use std::cell::Cell;

use proptest::prelude::*;
use proptest::test_runner::TestRunner;

use super::changes::{rows_of, settled};
use super::least::{gains, least_gains};
use super::*;
use crate::dynamo::fixture::Dice;

/// What the plan may move beyond the least where there are several zones: it drops owners that zones
/// no longer allow before it looks for others. In 30 000 changes it never needed any.
const SLACK: usize = 2;

/// One to three changes that may go together, chosen by luck, in so many zones.
fn some_changes(
    ring: &Ring,
    zones: usize,
    dice: &mut Dice,
    next_name: &mut usize,
) -> Vec<MemberChange> {
    let mut changes = Vec::new();
    let mut free: Vec<NodeId> = ring.members.iter().map(|m| m.id.clone()).collect();
    // Some steps are replacements alone, which move nothing but what is handed on.
    let only_replaces = dice.hits(15);
    for _ in 0..=dice.below(3) {
        let fresh = |next_name: &mut usize, dice: &mut Dice| {
            *next_name += 1;
            let weight = 1 + u32::try_from(dice.below(3)).unwrap();
            member(*next_name, dice.below(zones), weight)
        };
        let growth = changes
            .iter()
            .filter(|c| matches!(c, MemberChange::Join(_)))
            .count();
        if !only_replaces && ring.members.len() + growth < 12 && dice.hits(45) {
            changes.push(MemberChange::Join(fresh(next_name, dice)));
            continue;
        }
        if free.len() < 2 {
            break;
        }
        let node = free.swap_remove(dice.below(free.len()));
        let weight = 1 + u32::try_from(dice.below(4)).unwrap();
        let zone = format!("z{}", dice.below(zones));
        let member = ring.member(&node).unwrap();
        let kind = dice.below(5);
        let kind = if only_replaces { 2 } else { kind };
        match kind {
            0 => changes.push(MemberChange::Leave(node)),
            1 => changes.push(MemberChange::Forget(node)),
            2 => {
                let mut new = fresh(next_name, dice);
                if dice.hits(50) {
                    new.zone.clone_from(&member.zone);
                }
                changes.push(MemberChange::Replace { old: node, new });
            }
            3 if member.weight != weight => changes.push(MemberChange::Weight { node, weight }),
            _ if member.zone != zone => changes.push(MemberChange::Zone { node, zone }),
            _ => {}
        }
    }
    changes
}

/// Whose place another takes.
fn heirs(changes: &[MemberChange]) -> impl Iterator<Item = (&NodeId, &Member)> {
    changes.iter().filter_map(|change| {
        let MemberChange::Replace { old, new } = change else {
            return None;
        };
        Some((old, new))
    })
}

/// The owners before, where whoever takes another's place has it already.
fn handed_on(before: &Ring, changes: &[MemberChange]) -> Vec<Vec<NodeId>> {
    let heir = |id: &NodeId| {
        let new = heirs(changes).find(|(old, _)| *old == id);
        new.map_or(id, |(_, new)| &new.id).clone()
    };
    let rows = before.placements.iter();
    rows.map(|row| row.owners.iter().map(heir).collect())
        .collect()
}

/// How often each law was put to the test.
#[derive(Default)]
struct Tested {
    zones_kept: Cell<usize>,
    least_in_one_zone: Cell<usize>,
    least_in_zones: Cell<usize>,
    cancelled: Cell<usize>,
    shuffled: Cell<usize>,
}

fn count(times: &Cell<usize>) {
    times.set(times.get() + 1);
}

/// What must hold of a committed change, whose move may have just begun.
fn check_change(
    before: &Ring,
    ring: &Ring,
    changes: &[MemberChange],
    tested: &Tested,
) -> Result<(), TestCaseError> {
    let done = settled(ring);
    let distinct = done.placements.iter().all(|row| {
        let owners: BTreeSet<&NodeId> = row.owners.iter().collect();
        owners.len() == row.owners.len() && owners.len() == done.replicas.min(done.members.len())
    });
    prop_assert!(distinct && done.members.len() <= 15);
    prop_assert!(
        done.placements
            .iter()
            .flat_map(|r| &r.owners)
            .all(|o| done.member(o).is_some())
    );
    if heirs(changes).count() == changes.len() {
        return check_replaced(before, ring, changes, tested);
    }
    check(&done)?;
    // The old owners are there until the end, save those that are gone for good.
    for (was, row) in before.placements.iter().zip(&ring.placements) {
        let forgotten = |id: &NodeId| changes.contains(&MemberChange::Forget(id.clone()));
        let left: Vec<&NodeId> = was.owners.iter().filter(|id| !forgotten(id)).collect();
        prop_assert!(
            left.is_empty()
                || row.owners.iter().collect::<Vec<_>>() == left
                || row.incoming.is_none()
        );
    }
    let was = handed_on(before, changes);
    let (moves, least) = (gains(&was, &done), least_gains(&was, &done));
    let zones: BTreeSet<&str> = done.members.iter().map(|m| m.zone.as_str()).collect();
    if zones.len() == 1 {
        count(&tested.least_in_one_zone);
        prop_assert_eq!(moves, least, "moves, and the fewest that the loads allow");
    } else {
        count(&tested.least_in_zones);
        prop_assert!(
            moves <= least + SLACK,
            "{moves} moves, and the fewest that loads and zones allow are {least}"
        );
    }
    Ok(())
}

/// What must hold where members only hand on their places.
fn check_replaced(
    before: &Ring,
    ring: &Ring,
    changes: &[MemberChange],
    tested: &Tested,
) -> Result<(), TestCaseError> {
    let done = settled(ring);
    let due = heirs(changes).map(|(_, new)| rows_of(&done, &new.id).len());
    prop_assert_eq!(
        gained(ring).len(),
        due.sum::<usize>(),
        "only what was handed on moves"
    );
    let rows: Vec<Vec<NodeId>> = done.placements.iter().map(|r| r.owners.clone()).collect();
    prop_assert_eq!(handed_on(before, changes), rows);
    let zone = |ring: &Ring, id: &NodeId| ring.member(id).unwrap().zone.clone();
    let same = |(old, new): (&NodeId, &Member)| zone(before, old) == new.zone;
    if heirs(changes).all(same) {
        count(&tested.zones_kept);
        for (was, is) in before.placements.iter().zip(&done.placements) {
            let of = |ring: &Ring, row: &Placement| -> Vec<String> {
                row.owners.iter().map(|id| zone(ring, id)).collect()
            };
            prop_assert_eq!(of(before, was), of(&done, is));
        }
        let crowded = |ring: &Ring| ring.crowded().count();
        prop_assert_eq!(crowded(before), crowded(&done));
    }
    Ok(())
}

/// Without the order in which operators staged what left together.
fn unordered(ring: &Ring) -> Ring {
    let mut ring = ring.clone();
    let departed = &mut ring.membership.departed;
    departed.sort_by(|a, b| (a.epoch, &a.id).cmp(&(b.epoch, &b.id)));
    if let Some(change) = &mut ring.membership.under_way {
        change.leaving.sort_by(|a, b| a.0.cmp(&b.0));
    }
    ring
}

fn shuffled<T: Clone>(things: &[T], dice: &mut Dice) -> Vec<T> {
    let mut left = things.to_vec();
    let all = 0..things.len();
    all.map(|_| left.swap_remove(dice.below(left.len())))
        .collect()
}

/// A node: it stages the changes in this order, and commits what is staged.
fn committed(ring: &Ring, changes: &[MemberChange]) -> Result<Ring, PlanError> {
    let staged = changes.iter().try_fold(ring.clone(), |ring, change| {
        plan(Some(&ring), &Change::Stage(change.clone()))
    })?;
    plan(Some(&staged), &Change::Commit(staged.committable()))
}

/// Two nodes follow the same fifty changes, each by its own rings alone. Where `shuffles`, the
/// other had its founders and every step's changes in another order.
fn follow(
    seed: u64,
    founders: usize,
    replicas: usize,
    (zones, shuffles): (usize, bool),
    tested: &Tested,
) -> Result<(), TestCaseError> {
    let mut dice = Dice(seed);
    let mut next_name = 100;
    let members: Vec<Member> = (0..founders).map(|i| member(i, i % zones, 1)).collect();
    let order = |things: &[MemberChange], dice: &mut Dice| {
        if shuffles {
            shuffled(things, dice)
        } else {
            things.to_vec()
        }
    };
    let mut ring = found(replicas, members.clone());
    let mut other = found(replicas, shuffled(&members, &mut dice));
    let same = |ring: &Ring, other: &Ring| -> Result<(), TestCaseError> {
        let (ring, other) = if shuffles {
            (unordered(ring), unordered(other))
        } else {
            (ring.clone(), other.clone())
        };
        prop_assert_eq!(ring.hash(), other.hash());
        prop_assert_eq!(ring, other);
        Ok(())
    };
    for _ in 0..50 {
        let changes = some_changes(&ring, zones, &mut dice, &mut next_name);
        let theirs = order(&changes, &mut dice);
        let (next, other_next) = match (committed(&ring, &changes), committed(&other, &theirs)) {
            (Ok(next), Ok(other_next)) => (next, other_next),
            (next, other_next) => {
                prop_assert_eq!(next.is_err(), other_next.is_err());
                continue;
            }
        };
        if changes != theirs {
            count(&tested.shuffled);
        }
        prop_assert_eq!(next.epoch, ring.epoch + 1 + changes.len() as u64);
        same(&next, &other_next)?;
        check_change(&ring, &next, &changes, tested)?;
        let forgets = changes.iter().any(|c| matches!(c, MemberChange::Forget(_)));
        if next.is_moving() && !forgets && dice.hits(20) {
            let back = plan(Some(&next), &Change::Cancel).unwrap();
            prop_assert_eq!(&back.placements, &ring.placements);
            prop_assert_eq!(&back.members, &ring.members);
            other = plan(Some(&other_next), &Change::Cancel).unwrap();
            ring = back;
            count(&tested.cancelled);
        } else {
            ring = settled(&next);
            other = settled(&other_next);
        }
        same(&ring, &other)?;
    }
    Ok(())
}

#[test]
fn fifty_changes_in_any_order_keep_the_laws_on_every_node() {
    let tested = Tested::default();
    let config = ProptestConfig {
        cases: u32::try_from(seeds(8).end).unwrap(),
        failure_persistence: None,
        ..ProptestConfig::default()
    };
    for way in [(1, false), (1, true), (2, true), (3, false)] {
        let luck = (any::<u64>(), 1_usize..=6, 1_usize..=4);
        let follows = |(seed, founders, replicas)| follow(seed, founders, replicas, way, &tested);
        if let Err(broken) = TestRunner::new(config.clone()).run(&luck, follows) {
            panic!("{} zones, shuffled: {}: {broken}", way.0, way.1);
        }
    }
    let Tested {
        zones_kept,
        least_in_one_zone,
        least_in_zones,
        cancelled,
        shuffled,
    } = &tested;
    for times in [
        zones_kept,
        least_in_one_zone,
        least_in_zones,
        cancelled,
        shuffled,
    ] {
        assert!(times.get() > 0);
    }
}
