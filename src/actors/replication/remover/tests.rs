//! Removals and flushes among the parts of real nodes in memory, step by step.

use super::*;
use crate::clock::stamp;
use crate::dynamo::fixture::id;
use crate::dynamo::record::State;
use crate::testing::fake::{key, state};
use crate::testing::fake_node::{FakeNode, ring_of, socket};

/// Two nodes that both own every partition. Node `a` is the deciding owner.
async fn two() -> [FakeNode; 2] {
    let (sockets, nodes) = ([socket(), socket()], ["a", "b"].map(FakeNode::new));
    let at = [("a", &*sockets[0].1), ("b", &*sockets[1].1)];
    let ring = ring_of(&at, &["a", "b"], None);
    for (node, (socket, _)) in nodes.iter().zip(&sockets) {
        node.install(ring.clone()).await;
        node.serve(socket.try_clone().unwrap());
    }
    nodes
}

async fn write_all(nodes: &[FakeNode; 2], name: &str, state: &State) {
    for node in nodes {
        node.write(&key(name), state).await;
    }
}

fn is_live(nodes: &[FakeNode; 2], name: &str) -> [bool; 2] {
    nodes
        .each_ref()
        .map(|node| node.state(&key(name)).unwrap().is_live())
}

fn plan(node: &FakeNode, name: &str) -> Vec<PlannedDelete> {
    let found = open_record(&node.records, &key(name)).unwrap();
    vec![PlannedDelete::new(key(name), &found, 0)]
}

async fn remove(node: &NodeContext, planned: Vec<PlannedDelete>) -> u64 {
    let ring = &node.view.load().ring.clone().unwrap();
    BatchRemoval { node, ring }.run(planned).await.count
}

#[actix::test]
async fn p2_a_key_that_is_written_during_its_removal_stays_whole() {
    let nodes = two().await;
    for (node, name) in nodes.iter().zip(["at the deciding owner", "at the other"]) {
        write_all(&nodes, name, &state(&[1])).await;
        let planned = plan(&nodes[0], name);
        node.write(&key(name), &state(&[1, 2])).await;
        assert_eq!(remove(&nodes[0].context(), planned).await, 0, "{name}");
        assert_eq!(nodes[0].state(&key(name)), Some(state(&[1, 2])), "{name}");
        assert_eq!(remove(&nodes[0].context(), plan(&nodes[0], name)).await, 1);
        assert_eq!(is_live(&nodes, name), [false; 2]);
    }
}

#[actix::test]
async fn p2_a_flush_deletes_only_its_prefixes_and_nothing_once_it_may_have_been_answered() {
    let nodes = two().await;
    for name in ["a/1", "b/1", "c/1"] {
        write_all(&nodes, name, &state(&[1])).await;
    }
    let remover = Remover(nodes[0].context()).start();
    let flush = |until| {
        remover.send(AnswerFlush(FlushCall {
            prefixes: vec!["a/".into(), "c/".into()],
            from: FlushCursor::default(),
            until,
        }))
    };
    assert_eq!(flush(stamp().0 - 1).await.unwrap(), Err(Fault::Overloaded));
    assert_eq!(is_live(&nodes, "a/1"), [true; 2]);
    assert_eq!(flush(u64::MAX).await.unwrap(), Ok(FlushReply::default()));
    let live = ["a/1", "b/1", "c/1"].map(|name| is_live(&nodes, name));
    assert_eq!(live, [[false; 2], [true; 2], [false; 2]]);
}

#[actix::test]
async fn p2_nothing_is_removed_without_a_quorum() {
    let nodes = two().await;
    write_all(&nodes, "k", &state(&[1])).await;
    let alone = nodes[0].context();
    alone.boards.health().of(&id("b")).failed();
    assert_eq!(remove(&alone, plan(&nodes[0], "k")).await, 0);
    assert_eq!(is_live(&nodes, "k"), [true; 2]);
}
