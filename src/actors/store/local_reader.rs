//! Reads of this node's own records, straight from the engine: they do not queue behind the
//! writer, and see everything that was acknowledged. Those that may wait for the disk run in the
//! read pool. A second pool joins the rows of large records, so that they delay no small read.

mod backup;
mod hints;
mod large;
mod paged;
mod shared;
#[cfg(test)]
mod tests;

pub use backup::SnapshotRefusal;
pub use hints::HintPage;
pub(crate) use paged::OpenedCopy;

use std::future::ready;
use std::sync::Arc;

use actix::{Actor, Context, Handler, Response};
use arc_swap::ArcSwap;
use bytes::Bytes;
use futures_util::future::Either;
use slog::{Logger, error, warn};
use tokio::time::Instant;

use crate::actors::store::commit_feed::CommitFeed;
use crate::actors::store::read_pool::ReadPool;
use crate::actors::view::damage::DamageBoard;
use crate::actors::view::next_expiry::NextExpiry;
use crate::actors::view::pull_board::PullBoard;
use crate::actors::view::replica::{ReadReply, ReplicaRead, UNBOUNDED};
use crate::actors::view::ring_view::{RingView, View};
use crate::actors::view::site_board::SiteBoard;
use crate::decision::{LargeRecordCache, check_room};
use crate::dynamo::key::{Key, Partition};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::Wanted;
use crate::dynamo::ring::OwnerSet;
use crate::limits::UNCOUNTED_BYTES;
use crate::logging::shown_hash;
use crate::storage::{BoundedPage, Engine, EngineError, KeySource};
use crate::wire::record::{Record, decode_record, record_parts};
use crate::wire::split::{SplitState, is_head};
use crate::wire::state::{decode_context, encode_context};

/// Read access to this node's records. Cheap to clone; the clones share what is known of damage and
/// hints.
#[derive(Clone)]
pub struct LocalRecords {
    engine: Arc<dyn Engine>,
    backups: backup::Backups,
    damage: DamageBoard,
    next_expiry: NextExpiry,
    commits: CommitFeed,
    sites: SiteBoard,
    pulls: PullBoard,
    large: Arc<LargeRecordCache>,
    /// The nodes that hints are kept for. Finding them in the engine would scan all recently
    /// delivered hints.
    hinted: Arc<ArcSwap<Vec<NodeId>>>,
    /// `None` if the engine has no disk.
    pool: Option<Arc<ReadPool>>,
    /// For reads of all of a large record, which must not use up the threads of the others.
    long_pool: Option<Arc<ReadPool>>,
    log: Logger,
}

/// The result of a lookup.
pub(crate) enum Stored {
    /// Nothing.
    Absent,
    /// A record.
    Whole(Record),
    /// A corrupt record.
    Damaged,
}

/// Some records of a partition.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RecordPage {
    /// Keys and encoded states, in key order. Damaged records are left out.
    pub entries: Vec<(Key, Bytes)>,
    /// How many damaged records were left out.
    pub damaged: usize,
    /// Where the next page begins: after this key. `None` when this was the last page.
    pub next_after: Option<Key>,
}

impl std::fmt::Debug for LocalRecords {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("LocalRecords")
    }
}

impl LocalRecords {
    /// The records that the engine holds.
    pub fn new(engine: Arc<dyn Engine>, log: Logger) -> Self {
        Self {
            pool: engine.disk().and_then(|_| ReadPool::start()).map(Arc::new),
            long_pool: engine.disk().and_then(|_| ReadPool::start()).map(Arc::new),
            engine,
            backups: backup::Backups::default(),
            damage: DamageBoard::default(),
            next_expiry: NextExpiry::default(),
            commits: CommitFeed::default(),
            sites: SiteBoard::default(),
            pulls: PullBoard::default(),
            large: Arc::default(),
            hinted: Arc::default(),
            log,
        }
    }

    /// Answers a replica read: an owner with its record, a fallback with its merged hints. A
    /// damaged record is a fault, since it may have held an acknowledged write.
    pub fn read(&self, view: &View, read: &ReplicaRead) -> Result<ReadReply, Fault> {
        self.answer(view, read, true)
    }

