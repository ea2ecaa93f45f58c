//! A write of many commands or entries, or one that needs all of a large record, is worked out on another
//! thread, so that commits go on.
//!
//! That thread writes nothing. The write then joins a commit like any other, and takes the prepared
//! record if the stored one is still the same. Otherwise it runs again in that commit. Other writes of
//! its key wait meanwhile, so that this is rare. Long writes of different keys run side by side, within
//! [`LONG_BYTES`].

use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use tokio::time::Instant;

use super::StoreKeeper;
use super::deciding::DeciderParts;
use super::messages::StoreOpRef;
use super::prepared::{PreparedOutcome, PreparedRecord, WriteBasis};
use super::received::ReceivedWrite;
use super::staged::StagedRecord;
use super::store::Destination;
use super::work::Work;
use crate::actors::store::local_reader::LocalRecords;
use crate::actors::view::replica::ReplicaDecide;
use crate::actors::view::ring_view::View;
use crate::decision::{RecordEditor, check_room};
use crate::dynamo::key::Key;
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::{LONG_REQUEST_STEPS, State};
use crate::dynamo::ring::OwnerSet;
use crate::dynamo::update::RequestMemory;
use crate::limits::UNCOUNTED_BYTES;
use crate::threads::spawn_blocking;
use crate::wire::split::SplitState;
use crate::wire::state::decode_without_entries;

/// The size of the records that are worked on at once, unless one alone is larger. That takes several times as
/// much memory. Each counts for at least an eighth, which bounds the threads.
const LONG_BYTES: usize = 16 << 20;

/// A write that is being worked out.
pub(super) struct LongWrite {
    key: Key,
    /// All of [`LONG_BYTES`] once another write waits for room, so that smaller ones do not pass that.
    bytes: usize,
    /// Its own work, and then the work that waits for it.
    pub(super) waiting: Vec<Work>,
}

/// What the other thread gets.
struct LongJob {
    key: Key,
    basis: WriteBasis,
    records: LocalRecords,
    since_crash: u64,
    task: LongTask,
}

enum LongTask {
    Merge(ReceivedWrite),
    Decide(Box<(ReplicaDecide, DeciderParts)>, Box<RequestMemory>),
}

/// Whether an operation is short whatever the size of its record.
fn keeps_to_few_rows(op: StoreOpRef<'_>) -> bool {
    match op {
        StoreOpRef::Decide(it) => it.context.room == Some(UNCOUNTED_BYTES) && !it.write.is_long(),
        StoreOpRef::Write(it) => !it.has_many_entries() && it.state().is_ok_and(State::is_excerpt),
    }
}

impl StoreKeeper {
    /// Queues work for the next commit, unless it is long or must wait for a long write.
    pub(super) fn enqueue(&mut self, work: Work, ctx: &mut Context<Self>) {
        let long = (work.writes()).find_map(|op| Some((op, self.long_bytes(op)?)));
        let bytes = long.map_or(0, |(_, bytes)| (bytes + work.bytes()).max(LONG_BYTES / 8));
        let is_full = || bytes + self.long.iter().map(|it| it.bytes).sum::<usize>() > LONG_BYTES;
        let of_key = (self.long.iter()).position(|it| work.writes().any(|op| *op.key() == it.key));
        let awaited = of_key.or_else(|| (bytes > 0 && is_full()).then_some(0));
        if let Some(awaited) = awaited.and_then(|at| self.long.get_mut(at)) {
            if of_key.is_none() {
                awaited.bytes = LONG_BYTES;
            }
            return awaited.waiting.push(work);
        }
        let is_remote = matches!(work, Work::Batch(..));
        let Some(job) = long.and_then(|(op, _)| self.begin_long(op, is_remote)) else {
            self.pending.push_back(work);
            return self.schedule_commit(ctx);
        };
        let (key, waiting) = (job.key.clone(), vec![work]);
        self.long.push(LongWrite {
            key: key.clone(),
            bytes,
            waiting,
        });
        let running = spawn_blocking(move || job.prepare()).into_actor(self);
        ctx.spawn(running.map(move |prepared, keeper, ctx| {
            let ended = keeper.long.extract_if(.., |it| it.key == key);
            let mut waiting = ended
                .flat_map(|it| it.waiting)
                .collect::<Vec<_>>()
                .into_iter();
            if let Some(own) = waiting.next() {
                keeper.pending.push_front(own);
            }
            keeper.prepared = prepared.ok().flatten();
            keeper.commit();
            waiting.for_each(|work| keeper.enqueue(work, ctx));
            keeper.schedule_commit(ctx);
        }));
    }

