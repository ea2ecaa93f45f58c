//! Tells whether a node that has run alone may give up its cluster for another one.

use std::sync::Arc;

use slog::Logger;

use super::{NodeError, fatal_exit};
use crate::actors::shard::handle::stored_effects;
use crate::actors::shard::saver::StoredRows;
use crate::config::Config;
use crate::shard::ShardArchive;
use crate::storage::{DataDirectory, Engine, EngineError, META_SHARD, ShardDisk, is_unused_ring};

/// The log is read in pieces of this size.
const PIECE_BYTES: usize = 1 << 20;

/// A shard whose files are missing counts as used.
pub(super) fn is_unused_cluster(
    engine: &dyn Engine,
    config: &Config,
    log: &Logger,
) -> Result<bool, NodeError> {
    if !is_unused_ring(engine)? {
        return Ok(false);
    }
    let path = DataDirectory::shard(&config.data_dir);
    if !path.exists() {
        return Ok(engine.meta(META_SHARD)?.is_none());
    }
    let mut disk = ShardDisk::open(&path, config.memory.shard_parts().engine)?;
    let rows = StoredRows::new(disk.rows, Arc::new(fatal_exit(log)));
    let mut keys = ShardArchive::open(Box::new(rows), 0);
    let mut unread = disk.log.indexes();
    while !unread.is_empty() && !keys.has_had_keys() {
        for stored in disk.log.read(unread.clone(), PIECE_BYTES)? {
            let effects = stored_effects(stored).map_err(|why| EngineError::Damaged(why.into()))?;
            if let Some(effects) = effects {
                keys.apply(&effects);
            }
            unread.start += 1;
        }
    }
    Ok(!keys.has_had_keys())
}
