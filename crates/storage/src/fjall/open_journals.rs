//! Finds the journals that this process still has open, before the engine is reopened.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use super::failure::from_io;
use super::{closed, journal};
use crate::EngineError;

/// Waits until this process has closed all journals of the folder. The engine's threads report
/// their end shortly before they close the journal.
pub(super) fn await_closed(folder: &Path) -> Result<(), EngineError> {
    const ATTEMPTS: usize = 1000;
    const PAUSE: Duration = Duration::from_millis(1);
    let folder = folder.canonicalize().map_err(from_io)?;
    let is_open = if cfg!(target_os = "linux") {
        is_open_by_path
    } else {
        is_open_by_inode
    };
    for _ in 0..ATTEMPTS {
        if !is_open(&folder).map_err(from_io)? {
            return Ok(());
        }
        thread::sleep(PAUSE);
    }
    Err(closed())
}

fn is_open_by_path(folder: &Path) -> io::Result<bool> {
    let is_ours = |path: PathBuf| {
        path.starts_with(folder) && path.extension().is_some_and(|extension| extension == "jnl")
    };
    let open = fs::read_dir("/proc/self/fd")?.flatten();
    let mut paths = open.filter_map(|file| file.path().read_link().ok());
    Ok(paths.any(is_ours))
}

/// On macOS, the entries of `/dev/fd` are not links, and their device may not be the file's.
fn is_open_by_inode(folder: &Path) -> io::Result<bool> {
    let inode = |path: PathBuf| {
        let file = path.metadata().ok()?;
        file.is_file().then(|| file.ino())
    };
    let journals = journal::all(folder)?;
    let journals: Vec<u64> = journals.into_iter().filter_map(inode).collect();
    let open = fs::read_dir("/dev/fd")?.flatten();
    let mut inodes = open.filter_map(|file| inode(file.path()));
    Ok(inodes.any(|inode| journals.contains(&inode)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_journal_is_found_until_it_is_closed_and_another_file_never() {
        for is_open in [is_open_by_path, is_open_by_inode] {
            let dir = tempfile::tempdir().unwrap();
            let folder = dir.path().canonicalize().unwrap();
            let _other = fs::File::create(folder.join("lock")).unwrap();
            let journal = fs::File::create(folder.join("0.jnl")).unwrap();
            assert!(is_open(&folder).unwrap());
            drop(journal);
            assert!(!is_open(&folder).unwrap());
        }
    }
}
