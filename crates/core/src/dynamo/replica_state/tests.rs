//! What a node serves, takes and decides under which ring.

use super::*;
use crate::dynamo::fixture::{self, id, owned_by};
use crate::dynamo::ring::{Departed, Departure, MemberNumber};

fn member(name: &str) -> Member {
    Member {
        data_id: 1,
        ..fixture::member(name)
    }
}

fn held(records: Records) -> ReplicaState {
    ReplicaState::Held(records, Reads::Served)
}

/// What a node knows whose first ring is this one.
fn under(me: &str, ring: Ring) -> View {
    View::without_ring(id(me)).under(Arc::new(ring), 1)
}

fn view(me: &str) -> View {
    under(me, owned_by(&["a", "b"], Some(&["b", "c"])))
}

#[test]
fn a_node_serves_what_the_ring_of_the_request_gives_it() {
    use Fault::{Flipped, NotOwner, NotReady, RingBehind, StaleRing};
    use OwnerSet::{Current, Incoming};
    let p = Partition::new(77).unwrap();
    let rows = [
        // me, epoch, set, flipped and verified, read, write
        ("a", 5, Current, false, Ok(()), Ok(())),
        ("a", 4, Current, false, Err(StaleRing), Err(StaleRing)),
        ("a", 6, Current, false, Err(RingBehind), Err(RingBehind)),
        ("a", 5, Incoming, false, Err(NotOwner), Ok(())),
        ("a", 5, Current, true, Err(Flipped), Ok(())),
        ("b", 5, Current, true, Err(Flipped), Ok(())),
        ("b", 5, Incoming, false, Ok(()), Ok(())),
        ("c", 5, Current, false, Err(NotOwner), Ok(())),
        ("c", 5, Incoming, false, Err(NotReady), Ok(())),
        ("c", 5, Incoming, true, Ok(()), Ok(())),
        ("d", 5, Current, false, Err(NotOwner), Err(NotOwner)),
        ("d", 5, Incoming, true, Err(NotOwner), Err(NotOwner)),
    ];
    for (row, (me, epoch, set, marked, read, write)) in rows.into_iter().enumerate() {
        let mut view = view(me);
        if marked {
            let ends = ReplicaEvent::ReadsEnd { handed_over: false };
            for event in [ends, ReplicaEvent::Pulled] {
                view = view.after(event, p).unwrap_or(view);
            }
        }
        assert_eq!(view.admit_read(p, epoch, set), read, "row {row}: read");
        assert_eq!(view.admit_write(p, epoch, set), write, "row {row}: write");
    }
}

/// Partition 77 is owned by a and b and moves to b and c; d and e own nothing of it.
#[test]
fn a_fallback_is_a_member_that_owns_nothing_and_stands_for_one_that_does() {
    use Fault::{NotOwner, StaleRing};
    let p = Partition::new(77).unwrap();
    let no = Err(NotOwner);
    let rows = [
        // me, epoch, target, read, merge, decision
        ("d", 5, 0, Ok(()), Ok(()), Ok(())),
        ("d", 5, 2, Ok(()), Ok(()), Ok(())),
        ("d", 4, 0, Err(StaleRing), Err(StaleRing), Err(StaleRing)),
        ("d", 5, 3, no, no, no),
        ("d", 5, 4, no, Ok(()), no),
        ("d", 5, 9, no, no, no),
        ("b", 5, 0, no, Ok(()), no),
        ("c", 5, 0, no, Ok(()), no),
        ("x", 5, 0, no, no, no),
    ];
    for (me, epoch, target, read, merge, write) in rows {
        let mut ring = owned_by(&["a", "b"], Some(&["b", "c"]));
        let names = ["a", "b", "c", "d", "e"];
        ring.members = names.map(member).to_vec();
        let mut view = under(me, ring);
        let set = OwnerSet::Fallback(MemberNumber(target));
        let row = format!("{me} at {epoch} for {target}");
        assert_eq!(view.admit_read(p, epoch, set), read, "{row}: read");
        assert_eq!(view.admit_write(p, epoch, set), merge, "{row}: merge");
        assert_eq!(view.admit_decision(p, epoch, set), write, "{row}: decision");
        view.doubtful = true;
        assert_eq!(
            view.admit_decision(p, epoch, set),
            Err(Fault::NotReady),
            "{row}"
        );
    }
}

#[test]
fn a_node_that_lost_its_store_serves_no_reads_and_takes_writes_once_it_may() {
    type Loss = fn(&mut View, Partition);
    let p = Partition::new(77).unwrap();
    let rows: [(&str, Loss, bool); 4] = [
        ("doubtful", |view, _| view.doubtful = true, true),
        (
            "recovering",
            |view, p| view.set(p, held(Records::Filling)),
            true,
        ),
        (
            "rolled back",
            |view, p| view.set(p, held(Records::Outdated)),
            false,
        ),
        ("a stranger", |view, _| view.stranger = true, false),
    ];
    for (what, loss, writes) in rows {
        let mut view = view("b");
        loss(&mut view, p);
        let set = OwnerSet::Current;
        assert_eq!(view.admit_read(p, 5, set), Err(Fault::NotReady), "{what}");
        assert_eq!(view.admit_write(p, 5, set).is_ok(), writes, "{what}");
    }
}

