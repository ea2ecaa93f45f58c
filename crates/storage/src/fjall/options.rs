//! The options of the keyspaces, for new stores and for existing ones.
//!
//! The engine stores a keyspace's options when it creates it, and has no call to change them. They
//! follow the node's memory, so they are replaced in its files while the database is closed. Only
//! the choice of blob files is final: a store of an earlier release keeps large values in its tables.
//!
//! The filter and the index of every table are pinned in memory. The block cache has four shards a
//! core, and drops a block that does not fit one shard, so every read would load them whole. They
//! take a bounded amount of memory: from the third level on they are partitioned, and only a small
//! index of their parts is pinned. The sizes of the levels above follow the memtable.

use std::path::Path;
use std::sync::Arc;

use fjall::compaction::Leveled;
use fjall::config::{CompressionPolicy, PinningPolicy};
use fjall::{CompressionType, KeyspaceCreateOptions, KvPair, KvSeparationOptions};
use lsm_tree::compaction::CompactionStrategy;
use lsm_tree::{AbstractTree, Config, Guard, SeqNo, SequenceNumberCounter};
use quorate_system::limits::MemoryBudget;

const MIB: u64 = 1024 * 1024;

/// The name of the keyspace of the records.
pub(super) const RECORDS: &str = "records";
/// The memtable size for hints.
pub(super) const HINTS_MEMTABLE: u64 = 4 * MIB;
pub(super) const META_MEMTABLE: u64 = MIB;

/// This many flushed memtables are merged into the first level at once. Keys are spread evenly, so
/// each such merge rewrites the whole level. More would save writes, and slow down lists.
const MERGED_AT_ONCE: u8 = 6;
/// The size limit of a table. The first level holds [`MERGED_AT_ONCE`] tables.
const MAX_TABLE: u64 = 64 * MIB;
/// Records of this size and more go to blob files, which merges do not rewrite. Each would fill a
/// block of a table by itself.
pub(super) const LARGE_RECORD: u32 = 4096;
/// A blob file is rewritten once this share of it is stale.
const STALE_SHARE: f32 = 0.5;

/// The engine's own tree. It holds each keyspace's name under `n` and its id, and each option under
/// `c`, the id and the option's name.
const OPTIONS_TREE: &str = "keyspaces/0";
/// The length of the letter and the id.
const FRONT: usize = 1 + size_of::<u64>();
/// The stored form of `PinningPolicy::all(true)`: a length, and one entry for all levels.
const ALL_LEVELS: [u8; 2] = [1, 1];
/// The stored form of the compression policy of [`Tuning::records`].
const LZ4_WHEN_MERGED: [u8; 3] = [2, 0, 1];

/// The options of the records that depend on the machine.
#[derive(Debug, Clone, Copy)]
pub(super) struct Tuning {
    /// The size at which the memtable is flushed.
    pub(super) memtable: u64,
    /// The size of the tables that a merge writes.
    pub(super) table: u64,
    /// The most bytes of tables that one merge writes while the merges keep up: the flushed memtables
    /// and the first level, or one table and the ten that it overlaps in the next level.
    pub(super) largest_merge: u64,
    /// The share of the stale blob files that one merge rewrites.
    pub(super) rewritten: f32,
}

/// The options of a new keyspace with this size of memtable.
pub(super) fn pinned(memtable: u64) -> KeyspaceCreateOptions {
    KeyspaceCreateOptions::default()
        .max_memtable_size(memtable)
        .filter_block_pinning_policy(PinningPolicy::all(true))
        .index_block_pinning_policy(PinningPolicy::all(true))
}

impl Tuning {
    pub(super) fn new(memory: &MemoryBudget, rewritten: f32) -> Self {
        let memtable = memory.memtable();
        Self {
            memtable,
            table: (2 * memtable).clamp(MAX_TABLE / 2, MAX_TABLE),
            largest_merge: 16 * memtable.max(MAX_TABLE),
            rewritten,
        }
    }

    /// The options of a new keyspace of records.
    pub(super) fn records(&self) -> KeyspaceCreateOptions {
        let blobs = KvSeparationOptions::default()
            .separation_threshold(LARGE_RECORD)
            .staleness_threshold(STALE_SHARE)
            .age_cutoff(self.rewritten);
        // Writers may wait for a flush, and its tables are merged soon.
        let compression = CompressionPolicy::new([CompressionType::None, CompressionType::Lz4]);
        pinned(self.memtable)
            .compaction_strategy(Arc::new(self.levels()))
            .data_block_compression_policy(compression)
            .with_kv_separation(Some(blobs))
    }

    fn levels(&self) -> Leveled {
        Leveled::default()
            .with_l0_threshold(MERGED_AT_ONCE)
            .with_table_target_size(self.table)
    }

