//! When what is acknowledged is on the disk, and what a restart finds.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use actix::{Actor, MailboxError};
use futures_util::FutureExt;
use futures_util::future::join_all;

use super::fixture::{self, apply, context, key, put, run, write, written};
use crate::actors::store::local_reader::LocalReader;
use crate::actors::store::store_keeper::{
    COMMIT_OPERATIONS, CloseStore, GetStoreStatus, SaveMeta, Settle, StoreKeeper, StoreOp,
};
use crate::actors::view::replica::ReplicaRead;
use crate::dynamo::quorum::Fault;
use crate::dynamo::version::{Clock, Dot};
use crate::storage::{Durability, Engine, FjallEngine, MemoryEngine, Mutation, StartState, Sync};
use crate::testing::fake_engine::FakeEngine;

#[actix::test]
async fn concurrent_writes_share_one_sync_and_none_is_answered_before_it() {
    let engine = Arc::new(FakeEngine::default());
    let (mut commits, let_on) = engine.hold_commits();
    let_on.send(()).unwrap();
    let (parts, _run) = fixture::parts(engine.clone(), Durability::Always);
    assert_eq!(commits.recv().await, Some(0), "the start itself");
    let keeper = StoreKeeper::start(parts).unwrap();

    let send = |i: usize| keeper.send(write(&format!("k{i}"), &written(7, 1, 1)));
    let mut first = Box::pin(send(0));
    assert!(first.as_mut().now_or_never().is_none());
    assert_eq!(commits.recv().await, Some(1));
    // A transfer source waits for this before it reads.
    let mut settled = Box::pin(keeper.send(Settle));
    assert!(settled.as_mut().now_or_never().is_none());
    let mut rest: Vec<_> = (1..=40).map(|i| Box::pin(send(i))).collect();
    for waiting in &mut rest {
        assert!(waiting.as_mut().now_or_never().is_none());
    }
    assert!(
        first.as_mut().now_or_never().is_none() && settled.as_mut().now_or_never().is_none(),
        "its sync is still under way"
    );
    let_on.send(()).unwrap();
    assert_eq!(first.await.unwrap(), Ok(()));
    settled.await.unwrap();

    assert_eq!(commits.recv().await, Some(40), "all that had gathered");
    for waiting in &mut rest {
        assert!(
            waiting.as_mut().now_or_never().is_none(),
            "their sync is still under way"
        );
    }
    let_on.send(()).unwrap();
    for reply in join_all(rest).await {
        assert_eq!(reply.unwrap(), Ok(()));
    }
    assert_eq!(engine.counted(), (3, 0, 0));
}

#[actix::test]
async fn a_commit_is_bounded_and_a_peers_batch_is_not_torn() {
    let engine = Arc::new(FakeEngine::default());
    let run = run(engine.clone(), Durability::Always);
    let send = |i: usize| run.keeper.send(write(&format!("k{i}"), &written(7, 1, 1)));
    let replies = join_all((0..=COMMIT_OPERATIONS).map(send)).await;
    assert!(replies.into_iter().all(|reply| reply.unwrap() == Ok(())));
    assert_eq!(engine.counted().0, 1 + 2);
    let op = |i: usize| StoreOp::Write(write(&format!("b{i}"), &written(7, 1, 1)).into());
    let ops: Vec<StoreOp> = (0..COMMIT_OPERATIONS + 9).map(op).collect();
    let replies = run.keeper.send(apply(ops)).await.unwrap();
    assert_eq!(replies.len(), COMMIT_OPERATIONS + 9);
    assert_eq!(engine.counted().0, 1 + 3);
    let none = run.keeper.send(apply(Vec::new())).await.unwrap();
    assert!(none.is_empty());
}

