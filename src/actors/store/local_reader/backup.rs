//! Reads for backups. A snapshot is read on a thread of its own, and only as fast as the receiver takes it.

use std::sync::Arc;

use bytes::Bytes;
use slog::{Logger, info, warn};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use super::LocalRecords;
use crate::actors::view::backup_holds::{BackupHolds, HOLD_TIME};
use crate::actors::view::ring_view::RingView;
use crate::dynamo::key::{Key, Partition};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::Fault;
use crate::limits::{Traffic, lower_thread_priority};
use crate::storage::{RowCursor, begin_backup, shard_items};
use crate::threads::{spawn_thread, wait_for};
use crate::wire::backup::{BLOCK_BYTES, BackupBlock, BackupHead, BackupTotals, StoredItem};
use crate::wire::record::record_parts;
use crate::wire::rounds::{CopiesCall, OwnCopies};

/// The most snapshots that are read at once.
const MAX_SNAPSHOTS: usize = 4;
/// The most memtables that a snapshot keeps after they are flushed.
const KEPT_MEMTABLES: u64 = 3;
/// Blocks that may wait for the receiver.
const QUEUED_BLOCKS: usize = 2;
/// An answer to a [`CopiesCall`] ends with the record that reaches this size.
const COPIES_BYTES: usize = 1024 * 1024;
/// The priority of the reading thread. No client waits for it.
const NICE: i32 = 10;

/// The backups of a node that are in progress.
#[derive(Debug, Clone)]
pub(super) struct Backups {
    holds: BackupHolds,
    permits: Arc<Semaphore>,
}

impl Default for Backups {
    fn default() -> Self {
        Self {
            holds: BackupHolds::default(),
            permits: Arc::new(Semaphore::new(MAX_SNAPSHOTS)),
        }
    }
}

impl Backups {
    /// The budget has room for the memtables that one snapshot keeps. Further ones need free memory.
    fn admit(&self, traffic: &Traffic) -> Result<OwnedSemaphorePermit, SnapshotRefusal> {
        let is_first = self.permits.available_permits() == MAX_SNAPSHOTS;
        if !is_first && traffic.room() < KEPT_MEMTABLES * traffic.memory.memtable() {
            return Err(SnapshotRefusal::NoMemory);
        }
        let permit = self.permits.clone().try_acquire_owned();
        permit.or(Err(SnapshotRefusal::Busy))
    }
}

/// Why no snapshot was taken.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotRefusal {
    /// Too many are being read.
    #[error("This node is sending {MAX_SNAPSHOTS} backups already: try again when one has ended")]
    Busy,
    /// Another one is being read, and each keeps memtables.
    #[error(
        "This node has no memory for another backup now: try again when the running one has ended"
    )]
    NoMemory,
    /// The hold was not in force until the snapshot.
    #[error("The hold is unknown, used or older than {HOLD_TIME:?}: begin the backup again")]
    NoHold,
    /// The store failed.
    #[error("This node cannot take a snapshot: {0}")]
    Store(String),
}

impl LocalRecords {
    /// The holds of backups on this node.
    pub fn backup_holds(&self) -> &BackupHolds {
        &self.backups.holds
    }

    /// This node's copies of some keys, for a round of a following backup.
    pub async fn copies(&self, view: &RingView, call: CopiesCall) -> Result<OwnCopies, Fault> {
        let (before, view) = (view.load(), view.clone());
        before.check_epoch(call.epoch)?;
        let read = move |records: &Self| {
            let (mut states, mut bytes) = (Vec::new(), 0);
            for key in call.keys {
                let state = match records.peek(&Key::new(key).or(Err(Fault::Broken))?) {
                    Err(Fault::Damaged) => None,
                    state => Some(state?.unwrap_or_default()),
                };
                bytes += state.as_ref().map_or(0, Bytes::len);
                states.push(state);
                if bytes >= COPIES_BYTES {
                    break;
                }
            }
            // The node reports a role in a partition, such as serving its reads, only if it had the role throughout.
            let after = view.load();
            after.check_epoch(call.epoch)?;
            let roles = Partition::all().map(|it| before.roles(it) & after.roles(it));
            let roles = roles.collect();
            Ok(OwnCopies { roles, states })
        };
        self.run_in(self.long_pool.as_ref(), read).await
    }

