//! The data directory: one process at a time, one node, one format.
//!
//! ```text
//! LOCK     locked while in use; names the process
//! node     the name of the node it belongs to
//! format   the format version of the directory; written last, so its presence
//!          means that the directory is set up
//! records/ the engine's files
//! shard/   the log and the rows of the node's replica of the shard
//! uses     when clients have last used the cached keys; it exists only from a clean stop to the next start
//! events   the recent events, for `quorate events`
//! left     why this node has left the cluster; while it exists, the directory is not opened
//! copy     why this directory was found to be a copy; while it exists, it is not opened
//! restoring  a restore has not finished; while it exists, the directory is not opened
//! records-kept-1/, shard-kept-1/ …  the files from earlier memberships; nothing reads them
//! ```

mod decommissioned;
mod format;
mod lock;
mod ownership;
mod restoration;
mod separation;
mod unused;

use std::fs::{DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

pub use decommissioned::Readmission;
pub use format::FormatMarker;
use lock::{DirectoryLock, take_lock};
use quorate_core::dynamo::node_id::NodeId;
use quorate_core::dynamo::ring::Level;
pub use restoration::{Restoration, create_empty};
pub use separation::{Separation, SeparationError};
pub use unused::{META_ACCEPTOR, META_FOUNDING, META_RING, META_SHARD, is_unused_ring};

use super::engine::ADVICE;
use crate::Place;

const LOCK: &str = "LOCK";
const NODE: &str = "node";
const FORMAT: &str = "format";
const RECORDS: &str = "records";
const SHARD: &str = "shard";
const USES: &str = "uses";
const EVENTS: &str = "events";
const LEFT: &str = "left";
const COPY: &str = "copy";
/// How the names begin that file systems, file servers and file managers put into an empty directory.
const LITTER: [&str; 10] = [
    "lost+found",
    ".nfs",
    ".snap",
    ".zfs",
    "@eaDir",
    ".DS_Store",
    "._",
    "Thumbs.db",
    ".keep",
    ".gitkeep",
];

/// A data directory, locked until this value is dropped.
#[derive(Debug)]
pub struct DataDirectory {
    path: PathBuf,
    /// The new path of an unused store that belonged to another node name.
    decommissioned: Option<PathBuf>,
    lock: DirectoryLock,
}

/// Why a data directory cannot be used, for the operator.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct DirectoryError(String);

impl DirectoryError {
    fn damaged(path: &Path) -> Self {
        Self(format!(
            "{} of this node is damaged; {ADVICE}",
            path.display()
        ))
    }
}

impl DataDirectory {
    /// Locks the directory, and initialises it if it is new or empty. An unused directory of
    /// another node name counts as new. Other processes are shown `pid` as the lock's holder.
    pub fn open(path: &Path, node: &NodeId, pid: u32) -> Result<Self, DirectoryError> {
        check_mounted(path)?;
        create_private(path).map_err(io_error("create", path))?;
        restoration::refuse_unfinished(path)?;
        refuse_foreign(path)?;
        let lock = take_lock(path, node, pid)?;
        match read_if_there(&path.join(FORMAT))? {
            Some(text) => drop(format::check(path, &text)?),
            None => set_up(path, node)?,
        }
        let decommissioned = check_node(path, node)?;
        let at = path.display();
        if let Some(why) = Self::why_left(path)? {
            // The note ends with the same advice, but without the path.
            let why = why.split(';').next().unwrap_or_default();
            return Err(DirectoryError(format!(
                "data directory {at}: {why}; its data is kept there but no longer used. To join \
                 as a new member with the same name: quorate cluster rejoin --data-dir {at}"
            )));
        }
        if let Some(why) = read_if_there(&path.join(COPY))? {
            return Err(Self::refused_copy(path, why.trim_end()));
        }
        Ok(Self {
            path: path.to_owned(),
            decommissioned,
            lock,
        })
    }

    /// The new path of an unused store that belonged to another node name, if there was one.
    pub fn decommissioned(&self) -> Option<&Path> {
        self.decommissioned.as_deref()
    }

    /// The directory's location, for detecting copies.
    pub fn place(&self) -> Result<Place, DirectoryError> {
        let lock = self.lock.file.metadata();
        lock.map(|lock| Place::of(&lock))
            .map_err(io_error("inspect", &self.path.join(LOCK)))
    }

    /// Where the engine keeps its files.
    pub fn records(&self) -> PathBuf {
        self.path.join(RECORDS)
    }

    /// Where a replica of the shard keeps its files in the data directory at `path`.
    pub fn shard(path: &Path) -> PathBuf {
        path.join(SHARD)
    }

    /// The files and directories that hold records, keys or events, also of earlier memberships.
    pub fn contents(&self) -> impl Iterator<Item = PathBuf> + use<> {
        let entries = std::fs::read_dir(&self.path)
            .into_iter()
            .flatten()
            .flatten();
        let entries = entries.filter(|entry| {
            let name = entry.file_name();
            let is_named = |start: &&str| name.to_string_lossy().starts_with(start);
            [RECORDS, SHARD, USES, EVENTS].iter().any(is_named)
        });
        entries.map(|entry| entry.path())
    }

    /// The file for the order in which the cached keys were used.
    pub fn uses(&self) -> PathBuf {
        self.path.join(USES)
    }

    /// The file for the node's recent events.
    pub fn events(&self) -> PathBuf {
        self.path.join(EVENTS)
    }
}

/// Creates a missing directory with access for its owner only. The engine does not set file modes
/// itself.
fn create_private(path: &Path) -> io::Result<()> {
    check_links(path)?;
    if let Some(file) = path.ancestors().find(|one| one.exists() && !one.is_dir()) {
        let why = format!("{} is not a directory", file.display());
        return Err(io::Error::new(io::ErrorKind::NotADirectory, why));
    }
    if let Some(parent) = path.parent() {
        std::fs::create_dir_all(parent)?;
    }
    match DirBuilder::new().mode(0o700).create(path) {
        Err(why) if why.kind() == io::ErrorKind::AlreadyExists && path.is_dir() => Ok(()),
        created => created,
    }
}

/// Refuses a path that leads through a link whose target is missing. The system reports that as
/// "File exists" or "No such file". The target is never created, since it may belong on another disk.
pub fn check_links(path: &Path) -> io::Result<()> {
    // With a slash at its end, a path names the target instead of the link.
    for link in path.components().as_path().ancestors() {
        if let (Ok(target), Ok(false)) = (link.read_link(), link.try_exists()) {
            return Err(io::Error::other(format!(
                "{} is a link to {}, which does not exist; mount its disk, or correct the link",
                link.display(),
                target.display()
            )));
        }
    }
    Ok(())
}

/// Refuses a data directory that is on a missing disk, or whose records or shard are.
pub fn check_mounted(path: &Path) -> Result<(), DirectoryError> {
    let checked = [RECORDS, SHARD]
        .iter()
        .try_for_each(|name| check_links(&path.join(name)));
    checked.map_err(io_error("open data directory", path))
}

/// Adds the operation and the path to an I/O error.
fn io_error(doing: &str, path: &Path) -> impl FnOnce(io::Error) -> DirectoryError {
    move |why| DirectoryError(format!("cannot {doing} {}: {why}", path.display()))
}

/// A directory without a format file may hold only [`LITTER`] and the remains of an interrupted
/// set-up.
fn refuse_foreign(path: &Path) -> Result<(), DirectoryError> {
    if read_if_there(&path.join(FORMAT))?.is_some() {
        return Ok(());
    }
    let mut ours: Vec<String> = [LOCK, NODE, FORMAT, USES, EVENTS].map(str::to_owned).into();
    ours.extend([NODE, FORMAT, EVENTS].map(|name| format!("{name}.new")));
    for entry in std::fs::read_dir(path).map_err(io_error("list", path))? {
        let name = entry.map_err(io_error("list", path))?.file_name();
        let found = name.to_string_lossy().into_owned();
        if !ours.contains(&found) && !LITTER.iter().any(|litter| found.starts_with(litter)) {
            return Err(DirectoryError(format!(
                "{} is not a quorate data directory: it holds {found:?}; give --data-dir an empty \
                or new directory",
                path.display()
            )));
        }
    }
    Ok(())
}

fn set_up(path: &Path, node: &NodeId) -> Result<(), DirectoryError> {
    let format = format::text(Level::Plain);
    for (name, text) in [(NODE, format!("{node}\n")), (FORMAT, format)] {
        let at = path.join(name);
        write_whole(&at, &text)?;
        sync(path)?;
    }
    Ok(())
}

/// Syncs a directory's entries.
fn sync(path: &Path) -> Result<(), DirectoryError> {
    let synced = File::open(path).and_then(|directory| directory.sync_all());
    synced.map_err(io_error("sync", path))
}

/// Writes a file atomically.
pub fn write_whole(at: &Path, text: &str) -> Result<(), DirectoryError> {
    let new = at.with_extension("new");
    let write = || {
        let mut file = File::create(&new)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        std::fs::rename(&new, at)
    };
    write().map_err(io_error("write", at))
}

fn read_if_there(at: &Path) -> Result<Option<String>, DirectoryError> {
    match std::fs::read_to_string(at) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        // The file was written as UTF-8, so it is damaged.
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            Err(DirectoryError::damaged(at))
        }
        Err(error) => Err(io_error("read", at)(error)),
    }
}

