//! Writes without a clock at their deciding owner (P14).

use super::fixture::{Run, apply, minted, put};
use super::hints::owned_by;
use crate::actors::store::store_keeper::StoreOp;
use crate::actors::view::replica::{MintReply, ReplicaMint};
use crate::clock::stamp;
use crate::dynamo::version::{Body, Clock, Condition, Reason, WriteKind};
use crate::dynamo::version::{Edit, ValueChange};
use crate::limits::SIBLINGS_MAX;

/// A put that replaces every value, if it is decided within a minute.
fn latest(value: &'static str) -> ReplicaMint {
    let mut put = put("k", value, Clock::default());
    put.mint.terms.replaces_until = Some(stamp().0 + 60_000);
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
        minted(run.mint(latest("1")).await.unwrap());
        let tag = run.state("k").unwrap().tag();
        let (mut first, mut second) = (latest("2"), latest("3"));
        let delete = if is_delete_first {
            &mut first
        } else {
            &mut second
        };
        (delete.mint.kind, delete.mint.body) = (WriteKind::Delete, Body::Tombstone);
        for write in [&mut first, &mut second] {
            write.mint.terms.condition = Condition::Exactly(vec![tag]);
        }
        minted(run.mint(first).await.unwrap());
        let refused = run.mint(second).await.unwrap();
        assert!(
            matches!(refused, MintReply::AlreadyExists(_)),
            "{refused:?}"
        );
        assert_eq!(values(&run).is_empty(), is_delete_first);
    }
}

#[actix::test]
async fn p2_a_late_attempt_replaces_nothing_that_its_coordinator_had_not_read() {
    let (_, run) = owned_by(&["n1", "n2", "n3"]);
    let mut late = latest("3");
    late.mint.terms.replaces_until = Some(stamp().0 - 1);
    for write in [latest("1"), latest("2"), late] {
        minted(run.mint(write).await.unwrap());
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
        for mut write in writes {
            write.mint.remember = remember;
            let mut batch = apply(vec![StoreOp::Mint(write.clone())]);
            assert!(run.keeper.send(batch).await.unwrap()[0].is_ok());
            batch = apply(Vec::new());
            batch.heard.push(write.mint.request.id);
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
        expired.mint.body = Body::Expiring("1".into(), stamp().0 - 1);
        minted(run.mint(expired).await.unwrap());
    }
    // This replica alone may have missed a renewal. Its refusal makes the coordinator read first.
    let mut write = put("k", "2", Clock::default());
    let refused = run.mint(write.clone()).await.unwrap();
    assert!(matches!(refused, MintReply::TooManySiblings(_)));
    write.mint.merged = Some(Box::default());
    assert_eq!(minted(run.mint(write).await.unwrap()).siblings, 1);
}

#[actix::test]
async fn a_change_that_arrives_after_its_deadline_is_refused() {
    let (_, run) = owned_by(&["n1", "n2", "n3"]);
    for (deadline, is_in_time) in [(stamp().0 - 1, false), (stamp().0 + 60_000, true)] {
        let mut write = put("k", "1", Clock::default());
        let add = ValueChange {
            edit: Some(Edit::add(1)),
            ..ValueChange::default()
        };
        (write.mint.kind, write.mint.body) = (WriteKind::Change, Body::Tombstone);
        (write.mint.terms.change, write.mint.terms.deadline) = (Some(add.into()), Some(deadline));
        assert_eq!(run.mint(write).await.is_ok(), is_in_time);
        assert_eq!(run.state("k").is_some(), is_in_time);
    }
}
