//! Preallocates the journal's blocks. A sync then needs no allocation, and a write succeeds even if
//! the disk has filled up meanwhile.
//!
//! The engine creates a journal as a sparse file and writes it sequentially. Zeros are written into
//! the hole, which does not change its content. After a restart a journal ends at its last batch,
//! and blocks are allocated beyond its end.
//!
//! The file system's report of holes is verified: zeros overwrite only zeros. A file without holes
//! that does not end with a batch is left alone.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use rustix::fs::{SeekFrom, seek};

use super::failure::is_full;
use super::journal;
use super::layout::{MAGIC, ZEROS};

/// The size of one preallocation. It delays the commit that triggers it.
pub(super) const CHUNK: usize = ZEROS.len();

/// Bytes always reserved for metadata: about a thousand small commits.
pub(super) const SPARE: u64 = 128 * 1024;

/// The smallest allocation unit of file systems.
const BLOCK: u64 = 4096;

/// The sizes to try, in order, on a nearly full disk.
const SIZES: [usize; 3] = [CHUNK, CHUNK / 8, CHUNK / 64];

/// A file that only holds space for the journal, and the part that it gives up at a time.
const BALLAST: &str = "ballast";
const BALLAST_STEP: u64 = 4 * BLOCK;

/// Tracks and extends the preallocated part of the journal.
#[derive(Debug)]
pub(super) struct Preallocator {
    folder: PathBuf,
    /// The preallocated bytes, as far as they are known.
    ready: AtomicU64,
    /// Whether the file system supports preallocation. That of macOS does not: it copies on write.
    works: AtomicBool,
}

impl Preallocator {
    /// For the journals in a folder.
    pub(super) fn new(folder: &Path) -> Self {
        Self {
            folder: folder.to_owned(),
            ready: AtomicU64::new(0),
            works: AtomicBool::new(cfg!(target_os = "linux")),
        }
    }

    /// Secures space for the metadata of a start. The engine has just truncated the journal, and another
    /// program may have taken the freed blocks. They then come from the ballast.
    pub(super) fn prepare_start(&self) -> io::Result<()> {
        let has_space = || self.prepare(0) >= BLOCK || !self.works.load(Ordering::Relaxed);
        let (is_ready, path) = (has_space(), self.folder.join(BALLAST));
        let mut ballast = OpenOptions::new().create(true).append(true).open(path)?;
        let mut held = ballast.metadata()?.len();
        if is_ready {
            let missing = usize::try_from(held).ok().and_then(|at| ZEROS.get(at..));
            return ballast.write_all(missing.unwrap_or_default());
        }
        while held > 0 && !has_space() {
            held = held.saturating_sub(BALLAST_STEP);
            ballast.set_len(held)?;
        }
        Ok(())
    }

    /// Called by the committing thread before it writes about `bytes`. Returns the preallocated
    /// bytes, which are fewer on a full disk or an unsupported file system.
    pub(super) fn prepare(&self, bytes: u64) -> u64 {
        let mut ready = self.ready.load(Ordering::Relaxed);
        if ready < bytes + SPARE && self.works.load(Ordering::Relaxed) {
            match self.fill(ready) {
                Ok(now) => ready = now,
                Err(error) => self.works.store(is_full(&error), Ordering::Relaxed),
            }
            self.ready.store(ready, Ordering::Relaxed);
        }
        ready
    }

    /// Accounts for about `bytes` written to the journal.
    pub(super) fn take(&self, bytes: u64) {
        let left = self.ready.load(Ordering::Relaxed).saturating_sub(bytes);
        self.ready.store(left, Ordering::Relaxed);
    }

    /// Preallocates more, and returns the new total.
    fn fill(&self, ready: u64) -> io::Result<u64> {
        let Some(journal) = newest(&self.folder)? else {
            return Ok(0);
        };
        let file = OpenOptions::new().read(true).write(true).open(&journal)?;
        let (hole, end) = (first_hole(&file)?, file.metadata()?.len());
        let ready = if hole < end {
            let room = usize::try_from(end - hole).unwrap_or(CHUNK);
            ready + largest(|size| fill_hole(&file, hole, size.min(room)))?
        } else if ends_with_a_batch(&file, end)? {
            let behind = |size| {
                allocate_beyond_end(&file, end, size as u64)?;
                Ok(size)
            };
            // The rest of the last block is already allocated.
            let in_block = (BLOCK - end % BLOCK) % BLOCK;
            ready.max(largest(behind)?).max(in_block)
        } else {
            ready
        };
        // The engine may have started a new journal meanwhile, which has no blocks yet.
        let is_current = newest(&self.folder)?.as_ref() == Some(&journal);
        Ok(if is_current { ready } else { 0 })
    }
}

/// Allocates blocks without changing the length of the file.
#[cfg(target_os = "linux")]
fn allocate_beyond_end(file: &File, end: u64, size: u64) -> io::Result<()> {
    use rustix::fs::{FallocateFlags, fallocate};
    Ok(fallocate(file, FallocateFlags::KEEP_SIZE, end, size)?)
}

#[cfg(not(target_os = "linux"))]
fn allocate_beyond_end(_file: &File, _end: u64, _size: u64) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Fills the largest of [`SIZES`] that fits on the disk.
fn largest(mut fill: impl FnMut(usize) -> io::Result<usize>) -> io::Result<u64> {
    for size in SIZES {
        match fill(size) {
            Err(error) if is_full(&error) => {}
            filled => return Ok(filled? as u64),
        }
    }
    Ok(0)
}

/// Writes zeros into a reported hole, after checking that it reads as zeros.
pub(super) fn fill_hole(file: &File, from: u64, size: usize) -> io::Result<usize> {
    let mut held = vec![0; size];
    file.read_exact_at(&mut held, from)?;
    let zeros = ZEROS.get(..size).unwrap_or_default();
    if held != zeros {
        let wrong = "the file system reports a hole where there is data";
        return Err(io::Error::other(wrong));
    }
    file.write_all_at(zeros, from)?;
    Ok(size)
}

/// Whether the engine appends at the end of the file. Trailing zeros mean that its position is
/// earlier, and unknown.
fn ends_with_a_batch(file: &File, end: u64) -> io::Result<bool> {
    let mut last = [0; MAGIC.len()];
    match end.checked_sub(last.len() as u64) {
        Some(at) => file.read_exact_at(&mut last, at)?,
        None => return Ok(end == 0),
    }
    Ok(last == MAGIC)
}

/// The journal that the engine writes to.
pub(super) fn newest(folder: &Path) -> io::Result<Option<PathBuf>> {
    Ok(journal::all(folder)?.pop())
}

/// The offset of the first hole, or the end of the file if it has none.
pub(super) fn first_hole(file: &File) -> io::Result<u64> {
    match seek(file, SeekFrom::Hole(0)) {
        // The file is empty.
        Err(rustix::io::Errno::NXIO) => Ok(0),
        found => Ok(found?),
    }
}