    /// The same, unless that may wait for the disk or take long. [`Self::read_cold`] then answers.
    pub fn read_at_once(
        &self,
        view: &View,
        read: &ReplicaRead,
    ) -> Option<Result<ReadReply, Fault>> {
        if is_long(read) || self.is_cold(&read.key, read.context.set) {
            return None;
        }
        Some(self.answer(view, read, self.pool.is_none())).filter(|it| *it != Err(Fault::Postponed))
    }

    fn answer(
        &self,
        view: &View,
        read: &ReplicaRead,
        may_read_rows: bool,
    ) -> Result<ReadReply, Fault> {
        if read.context.deadline <= Instant::now() {
            return Err(Fault::Overloaded);
        }
        let partition = read.key.hash().partition();
        // These two only make replicas equal, which any ring allows.
        if !matches!(read.wanted, Wanted::Since(_) | Wanted::Base) {
            view.admit_read(partition, read.context.epoch, read.context.set)?;
        }
        self.wanted_of(self.held(&read.key, read.context.set)?, read, may_read_rows)
    }

    /// What a read wants of a stored state or head.
    fn wanted_of(
        &self,
        stored: ReadReply,
        read: &ReplicaRead,
        may_read_rows: bool,
    ) -> Result<ReadReply, Fault> {
        let (key, room) = (&read.key, read.context.room);
        let state = match stored {
            Some(head) if is_head(&head) => {
                self.read_large(key, &head, &read.wanted, room, may_read_rows)?
            }
            Some(state) if matches!(read.wanted, Wanted::Context | Wanted::Base) => Some(
                encode_context(&decode_context(&state).or(Err(Fault::Damaged))?),
            ),
            state => state,
        };
        check_room(state.as_ref().map_or(0, Bytes::len), room)?;
        Ok(state)
    }

    /// Whether reading the key, as a member of this set, may wait for the disk.
    pub fn is_cold(&self, key: &Key, set: OwnerSet) -> bool {
        if let OwnerSet::Fallback(_) = set {
            return self.pool.is_some() && self.holds_hints();
        }
        !self.engine.is_cached(key.hash().partition(), key)
    }

    /// [`Self::read`] in the read pool, under the ring that is in force when its turn comes.
    pub fn read_cold(
        &self,
        view: &RingView,
        read: ReplicaRead,
    ) -> impl Future<Output = Result<ReadReply, Fault>> + use<> {
        let view = view.clone();
        let pool = self
            .long_pool
            .as_ref()
            .filter(|_| is_long(&read))
            .or(self.pool.as_ref());
        self.run_in(pool, move |records| records.read(&view.load(), &read))
    }

