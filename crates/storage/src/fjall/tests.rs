//! Tests of the engine under disk faults.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::time::Duration;

use quorate_core::dynamo::fixture::seeds;
use quorate_core::dynamo::key::fmix64;
use tempfile::TempDir;

use super::*;

fn open(dir: &TempDir) -> FjallEngine {
    FjallEngine::open(&dir.path().join("records")).unwrap()
}

pub(super) fn records_of(engine: &dyn Engine, partition: Partition) -> Vec<Entry> {
    let page = engine.page(partition, None, 99).unwrap();
    assert!(!page.is_full);
    page.entries
}

fn partition() -> Partition {
    Partition::new(0).unwrap()
}

fn key(n: usize) -> Key {
    Key::new(format!("k{n}").into()).unwrap()
}

/// Writes batches of one record each, and leaves the journal as a crash would. Returns the journal,
/// the start of each batch, and the end of the last one.
fn batches(dir: &TempDir, count: usize) -> (PathBuf, Vec<u64>) {
    let engine = open(dir);
    let journal = journals(dir).into_iter().max().unwrap();
    let mut begins = vec![end_of(&journal)];
    for n in 0..count {
        let put = Mutation::Put(partition(), key(n), format!("value {n}").into());
        engine.commit(vec![put], Sync::Disk).unwrap();
        begins.push(end_of(&journal));
    }
    drop(engine);
    shorten(&journal);
    (journal, begins)
}

/// The offset after the last non-zero byte. An end mark ends with such a byte.
fn end_of(journal: &Path) -> u64 {
    const STEP: usize = 4096;
    let bytes = std::fs::read(journal).unwrap();
    // In steps, because most of a journal is zeros.
    let mut steps = bytes.chunks(STEP);
    let Some(step) = steps.rposition(|step| !layout::ZEROS.starts_with(step)) else {
        return 0;
    };
    let mut used = bytes.iter().take((step + 1) * STEP);
    used.rposition(|byte| *byte != 0)
        .map_or(0, |at| at as u64 + 1)
}

/// Cuts off most of the journal's unused space, so that copies are quick.
fn shorten(journal: &Path) {
    let file = OpenOptions::new().write(true).open(journal).unwrap();
    file.set_len(end_of(journal) + 4096).unwrap();
}

fn journals(dir: &TempDir) -> Vec<PathBuf> {
    let files = std::fs::read_dir(dir.path().join("records")).unwrap();
    let files = files.map(|entry| entry.unwrap().path());
    files
        .filter(|path| path.extension().is_some_and(|e| e == "jnl"))
        .collect()
}

/// Copies a closed directory, so that a test can damage it.
fn copy(dir: &TempDir) -> TempDir {
    let to = TempDir::new().unwrap();
    copy_tree(dir.path(), to.path());
    to
}

fn copy_tree(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        let to = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_tree(&entry.path(), &to);
        } else {
            std::fs::copy(entry.path(), to).unwrap();
        }
    }
}

#[test]
fn p1_a_journal_cut_anywhere_in_its_last_batch_keeps_all_before_it() {
    let dir = TempDir::new().unwrap();
    let (journal, begins) = batches(&dir, 3);
    let name = journal.strip_prefix(dir.path()).unwrap();
    for cut in begins[2]..=begins[3] {
        let copy = copy(&dir);
        let file = OpenOptions::new().write(true).open(copy.path().join(name));
        file.unwrap().set_len(cut).unwrap();
        let engine = open(&copy);
        let get = |n| engine.get(partition(), &key(n)).unwrap();
        assert_eq!(
            (get(0), get(1)),
            (Some("value 0".into()), Some("value 1".into())),
            "{cut}"
        );
        let last = (cut == begins[3]).then(|| "value 2".into());
        assert_eq!(get(2), last, "cut at {cut} of {begins:?}");
    }
}

