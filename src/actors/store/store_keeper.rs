//! The only actor that writes to the engine, by group commit: it applies all queued operations in
//! order, syncs them as one batch, and then answers. While a slow disk syncs, it applies the next ones.

mod batch;
mod deciding;
mod digests;
mod discard;
mod disk;
mod expiry;
mod full;
mod generations;
mod identity;
mod known_digests;
mod long;
mod messages;
mod outcome;
mod prefetch;
mod prepared;
mod reap;
mod received;
mod scripts;
mod shared;
mod shrinkage;
mod staged;
mod status;
mod store;
mod storing;
mod syncing;
#[cfg(test)]
mod tests;
mod work;
mod writing;

pub(crate) use digests::record_digest_entry;
pub use digests::{GetCounts, GetDigest, GetLeaves, GetRoots, RebuildDigests};
pub use discard::{Clear, Discard, DiscardHints, DiscardShared, Removed};
pub use expiry::RemoveExpired;
pub use generations::{BeginCopy, DropCopy, FindGarbage, StoreCopied, SwapCopy, SweepRows};
pub use reap::Reap;
pub use received::ReceivedWrite;
pub use scripts::RunScript;
pub use shared::GetShared;
pub use status::{GetStoreStatus, StoreStatus};

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use actix::{Actor, Addr, AsyncContext, Context, Handler, Message};
use slog::{Logger, crit, info, warn};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::actors::store::local_reader::LocalRecords;
use crate::actors::view::boards::NodeBoards;
use crate::actors::view::deferred::{Deferred, Reply};
use crate::actors::view::replica::{DecideReply, ReplicaDecide, ReplicaWrite, UNBOUNDED};
use crate::actors::view::ring_view::RingView;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::Fault;
use crate::dynamo::update::RequestMemory;
use crate::storage::{
    Counts, Durability, Engine, EngineError, HintSum, HintTally, Identity, IdentityError,
    OrdinalLease, RewriteAllowance, WriteBehind, stored_digests,
};
use crate::threads::{ActorThread, spawn_thread};
use crate::wire::peer::Done;
pub use messages::{
    Apply, CloseStore, DropHints, HintStatus, NoteCluster, NoteClusterError, RaiseBootNumber,
    Recover, RemoveIfUnchanged, RenewIncarnation, SaveMeta, Settle, StoreOp,
};
use shrinkage::Shrinkage;
use store::{Store, Times};
use work::Work;

/// Most operations in one commit; a peer's batch that is larger makes a commit of its own.
pub const COMMIT_OPERATIONS: usize = 256;

/// Most bytes of values and states in one commit, except for a single larger batch.
pub const COMMIT_BYTES: usize = 1 << 20;

/// Syncing on another thread and replying before a sync both cost processor time. They are worth that cost only if
/// every sync takes at least this long.
const SLOW_SYNC: Duration = Duration::from_micros(500);

/// How often [`Durability::Interval`] syncs.
pub const SYNC_INTERVAL: Duration = Duration::from_millis(200);

/// The interval of the check for free disk space.
const DISK_INTERVAL: Duration = Duration::from_secs(1);

/// The dependencies of a store keeper.
pub struct StoreParts {
    /// The storage engine.
    pub engine: Arc<dyn Engine>,
    /// Reads the same engine, and tracks damaged records.
    pub records: LocalRecords,
    /// Which partitions are this node's.
    pub view: RingView,
    /// The health of the other nodes, the cluster's time, and the node's other boards.
    pub boards: NodeBoards,
    /// The result of [`Identity::begin`].
    pub identity: Identity,
    /// The size limit of all hints, in bytes. Further ones are refused.
    pub hint_bytes: u64,
    /// Random numbers for new incarnations.
    pub random: Box<dyn FnMut() -> u64 + Send>,
    /// The interpreter of scripts.
    pub run_script: RunScript,
    /// Ends the process. Called once, with the reason, when the engine can no longer be trusted.
    pub on_fatal: Box<dyn Fn(&str) + Send>,
    /// The logger.
    pub log: Logger,
}

