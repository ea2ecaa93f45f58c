//! Writes that read a quorum first: creates, deletes, and those that may be retries.

use tokio::time::pause;

use super::{Outcome, failure, not_met, put, start};
use crate::actors::requests::request::{Applied, Failure};
use crate::actors::view::replica::DecideReply;
use crate::dynamo::command::Returned;
use crate::dynamo::fixture::id;
use crate::dynamo::quorum::{Fault, Objection};
use crate::dynamo::record::{Sibling, State, sync};
use crate::dynamo::update::{RefusalKind, WriteKind, WriteRefusal};
use crate::dynamo::version::{Clock, Reason, RequestId};
use crate::testing::fake::{Stage, a_write, applied, has_stopped, held, settle, state};
use crate::wire::state::{decode_state, encode_state};

/// Owners that refuse comparisons, so that a read follows.
pub(super) fn reading(owners: &[&str]) -> Stage {
    let mut stage = Stage::new(owners, None);
    stage.refuses_comparisons = true;
    stage.past_the_tenth();
    stage
}

/// Answers the first read of a write: the two owners asked first hold these.
pub(super) async fn read_first(stage: &mut Stage, a: &[u64], b: &[u64]) {
    for incarnations in [a, b] {
        let (_, _, answer) = stage.read().await;
        answer.send(Ok(held(incarnations))).unwrap();
    }
}

/// Answers a decision as a replica with this record would, and the merges after it.
async fn done(stage: &mut Stage, outcome: Outcome, record: &State) -> (State, usize) {
    let (_, asked, answer) = stage.decide_write().await;
    answer.send(Ok(applied(record, &asked))).unwrap();
    for _ in 0..2 {
        let (_, _, answer) = stage.write().await;
        answer.send(Ok(())).unwrap();
    }
    let answer = outcome.await.unwrap().unwrap();
    (
        asked.write.read.state().cloned().unwrap_or_default(),
        answer.siblings,
    )
}

#[actix::test]
async fn a_create_on_a_value_that_a_quorum_holds_is_refused_without_a_decision() {
    pause();
    let mut stage = reading(&["a", "b", "c"]);
    let (coordinator, outcome) = start(&stage, a_write(WriteKind::Create));
    read_first(&mut stage, &[7], &[7]).await;
    let Failure::Refused(
        WriteRefusal {
            kind: RefusalKind::AlreadyExists,
            state: seen,
        },
        acks,
    ) = failure(outcome.await.unwrap())
    else {
        panic!("not refused for the value")
    };
    assert_eq!((*seen, acks.home), (state(&[7]), 2));
    assert!(has_stopped(&coordinator).await);
    stage.assert_quiet();
}

#[actix::test]
async fn a_create_takes_what_the_quorum_saw_to_its_decider_which_may_know_more() {
    pause();
    let mut stage = reading(&["a", "b", "c"]);
    let (_coordinator, outcome) = start(&stage, a_write(WriteKind::Create));
    read_first(&mut stage, &[], &[]).await;
    let (_, asked, answer) = stage.decide_write().await;
    assert_eq!(asked.write.read.state(), Some(&State::default()));
    let other = encode_state(&state(&[8]));
    answer
        .send(Ok(RefusalKind::ConditionFailed
            .of(decode_state(&other).unwrap())
            .into()))
        .unwrap();
    for _ in 0..2 {
        stage.write().await.2.send(Ok(())).unwrap();
    }
    let refused = failure(outcome.await.unwrap());
    assert!(
        matches!(&refused, Failure::Refused(refusal, acks)
            if *refusal == RefusalKind::AlreadyExists.of(state(&[8])) && acks.home == 2),
        "{refused:?}"
    );
}

/// Racing creates through different nodes meet at one deciding owner, which lets one of them win.
#[actix::test]
async fn a_create_goes_to_the_first_reachable_owner_in_the_order_of_the_ring() {
    let rows: [(&[&str], &[&str], &str); 3] = [
        (&["b", "a", "c"], &[], "b"),
        (&["b", "a", "c"], &["b"], "a"),
        (&["c", "b", "a"], &["c"], "b"),
    ];
    for (owners, dead, expected) in rows {
        pause();
        let mut stage = Stage::new(owners, None);
        stage.past_the_tenth();
        for node in dead {
            stage.boards.health().of(&id(node)).failed();
        }
        let (_create, _outcome) = start(&stage, a_write(WriteKind::Create));
        read_first(&mut stage, &[], &[]).await;
        assert_eq!(
            stage.decide_write().await.0,
            expected,
            "{owners:?} without {dead:?}"
        );
        let (_put, _outcome) = start(&stage, put());
        assert_eq!(stage.decide_write().await.0, "a", "a put is fastest here");
        tokio::time::resume();
    }
}