    /// Brings a key and the chosen ones of its rows into the caches. Its next reader meets any error again.
    /// Returns whether it is split.
    pub(crate) fn prefetch<F: FnOnce(&SplitState) -> Vec<u64> + Send + 'static>(
        &self,
        key: Key,
        set: OwnerSet,
        choose: F,
    ) -> impl Future<Output = Result<bool, Fault>> + use<F> {
        self.in_pool(move |records| {
            let head = records.held(&key, set)?.filter(|it| is_head(it));
            let split = head.and_then(|it| SplitState::decode(&it).ok());
            Ok(split
                .map(|it| records.fetch_rows(&key, &it, &choose(&it)))
                .is_some())
        })
    }

    /// Starts a job that may wait for the disk.
    pub(crate) fn in_pool<T, F>(&self, job: F) -> impl Future<Output = Result<T, Fault>> + use<T, F>
    where
        T: Send + 'static,
        F: FnOnce(&Self) -> Result<T, Fault> + Send + 'static,
    {
        self.run_in(self.pool.as_ref(), job)
    }

    fn run_in<T, F>(
        &self,
        pool: Option<&Arc<ReadPool>>,
        job: F,
    ) -> impl Future<Output = Result<T, Fault>> + use<T, F>
    where
        T: Send + 'static,
        F: FnOnce(&Self) -> Result<T, Fault> + Send + 'static,
    {
        let Some(pool) = pool else {
            return Either::Left(ready(job(self)));
        };
        let records = self.clone();
        let result = pool.run(move || job(&records));
        Either::Right(async { result.await.unwrap_or(Err(Fault::Broken)) })
    }

    fn held(&self, key: &Key, set: OwnerSet) -> Result<ReadReply, Fault> {
        if let OwnerSet::Fallback(_) = set {
            return self.hinted(key);
        }
        self.stored(key)
    }

    /// When the first value of each partition expires.
    pub fn next_expiry(&self) -> &NextExpiry {
        &self.next_expiry
    }

    /// The keys of recent commits, for watching nodes.
    pub fn commits(&self) -> &CommitFeed {
        &self.commits
    }

    /// This node's encoded state of a key, regardless of the ring. Of a huge key it is an excerpt without entries.
    pub fn peek(&self, key: &Key) -> Result<ReadReply, Fault> {
        match self.stored(key)? {
            Some(head) if is_head(&head) => self.read_large(key, &head, &Wanted::Whole, None, true),
            state => Ok(state),
        }
    }

    /// The encoded state of a key, or its head if it is large.
    fn stored(&self, key: &Key) -> Result<ReadReply, Fault> {
        match self.or_fault(self.record(key.hash().partition(), key))? {
            Stored::Absent => Ok(None),
            Stored::Whole(record) => Ok(Some(record.state)),
            Stored::Damaged => Err(Fault::Damaged),
        }
    }

    /// At most `limit` records of a partition, in key order, after the given key. Each is as [`Self::peek`] gives it.
    pub fn scan(
        &self,
        partition: Partition,
        after: Option<&Key>,
        limit: usize,
    ) -> Result<RecordPage, Fault> {
        let mut page = self.decoded(self.or_fault(self.engine.page(partition, after, limit))?);
        for (_, state) in &mut page.entries {
            *state = paged::as_sent(std::mem::take(state));
        }
        Ok(page)
    }

    /// The same with only the heads of large records.
    pub(crate) fn scan_heads(
        &self,
        partition: Partition,
        after: Option<&Key>,
        limit: usize,
    ) -> Result<RecordPage, Fault> {
        Ok(self.decoded(self.or_fault(self.engine.page_of_heads(partition, after, limit))?))
    }

    fn decoded(&self, found: BoundedPage) -> RecordPage {
        let (next_after, found) = (found.next_after(), found.entries);
        let (mut entries, mut damaged) = (Vec::with_capacity(found.len()), 0);
        for (key, record) in found {
            match decode_record(record) {
                Ok(record) => entries.push((key, record.state)),
                Err(why) => {
                    self.note_damage(&key, &why);
                    damaged += 1;
                }
            }
        }
        RecordPage {
            entries,
            damaged,
            next_after,
        }
    }

    /// Visits keys and their encoded states as [`Engine::scan`] does. A damaged record is `None`;
    /// damaged hints are left out. Of a huge record it visits the head.
    pub(crate) fn visit(
        &self,
        source: &KeySource,
        range: (&[u8], Option<&Key>),
        visit: impl FnMut(&[u8], Option<&[u8]>) -> bool,
    ) -> Result<(), Fault> {
        let checked = &mut self.checked(source, visit);
        self.or_fault(self.engine.scan_whole(source, range, checked))
    }

    /// Like [`Self::visit`], with only the heads of large records.
    pub(crate) fn visit_heads(
        &self,
        source: &KeySource,
        (prefix, after): (&[u8], Option<&Key>),
        visit: impl FnMut(&[u8], Option<&[u8]>) -> bool,
    ) -> Result<(), Fault> {
        let checked = &mut self.checked(source, visit);
        self.or_fault(self.engine.scan(source, prefix, after, checked))
    }

    fn checked(
        &self,
        source: &KeySource,
        mut visit: impl FnMut(&[u8], Option<&[u8]>) -> bool,
    ) -> impl FnMut(&[u8], &[u8]) -> bool {
        move |key: &[u8], record: &[u8]| match (record_parts(record), source) {
            (Ok((_, state)), _) => visit(key, Some(state)),
            (Err(_), KeySource::Hints(..)) => true,
            (Err(why), KeySource::Records(_)) => {
                if let Ok(key) = Key::new(Bytes::copy_from_slice(key)) {
                    self.note_damage(&key, &why);
                }
                visit(key, None)
            }
        }
    }

    /// The record of a key.
    pub(crate) fn record(&self, partition: Partition, key: &Key) -> Result<Stored, EngineError> {
        let record = match self.engine.get(partition, key) {
            Ok(None) => return Ok(Stored::Absent),
            Ok(Some(record)) => record,
            Err(EngineError::Damaged(why)) => {
                self.note_damage(key, &*why);
                return Ok(Stored::Damaged);
            }
            Err(other) => return Err(other),
        };
        Ok(match decode_record(record) {
            Ok(record) => Stored::Whole(record),
            Err(why) => {
                self.note_damage(key, &why);
                Stored::Damaged
            }
        })
    }

    /// Registers an unreadable record. It is counted and logged only the first time.
    pub(crate) fn note_damage(&self, key: &Key, why: &dyn std::error::Error) {
        if self.damage.met(key) {
            warn!(self.log, "damaged record found; fetching it from the other owners";
                "quorate.partition" => key.hash().partition().number(),
                "quorate.key.hash" => shown_hash(key.hash()),
                "error.message" => why.to_string());
        }
    }

    /// The same records for a reader whose findings of damage are neither logged nor repaired.
    pub(crate) fn without_damage_reports(&self) -> Self {
        Self {
            damage: DamageBoard::default(),
            log: Logger::root(slog::Discard, slog::o!()),
            ..self.clone()
        }
    }

    /// Returns these records, but read through the given engine.
    pub(in crate::actors::store) fn through(self, engine: Arc<dyn Engine>) -> Self {
        Self { engine, ..self }
    }

    pub(in crate::actors::store) fn engine(&self) -> &dyn Engine {
        &*self.engine
    }

    /// The free bytes of the disk, including its reserve. Returns `None` if the engine keeps its data in memory.
    pub fn free_bytes(&self) -> Option<u64> {
        Some(self.engine.disk()?.free)
    }

    /// The damaged records found so far.
    pub fn damage(&self) -> &DamageBoard {
        &self.damage
    }

    fn or_fault<T>(&self, result: Result<T, EngineError>) -> Result<T, Fault> {
        result.map_err(|why| {
            // The engine is reopening. The coordinator asks another replica.
            if let EngineError::Interrupted(_) = why {
                return Fault::Overloaded;
            }
            error!(self.log, "storage engine read failed";
                "error.message" => why.to_string());
            if let EngineError::Damaged(_) = why {
                Fault::Damaged
            } else {
                Fault::Broken
            }
        })
    }
}

/// Whether a read has room for a large record, which takes long to join.
fn is_long(read: &ReplicaRead) -> bool {
    read.context.room > Some(8 * UNCOUNTED_BYTES)
}

/// The local replica's reads as an actor: one for each HTTP worker, started on its thread.
pub struct LocalReader {
    records: LocalRecords,
    view: RingView,
}

impl LocalReader {
    /// A reader of these records, under the current ring.
    pub fn new(records: LocalRecords, view: RingView) -> Self {
        Self { records, view }
    }
}

impl Actor for LocalReader {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.set_mailbox_capacity(UNBOUNDED);
    }
}

impl Handler<ReplicaRead> for LocalReader {
    type Result = Response<Result<ReadReply, Fault>>;

    fn handle(&mut self, read: ReplicaRead, _: &mut Context<Self>) -> Self::Result {
        match self.records.read_at_once(&self.view.load(), &read) {
            Some(reply) => Response::reply(reply),
            None => Response::fut(self.records.read_cold(&self.view, read)),
        }
    }
}
