//! What an idle node reads of its engine: nothing, whatever the engine has held before.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use actix::Addr;
use tokio::task::yield_now;
use tokio::time::sleep;

use super::*;
use crate::actors::handles::heartbeat::Heartbeat;
use crate::actors::replication::anti_entropy::AntiEntropy;
use crate::actors::replication::hint_keeper::HintKeeper;
use crate::actors::replication::reaper::Reaper;
use crate::actors::replication::retired_partitions::{QuarantineHistory, RetiredPartitions};
use crate::actors::requests::action_log::KeyNames;
use crate::actors::store::store_keeper::{DropHints, GetRoots};
use crate::dynamo::fixture::id;
use crate::dynamo::record::Body;
use crate::logging::LogControl;
use crate::storage::{Entry, KeySource, MemoryEngine, Mutation, Sync, Visitor};
use crate::testing::fake::{Stage, key, state};
use crate::testing::fake_node::{FakeNode, ring_of};
use crate::wire::state::encode_state;

/// Counts what is read of an engine.
#[derive(Default)]
struct Counted {
    inner: Arc<MemoryEngine>,
    reads: AtomicUsize,
}

impl Counted {
    fn read(&self) -> &MemoryEngine {
        self.reads.fetch_add(1, Ordering::SeqCst);
        &self.inner
    }
}

impl Engine for Counted {
    fn get(&self, partition: Partition, key: &Key) -> Result<Option<Bytes>, EngineError> {
        self.read().get(partition, key)
    }

    fn at_one_moment(&self, job: crate::storage::MomentJob<'_>) -> Result<(), EngineError> {
        self.read().at_one_moment(job)
    }

    fn scan(
        &self,
        source: &KeySource,
        prefix: &[u8],
        after: Option<&Key>,
        visit: Visitor<'_>,
    ) -> Result<(), EngineError> {
        self.read().scan(source, prefix, after, visit)
    }

    fn hint(&self, target: &NodeId, key: &Key) -> Result<Option<Bytes>, EngineError> {
        self.read().hint(target, key)
    }

    fn hints(
        &self,
        target: &NodeId,
        after: Option<&Key>,
        limit: usize,
    ) -> Result<Vec<Entry>, EngineError> {
        self.read().hints(target, after, limit)
    }

    fn hint_targets(&self) -> Result<Vec<NodeId>, EngineError> {
        self.read().hint_targets()
    }

    fn meta(&self, name: &'static str) -> Result<Option<Bytes>, EngineError> {
        self.read().meta(name)
    }

    fn commit(&self, changes: Vec<Mutation>, sync: Sync) -> Result<(), EngineError> {
        self.inner.commit(changes, sync)
    }

    fn sync(&self) -> Result<(), EngineError> {
        self.inner.sync()
    }

    fn bytes(&self) -> u64 {
        self.inner.bytes()
    }
}

/// Node a with values, deletes, hints that were delivered, one that waits for b, and old copies of
/// every other partition.
async fn with_a_past(engine: &Arc<Counted>) -> FakeNode {
    let first = View::without_ring(id("a"));
    let node = FakeNode::start_over(first, engine.inner.clone(), engine.clone());
    let members = ["a", "b", "c"].map(|name| (name, "127.0.0.1:1"));
    let mut ring = ring_of(&members, &["a", "b"], None);
    node.install(ring.clone()).await;
    let mut deleted = state(&[1]);
    deleted.siblings[0].body = Body::Tombstone;
    for n in 0..300 {
        let (key, state) = (key(&format!("k{n}")), state(&[1]));
        node.write(&key, if n % 3 == 0 { &deleted } else { &state })
            .await;
        node.keep(2, &key, &state).await;
        let acknowledged = vec![(key, encode_state(&state))];
        let target = id("c");
        let delivered = DropHints {
            target,
            acknowledged,
        };
        assert_eq!(node.store.send(delivered).await.unwrap(), Ok(()));
    }
    node.keep(1, &key("waits"), &state(&[1])).await;
    ring.epoch += 1;
    for row in ring.placements.iter_mut().step_by(2) {
        row.owners = vec![id("b"), id("c")];
    }
    node.install(ring).await;
    while node.store.send(GetRoots).await.unwrap().contains(&None) {
        yield_now().await;
    }
    node
}

/// The actors that run only while their address is held.
type Known = (Addr<Reaper>, Addr<AntiEntropy>, Addr<RetiredPartitions>);

/// Starts the actors that scan the records periodically; the lifecycle runs already.
fn start_all(node: &FakeNode, stage: &Stage) -> Known {
    HintKeeper::new(node.context(), stage.router.clone()).start();
    Heartbeat::new(node.context(), LogControl::nowhere(), KeyNames::Hashed).start();
    let (second, day) = (Duration::from_secs(1), Duration::from_hours(24));
    (
        Reaper::new(node.context(), second).every(second).start(),
        node.entropy(second).start(),
        RetiredPartitions::new(node.context(), day, QuarantineHistory::default()).start(),
    )
}

/// A read of what was deleted is what an engine is slowest at: it passes every delete on its way.
#[actix::test]
async fn p13_an_idle_node_does_not_read_its_engine_whatever_it_has_held() {
    let engine = Arc::new(Counted::default());
    let node = with_a_past(&engine).await;
    let stage = Stage::new(&["b", "c"], None);
    let members = ["a", "b", "c"].map(|name| (name, "127.0.0.1:1"));
    stage.publish(ring_of(&members, &["b", "c"], None));
    stage.lose(&["b"]);
    tokio::time::pause();
    let _known = start_all(&node, &stage);
    let reads = || engine.reads.load(Ordering::SeqCst);
    assert!(reads() > 300, "they are counted");
    // Each looks once at what it finds; the store answers on a thread of its own, in its own time.
    for _ in 0..10 {
        let before = reads();
        sleep(Duration::from_mins(1)).await;
        if reads() == before {
            return;
        }
    }
    panic!("no minute without a read");
}
