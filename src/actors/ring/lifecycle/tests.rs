//! What the lifecycle does while a sync is under way.

use tokio::time::timeout;

use super::*;
use crate::actors::store::store_keeper::DiscardHints;
use crate::dynamo::membership::lifecycle::{Copied, Hello, LevelReport, NodeState};
use crate::dynamo::ring::{Departed, Departure};
use crate::testing::fake::{key, state};
use crate::testing::fake_node::{FakeNode, PATIENCE, ring_of, socket};
use crate::wire::hello::Program;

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

#[actix::test]
async fn an_accepted_process_is_not_checked_again_while_its_new_address_is_being_synced() {
    let (engine, (_, former_address)) = (Arc::default(), socket());
    let node = FakeNode::over("a", &engine);
    let members = [("a", &*former_address), ("b", &former_address)];
    let ring = ring_of(&members, &["a", "b"], None);
    let mut from = ring.members[1].clone();
    from.addresses.peer = socket().1;
    node.install(ring.clone()).await;
    let lifecycle = node.lifecycle();
    lifecycle.do_send(RingChanged(Arc::new(ring)));
    let greeting = |copied| {
        let hello = Hello {
            from: from.clone(),
            state: NodeState::Ready,
            ring: None,
            founding: None,
            pulled: None,
            news: Vec::new(),
            fresh: false,
            level: LevelReport::default(),
        };
        lifecycle.send(Greet(HelloCall {
            hello,
            boot: Boot {
                number: 2,
                process_id: 5,
            },
            program: Program::own(),
            copied: Some(copied),
        }))
    };
    let _held = engine.hold_commits();
    let mut ticks = tokio::time::interval(TICK);
    let accepted = async {
        while let HelloReply::Refused(why) = greeting(Copied::AtRest).await.unwrap() {
            assert!(matches!(why, Refusal::NameContested { .. }), "{why}");
            ticks.tick().await;
        }
    };
    timeout(PATIENCE, accepted).await.unwrap();
    // A check would refuse this kind of copy, since this node is no copy.
    let reply = greeting(Copied::InUse).await.unwrap();
    assert!(matches!(reply, HelloReply::Hello { .. }), "{reply:?}");
}
