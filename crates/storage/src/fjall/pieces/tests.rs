//! Tests of compaction in pieces, with small tables and a simulated disk size.

use std::collections::BTreeMap;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::AtomicI64;
use std::thread::yield_now;

use fjall::Readable;
use quorate_core::dynamo::key::fmix64;
use quorate_system::limits::MemoryBudget;
use rustix::process::{Signal, getpid, kill_process};
use tempfile::TempDir;

use super::*;
use crate::fjall::compaction::Compaction;
use crate::fjall::opened::Opened;

const TABLE: u64 = 64 * 1024;
/// The reserve has this proportion to the tables on a real disk.
const SPARE: u64 = 16 * TABLE;
const VALUE: u64 = 400;
const TOMBSTONE: u64 = 8;
/// The records in each level, from the last one upwards.
const SHAPES: [&[u16]; 4] = [
    &[5000],
    &[4000, 1000],
    &[3400, 2400, 600],
    &[3000, 2400, 1200, 400],
];

/// Bytes that cannot be compressed.
fn noise(seed: u64, bytes: u64) -> Vec<u8> {
    let words = (0..bytes / 8).map(|n| fmix64(seed << 16 | n).to_le_bytes());
    words.collect::<Vec<_>>().into_flattened()
}

/// A store that never has more than [`SPARE`] bytes to spare.
struct TightStore {
    opened: Opened,
    model: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    writes: u64,
    dir: TempDir,
}

fn tight_room() -> Room {
    let mut room = Room {
        free: 0,
        reserve: u64::MAX,
    };
    room.free = room.kept() + SPARE;
    room
}

fn open(dir: &Path) -> Opened {
    let mut opened = Opened::open(dir, false, &MemoryBudget::default(), None).unwrap();
    opened.tuning.table = TABLE;
    opened
}

impl TightStore {
    fn with_levels(shape: &[u16]) -> Self {
        // In memory if possible, since each piece syncs several files.
        let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
        let dir = dir.unwrap();
        let mut store = Self {
            opened: Opened::for_test(dir.path()),
            model: BTreeMap::new(),
            writes: 0,
            dir,
        };
        for (built, records) in shape.iter().enumerate() {
            for _ in 0..2 {
                store.fill(records / 2);
                store.opened.records.tree.flush_active_memtable(0).unwrap();
            }
            // Each level is just over its target, so the engine begins a new one. A table holds 160 records.
            let below = shape[..built].iter().rev().skip(1).map(|it| f32::from(*it));
            let targets: Vec<_> = std::iter::once(160.0).chain(below).collect();
            let ratios = targets.windows(2).map(|pair| pair[1] / pair[0]);
            let strategy = Leveled::default()
                .with_l0_threshold(1)
                .with_table_target_size(TABLE);
            store
                .step()
                .merge(strategy.with_level_ratio_policy(ratios.collect()))
                .unwrap();
            assert_eq!(store.step().middle_levels().count(), built);
        }
        store.reopened()
    }

    fn reopened(mut self) -> Self {
        drop(self.opened);
        self.opened = open(self.dir.path());
        self
    }

    fn step(&self) -> PieceStep {
        PieceStep {
            records: self.opened.records.clone(),
            room: tight_room(),
            table: TABLE,
            watermark: 0,
        }
    }

    fn write(&mut self, key: Vec<u8>, bytes: Option<u64>) {
        self.writes += 1;
        let value = bytes.map(|bytes| noise(self.writes, bytes));
        match &value {
            Some(value) => self.opened.records.insert(&*key, &**value).unwrap(),
            None => self.opened.records.remove(&*key).unwrap(),
        }
        self.model.insert(key, value);
    }

    fn fill(&mut self, records: u16) {
        for _ in 0..records {
            self.write([vec![0], noise(!self.writes, 24)].concat(), Some(VALUE));
        }
    }

    /// Replaces or removes a random part of the records. The part depends only on the keys.
    fn replace(&mut self, one_in: u8, bytes: Option<u64>) {
        let keys = self.model.keys().filter(|key| key[8] % one_in == 0);
        for key in keys.cloned().collect::<Vec<_>>() {
            self.write(key, bytes);
        }
    }

    fn used(&self) -> u64 {
        let files = self
            .opened
            .records
            .path()
            .join("tables")
            .read_dir()
            .unwrap();
        files
            .flat_map(|file| file?.metadata())
            .map(|it| it.len())
            .sum()
    }

    /// Takes one step, waits for its threads, and checks the space that it took.
    fn advance(&self, state: Compaction) -> Compaction {
        let (opened, before) = (&self.opened, self.used());
        let state = state.advance(opened, self.step().room).unwrap();
        while matches!(&state, Compaction::Merging(thread, _) if !thread.is_finished())
            || opened.records.sealed_memtable_count() + opened.meta.sealed_memtable_count() > 0
            || opened.database.active_compactions() > 0
        {
            yield_now();
        }
        assert!(self.used() <= before + SPARE, "{before} to {}", self.used());
        state
    }

    fn compact(&self, mut state: Compaction) {
        self.opened.records.rotate_memtable_and_wait().unwrap();
        let limit = self.used() + SPARE;
        for _ in 0..500 {
            state = self.advance(state);
            assert!(self.used() <= limit, "{} of {limit} bytes", self.used());
            if matches!(state, Compaction::Idle) {
                break;
            }
        }
        assert!(matches!(state, Compaction::Idle), "the compaction is stuck");
        self.check_contents();
        let live: usize = self.model.values().flatten().map(|it| it.len() + 48).sum();
        let limit = live as u64 * 21 / 20 + 4 * TABLE;
        assert!(self.used() < limit, "{} bytes for {live}", self.used());
        assert!(self.step().middle_levels().count() <= 1);
    }