#[actix::test]
async fn a_delete_with_nothing_to_delete_is_not_found_and_writes_nothing() {
    pause();
    let mut stage = reading(&["a", "b", "c"]);
    let (coordinator, outcome) = start(&stage, a_write(WriteKind::Delete));
    read_first(&mut stage, &[], &[]).await;
    let failed = failure(outcome.await.unwrap());
    assert!(
        matches!(&failed, Failure::Refused(refusal, acks) if refusal.kind == RefusalKind::NotFound(Box::default()) && acks.home == 2),
        "{failed:?}"
    );
    assert!(has_stopped(&coordinator).await);
    stage.assert_quiet();
}

#[actix::test]
async fn a_delete_with_news_in_its_clock_is_decided_although_nothing_lives() {
    pause();
    let mut stage = reading(&["a", "b", "c"]);
    let mut delete = a_write(WriteKind::Delete);
    delete.operation.clock = Some(state(&[7]).context.into());
    let (_coordinator, outcome) = start(&stage, delete);
    read_first(&mut stage, &[], &[]).await;
    assert_eq!(done(&mut stage, outcome, &State::default()).await.1, 0);
}

#[actix::test]
async fn a_delete_at_a_decider_that_does_not_know_the_time_covers_only_what_the_quorum_sees() {
    pause();
    let mut stage = reading(&["a", "b", "c"]);
    let (_coordinator, outcome) = start(&stage, a_write(WriteKind::Delete));
    read_first(&mut stage, &[7], &[7]).await;
    // The deciding owner knows a second value, which the first read did not see.
    let (merged, left) = done(&mut stage, outcome, &state(&[7, 8])).await;
    assert_eq!((merged, left), (state(&[7]), 1));
}

#[actix::test]
async fn a_first_read_without_a_quorum_ends_the_write_unapplied() {
    pause();
    let mut stage = reading(&["a", "b", "c"]);
    let (coordinator, outcome) = start(&stage, a_write(WriteKind::Create));
    for _ in 0..3 {
        let (_, _, answer) = stage.read().await;
        drop(answer.send(Err(Fault::Broken)));
    }
    assert_eq!(not_met(outcome.await.unwrap()), (2, 0, Applied::No));
    assert!(has_stopped(&coordinator).await);
}

#[actix::test]
async fn p14_a_create_needs_a_majority_of_the_owners_even_with_a_quorum_of_one() {
    let rival = Err(Fault::Objects(Objection::Rival));
    for last in [Ok(()), rival] {
        pause();
        let mut stage = reading(&["a", "b", "c"]);
        let mut write = a_write(WriteKind::Create);
        write.options.quorum = Some(1);
        let (_coordinator, mut outcome) = start(&stage, write);
        read_first(&mut stage, &[], &[]).await;
        let (_, asked, answer) = stage.decide_write().await;
        answer.send(Ok(applied(&State::default(), &asked))).unwrap();
        for reply in [rival, last] {
            settle().await;
            assert!(outcome.try_recv().is_err(), "one owner has confirmed it");
            stage.write().await.2.send(reply).unwrap();
        }
        match outcome.await.unwrap() {
            Ok(_) => assert_eq!(last, Ok(())),
            Err(failure) => assert!(last.is_err() && matches!(failure, Failure::Contested(_))),
        }
        tokio::time::resume();
    }
}

