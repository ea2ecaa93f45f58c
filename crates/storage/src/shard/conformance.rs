//! What every log and all rows must do, and how a replica's directory is opened.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::sync::atomic::{AtomicBool, Ordering};

use tempfile::TempDir;

use super::LogChange::{Append, Note, Truncate};
use super::*;

const MEMORY: u64 = 32 << 20;

/// A replica's files, and their directory unless they are in memory.
struct OpenedReplica(ShardDisk, Option<TempDir>);

impl OpenedReplica {
    fn in_memory() -> Self {
        Self(ShardDisk::in_memory(), None)
    }

    fn on_disk() -> Self {
        let dir = TempDir::new().unwrap();
        Self(ShardDisk::open(dir.path(), MEMORY).unwrap(), Some(dir))
    }

    fn restart(&mut self) {
        if let Some(dir) = &self.1 {
            self.0 = ShardDisk::in_memory();
            self.0 = ShardDisk::open(dir.path(), MEMORY).unwrap();
        }
    }

    fn entries(&mut self) -> Vec<Bytes> {
        self.0.log.read(self.0.log.indexes(), usize::MAX).unwrap()
    }

    fn names(&self, from: &[u8], to: &[u8], limit: usize) -> Vec<Vec<u8>> {
        let mut names = Vec::new();
        let mut visit = |name: &[u8], value: &[u8]| {
            assert_eq!(self.0.rows.get(name).unwrap().unwrap(), value);
            names.push(name.to_vec());
            names.len() < limit
        };
        self.0.rows.scan(from, to, &mut visit).unwrap();
        names
    }
}

fn append(index: u64, entry: &'static str) -> LogChange {
    Append(index, entry.into())
}

fn set<'a>(name: &'a [u8], value: &'a [u8]) -> RowChange<'a> {
    (name, Some(value))
}

fn changes_of_a_log_apply_in_their_order(mut it: OpenedReplica) {
    assert_eq!((it.0.log.indexes(), it.0.log.note()), (0..0, None));
    it.0.log.write(&[]).unwrap();
    let first = [Note("a".into()), append(7, "x"), append(8, "y")];
    it.0.log.write(&first).unwrap();
    let second = [
        Truncate(8),
        append(8, ""),
        Note("b".into()),
        append(9, "z"),
        Truncate(11),
    ];
    it.0.log.write(&second).unwrap();
    for _ in 0..2 {
        assert_eq!(it.0.log.indexes(), 7..10);
        assert_eq!(it.entries(), ["x", "", "z"]);
        assert_eq!(it.0.log.note().unwrap(), "b");
        it.restart();
    }
}

fn only_an_empty_log_takes_any_index(mut it: OpenedReplica) {
    it.0.log.write(&[append(5, "x")]).unwrap();
    for index in [4, 6, 8] {
        let refused = it.0.log.write(&[append(6, "y"), append(index, "z")]);
        assert!(matches!(refused, Err(EngineError::Broken(_))));
    }
    it.restart();
    assert_eq!(it.entries(), ["x"]);
    for index in [90, 0] {
        it.0.log.write(&[Truncate(0)]).unwrap();
        assert_eq!(it.0.log.indexes(), 0..0);
        it.0.log.write(&[append(index, "y")]).unwrap();
        it.restart();
        assert_eq!(it.0.log.indexes(), index..index + 1);
    }
}

fn a_read_ends_with_its_range_or_its_bytes(mut it: OpenedReplica) {
    let log = &mut it.0.log;
    log.write(&[append(1, "aa"), append(2, "bb"), append(3, "cc")])
        .unwrap();
    for (bytes, count) in [(0, 1), (2, 1), (3, 2), (4, 2), (99, 3)] {
        assert_eq!(log.read(1..9, bytes).unwrap(), ["aa", "bb", "cc"][..count]);
    }
    assert_eq!(log.read(2..3, 99).unwrap(), ["bb"]);
    assert!(log.read(4..4, 99).unwrap().is_empty());
    assert!(log.read(0..2, 99).is_err() && log.read(4..5, 99).is_err());
}

