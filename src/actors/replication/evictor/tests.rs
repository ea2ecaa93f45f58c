//! Evictions and flushes among the parts of real nodes in memory, step by step.

use super::*;
use crate::actors::replication::removal::{PlannedDelete, open_record};
use crate::actors::replication::remover::{AnswerFlush, Remover};
use crate::clock::stamp;
use crate::dynamo::fixture::{cache_rule, id};
use crate::dynamo::handover::HandoverMachine;
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::{State, sync};
use crate::executor::content;
use crate::testing::fake::{key, state};
use crate::testing::fake_node::{FakeNode, ring_of, socket};
use crate::wire::removal::{FlushCall, FlushCursor, FlushReply};

/// Two nodes that both own every partition. Node `a` is the deciding owner.
async fn two(rules: &[CacheRule]) -> [FakeNode; 2] {
    let (sockets, nodes) = ([socket(), socket()], ["a", "b"].map(FakeNode::new));
    let at = [("a", &*sockets[0].1), ("b", &*sockets[1].1)];
    let mut ring = ring_of(&at, &["a", "b"], None);
    ring.membership.caches = rules.to_vec();
    for (node, (socket, _)) in nodes.iter().zip(&sockets) {
        node.install(ring.clone()).await;
        node.serve(socket.try_clone().unwrap());
    }
    nodes
}

fn written(incarnation: u64, at: u64) -> State {
    let mut state = state(&[incarnation]);
    state.siblings[0].written = at;
    state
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

/// Runs the evictor until a turn has nothing to do. The store of a fake node does not adjust the pools' counts, so the
/// evictor stops only when no key is left to evict.
async fn evict_all(context: NodeContext) -> u64 {
    let mut evictor = Evictor::new(context);
    while evictor.turn().await {}
    // A cache that has run out of room waits two seconds before it evicts. This skips that wait.
    evictor.started -= Duration::from_secs(3);
    while evictor.turn().await {}
    evictor.board().evicted.load(Relaxed)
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
async fn p2_only_the_keys_that_a_rule_allows_are_evicted() {
    let expiring = CacheRule {
        only_expiring: true,
        ..cache_rule("mixed/", Some(1))
    };
    let nodes = two(&[
        cache_rule("c/", Some(1)),
        cache_rule("c/lock/", None),
        expiring,
    ])
    .await;
    let mut brief = state(&[1]);
    brief.siblings[0].body = brief.siblings[0].body.until(Some(stamp().0 + 3_600_000));
    let rows = [
        ("c/page", state(&[1]), false),
        ("c/lock/1", brief.clone(), true),
        ("session/1", brief.clone(), true),
        ("mixed/brief", brief.clone(), false),
        ("mixed/permanent", state(&[1]), true),
        ("mixed/both", sync(&brief, &state(&[2])), true),
    ];
    for (name, state, _) in &rows {
        write_all(&nodes, name, state).await;
    }
    assert_eq!(evict_all(nodes[1].context()).await, 0, "b decides nothing");
    assert_eq!(evict_all(nodes[0].context()).await, 2);
    for (name, _, stays) in rows {
        assert_eq!(is_live(&nodes, name), [stays; 2], "{name}");
    }
}

#[actix::test]
async fn p13_the_next_owner_counts_and_evicts_in_place_of_one_whose_disk_is_full() {
    let nodes = two(&[cache_rule("", Some(1))]).await;
    nodes[1].write(&key("k"), &state(&[1])).await;
    let [first, second] = nodes.each_ref().map(FakeNode::context);
    for context in [&first, &second] {
        context.boards.health().of(&id("a")).note_full(true);
    }
    assert_eq!(evict_all(first.clone()).await, 0);
    assert_eq!(first.boards.caches().reports()[0].figures.partitions, 0);
    assert_eq!(evict_all(second).await, 1);

    // If all disks are full, eviction is what frees them.
    write_all(&nodes, "other", &state(&[1])).await;
    first.boards.health().of(&id("b")).note_full(true);
    assert_eq!(evict_all(first).await, 1);
}

#[actix::test]
async fn p13_the_next_owner_counts_and_evicts_in_place_of_one_that_distrusts_its_records() {
    let nodes = two(&[cache_rule("", Some(1))]).await;
    write_all(&nodes, "k", &state(&[1])).await;
    let (second, partition) = (nodes[1].context(), key("k").hash().partition());
    let first = second.boards.health().of(&id("a"));
    let others = crate::dynamo::key::Partition::all().filter(|it| *it != partition);
    first.distrusted().extend(others);
    assert_eq!(evict_all(second.clone()).await, 0);
    first.distrusted().push(partition);
    assert_eq!(evict_all(second).await, 1);
}

#[actix::test]
async fn the_order_of_use_survives_in_a_file_which_the_next_start_removes() {
    let node = FakeNode::new("a");
    let (before, after) = (node.context(), node.context());
    let table = crate::dynamo::eviction::UseTable::new(1 << 10);
    table.note(u64::MAX / 3, 7);
    (table.pages()).for_each(|page| before.boards.caches().keep_uses(&page));
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("uses");
    uses::save_uses(before.boards.caches(), &file).unwrap();
    load_uses(after.boards.caches(), &file, &after.log);
    assert_eq!(after.boards.caches().last_uses(&[u64::MAX / 3, 5]), [7, 0]);
    assert!(!file.exists());
}

#[actix::test]
async fn p7_no_older_value_takes_the_place_of_an_evicted_one() {
    let nodes = two(&[cache_rule("", Some(1))]).await;
    write_all(&nodes, "k", &written(1, 2000)).await;
    assert_eq!(evict_all(nodes[0].context()).await, 1);
    let tombstone = nodes[1].state(&key("k")).unwrap();
    for (late, is_shown) in [
        (written(1, 2000), false),
        (written(2, 1000), false),
        (written(3, 3000), true),
    ] {
        assert_eq!(
            content(&sync(&tombstone, &late)).is_some(),
            is_shown,
            "{late:?}"
        );
    }
}

#[actix::test]
async fn p2_a_key_that_is_written_during_its_removal_stays_whole() {
    let nodes = two(&[]).await;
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
async fn p19_nothing_is_removed_without_a_quorum_or_by_a_node_that_has_handed_over() {
    let nodes = two(&[]).await;
    write_all(&nodes, "k", &state(&[1])).await;
    let (alone, starting) = (nodes[0].context(), nodes[0].context());
    alone.boards.health().of(&id("b")).failed();
    let _machine = HandoverMachine::new(starting.boards.handovers().gate.clone());
    for context in [alone, starting] {
        assert_eq!(remove(&context, plan(&nodes[0], "k")).await, 0);
    }
    assert_eq!(is_live(&nodes, "k"), [true; 2]);
}

#[actix::test]
async fn p2_a_flush_deletes_only_its_prefixes_and_nothing_once_it_may_have_been_answered() {
    let nodes = two(&[]).await;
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
