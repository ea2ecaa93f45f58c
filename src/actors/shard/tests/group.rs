//! The nodes of a shard on one thread and paused time, with memory logs, pipes for links, and executors that take notes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use actix::{Actor, Addr, AsyncContext, Context, Handler, Message, Recipient, WrapFuture};
use bytes::Bytes;
use futures_util::FutureExt;
use slog::{Discard, Logger, o};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, duplex, split};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep};

use crate::actors::peers::duplex::Duplex;
use crate::actors::shard::handle::{ExecutorEnds, OnFatal, ShardHandle, ShardParts};
use crate::actors::shard::links::Dial;
use crate::actors::shard::messages::{CallerEvent, ShardEvent, ToReplica};
use crate::actors::shard::saver::{ShardSaver, StoredRows};
use crate::actors::store::store_keeper::SaveMeta;
use crate::actors::view::ring_view::{RingPublisher, View};
use crate::dynamo::fixture::{id, ring};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::Fault;
use crate::storage::{EngineError, LogChange, ShardDisk, ShardLog};
use crate::threads::ActorThread;

pub(super) const NAMES: [&str; 4] = ["n1", "n2", "n3", "n4"];

/// A link takes a tenth of a second for so many bytes in one piece.
pub(super) const SLOW_PIECE: usize = 64 << 10;

/// An event other than Raft's own entries and the probes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Noted {
    Entry(Bytes),
    Leads(u64),
    Follows,
    Confirmed(u64),
}

/// What an executor has seen.
#[derive(Default)]
pub(super) struct ExecutorNotes {
    pub(super) events: Vec<Noted>,
    pub(super) place: Option<Bytes>,
    pub(super) callers: BTreeMap<u64, mpsc::UnboundedSender<Bytes>>,
    saved: Option<Bytes>,
    checkpoint: Option<Bytes>,
}

/// It also stands in for the store, and sends each message of a caller back.
pub(super) struct NotingExecutor(Arc<Mutex<ExecutorNotes>>);

#[derive(Message)]
#[rtype(result = "()")]
pub(super) struct BeBusy(pub(super) Duration);

impl Actor for NotingExecutor {
    type Context = Context<Self>;
}

impl Handler<ShardEvent> for NotingExecutor {
    type Result = ();

    fn handle(&mut self, event: ShardEvent, _: &mut Context<Self>) {
        let mut notes = self.0.lock().unwrap();
        match event {
            ShardEvent::Committed { entries, place, .. } => {
                let payloads = entries.into_iter().filter_map(|entry| entry.payload);
                notes.events.extend(payloads.map(Noted::Entry));
                notes.place = Some(place);
            }
            ShardEvent::Leads(term) => notes.events.push(Noted::Leads(term)),
            ShardEvent::Follows => notes.events.push(Noted::Follows),
            ShardEvent::Confirmed { round, .. } => notes.events.push(Noted::Confirmed(round)),
            ShardEvent::Reload(place) => drop(place.send(notes.checkpoint.clone())),
            ShardEvent::Probe | ShardEvent::Save | ShardEvent::Suspend(_) => {}
        }
    }
}

impl Handler<CallerEvent> for NotingExecutor {
    type Result = ();

    fn handle(&mut self, event: CallerEvent, _: &mut Context<Self>) {
        let callers = &mut self.0.lock().unwrap().callers;
        match event {
            CallerEvent::Opened { link, replies } => {
                assert!(callers.insert(link, replies).is_none());
            }
            CallerEvent::Received { link, message } => callers[&link].send(message).unwrap(),
            CallerEvent::Closed { link } => assert!(callers.remove(&link).is_some()),
        }
    }
}

impl Handler<SaveMeta> for NotingExecutor {
    type Result = Result<(), Fault>;

    fn handle(&mut self, SaveMeta(meta): SaveMeta, _: &mut Context<Self>) -> Self::Result {
        self.0.lock().unwrap().saved = Some(meta[0].1.clone());
        Ok(())
    }
}

impl Handler<BeBusy> for NotingExecutor {
    type Result = ();

    fn handle(&mut self, BeBusy(time): BeBusy, ctx: &mut Context<Self>) {
        ctx.wait(sleep(time).into_actor(self));
    }
}

/// One run's access to a log that outlasts it.
#[derive(Clone)]
pub(super) struct LastingLog {
    log: Arc<Mutex<Box<dyn ShardLog>>>,
    is_full: Arc<AtomicBool>,
}

impl LastingLog {
    fn empty() -> Self {
        Self {
            log: Arc::new(Mutex::new(ShardDisk::in_memory().log)),
            is_full: Arc::default(),
        }
    }

    pub(super) fn set_full(&self, is_full: bool) {
        self.is_full.store(is_full, Ordering::Relaxed);
    }
}

impl ShardLog for LastingLog {
    fn indexes(&self) -> Range<u64> {
        self.log.lock().unwrap().indexes()
    }

    fn note(&self) -> Option<Bytes> {
        self.log.lock().unwrap().note()
    }

