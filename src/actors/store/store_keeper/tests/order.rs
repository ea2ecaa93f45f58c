//! Writes without a clock at their deciding owner (P14).

use super::fixture::{Run, applied, apply, put};
use super::hints::owned_by;
use crate::actors::store::store_keeper::StoreOp;
use crate::actors::view::replica::{DecideReply, ReplicaDecide};
use crate::clock::stamp;
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::{Body, Condition};
use crate::dynamo::record::{Edit, ValueChange};
use crate::dynamo::update::{PriorRead, RefusalKind, WriteOp, WriteRefusal};
use crate::dynamo::version::{Clock, Reason};
use crate::limits::SIBLINGS_MAX;
use crate::testing::fake::state;

/// A put that replaces every value, if it is decided within a minute.
fn latest(value: &'static str) -> ReplicaDecide {
    let mut put = put("k", value, Clock::default());
    put.edit().terms.replaces_until = Some(stamp().0 + 60_000);
    put
}

fn values(run: &Run) -> Vec<String> {
    let state = run.state("k").unwrap();
    let live = state.live().into_iter();
    live.map(|(_, value)| String::from_utf8_lossy(value).into_owned())
        .collect()
}

#[actix::test]
async fn p14_of_a_delete_and_a_put_with_one_condition_the_second_is_refused() {
    for is_delete_first in [true, false] {
        let (_, run) = owned_by(&["n1", "n2", "n3"]);
        applied(run.decide_write(latest("1")).await.unwrap());
        let tag = run.state("k").unwrap().tag();
        let (mut first, mut second) = (latest("2"), latest("3"));
        let delete = if is_delete_first {
            &mut first
        } else {
            &mut second
        };
        delete.edit().op = WriteOp::Delete;
        for asked in [&mut first, &mut second] {
            asked.edit().terms.condition = Condition::Exactly(vec![tag]);
        }
        applied(run.decide_write(first).await.unwrap());
        let refused = run.decide_write(second).await.unwrap();
        assert!(
            matches!(
                refused,
                DecideReply::Refused(
                    WriteRefusal {
                        kind: RefusalKind::ConditionFailed,
                        ..
                    },
                    _
                )
            ),
            "{refused:?}"
        );
        assert_eq!(values(&run).is_empty(), is_delete_first);
    }
}

#[actix::test]
async fn p2_a_late_attempt_replaces_nothing_that_its_coordinator_had_not_read() {
    let (_, run) = owned_by(&["n1", "n2", "n3"]);
    let mut late = latest("3");
    late.edit().terms.replaces_until = Some(stamp().0 - 1);
    for write in [latest("1"), latest("2"), late] {
        applied(run.decide_write(write).await.unwrap());
    }
    assert_eq!(values(&run), ["2", "3"]);
}

#[actix::test]
async fn p2_a_write_that_comes_again_after_many_others_replaces_nothing() {
    for remember in [Some(Reason::Keyed), None] {
        let (_, run) = owned_by(&["n1", "n2", "n3"]);
        let mut writes: Vec<_> = (0..100).map(|_| latest("2")).collect();
        writes.insert(0, latest("1"));
        writes.push(writes[0].clone());
        for mut asked in writes {
            asked.edit().remember = remember;
            let mut batch = apply(vec![StoreOp::Decide(asked.clone())]);
            assert!(run.keeper.send(batch).await.unwrap()[0].is_ok());
            batch = apply(Vec::new());
            batch.confirmed.push(asked.write.request.id);
            run.keeper.send(batch).await.unwrap();
        }
        assert_eq!(values(&run), ["2"], "{remember:?}");
    }
}

#[actix::test]
async fn expired_values_do_not_count_towards_the_limit_of_siblings() {
    let (_, run) = owned_by(&["n1", "n2", "n3"]);
    for _ in 0..SIBLINGS_MAX {
        let mut expired = put("k", "1", Clock::default());
        expired.edit().op = WriteOp::Put(Body::Expiring("1".into(), stamp().0 - 1));
        applied(run.decide_write(expired).await.unwrap());
    }
    // This replica alone may have missed a renewal. Its refusal makes the coordinator read first.
    let mut asked = put("k", "2", Clock::default());
    let refused = run.decide_write(asked.clone()).await.unwrap();
    assert!(matches!(
        refused,
        DecideReply::Refused(
            WriteRefusal {
                kind: RefusalKind::TooManySiblings,
                ..
            },
            _
        )
    ));
    asked.edit().read = PriorRead::Merged(Box::default());
    assert_eq!(applied(run.decide_write(asked).await.unwrap()).siblings, 1);
}

#[actix::test]
async fn a_change_that_arrives_after_its_deadline_is_refused() {
    let (_, run) = owned_by(&["n1", "n2", "n3"]);
    for (deadline, is_in_time) in [(stamp().0 - 1, false), (stamp().0 + 60_000, true)] {
        let mut asked = put("k", "1", Clock::default());
        let add = ValueChange {
            edit: Some(Edit::add(1)),
            ..ValueChange::default()
        };
        asked.edit().op = WriteOp::Change(add.into());
        asked.edit().terms.deadline = Some(deadline);
        assert_eq!(run.decide_write(asked).await.is_ok(), is_in_time);
        assert_eq!(run.state("k").is_some(), is_in_time);
    }
}

#[actix::test]
async fn p14_after_a_comparison_only_an_owner_that_knows_as_much_and_is_in_time_decides() {
    let (_, run) = owned_by(&["n1", "n2", "n3"]);
    applied(run.decide_write(latest("1")).await.unwrap());
    let (known, now) = (run.state("k").unwrap().context, stamp().0);
    let rows = [
        (state(&[7]).context, now + 60_000, Err(Fault::Behind), "1"),
        (known.clone(), now - 1, Err(Fault::Behind), "1"),
        (known, now + 60_000, Ok(()), "2"),
    ];
    for (others, until, outcome, value) in rows {
        let mut asked = latest("2");
        asked.edit().read = PriorRead::Compared(others);
        asked.edit().terms.replaces_until = Some(until);
        assert_eq!(run.decide_write(asked).await.map(drop), outcome);
        assert_eq!(values(&run), [value]);
    }
}
