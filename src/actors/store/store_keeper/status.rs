//! The status of the store, for operators.

use std::collections::BTreeMap;

use actix::{Context, Handler, Message, MessageResult};
use serde::Serialize;

use super::work::Work;
use super::{COMMIT_OPERATIONS, HintStatus, StoreKeeper};
use crate::decision::OrderStatus;
use crate::dynamo::key::Partition;
use crate::metrics::histogram::Shown;
use crate::storage::{Disk, DiskUsage, Durability, Engine};

/// Asks for the status of the store.
#[derive(Debug, Message)]
#[rtype(result = "StoreStatus")]
pub struct GetStoreStatus;

/// The status of the store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct StoreStatus {
    /// Operations and batches that wait for the next commit.
    pub depth: usize,
    /// How many operations one commit takes.
    pub capacity: usize,
    /// Operations taken since the start.
    pub operations: u64,
    /// Batches written since the start.
    pub commits: u64,
    /// Syncs since the start, by commits and by the timer.
    pub syncs: u64,
    /// Keys with a value.
    pub keys: u64,
    /// Keys that have only a tombstone.
    pub tombstones: u64,
    /// Partitions that anti-entropy cannot compare until they are scanned.
    pub partitions_without_digests: usize,
    /// The hints for each node.
    pub hints: BTreeMap<String, HintStatus>,
    /// Hints that their owners, or all present owners, have acknowledged since the start.
    pub hints_delivered: u64,
    /// How long batches took.
    #[serde(skip)]
    pub commit_times: Shown,
    /// How long syncs took.
    #[serde(skip)]
    pub sync_times: Shown,
    /// Bytes that the engine takes.
    pub bytes: u64,
    /// The state of its disk within the last second; `None` in memory.
    pub disk: Option<Disk>,
    /// What takes the space of that disk.
    pub disk_usage: Option<DiskUsage>,
    /// The orders of large sorted sets.
    pub orders: OrderStatus,
    /// How many damaged records were found since the start.
    pub damaged: u64,
    /// How many of them were repaired.
    pub mended: u64,
    /// This node's incarnation, as 16 hexadecimal digits.
    pub incarnation: String,
    /// Rises with each start, and periodically while the node writes.
    pub boot: u64,
    /// `always`, `interval` or `os`.
    pub durability: &'static str,
}

impl Handler<GetStoreStatus> for StoreKeeper {
    type Result = MessageResult<GetStoreStatus>;

    fn handle(&mut self, _: GetStoreStatus, _: &mut Context<Self>) -> Self::Result {
        let store = &self.store;
        let waiting = self
            .pending
            .iter()
            .chain(self.prefetching.values().map(|it| &it.work));
        let waiting = waiting.chain(self.long.iter().flat_map(|long| &long.waiting));
        let unknown = Partition::all().filter(|it| store.tree.of(*it).is_none());
        MessageResult(StoreStatus {
            depth: waiting.map(Work::operations).sum(),
            capacity: COMMIT_OPERATIONS,
            operations: self.operations,
            commits: store.commits,
            syncs: store.syncs,
            keys: store.counts.live,
            tombstones: store.counts.deleted,
            partitions_without_digests: unknown.count(),
            hints: self.hint_status(),
            hints_delivered: self.hints_delivered,
            commit_times: store.times.commits.shown(),
            sync_times: store.times.syncs.shown(),
            bytes: store.engine.bytes(),
            disk: store.disk,
            disk_usage: store.engine.usage(),
            orders: store.records.large().status(),
            damaged: store.records.damage().found(),
            mended: store.records.damage().mended(),
            incarnation: store.identity.incarnation.to_string(),
            boot: store.identity.boot,
            durability: match store.identity.durability {
                Durability::Always => "always",
                Durability::Interval => "interval",
                Durability::Os => "os",
            },
        })
    }
}
