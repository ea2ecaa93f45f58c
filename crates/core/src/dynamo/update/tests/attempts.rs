//! Two attempts of one write, decided by two nodes, of which one comes to light late.

use std::time::Duration;

use super::*;
use crate::dynamo::key::Key;
use crate::dynamo::update::{RequestMemory, WriteArrival};

/// The first deciding owner kept silent, so a second one was asked; the value was then read and replaced.
#[test]
fn p6_a_first_attempt_that_comes_to_light_late_does_not_come_back_as_a_value() {
    let (mut silent, mut second, mut third) = (node(1), node(2), node(3));
    let request = put("value", &NOTHING());
    silent.write(&request).unwrap();
    let acked = second.write(&keyed(request)).unwrap();
    third.receive(&second);
    let next = third.put("next", &acked.answer);
    third.receive(&silent);
    assert_eq!(third.values(), ["next"]);
    third.write(&delete("all", &next)).unwrap();
    assert!(!third.state.is_live(), "{:?}", third.state);
}

/// What came of a value that was read before its second attempt came to light.
type Since = (&'static str, fn(&mut Node, &Clock), &'static [&'static str]);

const SINCE: [Since; 2] = [
    ("replaced", |n, seen| drop(n.put("next", seen)), &["next"]),
    (
        "deleted",
        |n, seen| drop(n.write(&delete("gone", seen))),
        &[],
    ),
];

/// The reply of the first deciding owner got lost; its value was read and replaced or deleted while the
/// second one was asked.
#[test]
fn p3_a_second_attempt_that_comes_late_is_no_sibling_of_what_replaced_the_first() {
    for (what, since, expected) in SINCE {
        let (mut first, mut second, mut third) = (node(1), node(2), node(3));
        let request = keyed(put("value", &NOTHING()));
        first.write(&request).unwrap();
        third.receive(&first);
        let seen = Clock::of(&third.state);
        since(&mut third, &seen);
        let late = second.write(&request).unwrap();
        let alone = second.clone();
        second.receive(&third);
        third.receive(&alone);
        first.receive(&alone);
        assert_eq!(first.values(), ["value"], "{what}: has not heard");
        first.receive(&third);
        for node in [&first, &second, &third] {
            assert_eq!(node.values(), expected, "{what}, at {}", node.name);
        }
        let refused = second.write(&delete("again", &NOTHING())).is_err();
        assert_eq!(refused, expected.is_empty(), "{what}");
        assert!(second.state.context.covers(late.dot));
    }
}

/// Its deciding owner found out only afterwards that nobody had heard of the first attempt.
#[test]
fn an_attempt_that_is_remembered_later_counts_as_one_remembered_at_once() {
    for (what, since, expected) in SINCE {
        let (mut first, mut second) = (node(1), node(2));
        let request = put("value", &NOTHING());
        let once = first.write(&request).unwrap();
        let again = first.write(&keyed(request.clone())).unwrap();
        assert_eq!(
            (again.dot, &again.answer.seen),
            (once.dot, &once.answer.seen)
        );
        assert_eq!(first.state.remembered.len(), 1, "{what}");
        let same = first.write(&keyed(request.clone())).unwrap();
        assert_eq!(same.state, again.state, "{what}: and that once");
        since(&mut first, &once.answer);
        second.write(&keyed(request)).unwrap();
        first.receive(&second);
        assert_eq!(first.values(), expected, "{what}");
    }
}

/// Else it would be a sibling again as soon as the first attempt is forgotten.
#[test]
fn an_attempt_that_came_too_late_goes_with_the_next_write() {
    let (mut first, mut second) = (node(1), node(2));
    let request = keyed(put("value", &NOTHING()));
    let once = first.write(&request).unwrap();
    second.write(&request).unwrap();
    let mut seen = first.put("next", &once.answer);
    first.receive(&second);
    for i in 0..=Reason::Keyed.most() {
        let more = keyed(put(&i.to_string(), &seen));
        seen = first.write(&more).unwrap().answer;
        assert_eq!(first.values(), [i.to_string()]);
    }
    let mut remembered = first.state.remembered.iter();
    assert!(remembered.all(|r| r.dot != once.dot));
    first.receive(&second);
    assert_eq!(first.values().len(), 1, "wherever it comes from");
}

/// The many writes that are remembered only for the sake of a reply, or of their key, must not push
/// out a second attempt: the first may come to light as late as its deciding owner is paused.
#[test]
fn what_is_remembered_for_one_reason_does_not_push_out_another() {
    let (mut silent, mut second) = (node(1), node(2));
    let request = put("value", &NOTHING());
    silent.write(&request).unwrap();
    let mut seen = second.write(&doubtful(request)).unwrap().answer;
    for i in 0..3 * Reason::Remote.most() {
        let more = keyed(put(&i.to_string(), &seen));
        seen = second.write(&more).unwrap().answer;
        second.state.remember_remote(more.request.id, |_| false);
    }
    let expected = 1 + Reason::Remote.most() + Reason::Keyed.most();
    assert_eq!(second.state.remembered.len(), expected);
    second.receive(&silent);
    assert_eq!(second.values(), ["23"]);
}

/// A first attempt that only its deciding owner's side knows was overwritten there, and more often than
/// decisions for other nodes are remembered; the second lives on the other side of a partition. It is
/// recognised if the deciding owner knew that its reply had not been heard.
#[test]
fn an_unconfirmed_decision_is_remembered_however_many_follow() {
    for (is_confirmed, expected) in [(false, vec!["23"]), (true, vec!["23", "value"])] {
        let (mut first, mut second) = (node(1), node(2));
        let request = put("value", &NOTHING());
        let unconfirmed = request.request.id;
        let mut seen = first.write(&request).unwrap().answer;
        first.state.remember_remote(unconfirmed, |_| !is_confirmed);
        second.write(&doubtful(request)).unwrap();
        for i in 0..3 * Reason::Remote.most() {
            let more = put(&i.to_string(), &seen);
            seen = first.write(&more).unwrap().answer;
            let is_unconfirmed = |id| !is_confirmed && id == unconfirmed;
            first.state.remember_remote(more.request.id, is_unconfirmed);
        }
        let kept = Reason::Remote.most() + usize::from(!is_confirmed);
        assert_eq!(first.state.remembered.len(), kept);
        first.receive(&second);
        assert_eq!(first.values(), expected, "confirmed: {is_confirmed}");
    }
}

/// The same after one write, if the two sides hear of each other through a reader's clock alone. The
/// clock names the first attempt once the confirmation of its reply is overdue.
#[test]
fn p3_a_reader_of_later_values_replaces_the_second_attempt_of_an_overdue_decision() {
    for (is_confirmed, expected) in [(false, vec!["last"]), (true, vec!["value", "last"])] {
        let (mut memory, mut first, mut second) =
            (RequestMemory::default(), State::default(), node(2));
        let mut decide_write = |memory: &mut RequestMemory, write: &DecideRequest, seconds| {
            let at = WriteArrival {
                key: Key::new("k".into()).unwrap().hash(),
                bounds: BOUNDS,
                now: Duration::from_secs(seconds),
                is_remote: true,
                lost_since: None,
            };
            let own = Some(writer(1, 1));
            first = memory
                .decide((&first, own), write, at, || writer(1, 1))
                .unwrap()
                .state;
            Clock::of(&first)
        };
        let request = put("value", &NOTHING());
        let seen = decide_write(&mut memory, &request, 0);
        memory.confirm(is_confirmed.then_some(request.request.id).as_slice());
        second.write(&doubtful(request)).unwrap();
        let seen = decide_write(&mut memory, &put("next", &seen), 1);
        second.put("last", &seen);
        assert_eq!(second.values(), expected, "confirmed: {is_confirmed}");
    }
}

/// A node is lost just after it has applied a write, and the client retries elsewhere. The node
/// returns hundreds of writes later.
#[test]
fn p3_what_a_lost_node_did_last_is_recognised_however_many_writes_follow_its_retry() {
    // The loss is noticed in time, or only when a few more writes have been decided.
    for noticed in [0, 3] {
        let (mut lost, mut other) = (node(1), node(2));
        let first = keyed(put("value", &NOTHING()));
        lost.write(&first).unwrap();
        let mut requests = vec![first];
        for i in 0..200 {
            let next = &requests[i];
            let seen = other.write(next).unwrap().answer;
            if i >= noticed {
                other.state.remember_retries(next, |id| {
                    let at = requests.iter().position(|r| r.request.id == id)?;
                    Some(if at < noticed {
                        Moment::JustBefore
                    } else {
                        Moment::Since
                    })
                });
            }
            requests.push(keyed(put(&i.to_string(), &seen)));
        }
        // Those that were under way when the node was lost, and no others.
        let retried = other.state.remembered.iter();
        let retried = retried.filter(|r| r.reason == Reason::Retried);
        let expected: Vec<u128> = requests[..=noticed].iter().map(|r| r.request.id).collect();
        assert_eq!(retried.map(|r| r.request.id).collect::<Vec<_>>(), expected);
        other.receive(&lost);
        assert_eq!(other.values(), ["198"], "noticed after {noticed}");
        lost.receive(&other);
        assert_eq!(lost.values(), ["198"]);
    }
}

#[test]
fn who_has_seen_nothing_since_the_loss_may_ask_again_however_late() {
    let mut other = node(2);
    let seen = other.put("seen by all", &NOTHING());
    let since = |_| Some(Moment::Since);
    for i in 0..5 {
        let request = keyed(put(&i.to_string(), &seen));
        other.write_beside(&request, TimeAndLimits::NONE).unwrap();
        other.state.remember_retries(&request, since);
    }
    let retried = other
        .state
        .remembered
        .iter()
        .filter(|r| r.reason == Reason::Retried);
    assert_eq!(retried.count(), 5);
    let read = Clock::of(&other.state);
    assert!(
        read.remembered.iter().all(|r| r.reason == Reason::Keyed),
        "{read:?}"
    );
}