    /// Takes a snapshot, ends the hold, and returns the encoded blocks of this node's backup. Dropping the
    /// receiver releases the snapshot. The rows of the shard follow the store's items.
    pub async fn back_up(
        &self,
        node: NodeId,
        hold: u64,
        shard_rows: Option<oneshot::Receiver<RowCursor>>,
        traffic: &Traffic,
        log: Logger,
    ) -> Result<mpsc::Receiver<Bytes>, SnapshotRefusal> {
        let permit = self.backups.admit(traffic);
        let (records, (answer, answered)) = (self.clone(), oneshot::channel());
        let reading = move || {
            let taken = permit.and_then(|permit| {
                let begun = begin_backup(&*records.engine, node);
                Ok((permit, begun.map_err(|why| failed(&why))?))
            });
            let was_held = records.backups.holds.end(hold);
            match taken.and_then(|taken| was_held.then_some(taken).ok_or(SnapshotRefusal::NoHold)) {
                Ok((_permit, (mut head, items))) => {
                    head.has_shard = shard_rows.is_some();
                    let items = items.map(|item| item.map_err(|why| why.to_string()));
                    let items = items.chain(shard_rows.into_iter().flat_map(await_rows));
                    let (blocks, receiver) = mpsc::channel(QUEUED_BLOCKS);
                    // If the caller has gone, this drops the receiver.
                    drop(answer.send(Ok(receiver)));
                    records.send_and_log(head, items, &blocks, &log);
                }
                Err(refusal) => drop(answer.send(Err(refusal))),
            }
        };
        spawn_thread("backup", reading).map_err(|why| failed(&why))?;
        answered.await.map_err(|why| failed(&why))?
    }

    fn send_and_log(
        &self,
        head: BackupHead,
        items: impl Iterator<Item = Result<StoredItem, String>>,
        blocks: &mpsc::Sender<Bytes>,
        log: &Logger,
    ) {
        lower_thread_priority(NICE);
        info!(log, "backup started"; "event.action" => "backup-started",
            "quorate.ring.epoch" => head.epoch);
        match self.send_snapshot(head, items, blocks) {
            Ok(()) => info!(log, "backup sent"; "event.action" => "backup-ended",
                "event.outcome" => "success"),
            Err(why) => {
                warn!(log, "backup aborted"; "event.action" => "backup-ended",
                    "event.outcome" => "failure", "error.message" => &why);
                drop(wait_for(blocks.send(BackupBlock::Failed(why).encode())));
            }
        }
    }

    fn send_snapshot(
        &self,
        head: BackupHead,
        items: impl Iterator<Item = Result<StoredItem, String>>,
        blocks: &mpsc::Sender<Bytes>,
    ) -> Result<(), String> {
        let send = |bytes| {
            let sent = wait_for(blocks.send(bytes));
            sent.or(Err("the receiver has disconnected or lost its grant"))
        };
        send(BackupBlock::Head(head).encode())?;
        let (mut totals, mut block, mut bytes) = (BackupTotals::default(), Vec::new(), 0);
        for item in items {
            let item = item?;
            if !totals.count(&item) {
                self.note_damaged_item(&item);
            }
            bytes += item.size();
            block.push(item);
            if bytes >= BLOCK_BYTES {
                send(BackupBlock::Items(std::mem::take(&mut block)).encode())?;
                bytes = 0;
            }
        }
        send(BackupBlock::Items(block).encode())?;
        Ok(send(BackupBlock::End(totals).encode())?)
    }

    /// Has a damaged record repaired. It stays in the backup: a restored node then repairs it too,
    /// and does not report its key as absent.
    fn note_damaged_item(&self, item: &StoredItem) {
        if let StoredItem::Record(key, record) = item
            && let (Ok(key), Err(why)) = (Key::new(key.clone()), record_parts(record))
        {
            self.note_damage(&key, &why);
        }
    }
}

