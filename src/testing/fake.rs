//! Replicas that ask the test what to answer, and the worker that coordinates them.

use std::sync::Arc;
use std::time::Duration;

use actix::{Actor, Addr, Context, Handler, ResponseFuture};
use bytes::Bytes;
use slog::{Discard, Logger, o};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

use crate::actors::requests::read_counts::ReadCounts;
use crate::actors::requests::replica_router::{Quorums, ReplicaRouter, RouterShared};
use crate::actors::requests::request::{EarlierWaits, Options, Protocol, Read, Write};
use crate::actors::view::background::tests::background;
use crate::actors::view::boards::NodeBoards;
use crate::actors::view::replica::{
    AppliedWrite, DecideReply, ReadReply, Replica, ReplicaDecide, ReplicaKeys, ReplicaRead,
    ReplicaWrite,
};
use crate::actors::view::ring_view::{RingPublisher, View};
use crate::actors::view::standing::StandingPublisher;
use crate::dynamo::coordinator::WriteOperation;
use crate::dynamo::fixture::{id, owned_by};
use crate::dynamo::key::{Key, Partition};
use crate::dynamo::listing::KeyReply;
use crate::dynamo::node_id::{Incarnation, NodeId};
use crate::dynamo::quorum::{Acks, Fault};
use crate::dynamo::record::{
    Body, Content, Edit, Item, ItemSlot, Sibling, State, TimeAndLimits, ValueChange, ValueType,
    Wanted,
};
use crate::dynamo::replica_state::ReplicaEvent;
use crate::dynamo::ring::{Addresses, Member, Ring};
use crate::dynamo::ring::{Change, KeyChange, plan};
use crate::dynamo::update::{Decided, WriteKind, WriteOp, decide};
use crate::dynamo::version::{Clock, Context as Seen, Dot, RequestId, WriterId};
use crate::wire::state::encode_state;
use crate::wire::trace::TraceId;

/// The channel for a replica's answer. If the test keeps it, no answer comes, as with a hung disk.
/// A read then times out, as with a silent peer.
pub(crate) type Answer<T> = oneshot::Sender<Result<T, Fault>>;

/// What a replica was asked.
#[derive(Debug)]
pub(crate) enum Asked {
    Read(ReplicaRead, Answer<ReadReply>),
    Write(ReplicaWrite, Answer<()>),
    Decide(ReplicaDecide, Answer<DecideReply>),
    Keys(ReplicaKeys, Answer<KeyReply>),
}

type Log = mpsc::UnboundedSender<(NodeId, Asked)>;

/// One replica.
struct Fake(NodeId, Log);

impl Actor for Fake {
    type Context = Context<Self>;
}

impl Fake {
    fn ask<T: 'static>(
        &self,
        asked: impl FnOnce(Answer<T>) -> Asked,
    ) -> ResponseFuture<Result<T, Fault>> {
        let (answer, outcome) = oneshot::channel();
        // The test may have ended.
        drop(self.1.send((self.0.clone(), asked(answer))));
        Box::pin(async move { outcome.await.unwrap_or(Err(Fault::Broken)) })
    }
}

impl Handler<ReplicaRead> for Fake {
    type Result = ResponseFuture<Result<ReadReply, Fault>>;

    fn handle(&mut self, read: ReplicaRead, _: &mut Self::Context) -> Self::Result {
        let deadline = read.context.deadline;
        let outcome = self.ask(|answer| Asked::Read(read, answer));
        Box::pin(async move {
            let outcome = timeout_at(deadline, outcome).await;
            outcome.unwrap_or(Err(Fault::TimedOut))
        })
    }
}

impl Handler<ReplicaWrite> for Fake {
    type Result = ResponseFuture<Result<(), Fault>>;

    fn handle(&mut self, write: ReplicaWrite, _: &mut Self::Context) -> Self::Result {
        self.ask(|answer| Asked::Write(write, answer))
    }
}

impl Handler<ReplicaDecide> for Fake {
    type Result = ResponseFuture<Result<DecideReply, Fault>>;

