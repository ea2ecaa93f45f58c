//! The keys of a shard as a backup has them: the rows of a checkpoint, and later entries of the log. It applies the entries
//! and reads the keys with the same code as a replica.

use std::sync::Arc;
use std::time::Duration;

use crate::UseTable;
use bytes::Bytes;
use quorate_commands::grants::record_of;
use quorate_core::dynamo::quorum::Acks;
use quorate_core::dynamo::record::{State, Wanted};
use quorate_core::dynamo::ring::Ring;
use quorate_core::dynamo::shard_scope::OTHER_KEYS;

use crate::cache_table::ShardCache;
use crate::checkpoint::saved_place;
use crate::effect::{EntryHeader, ShardKeyName};
use crate::names::{HEAD, end_of, row_name};
use crate::protocol::{LatestVote, ShardMessage};
use crate::request::{RequestReach, RunningRequest, ShardCounts, ShardMemory, ShardSurroundings};
use crate::rows::SavedRows;
use crate::state::ShardState;
use crate::versioned::VersionedRequest;

const MEMORY: ShardMemory = ShardMemory {
    cache: 16 << 20,
    request: 16 << 20,
};

/// The keys of one read of the stored rows.
const LISTED_KEYS: usize = if cfg!(test) { 2 } else { 4096 };

pub struct ShardArchive(RunningRequest);

/// Stands in for a node whose clock has stopped.
struct NoNode {
    now: u64,
    uses: UseTable,
}

/// The cluster's time of an entry, if its leader knew it.
pub fn entry_time(entry: &[u8]) -> Option<u64> {
    rmp_serde::from_slice::<EntryHeader>(entry).ok()?.time
}

impl ShardArchive {
    /// Keys that have expired by `now` are absent in its reads.
    pub fn open(rows: Box<dyn SavedRows>, now: u64) -> Self {
        let uses = UseTable::new(0);
        let state = ShardState::open(rows, MEMORY.cache);
        Self(RunningRequest::new(
            state,
            Box::new(NoNode { now, uses }),
            MEMORY,
        ))
    }

    /// Takes the next committed entry. One that the rows have already changes nothing.
    pub fn apply(&mut self, entry: &[u8]) {
        self.0.state.commit(entry);
    }

    /// Whether any key has ever been created.
    pub fn has_had_keys(&self) -> bool {
        self.0.state.data.totals.last_creation > 0
    }

    /// The memory of the changes since the last [`Self::save`].
    pub fn unsaved_bytes(&self) -> usize {
        self.0.state.data.rows.committed_bytes()
    }

    /// Has `commit` store those changes. The rows keep their place in the log, so only a new generation may go on from them.
    pub fn save<E>(
        &mut self,
        commit: impl FnOnce(&[(&[u8], Option<&[u8]>)]) -> Result<(), E>,
    ) -> Result<(), E> {
        let place = saved_place(&*self.0.state.data.rows.source).unwrap_or_default();
        if let Some(checkpoint) = self.0.state.begin_checkpoint(place) {
            commit(&checkpoint.changes())?;
            self.0.state.data.rows.end_saving();
        }
        Ok(())
    }

    /// Visits the records of the saved keys, each database in their order. Some of them may be absent in a read.
    pub fn visit_keys<E>(&self, mut visit: impl FnMut(Bytes) -> Result<(), E>) -> Result<(), E> {
        let data = &self.0.state.data;
        for database in 0..=OTHER_KEYS {
            let start = data.start_of(HEAD, database);
            let mut from = Some(Bytes::copy_from_slice(&start));
            while let Some(first) = from {
                let names = data.rows.source.names(&first, &end_of(&start), LISTED_KEYS);
                from = names.last().map(|last| row_name(last, &[], &[0]));
                for name in names {
                    visit(record_of(database, &name.slice(start.len()..)))?;
                }
            }
        }
        Ok(())
    }

    /// The answer to [`Wanted::Part`]. It is the whole key, unless that is huge.
    pub fn part(&mut self, name: ShardKeyName, after: Bytes) -> Option<State> {
        let request = VersionedRequest::read(name, 0, &Wanted::Part(after));
        self.0.notes.reach = RequestReach::Copies;
        let reply = self.0.run_versioned(&request);
        // A read deletes an expired key.
        self.0.state.drop_uncommitted();
        self.0.changed.clear();
        Some(reply.into_read(Acks::default()).ok()?.state)
    }
}

impl ShardSurroundings for NoNode {
    fn now(&self) -> Option<u64> {
        Some(self.now)
    }

    fn script_micros(&self, now: u64) -> u64 {
        now * 1000
    }

    fn elapsed(&self) -> Duration {
        Duration::ZERO
    }

    fn ring(&self) -> Option<Arc<Ring>> {
        None
    }

    fn is_majority_with(&self, _: LatestVote, _: u64) -> bool {
        false
    }

    fn generation(&self) -> u64 {
        0
    }

    fn is_full(&self) -> bool {
        false
    }

    fn receivers(&self, _: &ShardMessage) -> usize {
        0
    }

    fn uses(&self) -> &UseTable {
        &self.uses
    }

    fn show_counts(&self, _: ShardCounts) {}

    fn show_caches(&self, _: Vec<ShardCache>) {}
}
