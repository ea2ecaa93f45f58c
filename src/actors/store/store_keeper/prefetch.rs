//! Work waits outside the queue while its records and rows are read from the disk, so that commits go on.
//!
//! Later work may overtake it, as it may on the network: none of it has been answered, and ring and
//! deadline are checked in the commit. Only the changes of a large record keep their order, since each
//! builds on the one before.

use std::sync::Arc;

use actix::{AsyncContext, Context, Handler, Message};
use futures_util::future::join_all;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::deciding::DeciderParts;
use super::messages::StoreOpRef;
use super::staged::StagedRecord;
use super::store::Destination;
use super::work::Work;
use super::{StoreKeeper, StoreOp};
use crate::actors::store::local_reader::LocalRecords;
use crate::actors::view::replica::ReplicaDecide;
use crate::decision::{RecordEditor, rows_for_write};
use crate::dynamo::command::KeyCommand;
use crate::dynamo::key::Key;
use crate::dynamo::ring::OwnerSet;
use crate::dynamo::update::RequestMemory;
use crate::threads::spawn_blocking;
use crate::wire::split::SplitState;

/// The most rehearsals at once. Each takes a thread and an interpreter.
pub(super) const REHEARSALS: usize = 4;

/// Work that waits for the disk.
pub(super) struct WaitingWork {
    pub(super) work: Work,
    large_keys: Vec<Key>,
    is_read: bool,
}

/// The records of the work with this number are cached.
#[derive(Message)]
#[rtype(result = "()")]
struct Prefetched(u64);

/// A long write reads its rows itself.
fn rows_for(op: &StoreOp, split: &SplitState) -> Vec<u64> {
    match op {
        StoreOp::Decide(asked) if !asked.write.is_long() => rows_for_write(split, &asked.write),
        StoreOp::Write(given) if !given.has_many_entries() => {
            let excerpt = given
                .state()
                .ok()
                .and_then(|it| it.entries.excerpt.as_ref());
            excerpt.map_or_default(|it| split.rows_for(&it.names))
        }
        StoreOp::Decide(_) | StoreOp::Write(_) => Vec::new(),
    }
}

/// A run of commands that only finds their rows, beside the store's thread.
struct RowRehearsal {
    asked: ReplicaDecide,
    parts: DeciderParts,
    records: LocalRecords,
    turns: Arc<Semaphore>,
}

impl RowRehearsal {
    async fn run(mut self: Box<Self>) {
        let _turn = self.turns.clone().acquire_owned().await;
        let run = move || {
            let (ReplicaDecide { key, write, .. }, parts) = (&self.asked, &mut self.parts);
            // Rows that a commit changes meanwhile would look damaged.
            let records = self.records.without_damage_reports();
            let mut entry =
                StagedRecord::load(&records, &Destination::Record, key, 0, None).ok()?;
            let rehearse = |editor: &mut RecordEditor<'_>| {
                let (mut requests, no_room) = (RequestMemory::default(), Some(0));
                parts.with_decider(&mut requests, no_room, |it| it.rehearse(editor, write));
                Ok(())
            };
            entry.edit(&records, key, rehearse).ok()
        };
        drop(spawn_blocking(run).await);
    }
}

impl StoreKeeper {
    fn rehearsal(&mut self, op: StoreOpRef<'_>) -> Option<Box<RowRehearsal>> {
        let StoreOpRef::Decide(asked) = op else {
            return None;
        };
        let mut commands = asked.write.op.commands().iter();
        if !commands.any(KeyCommand::finds_entries_as_it_runs)
            || asked.write.is_long()
            || self.ended.is_some()
        {
            return None;
        }
        let view = self.view.load();
        let parts = (self.store).decider_parts(&view, Instant::now(), &asked.write, false);
        Some(Box::new(RowRehearsal {
            turns: self.rehearsals.clone(),
            parts: parts.map_err(|error| self.failed(&error)).ok()?,
            asked: asked.clone(),
            records: self.store.records.clone(),
        }))
    }

    pub(super) fn queue_when_cached(&mut self, work: Work, ctx: &mut Context<Self>) {
        let (mut reads, mut large_keys) = (Vec::new(), Vec::new());
        for op in work.writes() {
            let (key, set, records) = (op.key(), op.context().set, &self.store.records);
            let is_cold = records.is_cold(key, set);
            let is_large =
                !is_cold && !matches!(set, OwnerSet::Fallback(_)) && records.has_rows_on_disk(key);
            large_keys.extend(is_large.then(|| key.clone()));
            if is_cold || is_large {
                let (rehearsal, op) = (self.rehearsal(op), StoreOpRef::cloned(op));
                let records = &self.store.records;
                let read = records.prefetch(key.clone(), set, move |split| rows_for(&op, split));
                reads.push(async move {
                    if let (Ok(true), Some(rehearsal)) = (read.await, rehearsal) {
                        rehearsal.run().await;
                    }
                });
            }
        }
        if reads.is_empty() {
            return self.enqueue(work, ctx);
        }
        // The count has risen with this work, so no other has its number.
        let (number, keeper, is_read) = (self.operations, ctx.address(), false);
        (self.prefetching).insert(
            number,
            WaitingWork {
                work,
                large_keys,
                is_read,
            },
        );
        // A task of its own, since an actor polls all its futures whenever it wakes.
        actix::spawn(async move {
            join_all(reads).await;
            keeper.do_send(Prefetched(number));
        });
    }
}

impl Handler<Prefetched> for StoreKeeper {
    type Result = ();

    fn handle(&mut self, Prefetched(number): Prefetched, ctx: &mut Context<Self>) {
        let Some(own) = self.prefetching.get_mut(&number) else {
            return;
        };
        own.is_read = true;
        let concerned = if own.large_keys.is_empty() {
            number..=number
        } else {
            0..=u64::MAX
        };
        let mut held = Vec::new();
        let ready = self.prefetching.extract_if(concerned, |_, it| {
            let is_ready = it.is_read && !it.large_keys.iter().any(|key| held.contains(key));
            held.extend(it.large_keys.iter().filter(|_| !is_ready).cloned());
            is_ready
        });
        for (_, waiting) in ready.collect::<Vec<_>>() {
            self.enqueue(waiting.work, ctx);
        }
    }
}
