//! The one writer of a shard's rows. It writes checkpoints and copied rows, and removes the rows that nothing uses.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use actix::{
    Actor, AsyncContext, AtomicResponse, Context, Handler, Message, ResponseFuture, WrapFuture,
};
use bytes::Bytes;
use tokio::time::sleep;

use super::log_writer::OnFatal;
use crate::clock::monotonic;
use crate::shard::{SavedRows, ShardCheckpoint, sweep_step};
use crate::storage::{Disk, EngineError, RowChange, ShardRows};

/// The pause between two steps of a sweep, and before a write to a full disk is tried again.
const SWEEP_PAUSE: Duration = Duration::from_millis(20);
const FULL_PAUSE: Duration = Duration::from_secs(1);

/// The most rows that one commit of a replacement removes.
const REMOVED_ROWS: usize = 4096;

/// How often the rows may reclaim space.
const TEND_TIME: Duration = Duration::from_secs(1);

/// Reads that take longer than this on average run up a debt, and faster ones pay it off. The disk counts as slow from
/// half of the highest debt on, so that one read whose thread had to wait for a core does not suffice.
const FAST_READ_MICROS: u64 = 25;
const MOST_DEBT_MICROS: u64 = 20_000;

/// The stored rows. Any failure but a full disk ends the node.
#[derive(Clone)]
pub struct StoredRows {
    rows: Arc<dyn ShardRows>,
    on_fatal: OnFatal,
    debt_micros: Arc<AtomicU64>,
}

pub struct ShardSaver {
    stored: StoredRows,
    is_disk_full: Box<dyn Fn() -> bool + Send>,
    is_sweeping: bool,
    /// Whether rows were replaced since the last checkpoint. The notes of a sweep may then not fit the other rows.
    has_replaced: bool,
}

impl Actor for ShardSaver {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        self.begin_sweep(ctx);
        ctx.run_interval(TEND_TIME, |saver, _| {
            (saver.stored).had_space(saver.stored.rows.tend((saver.is_disk_full)()));
        });
    }
}

/// Is answered when the disk has synced the checkpoint.
#[derive(Message)]
#[rtype(result = "()")]
pub struct SaveCheckpoint(pub ShardCheckpoint);

/// Makes these rows, which are sorted, the only ones in a range of names. It is answered when that is synced.
#[derive(Message)]
#[rtype(result = "()")]
pub(super) struct ReplaceRows {
    pub(super) names: Range<Bytes>,
    pub(super) rows: Vec<(Bytes, Bytes)>,
    /// The name of a row that stays as it is.
    pub(super) spared: Option<&'static [u8]>,
}

impl StoredRows {
    /// The disk counts as slow at first, since no cache has its rows yet.
    pub fn new(rows: Arc<dyn ShardRows>, on_fatal: OnFatal) -> Self {
        Self {
            rows,
            on_fatal,
            debt_micros: AtomicU64::new(MOST_DEBT_MICROS).into(),
        }
    }

    pub(super) fn disk(&self) -> Option<Disk> {
        self.rows.disk()
    }

    /// Whether the latest reads of single rows have waited for the disk.
    pub(super) fn is_slow(&self) -> bool {
        self.debt_micros.load(Relaxed) >= MOST_DEBT_MICROS / 2
    }

    /// Of two threads that note a read at once, one may be lost.
    fn note_read(&self, took: Duration) {
        let took = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let debt = self.debt_micros.load(Relaxed).saturating_add(took);
        let debt = debt.saturating_sub(FAST_READ_MICROS).min(MOST_DEBT_MICROS);
        self.debt_micros.store(debt, Relaxed);
    }

    fn fail(&self, why: &EngineError) -> ! {
        (self.on_fatal)(&format!("the shard's rows have failed: {why}"));
        unreachable!("the node has ended")
    }

    fn list<T>(&self, from: &[u8], to: &[u8], limit: usize, item: fn(&[u8], &[u8]) -> T) -> Vec<T> {
        let mut found = Vec::new();
        if from < to {
            let listing = self.rows.scan(from, to, &mut |name, content| {
                found.push(item(name, content));
                found.len() < limit
            });
            listing.unwrap_or_else(|why| self.fail(&why));
        }
        found
    }

