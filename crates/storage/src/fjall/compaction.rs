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
use crate::{EngineError, Mutation, Sync};

/// A compaction that was abandoned for writes is tried again after this many steps, which are a
/// second apart.
const RETRY_AFTER: u32 = 600;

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
    /// Takes the next step if it is due, on the thread that commits. `spare` bytes of the disk may be used.
    pub(super) fn advance(self, opened: &Opened, spare: u64) -> Result<Self, EngineError> {
        let keyspaces = [&opened.records, &opened.hints, &opened.meta];
        let is_flushed = || (keyspaces.iter()).all(|k| k.tree.sealed_memtable_count() == 0);
        let fits = || opened.full_merge_bytes() <= spare;
        Ok(match self {
            Self::Wanted if is_flushed() && fits() => {
                opened.rotate(&opened.records)?;
                opened.rotate(&opened.hints)?;
                release(opened)?;
                Self::Flushing
            }
            Self::Flushing if is_flushed() && fits() => {
                let stale = FileSizes::of(&opened.records).stale;
                opened.stale_before.store(stale, Ordering::Relaxed);
                let (records, stop) = (opened.records.clone(), Arc::default());
                let stopped = Arc::clone(&stop);
                let merging = thread::Builder::new().name("compaction".to_owned());
                let merging = merging.spawn(move || {
                    lower_thread_priority(NICE);
                    merge_all(&records, stopped)
                });
                Self::Merging(merging.map_err(from_io)?, stop)
            }
            Self::Merging(merging, _) if merging.is_finished() => match merging.join() {
                Ok(Err(why)) => return Err(opened.failure(why)),
                Ok(Ok(false)) => Self::Abandoned(RETRY_AFTER),
                Ok(Ok(true)) | Err(_) => {
                    release(opened)?;
                    Self::resting(opened)
                }
            },
            Self::Abandoned(left) => left.checked_sub(1).map_or(Self::Wanted, Self::Abandoned),
            Self::Idle => Self::resting(opened),
            waiting @ (Self::Wanted | Self::Flushing | Self::Merging(..)) => waiting,
        })
    }

    /// The state without a request. Garbage in blob files is collected unasked, and needs no flush.
    fn resting(opened: &Opened) -> Self {
        if opened.is_collection_due() {
            Self::Flushing
        } else {
            Self::Idle
        }
    }

    /// Stops a merge, and waits until its thread no longer uses the database.
    pub(super) fn end(&mut self) {
        if let Self::Merging(merging, stop) = std::mem::take(self) {
            stop.store(true, Ordering::Relaxed);
            drop(merging.join());
        }
    }
}

/// Lets the engine drop old values and merged tables. It does so only after a later write, when it
/// begins a new memtable.
fn release(opened: &Opened) -> Result<(), EngineError> {
    opened.commit(vec![Mutation::Meta("compacted", "".into())], Sync::Disk)?;
    opened.rotate(&opened.meta)
}
