//! A write of many commands or entries, or one that needs all of a large record, is worked out on another
//! thread, so that commits go on.
//!
//! That thread writes nothing. The write then joins a commit like any other, and takes the prepared
//! record if the stored one is still the same. Otherwise it runs again in that commit. Other writes of
//! its key wait meanwhile, so that this is rare. So do other long writes, which bounds their memory.

use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use tokio::task::spawn_blocking;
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
use crate::decision::{RecordEditor, check_room};
use crate::dynamo::key::Key;
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::{LONG_REQUEST_STEPS, State};
use crate::dynamo::ring::OwnerSet;
use crate::dynamo::update::RequestMemory;
use crate::limits::UNCOUNTED_BYTES;

/// The write that is being worked out.
pub(super) struct LongWrite {
    key: Key,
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

impl StoreKeeper {
    /// Queues work for the next commit, unless it is long or must wait for a long write.
    pub(super) fn enqueue(&mut self, work: Work, ctx: &mut Context<Self>) {
        let op = work.writes().find(|op| self.is_long(*op));
        if let Some(long) = &mut self.long
            && (op.is_some() || work.writes().any(|op| *op.key() == long.key))
        {
            return long.waiting.push(work);
        }
        let is_remote = matches!(work, Work::Batch(..));
        let Some(job) = op.and_then(|op| self.begin_long(op, is_remote)) else {
            self.pending.push_back(work);
            return self.schedule_commit(ctx);
        };
        let (key, waiting) = (job.key.clone(), vec![work]);
        self.long = Some(LongWrite { key, waiting });
        let running = spawn_blocking(move || job.prepare()).into_actor(self);
        ctx.spawn(running.map(|prepared, keeper, ctx| {
            keeper.prepared = prepared.ok().flatten();
            let mut waiting = keeper.long.take().into_iter().flat_map(|long| long.waiting);
            if let Some(own) = waiting.next() {
                keeper.pending.push_front(own);
            }
            waiting.for_each(|work| keeper.enqueue(work, ctx));
            keeper.schedule_commit(ctx);
        }));
    }

    /// A decision that needs all of a large record is first refused for its size, and comes again with the
    /// room for it.
    fn is_long(&self, op: StoreOpRef<'_>) -> bool {
        let is_owner = !matches!(op.context().set, OwnerSet::Fallback(_));
        let large = || {
            let head = is_owner
                .then(|| self.store.records.head(op.key()))
                .flatten();
            head.filter(|it| it.totals.count() > LONG_REQUEST_STEPS)
        };
        match op {
            StoreOpRef::Write(given) => {
                let needs_all = |state: &State| {
                    !state.is_excerpt() && large().is_some_and(|it| !it.is_emptied_by(state))
                };
                given.has_many_entries() || given.state().is_ok_and(needs_all)
            }
            StoreOpRef::Decide(ReplicaDecide { write, context, .. }) => {
                let has_room =
                    || large().is_some_and(|it| check_room(it.whole_bytes(), context.room).is_ok());
                is_owner && write.is_long() || context.room != Some(UNCOUNTED_BYTES) && has_room()
            }
        }
    }

    /// Commits the earlier writes, since the other thread sees only what is stored.
    fn begin_long(&mut self, op: StoreOpRef<'_>, is_remote: bool) -> Option<LongJob> {
        self.finish_pending().ok()?;
        let (key, view, now) = (op.key().clone(), self.view.load(), Instant::now());
        (now < op.context().deadline).then_some(())?;
        let task = match op {
            StoreOpRef::Write(given) => LongTask::Merge(given.clone()),
            StoreOpRef::Decide(asked) => {
                let parts = self
                    .store
                    .decider_parts(&view, now, &asked.write, is_remote);
                let parts = parts.map_err(|error| self.failed(&error)).ok()?;
                self.store.lease.take();
                let stored = self.store.load(&Destination::Record, &key).ok()?;
                let requests =
                    (self.store.requests).part_for(key.hash(), stored.record.head(), &asked.write);
                LongTask::Decide((asked.clone(), parts).into(), requests.into())
            }
        };
        let target = view.stands_for(op.context().set).cloned();
        let place = target.map_or(Destination::Record, Destination::Hint);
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
        let mut entry = StagedRecord::load(&records, &basis.place, &key, since_crash).ok()?;
        let outcome = entry.edit(&records, &key, |editor| {
            let outcome = task.run(editor, &basis)?;
            match basis.place {
                _ if !editor.record.changed => {}
                Destination::Record => editor.lay_out()?,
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
            entry,
            outcome,
        })
    }
}

impl LongTask {
    fn run(
        self,
        editor: &mut RecordEditor<'_>,
        basis: &WriteBasis,
    ) -> Result<PreparedOutcome, Fault> {
        Ok(match self {
            Self::Merge(given) => {
                let (known, own_writer) = (
                    editor.record.head().context.clone(),
                    editor.record.own_writer,
                );
                given.merge_into(editor, &basis.view)?;
                PreparedOutcome::Merged(Box::new(given), known, own_writer)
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
