//! Reads while owners are away: fallbacks answer with their hints.

use tokio::time::pause;

use super::{Stage, has_stopped, held, not_met, start, start_with, state, sync};
use crate::actors::requests::coordinator::KeyOperation;
use crate::actors::requests::read_coordinator::KeyRead;
use crate::dynamo::fixture::id;
use crate::dynamo::quorum::Fault;
use crate::dynamo::ring::{MemberNumber, OwnerSet};
use crate::testing::fake::{a_read, at_rest, in_time, settle};
use tokio::sync::oneshot;

fn standing_for(place: u16) -> OwnerSet {
    OwnerSet::Fallback(MemberNumber(place))
}

/// The next read must be at this node in this role; it is answered.
async fn read_at(stage: &mut Stage, node: &str, set: OwnerSet, answer: Result<&[u64], Fault>) {
    let (asked, read, reply) = stage.read().await;
    assert_eq!((asked.as_str(), read.context.set), (node, set));
    reply.send(answer.map(held)).unwrap();
}

const HOME: OwnerSet = OwnerSet::Current;

fn stage(owners: &[&str], fallbacks: &[&str]) -> Stage {
    let stage = Stage::sloppy(owners, fallbacks);
    stage.past_the_tenth();
    stage
}

#[actix::test]
async fn p5_fallbacks_are_asked_before_owners_that_are_known_to_be_away() {
    pause();
    let mut stage = stage(&["a", "b", "c"], &["d", "e"]);
    stage.lose(&["b", "c"]);
    let (coordinator, outcome) = start(&stage);
    read_at(&mut stage, "a", HOME, Ok(&[7])).await;
    read_at(&mut stage, "d", standing_for(1), Ok(&[8])).await;
    let answer = outcome.await.unwrap().unwrap();
    let (home, hinted) = (1, 1);
    assert_eq!(answer.acks, at_rest(home, hinted));
    let both = sync(&state(&[7]), &state(&[8]));
    assert_eq!(answer.state, both);
    assert!(has_stopped(&coordinator).await);
    // The owner that lacked the hint is repaired, the fallback is not.
    let (node, _, _answer) = stage.write().await;
    assert_eq!(node, "a");
    stage.assert_quiet();
}

/// This includes the tenth read, which asks all owners. No fallback is asked either: the absent
/// owner may hold a write that other owners are still to receive, and that the fallback has never
/// seen.
#[actix::test]
async fn p5_neither_who_is_away_nor_a_fallback_is_asked_while_the_other_owners_are_enough() {
    pause();
    let mut stage = Stage::sloppy(&["a", "b", "c"], &["d", "e"]);
    stage.lose(&["b"]);
    let (coordinator, outcome) = start(&stage);
    read_at(&mut stage, "a", HOME, Ok(&[7])).await;
    read_at(&mut stage, "c", HOME, Ok(&[])).await;
    assert_eq!(outcome.await.unwrap().unwrap().state, state(&[7]));
    assert!(has_stopped(&coordinator).await);
    stage.write().await.2.send(Ok(())).unwrap();
    settle().await;
    stage.assert_quiet();
}

#[actix::test]
async fn owners_that_fail_are_stood_in_for_when_no_other_owner_is_left() {
    pause();
    let mut stage = stage(&["a", "b", "c"], &["d", "e"]);
    let (_coordinator, outcome) = start(&stage);
    read_at(&mut stage, "a", HOME, Ok(&[7])).await;
    read_at(&mut stage, "b", HOME, Err(Fault::Unreachable)).await;
    read_at(&mut stage, "c", HOME, Err(Fault::Unreachable)).await;
    read_at(&mut stage, "d", standing_for(1), Err(Fault::Overloaded)).await;
    read_at(&mut stage, "e", standing_for(2), Ok(&[])).await;
    let answer = outcome.await.unwrap().unwrap();
    let (home, hinted) = (1, 1);
    assert_eq!(
        (answer.acks, answer.state),
        (at_rest(home, hinted), state(&[7]))
    );
}