#[actix::test]
async fn each_durability_syncs_as_often_as_it_says() {
    tokio::time::pause();
    let rows = [
        // synced commits (the start and the metadata among them), other commits, timed syncs
        (Durability::Always, (4, 0, 0)),
        (Durability::Interval, (2, 2, 1)),
        (Durability::Os, (2, 2, 0)),
    ];
    for (durability, expected) in rows {
        let engine = Arc::new(FakeEngine::default());
        let run = run(engine.clone(), durability);
        for name in ["a", "b"] {
            let merged = run.keeper.send(write(name, &written(7, 1, 1))).await;
            assert_eq!(merged.unwrap(), Ok(()));
        }
        let meta = SaveMeta(vec![("ring", "r".into())]);
        assert_eq!(run.keeper.send(meta).await.unwrap(), Ok(()));
        tokio::time::advance(Duration::from_millis(201)).await;
        run.keeper.send(GetStoreStatus).await.unwrap();
        assert_eq!(engine.counted(), expected, "{durability:?}");
        tokio::time::advance(Duration::from_millis(201)).await;
        run.keeper.send(GetStoreStatus).await.unwrap();
        assert_eq!(engine.counted(), expected, "{durability:?}, idle");
    }
}

#[actix::test]
async fn no_dot_is_used_twice_whatever_is_forgotten_or_restarted() {
    let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::default());
    let mut seen: BTreeSet<Dot> = BTreeSet::new();
    for round in 0..12 {
        if round % 3 == 2 {
            // Between two runs, since a run remembers what it wrote last.
            let forget = Mutation::Remove(key("a").hash().partition(), key("a"));
            engine.commit(vec![forget], Sync::Disk).unwrap();
        }
        let run = run(Arc::clone(&engine), Durability::Always);
        for name in ["a", "b", "a"] {
            let (_, dot) = run.put(name, Clock::default()).await;
            assert!(seen.insert(dot), "round {round}: {dot:?}");
        }
    }
}

#[actix::test]
async fn a_broken_engine_ends_the_node_and_nothing_is_acknowledged() {
    let engine = Arc::new(FakeEngine::default());
    let run = run(engine.clone(), Durability::Always);
    engine.failure.store(2, Ordering::SeqCst);
    let writes = ["a", "b"].map(|name| run.keeper.send(write(name, &written(7, 1, 1))));
    for reply in join_all(writes).await {
        assert_eq!(reply, Err(MailboxError::Closed));
    }
    engine.failure.store(0, Ordering::SeqCst);
    let later = run.keeper.send(put("c", "1", Clock::default())).await;
    assert_eq!(later, Err(MailboxError::Closed));
    assert_eq!(
        run.keeper.send(CloseStore).await.unwrap(),
        Err(Fault::Broken)
    );
    let told = run.fatal.lock().unwrap().clone();
    assert_eq!(told.len(), 1);
    assert!(told[0].contains("a torn sector"), "{told:?}");
    assert_eq!(engine.counted().0, 1, "nothing is tried again");
}

/// P13. The write that hit the full disk may be stored; all state derived from the store must match
/// it.
#[actix::test]
async fn p13_a_disk_that_fills_up_during_a_write_ends_nothing_and_the_store_knows_what_it_holds() {
    for durability in [Durability::Always, Durability::Interval] {
        let engine = Arc::new(FakeEngine::default());
        let run = run(engine.clone(), durability);
        run.put("a", Clock::default()).await;
        engine.failure.store(3, Ordering::SeqCst);
        let writes = ["b", "c"].map(|name| run.keeper.send(write(name, &written(7, 1, 1))));
        for reply in join_all(writes).await {
            assert_eq!(
                reply,
                Err(MailboxError::Closed),
                "nobody knows what became of it"
            );
        }
        let (_, dot) = run.put("d", Clock::default()).await;
        let status = run.keeper.send(GetStoreStatus).await.unwrap();
        assert_eq!((status.keys, status.boot), (4, 2), "{durability:?}");
        let is_new = dot.writer.incarnation != run.identity.incarnation;
        assert_eq!(is_new, durability == Durability::Interval);
        assert_eq!(*run.fatal.lock().unwrap(), Vec::<String>::new());
    }
}

#[actix::test]
async fn p13_a_store_without_any_space_says_so_and_still_stops_cleanly() {
    let engine = Arc::new(FakeEngine::default());
    let run = run(engine.clone(), Durability::Always);
    run.put("a", Clock::default()).await;
    engine.failure.store(4, Ordering::SeqCst);
    let meta = || SaveMeta(vec![("ring", "r".into())]);
    let full = Err(Fault::StorageFull);
    let written = run.keeper.send(write("b", &written(7, 1, 1))).await;
    assert_eq!(written.unwrap(), full);
    assert_eq!(run.keeper.send(meta()).await.unwrap(), full);
    assert!(run.state("a").is_some(), "reads go on");
    assert_eq!(run.keeper.send(CloseStore).await.unwrap(), Ok(()));
    assert_eq!(*run.fatal.lock().unwrap(), Vec::<String>::new());
}

