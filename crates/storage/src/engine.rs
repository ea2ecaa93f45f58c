//! The interface of a storage engine.

use std::ops::Range;

use bytes::Bytes;
use quorate_core::dynamo::key::{Key, Partition};
use quorate_core::dynamo::node_id::NodeId;
use quorate_core::wire::backup::StoredItem;
use quorate_core::wire::split::is_head_record;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// One change of a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Mutation {
    /// Sets a record.
    Put(Partition, Key, Bytes),
    /// Removes a record.
    Remove(Partition, Key),
    /// Sets or removes a numbered row of a large record.
    Row(RowShelf, u64, Option<Bytes>),
    /// Sets the hint that is kept for a node, for one key.
    PutHint(NodeId, Key, Bytes),
    /// Removes a hint.
    RemoveHint(NodeId, Key),
    /// Sets a named piece of the node's own metadata.
    Meta(&'static str, Bytes),
}

/// Where the rows of a large record lie.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum RowShelf {
    /// Under its key. Their numbers have 16 bits.
    Key(Key),
    /// Under the generation of a paged record.
    Generation(u64),
}

impl RowShelf {
    pub fn of(key: &Key, generation: Option<u64>) -> Self {
        generation.map_or_else(|| Self::Key(key.clone()), Self::Generation)
    }
}

/// Whether a commit waits for the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sync {
    /// The data is on the disk, not only in its cache, before the call returns.
    Disk,
    /// The data is with the operating system.
    Os,
}

/// A key and its record, as a scan gives them.
pub type Entry = (Key, Bytes);

/// A range of records that can be scanned in key order.
#[derive(Debug, Clone)]
pub enum KeySource {
    /// This node's own records of a partition.
    Records(Partition),
    /// One partition's hints for another node.
    Hints(NodeId, Partition),
}

/// Receives a key and its record, and returns whether to continue.
pub type Visitor<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> bool;

/// A store between two commits.
pub trait EngineMoment {
    /// The record of a key.
    fn record(&self, key: &Key) -> Result<Option<Bytes>, EngineError>;

    /// The rows of these sorted numbers. Missing ones are left out.
    fn rows(&self, place: &RowShelf, numbers: &[u64]) -> Result<Vec<Bytes>, EngineError>;

    /// Up to `limit` of a generation's rows with these numbers, in order. The cursor outlasts this moment, and still
    /// shows it.
    fn cursor(
        &self,
        generation: u64,
        numbers: Range<u64>,
        limit: usize,
    ) -> Result<EngineSnapshot, EngineError>;
}

/// Reads a store as of one moment.
pub type MomentJob<'a> = &'a mut dyn FnMut(&dyn EngineMoment) -> Result<(), EngineError>;

/// All that a store held at one moment between two commits: the metadata, the records, the rows of paged records
/// and then the hints. Other large records are whole. It must not be read further after an error.
pub type EngineSnapshot = Box<dyn Iterator<Item = Result<StoredItem, EngineError>> + Send>;

/// Stores records by partition and key, hints by target node and key, and metadata by name. The
/// three are separate.
///
/// Any thread may read at any time. Reads see every returned commit. A commit becomes visible to all
/// reads at once and whole, and a [`Sync::Disk`] commit only after its sync. One thread commits at a time.
pub trait Engine: Send + std::marker::Sync + 'static {
    /// The record of a key.
    fn get(&self, partition: Partition, key: &Key) -> Result<Option<Bytes>, EngineError>;

    /// Runs a job that reads records and rows as of one moment between two commits. It must not wait for a commit.
    fn at_one_moment(&self, job: MomentJob<'_>) -> Result<(), EngineError>;

    /// Whether [`Engine::get`] is expected to answer from memory. This call never waits for the disk.
    fn is_cached(&self, _partition: Partition, _key: &Key) -> bool {
        true
    }

    /// Whether a record is stored as a head and rows. For one that is cached, this reads no large value.
    fn is_split(&self, partition: Partition, key: &Key) -> bool {
        matches!(self.get(partition, key), Ok(Some(record)) if is_head_record(&record))
    }

    /// Visits the records with this prefix in key order, after the given key, without copying them.
    /// A damaged record whose key is known is visited as empty, which no valid record is.
    fn scan(
        &self,
        source: &KeySource,
        prefix: &[u8],
        after: Option<&Key>,
        visit: Visitor<'_>,
    ) -> Result<(), EngineError>;

    /// The hint for a node and a key.
    fn hint(&self, target: &NodeId, key: &Key) -> Result<Option<Bytes>, EngineError>;

    /// The hints for a node by partition and key, after the given key, at most `limit` of them.
    fn hints(
        &self,
        target: &NodeId,
        after: Option<&Key>,
        limit: usize,
    ) -> Result<Vec<Entry>, EngineError>;

    /// The nodes that this store holds hints for, sorted by name.
    fn hint_targets(&self) -> Result<Vec<NodeId>, EngineError>;

    /// A named piece of metadata.
    fn meta(&self, name: &'static str) -> Result<Option<Bytes>, EngineError>;

    /// Takes a snapshot, which includes every returned commit. Commits go on while it is read.
    fn snapshot(&self) -> Result<EngineSnapshot, EngineError> {
        Err(EngineError::Broken("it takes no snapshots".into()))
    }

    /// Applies all changes or none.
    ///
    /// # Errors
    /// [`EngineError::Full`] when nothing was applied because the disk is full;
    /// [`EngineError::Interrupted`] when the outcome is unknown. Any other error leaves the engine
    /// unusable.
    fn commit(&self, changes: Vec<Mutation>, sync: Sync) -> Result<(), EngineError>;

    /// Syncs all commits to the disk.
    ///
    /// # Errors
    /// [`EngineError::Interrupted`] if the disk is full. Any other error leaves the engine
    /// unusable.
    fn sync(&self) -> Result<(), EngineError>;

    /// Bytes on the disk, or in memory where there is no disk.
    fn bytes(&self) -> u64;

    /// The disk's status, if available.
    fn disk(&self) -> Option<Disk> {
        None
    }

    /// What takes the space of its disk. This lists files, so it is not for every commit.
    fn usage(&self) -> Option<DiskUsage> {
        None
    }

    /// Makes the next reads see what is on the disk, damage included.
    fn clear_cache(&self) {}

    /// Waits until the engine is not reopening, and keeps it from reopening until the guard is dropped. Use it for
    /// reads that cannot be retried, since a read fails while [`Engine::tend`] reopens the engine.
    fn keep_open(&self) -> Option<std::sync::MutexGuard<'_, ()>> {
        None
    }

    /// Adds these bytes to its [reserve](Disk::reserve), for another user of the same disk.
    fn reserve_for_others(&self, _bytes: u64) {}

    /// Requests a compaction, in which [`Engine::compact`] reclaims the space of removed records.
    fn want_compaction(&self) {}

    /// Takes the next step of a compaction, and returns whether steps are left. The committing
    /// thread calls it periodically.
    fn compact(&self) -> Result<bool, EngineError> {
        Ok(false)
    }

    /// Reopens the engine if a full disk has stopped it, or if space is available again. Returns
    /// whether it did; earlier reads may then be stale. The committing thread calls it
    /// periodically, and after [`EngineError::Interrupted`].
    ///
    /// # Errors
    /// [`EngineError::Interrupted`] if there is no space to reopen. Any other error leaves the
    /// engine unusable.
    fn tend(&self) -> Result<bool, EngineError> {
        Ok(false)
    }
}

