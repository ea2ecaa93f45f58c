//! Comparisons between the parts of real nodes in memory, over real sockets, round by round.

use bytes::Bytes;
use tokio::task::yield_now;

use super::*;
use crate::actors::store::store_keeper::GetRoots;
use crate::dynamo::entropy::HOT_ROUNDS;
use crate::dynamo::key::Key;
use crate::dynamo::record::{Body, State};
use crate::storage::{Engine, Mutation, RowShelf, Sync};
use crate::testing::fake::{key, large_set, state};
use crate::testing::fake_node::{FakeNode, Wire, ring_of, socket};
use crate::wire::entropy::{RootsCall, RootsReply};
use crate::wire::record::encode_record;
use crate::wire::state::encode_state;

/// Rounds until a difference that stands still is repaired: two at roots, the second with leaves,
/// the third with the same leaves and their keys.
const ROUNDS: usize = 3;

/// Two owners of everything, each with its digests built.
async fn two() -> (FakeNode, FakeNode) {
    let sockets = [socket(), socket()];
    let at = [("a", sockets[0].1.as_str()), ("b", sockets[1].1.as_str())];
    let nodes = ["a", "b"].map(FakeNode::new);
    for (node, (socket, _)) in nodes.iter().zip(&sockets) {
        node.install(ring_of(&at, &["a", "b"], None)).await;
        node.serve(socket.try_clone().unwrap());
        built(node).await;
    }
    nodes.into()
}

async fn built(node: &FakeNode) {
    while node.store.send(GetRoots).await.unwrap().contains(&None) {
        yield_now().await;
    }
}

fn rounds(node: &FakeNode) -> Rounds {
    Rounds::new(node.context())
}

/// The state after everything in it was deleted by a later life.
fn deleted(incarnations: &[u64], by: u64) -> State {
    let mut all = incarnations.to_vec();
    all.push(by);
    let mut state = state(&all);
    state.siblings.retain(|s| s.dot.writer.incarnation.0 == by);
    state.siblings[0].body = Body::Tombstone;
    state
}

#[actix::test]
async fn owners_that_differ_agree_after_three_rounds_and_then_are_silent() {
    let (a, b) = two().await;
    let rows = [
        ("only-a", Some(state(&[1])), None, state(&[1])),
        ("only-b", None, Some(state(&[2])), state(&[2])),
        ("equal", Some(state(&[3])), Some(state(&[3])), state(&[3])),
        (
            "siblings",
            Some(state(&[1])),
            Some(state(&[2])),
            state(&[1, 2]),
        ),
        (
            "deleted-on-b",
            Some(state(&[1])),
            Some(deleted(&[1], 5)),
            deleted(&[1], 5),
        ),
        (
            "deleted-on-a",
            Some(deleted(&[1], 5)),
            Some(state(&[1])),
            deleted(&[1], 5),
        ),
        (
            "delete-only-on-b",
            None,
            Some(deleted(&[1], 5)),
            deleted(&[1], 5),
        ),
    ];
    for (name, on_a, on_b, _) in &rows {
        for (node, held) in [(&a, on_a), (&b, on_b)] {
            if let Some(state) = held {
                node.write(&key(name), state).await;
            }
        }
    }
    let mut rounds = rounds(&a);
    for round in 1..=ROUNDS {
        let status = rounds.round().await;
        assert_eq!(status.pairs[0].partitions_differing, 6, "round {round}");
        assert_eq!(status.pairs[0].seconds_since_agreement, None);
    }
    for (name, _, _, merged) in &rows {
        for node in [&a, &b] {
            assert_eq!(node.state(&key(name)).as_ref(), Some(merged), "{name}");
        }
    }
    let after = rounds.round().await;
    let pair = &after.pairs[0];
    assert_eq!((pair.partitions_differing, pair.keys_repaired), (0, 6));
    assert_eq!(pair.seconds_since_agreement, Some(0));
    let later = rounds.round().await;
    assert_eq!(later.exchanges, after.exchanges, "nothing differs any more");
}

#[actix::test]
async fn a_write_on_its_way_is_not_repaired() {
    let (a, b) = two().await;
    let mut rounds = rounds(&a);
    for n in 1..5 {
        a.write(&key("k"), &state(&[n])).await;
        assert_eq!(rounds.round().await.pairs[0].partitions_differing, 1);
        b.write(&key("k"), &state(&[n])).await;
        assert_eq!(rounds.round().await.pairs[0].partitions_differing, 0);
    }
    assert_eq!(rounds.round().await.exchanges, 0);
}

/// Under steady writes a partition differs in every round; its leaves do not stand still, and only
/// once in a while their keys are compared.
#[actix::test]
async fn a_busy_key_costs_little_and_is_repaired_at_last() {
    let (a, b) = two().await;
    let mut rounds = rounds(&a);
    let mut repaired_after = None;
    for n in 1..=u64::from(HOT_ROUNDS) + 1 {
        a.write(&key("k"), &state(&(1..=n).collect::<Vec<_>>()))
            .await;
        let status = rounds.round().await;
        if status.pairs[0].keys_repaired > 0 {
            repaired_after.get_or_insert(n);
        }
    }
    assert_eq!(repaired_after, Some(u64::from(HOT_ROUNDS) + 1));
    assert_eq!(b.state(&key("k")), a.state(&key("k")));
}

#[actix::test]
async fn digests_that_say_something_else_than_the_records_are_built_anew() {
    let (a, b) = two().await;
    a.write(&key("k"), &state(&[1])).await;
    let record = encode_record(&encode_state(&state(&[1])), None);
    let behind = Mutation::Put(key("k").hash().partition(), key("k"), record);
    b.engine.commit(vec![behind], Sync::Disk).unwrap();
    let mut rounds = rounds(&b);
    for _ in 0..=ROUNDS {
        assert_eq!(rounds.round().await.pairs[0].partitions_differing, 1);
    }
    built(&b).await;
    assert_eq!(rounds.round().await.pairs[0].partitions_differing, 0);
}

