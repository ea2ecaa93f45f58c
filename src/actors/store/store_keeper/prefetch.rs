//! Work waits outside the queue while its records and rows are read from the disk, so that commits go on.
//!
//! Later work may overtake it, as it may on the network: none of it has been answered, and ring and
//! deadline are checked in the commit. Only the changes of a large record keep their order, since each
//! builds on the one before.

use actix::{AsyncContext, Context, Handler, Message};
use futures_util::future::join_all;

use super::messages::StoreOpRef;
use super::work::Work;
use super::{StoreKeeper, StoreOp};
use crate::decision::rows_for_write;
use crate::dynamo::key::Key;
use crate::dynamo::ring::OwnerSet;
use crate::wire::split::SplitState;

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
fn rows_for(op: &StoreOp, split: &SplitState) -> Vec<u16> {
    match op {
        StoreOp::Decide(asked) if !asked.write.is_long() => rows_for_write(split, &asked.write),
        StoreOp::Write(given) if !given.has_many_entries() => {
            let excerpt = given
                .state()
                .ok()
                .and_then(|it| it.entries.excerpt.as_ref());
            excerpt
                .map(|it| split.rows_for(&it.names))
                .unwrap_or_default()
        }
        StoreOp::Decide(_) | StoreOp::Write(_) => Vec::new(),
    }
}

impl StoreKeeper {
    pub(super) fn queue_when_cached(&mut self, work: Work, ctx: &mut Context<Self>) {
        let (records, mut reads, mut large_keys) = (&self.store.records, Vec::new(), Vec::new());
        for op in work.writes() {
            let (key, set) = (op.key(), op.context().set);
            let is_cold = records.is_cold(key, set);
            let is_large =
                !is_cold && !matches!(set, OwnerSet::Fallback(_)) && records.has_rows_on_disk(key);
            large_keys.extend(is_large.then(|| key.clone()));
            if is_cold || is_large {
                let op = StoreOpRef::cloned(op);
                reads.push(records.prefetch(key.clone(), set, move |split| rows_for(&op, split)));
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
