//! The progress of each partition of a move, for operators.

use std::collections::BTreeMap;

use actix::prelude::{Context, Handler, Message, MessageResult};
use tokio::time::Instant;

use super::Handoff;
use crate::actors::replication::transfer_receiver::TransferProgress;
use crate::dynamo::key::Partition;
use crate::dynamo::node_id::NodeId;
pub use crate::wire::transfers::{Transfer, TransferStage};

/// The partitions that this node gains in its latest move.
#[derive(Debug, Default)]
pub(super) struct TransferBoard {
    epoch: u64,
    /// Each transfer, and when the pull from its current source began.
    transfers: BTreeMap<u16, (Transfer, Instant)>,
}

/// A transfer has made progress.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub(super) struct Reported {
    pub(super) partition: Partition,
    pub(super) progress: TransferProgress,
}

/// Asks for the progress of the partitions that this node gains.
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "Vec<Transfer>")]
pub struct GetTransfers;

impl TransferBoard {
    /// Begins the transfers of a move, or resumes them after another ring change.
    pub(super) fn begin(&mut self, epoch: u64, me: &NodeId, partitions: &[Partition]) {
        if self.epoch != epoch {
            (self.epoch, self.transfers) = (epoch, BTreeMap::new());
        }
        for partition in partitions {
            let fresh = || (Transfer::of(*partition, me), Instant::now());
            self.transfers
                .entry(partition.number())
                .or_insert_with(fresh);
        }
    }
}

impl Handler<Reported> for Handoff {
    type Result = ();

    fn handle(&mut self, reported: Reported, _ctx: &mut Context<Self>) {
        let number = reported.partition.number();
        let Some((transfer, since)) = self.board.transfers.get_mut(&number) else {
            return;
        };
        match reported.progress {
            TransferProgress::From { owner, total, done } => {
                transfer.from = Some(owner.to_string());
                (transfer.step, transfer.done, transfer.total) =
                    (TransferStage::Pulling, done, total);
                (transfer.bytes, *since) = (0, Instant::now());
            }
            TransferProgress::Page { records, bytes } => {
                transfer.done += records;
                transfer.bytes += bytes;
                transfer.total = transfer.total.max(transfer.done);
                let millis = since.elapsed().as_millis().max(1);
                let rate = u128::from(transfer.bytes) * 1000 / millis;
                transfer.rate_bytes_s = u64::try_from(rate).unwrap_or(u64::MAX);
            }
            TransferProgress::At(step) => {
                // A retry may wait for the same reason, so the reason stays until the step changes.
                if transfer.step != step {
                    transfer.waiting_for = None;
                }
                transfer.step = step;
                transfer.done = transfer.total;
            }
            TransferProgress::WaitsFor(reason) => transfer.waiting_for = Some(reason),
        }
    }
}

impl Handler<GetTransfers> for Handoff {
    type Result = MessageResult<GetTransfers>;

    fn handle(&mut self, _: GetTransfers, _ctx: &mut Context<Self>) -> Self::Result {
        let view = self.node.view.load();
        let is_current = view
            .ring
            .as_ref()
            .is_some_and(|ring| ring.is_moving() && ring.move_epoch() == self.board.epoch);
        let transfers = self.board.transfers.values().filter(|_| is_current);
        MessageResult(transfers.map(|(transfer, _)| transfer.clone()).collect())
    }
}
