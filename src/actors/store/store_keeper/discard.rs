//! Discards the records of a partition, or all hints, after a rollback.

use actix::{Context, Handler, Message};
use bytes::Bytes;
use tokio::time::Instant;

use super::StoreKeeper;
use super::staged::presence_of_open;
use super::store::Store;
use crate::decision::OpenRecord;
use crate::dynamo::key::{Key, Partition};
use crate::dynamo::quorum::Fault;
use crate::dynamo::sites::Linking;
use crate::storage::{EngineError, Mutation, Presence, RowShelf, hint_bytes};
use crate::wire::record::decode_record;
use crate::wire::split::is_head_record;

/// Records removed in one commit.
const PAGE: usize = 256;

/// Removes every record of a partition, durably. Send it only before the partition is pulled from
/// the other owners.
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "Result<(), Fault>")]
pub struct Discard(pub Partition);

/// Removes some records of a partition that this node does not own, durably. Refused once the node
/// is an owner, or an incoming owner that has begun to pull.
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "Result<Removed, Fault>")]
pub struct Clear(pub Partition);

/// Removes the shared records of a partition, durably, while the site is clearing.
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "Result<(), Fault>")]
pub struct DiscardShared(pub Partition);

/// The totals of one removal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Removed {
    /// How many records.
    pub records: u64,
    /// Bytes of keys and records.
    pub bytes: u64,
    /// Whether nothing is left.
    pub is_empty: bool,
}

/// Removes all hints, durably. Send it only while the node accepts no hints.
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "Result<(), Fault>")]
pub struct DiscardHints;

impl Store {
    fn discard_hints(&mut self) -> Result<(), EngineError> {
        for target in self.records.engine().hint_targets()? {
            let mut after = None;
            loop {
                let page = self
                    .records
                    .engine()
                    .bounded_hints(&target, after.as_ref(), PAGE)?
                    .entries;
                after = page.last().map(|(key, _)| key.clone());
                let mut tally = self.hints.clone();
                let mut changes = Vec::with_capacity(page.len() + 1);
                for (key, record) in page {
                    tally.shift(&target, Some(hint_bytes(&key, &record)), None);
                    changes.push(Mutation::RemoveHint(target.clone(), key));
                }
                if changes.is_empty() {
                    break;
                }
                changes.push(tally.change());
                self.commit_synced(changes)?;
                self.note_hints(tally, Instant::now());
            }
        }
        Ok(())
    }

    fn discard(&mut self, partition: Partition) -> Result<(), EngineError> {
        while !self.discard_some(partition)?.is_empty {}
        Ok(())
    }

    /// Removes one page of a partition, in one commit.
    fn discard_some(&mut self, partition: Partition) -> Result<Removed, EngineError> {
        let mut page = self.records.engine().page_of_heads(partition, None, PAGE)?;
        // A large record ends the page, since each of its rows is removed too.
        let large = page.entries.iter().position(|(_, it)| is_head_record(it));
        let length = large.map_or(page.entries.len(), |at| at + 1);
        let is_empty = !page.is_full && length == page.entries.len();
        page.entries.truncate(length);
        let removed = self.discard_page(partition, page.entries, is_empty)?;
        if is_empty {
            self.tree.forget(partition);
        }
        Ok(removed)
    }

    fn discard_shared(
        &mut self,
        partition: Partition,
        linking: &Linking,
    ) -> Result<(), EngineError> {
        let mut after = None;
        loop {
            let page = self
                .records
                .engine()
                .page_of_heads(partition, after.as_ref(), PAGE)?;
            after = page.next_after();
            let mut shared = page.entries;
            shared.retain(|(key, _)| linking.discards(key.as_bytes()));
            if !shared.is_empty() {
                self.tree.forget(partition);
                let keys = shared
                    .iter()
                    .map(|(key, _)| key.detached().as_bytes().clone())
                    .collect();
                self.discard_page(partition, shared, false)?;
                self.records.commits().publish(keys);
            }
            if after.is_none() {
                return Ok(());
            }
        }
    }

    fn discard_page(
        &mut self,
        partition: Partition,
        page: Vec<(Key, Bytes)>,
        is_empty: bool,
    ) -> Result<Removed, EngineError> {
        self.generations
            .drop_copies(|key| key.hash().partition() == partition);
        self.generations.may_have_garbage = true;
        let mut removed = Removed {
            records: page.len() as u64,
            bytes: 0,
            is_empty,
        };
        let mut counts = self.counts;
        let mut changes = Vec::with_capacity(page.len() + 1);
        for (key, record) in page {
            removed.bytes += (key.as_bytes().len() + record.len()) as u64;
            let stored = decode_record(record).ok();
            let opened = stored.and_then(|it| OpenRecord::decode(&it.state).ok());
            // An unreadable record does not change the counts.
            if let Some(record) = opened {
                counts.shift(presence_of_open(&record), Presence::Absent);
                // The sweep removes the rows of a paged record.
                if let Some(split) = record.split().filter(|it| !it.is_paged()) {
                    removed.bytes += split.totals.encoded_bytes() as u64;
                    let remove = |row| Mutation::Row(RowShelf::Key(key.clone()), row, None);
                    changes.extend((0..split.row_count()).map(remove));
                }
            }
            changes.push(Mutation::Remove(partition, key));
        }
        if !changes.is_empty() {
            changes.push(counts.change());
            self.commit_synced(changes)?;
            self.counts = counts;
        }
        Ok(removed)
    }
}

impl Handler<Discard> for StoreKeeper {
    type Result = Result<(), Fault>;

    fn handle(&mut self, Discard(partition): Discard, ctx: &mut Context<Self>) -> Self::Result {
        self.finish_pending()?;
        let discarded = self.store.discard(partition);
        self.schedule_digest_scan(ctx);
        self.discarded(discarded)
    }
}

impl Handler<Clear> for StoreKeeper {
    type Result = Result<Removed, Fault>;

    fn handle(&mut self, Clear(partition): Clear, ctx: &mut Context<Self>) -> Self::Result {
        self.finish_pending()?;
        if !self.view.load().may_clear(partition) {
            return Err(Fault::NotReady);
        }
        let removed = self.store.discard_some(partition);
        self.schedule_digest_scan(ctx);
        self.discarded(removed)
    }
}

impl Handler<DiscardShared> for StoreKeeper {
    type Result = Result<(), Fault>;

    fn handle(
        &mut self,
        DiscardShared(partition): DiscardShared,
        ctx: &mut Context<Self>,
    ) -> Self::Result {
        self.finish_pending()?;
        let view = self.view.load();
        let discarded = self
            .store
            .discard_shared(partition, view.linking().ok_or(Fault::NotReady)?);
        self.schedule_digest_scan(ctx);
        self.discarded(discarded)
    }
}

impl Handler<DiscardHints> for StoreKeeper {
    type Result = Result<(), Fault>;

    fn handle(&mut self, _: DiscardHints, _: &mut Context<Self>) -> Self::Result {
        self.finish_pending()?;
        let discarded = self.store.discard_hints();
        self.discarded(discarded)
    }
}

impl StoreKeeper {
    fn discarded<T>(&mut self, outcome: Result<T, EngineError>) -> Result<T, Fault> {
        outcome.map_err(|error| {
            if let EngineError::Damaged(_) = error {
                Fault::Damaged
            } else {
                self.failed(&error)
            }
        })
    }
}
