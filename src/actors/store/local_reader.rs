//! Reads of this node's own records, straight from the engine: they do not queue behind the
//! writer, and see everything that was acknowledged. Those that may wait for the disk run in the
//! read pool.

mod backup;
mod large;
mod shared;
#[cfg(test)]
mod tests;

pub use backup::SnapshotRefusal;
pub(crate) use large::check_room;

use std::future::ready;
use std::sync::{Arc, Mutex};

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
use crate::actors::view::replica::{ReadReply, ReplicaRead, UNBOUNDED};
use crate::actors::view::ring_view::{RingView, View};
use crate::actors::view::site_board::SiteBoard;
use crate::dynamo::key::{Key, Partition};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::Fault;
use crate::dynamo::ring::OwnerSet;
use crate::dynamo::version::{RecentChanges, State, Wanted, sync};
use crate::limits::UNCOUNTED_BYTES;
use crate::script::RankingCache;
use crate::storage::{Engine, EngineError, HintTally, KeySource};
use crate::wire::record::{Record, RecordError, decode_record, record_parts};
use crate::wire::split::is_head;
use crate::wire::state::{decode_context, decode_state, encode_context, encode_state};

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
    recent: Arc<Mutex<RecentChanges>>,
    rankings: Arc<Mutex<RankingCache>>,
    ranking_bytes: usize,
    /// The nodes that hints are kept for. Finding them in the engine would scan all recently
    /// delivered hints.
    hinted: Arc<ArcSwap<Vec<NodeId>>>,
    /// `None` if the engine has no disk.
    pool: Option<Arc<ReadPool>>,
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

