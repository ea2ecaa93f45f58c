//! An engine that can be held up, made to fail, and counted; and a keeper on top of it.

use std::sync::atomic::{AtomicU8, AtomicUsize, Ordering};
use std::sync::mpsc::Receiver;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use actix::{Actor, Addr};
use bytes::Bytes;
use slog::{Discard, Logger, o};
use tokio::sync::mpsc::UnboundedSender;
use tokio::time::Instant;

use crate::actors::store::local_reader::LocalRecords;
use crate::actors::store::store_keeper::{Apply, StoreKeeper, StoreOp, StoreParts};
use crate::actors::view::health::HealthBoard;
use crate::actors::view::replica::{
    Ahead, AppliedWrite, DecideReply, ReplicaContext, ReplicaDecide, ReplicaWrite,
};
use crate::actors::view::ring_view::{RingPublisher, View};
use crate::dynamo::fixture::{id, owned_by};
use crate::dynamo::key::{Key, Partition};
use crate::dynamo::node_id::{Incarnation, NodeId};
use crate::dynamo::quorum::Fault;
use crate::dynamo::ring::OwnerSet;
use crate::dynamo::version::{
    Actor as Writer, Body, Clock, Context, DecideRequest, Dot, RequestId, Sibling, State, WriteOp,
};
use crate::storage::{
    Counts, Disk, Durability, Engine, EngineError, Entry, EpochLease, HintTally, Identity,
    KeySource, MemoryEngine, Mutation, Place, Space, StartState, Sync, Visitor,
};
use crate::wire::state::{decode_state, encode_state};

/// Bytes that the hints of a fixture's store may come to.
pub(super) const HINT_LIMIT: u64 = 1000;

/// Blocks each synced commit: tells of it, and waits to be let on.
pub(super) type Gate = (UnboundedSender<usize>, Mutex<Receiver<()>>);

#[derive(Default)]
pub(super) struct FakeEngine {
    pub(super) inner: MemoryEngine,
    pub(super) synced: AtomicUsize,
    pub(super) unsynced: AtomicUsize,
    pub(super) syncs: AtomicUsize,
    /// 0: works; 1: no space for records; 2: broken; 3: the disk fills up in the middle of the next
    /// batch, which is there all the same after the engine was opened anew; 4: no space at all.
    pub(super) failure: AtomicU8,
    pub(super) gate: Option<Gate>,
    /// If set, the engine has a disk, from which it reads the keys that begin with "cold", and all
    /// scans. They wait while this is locked for writing.
    pub(super) disk: Option<tokio::sync::RwLock<()>>,
    /// How often an actor has read rows.
    pub(super) rows_read_by_actors: AtomicUsize,
    /// A long write that has read rows waits while this is locked for writing, and tells of it.
    pub(super) after_rows: (tokio::sync::RwLock<()>, tokio::sync::Notify),
}

impl Engine for FakeEngine {
    fn get(&self, partition: Partition, key: &Key) -> Result<Option<Bytes>, EngineError> {
        if !self.is_cached(partition, key) {
            self.await_disk();
        }
        self.inner.get(partition, key)
    }

    fn rows(
        &self,
        partition: Partition,
        key: &Key,
        waits: bool,
        choose: crate::storage::RowChoice<'_>,
    ) -> Result<Vec<Bytes>, EngineError> {
        let (rows, (lock, held)) = (
            self.inner.rows(partition, key, waits, choose),
            &self.after_rows,
        );
        if actix::Arbiter::try_current().is_some() {
            self.rows_read_by_actors.fetch_add(1, Ordering::SeqCst);
        } else if std::thread::current().name() != Some("disk-read") && lock.try_read().is_err() {
            held.notify_one();
            drop(lock.blocking_read());
        }
        rows
    }

    fn is_cached(&self, _: Partition, key: &Key) -> bool {
        self.disk.is_none() || !key.as_bytes().starts_with(b"cold")
    }

    fn disk(&self) -> Option<Disk> {
        self.disk.as_ref().map(|_| Disk {
            space: Space::Ample,
            free: 1 << 40,
            reserve: 0,
        })
    }

    fn scan(
        &self,
        source: &KeySource,
        prefix: &[u8],
        after: Option<&Key>,
        visit: Visitor<'_>,
    ) -> Result<(), EngineError> {
        self.await_disk();
        self.inner.scan(source, prefix, after, visit)
    }

    fn hint(&self, target: &NodeId, key: &Key) -> Result<Option<Bytes>, EngineError> {
        self.inner.hint(target, key)
    }

    fn hints(
        &self,
        target: &NodeId,
        after: Option<&Key>,
        limit: usize,
    ) -> Result<Vec<Entry>, EngineError> {
        self.inner.hints(target, after, limit)
    }

