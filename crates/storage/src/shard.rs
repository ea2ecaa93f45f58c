//! What a replica of a shard keeps on its disk: a log, and the rows of its latest checkpoint.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use crate::engine::{EngineError, Visitor};

/// The opened files of a replica.
pub struct ShardDisk {
    pub log: Box<dyn ShardLog>,
    pub rows: Arc<dyn ShardRows>,
}

/// One change of a log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LogChange {
    /// Appends the entry with this index. It follows the last entry, unless the log has none.
    Append(u64, Bytes),
    /// Removes the entries from this index on.
    Truncate(u64),
    /// Replaces the note, which holds the replica's vote and whatever else must outlast a cut.
    Note(Bytes),
}

/// The log of a replica. One thread uses it, and every call may block.
pub trait ShardLog: Send {
    /// The indexes of its entries.
    fn indexes(&self) -> Range<u64>;

    /// The latest [note](LogChange::Note).
    fn note(&self) -> Option<Bytes>;

    /// Applies the changes in order, and syncs them. A crash during the call leaves some first ones of them.
    fn write(&mut self, changes: &[LogChange]) -> Result<(), EngineError>;

    /// The first entries of a range: at least one, and no further one once they have `bytes` together.
    fn read(&mut self, indexes: Range<u64>, bytes: usize) -> Result<Vec<Bytes>, EngineError>;

    /// Allows the log to drop the entries below this index. It may keep some of them.
    fn cut(&mut self, index: u64) -> Result<(), EngineError>;
}

/// Rows by their names, which have up to 65 535 bytes. Any thread may read, and one thread commits at a time.
pub trait ShardRows: Send + Sync {
    fn get(&self, name: &[u8]) -> Result<Option<Bytes>, EngineError>;

    /// Visits the rows from `from` on and below `to`, in the order of their names.
    fn scan(&self, from: &[u8], to: &[u8], visit: Visitor<'_>) -> Result<(), EngineError>;

    /// Sets or removes rows, all or none, and syncs them. No name comes twice.
    fn commit(&self, rows: Vec<(Bytes, Option<Bytes>)>) -> Result<(), EngineError>;
}