/// Resets some sectors of a batch to their content before it was written.
fn unwrite(journal: &Path, batch: std::ops::Range<u64>, is_lost: impl Fn(u64) -> bool) {
    let file = OpenOptions::new().write(true).open(journal).unwrap();
    for sector in (batch.start / 512)..batch.end.div_ceil(512) {
        let from = batch.start.max(sector * 512);
        let to = batch.end.min((sector + 1) * 512);
        if is_lost(sector - batch.start / 512) {
            let zeros = vec![0; usize::try_from(to - from).unwrap()];
            file.write_all_at(&zeros, from).unwrap();
        }
    }
}

/// Two small batches and one of several sectors.
fn a_large_batch_at_the_end(dir: &TempDir) -> (PathBuf, Vec<u64>) {
    let (journal, mut begins) = batches(dir, 2);
    let engine = open(dir);
    let large = (2..8).map(|n| Mutation::Put(partition(), key(n), vec![b'v'; 500].into()));
    engine.commit(large.collect(), Sync::Disk).unwrap();
    drop(engine);
    begins.push(end_of(&journal));
    (journal, begins)
}

/// A power failure during a sync may lose any of the unsynced sectors.
#[test]
fn p1_a_last_batch_of_which_sectors_never_reached_the_disk_is_left_out() {
    let dir = TempDir::new().unwrap();
    let (journal, begins) = a_large_batch_at_the_end(&dir);
    let name = journal.strip_prefix(dir.path()).unwrap();
    let sectors = begins[3].div_ceil(512) - begins[2] / 512;
    assert!(sectors > 5, "{begins:?}");
    let one_lost = (0..sectors).map(|lost| 1_u64 << lost);
    let one_there = (0..sectors).map(|there| !(1_u64 << there));
    let mixed = [
        0b01_0101_0101,
        0b10_1010_1010,
        0b00_1100_1100,
        0b11_0011_0011,
    ];
    for lost in one_lost.chain(one_there).chain(mixed) {
        let copy = copy(&dir);
        let path = copy.path().join(name);
        unwrite(&path, begins[2]..begins[3], |sector| {
            lost >> sector & 1 == 1
        });
        for _start in 0..2 {
            let engine = FjallEngine::open(&copy.path().join("records"));
            let engine = engine.unwrap_or_else(|error| panic!("lost {lost:b}: {error}"));
            let get = |n| engine.get(partition(), &key(n)).unwrap();
            let before = (Some("value 0".into()), Some("value 1".into()));
            assert_eq!((get(0), get(1)), before, "lost {lost:b}");
            assert!((2..8).all(|n| get(n).is_none()), "lost {lost:b}");
            let put = Mutation::Put(partition(), key(0), "value 0".into());
            engine.commit(vec![put], Sync::Disk).unwrap();
        }
    }
}

#[test]
fn p11_a_lost_sector_that_was_synced_is_refused() {
    let dir = TempDir::new().unwrap();
    let (journal, begins) = a_large_batch_at_the_end(&dir);
    let engine = open(&dir);
    let put = Mutation::Put(partition(), key(9), "later".into());
    engine.commit(vec![put], Sync::Disk).unwrap();
    drop(engine);
    let name = journal.strip_prefix(dir.path()).unwrap();
    for lost in 0..begins[3].div_ceil(512) - begins[2] / 512 {
        let copy = copy(&dir);
        let batch = begins[2]..begins[3];
        unwrite(&copy.path().join(name), batch, |sector| sector == lost);
        let opened = FjallEngine::open(&copy.path().join("records"));
        assert!(matches!(opened, Err(EngineError::Damaged(_))), "{lost}");
    }
}

