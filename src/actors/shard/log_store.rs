//! The log as Raft sees it, on the replica's thread. Recent entries are in memory, and the [`LogWriter`] has all.

mod renewal;

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::pending;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::rc::Rc;

use actix::Addr;
use futures_util::{Stream, TryFutureExt, TryStreamExt, stream};
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogIdOptionExt, LogState, RaftLogReader};
use tokio::sync::{mpsc, oneshot, watch};

use super::board::ShardBoard;
use super::entries::{
    EntryId, EntryParts, LogNote, RaftEntry, RaftTypes, RaftVote, StoredRowsState, pack, unpack,
    weight,
};
use super::log_writer::{LogSync, LogWriter, OnFatal, ReadLog, WriteLog};
use crate::storage::{EngineError, LogChange, ShardLog};
use crate::threads::ActorThread;

/// One read, one message to a follower, and one event take no further entry once they have this size.
const BATCH_BYTES: usize = 1 << 20;

/// A log whose writer runs, and which no replica uses yet.
pub(super) struct OpenedLog {
    pub(super) note: LogNote,
    /// The index of the next entry.
    end: u64,
    /// The bytes of entries that stay in memory.
    recent_bytes: usize,
    writer: Addr<LogWriter>,
    file_bytes: u64,
    synced: mpsc::UnboundedReceiver<LogSync>,
}

impl OpenedLog {
    /// Starts the writer on a thread. A new log first gets the id `fresh`, which is synced before any node learns it.
    /// Rows beside a new log are those of a backup.
    pub(super) fn new(
        mut log: Box<dyn ShardLog>,
        (fresh, has_rows): (u64, bool),
        recent_bytes: usize,
        thread: &ActorThread,
        on_fatal: OnFatal,
    ) -> Result<Self, EngineError> {
        let note = if let Some(stored) = log.note() {
            unpack(&stored).map_err(|why| EngineError::Damaged(why.into()))?
        } else {
            let mut note = LogNote::of_replica(fresh);
            if has_rows {
                note.rows = StoredRowsState::Restored;
            }
            log.write(&[LogChange::Note(pack(&note))])?;
            note
        };
        let (reports, synced) = mpsc::unbounded_channel();
        Ok(Self {
            end: log.indexes().end.max(note.after_cut()),
            note,
            recent_bytes,
            file_bytes: log.bytes(),
            writer: thread.start(|| LogWriter::new(log, reports, on_fatal)),
            synced,
        })
    }
}

#[derive(Clone)]
pub(super) struct LogStore {
    tail: Rc<RefCell<LogTail>>,
    writer: Addr<LogWriter>,
    /// The entries below this index are synced.
    synced: watch::Sender<u64>,
    /// Shows the term of the latest vote to the other threads.
    board: ShardBoard,
}

struct LogTail {
    note: LogNote,
    /// The index of the next entry.
    end: u64,
    /// The last entries, among them all that are not synced.
    recent: VecDeque<RaftEntry>,
    bytes: usize,
    most_bytes: usize,
    file_bytes: u64,
    unsynced: VecDeque<UnsyncedWrite>,
    /// The calls of [`LogStore::stall`] that have found an unsynced write since the last sync.
    stalled: usize,
}

struct UnsyncedWrite {
    /// The end of the log after it.
    end: u64,
    bytes: usize,
    then: Box<dyn FnOnce()>,
}

impl LogTail {
    /// The index of the first entry in memory.
    fn start(&self) -> u64 {
        self.end - self.recent.len() as u64
    }

    /// A large entry stays until later ones fill the memory, since the executor and the followers have yet to read it.
    fn evict(&mut self, synced: u64) {
        while let Some(first) = self.recent.front()
            && first.log_id.index < synced
            && self.bytes - weight(first) >= self.most_bytes
        {
            self.bytes -= weight(first);
            self.recent.pop_front();
        }
    }
}

impl LogStore {
    pub(super) fn start(mut opened: OpenedLog, board: ShardBoard) -> Self {
        let store = Self {
            tail: Rc::new(RefCell::new(LogTail {
                note: opened.note,
                end: opened.end,
                recent: VecDeque::new(),
                bytes: 0,
                most_bytes: opened.recent_bytes,
                file_bytes: opened.file_bytes,
                unsynced: VecDeque::new(),
                stalled: 0,
            })),
            writer: opened.writer,
            synced: watch::Sender::new(opened.end),
            board,
        };
        store.report();
        let this = store.clone();
        actix::spawn(async move {
            while let Some(sync) = opened.synced.recv().await {
                this.note_sync(&sync);
            }
        });
        store
    }