/// The only writer of the node's engine; see the module's text.
pub struct StoreKeeper {
    store: Store,
    view: RingView,
    pending: VecDeque<Work>,
    /// Work whose records are being read from the disk.
    prefetching: BTreeMap<u64, prefetch::WaitingWork>,
    rehearsals: Arc<Semaphore>,
    long: Vec<long::LongWrite>,
    /// The result of a long write, which stands first in `pending`.
    prepared: Option<prepared::PreparedRecord>,
    /// The waiters for batches that are not synced yet, each with the number of its batch.
    unsynced: Vec<(u64, syncing::SyncWaiter)>,
    /// When the batch that is now being synced began.
    syncing_since: Option<Instant>,
    /// The number of a batch that must end before anything more is decided.
    barrier: Option<u64>,
    commit_due: bool,
    is_scanning: bool,
    ended: Option<StoreEnd>,
    operations: u64,
    hints_delivered: u64,
    shrinkage: Shrinkage,
    on_fatal: Box<dyn Fn(&str) + Send>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum StoreEnd {
    Drained,
    Broken,
}

#[derive(Message)]
#[rtype(result = "()")]
struct Commit;

impl StoreKeeper {
    /// Starts the keeper on a thread of its own, because it may block while the disk works.
    pub fn start(parts: StoreParts) -> Result<Addr<Self>, IdentityError> {
        let lease = OrdinalLease::resume(&*parts.engine)?;
        let counts = Counts::read(&*parts.engine)?;
        let hints = HintTally::read(&*parts.engine)?;
        parts.records.publish_hint_targets(&hints);
        let engine = Arc::new(WriteBehind::new(parts.engine.clone()));
        let syncing = engine.clone();
        spawn_thread("store-sync", move || syncing.run())
            .map_err(|why| EngineError::Broken(why.into()))?;
        let thread = ActorThread::spawn();
        // For `top -H`, since this thread is the first to saturate.
        #[cfg(target_os = "linux")]
        thread.configure(|| {
            let _renamed = rustix::thread::set_name(c"store-keeper");
        });
        Ok(thread.start(move || Self::new(parts, engine, (lease, counts, hints))))
    }

    fn new(
        parts: StoreParts,
        engine: Arc<WriteBehind>,
        (lease, counts, hints): (OrdinalLease, Counts, HintTally),
    ) -> Self {
        let mut tree = stored_digests(&*parts.engine, &parts.identity).unwrap_or_default();
        if let Some(linking) = parts.view.load().linking() {
            tree.share(&linking.list.shared);
        }
        let mut keeper = Self {
            store: Store {
                records: parts.records.through(engine.clone()),
                engine,
                identity: parts.identity,
                lease,
                counts,
                tree,
                known_digests: known_digests::KnownDigests::new(),
                hints: HintTally::default(),
                hinted_since: BTreeMap::new(),
                hint_limit: parts.hint_bytes,
                requests: RequestMemory::default(),
                started: Instant::now(),
                boards: parts.boards,
                has_written: false,
                random: parts.random,
                scripts: scripts::ScriptTime::new(parts.run_script),
                log: parts.log,
                commits: 0,
                data_commits: 0,
                syncs: 0,
                times: Times::default(),
                replies_early_from: SLOW_SYNC,
                syncs_apart_from: SLOW_SYNC,
                unsynced: false,
                outdated: false,
                refused: 0,
                disk: None,
                rewrites: RewriteAllowance::default(),
                generations: store::Generations::default(),
            },
            view: parts.view,
            pending: VecDeque::new(),
            prefetching: BTreeMap::new(),
            rehearsals: Semaphore::new(prefetch::REHEARSALS).into(),
            long: Vec::new(),
            prepared: None,
            unsynced: Vec::new(),
            syncing_since: None,
            barrier: None,
            commit_due: false,
            is_scanning: false,
            ended: None,
            operations: 0,
            hints_delivered: 0,
            shrinkage: Shrinkage::default(),
            on_fatal: parts.on_fatal,
        };
        keeper.store.note_hints(hints, Instant::now());
        keeper
    }

