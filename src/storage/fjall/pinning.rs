//! Keeps the filter and the index of every table in memory.
//!
//! By default the engine keeps most of them in its block cache. That cache has four shards a core,
//! and drops a block that does not fit one shard. With many cores, every read would load a whole
//! filter and a whole index. Pinned blocks take a bounded amount of memory: below the third level,
//! only a small index of their parts is pinned.

use std::path::Path;

use fjall::KeyspaceCreateOptions;
use fjall::config::PinningPolicy;
use lsm_tree::{AbstractTree, Config, Guard, SeqNo, SequenceNumberCounter};

/// The engine's own tree. It holds each keyspace's options as `c`, the keyspace's id, and a name.
const OPTIONS_TREE: &str = "keyspaces/0";
const OPTIONS: [&[u8]; 2] = [
    b"filter_block_pinning_policy",
    b"index_block_pinning_policy",
];
/// The stored form of `PinningPolicy::all(true)`: a length, and one entry for all levels.
const ALL_LEVELS: [u8; 2] = [1, 1];

/// The options of a new keyspace.
pub(super) fn pinned() -> KeyspaceCreateOptions {
    KeyspaceCreateOptions::default()
        .filter_block_pinning_policy(PinningPolicy::all(true))
        .index_block_pinning_policy(PinningPolicy::all(true))
}

/// Changes the options of the keyspaces that an earlier release has created, in one atomic step.
/// The engine has no call for that, so this runs while the database is closed.
pub(super) fn pin_existing(folder: &Path) -> lsm_tree::Result<()> {
    let path = folder.join(OPTIONS_TREE);
    if !path.join("current").try_exists()? {
        return Ok(());
    }
    let next = SequenceNumberCounter::default();
    let tree = Config::new(path, next.clone(), SequenceNumberCounter::default()).open()?;
    let mut outdated = Vec::new();
    for option in tree.prefix("c", SeqNo::MAX, None) {
        let (key, value) = option.into_inner()?;
        if OPTIONS.iter().any(|name| key.ends_with(name)) && *value != ALL_LEVELS {
            outdated.push(key);
        }
    }
    if outdated.is_empty() {
        return Ok(());
    }
    next.set(tree.get_highest_persisted_seqno().unwrap_or(0) + 1);
    let mut ingestion = tree.ingestion()?;
    for key in outdated {
        ingestion.write(key, ALL_LEVELS)?;
    }
    ingestion.finish()
}

#[cfg(test)]
mod tests {
    use fjall::{Database, Keyspace};

    use super::super::opened::Opened;

    const KEYS: u64 = 20_000;

    /// Leaves one table at the last level, with a whole filter and a whole index.
    fn fill(records: &Keyspace) {
        let mut ingestion = records.start_ingestion().unwrap();
        for n in 0..KEYS {
            ingestion.write(n.to_be_bytes(), [7; 100]).unwrap();
        }
        ingestion.finish().unwrap();
        let leveled = records.config.compaction_strategy.clone();
        fjall::AbstractTree::compact(&records.tree, leveled, 0).unwrap();
    }

    fn bytes_read_by_this_thread() -> u64 {
        let io = std::fs::read_to_string("/proc/thread-self/io").unwrap();
        let bytes = io.lines().find_map(|line| line.strip_prefix("rchar: "));
        bytes.unwrap().parse().unwrap()
    }

    /// No block fits this cache, as no filter fits a shard on a machine with many cores.
    #[test]
    fn a_read_loads_one_block_of_a_table_however_small_the_shards_of_the_cache_are() {
        for is_of_earlier_release in [false, true] {
            let dir = tempfile::tempdir().unwrap();
            if is_of_earlier_release {
                let database = Database::builder(dir.path()).open().unwrap();
                fill(&database.keyspace("records", Default::default).unwrap());
            } else {
                fill(&Opened::open(dir.path(), true).unwrap().records);
            }
            for start in 1..=2 {
                let opened = Opened::with_cache(dir.path(), false, 1024).unwrap();
                let before = bytes_read_by_this_thread();
                for n in (0..KEYS).step_by(200) {
                    assert!(opened.records.get(n.to_be_bytes()).unwrap().is_some());
                }
                let each = (bytes_read_by_this_thread() - before) / 100;
                let case = format!("earlier release: {is_of_earlier_release}, start {start}");
                assert!((1..6000).contains(&each), "{each} bytes a read; {case}");
            }
        }
    }
}