    fn handle(&mut self, write: ReplicaDecide, _: &mut Self::Context) -> Self::Result {
        self.ask(|answer| Asked::Decide(write, answer))
    }
}

impl Handler<ReplicaKeys> for Fake {
    type Result = ResponseFuture<Result<KeyReply, Fault>>;

    fn handle(&mut self, asked: ReplicaKeys, _: &mut Self::Context) -> Self::Result {
        self.ask(|answer| Asked::Keys(asked, answer))
    }
}

/// A worker on node `a` whose replicas are all fakes.
pub(crate) struct Stage {
    pub(crate) router: ReplicaRouter,
    pub(crate) boards: NodeBoards,
    /// Whether the replicas refuse to compare contexts, so that a write reads a quorum instead.
    pub(crate) refuses_comparisons: bool,
    publisher: RingPublisher,
    asked: mpsc::UnboundedReceiver<(NodeId, Asked)>,
}

impl Stage {
    /// At epoch 5 every partition has these owners; R and W are 2.
    pub(crate) fn new(owners: &[&str], incoming: Option<&[&str]>) -> Self {
        let publisher = RingPublisher::new(View::without_ring(id("a")));
        let (log, asked) = mpsc::unbounded_channel();
        let connect = move |node: &NodeId| {
            let fake = Fake(node.clone(), log.clone()).start();
            Replica {
                read: fake.clone().recipient(),
                write: fake.clone().recipient(),
                decide: fake.clone().recipient(),
                keys: fake.recipient(),
            }
        };
        let boards = NodeBoards::default();
        let quorums = Quorums { read: 2, write: 2 };
        let (view, board) = (publisher.view(), boards.clone());
        let router = ReplicaRouter::new(
            view,
            quorums,
            RouterShared {
                boards: board,
                standing: StandingPublisher::default().view(),
                counts: ReadCounts::default(),
                background: background(),
                operations: crate::limits::BytePool::new(1 << 24),
            },
            Box::new(connect),
            quiet(),
        );
        let stage = Self {
            router,
            boards,
            refuses_comparisons: false,
            publisher,
            asked,
        };
        stage.publish(owned_by(owners, incoming));
        stage
    }

    /// Begins to move all keys to the shard, and takes these further steps.
    pub(crate) fn move_keys(&self, steps: &[KeyChange]) {
        let mut ring = Ring::clone(self.router.view().ring.as_ref().unwrap());
        let first = [KeyChange::Rule(String::new(), Some(true)), KeyChange::Copy];
        for step in first.iter().chain(steps) {
            ring = plan(Some(&ring), &Change::Keys(step.clone())).unwrap();
        }
        self.publish(ring);
    }

    /// Puts a ring in force.
    pub(crate) fn publish(&self, ring: Ring) {
        let view = View::without_ring(id("a"));
        self.publisher.publish(view.under(Arc::new(ring), 1));
    }

    /// Puts another node's view in force.
    pub(crate) fn show(&self, view: View) {
        self.publisher.publish(view);
    }

    /// This node has flipped all that moves.
    pub(crate) fn flip(&self) {
        let mut view = View::clone(&self.router.view());
        for partition in Partition::all() {
            let ends = ReplicaEvent::ReadsEnd { handed_over: false };
            view = view.after(ends, partition).unwrap_or(view);
        }
        self.publisher.publish(view);
    }

    /// Five members, a to e: at epoch 5 `k` has these owners, and the others as its fallbacks, in
    /// this order.
    pub(crate) fn sloppy(owners: &[&str], fallbacks: &[&str]) -> Self {
        Self::sloppy_move(owners, None, fallbacks)
    }