fn a_cut_keeps_the_note_and_the_later_entries(mut it: OpenedReplica) {
    let entry = |index: u8| Bytes::from(vec![index; 3 << 19]);
    it.0.log.write(&[Note("vote".into())]).unwrap();
    for index in 1..=6 {
        it.0.log
            .write(&[Append(index.into(), entry(index))])
            .unwrap();
    }
    it.0.log.cut(4).unwrap();
    for _ in 0..2 {
        assert!((2..=4).contains(&it.0.log.indexes().start));
        assert!(it.0.log.read(4..7, usize::MAX).unwrap() == [4, 5, 6].map(entry));
        assert_eq!(it.0.log.note().unwrap(), "vote");
        it.restart();
    }
}

fn rows_are_set_replaced_and_removed(mut it: OpenedReplica) {
    let longest = vec![255; LONGEST_NAME];
    let large = Bytes::from(vec![7; 5 << 20]);
    let first = [set(b"a", b"1"), set(b"b", b"2"), set(&longest, &large)];
    it.0.rows.commit(&first).unwrap();
    let second = [set(b"a", b""), (b"b", None), (b"c", None)];
    it.0.rows.commit(&second).unwrap();
    it.0.rows.commit(&[]).unwrap();
    let too_long = vec![0; LONGEST_NAME + 1];
    let refused = [set(b"b", b"3"), set(&too_long, b"")];
    assert!(it.0.rows.commit(&refused).is_err());
    for _ in 0..2 {
        assert_eq!(it.0.rows.get(b"a").unwrap().unwrap(), "");
        assert_eq!(it.0.rows.get(b"b").unwrap(), None);
        assert!(it.0.rows.get(&longest).unwrap().unwrap() == large);
        it.restart();
    }
}

#[expect(clippy::needless_pass_by_value, reason = "the signature of the suite")]
fn a_scan_visits_its_range_in_order_until_it_is_stopped(it: OpenedReplica) {
    let names: [&[u8]; 6] = [b"", &[0], b"a", b"ab", &[255], &[255, 255]];
    let rows = names.iter().rev().map(|name| set(name, name));
    it.0.rows.commit(&Vec::from_iter(rows)).unwrap();
    assert_eq!(it.names(b"", &[255; 3], 9), names);
    assert_eq!(it.names(b"a", &[255], 9), names[2..4]);
    assert_eq!(it.names(b"", b"z", 2), names[..2]);
    assert!(it.names(b"a", b"a", 9).is_empty() && it.names(b"z", b"a", 9).is_empty());
}

fn a_cursor_has_the_rows_of_its_beginning(it: OpenedReplica) {
    let OpenedReplica(ShardDisk { rows, .. }, _folder) = it;
    rows.commit(&[set(b"a", b"1"), set(b"b", b"2")]).unwrap();
    let cursor = rows.cursor().unwrap();
    rows.commit(&[(b"a", None), set(b"b", b"3"), set(b"c", b"4")])
        .unwrap();
    let expected: [(Bytes, Bytes); 2] = [("a".into(), "1".into()), ("b".into(), "2".into())];
    assert_eq!(Vec::from_iter(cursor.map(Result::unwrap)), expected);
}

#[expect(clippy::needless_pass_by_value, reason = "the signature of the suite")]
fn a_scan_sees_a_commit_whole_or_not_at_all(it: OpenedReplica) {
    let has_ended = AtomicBool::new(false);
    let rows = &*it.0.rows;
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let names = Vec::from_iter(0..100);
            let committed = (0..20).try_for_each(|round| {
                let value = [round];
                rows.commit(&Vec::from_iter(names.chunks(1).map(|it| set(it, &value))))
            });
            has_ended.store(true, Ordering::Relaxed);
            committed.unwrap();
        });
        while !has_ended.load(Ordering::Relaxed) {
            let mut seen = Vec::new();
            let mut visit = |_: &[u8], value: &[u8]| {
                seen.push(value[0]);
                true
            };
            rows.scan(b"", &[255], &mut visit).unwrap();
            assert!(seen.is_empty() || seen == [seen[0]; 100], "{seen:?}");
        }
    });
}

