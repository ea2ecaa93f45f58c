//! Writes that leave the store before their sync, and what a crash then does to dots.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::fixture::{Run, apply, put, run, run_with, write, written};
use crate::actors::store::store_keeper::{CloseStore, StoreOp};
use crate::actors::view::replica::{Ahead, DecideReply, UnsyncedNotice};
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::{MAX_WRITERS_UNSYNCED, State};
use crate::dynamo::version::Clock;
use crate::storage::Durability;
use crate::testing::fake_engine::FakeEngine;
use crate::wire::peer::Done;
use crate::wire::state::decode_state;

/// Replaces the value of k. Gives the state that went ahead, and whether the store has answered.
async fn put_ahead(run: &Run) -> (Option<State>, bool) {
    let (tell, told) = UnsyncedNotice::new();
    let mut write = put("k", "2", Clock::of(&run.state("k").unwrap_or_default()));
    write.ahead = Ahead::Message(tell);
    let is_answered = run.keeper.send(write).await.is_ok();
    let state = told
        .await
        .ok()
        .map(|applied| decode_state(&applied.state).unwrap());
    (state, is_answered)
}

/// Another node's put of k, which may be answered before the sync.
fn remote_put() -> StoreOp {
    let mut write = put("k", "2", Clock::default());
    write.ahead = Ahead::Reply;
    StoreOp::Decide(write)
}

#[actix::test]
async fn a_fast_disk_syncs_before_its_reply() {
    let engine = Arc::new(FakeEngine::default());
    let node = run_with(engine, Durability::Always, Duration::MAX);
    let replies = node.keeper.send(apply(vec![remote_put()])).await.unwrap();
    let is_synced = matches!(replies[..], [Ok(Done::Decide(DecideReply::Applied(_)))]);
    assert!(is_synced, "{replies:?}");
}

#[actix::test]
async fn a_dot_in_a_reply_before_a_failed_sync_is_not_used_again() {
    for failure in [1, 2] {
        let engine = Arc::new(FakeEngine::default());
        let mut node = run(engine.clone(), Durability::Always);
        node.put("k", Clock::default()).await;
        engine.failure.store(failure, Ordering::SeqCst);
        let replies = node.keeper.send(apply(vec![remote_put()])).await.unwrap();
        let [Ok(Done::Decide(DecideReply::Unsynced(lost)))] = &replies[..] else {
            panic!("no reply before the sync: {replies:?}")
        };
        engine.failure.store(0, Ordering::SeqCst);
        if failure == 2 {
            node = run(engine, Durability::Always);
        }
        let lost = decode_state(&lost.state).unwrap();
        let (_, dot) = node.put("k", Clock::default()).await;
        assert!(!lost.context.covers(dot), "{failure}: {dot:?}");
        // The coordinator sends the state to its deciding owner too, which stores it then.
        assert_eq!(node.keeper.send(write("k", &lost)).await, Ok(Ok(())));
        assert_eq!(node.state("k").unwrap().live().len(), 3);
    }
}

#[actix::test]
async fn a_batch_with_any_other_operation_is_answered_after_its_sync() {
    let engine = Arc::new(FakeEngine::default());
    let node = run(engine.clone(), Durability::Always);
    node.put("k", Clock::default()).await;
    engine.failure.store(1, Ordering::SeqCst);
    let other = StoreOp::Write(write("other", &written(7, 1, 1)).into());
    let replies = node.keeper.send(apply(vec![remote_put(), other])).await;
    assert_eq!(replies, Ok(vec![Err(Fault::StorageFull); 2]));
}

#[actix::test]
async fn the_decider_acknowledges_its_own_state_without_another_sync() {
    let engine = Arc::new(FakeEngine::default());
    let node = run(engine.clone(), Durability::Always);
    node.put("k", Clock::default()).await;
    let before = engine.synced.load(Ordering::SeqCst);
    let replies = node.keeper.send(apply(vec![remote_put()])).await.unwrap();
    let [Ok(Done::Decide(DecideReply::Unsynced(applied)))] = &replies[..] else {
        panic!("no reply before the sync: {replies:?}")
    };
    let state = decode_state(&applied.state).unwrap();
    assert_eq!(node.keeper.send(write("k", &state)).await, Ok(Ok(())));
    assert_eq!(engine.synced.load(Ordering::SeqCst), before + 1);
}

#[actix::test]
async fn a_dot_that_went_ahead_and_was_lost_is_not_used_again() {
    // A full disk or a broken one, and how many other actors arrive before the next write.
    for (failure, writers) in [(1, 0), (2, 0), (2, MAX_WRITERS_UNSYNCED as u64)] {
        let engine = Arc::new(FakeEngine::default());
        let mut node = run(engine.clone(), Durability::Always);
        node.put("k", Clock::default()).await;
        engine.failure.store(failure, Ordering::SeqCst);
        let (lost, is_answered) = put_ahead(&node).await;
        assert!(!is_answered, "no answer may say that it was not applied");
        engine.failure.store(0, Ordering::SeqCst);
        if failure == 2 {
            node = run(engine.clone(), Durability::Always);
            for epoch in 1..=writers {
                let merged = node.keeper.send(write("k", &written(7, epoch, 1))).await;
                assert_eq!(merged, Ok(Ok(())));
            }
            // A clean stop does not make the crash forgotten.
            assert_eq!(node.keeper.send(CloseStore).await, Ok(Ok(())));
            node = run(engine, Durability::Always);
        }
        let (lost, (_, dot)) = (lost.unwrap(), node.put("k", Clock::default()).await);
        assert!(!lost.context.covers(dot), "{failure} {writers}: {dot:?}");
        // When it comes back, that is no sign of a restored backup.
        assert_eq!(node.keeper.send(write("k", &lost)).await, Ok(Ok(())));
        assert!(node.state("k").unwrap().holds(lost.siblings[0].dot));
        let (_, next) = node.put("k", Clock::default()).await;
        assert_eq!(next.writer, dot.writer);
    }
}

#[actix::test]
async fn clean_restarts_add_no_actor_to_a_clock_and_crashes_only_a_few() {
    for (is_clean, writers) in [(true, 1), (false, MAX_WRITERS_UNSYNCED + 1)] {
        let (engine, mut last) = (Arc::new(FakeEngine::default()), 0);
        for _ in 0..2 * MAX_WRITERS_UNSYNCED {
            let node = run(engine.clone(), Durability::Always);
            let (ahead, _) = put_ahead(&node).await;
            last = node.state("k").unwrap().context.vector().len();
            assert_eq!(ahead.is_some(), last <= MAX_WRITERS_UNSYNCED);
            if is_clean {
                assert_eq!(node.keeper.send(CloseStore).await, Ok(Ok(())));
            }
        }
        assert_eq!(last, writers);
    }
}
