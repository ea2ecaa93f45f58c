//! The state with which one HTTP worker coordinates requests: the ring snapshot, the address of
//! every replica, and the default quorums.

use std::cell::{Cell, OnceCell, RefCell, RefMut};
use std::collections::{BTreeSet, HashMap, HashSet};
use std::fmt;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use slog::{Logger, o};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::actors::requests::memory::OperationMemory;
use crate::actors::requests::other_sites::OtherSites;
use crate::actors::requests::read_counts::{Counted, ReadCounts};
use crate::actors::requests::request::Options;
use crate::actors::view::background::Background;
use crate::actors::view::boards::NodeBoards;
use crate::actors::view::cluster_time::ClusterTime;
use crate::actors::view::health::Health;
use crate::actors::view::replica::{DecideReply, ReadReply, Replica, ReplicaDecide, ReplicaRead};
use crate::actors::view::ring_view::{RingView, View};
use crate::actors::view::standing::StandingView;
use crate::dynamo::health::{Hedge, Reachability, RetryBudget};
use crate::dynamo::key::{Key, Partition};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::Fault;
use crate::dynamo::ring::Ring;
use crate::limits::BytePool;
use crate::wire::trace::TraceId;

/// One read in this many asks every owner, so that repair sees every replica in time.
const ASK_ALL_EVERY: u64 = 10;
/// These reads are grouped into runs with this pause between them, so that a busy node sends them
/// in few batches.
const ASK_ALL_PAUSE: Duration = Duration::from_millis(20);

/// R and W, unless a request brings its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Quorums {
    /// R.
    pub read: usize,
    /// W.
    pub write: usize,
}

/// The state that all workers of a node share.
#[derive(Debug, Clone)]
pub struct RouterShared {
    /// The health of the other nodes, the cluster's time, and the node's other boards.
    pub boards: NodeBoards,
    /// Tells which nodes hold the feature level back.
    pub standing: StandingView,
    /// The counters of hedges, write-backs and repairs.
    pub counts: ReadCounts,
    /// Paces work that no client waits for.
    pub background: Background,
    /// The memory for the records of operations.
    pub operations: BytePool,
}

type CatchUpOutcome = watch::Receiver<Option<Result<(), Fault>>>;

/// The replicas that one worker brings up to date with large records.
#[derive(Debug, Default)]
pub(super) struct CatchUps {
    /// Each with its outcome, for all who need it.
    pub(super) running: HashMap<(Key, NodeId), CatchUpOutcome>,
    /// Those that wait for the replica's return.
    pub(super) owed: HashSet<(Key, NodeId)>,
}

/// Cheap to clone; stays on its thread.
#[derive(Clone)]
pub struct ReplicaRouter(Rc<RouterState>);

struct RouterState {
    view: RingView,
    me: NodeId,
    quorums: Quorums,
    shared: RouterShared,
    /// The entries of the shared board, which a request looks at many times.
    health: ByNode<Arc<Health>>,
    retries: RefCell<RetryBudget>,
    hedge: RefCell<Hedge>,
    replicas: ByNode<Rc<Replica>>,
    connect: Box<dyn Fn(&NodeId) -> Replica>,
    /// The reads that are not sampled yet, and when the next run of samples may begin.
    sampling: Cell<(u64, Instant)>,
    /// Partitions that were read from their incoming owners, and the epoch of the move.
    flipped: RefCell<(u64, BTreeSet<Partition>)>,
    catch_ups: RefCell<CatchUps>,
    sites: OnceCell<OtherSites>,
    log: Logger,
}

/// Something for each node, made on first use. Nodes are few, so a search costs less than the hash of a name.
struct ByNode<T>(RefCell<Vec<(NodeId, T)>>);

impl<T> ByNode<T> {
    fn look_at<R>(&self, node: &NodeId, make: impl FnOnce() -> T, look: impl FnOnce(&T) -> R) -> R {
        let mut known = self.0.borrow_mut();
        if let Some((_, its)) = known.iter().find(|(id, _)| id == node) {
            return look(its);
        }
        look(&known.push_mut((node.clone(), make())).1)
    }
}

