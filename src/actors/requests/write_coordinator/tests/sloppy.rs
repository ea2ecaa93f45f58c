//! Writes while owners are away: fallbacks count, and nobody is left without a hint.

use tokio::time::pause;

use super::{failure, not_met, put, start};
use crate::actors::requests::request::{Applied, Failure, Write};
use crate::actors::view::replica::{DecideReply, ReplicaWrite};
use crate::dynamo::command::KeyCommand;
use crate::dynamo::fixture::id;
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::State;
use crate::dynamo::ring::{MemberNumber, OwnerSet};
use crate::dynamo::update::WriteOp;
use crate::testing::fake::{Answer, Stage, applied, at_rest, has_stopped, settle};

fn strict() -> Write {
    let mut write = put();
    write.options.strict = true;
    write
}

/// As a fallback for the member in this place: a is 0.
fn standing_for(place: u16) -> OwnerSet {
    OwnerSet::Fallback(MemberNumber(place))
}

async fn decide_at(stage: &mut Stage, node: &str, set: OwnerSet) {
    let (decider, write, answer) = stage.decide_write().await;
    assert_eq!((decider.as_str(), write.context.set), (node, set));
    answer.send(Ok(applied(&State::default(), &write))).unwrap();
}

async fn fail_decision(stage: &mut Stage, node: &str, set: OwnerSet, fault: Fault) {
    let (decider, write, answer) = stage.decide_write().await;
    assert_eq!((decider.as_str(), write.context.set), (node, set));
    answer.send(Err(fault)).unwrap();
}

/// The next merge, which must be at this node in this role.
async fn write_at(stage: &mut Stage, node: &str, set: OwnerSet) -> (ReplicaWrite, Answer<()>) {
    let (asked, write, answer) = stage.write().await;
    assert_eq!((asked.as_str(), write.context.set), (node, set));
    (write, answer)
}

const HOME: OwnerSet = OwnerSet::Current;

/// The next read may be of the owner that was away, before it has got the hint, and of the one that
/// is awaited here.
#[actix::test]
async fn p5_a_fallback_counts_for_an_owner_that_is_away_once_the_others_cannot() {
    // What the other owner does, and after how long the write is acknowledged by whom.
    let rows = [
        (Some(Ok(())), 0, (2, 1)),
        (Some(Err(Fault::StorageFull)), 0, (1, 1)),
        (None, 500, (1, 1)),
    ];
    for (from_other, after, (home, hinted)) in rows {
        pause();
        let mut stage = Stage::sloppy(&["a", "b", "c"], &["d"]);
        stage.lose(&["b"]);
        let (_coordinator, mut outcome) = start(&stage, put());
        let began = tokio::time::Instant::now();
        decide_at(&mut stage, "a", HOME).await;
        let (_, from_d) = write_at(&mut stage, "d", standing_for(1)).await;
        let (_, from_c) = write_at(&mut stage, "c", HOME).await;
        from_d.send(Ok(())).unwrap();
        settle().await;
        assert!(outcome.try_recv().is_err(), "c is there");
        let _silent = match from_other {
            Some(outcome) => from_c.send(outcome).map(|()| None).unwrap(),
            None => Some(from_c),
        };
        let answer = outcome.await.unwrap().unwrap();
        assert_eq!(answer.acks, at_rest(home, hinted), "{from_other:?}");
        // A timer may round up to the next millisecond.
        let took = began.elapsed().as_millis();
        assert!(
            (after..=after + 1).contains(&took),
            "{from_other:?}: {took}"
        );
        tokio::time::resume();
    }
}

#[actix::test]
async fn an_owner_that_fails_is_replaced_by_one_fallback_after_the_other_and_then_by_a_hint_here() {
    pause();
    let mut stage = Stage::sloppy(&["a", "b", "c"], &["d", "e"]);
    let (coordinator, mut outcome) = start(&stage, put());
    decide_at(&mut stage, "a", HOME).await;
    let (sent, from_b) = write_at(&mut stage, "b", HOME).await;
    let (_, from_c) = write_at(&mut stage, "c", HOME).await;
    from_b.send(Err(Fault::Unreachable)).unwrap();
    let (_, from_d) = write_at(&mut stage, "d", standing_for(1)).await;
    from_d.send(Err(Fault::HintsFull)).unwrap();
    let (_, from_e) = write_at(&mut stage, "e", standing_for(1)).await;
    from_e.send(Err(Fault::StorageFull)).unwrap();
    settle().await;
    assert!(outcome.try_recv().is_err(), "c may still make the quorum");
    from_c.send(Ok(())).unwrap();
    let (home, hinted) = (2, 0);
    let answer = outcome.await.unwrap().unwrap();
    assert_eq!(answer.acks, at_rest(home, hinted));
    assert!(has_stopped(&coordinator).await);
    // The coordinator holds the hint. If it cannot, the other owner that has the write does.
    let (hint, from_a) = write_at(&mut stage, "a", standing_for(1)).await;
    assert_eq!(hint.state, sent.state);
    from_a.send(Err(Fault::HintsFull)).unwrap();
    let (_, from_c) = write_at(&mut stage, "c", standing_for(1)).await;
    from_c.send(Ok(())).unwrap();
    settle().await;
    stage.assert_quiet();
}

