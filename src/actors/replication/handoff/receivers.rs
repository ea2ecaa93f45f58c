//! What the other receivers of a move have pulled. All transfers of this node share one report of
//! each, so the number of calls does not grow with the number of waiting partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::Instant;

use super::{RETRY_PAUSE, Transfer, TransferStage};
use crate::actors::replication::transfer_receiver::PartitionTransfer;
use crate::dynamo::node_id::NodeId;

/// How long a receiver may take to report.
const REPORT_TIME: Duration = Duration::from_secs(2);

/// The latest report of each other receiver.
#[derive(Debug)]
pub(super) struct Receivers(BTreeMap<NodeId, Mutex<ReceiverReport>>);

#[derive(Debug, Default)]
struct ReceiverReport {
    asked: Option<Instant>,
    /// The numbers of the partitions that the receiver has.
    complete: BTreeSet<u16>,
}

impl Receivers {
    pub(super) fn new<'a>(receivers: impl IntoIterator<Item = &'a NodeId>) -> Self {
        let reports = receivers.into_iter();
        Self(reports.map(|id| (id.clone(), Mutex::default())).collect())
    }

    /// The other receivers of the partition that are not known to have it.
    pub(super) async fn lacking(&self, transfer: &PartitionTransfer<'_>) -> Vec<String> {
        let (me, mut lacking) = (transfer.node.me(), Vec::new());
        for receiver in transfer.row().awaited_by(&me) {
            if !self.has(transfer, receiver).await {
                lacking.push(receiver.to_string());
            }
        }
        lacking
    }

    async fn has(&self, transfer: &PartitionTransfer<'_>, receiver: &NodeId) -> bool {
        let Some(report) = self.0.get(receiver) else {
            return false;
        };
        let (mut report, number) = (report.lock().await, transfer.partition.number());
        let is_recent = report.asked.is_some_and(|at| at.elapsed() < RETRY_PAUSE);
        if !is_recent && !report.complete.contains(&number) {
            let to = (transfer.ring, receiver);
            let told = (transfer.node).ask(to, "/peer/v1/transfers", &(), REPORT_TIME);
            let told: Vec<Transfer> = told.await.unwrap_or_default();
            let is_complete =
                |t: &&Transfer| matches!(t.step, TransferStage::Verified | TransferStage::Flipped);
            let complete = told.iter().filter(is_complete).map(|t| t.partition);
            report.complete.extend(complete);
            report.asked = Some(Instant::now());
        }
        report.complete.contains(&number)
    }
}