impl fmt::Debug for ReplicaRouter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReplicaRouter")
            .field("quorums", &self.0.quorums)
            .finish_non_exhaustive()
    }
}

impl ReplicaRouter {
    /// `connect` creates the replica of a node on first use, including that of this node.
    pub fn new(
        view: RingView,
        quorums: Quorums,
        shared: RouterShared,
        connect: Box<dyn Fn(&NodeId) -> Replica>,
        log: Logger,
    ) -> Self {
        Self(Rc::new(RouterState {
            me: view.load().me.clone(),
            health: ByNode(RefCell::default()),
            retries: RefCell::default(),
            view,
            quorums,
            shared,
            hedge: RefCell::default(),
            replicas: ByNode(RefCell::default()),
            connect,
            sampling: Cell::new((ASK_ALL_EVERY, Instant::now())),
            flipped: RefCell::default(),
            catch_ups: RefCell::default(),
            sites: OnceCell::new(),
            log,
        }))
    }

    /// The way to other sites. The worker's admission sets it.
    pub fn sites(&self) -> &OnceCell<OtherSites> {
        &self.0.sites
    }

    /// The ring as it is now.
    pub fn view(&self) -> Arc<View> {
        self.0.view.load()
    }

    /// This node.
    pub fn me(&self) -> &NodeId {
        &self.0.me
    }

    /// The time by which values expire.
    pub fn time(&self) -> &ClusterTime {
        self.0.shared.boards.time()
    }

    /// The replica on a node.
    pub fn replica(&self, node: &NodeId) -> Rc<Replica> {
        (self.0.replicas).look_at(node, || Rc::new((self.0.connect)(node)), Rc::clone)
    }

    /// Reads a replica, and again with more room if the record needs that.
    pub(super) async fn read_within(
        &self,
        node: &NodeId,
        mut read: ReplicaRead,
        memory: &OperationMemory,
    ) -> Result<ReadReply, Fault> {
        loop {
            read.context.room = Some(memory.room());
            let reply = self.replica(node).read.send(read.clone()).await;
            let Ok(Err(Fault::NoRoom(bytes))) = reply else {
                return reply.unwrap_or(Err(Fault::Broken));
            };
            Box::pin(memory.widen(self.operations(), bytes, read.context.deadline)).await?;
        }
    }

    /// Like `read_within`, for a caller outside a request. The memory stays reserved while `job` uses the reply.
    pub async fn with_read<T>(
        &self,
        node: &NodeId,
        read: ReplicaRead,
        job: impl AsyncFnOnce(Result<ReadReply, Fault>) -> T,
    ) -> T {
        let memory = OperationMemory::default();
        job(self.read_within(node, read, &memory).await).await
    }

    /// Asks a node to decide a write. Like [`Self::read_within`], it retries with more memory if the record needs more.
    pub(super) async fn decide_within(
        &self,
        node: &NodeId,
        asked: &ReplicaDecide,
        memory: &OperationMemory,
    ) -> Result<DecideReply, Fault> {
        // A read of the whole record has made room for it already.
        let has_room = asked.write.read.state().is_some_and(|it| !it.is_excerpt());
        loop {
            let mut sent = asked.clone();
            sent.context.room = (!has_room).then(|| memory.room());
            let reply = self.replica(node).decide.send(sent).await;
            let (&Ok(Err(Fault::NoRoom(bytes))), false) = (&reply, has_room) else {
                return reply.unwrap_or(Err(Fault::Broken));
            };
            Box::pin(memory.widen(self.operations(), bytes, asked.context.deadline)).await?;
        }
    }

