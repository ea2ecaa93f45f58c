//! When a node that has left exits.

use tokio::time::timeout;

use super::*;
use crate::actors::store::store_keeper::DiscardHints;
use crate::dynamo::ring::{Departed, Departure};
use crate::testing::fake::{key, state};
use crate::testing::fake_node::{FakeNode, PATIENCE, ring_of, socket};

#[actix::test]
async fn p1_a_node_that_has_left_does_not_exit_before_a_hint_that_is_being_synced() {
    let (engine, (_silent, peer)) = (Arc::default(), socket());
    let mut node = FakeNode::over("a", &engine);
    let mut ring = ring_of(&[("a", &peer), ("b", &peer)], &["b"], None);
    node.install(ring.clone()).await;
    let hint = (&key("k"), &state(&[7]));
    let commit = node.begin_to_keep(&engine, 1, hint).await;
    ring.epoch += 1;
    let left = ring.members.remove(0);
    ring.membership.departed.push(Departed {
        id: left.id,
        data_id: left.data_id,
        how: Departure::Left,
        epoch: ring.epoch,
    });
    node.lifecycle().do_send(RingChanged(Arc::new(ring)));
    let early = timeout(5 * TICK, node.exit.recv()).await;
    assert!(early.is_err(), "{early:?}");
    drop(commit);
    node.store.send(DiscardHints).await.unwrap().unwrap();
    let reason = timeout(PATIENCE, node.exit.recv()).await.unwrap();
    assert!(reason.is_some_and(|why| why.is_farewell()));
}
