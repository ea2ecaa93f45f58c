//! Reads of a partition that has flipped: from the incoming owners, while those before vouch for the
//! ring.

use super::*;
use crate::dynamo::ring::KeyChange;
use crate::dynamo::ring::MemberNumber;

/// A read that a node has not answered yet.
struct AskedRead {
    node: String,
    set: OwnerSet,
    answer: Answer<ReadReply>,
}

type Asked<'a> = &'a [(&'a str, OwnerSet)];

/// Collects the calls until no more arrive.
async fn all_asked(stage: &mut Stage) -> Vec<AskedRead> {
    let mut asked = Vec::new();
    let at_once = Duration::from_micros(1);
    while let Ok((node, read, answer)) = tokio::time::timeout(at_once, stage.read()).await {
        let set = read.context.set;
        asked.push(AskedRead { node, set, answer });
    }
    asked
}

/// The nodes that were asked, and their owner sets.
fn roles(asked: &[AskedRead]) -> Vec<(&str, OwnerSet)> {
    asked
        .iter()
        .map(|one| (one.node.as_str(), one.set))
        .collect()
}

const BEFORE: OwnerSet = OwnerSet::Current;
const TO_BE: OwnerSet = OwnerSet::Incoming;

/// This node, `a`, has flipped what moves from a, b and c to these.
fn flipped(incoming: &[&str]) -> Stage {
    let stage = Stage::new(&["a", "b", "c"], Some(incoming));
    stage.flip();
    stage.past_the_tenth();
    stage
}

/// The answers that these nodes give now.
fn answer(asked: &mut Vec<AskedRead>, nodes: &[&str], with: &Result<ReadReply, Fault>) {
    for node in nodes {
        let place = asked.iter().position(|one| one.node == *node).unwrap();
        asked.remove(place).answer.send(with.clone()).unwrap();
    }
}

#[actix::test]
async fn owners_before_and_to_be_are_asked_together_and_those_that_are_both_once() {
    pause();
    let rows: [(&[&str], Asked<'_>); 2] = [
        (&["a", "b", "d"], &[("a", TO_BE), ("b", TO_BE)]),
        (
            &["d", "e", "f"],
            &[("a", BEFORE), ("d", TO_BE), ("e", TO_BE), ("b", BEFORE)],
        ),
    ];
    for (incoming, expected) in rows {
        let mut stage = flipped(incoming);
        let (coordinator, mut outcome) = start(&stage);
        let mut asked = all_asked(&mut stage).await;
        assert_eq!(roles(&asked), expected);
        let has_new = |name: &&str| incoming.contains(name);
        let (new, old): (Vec<&str>, Vec<&str>) =
            expected.iter().map(|(name, _)| *name).partition(has_new);
        answer(&mut asked, &new, &Ok(held(&[7])));
        settle().await;
        assert_eq!(outcome.try_recv().is_err(), !old.is_empty());
        if !old.is_empty() {
            answer(&mut asked, &old, &Err(Fault::Flipped));
            let answer = outcome.await.unwrap().unwrap();
            let acks = (answer.acks.home, answer.acks.incoming);
            assert_eq!((answer.state, acks), (state(&[7]), (2, Some(2))));
        }
        assert!(has_stopped(&coordinator).await);
        stage.assert_quiet();
    }
}

/// P4. The move went back after its flip, and a write was acknowledged by the previous owners
/// alone: the incoming owners, which have not heard of either, are no answer.
#[actix::test]
async fn p4_a_read_that_has_not_heard_of_a_cancel_is_told_by_the_owners_before() {
    pause();
    let mut stage = flipped(&["d", "e", "f"]);
    let (_coordinator, mut outcome) = start(&stage);
    let mut asked = all_asked(&mut stage).await;
    answer(&mut asked, &["d", "e"], &Ok(held(&[7])));
    answer(&mut asked, &["a"], &Err(Fault::Flipped));
    settle().await;
    assert!(outcome.try_recv().is_err(), "one of the owners before");
    answer(&mut asked, &["b"], &Err(Fault::StaleRing));
    let (c, read, from_c) = stage.read().await;
    assert_eq!((c.as_str(), read.context.set), ("c", BEFORE));
    stage.move_on(&["a", "b", "c"], None);
    from_c.send(Err(Fault::StaleRing)).unwrap();
    for _ in 0..2 {
        let (_, read, answer) = stage.read().await;
        assert_eq!((read.context.epoch, read.context.set), (6, BEFORE));
        answer.send(Ok(held(&[7, 8]))).unwrap();
    }
    assert_eq!(outcome.await.unwrap().unwrap().state, state(&[7, 8]));
}

#[actix::test]
async fn an_owner_of_before_that_is_dead_fails_no_read_that_the_others_vouch_for() {
    pause();
    let mut stage = flipped(&["a", "d", "e"]);
    let (_coordinator, outcome) = start(&stage);
    let mut asked = all_asked(&mut stage).await;
    let expected = [("a", TO_BE), ("d", TO_BE), ("b", BEFORE)];
    assert_eq!(roles(&asked), expected);
    answer(&mut asked, &["a", "d"], &Ok(held(&[7])));
    answer(&mut asked, &["b"], &Err(Fault::Unreachable));
    let (c, _, from_c) = stage.read().await;
    assert_eq!(c, "c");
    from_c.send(Err(Fault::Flipped)).unwrap();
    assert_eq!(outcome.await.unwrap().unwrap().state, state(&[7]));
    stage.assert_quiet();
}

#[actix::test]
async fn too_few_owners_before_are_no_quorum_in_strict_mode_and_are_stood_in_for_otherwise() {
    pause();
    for strict in [true, false] {
        let mut stage = Stage::sloppy_move(&["a", "b", "c"], Some(&["a", "b", "d"]), &["e"]);
        stage.flip();
        stage.past_the_tenth();
        let (reply, outcome) = oneshot::channel();
        let mut read = a_read();
        read.options.strict = strict;
        let router = stage.router.clone();
        let coordinator = KeyRead::new(router, read, in_time(2000), reply);
        let _coordinator = coordinator.start();
        let mut asked = all_asked(&mut stage).await;
        assert_eq!(roles(&asked), [("a", TO_BE), ("b", TO_BE)]);
        answer(&mut asked, &["a"], &Ok(held(&[7])));
        answer(&mut asked, &["b"], &Err(Fault::Unreachable));
        let mut asked = all_asked(&mut stage).await;
        assert_eq!(roles(&asked), [("d", TO_BE), ("c", BEFORE)]);
        answer(&mut asked, &["d"], &Ok(held(&[7])));
        answer(&mut asked, &["c"], &Err(Fault::Unreachable));
        if strict {
            assert_eq!(not_met(outcome.await.unwrap()), (2, 1));
            continue;
        }
        let (e, read, from_e) = stage.read().await;
        let for_one = [1, 2].map(|n| OwnerSet::Fallback(MemberNumber(n)));
        assert!(e == "e" && for_one.contains(&read.context.set), "{read:?}");
        from_e.send(Ok(held(&[]))).unwrap();
        assert_eq!(outcome.await.unwrap().unwrap().state, state(&[7]));
    }
}

/// The incoming owner may have missed the same writes as the previous owners, since it pulls from
/// some of them.
#[actix::test]
async fn a_read_before_the_flip_repairs_the_owner_to_be_beside_those_that_were_behind() {
    pause();
    let rows: [(&[u64], &[&str]); 2] = [(&[], &["b", "d"]), (&[7], &[])];
    for (of_b, repaired) in rows {
        let mut stage = Stage::new(&["a", "b", "c"], Some(&["b", "c", "d"]));
        stage.past_the_tenth();
        let (coordinator, outcome) = start(&stage);
        let mut asked = all_asked(&mut stage).await;
        assert_eq!(roles(&asked), [("a", BEFORE), ("b", BEFORE)]);
        answer(&mut asked, &["a"], &Ok(held(&[7])));
        answer(&mut asked, &["b"], &Ok(held(of_b)));
        assert_eq!(outcome.await.unwrap().unwrap().state, state(&[7]));
        for expected in repaired {
            let (node, repair, answer) = stage.write().await;
            assert_eq!((node.as_str(), repair.context.epoch), (*expected, 5));
            assert_eq!(decode_state(&repair.state).unwrap(), state(&[7]));
            answer.send(Ok(())).unwrap();
        }
        assert!(has_stopped(&coordinator).await);
        stage.assert_quiet();
    }
}

#[actix::test]
async fn p9_a_read_of_owners_that_have_left_follows_the_newer_ring() {
    pause();
    let mut stage = Stage::new(&["b"], None);
    let (_, outcome) = start(&stage);
    let (_, _, from_b) = stage.read().await;
    stage.move_on(&["c"], None);
    from_b.send(Err(Fault::Unreachable)).unwrap();
    let (node, read, from_c) = stage.read().await;
    assert_eq!((node.as_str(), read.context.epoch), ("c", 6));
    from_c.send(Ok(held(&[7]))).unwrap();
    assert_eq!(outcome.await.unwrap().unwrap().state, state(&[7]));
}

/// The owners may have deleted the key since.
#[actix::test]
async fn p20_a_read_does_not_answer_with_a_key_that_has_moved_to_the_shard() {
    pause();
    let mut stage = three();
    let (_coordinator, outcome) = start(&stage);
    let asked = [stage.read().await, stage.read().await];
    stage.move_keys(&[KeyChange::Close, KeyChange::Switch]);
    for (_, _, answer) in asked {
        answer.send(Ok(held(&[7]))).unwrap();
    }
    assert!(matches!(outcome.await.unwrap(), Err(Failure::Moved)));
}
