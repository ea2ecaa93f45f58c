//! Gives the committed entries to following backups, and keeps the log for them on all replicas.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use actix::{Context, Handler, Message, ResponseFuture};
use openraft::{EntryPayload, LogIdOptionExt, RaftLogReader, ReadPolicy};

use super::{ReplicaRole, ShardReplica};
use crate::actors::shard::entries::{Proposed, RaftEntry};
use crate::actors::shard::log_store::LogStore;
use crate::clock::monotonic;
use crate::wire::rounds::{CommittedEntries, EntriesQuery, LogSpan};

/// The log is kept for a backup for so long after its last query. Its rounds are at most half as far apart.
const READER_TIME: Duration = Duration::from_mins(1);
const MOST_READERS: usize = 64;

/// The first entry that each backup needs, and when that was said. `None` stands for all that the leader has reported.
#[derive(Default)]
pub(super) struct BackupReaders(BTreeMap<Option<u64>, (u64, Instant)>);

/// Only a leader that a majority confirms has an answer.
#[derive(Message)]
#[rtype(result = "Option<CommittedEntries>")]
pub(in crate::actors::shard) struct ReadEntries(pub(in crate::actors::shard) EntriesQuery);

impl BackupReaders {
    pub(super) fn first_needed(&self) -> Option<u64> {
        self.0.values().map(|(index, _)| *index).min()
    }

    fn note(&mut self, reader: Option<u64>, index: u64) {
        self.0.insert(reader, (index, monotonic()));
        if self.0.len() > MOST_READERS {
            self.0.pop_last();
        }
    }
}

impl ShardReplica {
    /// The other replicas keep what the leader's readers need, since one of them may be the next leader.
    pub(super) fn share_readers(&mut self) {
        let (board, readers) = (&self.parts.board, &mut self.readers);
        let now = monotonic();
        readers.0.retain(|_, (_, at)| now < *at + READER_TIME);
        let leads = matches!(self.role, ReplicaRole::Leading(_));
        let own = readers.0.range(Some(0)..).map(|(_, (index, _))| *index);
        let own = own.min().filter(|_| leads);
        board.report(|report| report.followed = own);
        let reported = board.reports().values().filter_map(|it| it.followed).min();
        if let Some(index) = reported {
            readers.note(None, index);
        }
    }
}

/// The next entries below `end`. `None` if the log lacks the first one.
async fn entries_from(mut store: LogStore, start: u64, end: u64) -> Option<Vec<RaftEntry>> {
    let has_start = |store: &LogStore| (store.cut().next_index()..=end).contains(&start);
    has_start(&store).then_some(())?;
    let entries = store.limited_get_log_entries(start, end).await.ok()?;
    has_start(&store).then_some(entries)
}

impl Handler<ReadEntries> for ShardReplica {
    type Result = ResponseFuture<Option<CommittedEntries>>;

    fn handle(&mut self, ReadEntries(query): ReadEntries, _: &mut Context<Self>) -> Self::Result {
        if !matches!(self.role, ReplicaRole::Leading(_)) {
            return Box::pin(async { None });
        }
        let era = self.run.roster.era;
        let read = query.read.filter(|it| it.era == era).map(|it| it.indexes);
        let needed = (read.as_ref()).map_or(self.run.marks.sent.get(), |it| it.start);
        self.readers.note(Some(query.reader), needed);
        self.share_readers();
        let (raft, store) = (self.run.raft.clone(), self.parts.store.clone());
        Box::pin(async move {
            let confirmed = raft.get_read_linearizer(ReadPolicy::ReadIndex).await.ok()?;
            let committed = confirmed.read_log_id().index() + 1;
            let (mut entries, mut indexes) = (None, committed..committed);
            if let Some(read) = read
                && let Some(found) = entries_from(store, read.end, committed).await
            {
                indexes = read.start..read.end + found.len() as u64;
                let effects = found.into_iter().filter_map(|entry| match entry.payload {
                    EntryPayload::Normal(Proposed(payload)) => Some(payload),
                    EntryPayload::Blank | EntryPayload::Membership(_) => None,
                });
                entries = Some(effects.collect());
            }
            Some(CommittedEntries {
                entries,
                read: LogSpan { era, indexes },
                committed,
            })
        })
    }
}
