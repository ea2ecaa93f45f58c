//! Gives the space of removed records back. The engine merges tables only while new ones are written, so
//! old values would otherwise stay on the disk, and in the way of lists, once the deletes have ended.

use std::thread::{self, JoinHandle};

use fjall::AbstractTree;
use rustix::process::setpriority_process;

use super::failure::of_io;
use super::opened::{NICE, Opened};
use crate::storage::{EngineError, Mutation, Sync};

/// Larger stores are left to the engine's own merges. Those wait during a full compaction, and writes
/// stop once some hundred MiB of them are unmerged.
const LARGEST: u64 = 2 << 30;

/// A full compaction of the records, in steps. No step waits for the engine's threads.
#[derive(Default)]
pub(super) enum Compaction {
    #[default]
    Idle,
    Wanted,
    /// The memtables are written out, which also frees the old journals.
    Flushing,
    Merging(JoinHandle<fjall::Result<()>>),
}

impl Compaction {
    /// Takes the next step if it is due, on the thread that commits. `spare` bytes of the disk may be used.
    pub(super) fn advance(self, opened: &Opened, spare: u64) -> Result<Self, EngineError> {
        let keyspaces = [&opened.records, &opened.hints, &opened.meta];
        let is_flushed = || (keyspaces.iter()).all(|k| k.tree.sealed_memtable_count() == 0);
        let fits = || opened.bytes() <= spare.min(LARGEST);
        Ok(match self {
            Self::Wanted if is_flushed() && fits() => {
                for keyspace in [&opened.records, &opened.hints] {
                    keyspace
                        .rotate_memtable()
                        .map_err(|why| opened.failure(why))?;
                }
                release(opened)?;
                Self::Flushing
            }
            Self::Flushing if is_flushed() && fits() => {
                let records = opened.records.clone();
                let merging = thread::Builder::new().name("compaction".to_owned());
                let merging = merging.spawn(move || {
                    let _changed = setpriority_process(None, NICE);
                    records.major_compact()
                });
                Self::Merging(merging.map_err(of_io)?)
            }
            Self::Merging(merging) if merging.is_finished() => {
                if let Ok(Err(why)) = merging.join() {
                    return Err(opened.failure(why));
                }
                release(opened)?;
                Self::Idle
            }
            waiting @ (Self::Idle | Self::Wanted | Self::Flushing | Self::Merging(_)) => waiting,
        })
    }

    /// Returns when its thread no longer uses the database.
    pub(super) fn end(&mut self) {
        if let Self::Merging(merging) = std::mem::take(self) {
            drop(merging.join());
        }
    }
}

/// Lets the engine drop old values and merged tables. It does so only after a later write, when it
/// begins a new memtable.
fn release(opened: &Opened) -> Result<(), EngineError> {
    opened.commit(vec![Mutation::Meta("compacted", "".into())], Sync::Disk)?;
    let rotated = opened.meta.rotate_memtable();
    rotated.map(drop).map_err(|why| opened.failure(why))
}
