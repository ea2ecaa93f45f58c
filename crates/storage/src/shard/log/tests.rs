//! The log on disk against a model, with crashes, damage and a full disk.

use std::collections::BTreeMap;
use std::fs;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use tempfile::TempDir;

use super::LogChange::{Append, Note, Truncate};
use super::*;

/// The sectors of a segment here.
const SMALL: usize = 12;

type LogFiles = BTreeMap<u64, Vec<u8>>;

/// Every entry that was not truncated, and the note.
#[derive(Debug, Clone, Default, PartialEq)]
struct LogModel {
    entries: BTreeMap<u64, Bytes>,
    note: Option<Bytes>,
}

struct LogTrial {
    log: FileLog,
    model: LogModel,
    /// The entries from this index on must be kept.
    floor: u64,
    /// It makes all entries and notes differ.
    count: u8,
    dir: TempDir,
}

#[derive(Debug, Clone)]
enum LogPlan {
    Append(usize),
    /// Removes so many entries.
    Truncate(u64),
    Note(usize),
}

#[derive(Debug, Clone)]
enum LogStep {
    Write(Vec<LogPlan>),
    /// A write of which only the sectors with these bits reach the disk, and whether the file keeps its new length.
    Tear(Vec<LogPlan>, u64, bool),
    /// Keeps so many entries.
    Cut(u64),
    Restart,
}

impl LogTrial {
    fn new() -> Self {
        // Syncs take no time there.
        let dir = TempDir::new_in("/dev/shm")
            .or_else(|_| TempDir::new())
            .unwrap();
        FileLog::create(dir.path(), SMALL).unwrap();
        Self {
            log: FileLog::open(dir.path(), SMALL).unwrap(),
            model: LogModel::default(),
            floor: 0,
            count: 0,
            dir,
        }
    }

    /// A log with so many entries, each of which has a write of two sectors.
    fn with_entries(count: usize) -> Self {
        let mut trial = Self::new();
        for _ in 0..count {
            trial.write(&[LogPlan::Append(ROOM)]);
        }
        trial.log.await_next();
        trial
    }

    fn end(&self) -> u64 {
        let last = self.model.entries.last_key_value();
        last.map_or(1, |(index, _)| index + 1)
    }

    /// Every third one has only zeros, like a blank sector.
    fn bytes(&mut self, length: usize) -> Bytes {
        self.count = self.count.wrapping_add(1);
        let bytes = (1..=251).cycle().skip(self.count.into()).take(length);
        bytes
            .map(|byte: u8| byte * u8::from(!self.count.is_multiple_of(3)))
            .collect()
    }

    fn write(&mut self, plans: &[LogPlan]) {
        let mut changes = Vec::new();
        for plan in plans {
            changes.push(match *plan {
                LogPlan::Append(length) => {
                    let entry = self.bytes(length);
                    let index = self.end();
                    self.model.entries.insert(index, entry.clone());
                    Append(index, entry)
                }
                LogPlan::Truncate(count) => {
                    let index = self.end().saturating_sub(count).max(self.floor);
                    self.model.entries.split_off(&index);
                    Truncate(index)
                }
                LogPlan::Note(length) => {
                    let note = self.bytes(length);
                    self.model.note = Some(note.clone());
                    Note(note)
                }
            });
        }
        self.log.write(&changes).unwrap();
    }

    fn files(&mut self) -> LogFiles {
        self.log.await_next();
        let folder = &self.log.folder;
        let read = |segment| (segment, fs::read(folder.file(segment)).unwrap());
        folder.segments().unwrap().map(read).collect()
    }

    fn edit(&mut self, segment: u64, change: impl FnOnce(&mut Vec<u8>)) {
        let mut bytes = self.files().remove(&segment).unwrap();
        change(&mut bytes);
        fs::write(self.log.folder.file(segment), bytes).unwrap();
    }

    fn restart(&mut self) {
        self.log.await_next();
        self.log = FileLog::open(self.dir.path(), SMALL).unwrap();
    }