/// Preallocation leaves the journal's content unchanged, and allocates its blocks.
#[test]
fn a_journal_is_filled_with_zeros_ahead_of_its_batches() {
    let dir = TempDir::new().unwrap();
    let engine = open(&dir);
    let value = Bytes::from(vec![b'v'; 40_000]);
    let (mut least, mut written) = (u64::MAX, 0);
    for n in 0..40 {
        let put = Mutation::Put(partition(), key(n), value.clone());
        engine.commit(vec![put], Sync::Disk).unwrap();
        written += value.len() as u64;
        let journal = preallocation::newest(&dir.path().join("records"))
            .unwrap()
            .unwrap();
        let file = File::open(journal).unwrap();
        least = least.min(preallocation::first_hole(&file).unwrap() - written);
    }
    assert!((1..preallocation::CHUNK as u64).contains(&least), "{least}");
    drop(engine);
    let engine = open(&dir);
    for n in 0..40 {
        assert_eq!(
            engine.get(partition(), &key(n)).unwrap(),
            Some(value.clone())
        );
    }
}

#[test]
fn a_journal_that_is_opened_again_gets_blocks_behind_its_end() {
    let dir = TempDir::new().unwrap();
    let (journal, _) = batches(&dir, 3);
    let engine = open(&dir);
    let file = File::open(journal).unwrap().metadata().unwrap();
    assert!(file.len() < 4096, "it ends with its last batch");
    assert!(
        file.blocks() * 512 >= preallocation::CHUNK as u64,
        "{}",
        file.blocks()
    );
    assert_eq!(
        engine.get(partition(), &key(2)).unwrap(),
        Some("value 2".into())
    );
}

/// A file system may report holes wrongly, or none at all.
#[test]
fn p1_nothing_is_written_over_data_whatever_the_file_system_says_of_holes() {
    let dir = TempDir::new().unwrap();
    let (journal, begins) = batches(&dir, 3);
    let before = std::fs::read(&journal).unwrap();
    let options = || OpenOptions::new().read(true).write(true).clone();
    let file = options().open(&journal).unwrap();
    for from in [0, begins[1], begins[3] - 1] {
        assert!(
            preallocation::fill_hole(&file, from, 512).is_err(),
            "at {from}"
        );
    }
    assert_eq!(
        preallocation::fill_hole(&file, begins[3], 512).unwrap(),
        512
    );
    // All blocks are there, and the end of the last batch is not the end of the file.
    file.write_all_at(&before, 0).unwrap();
    let folder = dir.path().join("records");
    assert_eq!(
        preallocation::first_hole(&file).unwrap(),
        before.len() as u64
    );
    assert_eq!(preallocation::Preallocator::new(&folder).prepare(100), 0);
    assert_eq!(std::fs::read(&journal).unwrap(), before);
}

#[test]
fn a_journal_that_is_written_again_is_what_it_was_and_takes_no_more_space() {
    let dir = TempDir::new().unwrap();
    let engine = open(&dir);
    let put = Mutation::Put(partition(), key(1), vec![b'v'; 9000].into());
    engine.commit(vec![put], Sync::Disk).unwrap();
    let journal = preallocation::newest(&dir.path().join("records"))
        .unwrap()
        .unwrap();
    let look = || {
        (
            std::fs::read(&journal).unwrap(),
            journal.metadata().unwrap().blocks(),
        )
    };
    let before = look();
    torn::rewrite(&journal).unwrap();
    assert!(look() == before);
}

/// After a write fails on a full disk, the engine still serves reads. It accepts writes after it
/// reopens.
#[test]
fn p13_an_engine_that_a_full_disk_has_stopped_is_opened_anew_in_the_same_process() {
    let dir = TempDir::new().unwrap();
    let engine = open(&dir);
    assert!(!engine.tend().unwrap(), "there is nothing to do");
    for round in 0..5 {
        let put = |n| Mutation::Put(partition(), key(n), format!("value {n}").into());
        engine.commit(vec![put(round)], Sync::Disk).unwrap();
        let stop = |opened: &Opened| {
            opened.failed.store(true, Ordering::Relaxed);
            Ok(())
        };
        engine.with(stop).unwrap();
        assert_eq!(engine.disk().unwrap().space, crate::Space::Full);
        for n in 0..=round {
            let record = engine.get(partition(), &key(n)).unwrap();
            assert_eq!(record, Some(format!("value {n}").into()));
        }
        assert!(engine.tend().unwrap(), "round {round}");
        assert!(!engine.tend().unwrap(), "once is enough");
    }
    assert_eq!(records_of(&engine, partition()).len(), 5);
}