    fn hint_status(&self) -> BTreeMap<String, HintStatus> {
        let status = |(target, sum): (&NodeId, &HintSum)| {
            let since = self.store.hinted_since.get(target);
            let status = HintStatus {
                count: sum.count,
                bytes: sum.bytes,
                oldest_seconds: since.map_or(0, |since| since.elapsed().as_secs()),
            };
            (target.to_string(), status)
        };
        self.store.hints.iter().map(status).collect()
    }

    /// Queues work for the next commit. All messages in the mailbox are handled before that commit.
    fn queue<T>(
        &mut self,
        work: impl FnOnce(Reply<T>) -> Work,
        ctx: &mut Context<Self>,
    ) -> Deferred<T> {
        let (reply, deferred) = Deferred::new();
        let work = work(reply);
        self.operations += work.operations() as u64;
        self.queue_when_cached(work, ctx);
        deferred
    }

    fn schedule_commit(&mut self, ctx: &mut Context<Self>) {
        if !self.commit_due && !self.pending.is_empty() {
            self.commit_due = true;
            ctx.notify(Commit);
        }
    }

    /// Takes from the front of the queue as much as one commit may hold.
    fn take_group(&mut self) -> Vec<Work> {
        let (mut operations, mut bytes) = (0, 0);
        let mut fits = |work: &mut Work| {
            let first = operations == 0;
            operations += work.operations();
            bytes += work.bytes();
            first || (operations <= COMMIT_OPERATIONS && bytes <= COMMIT_BYTES)
        };
        std::iter::from_fn(|| self.pending.pop_front_if(&mut fits)).collect()
    }

    /// Commits all queued work, before an operation that needs a commit of its own.
    fn finish_pending(&mut self) -> Result<(), Fault> {
        while self.ended.is_none() && !(self.pending.is_empty() && self.unsynced.is_empty()) {
            if self.pending.is_empty() {
                self.settle();
            } else {
                self.commit();
            }
        }
        if self.ended.is_some() {
            return Err(Fault::Broken);
        }
        Ok(())
    }

    fn commit(&mut self) {
        if self.awaits_disk() {
            self.settle();
        }
        let group = self.take_group();
        match self.ended {
            Some(StoreEnd::Drained) => group.into_iter().for_each(Work::refuse),
            Some(StoreEnd::Broken) => {}
            None => {
                if let Err(error) = self.commit_group(group) {
                    self.failed(&error);
                }
            }
        }
    }

    fn finish(&mut self) -> Result<(), EngineError> {
        if self.finish_pending().is_err() {
            return Ok(());
        }
        self.store.sync()?;
        self.store.save_digests()?;
        self.store
            .save_identity(|identity| identity.clean_shutdown = true)
    }

    fn end_broken(&mut self, error: &EngineError) {
        self.ended = Some(StoreEnd::Broken);
        self.pending.clear();
        let reason = format!("this node's store is no longer reliable: {error}");
        crit!(self.store.log, "the storage engine failed; shutting down";
            "error.message" => &reason);
        (self.on_fatal)(&reason);
    }
}

impl Actor for StoreKeeper {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.set_mailbox_capacity(UNBOUNDED);
        let keeper = ctx.address().downgrade();
        self.store.engine.on_progress(move || {
            (keeper.upgrade()).inspect(|keeper| keeper.do_send(syncing::BatchEnded));
        });
        self.check_disk(ctx);
        ctx.run_interval(DISK_INTERVAL, Self::check_disk);
        if self.store.identity.durability == Durability::Interval {
            ctx.run_interval(SYNC_INTERVAL, |keeper, _| {
                if keeper.ended.is_none()
                    && keeper.store.unsynced
                    && !keeper.store.outdated
                    && let Err(error) = keeper.store.sync()
                {
                    keeper.failed(&error);
                }
            });
        }
    }
}

