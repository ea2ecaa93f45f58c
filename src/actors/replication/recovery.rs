//! Recovers a lost store. Each recovering partition is pulled from its other owners before it is
//! served again. A rolled-back store is emptied first, so that values whose tombstones were reaped
//! do not return.
//!
//! An acknowledged write is on W of the N owners, so on one of any N − W + 1 others. A partition is
//! therefore complete once it is pulled from that many intact owners. Discarding is irreversible
//! and not urgent. It waits until all other owners answer and N − W + 1 of them are intact.
//!
//! With fewer intact owners, for example after a whole cluster is restored, a write may exist only
//! in old records. Every owner then keeps its records and pulls from all others. A deleted value
//! returns only if its tombstone was reaped between the backups (docs/consistency.md, Deletes).

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use actix::prelude::{Actor, AsyncContext, Context, WrapFuture};
use futures_util::stream::{self, StreamExt};
use slog::{debug, info, warn};
use tokio::time::{Instant, sleep};

use crate::actors::replication::transfer_receiver::{
    PartitionTransfer, Passes, TransferError, digest_of,
};
use crate::actors::requests::action_log::nanos;
use crate::actors::ring::node_context::NodeContext;
use crate::actors::store::store_keeper::{Discard, DiscardHints};
use crate::dynamo::key::Partition;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::replica_state::ReplicaEvent;
use crate::dynamo::ring::Ring;

/// The interval between recovery attempts.
const PAUSE: Duration = Duration::from_millis(500);
/// Partitions pulled at the same time.
const PARTITIONS_AT_ONCE: usize = 4;

/// The decision about the records of a rolled-back partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Disposition {
    /// The other owners' records replace them.
    Discarded,
    /// The other owners may lack some of them.
    Kept,
    /// Too few of the other owners have answered.
    Undecided,
}

impl Disposition {
    /// Decides from the number of other owners that are `whole` or have `lost` records; the rest
    /// are unknown. Any `needed` whole owners hold every acknowledged write.
    fn of(others: usize, (whole, lost): (usize, usize), needed: usize) -> Self {
        if others == 0 || others.saturating_sub(lost) < needed.min(others) {
            Self::Kept
        } else if whole + lost == others {
            Self::Discarded
        } else {
            Self::Undecided
        }
    }
}

/// Retries recovery until no partition needs it.
#[derive(Debug, Clone)]
pub struct Recovery {
    node: NodeContext,
    /// The position of the pulls for each recovering partition.
    passes: BTreeMap<Partition, Passes>,
}

impl Recovery {
    /// The actor for this node.
    pub fn new(node: NodeContext) -> Self {
        Self {
            node,
            passes: BTreeMap::new(),
        }
    }
}

impl Actor for Recovery {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        let mut recovery = self.clone();
        let recovering = async move {
            loop {
                recovery.recover_all().await;
                sleep(PAUSE).await;
            }
        };
        ctx.spawn(recovering.into_actor(self));
    }
}

impl Recovery {
    /// One attempt at all recovering partitions.
    async fn recover_all(&mut self) {
        let view = self.node.view.load();
        let is_old = |partition: &Partition| view.is_rolled_back(*partition);
        // After a rollback, pulls start from the beginning.
        self.passes
            .retain(|partition, _| view.is_recovering(*partition) && !is_old(partition));
        let is_whole = view.recovering().next().is_none();
        let Some(ring) = view.ring.as_deref().filter(|_| !is_whole) else {
            return;
        };
        self.settle_old_records(ring, view.rolled_back().collect())
            .await;
        let view = self.node.view.load();
        for partition in view.recovering().filter(|p| !view.is_rolled_back(*p)) {
            self.passes.entry(partition).or_default();
        }

        let (started, attempted, node) = (Instant::now(), self.passes.len(), &self.node);
        let attempts = stream::iter(&mut self.passes).map(async |(partition, passes)| {
            let transfer = PartitionTransfer {
                node,
                ring,
                partition: *partition,
                report: &|_| (),
            };
            let recovered = transfer.pull(passes, ReplicaEvent::Recovered).await;
            recovered.unwrap_or_else(|error| {
                debug!(node.log, "partition recovery waiting";
                    "quorate.partition" => partition.number(), "error.message" => %error);
                false
            })
        });
        let attempts = attempts.buffer_unordered(PARTITIONS_AT_ONCE);
        let done = attempts
            .filter(|done| std::future::ready(*done))
            .count()
            .await;
        if done > 0 {
            info!(self.node.log, "recovered partitions"; "quorate.partitions" => done,
                "quorate.partitions_left" => attempted - done,
                "event.duration" => nanos(started.elapsed()));
        }
    }

    /// Discards or keeps the records of a rolled-back store, for each partition that can be
    /// decided.
    async fn settle_old_records(&self, ring: &Ring, old: Vec<Partition>) {
        let dispositions = stream::iter(old).map(|partition| async move {
            self.settle(ring, partition).await.unwrap_or_else(|error| {
                debug!(self.node.log, "discarding a partition's old records postponed";
                    "quorate.partition" => partition.number(), "error.message" => %error);
                Disposition::Undecided
            })
        });
        let dispositions: Vec<Disposition> = dispositions
            .buffer_unordered(PARTITIONS_AT_ONCE)
            .collect()
            .await;
        let kept = dispositions
            .iter()
            .filter(|disposition| **disposition == Disposition::Kept)
            .count();
        if kept > 0 {
            warn!(self.node.log, "several owners were rolled back or lost records; this node \
                keeps its old records, and the owners merge their copies";
                "event.action" => "old-records-kept", "quorate.partitions" => kept);
        }
    }

    async fn settle(
        &self,
        ring: &Ring,
        partition: Partition,
    ) -> Result<Disposition, TransferError> {
        let view = self.node.view.load();
        let row = ring.placement(partition);
        let others: Vec<&NodeId> = row.owners.iter().filter(|id| **id != view.me).collect();
        let (mut whole, mut lost) = (0, 0);
        for owner in &others {
            match digest_of(&self.node, ring, partition, owner).await {
                Ok(theirs) if theirs.recovering => lost += 1,
                Ok(theirs) => whole += usize::from(!theirs.unsure),
                Err(error) => {
                    debug!(self.node.log, "owner skipped during recovery"; "quorate.peer" => %owner,
                        "error.message" => %error);
                }
            }
        }
        let needed = row.whole_from(ring.replicas, ring.least_holders(self.node.quorums.write));
        let disposition = Disposition::of(others.len(), (whole, lost), needed);
        if disposition == Disposition::Discarded {
            let store = &self.node.store;
            // The node takes no hints while a partition is rolled back, so all of these are old.
            let hints = store.send(DiscardHints).await;
            let records = store.send(Discard(partition)).await;
            if !matches!((hints, records), (Ok(Ok(())), Ok(Ok(())))) {
                return Err(TransferError::NotStored);
            }
        }
        if disposition != Disposition::Undecided {
            self.node
                .note(ring.epoch, partition, ReplicaEvent::Settled)
                .await?;
        }
        Ok(disposition)
    }
}