    /// The same, while `k` moves.
    pub(crate) fn sloppy_move(
        owners: &[&str],
        incoming: Option<&[&str]>,
        fallbacks: &[&str],
    ) -> Self {
        let stage = Self::new(owners, incoming);
        let mut ring = owned_by(owners, incoming);
        ring.members = ["a", "b", "c", "d", "e"]
            .map(|name| member(name, "peer:1"))
            .into();
        let own = key("k").hash().partition().index();
        let others = fallbacks.iter().map(|name| id(name)).collect::<Vec<_>>();
        for (partition, row) in ring.placements.iter_mut().enumerate() {
            if partition != own {
                row.owners.clone_from(&others);
            }
        }
        stage.publish(ring);
        stage
    }

    /// The nodes do not answer any more, and that is known.
    pub(crate) fn lose(&self, nodes: &[&str]) {
        for node in nodes {
            self.boards.health().of(&id(node)).failed();
        }
    }

    /// Takes the node out of its ring.
    pub(crate) fn forget_ring(&self) {
        self.publisher.publish(View::without_ring(id("a")));
    }

    /// Puts a ring of the next epoch in force.
    pub(crate) fn move_on(&self, owners: &[&str], incoming: Option<&[&str]>) {
        let mut next = owned_by(owners, incoming);
        next.epoch = self.router.view().epoch() + 1;
        self.publish(next);
    }

    /// Uses up the sampled read that asks all owners. The next nine reads do not.
    pub(crate) fn past_the_tenth(&self) {
        assert!(self.router.asks_all());
    }

    async fn next(&mut self) -> (String, Asked) {
        loop {
            match self.asked.recv().await.unwrap() {
                (_, Asked::Read(read, answer))
                    if self.refuses_comparisons && read.wanted == Wanted::Context =>
                {
                    answer.send(Err(Fault::NotReady)).unwrap();
                }
                (node, asked) => return (node.as_str().to_owned(), asked),
            }
        }
    }

    /// The next thing that a replica is asked must be a read.
    pub(crate) async fn read(&mut self) -> (String, ReplicaRead, Answer<ReadReply>) {
        match self.next().await {
            (node, Asked::Read(read, answer)) => (node, read, answer),
            other => panic!("not a read: {other:?}"),
        }
    }

    /// The next thing that a replica is asked must be a merge.
    pub(crate) async fn write(&mut self) -> (String, ReplicaWrite, Answer<()>) {
        match self.next().await {
            (node, Asked::Write(write, answer)) => (node, write, answer),
            other => panic!("not a write: {other:?}"),
        }
    }

    /// The next thing that a replica is asked must be a decision.
    pub(crate) async fn decide_write(&mut self) -> (String, ReplicaDecide, Answer<DecideReply>) {
        match self.next().await {
            (node, Asked::Decide(write, answer)) => (node, write, answer),
            other => panic!("not a decision: {other:?}"),
        }
    }

    /// The next thing that a replica is asked must be for its keys.
    pub(crate) async fn keys(&mut self) -> (String, ReplicaKeys, Answer<KeyReply>) {
        match self.next().await {
            (node, Asked::Keys(asked, answer)) => (node, asked, answer),
            other => panic!("not for keys: {other:?}"),
        }
    }

    /// Takes all pending calls, and returns the nodes that were asked to decide.
    pub(crate) fn deciders(&mut self) -> Vec<String> {
        let asked = std::iter::from_fn(|| self.asked.try_recv().ok());
        let decisions = asked.filter(|(_, asked)| matches!(asked, Asked::Decide(..)));
        decisions.map(|(node, _)| node.to_string()).collect()
    }

    /// Asserts that no further replica call is pending.
    #[track_caller]
    pub(crate) fn assert_quiet(&mut self) {
        if let Ok(more) = self.asked.try_recv() {
            panic!("one thing too many: {more:?}");
        }
    }
}

/// A logger that says nothing.
pub(crate) fn quiet() -> Logger {
    Logger::root(Discard, o!())
}

/// Runs all ready tasks without advancing time.
pub(crate) async fn settle() {
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
}

/// Whether the actor has stopped once everything has run.
pub(crate) async fn has_stopped<A: Actor>(writer: &Addr<A>) -> bool {
    settle().await;
    !writer.connected()
}