    /// The size of the stored record or hint, if the operation is long. A decision that needs all of a large
    /// one is first refused for its size, and comes again with the room for it.
    fn long_bytes(&self, op: StoreOpRef<'_>) -> Option<usize> {
        let (records, context) = (&self.store.records, op.context());
        let (head, stored) = if let OwnerSet::Fallback(_) = context.set {
            let view = self.view.load();
            let hint =
                (view.stands_for(context.set)).and_then(|it| records.long_hint(it, op.key()));
            (None, hint.map(|it| it.len()))
        } else if keeps_to_few_rows(op) {
            return None;
        } else {
            let head = records.head(op.key());
            let head = head.filter(|it| it.totals.count() > LONG_REQUEST_STEPS || it.is_huge());
            let bytes = head.as_deref().map(SplitState::needed_room);
            (head, bytes)
        };
        let is_long = match op {
            StoreOpRef::Write(given) => {
                let empties = |it: &SplitState| {
                    it.is_paged() || given.state().is_ok_and(|new| it.is_emptied_by(new))
                };
                given.has_many_entries()
                    || stored.is_some() && !head.as_deref().is_some_and(empties)
            }
            StoreOpRef::Decide(asked) => {
                asked.write.is_long()
                    || stored.is_some_and(|it| check_room(it, context.room).is_ok())
            }
        };
        is_long.then(|| stored.unwrap_or(0))
    }

    /// Commits the earlier writes, since the other thread sees only what is stored.
    fn begin_long(&mut self, op: StoreOpRef<'_>, is_remote: bool) -> Option<LongJob> {
        self.finish_pending().ok()?;
        let (key, view, now) = (op.key().clone(), self.view.load(), Instant::now());
        (now < op.context().deadline).then_some(())?;
        let target = view.stands_for(op.context().set).cloned();
        let place = target.map_or(Destination::Record, Destination::Hint);
        let task = match op {
            StoreOpRef::Write(given) => LongTask::Merge(given.clone()),
            StoreOpRef::Decide(asked) => {
                let parts = self
                    .store
                    .decider_parts(&view, now, &asked.write, is_remote);
                let parts = parts.map_err(|error| self.failed(&error)).ok()?;
                self.store.lease.take();
                let head = match self.store.long_hint(&place, &key) {
                    Some(hint) => decode_without_entries(&hint).ok()?,
                    None => self
                        .store
                        .load(&place, &key)
                        .ok()?
                        .record
                        .head()
                        .without_items(),
                };
                let requests = (self.store.requests).part_for(key.hash(), &head, &asked.write);
                LongTask::Decide((asked.clone(), parts).into(), requests.into())
            }
        };
        Some(LongJob {
            basis: self.store.basis(place, &key, view)?,
            // Rows that expiry or a repair changes meanwhile would look damaged.
            records: self.store.records.without_damage_reports(),
            since_crash: self.store.lease.since_crash(),
            key,
            task,
        })
    }
}

impl LongJob {
    /// `None` leaves the write to its commit, which meets any fault again.
    fn prepare(self) -> Option<PreparedRecord> {
        let Self {
            key,
            basis,
            records,
            since_crash,
            task,
        } = self;
        let mut entry = StagedRecord::load(&records, &basis.place, &key, since_crash, None).ok()?;
        let before = entry.record.outline();
        let outcome = entry.edit(&records, &key, |editor| {
            let outcome = task.run(editor, &basis.view)?;
            match basis.place {
                _ if !editor.record.changed => {}
                Destination::Record => editor.lay_out(|| basis.view.is_shared(&key))?,
                Destination::Hint(_) => drop(editor.record.encode()),
            }
            Ok(outcome)
        });
        if outcome.is_err() && entry.record.changed {
            records.large().forget(&key);
        }
        let outcome = outcome.ok()?;
        Some(PreparedRecord {
            key,
            basis,
            before,
            entry,
            outcome,
        })
    }
}

impl LongTask {
    fn run(self, editor: &mut RecordEditor<'_>, view: &View) -> Result<PreparedOutcome, Fault> {
        Ok(match self {
            Self::Merge(given) => {
                given.merge_into(editor, view)?;
                PreparedOutcome::Merged(Box::new(given))
            }
            Self::Decide(asked, mut requests) => {
                let (ReplicaDecide { write, context, .. }, mut parts) = *asked;
                let reply = parts
                    .with_decider(&mut requests, context.room, |it| it.decide(editor, &write))?;
                PreparedOutcome::Decided(write, reply.into(), requests)
            }
        })
    }
}