    /// The names and stored forms of the options that a keyspace must have.
    fn stored_forms(&self, keyspace: &[u8]) -> Vec<KvPair> {
        let option = |name: &str, value: &[u8]| (name.into(), value.into());
        let mut options = vec![
            option("filter_block_pinning_policy", &ALL_LEVELS),
            option("index_block_pinning_policy", &ALL_LEVELS),
        ];
        if keyspace == RECORDS.as_bytes() {
            options.extend(self.levels().get_config());
            options.extend([
                option("max_memtable_size", &self.memtable.to_le_bytes()),
                option("data_block_compression_policy", &LZ4_WHEN_MERGED),
                option("blob_age_cutoff", &self.rewritten.to_le_bytes()),
            ]);
        }
        options
    }

    /// Replaces the options of existing keyspaces in one atomic step. The database must be closed.
    pub(super) fn update_existing(&self, folder: &Path) -> lsm_tree::Result<()> {
        let path = folder.join(OPTIONS_TREE);
        if !path.join("current").try_exists()? {
            return Ok(());
        }
        let next = SequenceNumberCounter::default();
        let tree = Config::new(path, next.clone(), SequenceNumberCounter::default()).open()?;
        let mut changes = Vec::new();
        for keyspace in tree.prefix("n", SeqNo::MAX, None) {
            let (id, name) = keyspace.into_inner()?;
            let id = id.get(1..FRONT).unwrap_or_default();
            for (option, value) in self.stored_forms(&name) {
                let key = [b"c", id, &*option].concat();
                if tree.get(&key, SeqNo::MAX)?.is_some_and(|old| old != value) {
                    changes.push((key, value));
                }
            }
        }
        if changes.is_empty() {
            return Ok(());
        }
        changes.sort();
        next.set(tree.get_highest_persisted_seqno().unwrap_or(0) + 1);
        let mut ingestion = tree.ingestion()?;
        for (key, value) in changes {
            ingestion.write(key, value)?;
        }
        ingestion.finish()?;
        // Nothing else merges this tree, and a level holds at most 255 runs.
        tree.major_compact(MAX_TABLE, next.get())
    }
}

#[cfg(test)]
mod tests {
    use fjall::{Database, Keyspace};

    use super::super::opened::Opened;
    use super::*;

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
                fill(&Opened::for_test(dir.path()).records);
            }
            for start in 1..=2 {
                let memory = MemoryBudget {
                    block_cache: 1024,
                    ..MemoryBudget::default()
                };
                let opened = Opened::open(dir.path(), false, &memory, None).unwrap();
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

    /// Most records of a large store are in such tables.
    #[test]
    fn a_table_of_the_last_level_pins_a_small_part_of_its_filter_and_its_index() {
        let dir = tempfile::tempdir().unwrap();
        let opened = Opened::open(dir.path(), false, &MemoryBudget::default(), None).unwrap();
        for n in 0..KEYS {
            opened.records.insert(n.to_be_bytes(), [7; 100]).unwrap();
        }
        opened.records.rotate_memtable_and_wait().unwrap();
        let tree = &opened.records.tree;
        let pinned = || tree.pinned_filter_size() + tree.pinned_block_index_size();
        let whole = pinned();
        opened.records.major_compact().unwrap();
        assert!(whole as u64 > KEYS, "{whole} bytes");
        assert!(pinned() < whole / 20, "{} of {whole} bytes", pinned());
    }

    fn stored(folder: &Path) -> Vec<KvPair> {
        let counter = SequenceNumberCounter::default;
        let tree = Config::new(folder.join(OPTIONS_TREE), counter(), counter());
        let all = tree.open().unwrap().iter(SeqNo::MAX, None);
        all.map(|option| option.into_inner().unwrap()).collect()
    }

    /// This holds our encoding of the options against the engine's own.
    #[test]
    fn a_store_that_is_opened_with_other_memory_has_the_options_of_one_created_with_it() {
        let [created, changed] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let open = |dir: &Path, mib| {
            let opened = Opened::open(dir, false, &MemoryBudget::of(mib * MIB), None);
            drop(opened.unwrap());
        };
        open(created.path(), 256);
        open(changed.path(), 4096);
        assert_ne!(stored(changed.path()), stored(created.path()));
        let other = Tuning::new(&MemoryBudget::default(), 0.25);
        other.update_existing(changed.path()).unwrap();
        open(changed.path(), 256);
        assert_eq!(stored(changed.path()), stored(created.path()));
        let tables = changed.path().join(OPTIONS_TREE).join("tables");
        assert_eq!(tables.read_dir().unwrap().count(), 1);
    }

    #[test]
    fn a_store_of_an_earlier_release_gets_every_option_but_the_blob_files() {
        let [earlier, new] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let database = Database::builder(earlier.path()).open().unwrap();
        fill(&database.keyspace(RECORDS, Default::default).unwrap());
        drop(database);
        let opened = Opened::open(earlier.path(), false, &MemoryBudget::default(), None).unwrap();
        assert_eq!(opened.records.len().unwrap() as u64, KEYS);
        drop((opened, Opened::for_test(new.path())));
        let mut expected = stored(new.path());
        expected.retain(|(key, _)| !key[FRONT..].starts_with(b"blob"));
        assert_eq!(stored(earlier.path()), expected);
    }
}