/// Some of the hints for a node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct HintPage {
    /// Keys and encoded states, by partition and key. The state of a damaged hint is empty bytes.
    pub entries: Vec<(Key, Bytes)>,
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
    #[must_use]
    pub fn new(engine: Arc<dyn Engine>, log: Logger) -> Self {
        Self {
            pool: engine.disk().and_then(|_| ReadPool::start()).map(Arc::new),
            engine,
            backups: backup::Backups::default(),
            damage: DamageBoard::default(),
            next_expiry: NextExpiry::default(),
            commits: CommitFeed::default(),
            sites: SiteBoard::default(),
            recent: Arc::default(),
            rankings: Arc::default(),
            ranking_bytes: 0,
            hinted: Arc::default(),
            log,
        }
    }

    /// Answers a replica read: an owner with its record, a fallback with its merged hints. A
    /// damaged record is a fault, since it may have held an acknowledged write.
    ///
    /// # Errors
    /// What [`View::admit_read`] refuses; [`Fault::Overloaded`] when the deadline has passed;
    /// [`Fault::Damaged`]; [`Fault::Broken`] when the engine fails.
    pub fn read(&self, view: &View, read: &ReplicaRead) -> Result<ReadReply, Fault> {
        if read.context.deadline <= Instant::now() {
            return Err(Fault::Overloaded);
        }
        let partition = read.key.hash().partition();
        // These two only make replicas equal, which any ring allows.
        if !matches!(read.wanted, Wanted::Since(_) | Wanted::Base) {
            view.admit_read(partition, read.context.epoch, read.context.set)?;
        }
        let (key, room) = (&read.key, read.context.room);
        let state = match self.held(key, read.context.set)? {
            Some(head) if is_head(&head) => self.read_large((key, &head), &read.wanted, room)?,
            Some(state) if matches!(read.wanted, Wanted::Context | Wanted::Base) => Some(
                encode_context(&decode_context(&state).or(Err(Fault::Damaged))?),
            ),
            state => state,
        };
        check_room(state.as_ref().map_or(0, Bytes::len), room)?;
        Ok(state)
    }

    /// Whether a read may wait for the disk, or has room for a large record that takes long to join.
    #[must_use]
    pub fn is_slow(&self, read: &ReplicaRead) -> bool {
        read.context.room > Some(8 * UNCOUNTED_BYTES) || self.is_cold(&read.key, read.context.set)
    }

    /// Whether reading the key, as a member of this set, may wait for the disk.
    #[must_use]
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
        self.in_pool(move |records| records.read(&view.load(), &read))
    }

    /// Brings a key into the caches. Its next reader meets any error again.
    pub(crate) fn prefetch(
        &self,
        key: Key,
        set: OwnerSet,
    ) -> impl Future<Output = Result<(), Fault>> + use<> {
        self.in_pool(move |records| records.held(&key, set).map(drop))
    }

    /// Starts a job that may wait for the disk.
    pub(crate) fn in_pool<T, F>(&self, job: F) -> impl Future<Output = Result<T, Fault>> + use<T, F>
    where
        T: Send + 'static,
        F: FnOnce(&Self) -> Result<T, Fault> + Send + 'static,
    {
        let Some(pool) = &self.pool else {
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
    #[must_use]
    pub fn next_expiry(&self) -> &NextExpiry {
        &self.next_expiry
    }

    /// The keys of recent commits, for watching nodes.
    #[must_use]
    pub fn commits(&self) -> &CommitFeed {
        &self.commits
    }

    /// This node's encoded state of a key, regardless of the ring.
    ///
    /// # Errors
    /// [`Fault::Damaged`]; [`Fault::Broken`] when the engine fails.
    pub fn peek(&self, key: &Key) -> Result<ReadReply, Fault> {
        match self.stored(key)? {
            Some(head) if is_head(&head) => self.read_large((key, &head), &Wanted::Whole, None),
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

    /// Whether anything is kept here for another node.
    #[must_use]
    pub fn holds_hints(&self) -> bool {
        !self.hint_targets().is_empty()
    }

    /// At most `limit` records of a partition, in key order, after the given key.
    ///
    /// # Errors
    /// [`Fault::Damaged`], [`Fault::Broken`] when the engine fails.
    pub fn scan(
        &self,
        partition: Partition,
        after: Option<&Key>,
        limit: usize,
    ) -> Result<RecordPage, Fault> {
        let found = self.or_fault(self.engine.page(partition, after, limit))?;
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
        Ok(RecordPage {
            entries,
            damaged,
            next_after,
        })
    }

    /// Visits keys and their encoded states as [`Engine::scan`] does. A damaged record is `None`;
    /// damaged hints are left out.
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

    /// The merged hints of a key for all target nodes, encoded.
    ///
    /// # Errors
    /// [`Fault::Broken`] when the engine fails.
    pub fn hinted(&self, key: &Key) -> Result<ReadReply, Fault> {
        let mut merged: Option<State> = None;
        for target in self.hint_targets().iter() {
            let hint = self.or_fault(self.engine.hint(target, key))?;
            let hint = hint.and_then(|record| self.readable_hint(key, record));
            let state = hint.and_then(|hint| decode_state(&hint.state).ok());
            merged = match (merged, state) {
                (Some(one), Some(other)) => Some(sync(&one, &other)),
                (one, other) => one.or(other),
            };
        }
        Ok(merged.as_ref().map(encode_state))
    }

    /// The nodes that this node holds hints for. The target of every acknowledged hint is included.
    #[must_use]
    pub fn hint_targets(&self) -> Arc<Vec<NodeId>> {
        self.hinted.load_full()
    }

    /// Publishes the targets of hints. Must be called before any of these hints is acknowledged.
    pub(crate) fn publish_hint_targets(&self, hints: &HintTally) {
        let targets = || hints.iter().map(|(target, _)| target);
        if !targets().eq(self.hinted.load().iter()) {
            self.hinted.store(Arc::new(targets().cloned().collect()));
        }
    }

    /// At most `limit` hints for a node, after the given key.
    ///
    /// # Errors
    /// [`Fault::Broken`] when the engine fails.
    pub fn hints(
        &self,
        target: &NodeId,
        after: Option<&Key>,
        limit: usize,
    ) -> Result<HintPage, Fault> {
        let found = self.or_fault(self.engine.bounded_hints(target, after, limit))?;
        let (next_after, found) = (found.next_after(), found.entries);
        let readable = found.into_iter().map(|(key, record)| {
            let record = self.readable_hint(&key, record);
            (key, record.map(|r| r.state).unwrap_or_default())
        });
        Ok(HintPage {
            entries: readable.collect(),
            next_after,
        })
    }

    /// Decodes a hint. A damaged one counts as missing and is not repaired, since each owner has
    /// its own record or another hint.
    pub(crate) fn readable_hint(&self, key: &Key, record: Bytes) -> Option<Record> {
        let told = |why: &RecordError| {
            warn!(self.log, "damaged hint treated as missing";
                "quorate.partition" => key.hash().partition().number(),
                "quorate.key.hash" => format!("{:016x}", key.hash().as_u64()),
                "error.message" => why.to_string());
        };
        decode_record(record).inspect_err(told).ok()
    }

    /// The record of a key.
    ///
    /// # Errors
    /// [`EngineError`] when the engine fails.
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
                "quorate.key.hash" => format!("{:016x}", key.hash().as_u64()),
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

    /// The damaged records found so far.
    #[must_use]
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

/// The local replica's reads as an actor: one for each HTTP worker, started on its thread.
pub struct LocalReader {
    records: LocalRecords,
    view: RingView,
}

impl LocalReader {
    /// A reader of these records, under the current ring.
    #[must_use]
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
        if self.records.is_slow(&read) {
            return Response::fut(self.records.read_cold(&self.view, read));
        }
        Response::reply(self.records.read(&self.view.load(), &read))
    }
}
