//! A keeper that decides while its disk syncs. Time is paused, and each test writes the batches itself.

use futures_util::FutureExt;
use tokio::task::JoinHandle;
use tokio::time::advance;

use super::fixture::{Run, parts, run_apart};
use super::*;
use crate::actors::view::replica::{Ahead, UnsyncedNotice};
use crate::dynamo::command::{KeyCommand, Returned};
use crate::dynamo::record::{Edit, MAX_WRITERS_UNSYNCED, SlotEdit, ValueType};
use crate::dynamo::update::PriorRead;
use crate::dynamo::watch::{Interest, NoticeCall};
use crate::testing::fake::settle;

type Asked<M> = JoinHandle<Result<<M as Message>::Result, actix::MailboxError>>;

/// A store in which `k` has one value.
async fn started() -> (Arc<FakeEngine>, Run) {
    let engine = Arc::new(FakeEngine::default());
    let run = run_apart(parts(engine.clone(), Durability::Always));
    // Waits for the store's first scan to end, since that scan would write the batches that a test holds back.
    while run.keeper.send(GetRoots).await.unwrap().contains(&None) {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let mut first = ask(&run, remote(put("k", "1", Clock::default()))).await;
    sync(&run).await;
    assert!(answer(&mut first).is_some());
    (engine, run)
}

/// Sends a message, and lets the keeper run as far as it can without a sync. Returns the pending answer.
async fn ask<M>(run: &Run, message: M) -> Asked<M>
where
    M: Message<Result: Send> + Send + 'static,
    StoreKeeper: Handler<M>,
{
    let asked = actix::spawn(run.keeper.send(message));
    settle().await;
    asked
}

fn answer<T>(asked: &mut JoinHandle<Result<T, actix::MailboxError>>) -> Option<T> {
    asked.now_or_never().map(|it| it.unwrap().unwrap())
}

/// Writes the next waiting batch, and lets the keeper react to that.
async fn sync(run: &Run) {
    assert!(run.behind.write_next(u64::MAX), "no batch waits");
    settle().await;
}

fn remote(decision: ReplicaDecide) -> Apply {
    apply(vec![StoreOp::Decide(decision)])
}

/// Sends a put as another node would, and returns the state that the store replies with before any sync.
async fn put_early(run: &Run, name: &str) -> Option<State> {
    let mut decision = put(name, "2", Clock::default());
    decision.ahead = Ahead::Reply;
    match &answer(&mut ask(run, remote(decision)).await)?[..] {
        [Ok(Done::Decide(DecideReply::Unsynced(it)))] => Some(decode_state(&it.state).unwrap()),
        other => panic!("{other:?}"),
    }
}

fn values(run: &Run, name: &str) -> usize {
    run.state(name).map_or(0, |state| state.siblings.len())
}

#[actix::test]
async fn p2_a_write_is_decided_on_an_unsynced_one_and_is_answered_and_shown_after_its_own_sync() {
    tokio::time::pause();
    let (engine, run) = started().await;
    let before = engine.counted().0;
    let mut first = ask(&run, remote(put("k", "2", Clock::default()))).await;
    run.behind.seal();
    assert_eq!(put_early(&run, "k").await.unwrap().siblings.len(), 3);
    let mut last = ask(&run, remote(put("k", "4", Clock::default()))).await;
    assert_eq!((first.is_finished(), values(&run, "k")), (false, 1));
    sync(&run).await;
    assert!(answer(&mut first).is_some());
    assert_eq!((last.is_finished(), values(&run, "k")), (false, 2));
    sync(&run).await;
    assert!(answer(&mut last).is_some());
    assert_eq!((engine.counted().0 - before, values(&run, "k")), (2, 4));
}

#[actix::test]
async fn p2_a_state_that_is_known_is_acknowledged_only_once_it_is_on_the_disk() {
    tokio::time::pause();
    let (_, run) = started().await;
    let (synced, unsynced) = (
        run.state("k").unwrap(),
        put_early(&run, "new").await.unwrap(),
    );
    run.behind.seal();
    put_early(&run, "later").await.unwrap();
    assert_eq!(
        answer(&mut ask(&run, write("k", &synced)).await),
        Some(Ok(()))
    );
    let mut known = ask(&run, write("new", &unsynced)).await;
    assert!(!known.is_finished());
    sync(&run).await;
    assert_eq!(
        answer(&mut known),
        Some(Ok(())),
        "not after the later batch"
    );
}

#[actix::test]
async fn p2_nothing_that_was_decided_on_a_failed_sync_is_answered_stored_or_reused() {
    tokio::time::pause();
    // The failure is a full disk (1), a broken disk (2), or a disk that fills up within the batch (3). `is_cut` says
    // whether the power fails afterwards.
    for (failure, is_cut) in [(1, false), (1, true), (2, true), (3, false), (3, true)] {
        let (engine, mut run) = started().await;
        let first = ask(&run, remote(put("k", "2", Clock::default()))).await;
        run.behind.seal();
        let lost = put_early(&run, "k").await.unwrap();
        let second = ask(&run, write("other", &written(7, 1, 1))).await;
        engine.failure.store(failure, Ordering::SeqCst);
        assert!(run.behind.write_next(u64::MAX));
        engine
            .failure
            .fetch_and(3 * u8::from(failure == 3), Ordering::SeqCst);
        assert!(
            !run.behind.write_next(u64::MAX),
            "the next batch rests on it"
        );
        let seen = run
            .behind
            .get(key("other").hash().partition(), &key("other"));
        assert!(
            seen.unwrap().is_some(),
            "until the keeper knows of the failure"
        );
        assert!(first.await.unwrap().is_err() && second.await.unwrap().is_err());
        assert_eq!(run.fatal.lock().unwrap().len(), usize::from(failure == 2));
        if is_cut {
            run = run_apart(parts(engine, Durability::Always));
        }
        let stored = 1 + usize::from(failure == 3);
        assert_eq!((values(&run, "k"), values(&run, "other")), (stored, 0));
        let (_, dot) = run.put("k", Clock::default()).await;
        assert!(!lost.context.covers(dot), "{failure} {is_cut}: {dot:?}");
        assert_eq!(run.keeper.send(GetStoreStatus).await.unwrap().keys, 1);
    }
}

/// A record with this many writers gets no new writer after a crash, so the next write reuses the lost dot.
#[actix::test]
async fn p3_the_retry_of_a_write_that_a_failed_sync_has_lost_is_applied() {
    tokio::time::pause();
    let (engine, run) = started().await;
    for ordinal in 0..=MAX_WRITERS_UNSYNCED as u64 {
        let _merged = ask(&run, write("k", &written(7, ordinal, 1))).await;
    }
    sync(&run).await;
    let replace = |value| {
        let mut decision = put("k", value, Clock::of(&run.state("k").unwrap()));
        decision.edit().terms.deadline = Some(u64::MAX);
        decision
    };
    let (lost, other) = (replace("lost"), replace("other"));
    let first = ask(&run, remote(lost.clone())).await;
    engine.failure.store(1, Ordering::SeqCst);
    sync(&run).await;
    assert!(first.await.unwrap().is_err());
    engine.failure.store(0, Ordering::SeqCst);
    for decision in [other, lost] {
        assert!(run.keeper.send(remote(decision)).await.unwrap()[0].is_ok());
    }
    assert_eq!(values(&run, "k"), 2);
}

#[actix::test]
async fn digests_barriers_and_watchers_learn_of_a_write_only_after_its_sync() {
    tokio::time::pause();
    let (_, run) = started().await;
    let (feed, keeper) = (run.records.commits().clone(), run.keeper.clone());
    let mut call = NoticeCall {
        from: id("n2"),
        interest: Interest::default(),
        after: None,
    };
    call.interest.widen(&Bytes::new());
    let settled = async move || keeper.send(Settle).await;
    call.after = Some(feed.poll(&call, settled.clone()).await.unwrap().end);
    let notices = actix::spawn(async move { feed.poll(&call, settled).await });
    put_early(&run, "new").await.unwrap();
    let (roots, barrier) = (ask(&run, GetRoots).await, ask(&run, Settle).await);
    let told = || {
        [
            roots.is_finished(),
            barrier.is_finished(),
            notices.is_finished(),
        ]
    };
    assert_eq!(told(), [false; 3]);
    sync(&run).await;
    assert_eq!(told(), [true; 3]);
}

#[actix::test]
async fn p3_no_write_overwrites_one_whose_coordinator_may_still_give_up() {
    tokio::time::pause();
    for goes_ahead in [true, false] {
        let (_, run) = started().await;
        let mut own = put("k", "2", Clock::default());
        if goes_ahead {
            own.ahead = Ahead::Message(UnsyncedNotice::new().0);
        }
        let _own = ask(&run, own).await;
        assert_eq!(put_early(&run, "k").await.is_some(), goes_ahead);
    }
}

#[actix::test]
async fn decisions_pause_behind_a_stalled_sync_and_behind_a_full_batch() {
    tokio::time::pause();
    for is_stalled in [true, false] {
        let (_, run) = started().await;
        put_early(&run, "new").await.unwrap();
        run.behind.seal();
        if is_stalled {
            advance(Duration::from_millis(300)).await;
        } else {
            let value = "v".repeat(COMMIT_BYTES / 2).leak();
            for name in ["large", "larger"] {
                let _decided = ask(&run, remote(put(name, value, Clock::default()))).await;
            }
        }
        assert_eq!(put_early(&run, "paused").await, None);
        sync(&run).await;
        run.behind.seal();
        assert!(put_early(&run, "resumed").await.is_some() || !is_stalled);
        assert_eq!(run.keeper.send(CloseStore).await, Ok(Ok(())));
        assert_eq!(values(&run, "paused"), 1);
    }
}

#[actix::test]
async fn a_large_set_is_changed_on_its_unsynced_rows() {
    tokio::time::pause();
    let (_, run) = started().await;
    let mut asked = Vec::new();
    for members in [0..400, 300..700, 600..900, 899..901, 900..902, 0..1] {
        let added = |n| (format!("\"{n:05}\"").into(), SlotEdit::Put(Bytes::new()));
        let (of, steps) = (ValueType::Set, members.map(added).collect());
        let mut decision = put("set", "", Clock::default());
        let write = decision.edit();
        write.op = WriteOp::Commands(vec![KeyCommand::Edit(Edit { of, steps })]);
        (write.takes_excerpt, write.read) = (true, PriorRead::Compared(State::default().context));
        decision.context.room = Some(crate::limits::UNCOUNTED_BYTES);
        asked.push(ask(&run, remote(decision)).await);
        run.behind.seal();
    }
    assert!(run.state("set").is_none());
    sync(&run).await;
    sync(&run).await;
    assert!(run.records.head(&key("set")).is_some(), "it is split");
    assert_eq!(run.state("set").unwrap().entries.items.len(), 902);
    let is_applied = |asked: &mut Asked<Apply>| match &answer(asked).unwrap()[..] {
        [Ok(Done::Decide(DecideReply::Applied(it)))] => {
            !matches!(it.returned[0], Returned::Refused(_))
        }
        _ => false,
    };
    assert!(asked.iter_mut().all(is_applied));
}