fn remove_if_there(at: &Path) -> Result<(), DirectoryError> {
    if at.exists() {
        std::fs::remove_file(at).map_err(io_error("remove", at))?;
    }
    Ok(())
}

/// Checks that the directory belongs to this node, or takes over an unused one. Returns the new
/// path of the unused store, if any.
fn check_node(path: &Path, node: &NodeId) -> Result<Option<PathBuf>, DirectoryError> {
    let found = name_in(path)?;
    if found == *node {
        return Ok(None);
    }
    if unused::is_unused(path) {
        return unused::take_over(path, node);
    }
    Err(DirectoryError(format!(
        "data directory {} belongs to node {found}, not to {node}; use --name {found}, or give \
        --data-dir another directory",
        path.display()
    )))
}

/// The node that the directory belongs to.
fn name_in(path: &Path) -> Result<NodeId, DirectoryError> {
    let at = path.join(NODE);
    let name = read_if_there(&at)?.and_then(|name| NodeId::new(name.trim_end()).ok());
    name.ok_or_else(|| DirectoryError::damaged(&at))
}

#[cfg(test)]
mod tests {
    use quorate_core::dynamo::key::Key;
    use tempfile::TempDir;

    use super::*;
    use crate::{Engine, FjallEngine, Mutation, Sync};

