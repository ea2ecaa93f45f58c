//! Work waits outside the queue while its records are read from the disk, so that commits go on.
//!
//! Later work may overtake it, as it may on the network: none of it has been answered, and ring and
//! deadline are checked in the commit.

use actix::{AsyncContext, Context, Handler, Message};
use futures_util::future::join_all;

use super::StoreKeeper;
use super::work::Work;

/// The records of the work with this number are cached.
#[derive(Message)]
#[rtype(result = "()")]
struct Prefetched(u64);

impl StoreKeeper {
    pub(super) fn queue_when_cached(&mut self, work: Work, ctx: &mut Context<Self>) {
        let (records, mut reads) = (&self.store.records, Vec::new());
        work.visit_keys(|key, set| {
            if records.is_cold(key, set) {
                reads.push(records.prefetch(key.clone(), set));
            }
        });
        if reads.is_empty() {
            return self.enqueue(work, ctx);
        }
        // The count has risen with this work, so no other has its number.
        let (number, keeper) = (self.operations, ctx.address());
        self.prefetching.insert(number, work);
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
        if let Some(work) = self.prefetching.remove(&number) {
            self.enqueue(work, ctx);
        }
    }
}