#[actix::test]
async fn with_no_owner_reachable_fallbacks_decide_and_count() {
    pause();
    let mut stage = Stage::sloppy(&["b", "c", "d"], &["e", "a"]);
    stage.lose(&["b", "c", "d"]);
    let (coordinator, outcome) = start(&stage, put());
    decide_at(&mut stage, "e", standing_for(1)).await;
    let (_, from_a) = write_at(&mut stage, "a", standing_for(2)).await;
    // No fallback is left for the third, so it is tried itself.
    let (_, from_d) = write_at(&mut stage, "d", HOME).await;
    from_a.send(Ok(())).unwrap();
    let (home, hinted) = (0, 2);
    let answer = outcome.await.unwrap().unwrap();
    assert_eq!(answer.acks, at_rest(home, hinted));
    from_d.send(Err(Fault::Unreachable)).unwrap();
    assert!(has_stopped(&coordinator).await);
    write_at(&mut stage, "a", standing_for(3)).await;
}

#[actix::test]
async fn p14_a_fallback_that_has_not_read_the_value_adds_to_it_only_if_no_owner_is_there() {
    let rows = [
        (Fault::Overloaded, Err(Fault::Overloaded), false),
        (Fault::Overloaded, Ok(None), true),
        (Fault::Unreachable, Err(Fault::Unreachable), true),
    ];
    for (fault, read, falls_back) in rows {
        pause();
        let mut stage = Stage::sloppy(&["a", "b", "c"], &["d", "e"]);
        stage.lose(&["b", "c"]);
        let (mut add, fallbacks) = (put(), if read.is_ok() { 1 } else { 2 });
        add.operation.op = WriteOp::Commands(vec![KeyCommand::Add(None, 5)]);
        add.operation.clock = None;
        let _running = start(&stage, add);
        stage.read().await.2.send(read).unwrap();
        for _ in 0..fallbacks {
            stage.read().await.2.send(Ok(None)).unwrap();
        }
        fail_decision(&mut stage, "a", HOME, fault).await;
        let (_, next, _answer) = stage.decide_write().await;
        assert_eq!(next.context.set != HOME, falls_back, "{fault:?}");
        tokio::time::resume();
    }
}

/// P6: fallbacks are asked after reachable owners and before unreachable ones. A possibly applied
/// attempt at any of them is not forgotten.
#[actix::test]
async fn p6_a_decision_that_a_fallback_may_have_done_makes_the_outcome_unknown() {
    for (last, applied) in [
        (Fault::HintsFull, Applied::No),
        (Fault::Broken, Applied::Unknown),
    ] {
        pause();
        let mut stage = Stage::sloppy(&["a", "b", "c"], &["d"]);
        stage.lose(&["b"]);
        let (coordinator, outcome) = start(&stage, put());
        fail_decision(&mut stage, "a", HOME, Fault::Unreachable).await;
        fail_decision(&mut stage, "c", HOME, Fault::Unreachable).await;
        fail_decision(&mut stage, "d", standing_for(0), last).await;
        assert_eq!(not_met(outcome.await.unwrap()), (2, 0, applied));
        assert!(has_stopped(&coordinator).await);
        stage.assert_quiet();
        tokio::time::resume();
    }
}

#[actix::test]
async fn a_strict_write_that_cannot_succeed_is_refused_at_once_and_not_applied() {
    pause();
    let mut stage = Stage::sloppy(&["a", "b", "c"], &["d", "e"]);
    stage.lose(&["b", "c"]);
    let (coordinator, outcome) = start(&stage, strict());
    assert_eq!(not_met(outcome.await.unwrap()), (2, 1, Applied::No));
    assert!(has_stopped(&coordinator).await);
    stage.assert_quiet();
}