    pub(super) fn catch_ups(&self) -> RefMut<'_, CatchUps> {
        self.0.catch_ups.borrow_mut()
    }

    /// The memory for the records of operations.
    pub(super) fn operations(&self) -> &BytePool {
        &self.0.shared.operations
    }

    /// Sorts nodes in the order to ask them: this node, healthy nodes by latency, slow nodes, nodes that
    /// are marked down, and lost nodes. Among equals, those in this node's zone come first.
    pub fn by_preference(&self, nodes: &[NodeId]) -> Vec<NodeId> {
        let (me, is_far) = (self.me(), self.in_other_zone(nodes));
        ranked(nodes, |id| (id != me, self.fitness(id), is_far(id)))
    }

    /// The same order for a read. Among equals, each node prefers those that follow it by name: its
    /// reads then share few batches, and all nodes still get the same load.
    pub fn for_reading(&self, nodes: &[NodeId]) -> Vec<NodeId> {
        let (me, is_far) = (self.me(), self.in_other_zone(nodes));
        ranked(nodes, |id| {
            (id != me, self.fitness(id), is_far(id), id < me, id)
        })
    }

    /// Returns a test of whether a node is in another zone than this node. The owners of a key are in distinct zones,
    /// so the lookup is skipped if this node is one of `nodes`.
    fn in_other_zone(&self, nodes: &[NodeId]) -> impl Fn(&NodeId) -> bool {
        let ring = (!nodes.contains(self.me())).then(|| self.view().ring.clone());
        move |node| {
            let zone = |id| Some(&ring.as_ref()?.as_ref()?.member(id)?.zone);
            zone(node) != zone(self.me())
        }
    }

    /// Whether a write is faster if the deciding node replies before its sync. That is always so when the coordinator
    /// is not an owner, since it would otherwise wait for two calls and two syncs.
    pub(super) fn wants_early_reply(&self, decider: &NodeId, key: &Key) -> bool {
        let is_owner =
            |ring: &Arc<Ring>| ring.placement(key.hash().partition()).involves(self.me());
        self.health(decider, Health::delays).favour_early_reply()
            || !self.view().ring.iter().any(is_owner)
    }

    /// Lower is better. A node that is marked down ranks behind all reachable nodes, however well it answers. The steps of the latency are
    /// coarse, so that noise does not pin all load on one node.
    fn fitness(&self, node: &NodeId) -> (bool, Reachability, u128) {
        self.health(node, |it| {
            (
                !it.is_reachable(),
                it.condition(),
                it.latency().as_millis() / 4,
            )
        })
    }

    fn health<T>(&self, node: &NodeId, look: impl FnOnce(&Health) -> T) -> T {
        (self.0.health).look_at(
            node,
            || self.0.shared.boards.health().of(node),
            |it| look(it),
        )
    }

    /// Whether the node answers in normal time, as far as is known.
    pub fn prefers(&self, node: &NodeId) -> bool {
        self.health(node, Health::is_preferred)
    }

    /// Whether the node is known to be recovering lost records.
    pub fn has_losses(&self, node: &NodeId) -> bool {
        let view = self.view();
        if *node == view.me {
            view.has_losses()
        } else {
            self.health(node, Health::has_losses)
        }
    }

    /// Whether the node's disk is known to be full.
    pub fn is_full(&self, node: &NodeId) -> bool {
        self.health(node, Health::is_full)
    }

    /// Learns from a refused write that a node's disk is full, before the next probe would tell.
    pub(super) fn note_fault(&self, node: &NodeId, fault: Fault) {
        if fault == Fault::StorageFull {
            self.health(node, |it| it.note_full(true));
        }
    }

    /// Whether an operator has marked the node down.
    pub fn avoids(&self, node: &NodeId) -> bool {
        self.health(node, Health::is_avoided)
    }

    /// Whether another node is failing or silent. An operator's mark does not count.
    pub(super) fn has_lost(&self, node: &NodeId) -> bool {
        node != self.me() && self.health(node, Health::is_lost)
    }

    /// Whether the node is believed to be reachable. This node always is.
    pub fn reaches(&self, node: &NodeId) -> bool {
        node == self.me() || self.health(node, Health::is_reachable)
    }

    /// A node that keeps the ring below its newest level; this one while the rise is being voted on.
    pub fn holding_level_back(&self) -> NodeId {
        let standing = self.0.shared.standing.load();
        let first = standing.holding_level_back.first().cloned();
        first.unwrap_or_else(|| self.view().me.clone())
    }

    /// R of a request.
    pub fn read_quorum(&self, asked: Option<usize>) -> usize {
        asked.unwrap_or(self.0.quorums.read)
    }

    /// W of a request.
    pub fn write_quorum(&self, asked: Option<usize>) -> usize {
        asked.unwrap_or(self.0.quorums.write)
    }

    /// The counters of hedges, write-backs and repairs.
    pub fn counts(&self) -> &ReadCounts {
        &self.0.shared.counts
    }

    /// How long a read waits for a replica before it may ask one more.
    pub fn hedge_delay(&self) -> Duration {
        self.0.hedge.borrow().delay()
    }

    /// Whether a read may ask an extra replica. If so, the hedge budget is charged.
    pub fn may_hedge(&self) -> bool {
        self.0.hedge.borrow_mut().spend()
    }

    /// Notes a new request, and whether it has found the node crowded.
    pub fn admitted(&self, is_crowded: bool) {
        self.0.retries.borrow_mut().earn(is_crowded);
    }

    /// Whether a write may ask another node in place of a busy one. If so, the budget is charged.
    pub fn may_retry(&self) -> bool {
        let may = self.0.retries.borrow_mut().spend();
        if !may {
            self.counts().count(Counted::RetryWithheld);
        }
        may
    }

    /// Notes how long a remote replica took to reply to a read.
    pub fn replied(&self, took: Duration) {
        self.0.hedge.borrow_mut().note(took);
    }

    /// The rate limiter for background work.
    pub fn background(&self) -> &Background {
        &self.0.shared.background
    }

    /// Whether this read is one of those that ask every owner.
    pub fn asks_all(&self) -> bool {
        self.0.hedge.borrow_mut().earn();
        let ((mut reads, mut next_run), now) = (self.0.sampling.get(), Instant::now());
        let asks_all = reads >= ASK_ALL_EVERY && now >= next_run;
        if asks_all {
            reads -= ASK_ALL_EVERY;
            if reads < ASK_ALL_EVERY {
                next_run = now + ASK_ALL_PAUSE;
            }
        }
        self.0.sampling.set((reads + 1, next_run));
        asks_all
    }

    /// Records that a moving partition was read from its incoming owners, so that the next read
    /// starts there.
    pub fn read_incoming(&self, view: &View, partition: Partition) {
        let epoch = view.ring.as_ref().map_or(0, |ring| ring.move_epoch());
        let mut flipped = self.0.flipped.borrow_mut();
        if flipped.0 != epoch {
            *flipped = (epoch, BTreeSet::new());
        }
        flipped.1.insert(partition);
    }

    /// Whether the partition is read from its incoming owners, as far as is known here.
    pub fn reads_incoming(&self, view: &View, partition: Partition) -> bool {
        let (known, flipped) = &*self.0.flipped.borrow();
        let is_known = |ring: &Arc<Ring>| ring.move_epoch() == *known && view.is_moving(partition);
        view.is_flipped(partition)
            || flipped.contains(&partition) && view.ring.as_ref().is_some_and(is_known)
    }

    /// The logger of one request.
    pub fn request_log(&self, options: &Options) -> RequestLog {
        RequestLog {
            parent: self.0.log.clone(),
            trace: options.trace,
        }
    }
}

/// The logger of one request, made when it is needed, since most requests write no line.
#[derive(Debug, Clone)]
pub struct RequestLog {
    parent: Logger,
    trace: TraceId,
}

impl RequestLog {
    /// A logger that names the request in every line.
    pub fn open(&self) -> Logger {
        let trace = self.trace.as_str().to_owned();
        self.parent.new(o!("trace.id" => trace))
    }

    /// The request's id.
    pub fn trace(&self) -> TraceId {
        self.trace
    }
}

fn ranked<'a, R: Ord>(nodes: &'a [NodeId], rank: impl Fn(&'a NodeId) -> R) -> Vec<NodeId> {
    let mut ranked: Vec<_> = nodes.iter().map(|id| (rank(id), id)).collect();
    ranked.sort_by(|(a, _), (b, _)| a.cmp(b));
    ranked.into_iter().map(|(_, id)| id.clone()).collect()
}