#[test]
fn a_node_without_a_ring_serves_nothing() {
    let view = View::without_ring(id("a"));
    let p = Partition::new(0).unwrap();
    for (epoch, fault) in [(0, Fault::NotOwner), (1, Fault::RingBehind)] {
        assert_eq!(view.admit_read(p, epoch, OwnerSet::Current), Err(fault));
        assert_eq!(view.admit_write(p, epoch, OwnerSet::Current), Err(fault));
    }
}

#[test]
fn whoever_was_taken_out_while_it_was_away_coordinates_nothing() {
    let rows = [
        (Departure::Forgotten, false, false),
        (Departure::Forgotten, true, false),
        (Departure::Replaced, true, false),
        (Departure::Left, true, false),
        // In good order: what the balancer still sends is served.
        (Departure::Left, false, true),
        (Departure::Replaced, false, true),
    ];
    for (how, doubtful, serves) in rows {
        for (me, is_gone) in [("z", true), ("y", false), ("a", false)] {
            let mut view = view(me);
            let mut ring = Ring::clone(view.ring.as_ref().unwrap());
            // Another one of a's name is a member.
            ring.members.push(member("a"));
            for name in ["z", "a"] {
                ring.membership.departed.push(Departed {
                    id: id(name),
                    data_id: 99,
                    how,
                    epoch: ring.epoch,
                });
            }
            (view.ring, view.doubtful) = (Some(Arc::new(ring)), doubtful);
            let expected = serves || !is_gone;
            assert_eq!(view.ring_to_serve().is_some(), expected, "{me} {how:?}");
        }
    }
}

/// What it keeps may hold what has been deleted, and forgotten, since it left.
#[test]
fn who_left_before_deletes_were_forgotten_is_outdated_until_its_name_is_a_member_s() {
    let mut ring = owned_by(&["a", "b"], None);
    ring.members = vec![member("a"), member("b")];
    for (name, epoch) in [("c", 3), ("b", 3)] {
        ring.membership.departed.push(Departed {
            id: id(name),
            data_id: 1,
            how: Departure::Left,
            epoch,
        });
    }
    let mut view = view("a");
    view.ring = Some(Arc::new(ring));
    for (reaped, outdated) in [(0, false), (2, false), (3, true), (5, true)] {
        view.reaped = reaped;
        assert_eq!(view.is_outdated("c"), outdated, "{reaped}");
        assert!(!view.is_outdated("b") && !view.is_outdated("never"));
    }
}

/// The way of a copy at node a, from one event to the next.
#[test]
fn a_copy_goes_its_way_from_ring_to_ring() {
    type Step<'a> = (
        Result<&'a Ring, ReplicaEvent<'static>>,
        Option<ReplicaState>,
    );
    let rest = |owners: &[&str]| owned_by(owners, None);
    let moves = owned_by(&["a", "b"], Some(&["b", "c"]));
    let gains = owned_by(&["b", "c"], Some(&["a", "b"]));
    let retired = |unsent| ReplicaState::Retired { unsent };
    let refuses = |reads| ReplicaState::Held(Records::Own, reads);
    let ends = |handed_over| Err(ReplicaEvent::ReadsEnd { handed_over });
    let (ab, bc) = (rest(&["a", "b"]), rest(&["b", "c"]));
    let steps: [Step; 17] = [
        (Ok(&ab), Some(held(Records::Own))),
        (ends(false), None),
        (Ok(&moves), Some(held(Records::Own))),
        (ends(false), Some(refuses(Reads::Refused))),
        (ends(true), Some(refuses(Reads::HandedOver))),
        (ends(false), Some(refuses(Reads::HandedOver))),
        (Ok(&bc), Some(retired(false))),
        (Ok(&gains), Some(held(Records::Outdated))),
        (Err(ReplicaEvent::Pulled), None),
        (Err(ReplicaEvent::Settled), Some(held(Records::Filling))),
        (Err(ReplicaEvent::Pulled), Some(held(Records::Complete))),
        (Ok(&ab), Some(held(Records::Own))),
        (Err(ReplicaEvent::RolledBack), Some(held(Records::Outdated))),
        (Err(ReplicaEvent::Settled), Some(held(Records::Filling))),
        (Err(ReplicaEvent::Recovered), Some(held(Records::Own))),
        // Nobody has pulled from it.
        (Ok(&bc), Some(retired(true))),
        (Err(ReplicaEvent::Sent), Some(retired(false))),
    ];
    let p = Partition::new(77).unwrap();
    let mut view = View::without_ring(id("a"));
    for (number, (what, expected)) in (6..).zip(steps) {
        let next = match what {
            Ok(ring) => {
                let mut ring = ring.clone();
                ring.epoch = number;
                Some(view.under(Arc::new(ring), 1))
            }
            Err(event) => view.after(event, p),
        };
        assert_eq!(next.as_ref().map(|v| v.replica(p)), expected, "{number}");
        view = next.unwrap_or(view);
    }
}
