//! What is handed over, to whom, and when it is forgotten.

use std::sync::Arc;

use actix::Addr;
use tokio::time::timeout;

use super::*;
use crate::dynamo::fixture::id;
use crate::dynamo::record::{State, sync};
use crate::dynamo::ring::{OwnerSet, Ring};
use crate::storage::{Engine, Mutation, Sync};
use crate::testing::fake::{Stage, key, member, state};
use crate::testing::fake_engine::FakeEngine;
use crate::testing::fake_node::{FakeNode, PATIENCE};
use crate::wire::state::encode_state;

const MEMBERS: [&str; 5] = ["a", "b", "c", "d", "e"];

fn owned_by(owners: &[&str], incoming: Option<&[&str]>) -> Ring {
    let mut ring = crate::dynamo::fixture::owned_by(owners, incoming);
    ring.members = MEMBERS.map(|name| member(name, "peer:1")).into();
    ring
}

/// Node a, a member that owns nothing, with a store of its own; the others are fakes.
struct Scene {
    stage: Stage,
    engine: Arc<FakeEngine>,
    node: FakeNode,
    _keeper: Addr<HintKeeper>,
}

impl Scene {
    /// The owners as the hints are made, and as they are handed over.
    async fn new(owners: &[&str], away: &[&str]) -> Self {
        let stage = Stage::new(owners, None);
        stage.publish(owned_by(owners, None));
        stage.lose(away);
        let engine = Arc::default();
        let node = FakeNode::over("a", &engine);
        node.install(owned_by(owners, None)).await;
        let keeper = HintKeeper::new(node.context(), stage.router.clone());
        Self {
            stage,
            engine,
            node,
            _keeper: keeper.start(),
        }
    }

    async fn keep(&self, target: &str, state: &State) {
        let number = MEMBERS.iter().position(|name| *name == target).unwrap();
        let number = number.try_into().unwrap();
        self.node.keep(number, &key("k"), state).await;
    }

    /// The next merge that a node is asked for, and its answer.
    async fn told(&mut self, answer: Result<(), Fault>) -> (String, ReplicaWrite) {
        let (node, write, reply) = timeout(PATIENCE, self.stage.write()).await.unwrap();
        reply.send(answer).unwrap();
        (node, write)
    }

    async fn wait_forgotten(&self) {
        let forgotten = async {
            while self.node.records.holds_hints() {
                tokio::task::yield_now().await;
            }
        };
        timeout(PATIENCE, forgotten).await.unwrap();
    }
}

#[actix::test]
async fn a_hint_waits_for_its_target_and_is_forgotten_when_it_was_acknowledged() {
    let mut scene = Scene::new(&["b", "c", "d"], &["b"]).await;
    scene.keep("b", &state(&[7])).await;
    scene.keep("c", &state(&[7])).await;
    let (node, write) = scene.told(Ok(())).await;
    assert_eq!(node, "c", "b is away");
    assert_eq!(
        (write.context.epoch, write.context.set),
        (5, OwnerSet::Current)
    );
    scene
        .stage
        .boards
        .health()
        .of(&id("b"))
        .answered(Duration::from_millis(1));
    let (node, write) = scene.told(Ok(())).await;
    assert_eq!(
        (node.as_str(), write.state),
        ("b", encode_state(&state(&[7])))
    );
    scene.wait_forgotten().await;
    scene.stage.assert_quiet();
}

#[actix::test]
async fn a_hint_that_is_refused_or_changes_meanwhile_is_sent_again() {
    let mut scene = Scene::new(&["b", "c", "d"], &[]).await;
    scene.keep("b", &state(&[7])).await;
    for fault in [Fault::TimedOut, Fault::StorageFull] {
        let (_, write) = scene.told(Err(fault)).await;
        assert_eq!(write.state, encode_state(&state(&[7])), "{fault:?}");
    }
    let (_, _, reply) = scene.stage.write().await;
    scene.keep("b", &state(&[8])).await;
    reply.send(Ok(())).unwrap();
    let both = sync(&state(&[7]), &state(&[8]));
    assert_eq!(scene.told(Ok(())).await.1.state, encode_state(&both));
    scene.wait_forgotten().await;
}

/// The target's snapshot may have been taken before the hint arrived.
#[actix::test]
async fn a_delivered_hint_stays_until_the_snapshot_of_a_backup_is_taken() {
    let mut scene = Scene::new(&["b", "c", "d"], &[]).await;
    let hold = scene
        .node
        .records
        .backup_holds()
        .begin(crate::actors::view::backup_holds::HOLD_TIME)
        .unwrap();
    for target in ["b", "c", "d"] {
        scene.keep(target, &state(&[7])).await;
        assert_eq!(scene.told(Ok(())).await.0, target);
    }
    assert!(scene.node.records.hint_targets().contains(&id("b")));
    assert!(scene.node.records.backup_holds().end(hold));
    scene.wait_forgotten().await;
}

