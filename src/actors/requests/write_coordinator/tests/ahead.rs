//! Writes that are sent to the other owners while this node syncs.

use super::*;
use crate::actors::view::replica::MintedAhead;

fn go_ahead(mint: &ReplicaMint) -> MintReply {
    let reply = minted(&State::default(), mint);
    if let MintReply::Minted(done) = reply.clone() {
        mint.ahead.as_ref().unwrap().do_send(MintedAhead(done));
    }
    reply
}

/// The next writes, which must be for these nodes.
async fn writes(stage: &mut Stage, nodes: &[&str]) -> Vec<Answer<()>> {
    let mut answers = Vec::new();
    for wanted in nodes {
        let (node, _, answer) = stage.write().await;
        assert_eq!(node, *wanted);
        answers.push(answer);
    }
    answers
}

#[actix::test]
async fn a_minter_counts_only_once_it_has_synced() {
    pause();
    let mut stage = Stage::new(&["a", "b", "c"], None);
    let (_coordinator, mut outcome) = start(&stage, put());
    let (_, mint, synced) = stage.mint().await;
    go_ahead(&mint);
    let mut others = writes(&mut stage, &["b", "c"]).await;
    others.remove(0).send(Ok(())).unwrap();
    synced.send(Err(Fault::Broken)).unwrap();
    settle().await;
    assert!(outcome.try_recv().is_err(), "only one disk has it");
    others.remove(0).send(Ok(())).unwrap();
    assert_eq!(outcome.await.unwrap().unwrap().acks.home, 2);
}

#[actix::test]
async fn the_others_get_a_write_during_its_sync_and_the_client_its_answer_after_it() {
    pause();
    let mut stage = Stage::new(&["a", "b", "c"], None);
    let (coordinator, mut outcome) = start(&stage, put());
    let (_, mint, synced) = stage.mint().await;
    let reply = go_ahead(&mint);
    for answer in writes(&mut stage, &["b", "c"]).await {
        answer.send(Ok(())).unwrap();
    }
    settle().await;
    assert!(outcome.try_recv().is_err());
    synced.send(Ok(reply)).unwrap();
    assert_eq!(outcome.await.unwrap().unwrap().acks.home, 2);
    assert!(has_stopped(&coordinator).await);
    stage.assert_quiet();
}

#[actix::test]
async fn a_write_that_went_ahead_is_not_minted_again_and_never_called_not_applied() {
    pause();
    let mut stage = Stage::new(&["a", "b", "c"], None);
    let (_coordinator, outcome) = start(&stage, put());
    let (_, mint, synced) = stage.mint().await;
    go_ahead(&mint);
    let mut answers = writes(&mut stage, &["b", "c"]).await;
    synced.send(Err(Fault::Overloaded)).unwrap();
    answers.extend(writes(&mut stage, &["a"]).await);
    for answer in answers {
        answer.send(Err(Fault::Overloaded)).unwrap();
    }
    assert_eq!(not_met(outcome.await.unwrap()), (2, 0, Applied::Unknown));
}

#[actix::test]
async fn a_state_that_comes_after_the_next_owner_was_asked_is_not_sent() {
    pause();
    let mut stage = Stage::new(&["a", "b", "c"], None);
    let (_coordinator, _outcome) = start(&stage, put());
    let (_, first, answer) = stage.mint().await;
    answer.send(Err(Fault::TimedOut)).unwrap();
    let (_, second, _open) = stage.mint().await;
    assert!(second.ahead.is_none());
    go_ahead(&first);
    settle().await;
    stage.assert_quiet();
}

#[actix::test]
async fn a_sync_under_an_older_ring_does_not_count() {
    pause();
    let mut stage = Stage::new(&["a", "b", "c"], None);
    let (_coordinator, mut outcome) = start(&stage, put());
    let (_, mint, synced) = stage.mint().await;
    let reply = go_ahead(&mint);
    let mut old = writes(&mut stage, &["b", "c"]).await;
    stage.move_on(&["a", "b", "c"], None);
    old.remove(0).send(Err(Fault::StaleRing)).unwrap();
    settle().await;
    synced.send(Ok(reply)).unwrap();
    let mut new = writes(&mut stage, &["a", "b", "c"]).await;
    new.remove(1).send(Ok(())).unwrap();
    settle().await;
    assert!(outcome.try_recv().is_err());
    new.remove(0).send(Ok(())).unwrap();
    assert!(outcome.await.unwrap().is_ok());
}
