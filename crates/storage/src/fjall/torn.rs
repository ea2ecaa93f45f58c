//! Handles a torn last batch after a power failure. Unsynced sectors reach the disk in any order,
//! so the batch may have gaps. It was never acknowledged, and is cut off here, since the engine
//! would treat the whole journal as damaged.
//!
//! A sector that never reached the disk still holds zeros. Only invalid batches are searched for
//! such sectors, since a valid batch may contain any bytes.

use std::fs::{File, OpenOptions};
use std::hash::Hasher;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use xxhash_rust::xxh3::Xxh3;

use super::layout::{END_BYTES, START_BYTES};

/// The unit that a disk writes atomically.
const SECTOR: usize = 512;
/// This many leading bytes of a batch include two non-zero ones, so one flipped bit cannot make
/// them all zero.
const MIN_ZERO_BYTES: usize = 4;

/// Whether any sector of `bytes`, which begin at file offset `at`, was never written.
pub(super) fn lacks_a_sector(at: u64, bytes: &[u8]) -> bool {
    let in_sector = usize::try_from(at % SECTOR as u64).unwrap_or(0);
    let first = bytes.len().min(SECTOR - in_sector);
    let (first, others) = bytes.split_at_checked(first).unwrap_or_default();
    let unwritten =
        |part: &[u8]| part.len() >= MIN_ZERO_BYTES && part.iter().all(|byte| *byte == 0);
    unwritten(first) || others.chunks(SECTOR).any(unwritten)
}

/// Whether a well-framed batch is intact.
pub(super) fn is_whole(batch: &[u8]) -> bool {
    let end = batch.len().saturating_sub(END_BYTES);
    let (Some(items), Some(end)) = (batch.get(START_BYTES..end), batch.get(end..)) else {
        return false;
    };
    let mut hasher = Xxh3::default();
    hasher.write(items);
    let noted = end.get(1..).and_then(|rest| rest.first_chunk());
    noted.is_some_and(|noted| u64::from_le_bytes(*noted) == hasher.finish())
}

/// Truncates a journal and syncs it.
pub(super) fn cut(path: &Path, at: u64) -> io::Result<()> {
    let file = OpenOptions::new().write(true).open(path)?;
    file.set_len(at)?;
    file.sync_all()
}

/// The unit of the page cache.
const PAGE: usize = 4096;

/// Rewrites a journal in place and syncs it.
///
/// This is needed after a sync has failed on a full disk. The page cache may hold a batch that
/// never reached the disk, and another sync would skip it. A power failure would then lose all
/// later batches. Acknowledged writes are safe, since their syncs succeeded. Most file systems need
/// no space for this, and holes stay holes.
pub(super) fn rewrite(path: &Path) -> io::Result<()> {
    let file = OpenOptions::new().read(true).write(true).open(path)?;
    let (mut at, end) = (0, file.metadata()?.len());
    while at < end {
        let chunk = between(&file, at, end.min(at + 256 * PAGE as u64))?;
        for page in chunk.chunks(PAGE) {
            if page.iter().any(|byte| *byte != 0) {
                file.write_all_at(page, at)?;
            }
            at += page.len() as u64;
        }
    }
    file.sync_all()
}

/// Reads the bytes between two offsets of a file.
pub(super) fn between(file: &File, from: u64, to: u64) -> io::Result<Vec<u8>> {
    let length = usize::try_from(to.saturating_sub(from)).unwrap_or(usize::MAX);
    let mut bytes = vec![0; length];
    file.read_exact_at(&mut bytes, from)?;
    Ok(bytes)
}