impl dyn Engine + '_ {
    /// Reads and decodes a metadata value.
    ///
    /// # Errors
    /// [`EngineError::Broken`], with the value's name, if it cannot be decoded.
    pub fn note<T: DeserializeOwned>(&self, name: &'static str) -> Result<Option<T>, EngineError> {
        let note = self.meta(name)?.map(|bytes| rmp_serde::from_slice(&bytes));
        note.transpose().map_err(|why| {
            EngineError::Broken(
                format!("the stored metadata \"{name}\" is unreadable: {why}").into(),
            )
        })
    }
}

/// The disk of an engine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Disk {
    /// Whether the free space suffices.
    pub space: Space,
    /// Bytes that are free.
    pub free: u64,
    /// While fewer bytes than this are free, only changes that free space may be committed.
    pub reserve: u64,
}

/// The bytes that are in use on the disk of an engine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct DiskUsage {
    /// Records and tombstones, with the old versions that no merge has met yet.
    pub records: u64,
    /// Old versions of large records, which the next compaction can remove.
    pub garbage: u64,
    pub hints: u64,
    /// Recent commits.
    pub journal: u64,
    /// All other files on the disk.
    pub other: u64,
}

/// The level of free disk space.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Space {
    /// There is enough space.
    Ample,
    /// Records are still accepted, but will soon be refused.
    Low,
    /// Writes are refused unless they free space. Reads work.
    Full,
}

/// The advice for damaged data. The directory may still hold the only copy of a record.
pub(super) const ADVICE: &str = "keep the data directory, which may hold the only copy of some \
    records. If the cluster has other members and quorate status shows all of them READY, it is \
    safe to stop this node, move the directory elsewhere, and start the node with an empty one: \
    it recovers its data from them";

/// An underlying error of any type.
pub(super) type Cause = Box<dyn std::error::Error + Send + std::marker::Sync>;

/// Why an engine call failed.
#[derive(Debug, thiserror::Error)]
pub enum EngineError {
    /// No space is left; nothing was applied.
    #[error("the disk is full")]
    Full,
    /// The disk filled up during an operation, or the engine is reopening for that reason. A commit
    /// may or may not be applied. Call [`Engine::tend`].
    #[error("the storage engine stopped because the disk is full: {0}")]
    Interrupted(#[source] Cause),
    /// Stored data is corrupt. It is never returned.
    #[error("the stored data is damaged: {0}. If the error persists: {ADVICE}")]
    Damaged(#[source] Cause),
    /// Anything else; the engine must not be used further.
    #[error("the storage engine failed: {0}")]
    Broken(#[source] Cause),
}

impl EngineError {
    /// Adds the store's directory to a report of damage that names no file in it.
    #[must_use]
    pub fn within(self, directory: &std::path::Path) -> Self {
        let at = directory.display().to_string();
        match self {
            Self::Damaged(why) if !why.to_string().contains(&at) => {
                Self::Damaged(format!("in {at}, {why}").into())
            }
            Self::Full | Self::Interrupted(_) | Self::Damaged(_) | Self::Broken(_) => self,
        }
    }
}

pub(super) fn not_a_key() -> EngineError {
    EngineError::Broken("a stored key has an invalid format".into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemoryEngine;

    #[test]
    fn an_unreadable_note_is_named_in_the_error() {
        let engine: &dyn Engine = &MemoryEngine::default();
        let seven = Mutation::Meta("replicas", Bytes::from_static(&[7]));
        engine.commit(vec![seven], Sync::Os).unwrap();
        assert_eq!(engine.note::<u8>("replicas").unwrap(), Some(7));
        assert_eq!(engine.note::<u8>("other").unwrap(), None);
        let error = engine.note::<Vec<String>>("replicas").unwrap_err();
        let said = error.to_string();
        assert!(
            said.contains("metadata \"replicas\" is unreadable"),
            "{said}"
        );
    }
}