    fn tear(&mut self, plans: &[LogPlan], arrived: u64, keeps_length: bool) {
        let model = self.model.clone();
        let before = self.files();
        let (segment, start) = (self.log.state.segment, self.log.tail.start);
        let remains = self.log.tail.clone();
        self.write(plans);
        let last = self.log.state.segment;
        let written = if last == segment { start } else { 0 }..self.log.tail.start;
        let mut is_whole = true;
        self.edit(last, |bytes| {
            for number in written.filter(|number| (arrived >> (number % 64)) & 1 == 0) {
                let sector = number * SECTOR..(number + 1) * SECTOR;
                let was_erased = last == segment && remains.contains(&number);
                let old = before[&last].get(sector.clone()).filter(|_| !was_erased);
                bytes[sector].copy_from_slice(old.unwrap_or(&[0; SECTOR]));
                is_whole = false;
            }
            if !keeps_length && bytes.len() > SMALL * SECTOR {
                bytes.truncate(SMALL * SECTOR);
                is_whole = false;
            }
        });
        if !is_whole {
            self.model = model;
        }
        self.restart();
    }

    fn run(&mut self, steps: &[LogStep]) {
        for step in steps {
            match step {
                LogStep::Write(plans) => self.write(plans),
                LogStep::Tear(plans, arrived, keeps) => self.tear(plans, *arrived, *keeps),
                LogStep::Cut(kept) => {
                    self.floor = self.floor.max(self.end().saturating_sub(*kept));
                    self.log.cut(self.floor).unwrap();
                }
                LogStep::Restart => self.restart(),
            }
            self.check();
        }
    }

    #[track_caller]
    fn check(&mut self) {
        let held = self.log.indexes();
        let first = if held.is_empty() {
            self.floor
        } else {
            held.start.min(self.floor)
        };
        let read = self.log.read(held.clone(), usize::MAX).unwrap();
        let found = LogModel {
            entries: held.zip(read).collect(),
            note: self.log.note(),
        };
        let mut expected = self.model.clone();
        expected.entries.retain(|index, _| *index >= first);
        assert!(found == expected, "{:?}", self.log.indexes());
    }

    #[track_caller]
    fn expect_damage_in(&mut self, segment: u64) {
        self.log.await_next();
        let error = FileLog::open(self.dir.path(), SMALL).err().unwrap();
        assert!(matches!(error, EngineError::Damaged(_)), "{error}");
        let name = format!("{segment:012}.log");
        assert!(error.to_string().contains(&name), "{error}");
    }
}

fn steps() -> impl Strategy<Value = Vec<LogStep>> {
    let exact = ROOM - RECORD_HEAD;
    let length = prop_oneof![6 => 0..1200_usize, 2 => exact - 14..exact + 2, 1 => 5000..8000_usize];
    let plan = prop_oneof![
        6 => length.prop_map(LogPlan::Append),
        1 => (0..6_u64).prop_map(LogPlan::Truncate),
        1 => (0..600_usize).prop_map(LogPlan::Note),
    ];
    let plans = prop::collection::vec(plan, 1..4);
    let tear = (plans.clone(), any::<[u64; 2]>(), any::<bool>());
    let step = prop_oneof![
        5 => plans.prop_map(LogStep::Write),
        3 => tear.prop_map(|(plans, [a, b], keeps)| LogStep::Tear(plans, a | b, keeps)),
        2 => (0..8_u64).prop_map(LogStep::Cut),
        1 => Just(LogStep::Restart),
    ];
    prop::collection::vec(step, 1..30)
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 64,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_log_matches_its_model_through_torn_writes_truncations_and_cuts(steps in steps()) {
        LogTrial::new().run(&steps);
    }

    #[test]
    fn a_flipped_bit_anywhere_is_damage_and_is_never_read(
        steps in steps(),
        file: prop::sample::Index,
        byte: prop::sample::Index,
        bit in 0..8,
    ) {
        let mut trial = LogTrial::new();
        trial.run(&steps);
        let segments: Vec<u64> = trial.files().into_keys().collect();
        let segment = *file.get(&segments);
        trial.edit(segment, |bytes| *byte.get_mut(bytes) ^= 1_u8 << bit);
        for index in trial.log.indexes() {
            match trial.log.read(index..index + 1, 0) {
                Ok(read) => prop_assert_eq!(&read[0], &trial.model.entries[&index]),
                Err(error) => prop_assert!(matches!(error, EngineError::Damaged(_))),
            }
        }
        trial.expect_damage_in(segment);
    }
}