    fn hint_targets(&self) -> Result<Vec<NodeId>, EngineError> {
        self.inner.hint_targets()
    }

    fn meta(&self, name: &'static str) -> Result<Option<Bytes>, EngineError> {
        self.inner.meta(name)
    }

    fn commit(&self, changes: Vec<Mutation>, sync: Sync) -> Result<(), EngineError> {
        let grows = |c: &&Mutation| matches!(c, Mutation::Put(..) | Mutation::PutHint(..));
        let records = changes.iter().filter(grows);
        let records = records.count();
        if let (Some((entered, go_on)), Sync::Disk) = (&self.gate, sync) {
            entered.send(records).unwrap();
            go_on.lock().unwrap().recv().unwrap();
        }
        match self.failure.load(Ordering::SeqCst) {
            1 if records > 0 => return Err(EngineError::Full),
            2 => return Err(EngineError::Broken("a torn sector".into())),
            3 => {
                self.inner.commit(changes, sync)?;
                return Err(EngineError::Interrupted("in the middle".into()));
            }
            4 => return Err(EngineError::Full),
            _ => {}
        }
        let counter = match sync {
            Sync::Disk => &self.synced,
            Sync::Os => &self.unsynced,
        };
        counter.fetch_add(1, Ordering::SeqCst);
        self.inner.commit(changes, sync)
    }

    fn sync(&self) -> Result<(), EngineError> {
        if self.failure.load(Ordering::SeqCst) == 2 {
            return Err(EngineError::Broken("a torn sector".into()));
        }
        self.syncs.fetch_add(1, Ordering::SeqCst);
        Ok(())
    }

    fn bytes(&self) -> u64 {
        self.inner.bytes()
    }

    fn tend(&self) -> Result<bool, EngineError> {
        let interrupted = self
            .failure
            .compare_exchange(3, 0, Ordering::SeqCst, Ordering::SeqCst);
        Ok(interrupted.is_ok())
    }
}

impl FakeEngine {
    pub(super) fn with_disk() -> Arc<Self> {
        let disk = Some(tokio::sync::RwLock::default());
        Arc::new(Self {
            disk,
            ..Self::default()
        })
    }

    /// Panics on the thread of an actor, if it would have to wait.
    fn await_disk(&self) {
        if let Some(disk) = self.disk.as_ref().filter(|disk| disk.try_read().is_err()) {
            drop(disk.blocking_read());
        }
    }

    /// Commits that waited for the disk, commits that did not, and syncs in between.
    pub(super) fn counted(&self) -> (usize, usize, usize) {
        let read = |counter: &AtomicUsize| counter.load(Ordering::SeqCst);
        (read(&self.synced), read(&self.unsynced), read(&self.syncs))
    }
}

/// One run of a node's store.
pub(super) struct Run {
    pub(super) keeper: Addr<StoreKeeper>,
    pub(super) records: LocalRecords,
    pub(super) publisher: RingPublisher,
    pub(super) identity: Identity,
    pub(super) found: StartState,
    /// What the keeper said when it ended the process.
    pub(super) fatal: Arc<Mutex<Vec<String>>>,
    /// Whether the other members are there.
    pub(super) health: HealthBoard,
}

pub(super) fn parts(engine: Arc<dyn Engine>, durability: Durability) -> (StoreParts, Around) {
    let mut last = engine
        .meta("identity")
        .unwrap()
        .map_or(1, |m| u64::from(m[24]) * 1000);
    let mut random = move || {
        last += 1;
        last
    };
    let (identity, found) =
        Identity::begin(&*engine, durability, Place::default(), &mut random).unwrap();
    let log = Logger::root(Discard, o!());
    let records = LocalRecords::new(Arc::clone(&engine), log.clone());
    let mut view = View::without_ring(id("n1"));
    view.ring = Some(Arc::new(owned_by(&["n1", "n2", "n3"], None)));
    let publisher = RingPublisher::new(view);
    let health = HealthBoard::default();
    let fatal = Arc::new(Mutex::new(Vec::new()));
    let told = Arc::clone(&fatal);
    let parts = StoreParts {
        engine,
        records: records.clone(),
        view: publisher.view(),
        health: health.clone(),
        identity,
        hint_bytes: HINT_LIMIT,
        random: Box::new(random),
        run_script: |_, _, _| Ok(bytes::Bytes::new()),
        on_fatal: Box::new(move |why| told.lock().unwrap().push(why.to_owned())),
        log,
    };
    (parts, (records, publisher, identity, found, fatal, health))
}