impl Handler<ReplicaWrite> for StoreKeeper {
    type Result = Deferred<Result<(), Fault>>;

    fn handle(&mut self, write: ReplicaWrite, ctx: &mut Context<Self>) -> Self::Result {
        self.queue(|reply| Work::Write(Box::new(write.into()), reply), ctx)
    }
}

impl Handler<ReplicaDecide> for StoreKeeper {
    type Result = Deferred<Result<DecideReply, Fault>>;

    fn handle(&mut self, write: ReplicaDecide, ctx: &mut Context<Self>) -> Self::Result {
        self.queue(|reply| Work::Decide(Box::new(write), reply), ctx)
    }
}

impl Handler<RemoveIfUnchanged> for StoreKeeper {
    type Result = Deferred<Result<DecideReply, Fault>>;

    fn handle(&mut self, removal: RemoveIfUnchanged, ctx: &mut Context<Self>) -> Self::Result {
        let RemoveIfUnchanged(asked, digest) = removal;
        self.queue(|reply| Work::Remove(Box::new(asked), digest, reply), ctx)
    }
}

impl Handler<Apply> for StoreKeeper {
    type Result = Deferred<Vec<Result<Done, Fault>>>;

    fn handle(&mut self, batch: Apply, ctx: &mut Context<Self>) -> Self::Result {
        self.store.requests.confirm(&batch.confirmed);
        self.queue(|reply| Work::Batch(batch.ops, reply), ctx)
    }
}

impl Handler<Recover> for StoreKeeper {
    type Result = Deferred<Result<(), Fault>>;

    fn handle(&mut self, recover: Recover, ctx: &mut Context<Self>) -> Self::Result {
        self.queue(|reply| Work::Recover(Box::new(recover), reply), ctx)
    }
}

impl Handler<SaveMeta> for StoreKeeper {
    type Result = Deferred<Result<(), Fault>>;

    fn handle(&mut self, meta: SaveMeta, ctx: &mut Context<Self>) -> Self::Result {
        self.queue(|reply| Work::Meta(meta, reply), ctx)
    }
}

impl Handler<DropHints> for StoreKeeper {
    type Result = Deferred<Result<(), Fault>>;

    fn handle(&mut self, drop: DropHints, ctx: &mut Context<Self>) -> Self::Result {
        self.hints_delivered += drop.acknowledged.len() as u64;
        self.queue(|reply| Work::DropHints(drop, reply), ctx)
    }
}

impl Handler<CloseStore> for StoreKeeper {
    type Result = Result<(), Fault>;

    fn handle(&mut self, _: CloseStore, _: &mut Context<Self>) -> Self::Result {
        match self.ended {
            Some(StoreEnd::Drained) => return Ok(()),
            Some(StoreEnd::Broken) => return Err(Fault::Broken),
            None => {}
        }
        match self.finish() {
            Ok(()) if self.ended.is_some() => {}
            Ok(()) => info!(self.store.log, "store closed cleanly"),
            // Every acknowledged write is in the journal, with the configured durability. The next
            // start finds no record of a clean shutdown, and assumes a crash.
            Err(EngineError::Full | EngineError::Interrupted(_)) => {
                warn!(
                    self.store.log,
                    "the disk is full; the next start will check the store"
                );
            }
            Err(error) => self.end_broken(&error),
        }
        if self.ended.is_some() {
            return Err(Fault::Broken);
        }
        self.ended = Some(StoreEnd::Drained);
        Ok(())
    }
}

impl Handler<Commit> for StoreKeeper {
    type Result = ();

    fn handle(&mut self, _: Commit, ctx: &mut Context<Self>) {
        self.commit_due = false;
        if self.awaits_disk() {
            return;
        }
        self.commit();
        self.schedule_commit(ctx);
        self.schedule_digest_scan(ctx);
    }
}
