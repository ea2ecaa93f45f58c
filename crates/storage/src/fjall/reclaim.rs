//! Returns the space of files that the engine no longer needs, but keeps: old journals, and the
//! tables that it has merged.

use fjall::AbstractTree;

use super::merge::MAX_UNMERGED;
use super::opened::{JOURNAL, Opened};
use super::space::Room;
use crate::EngineError;

/// A key that is too short to be a record or a hint, and names no metadata.
const NO_KEY: [u8; 1] = [0];

/// With less free space, the small flush that deletes merged tables could stop the workers.
const MIN_FREE: u64 = 1024 * 1024;

/// Flushes all keyspaces if there are more journals than the memtables can fill, or any old one on a
/// tight disk.
///
/// The engine removes a journal only when each keyspace in it has a table that is as new. A merge drops
/// the tables that hold only removals, and the keyspace would then keep all journals until its next
/// write. So an empty memtable first gets a removal, which no reader sees.
pub(super) fn old_journals(opened: &Opened, room: Room) -> Result<(), EngineError> {
    let unwritten = opened.database.write_buffer_size();
    let old = opened.database.journal_count() as u64 - 1;
    let is_due = old > 1 + unwritten / JOURNAL || old > 0 && room.is_tight();
    if !is_due || unwritten >= room.spare() {
        return Ok(());
    }
    for keyspace in [&opened.records, &opened.hints, &opened.meta] {
        // A keyspace that is behind with its flushes or merges gets its turn at a later check.
        if keyspace.sealed_memtable_count() > 0 || keyspace.tree.l0_run_count() >= MAX_UNMERGED {
            continue;
        }
        if keyspace.tree.active_memtable().is_empty() {
            let removed = keyspace.remove(NO_KEY);
            removed.map_err(|why| opened.failure(why))?;
        }
        opened.rotate(keyspace)?;
    }
    Ok(())
}

/// Deletes merged tables on a tight disk. The engine does so only when writes fill the next memtable, but
/// the reserve is for the next merge alone, and writes stop below it.
pub(super) fn merged_tables(opened: &Opened, room: Room) -> Result<(), EngineError> {
    if room.is_tight() && room.free >= MIN_FREE {
        opened.release_merged()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