/// What a keeper's parts share with the test.
pub(super) type Around = (
    LocalRecords,
    RingPublisher,
    Identity,
    StartState,
    Arc<Mutex<Vec<String>>>,
    HealthBoard,
);

/// Starts a keeper on the test's own thread. Each of its syncs counts as slow.
pub(super) fn run(engine: Arc<dyn Engine>, durability: Durability) -> Run {
    run_with(engine, durability, Duration::ZERO)
}

pub(super) fn run_with(
    engine: Arc<dyn Engine>,
    durability: Durability,
    slow_sync: Duration,
) -> Run {
    let (parts, around) = parts(engine, durability);
    let engine = Arc::clone(&parts.engine);
    let lease = EpochLease::resume(&*engine).unwrap();
    let counts = Counts::read(&*engine).unwrap();
    let hints = HintTally::read(&*engine).unwrap();
    let (records, publisher, identity, found, fatal, health) = around;
    let mut keeper = StoreKeeper::new(parts, lease, counts, hints);
    keeper.store.slow_sync = slow_sync;
    Run {
        keeper: keeper.start(),
        records,
        publisher,
        identity,
        found,
        fatal,
        health,
    }
}

pub(super) fn key(text: &str) -> Key {
    Key::new(Bytes::copy_from_slice(text.as_bytes())).unwrap()
}

pub(super) fn context() -> ReplicaContext {
    ReplicaContext {
        epoch: 5,
        set: OwnerSet::Current,
        deadline: Instant::now() + Duration::from_secs(4),
        trace: None,
        room: None,
    }
}

/// A put of a value that has seen what the context says.
pub(super) fn put(text: &str, value: &'static str, seen: Clock) -> ReplicaDecide {
    static LAST: AtomicUsize = AtomicUsize::new(0);
    let id = LAST.fetch_add(1, Ordering::SeqCst) as u128;
    let op = WriteOp::Put(Body::Value(Bytes::from(value)));
    ReplicaDecide {
        key: key(text),
        write: DecideRequest::new(op, seen, RequestId { id, fingerprint: 0 }).into(),
        context: context(),
        ahead: Ahead::No,
    }
}

impl ReplicaDecide {
    pub(super) fn edit(&mut self) -> &mut DecideRequest {
        Arc::make_mut(&mut self.write)
    }
}

pub(super) fn apply(ops: Vec<StoreOp>) -> Apply {
    Apply {
        ops,
        ..Apply::default()
    }
}

pub(super) fn delete(text: &str, seen: Clock) -> ReplicaDecide {
    let mut request = put(text, "", seen);
    request.edit().op = WriteOp::Delete;
    request
}

/// A write of another node's state.
pub(super) fn write(text: &str, state: &State) -> ReplicaWrite {
    ReplicaWrite {
        key: key(text),
        state: encode_state(state),
        context: context(),
    }
}

/// The state after the n-th write of an actor, which saw those before it.
pub(super) fn written(incarnation: u64, epoch: u64, n: u64) -> State {
    let incarnation = Incarnation(incarnation);
    let actor = Writer { incarnation, epoch };
    let sibling = Sibling {
        dot: Dot { actor, n },
        body: Body::Value(Bytes::from_static(b"1")),
        request: RequestId {
            id: u128::from(epoch) << 64,
            fingerprint: n,
        },
        written: 0,
    };
    State {
        context: Context::from_parts(vec![(actor, n)], Vec::new()),
        siblings: vec![sibling],
        remembered: Vec::new(),
        ..State::default()
    }
}

impl Run {
    pub(super) async fn decide_write(&self, request: ReplicaDecide) -> Result<DecideReply, Fault> {
        self.keeper.send(request).await.unwrap()
    }

    /// A put that must succeed, and the dot it got.
    pub(super) async fn put(&self, text: &str, seen: Clock) -> (AppliedWrite, Dot) {
        let reply = self
            .decide_write(put(text, "1", seen.clone()))
            .await
            .unwrap();
        let applied = applied(reply);
        let state = decode_state(&applied.state).unwrap();
        let mut dots = state.siblings.iter().map(|s| s.dot);
        let own = |dot: &Dot| applied.answer.seen.covers(*dot) && !seen.seen.covers(*dot);
        let dot = dots.find(own).unwrap();
        (applied, dot)
    }

    pub(super) fn state(&self, text: &str) -> Option<State> {
        let encoded = self.records.peek(&key(text)).unwrap();
        encoded.map(|bytes| decode_state(&bytes).unwrap())
    }
}

#[track_caller]
pub(super) fn applied(reply: DecideReply) -> AppliedWrite {
    let DecideReply::Applied(applied) = reply else {
        panic!("not decided: {reply:?}")
    };
    applied
}
