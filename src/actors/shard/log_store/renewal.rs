//! The changes of a log that Raft does not make. Each is synced when its future is ready, and a crash may interrupt it.

use std::io;

use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft::{EntryPayload, RaftLogReader};

use super::LogStore;
use crate::actors::shard::entries::{
    EntryId, LogNote, RaftEntry, RaftMembership, RaftVote, StoredId, StoredRowsState,
};
use crate::actors::shard::log_writer::WriteLog;

impl LogStore {
    /// The change takes effect in memory at once.
    fn save_note<F: FnOnce(&mut LogNote)>(
        &self,
        change: F,
    ) -> impl Future<Output = io::Result<()>> + use<F> {
        self.write_and_wait(WriteLog::Note(self.change_note(change)))
    }

    /// Waits until all earlier writes are synced.
    pub(in crate::actors::shard) async fn flush(&self) -> io::Result<()> {
        self.save_note(|_| {}).await
    }

    /// Begins at once.
    pub(in crate::actors::shard) fn set_rows(
        &self,
        rows: StoredRowsState,
    ) -> impl Future<Output = io::Result<()>> + use<> {
        let saving = self.save_note(move |note| note.rows = rows);
        let store = self.clone();
        async move { saving.await.map(|()| store.report()) }
    }

    /// Forgets its id and its vote. The entries and the rows then count as void.
    pub(in crate::actors::shard) async fn take_id(&self, replica: u64) -> io::Result<()> {
        self.save_note(|note| {
            *note = LogNote::of_replica(replica);
            note.rows = StoredRowsState::Void;
        })
        .await?;
        self.board.report(|own| own.kept = 0);
        self.report();
        Ok(())
    }

    /// Removes all entries.
    pub(in crate::actors::shard) async fn empty(&self) -> io::Result<()> {
        self.clone().truncate_after(None).await
    }

    /// Makes the log go on after a committed entry that the rows have. If the log lacks that entry, its earlier ones are in
    /// the rows too, and its later ones were never committed.
    pub(in crate::actors::shard) async fn continue_after(
        &self,
        last: Option<EntryId>,
    ) -> io::Result<()> {
        let Some(last) = last.filter(|last| Some(*last) > self.cut()) else {
            return Ok(());
        };
        let own = self
            .clone()
            .try_get_log_entries(last.index..=last.index)
            .await?;
        if own.first().is_some_and(|entry| entry.log_id == last) {
            return Ok(());
        }
        self.empty().await?;
        self.tail.borrow_mut().end = last.index + 1;
        let term = last.leader_id.term;
        let vote = (self.term() < term).then(|| RaftVote::new(term, self.replica()));
        self.save_note(|note| {
            note.cut = Some(last.into());
            if let Some(vote) = &vote {
                note.set_vote(vote);
            }
        })
        .await?;
        self.report();
        Ok(())
    }

    /// Appends an entry with these voters in a new term, although no majority has agreed.
    pub(in crate::actors::shard) async fn impose(
        &self,
        membership: RaftMembership,
    ) -> io::Result<()> {
        let mut store = self.clone();
        let term = self.term() + 1;
        store
            .save_vote(&RaftVote::new(term, self.replica()))
            .await?;
        let entry = RaftEntry {
            log_id: StoredId(term, self.end()).into(),
            payload: EntryPayload::Membership(membership),
        };
        store
            .blocking_append([entry])
            .await
            .map_err(io::Error::other)
    }
}
