//! Writes that another node may have done before, when nobody knows yet that it is lost or since.

use std::time::Duration;

use tokio::time::advance;

use super::fixture::{applied, put, write, written};
use super::hints::owned_by;
use crate::actors::view::replica::ReplicaDecide;
use crate::dynamo::fixture::id;
use crate::dynamo::node_id::Incarnation;
use crate::dynamo::quorum::{Fault, Objection};
use crate::dynamo::record::TimeAndLimits;
use crate::dynamo::update::decide;
use crate::dynamo::version::{Clock, Reason, WriterId};

fn keyed(seen: Clock) -> ReplicaDecide {
    let mut asked = put("k", "1", seen);
    asked.edit().remember = Some(Reason::Keyed);
    asked
}

/// P3. An owner is lost after it has decided a write, and the balancer repeats that here.
#[actix::test]
async fn p3_a_write_that_a_lost_owner_may_have_done_is_remembered_however_many_follow() {
    tokio::time::pause();
    let (_, run) = owned_by(&["n1", "n2", "n3"]);
    let (mut seen, mut ids) = (Clock::default(), Vec::new());
    for i in 0..40 {
        advance(Duration::from_millis(700)).await;
        match i {
            5 => run.boards.health().of(&id("n3")).failed(),
            30 => run.boards.health().of(&id("n3")).answered(Duration::ZERO),
            _ => {}
        }
        let asked = keyed(seen);
        ids.push(asked.write.request.id);
        seen = applied(run.decide_write(asked).await.unwrap()).answer;
    }
    let state = run.state("k").unwrap();
    let retried = state
        .remembered
        .iter()
        .filter(|r| r.reason == Reason::Retried);
    let retried: Vec<u128> = retried.map(|r| r.request.id).collect();
    assert_eq!(
        retried,
        ids[1..=5],
        "four of them before anybody knew of the loss"
    );
}

/// P3. An owner falls silent after it has decided a write. Its client retries here and continues at
/// once. The owner returns before its loss is noticed.
#[actix::test]
async fn p3_a_write_that_comes_late_is_remembered_however_many_follow_at_once() {
    tokio::time::pause();
    let (_, run) = owned_by(&["n1", "n2", "n3"]);
    let before = applied(run.decide_write(keyed(Clock::default())).await.unwrap());
    advance(Duration::from_millis(400)).await;
    let again = keyed(before.answer);
    let mut silent = written(7, 1, 1);
    silent.siblings[0].request = again.write.request;
    let mut seen = applied(run.decide_write(again).await.unwrap()).answer;
    let other = WriterId {
        incarnation: Incarnation(8),
        ordinal: 1,
    };
    for i in 0..200 {
        advance(Duration::from_millis(200)).await;
        let next = keyed(seen);
        seen = if i % 2 == 0 {
            applied(run.decide_write(next).await.unwrap()).answer
        } else {
            let state = run.state("k").unwrap();
            let elsewhere = decide(
                &state,
                Some(other),
                &next.write,
                TimeAndLimits::NONE,
                || other,
            )
            .unwrap();
            let copy = run.keeper.send(write("k", &elsewhere.state)).await.unwrap();
            assert_eq!(copy, Ok(()));
            elsewhere.answer
        };
    }
    let copy = run.keeper.send(write("k", &silent)).await.unwrap();
    assert_eq!(copy, Ok(()));
    let state = run.state("k").unwrap();
    assert_eq!(state.live().len(), 1, "{state:?}");
    let late = state.remembered.iter().filter(|r| r.reason == Reason::Late);
    assert_eq!(late.count(), 2, "it, and the first of all");
}

#[actix::test]
async fn p14_an_owner_stores_two_racing_writes_and_confirms_only_the_first() {
    let (_, run) = owned_by(&["n1", "n2", "n3"]);
    for (incarnation, expected) in [(7, Ok(())), (8, Err(Fault::Objects(Objection::Rival)))] {
        let state = written(incarnation, 1, 1);
        let mut exclusive = write("k", &state);
        exclusive.context.claimant = state.context.writers().next();
        assert_eq!(run.keeper.send(exclusive).await.unwrap(), expected);
    }
    assert_eq!(run.state("k").unwrap().siblings.len(), 2);
}