#[test]
fn p11_a_flipped_bit_anywhere_in_the_journal_is_refused_or_changes_nothing() {
    let dir = TempDir::new().unwrap();
    let (journal, begins) = batches(&dir, 3);
    let name = journal.strip_prefix(dir.path()).unwrap();
    let mut refused = 0;
    for at in begins[0]..begins[3] {
        let copy = copy(&dir);
        let path = copy.path().join(name);
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .open(path)
            .unwrap();
        let mut byte = [0];
        file.read_exact_at(&mut byte, at).unwrap();
        let bit = at % 8;
        file.write_all_at(&[byte[0] ^ 1 << bit], at).unwrap();
        match FjallEngine::open(&copy.path().join("records")) {
            Err(EngineError::Damaged(_)) => refused += 1,
            Err(other) => panic!("bit {bit} of byte {at}: {other}"),
            Ok(engine) => {
                for n in 0..3 {
                    let record = engine.get(partition(), &key(n)).unwrap();
                    assert_eq!(
                        record,
                        Some(format!("value {n}").into()),
                        "bit {bit} of byte {at}"
                    );
                }
            }
        }
    }
    assert!(refused > (begins[3] - begins[0]) * 3 / 4, "{refused}");
}

/// The largest table of the records.
fn table(dir: &Path) -> PathBuf {
    let (mut tables, mut folders) = (Vec::new(), vec![dir.join("records/keyspaces")]);
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).unwrap().map(Result::unwrap) {
            if entry.file_type().unwrap().is_dir() {
                folders.push(entry.path());
            } else if entry.path().parent().unwrap().ends_with("tables") {
                tables.push((entry.metadata().unwrap().len(), entry.path()));
            }
        }
    }
    tables.into_iter().max().unwrap().1
}

#[test]
fn p11_a_flipped_bit_in_a_table_is_never_read_as_a_record() {
    let dir = TempDir::new().unwrap();
    let (_, begins) = batches(&dir, 40);
    let engine = open(&dir);
    let put_away = engine.with(|opened| Ok(opened.records.rotate_memtable_and_wait()?));
    put_away.unwrap();
    drop(engine);
    for journal in journals(&dir) {
        shorten(&journal);
    }
    let whole = table(dir.path());
    let name = whole.strip_prefix(dir.path()).unwrap();
    let length = std::fs::metadata(&whole).unwrap().len();
    // Places all over the file.
    let (mut detected, tried) = (0, seeds(length / 7).end);
    for at in (0..tried).map(|n| n * length / tried) {
        let copy = copy(&dir);
        let path = copy.path().join(name);
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .open(path)
            .unwrap();
        let mut byte = [0];
        file.read_exact_at(&mut byte, at).unwrap();
        file.write_all_at(&[byte[0] ^ 4], at).unwrap();
        let read = || {
            let engine = FjallEngine::open(&copy.path().join("records"))?;
            (0..begins.len() - 1).try_for_each(|n| {
                let record = engine.get(partition(), &key(n))?;
                assert_eq!(record, Some(format!("value {n}").into()), "byte {at}");
                Ok(())
            })
        };
        match read() {
            Ok(()) => {}
            Err(EngineError::Damaged(_)) => detected += 1,
            Err(other) => panic!("byte {at}: {other}"),
        }
    }
    assert!(detected * 100 > tried, "{detected} of {tried}");
}

