//! Reclaims the space of removed records. The engine merges tables only while new ones are written.
//! After the last delete, old values would otherwise stay on the disk and slow down lists.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};

use fjall::AbstractTree;
use quorate_system::limits::lower_thread_priority;

use super::blobs::FileSizes;
use super::failure::from_io;
use super::merge::merge_all;
use super::opened::{NICE, Opened};
use super::space::Room;
use crate::EngineError;

/// A compaction that was abandoned for writes is tried again after this many steps, which are a
/// second apart.
const RETRY_AFTER: u32 = 600;

/// The memtables are flushed early when they exceed the free space divided by this.
const UNWRITTEN_PART: u64 = 8;

/// A full compaction of the records, in steps. No step waits for the engine's threads.
#[derive(Default)]
pub(super) enum Compaction {
    #[default]
    Idle,
    Wanted,
    /// The memtables are written out, which also frees the old journals.
    Flushing,
    /// The merging thread, and the flag that stops it.
    Merging(JoinHandle<fjall::Result<bool>>, Arc<AtomicBool>),
    /// The number of steps until the retry.
    Abandoned(u32),
}

impl Compaction {
    /// Takes the next step if it is due, on the thread that commits.
    pub(super) fn advance(self, opened: &Opened, room: Room) -> Result<Self, EngineError> {
        let may_begin = || is_flushed(opened) && opened.full_merge_bytes() <= room.spare();
        Ok(match self {
            Self::Wanted if may_begin() => {
                flush(opened)?;
                Self::Flushing
            }
            Self::Flushing if may_begin() => {
                let stale = FileSizes::of(&opened.records).stale;
                opened.stale_before.store(stale, Ordering::Relaxed);
                let (records, stop) = (opened.records.clone(), Arc::default());
                let stopped = Arc::clone(&stop);
                // This merge cannot be stopped, so it runs only when its space is needed.
                let hints = Some(opened.hints.clone())
                    .filter(|hints| room.is_full() && hints.disk_space() <= room.spare());
                let merging = thread::Builder::new().name("compaction".to_owned());
                let merging = merging.spawn(move || {
                    lower_thread_priority(NICE);
                    hints.iter().try_for_each(fjall::Keyspace::major_compact)?;
                    merge_all(&records, stopped)
                });
                Self::Merging(merging.map_err(from_io)?, stop)
            }
            Self::Merging(merging, _) if merging.is_finished() => match merging.join() {
                Ok(Err(why)) => return Err(opened.failure(why)),
                Ok(Ok(false)) => Self::Abandoned(RETRY_AFTER),
                Ok(Ok(true)) | Err(_) => {
                    opened.release()?;
                    Self::resting(opened, room)
                }
            },
            Self::Abandoned(left) => left.checked_sub(1).map_or(Self::Wanted, Self::Abandoned),
            Self::Idle => Self::resting(opened, room),
            waiting @ (Self::Wanted | Self::Flushing | Self::Merging(..)) => waiting,
        })
    }

    /// The state without a request. Garbage in blob files is collected unasked, and needs no flush.
    fn resting(opened: &Opened, room: Room) -> Self {
        if opened.is_collection_due(room) {
            Self::Flushing
        } else {
            Self::Idle
        }
    }

    /// Stops a merge, and waits until its thread no longer uses the database. The compaction begins
    /// anew if the database reopens.
    pub(super) fn end(&mut self) {
        if !matches!(self, Self::Idle)
            && let Self::Merging(merging, stop) = std::mem::replace(self, Self::Wanted)
        {
            stop.store(true, Ordering::Relaxed);
            drop(merging.join());
        }
    }
}

/// Flushes the memtables before they are full, if the disk is small. Their records take space in the
/// journal, and twice as much of the reserve. An old journal stays until all keyspaces are flushed.
pub(super) fn flush_early(opened: &Opened, room: Room) -> Result<(), EngineError> {
    let unwritten = opened.database.write_buffer_size();
    let is_due = unwritten > room.free / UNWRITTEN_PART
        || room.is_tight() && opened.database.journal_count() > 1;
    if is_due && is_flushed(opened) && unwritten < room.spare() {
        flush(opened)?;
    }
    Ok(())
}

fn is_flushed(opened: &Opened) -> bool {
    let keyspaces = [&opened.records, &opened.hints, &opened.meta];
    keyspaces
        .iter()
        .all(|k| k.tree.sealed_memtable_count() == 0)
}

fn flush(opened: &Opened) -> Result<(), EngineError> {
    opened.rotate(&opened.records)?;
    opened.rotate(&opened.hints)?;
    opened.release()
}
