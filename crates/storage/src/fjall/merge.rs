//! A merge of all tables that yields to writes, and the filter for every merge of records.
//!
//! The engine's own merges wait during a full one, and writes stop when too many tables are unmerged. So a
//! full merge is abandoned before that. The only means is an error from its filter, after which the engine
//! keeps the old tables and leaves the new files behind until its next start.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use fjall::{AbstractTree, Keyspace};
use lsm_tree::compaction::filter::{CompactionFilter, Context, Factory, ItemAccessor, Verdict};

use super::foreign::{DATA_FOLDERS, entries, is_data_file};
use super::options::RECORDS;

/// Some releases kept an index of expiry times under this key prefix. Nothing reads it.
const OLD_INDEX: [u8; 2] = [u8::MAX; 2];

/// A full merge is abandoned at this many unmerged tables. The engine slows writes down at 20.
pub(super) const MAX_UNMERGED: usize = 12;
/// Records between two checks.
const CHECK_EVERY: u64 = 64;

thread_local! {
    /// The engine calls the filter on the thread that merges.
    static FULL_MERGE: RefCell<Option<FullMerge>> = const { RefCell::new(None) };
}

struct FullMerge {
    records: Keyspace,
    stop: Arc<AtomicBool>,
    /// The files that existed before this merge wrote any.
    before: Option<BTreeSet<PathBuf>>,
    /// Its files, once it is abandoned.
    abandoned: Option<Vec<PathBuf>>,
}

/// Merges all tables, unless `stop` is set or writes need the engine. Returns whether it has finished.
pub(super) fn merge_all(records: &Keyspace, stop: Arc<AtomicBool>) -> fjall::Result<bool> {
    FULL_MERGE.set(Some(FullMerge {
        records: records.clone(),
        stop,
        before: None,
        abandoned: None,
    }));
    let merged = records.major_compact();
    match (merged, FULL_MERGE.take().and_then(|merge| merge.abandoned)) {
        (Err(_), Some(written)) => {
            written.iter().try_for_each(std::fs::remove_file)?;
            Ok(false)
        }
        (merged, _) => merged.map(|()| true),
    }
}

impl FullMerge {
    fn files(&self) -> Option<BTreeSet<PathBuf>> {
        let [tables, blobs] = DATA_FOLDERS.map(|name| entries(&self.records.path().join(name)));
        Some(tables.ok()?.into_iter().chain(blobs.ok()?).collect())
    }

    /// The files that this merge has written; `None` while they cannot be told from those of a flush.
    ///
    /// Only flushes write files meanwhile. One that has made a listed file has ended if no memtable waits
    /// afterwards, and its files are then part of the tree. So the order of these steps matters.
    fn written(&self) -> Option<Vec<PathBuf>> {
        let (Some(before), Some(now)) = (&self.before, self.files()) else {
            return Some(Vec::new());
        };
        if self.records.tree.sealed_memtable_count() > 0 {
            return None;
        }
        let tree = self.records.tree.current_version();
        let tables = tree.iter_tables().map(|table| table.path.as_path());
        let used = tables.chain(tree.blob_files.iter().map(lsm_tree::BlobFile::path));
        let used: BTreeSet<_> = used.map(folder_and_name).collect();
        let is_used = |file: &Path| used.contains(&folder_and_name(file));
        let new = now.difference(before);
        let written = new.filter(|file| is_data_file(file) && !is_used(file));
        Some(written.cloned().collect())
    }

    fn check(&mut self) -> io::Result<()> {
        if self.stop.load(Ordering::Relaxed) {
            self.abandoned = Some(self.written().unwrap_or_default());
        } else if self.records.tree.l0_run_count() >= MAX_UNMERGED {
            self.abandoned = self.written();
        }
        match self.abandoned {
            Some(_) => Err(io::Error::other("the full compaction was interrupted")),
            None => Ok(()),
        }
    }
}