    /// Shows its id and its vote to the other threads and nodes.
    fn report(&self) {
        let vote = self.tail.borrow().note.vote();
        self.board.report(|own| {
            own.replica = self.replica();
            own.is_blank = self.is_blank();
            own.term = vote.map(|vote| vote.leader_id.term);
        });
    }

    pub(super) fn replica(&self) -> u64 {
        self.tail.borrow().note.replica
    }

    /// The term of its latest vote.
    pub(super) fn term(&self) -> u64 {
        (self.tail.borrow().note.vote()).map_or(0, |vote| vote.leader_id.term)
    }

    pub(super) fn rows(&self) -> StoredRowsState {
        self.tail.borrow().note.rows
    }

    /// Whether it has never been part of a shard.
    pub(super) fn is_blank(&self) -> bool {
        self.end() == 0
            && self.tail.borrow().note.vote().is_none()
            && self.rows() == StoredRowsState::Whole
    }

    /// The last entry that was cut.
    pub(super) fn cut(&self) -> Option<EntryId> {
        self.tail.borrow().note.cut.map(EntryId::from)
    }

    /// The size of its files.
    pub(super) fn bytes(&self) -> u64 {
        self.tail.borrow().file_bytes
    }

    /// The index of the next entry.
    pub(super) fn end(&self) -> u64 {
        self.tail.borrow().end
    }

    /// The index below which all entries are synced.
    pub(super) fn synced(&self) -> watch::Receiver<u64> {
        self.synced.subscribe()
    }

    /// Counts the calls for which the disk has finished no write. Every `bytes_per_call` that wait excuse one call.
    pub(super) fn stall(&self, bytes_per_call: usize) -> usize {
        let mut tail = self.tail.borrow_mut();
        tail.stalled += usize::from(!tail.unsynced.is_empty());
        let waiting: usize = tail.unsynced.iter().map(|write| write.bytes).sum();
        tail.stalled.saturating_sub(waiting / bytes_per_call)
    }

    fn note_sync(&self, sync: &LogSync) {
        let mut tail = self.tail.borrow_mut();
        tail.file_bytes = sync.bytes;
        for write in tail.unsynced.drain(..sync.writes) {
            self.synced.send_replace(write.end);
            (write.then)();
        }
        tail.stalled = 0;
        tail.evict(*self.synced.borrow());
    }

    fn write(&self, write: WriteLog, bytes: usize, then: impl FnOnce() + 'static) {
        let mut tail = self.tail.borrow_mut();
        let end = tail.end;
        let then = Box::new(then);
        tail.unsynced.push_back(UnsyncedWrite { end, bytes, then });
        self.writer.do_send(write);
    }

    /// The write begins at once.
    fn write_and_wait(&self, write: WriteLog) -> impl Future<Output = io::Result<()>> + use<> {
        let (done, is_done) = oneshot::channel();
        self.write(write, 0, || done.send(()).unwrap_or_default());
        is_done.map_err(io::Error::other)
    }

    fn change_note(&self, change: impl FnOnce(&mut LogNote)) -> bytes::Bytes {
        let note = &mut self.tail.borrow_mut().note;
        change(note);
        pack(note)
    }

    /// The first entries of a range, up to about [`BATCH_BYTES`]. It is empty only if the log has none of them.
    async fn read(&self, indexes: Range<u64>) -> io::Result<Vec<RaftEntry>> {
        let start = self.tail.borrow().start();
        if let Some(skipped) = indexes.start.checked_sub(start) {
            let tail = self.tail.borrow();
            let skipped = usize::try_from(skipped).unwrap_or(usize::MAX);
            let mut bytes = 0;
            let is_taken = |entry: &&RaftEntry| {
                let has_room = bytes < BATCH_BYTES;
                bytes += weight(entry);
                has_room && entry.log_id.index < indexes.end
            };
            let entries = tail.recent.iter().skip(skipped).take_while(is_taken);
            return Ok(entries.cloned().collect());
        }
        let read = ReadLog(indexes.start..indexes.end.min(start), BATCH_BYTES);
        let Ok(stored) = self.writer.send(read).await else {
            // The writer ends only with the node.
            return pending().await;
        };
        let stored = stored.map_err(io::Error::other)?.into_iter().zip(indexes);
        let decoded = stored.map(|(stored, index)| EntryParts::decode(stored)?.at(index));
        decoded.collect()
    }

