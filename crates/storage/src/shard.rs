//! What a replica of a shard keeps on its disk: a log, and the rows of its latest checkpoint.

pub(crate) mod backup;
#[cfg(test)]
mod conformance;
mod damage;
mod entries;
mod log;
mod memory;
mod rows;

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

pub use self::damage::ShardFolder;
use self::log::{FileLog, SEGMENT};
use self::memory::{MemoryLog, MemoryShardRows};
use self::rows::FileRows;
use crate::engine::{Disk, EngineError, Visitor};
use crate::fjall::is_full;

const LOG: &str = "log";
/// The log has this name until the rows exist too. After that, neither may be missing.
const NEW_LOG: &str = "log.new";
const ROWS: &str = "rows";

/// The engine's keys have one byte more, and at most 65 535.
const LONGEST_NAME: usize = 65_534;

/// The opened files of a replica.
pub struct ShardDisk {
    pub log: Box<dyn ShardLog>,
    pub rows: Arc<dyn ShardRows>,
}

impl ShardDisk {
    /// An empty log and no rows, without files.
    pub fn in_memory() -> Self {
        Self {
            log: Box::new(MemoryLog::default()),
            rows: Arc::new(MemoryShardRows::default()),
        }
    }

    /// Opens or creates the directory. The rows take about `memory_bytes` of memory.
    ///
    /// # Errors
    /// [`EngineError::Damaged`] if synced data is lost; [`EngineError::Full`] or [`EngineError::Interrupted`] if there is
    /// no space to create it.
    pub fn open(path: &Path, memory_bytes: u64) -> Result<Self, EngineError> {
        let [log, new_log, rows] = [LOG, NEW_LOG, ROWS].map(|name| path.join(name));
        let exists = |path: &Path| path.try_exists().map_err(file_error(path));
        let is_new = !exists(&log)? && (exists(&new_log)? || !exists(&rows)?);
        if is_new {
            begin_creation(path).map_err(file_error(path))?;
            FileLog::create(&new_log, SEGMENT)?;
        } else {
            for part in [&log, &rows] {
                part.metadata().map_err(file_error(part))?;
            }
        }
        let rows = Arc::new(FileRows::open(&rows, memory_bytes)?);
        if is_new {
            fs::rename(&new_log, &log).map_err(file_error(&new_log))?;
        }
        sync_folder(path).map_err(file_error(path))?;
        let log = Box::new(FileLog::open(&log, SEGMENT)?);
        Ok(Self { log, rows })
    }
}

/// Makes the folders of a new replica, and removes the rows of an interrupted attempt.
fn begin_creation(path: &Path) -> io::Result<()> {
    let mut private = DirBuilder::new();
    private.recursive(true).mode(0o700);
    private.create(path.join(NEW_LOG))?;
    sync_folder(path)?;
    let rows = path.join(ROWS);
    if rows.try_exists()? {
        fs::remove_dir_all(&rows)?;
    }
    private.create(rows)?;
    sync_folder(path)?;
    sync_folder(&path.join(".."))
}

fn sync_folder(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Classifies the failure of an operation on a file that must exist.
fn file_error(path: &Path) -> impl FnOnce(io::Error) -> EngineError {
    move |error| {
        let at = path.display();
        if is_full(&error) {
            EngineError::Full
        } else if error.kind() == ErrorKind::NotFound {
            EngineError::Damaged(format!("{at} is missing").into())
        } else if error.kind() == ErrorKind::UnexpectedEof {
            EngineError::Damaged(format!("{at} is truncated").into())
        } else {
            EngineError::Broken(format!("cannot use {at}: {error}").into())
        }
    }
}

fn check_names(rows: &[RowChange<'_>]) -> Result<(), EngineError> {
    let longest = rows.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    if longest > LONGEST_NAME {
        let why = format!("a row's name has {longest} bytes, and the limit is {LONGEST_NAME}");
        return Err(EngineError::Broken(why.into()));
    }
    Ok(())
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
    /// The indexes of its entries, or `0..0` if it has none.
    fn indexes(&self) -> Range<u64>;

    /// The latest [note](LogChange::Note).
    fn note(&self) -> Option<Bytes>;

    /// Applies the changes in order, and syncs them. A crash during the call leaves some first ones of them.
    ///
    /// # Errors
    /// [`EngineError::Full`] when nothing was applied. After [`EngineError::Interrupted`] nothing is applied either, but a
    /// restart before the next write may find the changes. The log stays usable after both.
    fn write(&mut self, changes: &[LogChange]) -> Result<(), EngineError>;

    /// The first entries of a range: at least one, and no further one once they have `bytes` together.
    fn read(&mut self, indexes: Range<u64>, bytes: usize) -> Result<Vec<Bytes>, EngineError>;

    /// Allows the log to drop the entries below this index. It may keep some of them, and only
    /// [`LogChange::Truncate`] is sure to empty it.
    fn cut(&mut self, index: u64) -> Result<(), EngineError>;

    /// About the size of the files that have its entries, if it has any.
    fn bytes(&self) -> u64 {
        0
    }
}

/// The name of a row, and its content unless it is removed.
pub type RowChange<'a> = (&'a [u8], Option<&'a [u8]>);

/// The names and the contents of all rows as of one commit, in order. It must not be read further after an error.
pub type RowCursor = Box<dyn Iterator<Item = Result<(Bytes, Bytes), EngineError>> + Send>;

/// Rows by their names, which have up to 65 534 bytes. Any thread may read, and one thread commits at a time.
pub trait ShardRows: Send + Sync {
    fn get(&self, name: &[u8]) -> Result<Option<Bytes>, EngineError>;

    /// Visits the rows from `from` on and below `to`, in the order of their names.
    fn scan(&self, from: &[u8], to: &[u8], visit: Visitor<'_>) -> Result<(), EngineError>;

    /// Commits go on while the cursor is read, and it keeps the files that it began with.
    fn cursor(&self) -> Result<RowCursor, EngineError>;

    /// The size of its files, if it has any.
    fn bytes(&self) -> u64 {
        0
    }

    /// Its disk, if it has one. The reserve is for its next merge, and for the entries on their way into the log.
    fn disk(&self) -> Option<Disk> {
        None
    }

    /// Takes a step in reclaiming space. The committing thread calls it each second. If the node's disk `is_full`, it
    /// reclaims the space of all removed rows.
    fn tend(&self, _is_full: bool) -> Result<(), EngineError> {
        Ok(())
    }

    /// Sets or removes rows, all or none, and syncs them. No name comes twice.
    ///
    /// # Errors
    /// [`EngineError::Full`] when nothing was applied; [`EngineError::Interrupted`] when the outcome is unknown. The commit
    /// may be repeated after both.
    fn commit(&self, rows: &[RowChange<'_>]) -> Result<(), EngineError>;
}