/// Whether the target lost the partition or left the ring: the owners of now must all have it.
#[actix::test]
async fn a_hint_for_a_node_that_is_no_owner_any_more_goes_to_all_that_are() {
    for gone in [false, true] {
        let mut scene = Scene::new(&["b", "c", "d"], &["b"]).await;
        scene.keep("b", &state(&[7])).await;
        let mut next = owned_by(&["c", "d"], None);
        next.epoch = 6;
        if gone {
            next.members.retain(|member| member.id != id("b"));
        }
        scene.stage.publish(next);
        let mut asked = Vec::new();
        for answer in [Ok(()), Err(Fault::Unreachable), Ok(()), Ok(())] {
            asked.push(scene.told(answer).await.0);
        }
        assert_eq!(asked, ["c", "d", "c", "d"], "gone: {gone}");
        scene.wait_forgotten().await;
    }
}

/// The target never returns, and the ring may never change again.
#[actix::test]
async fn a_hint_that_is_being_synced_when_its_target_leaves_is_delivered() {
    let mut scene = Scene::new(&["b", "c", "d"], &["b"]).await;
    scene.keep("b", &state(&[7])).await;
    let (node, late) = (&scene.node, (&key("late"), &state(&[8])));
    let commit = node.begin_to_keep(&scene.engine, 1, late).await;
    let mut next = owned_by(&["c"], None);
    next.epoch = 6;
    next.members.retain(|member| member.id != id("b"));
    scene.stage.publish(next);
    let early = timeout(3 * INTERVAL, scene.told(Ok(()))).await;
    drop(commit);
    let mut keys: Vec<Key> = early.into_iter().map(|(_, write)| write.key).collect();
    while keys.len() < 2 {
        keys.push(scene.told(Ok(())).await.1.key);
    }
    assert_eq!(keys, [key("k"), key("late")]);
    scene.wait_forgotten().await;
}

/// With one replica of a key, the hint may be all that there is of a write.
#[actix::test]
async fn p1_who_leaves_keeps_a_hint_that_no_other_owner_can_take() {
    let scene = Scene::new(&["b"], &["b"]).await;
    scene.keep("b", &state(&[7])).await;
    let mut leaving = owned_by(&["b"], None);
    leaving.members.retain(|member| member.id != id("a"));
    scene.stage.publish(leaving);
    let view = scene.stage.router.view();
    let hint = (key("k"), encode_state(&state(&[7])));
    let keeper = HintKeeper::new(scene.node.context(), scene.stage.router.clone());
    let delivery = keeper.delivery;
    assert_eq!(
        delivery.deliver_one(&view, &id("b"), &hint).await,
        Ok(false)
    );
}

#[actix::test]
async fn while_a_partition_moves_its_new_owners_get_the_hint_as_well() {
    let mut scene = Scene::new(&["b", "c", "d"], &[]).await;
    let moving = owned_by(&["b", "c", "d"], Some(&["c", "d", "e"]));
    scene.stage.publish(moving);
    scene.keep("b", &state(&[7])).await;
    let mut asked = Vec::new();
    for _ in 0..4 {
        asked.push(scene.told(Ok(())).await.0);
    }
    assert_eq!(asked, ["b", "c", "d", "e"]);
    scene.wait_forgotten().await;
}

#[actix::test]
async fn an_unreadable_hint_is_dropped_and_sent_to_nobody() {
    let mut scene = Scene::new(&["b", "c", "d"], &["b"]).await;
    scene.keep("b", &state(&[7])).await;
    let damage = Mutation::PutHint(id("b"), key("k"), "noise".into());
    scene.node.engine.commit(vec![damage], Sync::Disk).unwrap();
    let b = scene.stage.boards.health().of(&id("b"));
    b.answered(Duration::from_millis(1));
    scene.wait_forgotten().await;
    scene.stage.assert_quiet();
}

#[test]
fn a_page_is_cut_by_its_bytes_and_the_rest_begins_after_it() {
    let hint = |name: &str, bytes: usize| (key(name), Bytes::from(vec![0; bytes]));
    let end = Some(key("z"));
    let rows = [
        (vec![], 0, end.clone()),
        (vec![hint("a", 9), hint("b", 9)], 2, end.clone()),
        (
            vec![hint("a", PAGE_BYTES + 1), hint("b", 9)],
            1,
            Some(key("a")),
        ),
        (vec![hint("a", PAGE_BYTES), hint("b", 1)], 1, Some(key("a"))),
        (
            vec![hint("a", PAGE_BYTES - 1), hint("b", 1)],
            2,
            end.clone(),
        ),
    ];
    for (row, (hints, count, after)) in rows.into_iter().enumerate() {
        let (first, rest) = first_bytes(hints, end.clone());
        assert_eq!((first.len(), rest), (count, after), "row {row}");
    }
}
