//! The one writer of a shard's rows. It writes checkpoints, and between them removes the rows that nothing uses.

use std::sync::Arc;
use std::time::Duration;

use actix::{Actor, AsyncContext, Context, Handler, Message, ResponseFuture};
use bytes::Bytes;
use tokio::time::sleep;

use super::log_writer::OnFatal;
use crate::shard::{SavedRows, ShardCheckpoint, sweep_step};
use crate::storage::{EngineError, ShardRows};

/// The pause between two steps of a sweep, and before a write to a full disk is tried again.
const SWEEP_PAUSE: Duration = Duration::from_millis(20);
const FULL_PAUSE: Duration = Duration::from_secs(1);

/// The stored rows. Any failure but a full disk ends the node.
#[derive(Clone)]
pub struct StoredRows {
    pub rows: Arc<dyn ShardRows>,
    pub on_fatal: OnFatal,
}

pub struct ShardSaver {
    stored: StoredRows,
    is_sweeping: bool,
}

impl Actor for ShardSaver {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        self.begin_sweep(ctx);
    }
}

/// Is answered when the disk has synced the checkpoint.
#[derive(Message)]
#[rtype(result = "()")]
pub struct SaveCheckpoint(pub ShardCheckpoint);

impl StoredRows {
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

    /// Returns whether the disk had space.
    fn commit(&self, changes: Vec<(Bytes, Option<Bytes>)>) -> bool {
        match self.rows.commit(changes) {
            Ok(()) => true,
            Err(EngineError::Full) => false,
            Err(why) => self.fail(&why),
        }
    }
}

impl SavedRows for StoredRows {
    fn get(&self, name: &[u8]) -> Option<Bytes> {
        self.rows.get(name).unwrap_or_else(|why| self.fail(&why))
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Vec<(Bytes, Bytes)> {
        self.list(from, to, limit, |name, content| {
            (
                Bytes::copy_from_slice(name),
                Bytes::copy_from_slice(content),
            )
        })
    }

    fn unreadable(&self, what: &str) -> ! {
        self.fail(&EngineError::Damaged(
            format!("{what} is unreadable").into(),
        ))
    }
}

impl ShardSaver {
    pub fn new(stored: StoredRows) -> Self {
        Self {
            stored,
            is_sweeping: false,
        }
    }

    fn begin_sweep(&mut self, ctx: &mut Context<Self>) {
        if !std::mem::replace(&mut self.is_sweeping, true) {
            ctx.run_later(SWEEP_PAUSE, Self::sweep);
        }
    }

    fn sweep(&mut self, ctx: &mut Context<Self>) {
        let stored = &self.stored;
        let removals = sweep_step(stored, |from, to, limit| {
            stored.list(from, to, limit, |name, _| Bytes::copy_from_slice(name))
        });
        if removals.is_empty() {
            self.is_sweeping = false;
        } else if stored.commit(removals) {
            ctx.run_later(SWEEP_PAUSE, Self::sweep);
        } else {
            ctx.run_later(FULL_PAUSE, Self::sweep);
        }
    }
}

impl Handler<SaveCheckpoint> for ShardSaver {
    type Result = ResponseFuture<()>;

    fn handle(&mut self, save: SaveCheckpoint, ctx: &mut Context<Self>) -> Self::Result {
        self.begin_sweep(ctx);
        let (stored, changes) = (self.stored.clone(), save.0.into_changes());
        Box::pin(async move {
            while !stored.commit(changes.clone()) {
                sleep(FULL_PAUSE).await;
            }
        })
    }
}