    fn write(&mut self, changes: &[LogChange]) -> Result<(), EngineError> {
        if self.is_full.load(Ordering::Relaxed) {
            return Err(EngineError::Full);
        }
        self.log.lock().unwrap().write(changes)
    }

    fn read(&mut self, indexes: Range<u64>, bytes: usize) -> Result<Vec<Bytes>, EngineError> {
        self.log.lock().unwrap().read(indexes, bytes)
    }

    fn cut(&mut self, index: u64) -> Result<(), EngineError> {
        self.log.lock().unwrap().cut(index)
    }
}

/// One run of a node.
pub(super) struct ShardRun {
    number: u64,
    pub(super) handle: ShardHandle,
    pub(super) replica: Recipient<ToReplica>,
    pub(super) executor: Addr<NotingExecutor>,
    pub(super) log: LastingLog,
    pub(super) dial: Dial,
    notes: Arc<Mutex<ExecutorNotes>>,
}

impl ShardRun {
    pub(super) fn notes(&self) -> MutexGuard<'_, ExecutorNotes> {
        self.notes.lock().unwrap()
    }

    pub(super) fn entries(&self) -> Vec<Bytes> {
        let events = self.notes().events.clone().into_iter();
        let payload = |event| match event {
            Noted::Entry(payload) => Some(payload),
            Noted::Leads(_) | Noted::Follows | Noted::Confirmed(_) => None,
        };
        events.filter_map(payload).collect()
    }

    /// The term in which its executor believes that it leads.
    pub(super) fn leads(&self) -> Option<u64> {
        let role = |event: &Noted| match event {
            Noted::Leads(term) => Some(Some(*term)),
            Noted::Follows => Some(None),
            Noted::Entry(_) | Noted::Confirmed(_) => None,
        };
        self.notes().events.iter().rev().find_map(role)?
    }

    pub(super) fn propose(&self, term: u64, payload: impl Into<Bytes>) {
        let payload = payload.into();
        self.replica.do_send(ToReplica::Propose { term, payload });
    }
}

/// What a node has lost at its restart.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LostFiles {
    Nothing,
    Shard,
    All,
}

#[derive(Default)]
pub(super) struct ShardGroup {
    size: usize,
    pub(super) runs: Vec<ShardRun>,
    started: u64,
    listening: Arc<Mutex<BTreeMap<NodeId, (u64, ShardHandle)>>>,
    /// The runs whose links are silent.
    cut: watch::Sender<BTreeSet<u64>>,
    pub(super) fatal: Arc<Mutex<Vec<String>>>,
}

impl ShardGroup {
    /// Pauses the time, and starts so many nodes. The first three are voters.
    pub(super) fn start(size: usize) -> Self {
        tokio::time::pause();
        fastrand::seed(114);
        let mut group = Self {
            size,
            ..Self::default()
        };
        for node in 0..size {
            let run = group.run(node, LastingLog::empty(), None, None);
            group.runs.push(run);
        }
        group
    }

    fn run(
        &mut self,
        node: usize,
        log: LastingLog,
        saved: Option<Bytes>,
        checkpoint: Option<Bytes>,
    ) -> ShardRun {
        self.started += 1;
        let mut view = View::without_ring(id(NAMES[node]));
        view.ring = Some(Arc::new(ring(&NAMES[..self.size])));
        let notes = Arc::new(Mutex::new(ExecutorNotes::default()));
        notes.lock().unwrap().saved.clone_from(&saved);
        notes.lock().unwrap().checkpoint = checkpoint;
        let executor = NotingExecutor(notes.clone()).start();
        let fatal = self.fatal.clone();
        let on_fatal: OnFatal = Arc::new(move |why| fatal.lock().unwrap().push(why.to_owned()));
        let rows = ShardDisk::in_memory().rows;
        let parts = ShardParts {
            saver: ShardSaver::new(StoredRows::new(rows.clone(), on_fatal.clone()), || false)
                .start(),
            rows,
            log: Box::new(log.clone()),
            saved,
            store: executor.clone().recipient(),
            fresh_id: || fastrand::u64(..),
            master_term: Box::new(|| None),
            recent_bytes: 1000,
            view: RingPublisher::new(view).view(),
            dial: self.dial(),
            replica_thread: ActorThread::current(),
            log_thread: ActorThread::current(),
            on_fatal,
            logger: Logger::root(Discard, o!()),
        };
        let mut replica = None;
        let handle = ShardHandle::start(parts, |address| {
            replica = Some(address);
            ExecutorEnds {
                events: executor.clone().recipient(),
                callers: executor.clone().recipient(),
                thread: ActorThread::current(),
            }
        });
        let handle = handle.unwrap();
        let listener = (self.started, handle.clone());
        self.listening
            .lock()
            .unwrap()
            .insert(id(NAMES[node]), listener);
        ShardRun {
            number: self.started,
            handle,
            replica: replica.unwrap(),
            executor,
            log,
            dial: self.dial(),
            notes,
        }
    }