/// On a disk, the large commits become tables, while the journal still has the small ones.
fn large_and_small_commits_keep_their_order(mut it: OpenedReplica) {
    let names = Vec::from_iter((0..20_000_u32).map(u32::to_be_bytes));
    let mut expected = BTreeMap::new();
    for round in 0..16 {
        let (short, long) = ([round], [round; 5000]);
        let step = [1, 100, 1, 1, 7][usize::from(round % 5)];
        let change = |(place, name): (usize, _)| match (place + usize::from(round)) % 1000 {
            0 => set(name, &long),
            number if number % 3 == 0 => (name, None),
            _ => set(name, &short),
        };
        let chosen = names.iter().map(|it| &it[..]).step_by(step);
        let changes = Vec::from_iter(chosen.enumerate().map(change));
        let before = it.0.rows.cursor().unwrap();
        it.0.rows.commit(&changes).unwrap();
        let copied = |(name, content): (Bytes, Bytes)| (name.to_vec(), content.to_vec());
        assert!(BTreeMap::from_iter(before.map(|row| copied(row.unwrap()))) == expected);
        for (name, content) in changes {
            match content {
                Some(content) => expected.insert(name.to_vec(), content.to_vec()),
                None => expected.remove(name),
            };
        }
        if round % 3 == 2 {
            it.restart();
        }
        for name in names.iter().step_by(50) {
            let found = it.0.rows.get(name).unwrap();
            assert!(found.as_deref() == expected.get(&name[..]).map(Vec::as_slice));
        }
    }
}

macro_rules! suite {
    ($($test:ident),* $(,)?) => {
        mod in_memory {
            $(#[test] fn $test() { super::$test(super::OpenedReplica::in_memory()); })*
        }
        mod on_disk {
            $(#[test] fn $test() { super::$test(super::OpenedReplica::on_disk()); })*
        }
    };
}

suite!(
    changes_of_a_log_apply_in_their_order,
    only_an_empty_log_takes_any_index,
    a_read_ends_with_its_range_or_its_bytes,
    a_cut_keeps_the_note_and_the_later_entries,
    rows_are_set_replaced_and_removed,
    a_scan_visits_its_range_in_order_until_it_is_stopped,
    a_cursor_has_the_rows_of_its_beginning,
    a_scan_sees_a_commit_whole_or_not_at_all,
    large_and_small_commits_keep_their_order,
);

#[test]
fn a_replica_without_its_log_or_its_rows_is_damaged() {
    for part in [LOG, ROWS] {
        let dir = OpenedReplica::on_disk().1.take().unwrap();
        fs::remove_dir_all(dir.path().join(part)).unwrap();
        let error = ShardDisk::open(dir.path(), MEMORY).err().unwrap();
        assert!(matches!(error, EngineError::Damaged(_)), "{error}");
        assert!(error.to_string().contains(&format!("/{part} is missing")));
    }
}

#[test]
fn an_interrupted_creation_is_repeated() {
    let dir = TempDir::new().unwrap();
    begin_creation(dir.path()).unwrap();
    fs::write(dir.path().join(ROWS).join("version"), "").unwrap();
    ShardDisk::open(dir.path(), MEMORY).unwrap();
}

#[test]
fn only_the_owner_can_read_a_replica() {
    let dir = TempDir::new().unwrap();
    let shard = dir.path().join("shard");
    drop(ShardDisk::open(&shard, MEMORY).unwrap());
    for name in ["", LOG, ROWS, "log/000000000001.log"] {
        let mode = shard.join(name).metadata().unwrap().permissions().mode();
        assert_eq!(mode & 0o077, 0, "{name}");
    }
}