    fn node(name: &str) -> NodeId {
        NodeId::new(name).unwrap()
    }

    fn open(dir: &TempDir, name: &str) -> Result<DataDirectory, String> {
        DataDirectory::open(dir.path(), &node(name), 42).map_err(|error| error.to_string())
    }

    #[test]
    fn a_file_in_the_path_is_named() {
        let refused = DataDirectory::open(Path::new("/dev/null/x"), &node("n1"), 42).unwrap_err();
        assert!(
            refused
                .to_string()
                .ends_with("/dev/null is not a directory")
        );
    }

    #[test]
    fn a_link_to_a_missing_disk_is_named_and_works_once_the_disk_is_there() {
        let (dir, n1) = (TempDir::new().unwrap(), node("n1"));
        let [link, disk, split] = ["link", "disk", "split"].map(|name| dir.path().join(name));
        drop(DataDirectory::open(&split, &n1, 1).unwrap());
        for at in [&link, &split.join(RECORDS)] {
            std::os::unix::fs::symlink(&disk, at).unwrap();
        }
        let mut errors = vec![create_empty(&link.join("")).unwrap_err().to_string()];
        for path in [&link, &link.join(""), &link.join("a/b"), &split] {
            errors.extend([
                DataDirectory::open(path, &n1, 1).unwrap_err().to_string(),
                DataDirectory::readmission(path, 1).unwrap_err().to_string(),
                (DataDirectory::separate(path, &n1, 1).unwrap_err()).to_string(),
            ]);
        }
        let cause = format!("is a link to {}, which does not exist", disk.display());
        assert!(errors.iter().all(|one| one.contains(&cause)), "{errors:#?}");
        std::fs::create_dir(&disk).unwrap();
        DataDirectory::open(&link, &n1, 1).unwrap();
    }