/// Identifies a file within its keyspace, however the path to the keyspace is written.
fn folder_and_name(file: &Path) -> [Option<&OsStr>; 2] {
    [file.parent().and_then(Path::file_name), file.file_name()]
}

#[derive(Default)]
struct MergeFilter {
    seen: u64,
}

pub(super) fn filter_of(keyspace: &str) -> Option<Arc<dyn Factory>> {
    (keyspace == RECORDS).then(|| Arc::new(MergeFilter::default()) as _)
}

impl Factory for MergeFilter {
    fn name(&self) -> &'static str {
        "records"
    }

    fn make_filter(&self, _: &Context) -> Box<dyn CompactionFilter> {
        FULL_MERGE.with_borrow_mut(|merge| {
            if let Some(merge) = merge {
                merge.before = merge.files();
            }
        });
        Box::new(Self::default())
    }
}

impl CompactionFilter for MergeFilter {
    fn filter_item(&mut self, item: ItemAccessor<'_>, _: &Context) -> lsm_tree::Result<Verdict> {
        self.seen += 1;
        #[cfg(test)]
        super::pieces::tests::count_down_to_kill();
        if self.seen.is_multiple_of(CHECK_EVERY) {
            FULL_MERGE.with_borrow_mut(|merge| merge.as_mut().map_or(Ok(()), FullMerge::check))?;
        }
        Ok(if item.key().starts_with(&OLD_INDEX) {
            Verdict::Destroy
        } else {
            Verdict::Keep
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fjall::opened::Opened;
    use crate::fjall::options::LARGE_RECORD;

    /// Writes 300 records as a table that overlaps all others, and one of them to a blob file.
    fn flush(records: &Keyspace, round: usize) {
        let large = vec![7; LARGE_RECORD as usize];
        records.insert(format!("0/{round}"), large).unwrap();
        for n in 1..300 {
            records.insert(format!("{n}/{round}"), "value").unwrap();
        }
        records.tree.flush_active_memtable(0).unwrap();
    }

    fn files(records: &Keyspace) -> usize {
        records.path().join("tables").read_dir().unwrap().count()
    }

    #[test]
    fn a_full_merge_gives_way_to_writes_and_to_a_stop_and_leaves_no_file() {
        let rows = [
            (3, false, true),
            (3, true, false),
            (MAX_UNMERGED, false, false),
        ];
        for (tables, stop, finishes) in rows {
            let dir = tempfile::tempdir().unwrap();
            // Without workers, so that nothing else merges.
            let opened = Opened::for_test(dir.path());
            (0..tables).for_each(|round| flush(&opened.records, round));
            let merged = merge_all(&opened.records, Arc::new(stop.into()));
            assert_eq!(merged.unwrap(), finishes);
            if !finishes {
                assert_eq!(files(&opened.records), tables);
                opened.records.major_compact().unwrap();
            }
            assert_eq!(opened.records.table_count(), 1);
            assert_eq!(opened.records.len().unwrap(), 300 * tables);
        }
    }

    #[test]
    fn a_table_that_is_flushed_meanwhile_is_never_taken_for_one_of_the_merge() {
        let dir = tempfile::tempdir().unwrap();
        let opened = Opened::for_test(dir.path());
        let records = &opened.records;
        let merge = FullMerge {
            records: records.clone(),
            stop: Arc::default(),
            before: Some(BTreeSet::new()),
            abandoned: None,
        };
        flush(records, 0);
        let own = records.path().join("tables/999");
        std::fs::write(&own, "").unwrap();
        std::fs::write(own.with_file_name(".nfs0001"), "").unwrap();
        let own_blobs = records.path().join("blobs/999");
        std::fs::write(&own_blobs, "").unwrap();
        assert_eq!(merge.written(), Some(vec![own_blobs, own]));
        records.insert("k", "value").unwrap();
        records.tree.rotate_memtable();
        assert_eq!(merge.written(), None, "a flush may be under way");
    }
}
