//! A write of many commands or entries is worked out on another thread, so that commits go on.
//!
//! That thread writes nothing. The write then joins a commit like any other, and takes the prepared
//! record if the stored one is still the same. Otherwise it runs again in that commit. Other writes of
//! its key wait meanwhile, so that this is rare. So do other long writes, which bounds their memory.

use std::collections::BTreeMap;
use std::ptr;
use std::sync::Arc;

use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use super::batch::GroupCommit;
use super::prepared::{PreparedRecord, WriteBasis};
use super::scripts::ScriptTime;
use super::staged::StagedRecord;
use super::store::{Destination, Store, Times};
use super::work::Work;
use super::{StoreKeeper, StoreOp};
use crate::actors::view::ring_view::View;
use crate::dynamo::key::Key;
use crate::dynamo::merkle::Tree;
use crate::dynamo::version::RequestMemory;
use crate::storage::{EngineError, HintTally};
use crate::wire::peer::Done;

/// One write may run on an excerpt and again on the whole record, and open an epoch each time.
const EPOCHS: u64 = 2;

/// The write that is being worked out.
pub(super) struct LongWrite {
    key: Key,
    /// Its own work, and then the work that waits for it.
    pub(super) waiting: Vec<Work>,
}

impl StoreKeeper {
    /// Queues work for the next commit, unless it is long or must wait for a long write.
    pub(super) fn enqueue(&mut self, work: Work, ctx: &mut Context<Self>) {
        let op = work.long_op();
        if let Some(long) = &mut self.long {
            let mut must_wait = op.is_some();
            work.visit_keys(|key, _| must_wait |= *key == long.key);
            if must_wait {
                return long.waiting.push(work);
            }
        }
        let Some((basis, store, op)) = op.and_then(|op| self.begin_long(op)) else {
            self.pending.push_back(work);
            return self.schedule_commit(ctx);
        };
        let (key, waiting) = (op.key().clone(), vec![work]);
        self.long = Some(LongWrite { key, waiting });
        let running = spawn_blocking(move || prepare(store, op, basis)).into_actor(self);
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

    /// Commits the earlier writes, since the other thread sees only what is stored.
    fn begin_long(&mut self, op: StoreOp) -> Option<(WriteBasis, Store, StoreOp)> {
        self.finish_pending().ok()?;
        let store = self.store.read_only_copy();
        let store = store.map_err(|error| self.failed(&error)).ok()?;
        Some((self.store.basis(op.key(), self.view.load())?, store, op))
    }
}

/// `None` leaves the write to its commit, which meets any refusal or error again.
fn prepare(mut store: Store, op: StoreOp, basis: WriteBasis) -> Option<PreparedRecord> {
    let (key, mut entry) = (op.key(), store.load(&Destination::Record, op.key()).ok()?);
    let mut batch = GroupCommit::new(&mut store, basis.view.clone(), Instant::now(), 0);
    let admitted = match &op {
        StoreOp::Write(given) => batch.admit(key, &given.write.context, View::admit_write),
        StoreOp::Decide(asked) => batch.admit(key, &asked.context, View::admit_decision),
    };
    let Ok(Destination::Record) = admitted else {
        return None;
    };
    let done = match &op {
        StoreOp::Write(given) => (batch.merge_received(&mut entry, given)).map(|()| Done::Written),
        // Only a write that may be repeated depends on where its coordinator is.
        StoreOp::Decide(asked) => batch
            .decide_on((key, &mut entry), &asked.write, (false, asked.context.room))
            .map(Done::Decide),
    };
    let done = done.ok()?;
    if entry.changed && (batch.lay_out(key, &mut entry).is_err() || entry.damaged) {
        store.records.forget_changes();
        return None;
    }
    Some(PreparedRecord {
        op,
        basis,
        entry,
        done,
    })
}

impl GroupCommit<'_> {
    /// Gives an entry its prepared state, if there is one for this request or received state.
    pub(super) fn take_prepared<T>(&mut self, entry: &mut StagedRecord, of: &T) -> Option<Done> {
        let PreparedRecord { op, basis, .. } = self.prepared.as_ref()?;
        let is_own = match op {
            StoreOp::Write(given) => ptr::addr_eq(Arc::as_ptr(&given.state), of),
            StoreOp::Decide(asked) => ptr::addr_eq(Arc::as_ptr(&asked.write), of),
        };
        if !is_own || entry.changed || self.store.basis(op.key(), self.view.clone())? != *basis {
            return None;
        }
        let prepared = self.prepared.take()?;
        *entry = prepared.entry;
        Some(prepared.done)
    }

    /// Drops a prepared record that its write has not taken. Other writes may get its dots.
    pub(super) fn drop_prepared(&mut self) {
        if self.prepared.take().is_some() {
            self.store.records.forget_changes();
        }
    }
}

impl Store {
    /// A store on the same engine that refuses every commit, and has a few epochs of its own.
    fn read_only_copy(&mut self) -> Result<Self, EngineError> {
        self.lease_epoch()?;
        Ok(Self {
            outdated: true,
            lease: self.lease.split_off(EPOCHS),
            // Rows that expiry or a repair changes meanwhile would look damaged.
            records: self.records.without_damage_reports(),
            engine: self.engine.clone(),
            identity: self.identity,
            counts: self.counts,
            started: self.started,
            health: self.health.clone(),
            scripts: ScriptTime::new(self.scripts.run),
            log: self.log.clone(),
            slow_sync: self.slow_sync,
            tree: Tree::default(),
            hints: HintTally::default(),
            hinted_since: BTreeMap::new(),
            hint_limit: 0,
            requests: RequestMemory::default(),
            has_written: false,
            random: Box::new(|| 0),
            commits: 0,
            data_commits: 0,
            syncs: 0,
            times: Times::default(),
            unsynced: false,
            refused: 0,
            disk: None,
        })
    }
}