    #[track_caller]
    fn refused(dir: &TempDir, name: &str, expected: &str) {
        let text = open(dir, name).unwrap_err();
        assert!(text.contains(expected), "{text}");
        assert!(text.contains(dir.path().to_str().unwrap()), "{text}");
    }

    #[test]
    fn a_directory_is_made_and_opened_again_by_its_node() {
        let dir = TempDir::new().unwrap();
        let inner = dir.path().join("a/b");
        for _ in 0..2 {
            let opened = DataDirectory::open(&inner, &node("n1"), 1).unwrap();
            assert!(opened.records().starts_with(&inner));
        }
    }

    #[test]
    fn a_directory_in_use_is_refused_and_the_holder_named() {
        let dir = TempDir::new().unwrap();
        let held = open(&dir, "n1").unwrap();
        refused(&dir, "n1", "in use by process 42 (node n1)");
        refused(&dir, "n2", "in use by process 42 (node n1)");
        drop(held);
        assert!(open(&dir, "n1").is_ok());
    }

    #[test]
    fn a_lock_names_its_last_holder_alone() {
        let dir = TempDir::new().unwrap();
        for pid in [1_000_000, 7, 42] {
            let held = DataDirectory::open(dir.path(), &node("n1"), pid).unwrap();
            let text = std::fs::read_to_string(dir.path().join(LOCK)).unwrap();
            assert_eq!(text, format!("process {pid} (node n1)\n"));
            drop(held);
        }
    }

    #[test]
    fn a_directory_of_another_node_is_refused_and_named() {
        let dir = TempDir::new().unwrap();
        let opened = open(&dir, "n1").unwrap();
        let engine = FjallEngine::open(&opened.records()).unwrap();
        let key = Key::new("k".into()).unwrap();
        let record = Mutation::Put(key.hash().partition(), key, "v".into());
        engine.commit(vec![record], Sync::Disk).unwrap();
        drop((engine, opened));
        refused(&dir, "n2", "belongs to node n1, not to n2");
        assert!(open(&dir, "n1").is_ok());
    }

    #[test]
    fn formats_that_cannot_be_read_are_refused() {
        let dir = TempDir::new().unwrap();
        drop(open(&dir, "n1").unwrap());
        let rows = [
            ("quorate data directory, format 8\n", "has format 8"),
            ("quorate data directory, format x\n", "damaged"),
            ("", "damaged"),
        ];
        for (text, expected) in rows {
            std::fs::write(dir.path().join(FORMAT), text).unwrap();
            refused(&dir, "n1", expected);
        }
    }

    #[test]
    fn a_directory_of_something_else_is_refused_and_left_alone() {
        let dir = TempDir::new().unwrap();
        std::fs::write(dir.path().join("thesis.tex"), "x").unwrap();
        refused(&dir, "n1", "thesis.tex");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_set_up_that_was_cut_short_is_finished() {
        let dir = TempDir::new().unwrap();
        std::fs::write(dir.path().join(LOCK), "process 1").unwrap();
        std::fs::write(dir.path().join(NODE), "n1\n").unwrap();
        std::fs::write(dir.path().join("format.new"), "quo").unwrap();
        assert!(open(&dir, "n1").is_ok());
    }

    #[test]
    fn a_directory_counts_as_empty_with_the_entries_that_file_systems_add() {
        let dir = TempDir::new().unwrap();
        for folder in ["lost+found", ".snapshot"] {
            std::fs::create_dir(dir.path().join(folder)).unwrap();
        }
        for file in [".nfs0001", ".DS_Store"] {
            std::fs::write(dir.path().join(file), "").unwrap();
        }
        open(&dir, "n1").unwrap();
    }

    #[test]
    fn a_lost_name_file_is_damage() {
        let dir = TempDir::new().unwrap();
        drop(open(&dir, "n1").unwrap());
        std::fs::remove_file(dir.path().join(NODE)).unwrap();
        refused(&dir, "n1", "is damaged; keep the data directory");
    }

    #[test]
    fn what_the_system_refuses_is_told() {
        let dir = TempDir::new().unwrap();
        let file = dir.path().join("file");
        std::fs::write(&file, "x").unwrap();
        let error = DataDirectory::open(&file, &node("n1"), 1).unwrap_err();
        assert!(error.to_string().starts_with("cannot create"), "{error}");
    }
}
