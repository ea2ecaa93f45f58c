//! Tests of the admission, with fake replicas and a paused clock.

use std::sync::Arc;

use tokio::time::{Instant, pause};

use super::*;
use crate::actors::requests::handle::{NodeHandle, Readiness};
use crate::actors::view::background::tests::background;
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::{Body, State};
use crate::dynamo::update::WriteKind;
use crate::metrics::operations::Outcome;
use crate::testing::fake::{Stage, a_read, a_write, applied, held, settle, state};
use crate::wire::state::encode_state;

fn admit(stage: &Stage, limit: usize) -> (actix::Addr<Admission>, InFlight) {
    let in_flight = InFlight::at_most(limit);
    let deadlines = Deadlines {
        read: Duration::from_secs(2),
        write: Duration::from_secs(4),
    };
    let router = stage.router.clone();
    let shared = (background(), ActionLog::off());
    let admission = Admission::new(router, in_flight.clone(), deadlines, shared, u128::MAX);
    (admission.start(), in_flight)
}

fn put() -> Write {
    a_write(WriteKind::Put)
}

#[actix::test]
async fn one_request_too_many_is_refused_before_anything_is_sent() {
    pause();
    let mut stage = Stage::new(&["a"], None);
    let (admission, in_flight) = admit(&stage, 1);
    let first = actix::spawn(admission.send(put()));
    let (_, asked, answer) = stage.decide_write().await;
    assert_eq!((in_flight.count(), in_flight.capacity()), (1, 1));
    let write = admission.send(put()).await.unwrap();
    assert!(matches!(write, Err(Failure::Overloaded)), "{write:?}");
    let read = admission.send(a_read()).await.unwrap();
    assert!(matches!(read, Err(Failure::Overloaded)), "{read:?}");
    settle().await;
    stage.assert_quiet();
    assert_eq!(in_flight.count(), 1, "a refusal gives nothing back");
    answer.send(Ok(applied(&State::default(), &asked))).unwrap();
    assert!(first.await.unwrap().unwrap().is_ok());
    assert_eq!(in_flight.count(), 0);
    let read = actix::spawn(admission.send(a_read()));
    let (_, _, answer) = stage.read().await;
    answer.send(Ok(held(&[]))).unwrap();
    assert!(read.await.unwrap().unwrap().is_ok());
    assert_eq!(in_flight.count(), 0);
    let counts = in_flight.counts();
    let ended = [
        (Operation::Put, Outcome::Done, 1),
        (Operation::Put, Outcome::Overloaded, 1),
        (Operation::Get, Outcome::Overloaded, 1),
        (Operation::Get, Outcome::NotFound, 1),
        (Operation::Get, Outcome::Done, 0),
    ];
    for (operation, outcome, times) in ended {
        let counted = counts.outcomes(operation, outcome);
        assert_eq!(counted, times, "{operation:?} {outcome:?}");
    }
    assert_eq!(
        counts.durations(Operation::Put).count(),
        1,
        "of those let in"
    );
    assert_eq!(counts.siblings().steps.first(), Some(&1));
}

#[actix::test]
async fn the_place_of_a_client_that_went_away_is_given_back_with_the_answer() {
    pause();
    let mut stage = Stage::new(&["a"], None);
    let (admission, in_flight) = admit(&stage, 1);
    let client = actix::spawn(admission.send(put()));
    let (_, _, answer) = stage.decide_write().await;
    client.abort();
    settle().await;
    assert_eq!(in_flight.count(), 1, "the write goes on");
    answer.send(Err(Fault::Unreachable)).unwrap();
    settle().await;
    assert_eq!(in_flight.count(), 0);
}

#[actix::test]
async fn only_a_large_record_waits_for_memory_and_for_half_of_its_time() {
    pause();
    let mut stage = Stage::new(&["a"], None);
    let (admission, in_flight) = admit(&stage, 9);
    let pool = stage.router.operations().clone();
    let (others, began) = (pool.charge(1 << 30), Instant::now());
    let refused = actix::spawn(admission.send(put()));
    let answer = stage.decide_write().await.2;
    answer.send(Err(Fault::NoRoom(1 << 20))).unwrap();
    let refused = refused.await.unwrap().unwrap();
    assert!(matches!(refused, Err(Failure::Overloaded)), "{refused:?}");
    assert_eq!(began.elapsed().as_secs(), 2);

    let large = actix::spawn(admission.send(a_read()));
    let answer = stage.read().await.2;
    answer.send(Err(Fault::NoRoom(1 << 20))).unwrap();
    let small = actix::spawn(admission.send(a_read()));
    stage.read().await.2.send(Ok(held(&[]))).unwrap();
    assert!(small.await.unwrap().unwrap().is_ok());
    stage.assert_quiet();
    drop(others);
    let (_, again, answer) = stage.read().await;
    assert!(again.context.room >= Some(1 << 20) && pool.used() == 2 << 20);
    answer.send(Ok(held(&[]))).unwrap();
    assert!(large.await.unwrap().unwrap().is_ok());
    assert_eq!((in_flight.count(), pool.used()), (0, 0));
}

/// A ready node whose replicas are those of the stage.
pub(crate) fn node_handle(stage: &Stage) -> NodeHandle {
    let (to, _) = admit(stage, 9);
    let (read, write) = (to.clone().recipient(), to.clone().recipient());
    let ready = tokio::sync::watch::channel(Readiness::Ready).1;
    NodeHandle::new(read, write, to.recipient(), Arc::default(), ready)
}

#[actix::test]
async fn a_refusal_with_large_values_is_held_back_while_clients_do_not_read() {
    pause();
    for (unsent, bytes, code) in [
        (0, 100_000, "already_exists"),
        (1 << 30, 100, "already_exists"),
        (1 << 30, 100_000, "overloaded"),
    ] {
        let mut stage = Stage::new(&["a", "b", "c"], None);
        stage.past_the_tenth();
        let node = node_handle(&stage);
        let (_others, mut found) = (node.traffic().answers.pool.charge(unsent), state(&[7]));
        found.siblings[0].body = Body::Value(vec![b'1'; bytes].into());
        let replicas = async {
            for _ in 0..2 {
                let answer = stage.read().await.2;
                answer.send(Ok(Some(encode_state(&found)))).unwrap();
            }
        };
        let (refused, ()) = tokio::join!(node.write(a_write(WriteKind::Create)), replicas);
        assert_eq!(refused.unwrap_err().code(), code);
    }
}

#[actix::test]
async fn a_node_without_a_ring_serves_nobody() {
    pause();
    let mut stage = Stage::new(&["a"], None);
    stage.forget_ring();
    let (admission, in_flight) = admit(&stage, 1);
    let write = admission.send(put()).await.unwrap();
    assert!(matches!(write, Err(Failure::NotServing)), "{write:?}");
    let read = admission.send(a_read()).await.unwrap();
    assert!(matches!(read, Err(Failure::NotServing)), "{read:?}");
    assert_eq!(in_flight.count(), 0);
    stage.assert_quiet();
}

#[actix::test]
async fn requests_without_a_key_of_their_own_are_told_apart() {
    pause();
    let mut stage = Stage::new(&["a"], None);
    let (admission, _) = admit(&stage, 9);
    let _pending = [put(), put()].map(|write| actix::spawn(admission.send(write)));
    let (first, second) = (stage.decide_write().await.1, stage.decide_write().await.1);
    assert_ne!(first.write.request.id, second.write.request.id);
    assert!(first.write.remember.is_none() && second.write.remember.is_none());
}