#[actix::test]
async fn a_timed_sync_that_fails_ends_the_node() {
    tokio::time::pause();
    let engine = Arc::new(FakeEngine::default());
    let run = run(engine.clone(), Durability::Interval);
    let merged = run.keeper.send(write("a", &written(7, 1, 1))).await;
    assert_eq!(merged.unwrap(), Ok(()));
    engine.failure.store(2, Ordering::SeqCst);
    for _ in 0..2 {
        tokio::time::advance(Duration::from_millis(201)).await;
        run.keeper.send(GetStoreStatus).await.unwrap();
    }
    assert_eq!(run.fatal.lock().unwrap().len(), 1);
}

#[actix::test]
async fn draining_finishes_what_waits_and_leaves_a_whole_store() {
    let engine = Arc::new(FakeEngine::default());
    let first = run(engine.clone(), Durability::Interval);
    assert_eq!(first.found, StartState::New);
    let last = first.keeper.send(write("a", &written(7, 1, 1)));
    let drained = first.keeper.send(CloseStore);
    let (last, drained) = tokio::join!(last, drained);
    assert_eq!((last.unwrap(), drained.unwrap()), (Ok(()), Ok(())));
    let late = first.keeper.send(write("b", &written(7, 1, 1))).await;
    assert_eq!(late.unwrap(), Err(Fault::Overloaded));
    let late = first.decide_write(put("b", "1", Clock::default())).await;
    assert_eq!(late, Err(Fault::Overloaded));
    assert_eq!(first.keeper.send(CloseStore).await.unwrap(), Ok(()));

    let second = run(engine.clone(), Durability::Interval);
    assert_eq!(second.found, StartState::Whole);
    assert_eq!(second.identity.incarnation, first.identity.incarnation);
    let third = run(engine, Durability::Interval);
    assert_eq!(third.found, StartState::MayHaveLost);
    assert_ne!(third.identity.incarnation, first.identity.incarnation);
}

/// Seed defect 24: no durability. What is acknowledged is in the files at that moment: a copy of
/// them, taken while the node still runs, has it.
#[actix::test]
async fn seed_defect_24_an_acknowledged_write_is_in_the_files() {
    let dir = tempfile::TempDir::new().unwrap();
    let engine = Arc::new(FjallEngine::open(&dir.path().join("live")).unwrap());
    let live = run(engine, Durability::Always);
    for i in 0..20 {
        live.put(&format!("k{i}"), Clock::default()).await;
    }
    let copy = dir.path().join("copy");
    copy_tree(&dir.path().join("live"), &copy);
    let again = run(
        Arc::new(FjallEngine::open(&copy).unwrap()),
        Durability::Always,
    );
    assert_eq!((again.found, again.identity.boot), (StartState::Whole, 2));
    for i in 0..20 {
        let name = format!("k{i}");
        assert!(again.state(&name).is_some(), "{name}");
        assert_eq!(again.state(&name), live.state(&name));
    }
}

fn copy_tree(from: &std::path::Path, to: &std::path::Path) {
    std::fs::create_dir(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_tree(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), target).unwrap();
        }
    }
}

#[actix::test]
async fn the_local_reader_sees_what_was_acknowledged_and_refuses_as_the_ring_says() {
    let run = run(Arc::new(MemoryEngine::default()), Durability::Always);
    let reader = LocalReader::new(run.records.clone(), run.publisher.view()).start();
    let read = |name| ReplicaRead {
        wanted: crate::dynamo::record::Wanted::Whole,
        key: key(name),
        context: context(),
    };
    let (applied, _) = run.put("k", Clock::default()).await;
    assert_eq!(
        reader.send(read("k")).await.unwrap(),
        Ok(Some(applied.state))
    );
    assert_eq!(reader.send(read("absent")).await.unwrap(), Ok(None));
    let mut stale = read("k");
    stale.context.epoch = 4;
    assert_eq!(reader.send(stale).await.unwrap(), Err(Fault::StaleRing));
    let mut late = read("k");
    late.context.deadline -= Duration::from_secs(9);
    assert_eq!(reader.send(late).await.unwrap(), Err(Fault::Overloaded));
}
