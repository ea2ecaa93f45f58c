//! Unconditional writes without a clock, which compare contexts instead of reading a quorum.

use super::read_first::read_first;
use super::*;
use crate::dynamo::fixture::id;
use crate::dynamo::update::PriorRead;
use crate::testing::fake::{held, state};

/// Starts an addition, and answers its comparison. Returns the node that was asked.
async fn compared(stage: &mut Stage) -> (String, Outcome) {
    stage.past_the_tenth();
    let (_, outcome) = start(stage, a_write(WriteKind::Change));
    let (node, read, answer) = stage.read().await;
    assert_eq!(read.wanted, Wanted::Context);
    answer.send(Ok(held(&[7]))).unwrap();
    (node, outcome)
}

#[actix::test]
async fn one_other_owner_is_asked_for_its_context_and_this_node_if_it_can_be() {
    pause();
    for (owners, other) in [(["b", "c", "a"], "a"), (["a", "b", "c"], "b")] {
        let mut stage = Stage::new(&owners, None);
        assert_eq!(compared(&mut stage).await.0, other);
        let (decider, asked, _) = stage.decide_write().await;
        assert_eq!(decider, owners[0]);
        assert_eq!(asked.write.read, PriorRead::Compared(state(&[7]).context));
    }
}

#[actix::test]
async fn p14_this_node_decides_last_while_it_is_marked_down() {
    pause();
    let rows = [(&[][..], 1, "b"), (&["b"], 1, "c"), (&["b", "c"], 2, "a")];
    for (lost, reads, decider) in rows {
        let mut stage = Stage::new(&["a", "b", "c"], None);
        let mut ring = owned_by(&["a", "b", "c"], None);
        ring.membership.down.push(id("a"));
        stage.publish(ring);
        stage.lose(lost);
        stage.past_the_tenth();
        let _started = start(&stage, a_write(WriteKind::Change));
        for _ in 0..reads {
            stage.read().await.2.send(Ok(held(&[7]))).unwrap();
        }
        assert_eq!(stage.decide_write().await.0, decider);
    }
}

#[actix::test]
async fn p14_a_stale_decider_and_the_next_owner_get_the_state_of_a_quorum() {
    pause();
    for (fault, next) in [(Fault::Behind, "b"), (Fault::Overloaded, "a")] {
        let mut stage = Stage::new(&["b", "a", "c"], None);
        let _started = compared(&mut stage).await;
        stage.decide_write().await.2.send(Err(fault)).unwrap();
        read_first(&mut stage, &[7], &[7]).await;
        let (decider, asked, _) = stage.decide_write().await;
        assert_eq!(
            (&*decider, asked.write.read.state()),
            (next, Some(&state(&[7])))
        );
    }
}

#[actix::test]
async fn an_owner_that_fails_or_is_slow_is_followed_by_a_quorum_read() {
    pause();
    for is_slow in [false, true] {
        let (mut stage, began) = (Stage::new(&["a", "b", "c"], None), Instant::now());
        stage.past_the_tenth();
        let _started = start(&stage, a_write(WriteKind::Change));
        let _kept_back = is_slow.then_some(stage.read().await);
        read_first(&mut stage, &[7], &[7]).await;
        let (_, asked, _) = stage.decide_write().await;
        assert_eq!(asked.write.read.state(), Some(&state(&[7])));
        assert!(began.elapsed() < Duration::from_millis(500));
    }
}

/// A node that is crowded, and has used up its retries.
fn crowded(owners: &[&str]) -> Stage {
    let stage = Stage::new(owners, None);
    stage.router.admitted(true);
    assert!((0..1000).any(|_| !stage.router.may_retry()));
    stage
}

#[actix::test]
async fn a_crowded_node_replaces_no_busy_decider_but_one_that_is_away_or_itself() {
    pause();
    let rows = [
        (["b", "a", "c"], Fault::Overloaded, None),
        (["b", "a", "c"], Fault::Unreachable, Some("a")),
        (["a", "b", "c"], Fault::Overloaded, Some("b")),
    ];
    for (owners, fault, next) in rows {
        let mut stage = crowded(&owners);
        let (_, outcome) = compared(&mut stage).await;
        stage.decide_write().await.2.send(Err(fault)).unwrap();
        if let Some(next) = next {
            read_first(&mut stage, &[7], &[7]).await;
            assert_eq!(stage.decide_write().await.0, next);
        } else {
            assert_eq!(not_met(outcome.await.unwrap()).2, Applied::No);
            assert_eq!(stage.router.counts().totals().retries_withheld, 2);
            stage.assert_quiet();
        }
    }
}

#[actix::test]
async fn a_crowded_node_waits_for_a_busy_owner_until_that_is_lost() {
    pause();
    let mut stage = crowded(&["a", "b", "c"]);
    stage.past_the_tenth();
    let _started = start(&stage, a_write(WriteKind::Change));
    let _kept_back = stage.read().await;
    tokio::time::advance(Duration::from_millis(900)).await;
    settle().await;
    stage.assert_quiet();
    stage.lose(&["b"]);
    assert_ne!(stage.read().await.1.wanted, Wanted::Context);
}