    /// The entries of a range, which are read as they are taken.
    fn entries<R: RangeBounds<u64>>(
        &self,
        range: &R,
    ) -> impl Stream<Item = io::Result<RaftEntry>> + use<R> {
        let start = match range.start_bound() {
            Bound::Included(index) => *index,
            Bound::Excluded(index) => index + 1,
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(index) => index + 1,
            Bound::Excluded(index) => *index,
            Bound::Unbounded => u64::MAX,
        };
        let after_cut = self.tail.borrow().note.after_cut();
        let first = (self.clone(), start.max(after_cut));
        let batches = stream::try_unfold(first, move |(store, next)| async move {
            let batch = store.read(next..end).await?;
            let next = batch.last().map(|last| last.log_id.index + 1);
            let batch = stream::iter(batch.into_iter().map(Ok));
            io::Result::Ok(next.map(|next| (batch, (store, next))))
        });
        batches.try_flatten()
    }
}

#[expect(
    clippy::unused_async_trait_impl,
    reason = "the trait has async methods"
)]
impl RaftLogReader<RaftTypes> for LogStore {
    async fn entries_stream<R: RangeBounds<u64>>(
        &mut self,
        range: R,
    ) -> impl Stream<Item = io::Result<RaftEntry>> {
        self.entries(&range)
    }

    async fn try_get_log_entries<R: RangeBounds<u64>>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<RaftEntry>> {
        self.entries(&range).try_collect().await
    }

    async fn read_vote(&mut self) -> io::Result<Option<RaftVote>> {
        Ok(self.tail.borrow().note.vote())
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> io::Result<Vec<RaftEntry>> {
        self.read(start..end).await
    }
}

#[expect(
    clippy::unused_async_trait_impl,
    reason = "the trait has async methods"
)]
impl RaftLogStorage<RaftTypes> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<RaftTypes>> {
        let cut = self.cut();
        let last = self.try_get_log_entries(self.end().saturating_sub(1)..);
        Ok(LogState {
            last_log_id: last.await?.last().map(|entry| entry.log_id).or(cut),
            last_purged_log_id: cut,
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    /// The news that a synced vote has won need not be awaited, since only reads under a lease depend on it. That takes
    /// two syncs out of each election.
    async fn save_vote(&mut self, vote: &RaftVote) -> io::Result<()> {
        let synced = self.tail.borrow().note.vote();
        let note = self.change_note(|note| note.set_vote(vote));
        self.report();
        if synced.is_some_and(|synced| synced.leader_id == vote.leader_id) {
            self.write(WriteLog::Note(note), 0, || {});
            return Ok(());
        }
        self.write_and_wait(WriteLog::Note(note)).await
    }

    async fn append<I: IntoIterator<Item = RaftEntry>>(
        &mut self,
        entries: I,
        callback: IOFlushed<RaftTypes>,
    ) -> io::Result<()> {
        let entries: Vec<_> = entries.into_iter().collect();
        let bytes = entries.iter().map(weight).sum();
        {
            let mut tail = self.tail.borrow_mut();
            tail.end += entries.len() as u64;
            tail.bytes += bytes;
            tail.recent.extend(entries.iter().cloned());
        }
        let acknowledge = || callback.io_completed(Ok(()));
        self.write(WriteLog::Entries(entries), bytes, acknowledge);
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<EntryId>) -> io::Result<()> {
        let end = last.next_index();
        {
            let mut tail = self.tail.borrow_mut();
            tail.end = end.min(tail.end);
            tail.recent.retain(|entry| entry.log_id.index < end);
            tail.bytes = tail.recent.iter().map(weight).sum();
        }
        self.write_and_wait(WriteLog::Truncate(end)).await
    }

    async fn purge(&mut self, last: EntryId) -> io::Result<()> {
        let note = self.change_note(|note| note.cut = Some(last.into()));
        self.write(WriteLog::Cut(last.index + 1, note), 0, || {});
        Ok(())
    }
}