/// What the owners that are away hold is neither seen nor covered: it stays beside what is written.
#[actix::test]
async fn p5_with_a_quorum_of_one_a_put_or_a_delete_succeeds_at_the_only_owner_that_is_there() {
    for kind in [WriteKind::Put, WriteKind::Delete] {
        pause();
        let mut stage = reading(&["a", "b", "c"]);
        let mut write = a_write(kind);
        write.options.quorum = Some(1);
        write.operation.request = Some(RequestId {
            id: 5,
            fingerprint: 50,
        });
        let (coordinator, outcome) = start(&stage, write);
        let here = if kind == WriteKind::Delete {
            state(&[7])
        } else {
            State::default()
        };
        for expected in ["a", "b", "c"] {
            let (node, _, answer) = stage.read().await;
            assert_eq!(node, expected);
            let is_here = (node == "a").then(|| Some(encode_state(&here)));
            answer.send(is_here.ok_or(Fault::Unreachable)).unwrap();
        }
        let (_, asked, answer) = stage.decide_write().await;
        answer.send(Ok(applied(&here, &asked))).unwrap();
        let mut written = State::default();
        for _ in 0..2 {
            let (_, write, answer) = stage.write().await;
            written = decode_state(&write.state).unwrap();
            answer.send(Err(Fault::Unreachable)).unwrap();
        }
        let acks = outcome.await.unwrap().unwrap().acks;
        assert_eq!((acks.home, acks.hinted), (1, 0), "{kind:?}");
        let elsewhere = sync(&written, &state(&[8]));
        let is_kept = |s: &Sibling| state(&[8]).holds(s.dot);
        assert!(elsewhere.siblings.iter().any(is_kept), "{kind:?}");
        assert!(!elsewhere.siblings.iter().any(|s| here.holds(s.dot)));
        assert!(has_stopped(&coordinator).await);
        tokio::time::resume();
    }
}

#[actix::test]
async fn a_first_read_that_takes_all_the_time_ends_the_write_unapplied() {
    pause();
    let mut stage = Stage::new(&["a", "b", "c"], None);
    let (coordinator, outcome) = start(&stage, a_write(WriteKind::Create));
    let _kept_back = [stage.read().await, stage.read().await, stage.read().await];
    let failed = failure(outcome.await.unwrap());
    assert!(
        matches!(
            failed,
            Failure::DeadlineExceeded(Applied::No) | Failure::QuorumNotMet(_, Applied::No, _)
        ),
        "{failed:?}"
    );
    assert!(has_stopped(&coordinator).await);
    assert_eq!(stage.router.view().epoch(), 5);
}

#[actix::test]
async fn a_retry_with_the_same_idempotency_key_answers_as_the_first_did() {
    let kinds = [WriteKind::Create, WriteKind::Put, WriteKind::Delete];
    for kind in kinds {
        pause();
        let mut stage = Stage::new(&["a", "b", "c"], None);
        let mut write = a_write(kind);
        write.operation.request = Some(RequestId {
            id: 5,
            fingerprint: 50,
        });
        if kind == WriteKind::Delete {
            write.operation.clock = Some(state(&[7]).context.into());
        }
        let mut record = State::default();
        let mut clocks = Vec::new();
        for attempt in 0..2 {
            let (_coordinator, outcome) = start(&stage, write.clone());
            let readers = if attempt == 0 { 3 } else { 2 };
            for _ in 0..readers {
                let (_, _, answer) = stage.read().await;
                answer.send(Ok(Some(encode_state(&record)))).unwrap();
            }
            let (_, asked, answer) = stage.decide_write().await;
            assert!(asked.write.remember == Some(Reason::Keyed) && asked.write.request.id == 5);
            answer.send(Ok(applied(&record, &asked))).unwrap();
            for _ in 0..2 {
                let (_, merge, answer) = stage.write().await;
                let sent = decode_state(&merge.state).unwrap();
                record = sync(&record, &sent);
                answer.send(Ok(())).unwrap();
            }
            clocks.push(outcome.await.unwrap().unwrap().clock);
        }
        assert_eq!(clocks[0], clocks[1], "{kind:?}");
        assert_eq!(record.siblings.len(), 1, "{kind:?} added nothing");
        tokio::time::resume();
    }
}

#[actix::test]
async fn an_idempotency_key_of_another_request_is_refused() {
    pause();
    let mut stage = Stage::new(&["a", "b", "c"], None);
    let mut write = put();
    write.operation.request = Some(RequestId {
        id: 5,
        fingerprint: 50,
    });
    let (coordinator, outcome) = start(&stage, write);
    for _ in 0..3 {
        let (_, _, answer) = stage.read().await;
        drop(answer.send(Ok(held(&[]))));
    }
    let (_, asked, answer) = stage.decide_write().await;
    assert_eq!(asked.write.seen, Clock::default());
    answer
        .send(Ok(WriteRefusal::from(RefusalKind::RequestReused).into()))
        .unwrap();
    let failed = failure(outcome.await.unwrap());
    assert!(
        failed.code() == RefusalKind::RequestReused.code(),
        "{failed:?}"
    );
    assert!(has_stopped(&coordinator).await);
}

