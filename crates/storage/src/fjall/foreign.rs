//! Files that other programs leave among the engine's: NFS, file managers, editors.
//!
//! The engine takes every entry of some folders for its own, and fails to open if a name is not a
//! number. Such entries are moved to one folder first. Nothing is deleted.

use std::io;
use std::path::{Path, PathBuf};

use crate::EngineError;

/// The folder that receives them. The engine does not look into it.
const FOREIGN: &str = "foreign";

/// Moves foreign entries out of the engine's way. Returns the old and the new path of each.
pub(super) fn move_aside(folder: &Path) -> Result<Vec<(PathBuf, PathBuf)>, EngineError> {
    let broken = |why: String| EngineError::Broken(why.into());
    let found =
        find(folder).map_err(|why| broken(format!("cannot list {}: {why}", folder.display())))?;
    let aside = folder.join(FOREIGN);
    let moved = found.into_iter().map(|from| match move_to(&from, &aside) {
        Ok(to) => Ok((from, to)),
        Err(why) => Err(broken(format!(
            "{} is not a file of this node, and cannot be moved to {}: {why}. The stored data is \
             not affected. Stop any program that has it open, remove it, and restart the node",
            from.display(),
            aside.display()
        ))),
    });
    moved.collect()
}

/// Whether the entry is named by a number, as keyspaces, tables and journals are.
fn is_number(name: Option<&std::ffi::OsStr>) -> bool {
    let name = name.and_then(|name| name.to_str());
    name.is_some_and(|name| name.parse().is_ok_and(|n: u64| n.to_string() == name))
}

/// The folder of a keyspace's blob files.
pub(super) const BLOBS: &str = "blobs";

/// The folders of a keyspace that hold numbered files.
pub(super) const DATA_FOLDERS: [&str; 2] = ["tables", BLOBS];

/// Whether this entry of one of the [`DATA_FOLDERS`] is a table or a blob file.
pub(super) fn is_data_file(path: &Path) -> bool {
    is_number(path.file_name()) && !path.is_dir()
}

fn find(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = entries(folder)?;
    found.retain(|path| {
        let is_like_journal = (path.extension()).is_some_and(|e| e.eq_ignore_ascii_case("jnl"));
        let is_text = path.file_name().is_some_and(|name| name.to_str().is_some());
        !is_text || is_like_journal && !is_number(path.file_stem())
    });
    for keyspace in entries(&folder.join("keyspaces"))? {
        if is_number(keyspace.file_name()) && keyspace.is_dir() {
            for name in DATA_FOLDERS {
                let files = entries(&keyspace.join(name))?;
                found.extend(files.into_iter().filter(|path| !is_data_file(path)));
            }
        } else {
            found.push(keyspace);
        }
    }
    Ok(found)
}

/// The entries of a folder, which may not exist yet.
pub(super) fn entries(folder: &Path) -> io::Result<Vec<PathBuf>> {
    match folder.read_dir() {
        Ok(entries) => entries.map(|entry| Ok(entry?.path())).collect(),
        Err(why) if why.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(why) => Err(why),
    }
}

/// Moves an entry into a new numbered folder of `aside`, so that equal names do not collide.
fn move_to(from: &Path, aside: &Path) -> io::Result<PathBuf> {
    let mut folders = (1_u32..).map(|n| aside.join(n.to_string()));
    let name = from.file_name().unwrap_or_default();
    let is_free = |folder: &PathBuf| folder.join(name).symlink_metadata().is_err();
    let folder = folders.find(is_free).unwrap_or_default();
    std::fs::create_dir_all(&folder)?;
    let to = folder.join(name);
    std::fs::rename(from, &to)?;
    Ok(to)
}

#[cfg(test)]
mod tests {
    use std::ffi::OsStr;
    use std::os::unix::ffi::OsStrExt;

    use quorate_core::dynamo::key::Key;

    use super::*;
    use crate::{Engine, FjallEngine, Mutation, Sync};

    const TABLES: &str = "keyspaces/1/tables";

    fn key(name: &'static str) -> Key {
        Key::new(name.into()).unwrap()
    }

    /// Creates a store with one record in a table, and one in the journal.
    fn store(folder: &Path) {
        let engine = FjallEngine::open(folder).unwrap();
        let put = |key: Key| {
            let put = Mutation::Put(key.hash().partition(), key, "v".into());
            engine.commit(vec![put], Sync::Disk).unwrap();
        };
        put(key("table"));
        let flushed = engine.with(|opened| Ok(opened.records.rotate_memtable_and_wait()?));
        flushed.unwrap();
        put(key("journal"));
    }

    #[test]
    fn files_of_other_programs_are_kept_and_harm_no_record_wherever_they_lie() {
        let files: [&[u8]; 9] = [
            b".nfs0001",
            b".DS_Store",
            b"._0.jnl",
            b"0 (copy).jnl",
            b"0.jnl~",
            b"0~",
            b"00",
            b"Thumbs.db",
            b"caf\xe9",
        ];
        let folders = [
            "",
            "keyspaces",
            "keyspaces/0/tables",
            "keyspaces/1",
            "keyspaces/1/blobs",
            TABLES,
        ];
        let dir = tempfile::tempdir().unwrap();
        store(dir.path());
        let mut left = Vec::new();
        for folder in folders.map(|folder| dir.path().join(folder)) {
            std::fs::create_dir(folder.join("lost+found")).unwrap();
            left.extend(files.map(|name| folder.join(OsStr::from_bytes(name))));
            left.push(folder.join("lost+found/#12"));
        }
        for (n, file) in left.iter().enumerate() {
            std::fs::write(file, n.to_string()).unwrap();
        }
        let engine = FjallEngine::open(dir.path()).unwrap();
        for key in ["table", "journal"].map(key) {
            let record = engine.get(key.hash().partition(), &key).unwrap();
            assert_eq!(record, Some("v".into()));
        }
        for (n, file) in left.iter().enumerate() {
            let now = engine.moved_aside().iter().find_map(|(from, to)| {
                let rest = file.strip_prefix(from).ok()?;
                Some(to.iter().chain(rest).collect::<PathBuf>())
            });
            let text = std::fs::read_to_string(now.as_ref().unwrap_or(file));
            assert_eq!(text.ok(), Some(n.to_string()), "{}", file.display());
        }
    }

    #[test]
    fn a_foreign_file_that_cannot_be_moved_is_named_and_not_called_damage() {
        let dir = tempfile::tempdir().unwrap();
        store(dir.path());
        std::fs::write(dir.path().join(TABLES).join(".nfs0001"), "").unwrap();
        std::fs::write(dir.path().join(FOREIGN), "").unwrap();
        let error = FjallEngine::open(dir.path()).err().unwrap().to_string();
        let is_told = error.contains("tables/.nfs0001 is not a file of this node");
        assert!(is_told && !error.contains("damaged"), "{error}");
    }

    #[test]
    fn a_table_that_was_renamed_is_still_missed() {
        let dir = tempfile::tempdir().unwrap();
        store(dir.path());
        let table = entries(&dir.path().join(TABLES)).unwrap().remove(0);
        std::fs::rename(&table, table.with_extension("bak")).unwrap();
        let opened = FjallEngine::open(dir.path());
        assert!(matches!(opened, Err(EngineError::Damaged(_))));
    }
}