#[actix::test]
async fn a_strict_write_counts_owners_only_and_what_it_began_is_kept_for_the_others() {
    pause();
    let mut stage = Stage::sloppy(&["a", "b", "c"], &["d", "e"]);
    let (coordinator, outcome) = start(&stage, strict());
    decide_at(&mut stage, "a", HOME).await;
    for node in ["b", "c"] {
        let (_, answer) = write_at(&mut stage, node, HOME).await;
        answer.send(Err(Fault::Unreachable)).unwrap();
    }
    assert_eq!(not_met(outcome.await.unwrap()), (2, 1, Applied::Unknown));
    assert!(has_stopped(&coordinator).await);
    for owner in [1, 2] {
        write_at(&mut stage, "a", standing_for(owner)).await;
    }
    settle().await;
    stage.assert_quiet();
}

/// The process that had its disk may still run, and answer reads where nobody knows of the new one.
#[actix::test]
async fn p4_an_owner_that_has_lost_its_records_does_not_count_in_a_strict_write() {
    for options in [strict(), put()] {
        pause();
        let mut stage = Stage::sloppy(&["a", "b", "c"], &["d"]);
        stage.boards.health().of(&id("b")).note_losses(true);
        let is_strict = options.options.strict;
        let (_coordinator, mut outcome) = start(&stage, options);
        decide_at(&mut stage, "a", HOME).await;
        let (_, from_b) = write_at(&mut stage, "b", HOME).await;
        let (_, from_c) = write_at(&mut stage, "c", HOME).await;
        from_b.send(Ok(())).unwrap();
        settle().await;
        if is_strict {
            assert!(outcome.try_recv().is_err());
            from_c.send(Ok(())).unwrap();
        }
        assert!(outcome.await.unwrap().is_ok());
        tokio::time::resume();
    }
}

#[actix::test]
async fn a_silent_owner_leaves_a_fallback_half_of_the_time() {
    pause();
    let began = tokio::time::Instant::now();
    let mut stage = Stage::sloppy(&["a", "b", "c"], &["d", "e"]);
    let (_coordinator, outcome) = start(&stage, put());
    decide_at(&mut stage, "a", HOME).await;
    let _from_b = write_at(&mut stage, "b", HOME).await;
    let _from_c = write_at(&mut stage, "c", HOME).await;
    let (_, from_d) = write_at(&mut stage, "d", standing_for(1)).await;
    assert_eq!(began.elapsed().as_secs(), 2);
    from_d.send(Ok(())).unwrap();
    let (home, hinted) = (1, 1);
    let answer = outcome.await.unwrap().unwrap();
    assert_eq!(answer.acks, at_rest(home, hinted));
}

#[actix::test]
async fn at_the_deadline_whoever_kept_silent_is_left_a_hint() {
    pause();
    let mut stage = Stage::sloppy(&["a", "b", "c"], &[]);
    let (coordinator, outcome) = start(&stage, put());
    decide_at(&mut stage, "a", HOME).await;
    let (_, from_b) = write_at(&mut stage, "b", HOME).await;
    let _silent = write_at(&mut stage, "c", HOME).await;
    from_b.send(Ok(())).unwrap();
    assert!(outcome.await.unwrap().is_ok());
    write_at(&mut stage, "a", standing_for(2)).await;
    assert!(has_stopped(&coordinator).await);
}

#[actix::test]
async fn full_disks_of_owners_do_not_fail_a_write_that_fallbacks_can_take() {
    pause();
    let mut stage = Stage::sloppy(&["a", "b", "c"], &["d", "e"]);
    let (_coordinator, outcome) = start(&stage, put());
    for node in ["a", "b", "c"] {
        fail_decision(&mut stage, node, HOME, Fault::StorageFull).await;
    }
    fail_decision(&mut stage, "d", standing_for(0), Fault::StorageFull).await;
    // One fallback cannot make two.
    let full = failure(outcome.await.unwrap());
    assert!(
        matches!(full, Failure::StorageFull(Applied::No)),
        "{full:?}"
    );

    let (_coordinator, outcome) = start(&stage, put());
    for node in ["a", "b", "c"] {
        fail_decision(&mut stage, node, HOME, Fault::StorageFull).await;
    }
    let (_, write, answer) = stage.decide_write().await;
    let DecideReply::Applied(done) = applied(&State::default(), &write) else {
        unreachable!("nothing stands against it")
    };
    answer.send(Ok(DecideReply::Applied(done))).unwrap();
    // Their disks may have space again: the other owners are asked first.
    for node in ["b", "c"] {
        let (_, answer) = write_at(&mut stage, node, HOME).await;
        answer.send(Err(Fault::StorageFull)).unwrap();
    }
    let (_, from_e) = write_at(&mut stage, "e", standing_for(1)).await;
    from_e.send(Ok(())).unwrap();
    let (home, hinted) = (0, 2);
    assert_eq!(outcome.await.unwrap().unwrap().acks, at_rest(home, hinted));
}
