//! A keeper on top of an engine, and the messages that tests send to it.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use actix::{Actor, Addr};
use bytes::Bytes;
use slog::{Discard, Logger, o};
use tokio::time::Instant;

use crate::actors::store::local_reader::LocalRecords;
use crate::actors::store::store_keeper::{Apply, StoreKeeper, StoreOp, StoreParts};
use crate::actors::view::boards::NodeBoards;
use crate::actors::view::replica::{
    Ahead, AppliedWrite, DecideReply, ReplicaContext, ReplicaDecide, ReplicaWrite,
};
use crate::actors::view::ring_view::{RingPublisher, View};
use crate::dynamo::command::KeyCommand;
use crate::dynamo::fixture::{id, owned_by};
use crate::dynamo::key::Key;
use crate::dynamo::node_id::Incarnation;
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::{Body, Sibling, State};
use crate::dynamo::ring::OwnerSet;
use crate::dynamo::update::{DecideRequest, WriteOp};
use crate::dynamo::version::{Clock, Context, Dot, RequestId, WriterId};
use crate::storage::{
    Counts, Durability, Engine, HintTally, Identity, OrdinalLease, Place, StartState, WriteBehind,
};
use crate::wire::state::{decode_state, encode_state};

/// Bytes that the hints of a fixture's store may come to.
pub(super) const HINT_LIMIT: u64 = 1000;

/// One run of a node's store.
pub(super) struct Run {
    pub(super) keeper: Addr<StoreKeeper>,
    pub(super) behind: Arc<WriteBehind>,
    pub(super) records: LocalRecords,
    pub(super) publisher: RingPublisher,
    pub(super) identity: Identity,
    pub(super) found: StartState,
    /// What the keeper said when it ended the process.
    pub(super) fatal: Arc<Mutex<Vec<String>>>,
    /// Whether the other members are there.
    pub(super) boards: NodeBoards,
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
    let boards = NodeBoards::default();
    let fatal = Arc::new(Mutex::new(Vec::new()));
    let told = Arc::clone(&fatal);
    let parts = StoreParts {
        engine,
        records: records.clone(),
        view: publisher.view(),
        boards: boards.clone(),
        identity,
        hint_bytes: HINT_LIMIT,
        random: Box::new(random),
        // Every script adds to the field that is named by its source.
        run_script: |call, _, host| {
            host(&KeyCommand::Add(Some(call.source.clone()), 1));
            Ok(Bytes::new())
        },
        on_fatal: Box::new(move |why| told.lock().unwrap().push(why.to_owned())),
        log,
    };
    (parts, (records, publisher, identity, found, fatal, boards))
}

/// What a keeper's parts share with the test.
pub(super) type Around = (
    LocalRecords,
    RingPublisher,
    Identity,
    StartState,
    Arc<Mutex<Vec<String>>>,
    NodeBoards,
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
    run_parts(parts(engine, durability), slow_sync)
}

/// Starts a keeper from the given parts. It replies early if every sync takes at least `slow_sync`.
pub(super) fn run_parts(parts: (StoreParts, Around), slow_sync: Duration) -> Run {
    start(parts, [slow_sync, Duration::MAX])
}

/// Starts a keeper whose batches wait until the test writes them through [`Run::behind`].
pub(super) fn run_apart(parts: (StoreParts, Around)) -> Run {
    start(parts, [Duration::ZERO; 2])
}

fn start((parts, around): (StoreParts, Around), slow_sync: [Duration; 2]) -> Run {
    let engine = Arc::clone(&parts.engine);
    let lease = OrdinalLease::resume(&*engine).unwrap();
    let counts = Counts::read(&*engine).unwrap();
    let hints = HintTally::read(&*engine).unwrap();
    let (records, publisher, identity, found, fatal, boards) = around;
    let behind = Arc::new(WriteBehind::new(engine));
    let mut keeper = StoreKeeper::new(parts, behind.clone(), (lease, counts, hints));
    [
        keeper.store.replies_early_from,
        keeper.store.syncs_apart_from,
    ] = slow_sync;
    Run {
        keeper: keeper.start(),
        behind,
        records,
        publisher,
        identity,
        found,
        fatal,
        boards,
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
        has_allowance: false,
        claimant: None,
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

/// The state after the n-th write of a writer, which saw those before it.
pub(super) fn written(incarnation: u64, ordinal: u64, n: u64) -> State {
    let incarnation = Incarnation(incarnation);
    let writer = WriterId {
        incarnation,
        ordinal,
    };
    let sibling = Sibling {
        dot: Dot { writer, n },
        body: Body::Value(Bytes::from_static(b"1")),
        request: RequestId {
            id: u128::from(ordinal) << 64,
            fingerprint: n,
        },
        written: 0,
    };
    State {
        context: Context::from_parts(vec![(writer, n)], Vec::new()),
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