    /// Reads each key by itself, since a scan would hide tables that are in the wrong order.
    fn check_contents(&self) {
        let records = &self.opened.records;
        for (key, value) in &self.model {
            assert_eq!(records.get(key).unwrap().as_deref(), value.as_deref());
        }
        assert_eq!(
            records.len().unwrap(),
            self.model.values().flatten().count()
        );
    }
}

#[test]
fn p13_deletes_return_their_space_though_no_second_copy_of_the_tables_fits() {
    for shape in SHAPES {
        let mut store = TightStore::with_levels(shape);
        for (one_in, bytes) in [(3, Some(TOMBSTONE)), (1, None)] {
            store.replace(one_in, bytes);
            store.compact(Compaction::Wanted);
        }
    }
}

#[test]
fn levels_and_garbage_do_not_pile_up_from_pass_to_pass() {
    let mut store = TightStore::with_levels(&[4000]);
    for one_in in [5, 7, 3] {
        store.fill(1000);
        store.replace(one_in, None);
        store.compact(Compaction::Wanted);
    }
}

#[test]
fn writes_and_restarts_between_the_steps_lose_nothing_and_bring_nothing_back() {
    let mut store = TightStore::with_levels(&[4000, 1000, 400]);
    store.replace(3, None);
    for steps in [5, 9, 13, 17] {
        let mut state = Compaction::Wanted;
        for step in 0..steps {
            state = store.advance(state);
            store.replace(100 + step, (step % 2 == 0).then_some(TOMBSTONE));
        }
        state.end();
        store = store.reopened();
        store.check_contents();
    }
    store.compact(Compaction::Wanted);
}

#[test]
fn pieces_wait_for_a_snapshot_that_keeps_the_old_tables() {
    let mut store = TightStore::with_levels(&[6000]);
    let (snapshot, before) = (store.opened.database.snapshot(), store.used());
    store.replace(2, None);
    let state = (0..30).fold(Compaction::Wanted, |state, _| store.advance(state));
    assert!(store.used() < before + 2 * TABLE);
    assert_eq!(snapshot.len(&store.opened.records).unwrap(), 6000);
    drop(snapshot);
    store.compact(state);
}

#[test]
fn a_level_is_never_lifted_past_a_newer_table() {
    let mut store = TightStore::with_levels(&[2000, 1000]);
    store.replace(2, None);
    store.opened.records.rotate_memtable_and_wait().unwrap();
    // With this size the engine merges another level, so level 0 keeps its table.
    store.step().gather(2 * TABLE).unwrap();
    store.check_contents();
    assert_eq!(store.opened.records.l0_table_count(), 1);
}

/// The workers would undo each such lift, and the pass would never reach its split.
#[test]
fn a_level_of_many_tables_is_not_lifted() {
    let store = TightStore::with_levels(&[2000, 1200]);
    assert_eq!(store.step().gather_or_split().unwrap(), PieceStage::Mark);
    assert_eq!(store.opened.records.l0_table_count(), 0);
}

/// The records that this process still merges before it is killed.
static RECORDS_UNTIL_KILL: AtomicI64 = AtomicI64::new(i64::MAX);

/// Merges call this for each record.
pub(in crate::fjall) fn count_down_to_kill() {
    if RECORDS_UNTIL_KILL.fetch_sub(1, Ordering::Relaxed) <= 0 {
        kill_process(getpid(), Signal::KILL).unwrap();
    }
}

/// The test starts itself as the process that compacts and is killed.
#[test]
fn p1_a_kill_within_a_piece_loses_nothing_and_its_files_take_no_space() {
    const NAME: &str = "p1_a_kill_within_a_piece_loses_nothing_and_its_files_take_no_space";
    if let Ok([dir, records]) =
        std::env::var("KILLED_STORE").and_then(|dir| Ok([dir, std::env::var("KILLED_AFTER")?]))
    {
        RECORDS_UNTIL_KILL.store(records.parse().unwrap(), Ordering::Relaxed);
        let (opened, mut state) = (open(dir.as_ref()), Compaction::Wanted);
        while !matches!(state, Compaction::Idle) {
            state = state.advance(&opened, tight_room()).unwrap();
            yield_now();
        }
        return;
    }
    let mut store = TightStore::with_levels(&[4000, 1000, 400]);
    // Some records are in blob files, and some of those are removed.
    store.replace(50, Some(8000));
    store.opened.records.rotate_memtable_and_wait().unwrap();
    store.replace(3, None);
    store.opened.records.rotate_memtable_and_wait().unwrap();
    for records in [300, 1500, 2500, 3000] {
        let tables = store.opened.records.path().join("tables");
        drop(store.opened);
        let mut child = Command::new(std::env::current_exe().unwrap());
        child.arg(NAME).env("KILLED_STORE", store.dir.path());
        let ended = child.env("KILLED_AFTER", records.to_string()).output();
        let ended = ended.unwrap();
        assert_eq!(ended.status.signal(), Some(9), "{records}: {ended:?}");
        let files = || tables.read_dir().unwrap().count();
        let left_behind = files();
        store.opened = Opened::for_test(store.dir.path());
        store.check_contents();
        assert_eq!(files(), store.opened.records.table_count());
        assert!(files() < left_behind, "no piece was under way");
    }
    store.reopened().compact(Compaction::Wanted);
}