    /// The way of the latest run to the others.
    fn dial(&self) -> Dial {
        let from = self.started;
        let listening = self.listening.clone();
        let cut = self.cut.clone();
        Arc::new(move |node, _, purpose| {
            let listener = listening.lock().unwrap().get(&node).cloned();
            let mut cut = cut.subscribe();
            async move {
                let (to, handle) = listener?;
                let is_cut = move |cut: &BTreeSet<u64>| cut.contains(&from) || cut.contains(&to);
                if is_cut(&cut.borrow()) {
                    return None;
                }
                let [(near, first), (far, second)] = [(); 2].map(|()| duplex(SLOW_PIECE));
                actix::spawn(async move {
                    let [mut first, mut second] = [first, second].map(split);
                    tokio::select! {
                        biased;
                        () = cut.wait_for(is_cut).map(drop) => sleep(Duration::from_secs(60)).await,
                        _ = carry(&mut first.0, &mut second.1) => {}
                        _ = carry(&mut second.0, &mut first.1) => {}
                    }
                });
                let end = |io: DuplexStream| Some(Duplex::new(io, Bytes::new(), || true));
                handle.accept(purpose, Box::new(move || end(far)));
                end(near)
            }
            .boxed_local()
        })
    }

    pub(super) fn cut(&self, node: usize) {
        let number = self.runs[node].number;
        self.cut.send_if_modified(|cut| cut.insert(number));
    }

    pub(super) fn heal(&self, node: usize) {
        let number = self.runs[node].number;
        self.cut.send_if_modified(|cut| cut.remove(&number));
    }

    /// The former run stays cut off, and can no longer write.
    pub(super) fn restart(&mut self, node: usize, lost: LostFiles, checkpoint: Option<Bytes>) {
        self.cut(node);
        let former = &self.runs[node];
        former.log.set_full(true);
        let mut log = LastingLog::empty();
        if lost == LostFiles::Nothing {
            log.log = former.log.log.clone();
        }
        let saved = former.notes().saved.clone();
        let saved = saved.filter(|_| lost != LostFiles::All);
        self.runs[node] = self.run(node, log, saved, checkpoint);
    }

    /// Lets the nodes run for this simulated time, in which none may end.
    pub(super) async fn let_pass(&self, time: Duration) {
        sleep(time).await;
        assert_eq!(*self.fatal.lock().unwrap(), [""; 0]);
    }

    /// Waits until the condition holds, for at most so many milliseconds.
    pub(super) async fn within(&self, limit: u64, what: &str, is_true: impl Fn() -> bool) {
        let until = Instant::now() + Duration::from_millis(limit);
        while !is_true() {
            assert_eq!(*self.fatal.lock().unwrap(), [""; 0]);
            assert!(Instant::now() < until, "not within {limit} ms: {what}");
            sleep(Duration::from_millis(5)).await;
        }
    }

    /// The node and the term that all these nodes know as the leader, which must be one of them.
    pub(super) async fn leader_of(&self, nodes: &[usize], limit: u64) -> (usize, u64) {
        let known = || {
            let known = |node: &usize| self.runs[*node].handle.leadership().borrow().clone();
            let first = known(&nodes[0])?;
            let leader = *nodes.iter().find(|node| id(NAMES[**node]) == first.node)?;
            let is_agreed = nodes
                .iter()
                .all(|node| known(node).as_ref() == Some(&first));
            (is_agreed && self.runs[leader].leads() == Some(first.term))
                .then_some((leader, first.term))
        };
        self.within(limit, "a leader", || known().is_some()).await;
        known().unwrap()
    }

    /// Waits until all nodes know the leader and hear from all voters.
    pub(super) async fn leader(&self) -> (usize, u64) {
        let is_heard = || self.runs.iter().all(|run| run.handle.silent().is_empty());
        self.within(10_000, "all voters", is_heard).await;
        let leader = self.leader_of(&Vec::from_iter(0..self.size), 10_000).await;
        // A link that was refused before its replica ran is open again after this time.
        sleep(Duration::from_millis(500)).await;
        leader
    }

    pub(super) fn others(&self, node: usize) -> Vec<usize> {
        (0..self.size).filter(|other| *other != node).collect()
    }

    pub(super) async fn until_all_have(&self, nodes: &[usize], entries: &[&str]) {
        let have = || {
            nodes
                .iter()
                .all(|node| self.runs[*node].entries() == entries)
        };
        self.within(5000, &format!("{nodes:?} have {entries:?}"), have)
            .await;
    }
}

async fn carry(
    from: &mut (impl AsyncRead + Unpin),
    to: &mut (impl AsyncWrite + Unpin),
) -> std::io::Result<()> {
    let mut piece = vec![0; SLOW_PIECE];
    while let length @ 1.. = from.read(&mut piece).await? {
        to.write_all(&piece[..length]).await?;
        if length == SLOW_PIECE {
            sleep(Duration::from_millis(100)).await;
        }
    }
    Ok(())
}
