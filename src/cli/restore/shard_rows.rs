//! Brings the shard's rows from the base of a backup to the wanted time, with the entries of its rounds.

use std::fmt::Display;
use std::sync::Arc;

use crate::actors::shard::handle::checkpoint_end;
use crate::actors::shard::saver::StoredRows;
use crate::cli::backup::source::BackupSource;
use crate::cli::failure::CliError;
use crate::shard::{ShardArchive, saved_place};
use crate::storage::ShardRows;

/// The changed rows are written when they take this much memory.
const UNSAVED_BYTES: usize = 32 << 20;

/// Returns the keys once `rows` have all changes. `on_entry` is called after each entry.
pub(in crate::cli) fn replay(
    source: &BackupSource,
    rows: &Arc<dyn ShardRows>,
    mut on_entry: impl FnMut() -> Result<(), CliError>,
) -> Result<ShardArchive, CliError> {
    let stored = StoredRows::new(rows.clone(), Arc::new(end_command));
    let place = saved_place(&stored).ok_or_else(|| failed("its base has no checkpoint"))?;
    let mut keys = ShardArchive::open(Box::new(stored), source.cluster_time().unwrap_or(0));
    let save = |keys: &mut ShardArchive| keys.save(|changes| rows.commit(changes)).map_err(failed);
    source.read_entries(checkpoint_end(&place).map_err(failed)?, |entry| {
        keys.apply(entry);
        if keys.unsaved_bytes() >= UNSAVED_BYTES {
            save(&mut keys)?;
        }
        on_entry()
    })?;
    save(&mut keys).map(|()| keys)
}

pub(in crate::cli) fn failed(why: impl Display) -> CliError {
    CliError::Backup(format!(
        "cannot read the shard's keys from the backup: {why}"
    ))
}

/// The rows have passed their checksums, so only a failing disk leads here. No node starts from an unfinished restore.
fn end_command(why: &str) {
    eprintln!("error: {}", failed(why));
    std::process::exit(1);
}