fn await_rows(
    rows: oneshot::Receiver<RowCursor>,
) -> impl Iterator<Item = Result<StoredItem, String>> {
    let rows = wait_for(rows).ok();
    let why = "it has ceased to lead the shard, or its disk has not taken a checkpoint";
    let failure = rows.is_none().then(|| Err(why.to_owned()));
    let items = rows.into_iter().flat_map(shard_items);
    (items.map(|item| item.map_err(|why| why.to_string()))).chain(failure)
}

fn failed(why: &dyn std::fmt::Display) -> SnapshotRefusal {
    SnapshotRefusal::Store(why.to_string())
}

#[cfg(test)]
mod tests {
    use slog::{Discard, o};

    use super::*;
    use crate::dynamo::fixture::{id, ring};
    use crate::storage::{
        Durability, Engine, Identity, META_RING, MemoryEngine, Mutation, Place, Sync,
    };
    use crate::wire::backup::{BACKUP_START, BackupDecoder};
    use crate::wire::ring::encode_ring;

    /// A member's store with one damaged record.
    fn store() -> LocalRecords {
        let (engine, key) = (MemoryEngine::default(), Key::new("k".into()).unwrap());
        Identity::begin(&engine, Durability::Always, Place::default(), || 1).unwrap();
        let changes = vec![
            Mutation::Meta(META_RING, encode_ring(&ring(&["n1"])).unwrap().into()),
            Mutation::Put(key.hash().partition(), key, "no record".into()),
        ];
        engine.commit(changes, Sync::Os).unwrap();
        LocalRecords::new(Arc::new(engine), Logger::root(Discard, o!()))
    }

    async fn begin(records: &LocalRecords) -> Result<mpsc::Receiver<Bytes>, SnapshotRefusal> {
        begin_with(records, &Traffic::default()).await
    }

    async fn begin_with(
        records: &LocalRecords,
        traffic: &Traffic,
    ) -> Result<mpsc::Receiver<Bytes>, SnapshotRefusal> {
        let (hold, log) = (
            records.backup_holds().begin(HOLD_TIME).unwrap(),
            records.log.clone(),
        );
        records.back_up(id("n1"), hold, None, traffic, log).await
    }

    #[tokio::test]
    async fn a_second_snapshot_needs_free_memory_and_the_first_does_not() {
        let (records, traffic) = (store(), Traffic::default());
        traffic.saw_resident(traffic.room() - traffic.memory.memtable());
        let _first = begin_with(&records, &traffic).await.unwrap();
        let second = begin_with(&records, &traffic).await;
        assert!(matches!(second, Err(SnapshotRefusal::NoMemory)));
        traffic.saw_resident(0);
        assert!(begin_with(&records, &traffic).await.is_ok());
    }

    #[tokio::test]
    async fn a_damaged_record_is_kept_counted_and_reported_for_repair() {
        let (records, mut decoder) = (store(), BackupDecoder::default());
        let mut blocks = begin(&records).await.unwrap();
        decoder.push(BACKUP_START).unwrap();
        while let Some(bytes) = blocks.recv().await {
            decoder.push(&bytes).unwrap();
        }
        let (_, totals) = decoder.finish().unwrap();
        assert_eq!((totals.records, totals.damaged), (1, 1));
        let is_news = records.damage().met(&Key::new("k".into()).unwrap());
        assert!(!is_news);
    }

    #[tokio::test]
    async fn a_snapshot_needs_a_hold_and_a_place_which_a_lost_receiver_frees() {
        let records = store();
        let (traffic, log) = (Traffic::default(), records.log.clone());
        let unheld = records.back_up(id("n1"), 7, None, &traffic, log).await;
        assert!(matches!(unheld, Err(SnapshotRefusal::NoHold)));
        let all = u32::try_from(MAX_SNAPSHOTS).unwrap();
        let all_ended = async || drop(records.backups.permits.acquire_many(all).await);
        all_ended().await;
        let mut unread = Vec::new();
        for _ in 0..MAX_SNAPSHOTS {
            unread.push(begin(&records).await.unwrap());
        }
        assert!(matches!(begin(&records).await, Err(SnapshotRefusal::Busy)));
        drop(unread);
        all_ended().await;
    }
}