#[test]
fn a_disk_that_is_almost_full_takes_metadata_and_removals_only() {
    let dir = TempDir::new().unwrap();
    let engine = open(&dir);
    engine.reserve.store(u64::MAX, Ordering::Relaxed);
    let (partition, key) = (partition(), key(1));
    let meta = Mutation::Meta("m", "1".into());
    let put = Mutation::Put(partition, key.clone(), vec![1; 3 << 20].into());
    let refused = engine.commit(vec![meta.clone(), put], Sync::Disk);
    assert!(matches!(refused, Err(EngineError::Full)));
    assert_eq!(engine.meta("m").unwrap(), None);
    let remove = Mutation::Remove(partition, key);
    engine.commit(vec![meta, remove], Sync::Disk).unwrap();
    assert_eq!(engine.meta("m").unwrap(), Some("1".into()));
}

#[test]
fn a_directory_that_cannot_be_made_is_an_error() {
    let dir = TempDir::new().unwrap();
    let file = dir.path().join("file");
    std::fs::write(&file, "x").unwrap();
    let error = FjallEngine::open(&file).err().unwrap();
    assert!(matches!(error, EngineError::Broken(_)), "{error}");
}

#[test]
fn two_engines_on_one_directory_are_refused() {
    let dir = TempDir::new().unwrap();
    let _held = open(&dir);
    assert!(FjallEngine::open(&dir.path().join("records")).is_err());
}

fn bytes_below(path: &Path) -> u64 {
    match std::fs::read_dir(path) {
        Ok(all) => all.map(|one| bytes_below(&one.unwrap().path())).sum(),
        Err(_a_file) => path.metadata().map_or(0, |file| file.len()),
    }
}

#[tokio::test]
async fn a_compaction_frees_the_files_of_removed_records_and_keeps_all_others() {
    let dir = TempDir::new().unwrap();
    let (engine, tables) = (open(&dir), dir.path().join("records/keyspaces"));
    // The engine compresses what it can.
    let noise = |n: u64| (0..250).flat_map(move |at| fmix64(250 * n + at).to_be_bytes());
    let put = |n| Mutation::Put(partition(), key(n), noise(n as u64).collect());
    let mut written = 1000;
    let mut compact_after = async |changes: Vec<Mutation>| {
        engine.commit(changes, Sync::Disk).unwrap();
        engine.want_compaction();
        engine.commit(vec![put(written)], Sync::Disk).unwrap();
        written += 1;
        let mut ticks = tokio::time::interval(Duration::from_millis(20));
        while engine.compact().unwrap() {
            ticks.tick().await;
        }
    };
    compact_after((0..1000).map(put).collect()).await;
    assert!(engine.bytes() > 2_000_000);
    let removals = (10..1000).map(|n| Mutation::Remove(partition(), key(n)));
    compact_after(removals.collect()).await;
    assert!(bytes_below(&tables) < 200_000, "{}", bytes_below(&tables));
    drop(engine);
    assert_eq!(records_of(&open(&dir), partition()).len(), 12);
}

#[test]
fn the_expiry_index_of_earlier_releases_is_no_record_and_goes_with_a_merge() {
    let dir = TempDir::new().unwrap();
    let (engine, last) = (open(&dir), Partition::new(255).unwrap());
    let key = Key::new(vec![u8::MAX; 9].into()).unwrap();
    let put = Mutation::Put(last, key.clone(), "record".into());
    engine.commit(vec![put], Sync::Disk).unwrap();
    let records = engine.with(|opened| Ok(opened.records.clone())).unwrap();
    records
        .insert(b"\xff\xff\0\0\0\0\0\0\0\x07key", "")
        .unwrap();
    let held = [(key, "record".into())];
    assert_eq!(records_of(&engine, last), held);
    records.rotate_memtable_and_wait().unwrap();
    records.major_compact().unwrap();
    assert_eq!(records.len().unwrap(), 1);
    assert_eq!(records_of(&engine, last), held);
}