pub(crate) fn key(text: &str) -> Key {
    Key::new(Bytes::copy_from_slice(text.as_bytes())).unwrap()
}

pub(crate) fn options() -> Options {
    Options {
        has_met_move: false,
        quorum: None,
        strict: false,
        needs_strong: false,
        monotonic: false,
        sites: 1,
        protocol: Protocol::Http,
        connection: None,
        waited: EarlierWaits::default(),
        trace: TraceId::new("test").unwrap(),
        user: None,
    }
}

pub(crate) fn a_read() -> Read {
    Read::whole(key("k"), options())
}

pub(crate) fn a_write(kind: WriteKind) -> Write {
    let add = ValueChange {
        edit: Some(Edit::add(1)),
        ..ValueChange::default()
    };
    let op = if kind == WriteKind::Change {
        WriteOp::Change(add.into())
    } else {
        WriteOp::whole(kind, Body::Value(Bytes::from_static(b"\"new\"")))
    };
    Write {
        operation: WriteOperation {
            clock: (kind == WriteKind::Put).then(Clock::default),
            ..WriteOperation::new(key("k"), op)
        },
        options: options(),
    }
}

pub(crate) fn in_time(millis: u64) -> Instant {
    Instant::now() + Duration::from_millis(millis)
}

/// The acknowledgements for a partition that is not moving.
pub(crate) fn at_rest(home: usize, hinted: usize) -> Acks {
    Acks {
        home,
        incoming: None,
        hinted,
    }
}

/// A state with the first write of each incarnation. Each value names its incarnation.
pub(crate) fn state(incarnations: &[u64]) -> State {
    let dot = |incarnation: u64| Dot {
        writer: WriterId {
            incarnation: Incarnation(incarnation),
            ordinal: 1,
        },
        n: 1,
    };
    let sibling = |incarnation: &u64| Sibling {
        dot: dot(*incarnation),
        body: Body::Value(format!("\"{incarnation}\"").into()),
        request: RequestId {
            id: u128::from(*incarnation) << 32,
            fingerprint: 0,
        },
        written: 0,
    };
    let vector = incarnations
        .iter()
        .map(|incarnation| (dot(*incarnation).writer, 1))
        .collect();
    State {
        context: Seen::from_parts(vector, Vec::new()),
        siblings: incarnations.iter().map(sibling).collect(),
        remembered: Vec::new(),
        ..State::default()
    }
}

/// A reply to a read.
pub(crate) fn held(incarnations: &[u64]) -> ReadReply {
    (!incarnations.is_empty()).then(|| encode_state(&state(incarnations)))
}

/// The answer to a decision by a replica with this record and incarnation 9.
pub(crate) fn applied(record: &State, asked: &ReplicaDecide) -> DecideReply {
    let open = || WriterId {
        incarnation: Incarnation(9),
        ordinal: 1,
    };
    let Decided { state, answer, .. } =
        decide(record, None, &asked.write, TimeAndLimits::NONE, open).unwrap();
    DecideReply::Applied(AppliedWrite {
        siblings: state.live().len(),
        state: encode_state(&state),
        answer,
        wraps: false,
        is_excerpt: false,
        returned: Vec::new(),
        claim: None,
    })
}

pub(crate) fn member(name: &str, peer: &str) -> Member {
    Member {
        id: id(name),
        data_id: 1,
        zone: "z".into(),
        weight: 1,
        addresses: Addresses {
            client: format!("{name}:8080"),
            admin: format!("{name}:8081"),
            peer: peer.to_owned(),
        },
    }
}

/// A set of so many members, each from a write of its own.
pub(crate) fn large_set(members: u64) -> State {
    let (mut set, mut dot) = (State::default(), state(&[1]).siblings[0].dot);
    for n in 1..=members {
        dot.n = n;
        set.context.add(dot);
        set.entries.items.push(Item {
            slot: ItemSlot {
                of: ValueType::Set,
                name: format!("{n:04}").into(),
            },
            dot,
            written: 9,
            born: 9,
            content: Content::Value(Bytes::new()),
        });
    }
    set
}