#[test]
fn any_part_of_the_last_write_is_dropped_and_never_completes_a_later_one() {
    let four_sectors = [LogPlan::Append(3 * ROOM)];
    for arrived in 0..16 {
        let mut trial = LogTrial::with_entries(2);
        trial.tear(&four_sectors, arrived << 4, true);
        assert_eq!(trial.log.indexes().end, if arrived == 15 { 4 } else { 3 });
        trial.write(&[LogPlan::Append(1)]);
        trial.restart();
        trial.check();
    }
}

#[test]
fn a_blank_sector_before_the_last_write_is_damage() {
    // The first segment has five writes and its seal, and the second has two writes.
    for (segment, sector) in (0..11).map(|it| (1, it)).chain([(2, 0), (2, 1)]) {
        let mut trial = LogTrial::with_entries(7);
        trial.edit(segment, |bytes| bytes[sector * SECTOR..][..SECTOR].fill(0));
        assert_eq!(trial.log.read(1..8, usize::MAX).is_err(), sector != 10);
        trial.expect_damage_in(segment);
    }
}

#[test]
fn a_misplaced_sector_is_damage() {
    let mut trial = LogTrial::with_entries(2);
    trial.edit(1, |bytes| bytes.copy_within(..SECTOR, SECTOR));
    trial.expect_damage_in(1);
}

#[test]
fn a_missing_or_shortened_segment_is_damage() {
    for segment in [2, 3] {
        let mut trial = LogTrial::with_entries(12);
        trial.edit(segment, |bytes| bytes.truncate(2 * SECTOR));
        trial.expect_damage_in(segment);
        for later in segment..=4 {
            fs::remove_file(trial.log.folder.file(later)).unwrap();
            trial.expect_damage_in(segment);
        }
    }
    let mut trial = LogTrial::with_entries(1);
    fs::remove_file(trial.log.folder.file(1)).unwrap();
    trial.expect_damage_in(1);
}

#[test]
fn a_reused_file_brings_back_none_of_its_entries() {
    let mut trial = LogTrial::with_entries(6);
    trial.run(&[LogStep::Cut(1)]);
    for _ in 0..10 {
        trial.run(&[
            LogStep::Write(vec![LogPlan::Append(ROOM)]),
            LogStep::Restart,
        ]);
    }
    assert!(
        trial.files()[&4][SECTOR * 9..]
            .iter()
            .any(|byte| *byte != 0)
    );
}

#[test]
fn the_note_survives_a_cut_after_the_first_write_of_a_segment_was_lost() {
    let mut trial = LogTrial::with_entries(5);
    let note = || vec![LogPlan::Note(ROOM)];
    let lost = LogStep::Tear(vec![LogPlan::Append(SMALL * ROOM)], 0, true);
    trial.run(&[
        LogStep::Write(note()),
        lost,
        LogStep::Cut(0),
        LogStep::Restart,
    ]);
}

#[test]
fn a_cut_log_takes_at_most_four_segments_even_after_a_large_entry() {
    let mut trial = LogTrial::with_entries(40);
    trial.write(&[LogPlan::Note(9), LogPlan::Append(3 << 20)]);
    trial.run(&[LogStep::Restart, LogStep::Cut(0), LogStep::Restart]);
    trial.log.await_next();
    let files = fs::read_dir(trial.dir.path()).unwrap();
    let bytes: u64 = files.map(|it| it.unwrap().metadata().unwrap().len()).sum();
    assert!(bytes <= (4 * SMALL * SECTOR) as u64, "{bytes}");
}

#[test]
fn a_full_disk_refuses_a_write_whole_and_the_log_goes_on() {
    let mut trial = LogTrial::with_entries(4);
    fs::remove_file(trial.log.folder.file(2)).unwrap();
    trial.log.next = NextSegment::Missing;
    std::os::unix::fs::symlink("/dev/full", trial.dir.path().join("preparing")).unwrap();
    let refused = trial.log.write(&[Truncate(2), Note(vec![1; 3000].into())]);
    assert!(matches!(refused, Err(EngineError::Full)), "{refused:?}");
    trial.check();
    trial.write(&[LogPlan::Append(1)]);
    trial.run(&[
        LogStep::Write(vec![LogPlan::Append(3000)]),
        LogStep::Restart,
    ]);
}