/// A read of the large set's rows would notice that one is missing.
#[actix::test]
async fn comparing_the_keys_of_a_leaf_reads_no_row_of_a_large_record() {
    let (a, b) = two().await;
    let (large, partition) = (key("large"), key("large").hash().partition());
    let name = |n: u32| Key::new(Bytes::from(format!("key{n}"))).unwrap();
    let is_beside = |it: &Key| it.hash().partition() == partition;
    let small = (0..u32::MAX).map(name).find(is_beside).unwrap();
    for node in [&a, &b] {
        node.write(&large, &large_set(300)).await;
        let lost = Mutation::Row(RowShelf::Key(large.clone()), 1, None);
        node.engine.commit(vec![lost], Sync::Disk).unwrap();
    }
    b.write(&small, &state(&[1])).await;
    let mut rounds = rounds(&a);
    for _ in 0..ROUNDS {
        rounds.round().await;
    }
    assert_eq!(a.state(&small), Some(state(&[1])));
    let of_sites = a
        .records
        .keys_under((partition, "l"), (None, 9), |_, _| true);
    assert_eq!(of_sites, Ok(vec![large]));
    assert_eq!([a, b].map(|it| it.records.damage().found()), [0, 0]);
}

#[actix::test]
async fn many_keys_are_exchanged_in_several_messages() {
    let (a, b) = two().await;
    let partition = key("k").hash().partition();
    let inside = |key: &Key| key.hash().partition() == partition;
    let name = |n: u32| Key::new(Bytes::from(format!("key{n}"))).unwrap();
    let many: Vec<Key> = (0..).map(name).filter(inside).take(300).collect();
    for key in &many {
        b.write(key, &state(&[1])).await;
    }
    let mut rounds = rounds(&a);
    for _ in 0..ROUNDS {
        rounds.round().await;
    }
    let status = rounds.round().await;
    assert_eq!(status.pairs[0].keys_repaired, 300);
    assert_eq!(status.exchanges, 2 + 1 + 3, "leaves twice, keys, states");
    assert!(many.iter().all(|key| a.state(key) == b.state(key)));
}

#[actix::test]
async fn nothing_but_the_roots_is_sent_while_nothing_differs() {
    let (mut wire, node) = (Wire::new().await, FakeNode::new("a"));
    let members = [("a", "127.0.0.1:1"), ("b", wire.address.as_str())];
    node.install(ring_of(&members, &["a", "b"], None)).await;
    built(&node).await;
    let mut rounds = rounds(&node);
    for _ in 0..5 {
        let answering = async {
            let call = wire.call("/peer/v1/merkle/roots").await;
            let asked: RootsCall = rmp_serde::from_slice(&call.body).unwrap();
            assert_eq!(asked.roots.len(), 256);
            let agreed = rmp_serde::to_vec_named(&RootsReply::default()).unwrap();
            call.answer(200, agreed);
        };
        tokio::join!(rounds.round(), answering);
    }
    wire.assert_quiet();
}

/// What its new owners lack is the move's to bring.
#[actix::test]
async fn of_a_partition_that_moves_the_owners_compare_what_they_hold() {
    for (owners, incoming, compared) in [(&["a", "b"][..], "c", 256), (&["a"], "b", 0)] {
        let (mut wire, node) = (Wire::new().await, FakeNode::new("a"));
        let members = [("a", "127.0.0.1:1"), ("b", wire.address.as_str())];
        let ring = ring_of(&members, owners, Some(&[incoming]));
        node.install(ring).await;
        built(&node).await;
        let mut rounds = rounds(&node);
        let answering = async {
            if compared > 0 {
                let call = wire.call("/peer/v1/merkle/roots").await;
                let asked: RootsCall = rmp_serde::from_slice(&call.body).unwrap();
                assert_eq!(asked.roots.len(), compared);
                let agreed = rmp_serde::to_vec_named(&RootsReply::default()).unwrap();
                call.answer(200, agreed);
            }
        };
        tokio::join!(rounds.round(), answering);
        wire.assert_quiet();
    }
}

#[actix::test]
async fn the_status_follows_the_rounds() {
    let (a, _b) = two().await;
    let entropy = a.entropy(Duration::from_millis(1)).start();
    loop {
        let status = entropy.send(GetEntropyStatus).await.unwrap();
        if status.rounds > 1 {
            assert_eq!(status.pairs.len(), 1);
            assert_eq!(status.pairs[0].peer, "b");
            return;
        }
        yield_now().await;
    }
}

#[actix::test]
async fn a_partition_is_unconfirmed_until_it_is_repaired_and_again_when_that_is_long_ago() {
    let (a, b) = two().await;
    b.write(&key("k"), &state(&[1])).await;
    let (context, view) = (a.context(), a.view.load());
    let mut rounds = Rounds::new(context.clone());
    let open = |rounds: &Rounds, later| {
        unconfirmed(&view, &rounds.confirmations(), Instant::now() + later)["b"]
    };
    for expected in [256, 1, 1] {
        assert_eq!(open(&rounds, Duration::ZERO), expected);
        rounds.round().await;
    }
    assert_eq!(a.state(&key("k")), Some(state(&[1])));
    assert_eq!(open(&rounds, Duration::ZERO), 0);
    assert_eq!(open(&rounds, 2 * CONFIRMED_FOR), 256);
    context.boards.health().of(&b.view.load().me).failed();
    rounds.round().await;
    assert_eq!(open(&rounds, Duration::ZERO), 256);
}
