//! Writes without a clock: where they are decided, and when they are answered (P14).

use super::read_first::{read_first, reading};
use super::*;
use crate::clock::stamp;
use crate::dynamo::record::Condition;
use crate::dynamo::ring::{KeyChange, Level};
use crate::dynamo::update::RefusalKind;
use crate::testing::fake::state;
use crate::wire::state::{decode_state, encode_state};

/// Three owners, of which `b` is the first.
fn led_by_b() -> Stage {
    reading(&["b", "a", "c"])
}

fn without_clock(kind: WriteKind, condition: Condition) -> Write {
    let mut write = a_write(kind);
    (write.operation.clock, write.operation.condition) = (None, condition);
    write
}

#[actix::test]
async fn p14_the_first_owner_judges_the_condition_and_replaces_what_it_holds() {
    pause();
    for kind in [WriteKind::Put, WriteKind::Delete] {
        let (mut stage, before) = (led_by_b(), stamp().0);
        let _started = start(&stage, without_clock(kind, Condition::SomeValue));
        read_first(&mut stage, &[7], &[7]).await;
        let (decider, asked, _) = stage.decide_write().await;
        let terms = asked.write.terms.clone();
        assert_eq!((&*decider, terms.condition), ("b", Condition::SomeValue));
        let until = terms.replaces_until.unwrap();
        assert!(
            (before + 1000..stamp().0 + 1333).contains(&until),
            "{until}"
        );
    }
}

#[actix::test]
async fn p14_a_refusal_waits_until_a_quorum_holds_the_state_that_it_judged() {
    pause();
    for second in [Ok(()), Err(Fault::Overloaded)] {
        let (mut stage, judged) = (led_by_b(), encode_state(&state(&[8])));
        let (_, mut outcome) = start(&stage, a_write(WriteKind::Create));
        read_first(&mut stage, &[], &[]).await;
        let refusal = RefusalKind::ConditionFailed
            .of(decode_state(&judged).unwrap())
            .into();
        stage.decide_write().await.2.send(Ok(refusal)).unwrap();
        for reply in [Ok(()), Err(Fault::Overloaded), second] {
            settle().await;
            assert!(outcome.try_recv().is_err(), "one owner is no quorum");
            let (_, write, answer) = stage.write().await;
            assert_eq!(write.state, judged);
            answer.send(reply).unwrap();
        }
        let failed = failure(outcome.await.unwrap());
        let code = second.map_or("quorum_not_met", |()| "already_exists");
        assert_eq!((failed.code(), failed.applied()), (code, Applied::No));
    }
}

#[actix::test]
async fn a_read_whose_replies_differ_leaves_the_refusal_to_the_decider() {
    pause();
    let mut stage = led_by_b();
    let write = without_clock(WriteKind::Put, Condition::Exactly(vec![1]));
    let _started = start(&stage, write);
    read_first(&mut stage, &[], &[7]).await;
    // Read repair runs beside the decision.
    settle().await;
    assert_eq!(stage.deciders(), ["b"]);
}

#[actix::test]
async fn p2_the_answer_waits_until_a_lost_attempt_can_no_longer_replace_newer_values() {
    pause();
    let (mut stage, began) = (led_by_b(), Instant::now());
    let (_, outcome) = start(&stage, without_clock(WriteKind::Put, Condition::Any));
    read_first(&mut stage, &[], &[]).await;
    let (_, first, answer) = stage.decide_write().await;
    answer.send(Err(Fault::Broken)).unwrap();
    let (_, second, answer) = stage.decide_write().await;
    answer
        .send(Ok(applied(&State::default(), &second)))
        .unwrap();
    for _ in 0..2 {
        stage.write().await.2.send(Ok(())).unwrap();
    }
    assert!(outcome.await.unwrap().is_ok());
    let waited = Instant::now().checked_duration_since(first.context.deadline);
    assert!(
        waited.is_some_and(|more| more.as_millis() < 9),
        "{:?}",
        began.elapsed()
    );
}

#[actix::test]
async fn a_change_goes_to_the_next_owner_only_if_it_cannot_have_been_applied() {
    pause();
    let mut stage = reading(&["b", "a", "c"]);
    let (_, outcome) = start(&stage, a_write(WriteKind::Change));
    read_first(&mut stage, &[], &[]).await;
    for (owner, fault) in [("b", Fault::Unreachable), ("a", Fault::Broken)] {
        let (decider, asked, answer) = stage.decide_write().await;
        assert_eq!(decider, owner);
        assert!(asked.write.terms.is_too_late(stamp().0 + 3000));
        answer.send(Err(fault)).unwrap();
    }
    assert_eq!(failure(outcome.await.unwrap()).applied(), Applied::Unknown);
    assert!(stage.deciders().is_empty());
}

#[actix::test]
async fn a_write_is_refused_without_a_call_while_the_ring_awaits_its_level() {
    pause();
    let mut stage = led_by_b();
    stage.publish(owned_by(&["b", "a", "c"], None).at_level(Level::Handover));
    let failed = failure(start(&stage, put()).1.await.unwrap());
    assert!(matches!(failed, Failure::AwaitsLevel(_)), "{failed:?}");
    assert_eq!(
        (failed.code(), failed.applied()),
        ("not_ready", Applied::No)
    );
    stage.assert_quiet();
}

#[actix::test]
async fn a_put_without_a_clock_that_came_too_late_for_its_siblings_goes_to_the_next_owner() {
    pause();
    let mut stage = led_by_b();
    let _started = start(&stage, without_clock(WriteKind::Put, Condition::Any));
    read_first(&mut stage, &[], &[]).await;
    let refusal = RefusalKind::TooManySiblings.of(state(&[7, 8])).into();
    stage.decide_write().await.2.send(Ok(refusal)).unwrap();
    settle().await;
    assert_eq!(stage.deciders(), ["a"]);
}

#[actix::test]
async fn p2_a_write_is_not_decided_under_a_ring_that_has_closed_its_key() {
    pause();
    let mut stage = led_by_b();
    let (_coordinator, outcome) = start(&stage, put());
    let (_, _, answer) = stage.decide_write().await;
    stage.move_keys(&[KeyChange::Close]);
    answer.send(Err(Fault::StaleRing)).unwrap();
    assert!(matches!(failure(outcome.await.unwrap()), Failure::Moved));
    stage.assert_quiet();
}