#[actix::test]
async fn too_few_owners_and_fallbacks_are_no_quorum() {
    pause();
    let mut stage = stage(&["a", "b", "c"], &["d"]);
    stage.lose(&["b", "c"]);
    let (coordinator, outcome) = start_with(&stage, Some(3));
    read_at(&mut stage, "a", HOME, Ok(&[7])).await;
    read_at(&mut stage, "d", standing_for(1), Ok(&[7])).await;
    read_at(&mut stage, "b", HOME, Err(Fault::Unreachable)).await;
    read_at(&mut stage, "c", HOME, Err(Fault::Unreachable)).await;
    assert_eq!(not_met(outcome.await.unwrap()), (3, 2));
    assert!(has_stopped(&coordinator).await);
}

#[actix::test]
async fn a_strict_read_asks_no_fallback() {
    pause();
    let mut stage = stage(&["a", "b", "c"], &["d", "e"]);
    stage.lose(&["b", "c"]);
    let (reply, outcome) = oneshot::channel();
    let mut read = a_read();
    read.options.strict = true;
    let router = stage.router.clone();
    let strict = KeyRead::new(router, read, in_time(2000), reply).start();
    read_at(&mut stage, "a", HOME, Ok(&[7])).await;
    for node in ["b", "c"] {
        read_at(&mut stage, node, HOME, Err(Fault::Unreachable)).await;
    }
    assert_eq!(not_met(outcome.await.unwrap()), (2, 1));
    assert!(has_stopped(&strict).await);
    stage.assert_quiet();
}

#[actix::test]
async fn p5_the_read_before_a_delete_waits_for_an_owner_and_fails_without_one() {
    for from_owner in [Ok(held(&[7])), Err(Fault::Unreachable)] {
        pause();
        let mut stage = stage(&["a", "b", "c"], &["d", "e"]);
        stage.lose(&["b", "c"]);
        let (reply, mut outcome) = oneshot::channel();
        let (router, has_owner) = (stage.router.clone(), from_owner.is_ok());
        KeyRead::for_write(router, (a_read(), true), in_time(4000), reply).start();
        let (_, _, from_a) = stage.read().await;
        read_at(&mut stage, "d", standing_for(1), Ok(&[])).await;
        // The owner is slow, so another fallback is asked.
        stage.boards.health().of(&id("a")).failed();
        read_at(&mut stage, "e", standing_for(2), Ok(&[])).await;
        settle().await;
        assert!(outcome.try_recv().is_err(), "a may still reply");
        from_a.send(from_owner).unwrap();
        match outcome.await.unwrap() {
            Ok(found) if has_owner => assert_eq!(found.state, state(&[7])),
            failed => assert_eq!((not_met(failed), has_owner), ((1, 0), false)),
        }
        tokio::time::resume();
    }
}

#[actix::test]
async fn p6_fallbacks_alone_show_a_value_while_no_owner_is_reachable_and_never_call_a_key_absent() {
    let rows: [(Fault, &[u64], bool); 3] = [
        (Fault::Unreachable, &[7], true),
        (Fault::Unreachable, &[], false),
        (Fault::Overloaded, &[7], false),
    ];
    for (fault, hint, is_answered) in rows {
        pause();
        let mut stage = stage(&["a", "b", "c"], &["d", "e"]);
        stage.lose(&["b", "c"]);
        let (_coordinator, outcome) = start(&stage);
        read_at(&mut stage, "a", HOME, Err(fault)).await;
        read_at(&mut stage, "d", standing_for(1), Ok(&[])).await;
        read_at(&mut stage, "e", standing_for(2), Ok(hint)).await;
        assert_eq!(
            outcome.await.unwrap().is_ok(),
            is_answered,
            "{fault:?} {hint:?}"
        );
        tokio::time::resume();
    }
}
