//! The one user of a shard's log on the disk. It has a thread of its own, and all changes that wait share one sync.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use actix::{Actor, AsyncContext, Context, Handler, Message};
use bytes::Bytes;
use tokio::sync::mpsc;

use super::entries::{EntryParts, RaftEntry};
use crate::crash_point::CrashPoint;
use crate::storage::{EngineError, LogChange, ShardLog};

/// The pause before a write is repeated on a full disk.
const FULL_PAUSE: Duration = Duration::from_millis(100);

/// Ends the node, with the reason.
pub type OnFatal = Arc<dyn Fn(&str) + Send + Sync>;

pub(super) struct LogSync {
    /// The number of [`WriteLog`] messages that it has covered.
    pub(super) writes: usize,
    /// The size of the log after it.
    pub(super) bytes: u64,
}

pub(super) struct LogWriter {
    log: Box<dyn ShardLog>,
    changes: Vec<LogChange>,
    /// The number of [`WriteLog`] messages that `changes` came from.
    writes: usize,
    /// The index below which the log is cut once `changes` are synced.
    cut: Option<u64>,
    synced: mpsc::UnboundedSender<LogSync>,
    on_fatal: OnFatal,
}

impl LogWriter {
    pub(super) fn new(
        log: Box<dyn ShardLog>,
        synced: mpsc::UnboundedSender<LogSync>,
        on_fatal: OnFatal,
    ) -> Self {
        Self {
            log,
            changes: Vec::new(),
            writes: 0,
            cut: None,
            synced,
            on_fatal,
        }
    }

    fn sync(&mut self) -> Result<(), EngineError> {
        if !self.changes.is_empty() {
            CrashPoint::Received.pass();
            self.log.write(&self.changes)?;
            CrashPoint::DeciderSynced.pass();
            CrashPoint::ReplicaSynced.pass();
            self.changes.clear();
        }
        self.report();
        if let Some(index) = self.cut.take() {
            self.log.cut(index)?;
            self.report();
        }
        Ok(())
    }

    fn report(&mut self) {
        let _gone = self.synced.send(LogSync {
            writes: std::mem::take(&mut self.writes),
            bytes: self.log.bytes(),
        });
    }
}

impl Actor for LogWriter {
    type Context = Context<Self>;
}

/// A change that is synced after all earlier ones.
#[derive(Message)]
#[rtype(result = "()")]
pub(super) enum WriteLog {
    Entries(Vec<RaftEntry>),
    /// Removes the entries from this index on.
    Truncate(u64),
    Note(Bytes),
    /// Drops the entries below this index, once the note that says so is synced.
    Cut(u64, Bytes),
}

/// Reads the first synced entries of a range, up to about so many bytes.
#[derive(Message)]
#[rtype(result = "Result<Vec<Bytes>, EngineError>")]
pub(super) struct ReadLog(pub(super) Range<u64>, pub(super) usize);

#[derive(Message)]
#[rtype(result = "()")]
struct SyncLog;

impl Handler<WriteLog> for LogWriter {
    type Result = ();

    fn handle(&mut self, write: WriteLog, ctx: &mut Context<Self>) {
        match write {
            WriteLog::Entries(entries) => self.changes.extend(entries.iter().map(|entry| {
                LogChange::Append(entry.log_id.index, EntryParts::of(entry).encode())
            })),
            WriteLog::Truncate(index) => self.changes.push(LogChange::Truncate(index)),
            WriteLog::Note(note) => self.changes.push(LogChange::Note(note)),
            WriteLog::Cut(index, note) => {
                self.changes.push(LogChange::Note(note));
                self.cut = Some(index);
            }
        }
        self.writes += 1;
        if self.writes == 1 {
            // It arrives after the messages that are in the mailbox now.
            ctx.notify(SyncLog);
        }
    }
}

impl Handler<SyncLog> for LogWriter {
    type Result = ();

    fn handle(&mut self, SyncLog: SyncLog, ctx: &mut Context<Self>) {
        match self.sync() {
            Ok(()) => {}
            Err(EngineError::Full | EngineError::Interrupted(_)) => {
                ctx.notify_later(SyncLog, FULL_PAUSE);
            }
            Err(why) => (self.on_fatal)(&format!("cannot write the shard's log: {why}")),
        }
    }
}

impl Handler<ReadLog> for LogWriter {
    type Result = Result<Vec<Bytes>, EngineError>;

    fn handle(&mut self, ReadLog(indexes, bytes): ReadLog, _: &mut Context<Self>) -> Self::Result {
        // A truncation may have overtaken the reader.
        let indexes = indexes.start..indexes.end.min(self.log.indexes().end);
        if indexes.is_empty() {
            return Ok(Vec::new());
        }
        self.log.read(indexes, bytes)
    }
}