/// The values to merge come from a quorum, and the acknowledgements show that.
#[actix::test]
async fn one_sibling_too_many_is_told_with_what_a_quorum_has_to_merge() {
    pause();
    let full = |values| Ok(RefusalKind::TooManySiblings.of(state(values)).into());
    for (again, readable) in [(full(&[1, 2, 3]), true), (Err(Fault::Damaged), false)] {
        let mut stage = reading(&["a", "b", "c"]);
        let (coordinator, mut outcome) = start(&stage, put());
        let (_, _, answer) = stage.decide_write().await;
        answer.send(full(&[1, 2])).unwrap();
        read_first(&mut stage, &[1, 2, 3], &[1, 2, 3]).await;
        let (_, asked, answer) = stage.decide_write().await;
        assert_eq!(asked.write.read.state(), Some(&state(&[1, 2, 3])));
        assert!(outcome.try_recv().is_err(), "no quorum has answered");
        answer.send(again).unwrap();
        if !readable {
            stage
                .decide_write()
                .await
                .2
                .send(Err(Fault::Damaged))
                .unwrap();
        }
        let outcome = outcome.await.unwrap();
        if readable {
            let failed = failure(outcome);
            assert!(
                matches!(&failed, Failure::Refused(WriteRefusal { kind: RefusalKind::TooManySiblings, state: seen }, acks)
                    if seen.live().len() == 3 && acks.home == 2),
                "{failed:?}"
            );
        } else {
            assert_eq!(not_met(outcome).2, Applied::No);
        }
        assert!(has_stopped(&coordinator).await);
        stage.assert_quiet();
    }
}

/// Before: a create whose first deciding owner fell silent was answered 409 when the second one knew of
/// another value; its own came to light later all the same.
#[actix::test]
async fn p6_a_refusal_after_a_decision_that_may_have_happened_leaves_the_outcome_unknown() {
    let held = || state(&[8]);
    let rows: [(_, DecideReply); 4] = [
        (
            WriteKind::Create,
            RefusalKind::ConditionFailed.of(held()).into(),
        ),
        (WriteKind::Delete, WriteRefusal::not_found(held()).into()),
        (
            WriteKind::Create,
            RefusalKind::TooManySiblings.of(held()).into(),
        ),
        (
            WriteKind::Create,
            WriteRefusal::from(RefusalKind::RequestReused).into(),
        ),
    ];
    for (kind, refusal) in rows {
        for (fault, expected) in [(Fault::TimedOut, true), (Fault::Unreachable, false)] {
            pause();
            let mut stage = reading(&["a", "b", "c"]);
            let (_coordinator, outcome) = start(&stage, a_write(kind));
            let incarnations: &[u64] = if kind == WriteKind::Delete { &[7] } else { &[] };
            read_first(&mut stage, incarnations, incarnations).await;
            let (_, _, answer) = stage.decide_write().await;
            answer.send(Err(fault)).unwrap();
            let (_, _, answer) = stage.decide_write().await;
            answer.send(Ok(refusal.clone())).unwrap();
            let failed = failure(outcome.await.unwrap());
            let unknown = matches!(failed, Failure::QuorumNotMet(_, Applied::Unknown, _));
            assert_eq!(unknown, expected, "{refusal:?} after {fault:?}: {failed:?}");
            tokio::time::resume();
        }
    }
}

#[actix::test]
async fn p6_a_delete_that_finds_only_expired_values_is_unknown_after_a_silent_attempt() {
    pause();
    for (fault, expected) in [
        (Fault::TimedOut, Applied::Unknown),
        (Fault::Unreachable, Applied::No),
    ] {
        let mut stage = reading(&["a", "b", "c"]);
        let (_coordinator, outcome) = start(&stage, a_write(WriteKind::Delete));
        read_first(&mut stage, &[7], &[7]).await;
        stage.decide_write().await.2.send(Err(fault)).unwrap();
        let (_, asked, answer) = stage.decide_write().await;
        let mut reply = applied(&state(&[7]), &asked);
        if let DecideReply::Applied(write) = &mut reply {
            write.returned.push(Returned::Number(0));
        }
        answer.send(Ok(reply)).unwrap();
        for _ in 0..2 {
            stage.write().await.2.send(Ok(())).unwrap();
        }
        assert_eq!(failure(outcome.await.unwrap()).applied(), expected);
    }
}
