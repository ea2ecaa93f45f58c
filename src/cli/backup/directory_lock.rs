//! Keeps a second follower out of a directory.

use std::fs::{File, TryLockError};
use std::io;
use std::os::unix::fs::FileExt;

use rustix::io::Errno;

use super::round_files::{MARKER, RoundDirectory, marker_of, private};
use crate::cli::failure::CliError;
use crate::storage::create_empty;

/// The lock has its own file, which no command reads, because a locked file cannot be read on SMB.
const LOCK: &str = "following.lock";

/// A follower's lock on its directory. It is released when this value is dropped.
pub(super) struct FollowerLock {
    directory: RoundDirectory,
    own: File,
    marker: File,
    /// The error, if the file system could not provide a lock. The follower continues without the lock, as an ordinary
    /// backup needs none either.
    pub(super) refusal: Option<io::Error>,
}

impl FollowerLock {
    /// Locks the directory, and creates it first if it does not exist.
    pub(super) fn take(directory: &RoundDirectory) -> Result<Self, CliError> {
        let dir = &directory.0;
        if !dir.join(MARKER).exists() {
            create_empty(dir)?;
        }
        let open = |name| private().open(dir.join(name)).map_err(CliError::file(dir));
        let mut lock = Self {
            directory: directory.clone(),
            marker: open(MARKER)?,
            own: open(LOCK)?,
            refusal: None,
        };
        lock.refusal = lock.judge(lock.own.try_lock())?;
        Ok(lock)
    }

    /// Writes the cluster's id to the marker file of a new directory.
    pub(super) fn dedicate(&self, cluster: &str) -> Result<(), CliError> {
        let written = self.marker.write_all_at(marker_of(cluster)?.as_bytes(), 0);
        let synced = written.and_then(|()| self.marker.sync_all());
        synced.map_err(CliError::file(&self.directory.0))
    }

    /// Interprets an attempt to lock. Fails if another follower holds the lock, which SMB reports as "access denied".
    /// Any other error is returned as `Ok(Some(error))`.
    fn judge(&self, attempt: Result<(), TryLockError>) -> Result<Option<io::Error>, CliError> {
        match attempt {
            Ok(()) => Ok(None),
            Err(TryLockError::Error(why)) if Errno::from_io_error(&why) != Some(Errno::ACCESS) => {
                Ok(Some(why))
            }
            Err(_) => Err(CliError::Backup(format!(
                "another quorate backup --follow is writing to {}",
                self.directory.0.display()
            ))),
        }
    }
}
