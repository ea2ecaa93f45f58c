//! A disk whose free space is below the reserve.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::fixture::{applied, apply, delete, put, run, write, written};
use crate::actors::store::store_keeper::StoreOp;
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::Condition;
use crate::dynamo::version::Clock;
use crate::storage::Durability;
use crate::testing::fake_engine::FakeEngine;

#[actix::test]
async fn p13_what_frees_space_is_stored_although_writes_in_its_batch_are_refused() {
    let engine = Arc::new(FakeEngine::default());
    let run = run(engine.clone(), Durability::Always);
    let large = put(
        "shrunk",
        "\"a value that is much longer than the next one, by far\"",
        Clock::default(),
    );
    let shrunk = applied(run.decide_write(large).await.unwrap()).answer;
    let (deleted, _) = run.put("deleted", Clock::default()).await;
    let mut tombstone = written(7, 1, 1);
    tombstone.siblings.clear();
    engine.failure.store(5, Ordering::SeqCst);
    let ops = vec![
        StoreOp::Decide(put("new", "1", Clock::default())),
        StoreOp::Decide(delete("deleted", deleted.answer)),
        StoreOp::Write(write("copy", &written(7, 1, 1)).into()),
        StoreOp::Write(write("missed", &tombstone).into()),
        StoreOp::Decide(put("shrunk", "1", shrunk)),
    ];
    let replies = run.keeper.send(apply(ops)).await.unwrap();
    let faults: Vec<_> = replies.into_iter().map(Result::err).collect();
    let full = Some(Fault::StorageFull);
    assert_eq!(faults, [full, None, full, None, None]);
    let is_live = |name| run.state(name).map(|state| state.is_live());
    let held = ["new", "deleted", "copy", "missed", "shrunk"].map(is_live);
    assert_eq!(held, [None, Some(false), None, Some(false), Some(true)]);
}

/// The delete gets the dot that the refused write had.
#[actix::test]
async fn p1_the_retry_of_a_refused_write_is_not_taken_for_stored() {
    let engine = Arc::new(FakeEngine::default());
    let run = run(engine.clone(), Durability::Always);
    let (first, _) = run.put("k", Clock::default()).await;
    let mut refused = put("k", "2", Clock::default());
    refused.edit().terms.condition = Condition::SomeValue;
    engine.failure.store(5, Ordering::SeqCst);
    let ops = [refused.clone(), delete("k", first.answer)].map(StoreOp::Decide);
    let replies = run.keeper.send(apply(ops.into())).await.unwrap();
    assert!(matches!(replies[..], [Err(Fault::StorageFull), Ok(_)]));
    engine.failure.store(0, Ordering::SeqCst);
    run.put("k", Clock::default()).await;
    applied(run.decide_write(refused).await.unwrap());
    assert_eq!(run.state("k").unwrap().live().len(), 2);
}
