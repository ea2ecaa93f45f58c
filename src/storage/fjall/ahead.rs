//! Gives the journal its blocks ahead of the engine, for two reasons. A sync of blocks that are there
//! already writes the data and nothing else; and what has its blocks can be written however full the
//! disk has become meanwhile.
//!
//! The engine makes a journal as one long hole and writes it from front to back. Zeros are written
//! into the hole, which changes nothing of what the file holds. A journal that was opened anew after
//! a restart ends with its last batch, and gets blocks behind its end.
//!
//! What the file system says of holes is checked: zeros go only where zeros are read, and a file
//! without holes that does not end with a batch is left alone.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use rustix::fs::{FallocateFlags, SeekFrom, fallocate, seek};

use super::failure::is_full;
use super::journal;
use super::layout::{MAGIC, ZEROS};

/// Written at once; the commit that it falls to takes so much longer.
pub(super) const CHUNK: usize = ZEROS.len();

/// Blocks for so much are always kept for the node's metadata. It is a thousand small commits.
pub(super) const SPARE: u64 = 128 * 1024;

/// Smallest unit in which file systems give space.
const BLOCK: u64 = 4096;

/// What is tried in turn when the disk has no room for more.
const SIZES: [usize; 3] = [CHUNK, CHUNK / 8, CHUNK / 64];

/// How much of the journal has its blocks.
#[derive(Debug)]
pub(super) struct Ahead {
    folder: PathBuf,
    /// Bytes that are ready, as far as is known.
    ready: AtomicU64,
    /// Whether the file system does what this needs.
    works: AtomicBool,
}

impl Ahead {
    /// For the journals in a folder.
    pub(super) fn new(folder: &Path) -> Self {
        Self {
            folder: folder.to_owned(),
            ready: AtomicU64::new(0),
            works: AtomicBool::new(true),
        }
    }

    /// Before about so many bytes are committed, by the thread that commits. Gives for how many
    /// there are blocks: fewer when the disk is full, or when the file system has no means for this;
    /// then syncs take longer.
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

    /// About so many bytes go into the journal now.
    pub(super) fn take(&self, bytes: u64) {
        let left = self.ready.load(Ordering::Relaxed).saturating_sub(bytes);
        self.ready.store(left, Ordering::Relaxed);
    }

    /// Gives how many bytes are ready now, of which so many were before.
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
                fallocate(&file, FallocateFlags::KEEP_SIZE, end, size as u64)?;
                Ok(size)
            };
            // The last block is there, and has room.
            let in_block = (BLOCK - end % BLOCK) % BLOCK;
            ready.max(largest(behind)?).max(in_block)
        } else {
            ready
        };
        // The engine may have begun another one meanwhile, which has no blocks yet.
        let is_current = newest(&self.folder)?.as_ref() == Some(&journal);
        Ok(if is_current { ready } else { 0 })
    }
}

/// The first of the sizes for which there is space.
fn largest(mut fill: impl FnMut(usize) -> io::Result<usize>) -> io::Result<u64> {
    for size in SIZES {
        match fill(size) {
            Err(error) if is_full(&error) => {}
            filled => return Ok(filled? as u64),
        }
    }
    Ok(0)
}

/// Writes zeros where the file system says that nothing was ever written, if there are zeros.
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

/// Whether the engine goes on at the end of the file. A file that ends with zeros has its end further
/// in front, and the file system did not tell where.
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

/// Where nothing was ever written; the end of the file if there is no such place.
pub(super) fn first_hole(file: &File) -> io::Result<u64> {
    Ok(seek(file, SeekFrom::Hole(0))?)
}