    /// Returns whether the disk had space. Otherwise it has all changes or none, and may get them again.
    fn commit(&self, changes: &[RowChange<'_>]) -> bool {
        self.had_space(self.rows.commit(changes))
    }

    async fn commit_patiently(&self, changes: &[RowChange<'_>]) {
        while !changes.is_empty() && !self.commit(changes) {
            sleep(FULL_PAUSE).await;
        }
    }

    async fn replace(&self, wanted: ReplaceRows) {
        let mut changed = Vec::from_iter(wanted.rows.iter().map(Some));
        let mut from = Some(wanted.names.start.clone());
        while let Some(start) = from.take() {
            let mut removed = Vec::new();
            let comparing = self
                .rows
                .scan(&start, &wanted.names.end, &mut |name, content| {
                    match wanted.rows.binary_search_by_key(&name, |row| &row.0) {
                        Ok(place) => drop(
                            changed
                                .get_mut(place)
                                .map(|it| it.take_if(|row| row.1 == content)),
                        ),
                        Err(_) if wanted.spared == Some(name) => {}
                        Err(_) => removed.push(Bytes::copy_from_slice(name)),
                    }
                    removed.len() < REMOVED_ROWS
                });
            comparing.unwrap_or_else(|why| self.fail(&why));
            from = removed.get(REMOVED_ROWS - 1).cloned();
            let removals = Vec::from_iter(removed.iter().map(|name| (&name[..], None)));
            self.commit_patiently(&removals).await;
        }
        let changed = changed
            .into_iter()
            .flatten()
            .map(|row| (&row.0[..], Some(&row.1[..])));
        self.commit_patiently(&Vec::from_iter(changed)).await;
    }

    fn had_space(&self, outcome: Result<(), EngineError>) -> bool {
        match outcome {
            Ok(()) => true,
            Err(EngineError::Full | EngineError::Interrupted(_)) => false,
            Err(why) => self.fail(&why),
        }
    }
}

impl SavedRows for StoredRows {
    fn get(&self, name: &[u8]) -> Option<Bytes> {
        let began = monotonic();
        let row = self.rows.get(name).unwrap_or_else(|why| self.fail(&why));
        self.note_read(monotonic().saturating_duration_since(began));
        row
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Vec<(Bytes, Bytes)> {
        self.list(from, to, limit, |name, content| {
            (
                Bytes::copy_from_slice(name),
                Bytes::copy_from_slice(content),
            )
        })
    }

    fn names(&self, from: &[u8], to: &[u8], limit: usize) -> Vec<Bytes> {
        self.list(from, to, limit, |name, _| Bytes::copy_from_slice(name))
    }

    fn unreadable(&self, what: &str) -> ! {
        self.fail(&EngineError::Damaged(
            format!("{what} is unreadable").into(),
        ))
    }
}

impl ShardSaver {
    pub fn new(stored: StoredRows, is_disk_full: impl Fn() -> bool + Send + 'static) -> Self {
        Self {
            stored,
            is_disk_full: Box::new(is_disk_full),
            is_sweeping: false,
            has_replaced: false,
        }
    }

    fn begin_sweep(&mut self, ctx: &mut Context<Self>) {
        if !std::mem::replace(&mut self.is_sweeping, true) {
            ctx.run_later(SWEEP_PAUSE, Self::sweep);
        }
    }

    fn sweep(&mut self, ctx: &mut Context<Self>) {
        let stored = &self.stored;
        let removals = if self.has_replaced {
            Vec::new()
        } else {
            sweep_step(stored)
        };
        let removals = Vec::from_iter(removals.iter().map(|it| (&it.0[..], it.1.as_deref())));
        if removals.is_empty() {
            self.is_sweeping = false;
        } else if stored.commit(&removals) {
            ctx.run_later(SWEEP_PAUSE, Self::sweep);
        } else {
            ctx.run_later(FULL_PAUSE, Self::sweep);
        }
    }
}

impl Handler<SaveCheckpoint> for ShardSaver {
    type Result = ResponseFuture<()>;

    fn handle(&mut self, save: SaveCheckpoint, ctx: &mut Context<Self>) -> Self::Result {
        self.has_replaced = false;
        self.begin_sweep(ctx);
        let stored = self.stored.clone();
        Box::pin(async move { stored.commit_patiently(&save.0.changes()).await })
    }
}

impl Handler<ReplaceRows> for ShardSaver {
    type Result = AtomicResponse<Self, ()>;

    fn handle(&mut self, wanted: ReplaceRows, _: &mut Context<Self>) -> Self::Result {
        self.has_replaced = true;
        let stored = self.stored.clone();
        AtomicResponse::new(Box::pin(
            async move { stored.replace(wanted).await }.into_actor(self),
        ))
    }
}
