//! Expiry among the parts of real nodes in memory, sweep by sweep.

use tokio::time::{Instant, pause};

use super::*;
use crate::actors::testing::fake::{key, state};
use crate::actors::testing::fake_node::{FakeNode, ring_of, socket};
use crate::dynamo::replica_state::tests::id;
use crate::dynamo::version::{Body, State};
use crate::storage::{Engine, Mutation, Sync};

const DAY: i64 = 86_400_000;

/// Writes of these lives, the first of which has a value that expired so long ago.
fn expired(lives: &[u64], ago_ms: u64) -> State {
    let mut state = state(lives);
    let first = &mut state.siblings[0].body;
    *first = Body::of(first.value().cloned(), Some(stamp().0 - ago_ms));
    state
}

/// Two owners of everything, of which the first takes its turn first.
async fn two() -> [FakeNode; 2] {
    let (sockets, nodes) = ([socket(), socket()], ["a", "b"].map(FakeNode::new));
    let at = [("a", &*sockets[0].1), ("b", &*sockets[1].1)];
    for (node, (socket, _)) in nodes.iter().zip(&sockets) {
        node.install(ring_of(&at, &["a", "b"], None)).await;
        node.serve(socket.try_clone().unwrap());
    }
    nodes
}

/// One that knows how far the other node's clock is ahead.
fn expiry(node: &FakeNode, other: &str, lead_ms: i64) -> Expiry {
    let context = node.context();
    context.health.of(&id(other)).note_clock(lead_ms);
    Expiry::new(context)
}

#[actix::test]
async fn what_has_expired_goes_from_all_owners_and_what_stays_is_untouched() {
    let [a, b] = two().await;
    let kept = state(&[1]);
    for node in [&a, &b] {
        node.write(&key("gone"), &expired(&[1], 1)).await;
        node.write(&key("both"), &expired(&[1, 2], 1)).await;
        node.write(&key("kept"), &kept).await;
    }
    assert_eq!(expiry(&a, "b", 0).sweep().await, Ok(2));
    for node in [&a, &b] {
        let held = |name| node.state(&key(name)).unwrap();
        assert!(!held("gone").is_live());
        assert_eq!(held("both").live().len(), 1);
        assert_eq!(held("kept"), kept);
        assert_eq!(node.engine.expiries(None, 9).unwrap(), []);
    }
    assert_eq!(a.state(&key("gone")), b.state(&key("gone")));
    assert_eq!(expiry(&a, "b", 0).sweep().await, Ok(0));
}

#[actix::test]
async fn a_value_that_was_renewed_meanwhile_stays() {
    let [a, b] = two().await;
    let (old, new) = (expired(&[1], 1), state(&[1, 2]));
    let mut renewed = new.clone();
    renewed.siblings.remove(0);
    a.write(&key("k"), &old).await;
    b.write(&key("k"), &renewed).await;
    assert_eq!(expiry(&a, "b", 0).sweep().await, Ok(1));
    assert_eq!(b.state(&key("k")).unwrap().live(), renewed.live());
}

#[actix::test]
async fn one_clock_that_is_wrong_or_unknown_removes_nothing() {
    let [a, b] = two().await;
    a.write(&key("k"), &expired(&[1], 1)).await;
    for behind in [-DAY, -1000] {
        assert_eq!(expiry(&a, "b", behind).sweep().await, Ok(0));
    }
    assert_eq!(Expiry::new(a.context()).sweep().await, Ok(0));
    assert!(a.state(&key("k")).unwrap().is_live());
    assert_eq!(expiry(&a, "b", DAY).sweep().await, Ok(1));
    drop(b);
}

#[actix::test]
async fn the_second_owner_waits_for_the_first() {
    let [_a, b] = two().await;
    b.write(&key("new"), &expired(&[1], TURN_MS / 2)).await;
    b.write(&key("old"), &expired(&[1], TURN_MS)).await;
    assert_eq!(expiry(&b, "a", 0).sweep().await, Ok(1));
    assert!(b.state(&key("new")).unwrap().is_live());
    assert!(!b.state(&key("old")).unwrap().is_live());
}

/// As when a damaged record was replaced.
#[actix::test]
async fn a_note_without_its_record_goes() {
    let [a, _b] = two().await;
    let notes = (0..2 * PAGE as u64).map(|expires| Mutation::PutExpiry(expires, key("none")));
    a.engine.commit(notes.collect(), Sync::Disk).unwrap();
    assert_eq!(expiry(&a, "b", 0).sweep().await, Ok(0));
    assert_eq!(a.engine.expiries(None, 9).unwrap(), []);
}

/// As old copies leave them after a move, for a day.
#[actix::test]
async fn notes_that_have_to_wait_cost_next_to_nothing() {
    let at = [("a", "127.0.0.1:1"), ("b", "127.0.0.1:1")];
    let node = FakeNode::new("c");
    node.install(ring_of(&at, &["a", "b"], None)).await;
    let notes = (0..10 * PAGE as u64).map(|expires| Mutation::PutExpiry(expires, key("k")));
    node.engine.commit(notes.collect(), Sync::Disk).unwrap();
    pause();
    let began = Instant::now();
    assert_eq!(Expiry::new(node.context()).sweep().await, Ok(0));
    assert!(began.elapsed() >= 10 * REST, "{:?}", began.elapsed());
}
