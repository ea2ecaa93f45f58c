//! The data of a former member. It is kept, and never reused automatically.

use std::path::{Path, PathBuf};

use super::{
    DataDirectory, DirectoryError, DirectoryLock, LEFT, RECORDS, SHARD, check_mounted, io_error,
    name_in, read_if_there, remove_if_there, sync, take_lock, write_whole,
};

impl DataDirectory {
    /// Moves the records and the shard aside, records the reason, and returns the records' new path.
    /// The directory cannot be opened again until [`Readmission::carry_out`].
    pub fn retire(&self, why: &str) -> Result<PathBuf, DirectoryError> {
        let kept = free_name(&self.path);
        move_shard_aside(&self.path)?;
        decommission(&self.path, &kept)?;
        write_whole(&self.path.join(LEFT), &format!("{why}\n"))?;
        Ok(kept)
    }

    /// The recorded reason, if the directory's node has left.
    pub fn why_left(path: &Path) -> Result<Option<String>, DirectoryError> {
        let note = read_if_there(&path.join(LEFT))?;
        Ok(note.map(|why| why.trim_end().to_owned()))
    }

    /// Plans the directory's reuse by a new node of the same name. The result holds its lock.
    pub fn readmission(path: &Path, pid: u32) -> Result<Readmission, DirectoryError> {
        check_mounted(path)?;
        let node = name_in(path)?;
        let lock = take_lock(path, &node, pid)?;
        let has_records = path.join(RECORDS).exists();
        Ok(Readmission {
            name: node.to_string(),
            kept: has_records.then(|| free_name(path)),
            path: path.to_owned(),
            _lock: lock,
        })
    }
}

/// A directory that a new node of the same name is about to reuse.
#[derive(Debug)]
pub struct Readmission {
    /// The node.
    pub name: String,
    /// The subdirectory for the old data; `None` if there is none.
    pub kept: Option<PathBuf>,
    path: PathBuf,
    _lock: DirectoryLock,
}

impl Readmission {
    /// Moves the old data aside, and allows the directory to be opened again.
    pub fn carry_out(&self) -> Result<(), DirectoryError> {
        move_shard_aside(&self.path)?;
        if let Some(kept) = &self.kept {
            decommission(&self.path, kept)?;
        }
        remove_if_there(&self.path.join(LEFT))
    }
}

/// Moves the shard's files, if there are any, to the first free name after `shard-kept-`. They move before the records,
/// so that a crash cannot leave an old replica to a new member.
pub(super) fn move_shard_aside(path: &Path) -> Result<(), DirectoryError> {
    let shard = path.join(SHARD);
    if !shard.exists() {
        return Ok(());
    }
    let kept = first_free(path, SHARD);
    std::fs::rename(&shard, kept).map_err(io_error("move aside", &shard))?;
    sync(path)
}

/// The first free name after `records-kept-`.
pub(super) fn free_name(path: &Path) -> PathBuf {
    first_free(path, RECORDS)
}

fn first_free(path: &Path, folder: &str) -> PathBuf {
    let mut names = (1_u32..).map(|n| path.join(format!("{folder}-kept-{n}")));
    let kept = names.find(|name| !name.exists());
    kept.unwrap_or_else(|| path.join(format!("{folder}-kept")))
}

pub(super) fn decommission(path: &Path, kept: &Path) -> Result<(), DirectoryError> {
    let records = path.join(RECORDS);
    std::fs::rename(&records, kept).map_err(io_error("move aside", &records))?;
    sync(path)
}

#[cfg(test)]
mod tests {
    use quorate_core::dynamo::node_id::NodeId;
    use tempfile::TempDir;

    use super::*;

    #[test]
    fn the_shard_moves_aside_whenever_the_records_do() {
        let node = NodeId::new("n1").unwrap();
        let ways: [fn(DataDirectory); 4] = [
            |opened| drop(opened.retire("n1 has left").unwrap()),
            |opened| opened.begin_anew(&NodeId::new("n1").unwrap()).unwrap(),
            |opened| {
                let path = opened.path.clone();
                drop(opened);
                DataDirectory::readmission(&path, 1)
                    .unwrap()
                    .carry_out()
                    .unwrap();
            },
            |opened| {
                let path = opened.path.clone();
                drop(opened);
                DataDirectory::open(&path, &NodeId::new("n2").unwrap(), 1).unwrap();
            },
        ];
        for way in ways {
            let dir = TempDir::new().unwrap();
            let opened = DataDirectory::open(dir.path(), &node, 1).unwrap();
            let shard = DataDirectory::shard(dir.path());
            std::fs::create_dir(opened.records()).unwrap();
            std::fs::create_dir_all(shard.join("log")).unwrap();
            assert!(opened.contents().any(|path| path == shard));
            way(opened);
            assert!(!shard.exists() && dir.path().join("shard-kept-1/log").exists());
        }
    }

    #[test]
    fn a_directory_that_has_left_keeps_its_data_and_is_opened_only_after_it_is_readmitted() {
        let dir = TempDir::new().unwrap();
        let node = NodeId::new("n1").unwrap();
        let opened = DataDirectory::open(dir.path(), &node, 1).unwrap();
        std::fs::create_dir(opened.records()).unwrap();
        std::fs::write(opened.records().join("0.jnl"), "data").unwrap();
        let why = "n1 left the cluster in epoch 7; to bring it back: quorate cluster rejoin";
        let kept = opened.retire(why).unwrap();
        drop(opened);
        assert_eq!(std::fs::read(kept.join("0.jnl")).unwrap(), b"data");
        let refused = DataDirectory::open(dir.path(), &node, 1)
            .unwrap_err()
            .to_string();
        assert!(refused.contains("left the cluster in epoch 7"), "{refused}");
        assert_eq!(refused.matches("rejoin").count(), 1, "{refused}");
        assert!(
            refused.contains("quorate cluster rejoin --data-dir"),
            "{refused}"
        );
        let again = DataDirectory::readmission(dir.path(), 1).unwrap();
        assert_eq!((again.name.as_str(), &again.kept), ("n1", &None));
        drop(again);
        let refused = DataDirectory::open(dir.path(), &node, 1);
        assert!(refused.is_err(), "nothing was done yet");
        let again = DataDirectory::readmission(dir.path(), 1).unwrap();
        again.carry_out().unwrap();
        drop(again);
        let again = DataDirectory::open(dir.path(), &node, 1).unwrap();
        assert!(!again.records().exists() && kept.exists());
        std::fs::create_dir(again.records()).unwrap();
        let in_use = DataDirectory::readmission(dir.path(), 1)
            .unwrap_err()
            .to_string();
        assert!(in_use.contains("in use"), "{in_use}");
        drop(again);
        let second = DataDirectory::readmission(dir.path(), 1).unwrap();
        second.carry_out().unwrap();
        let second = second.kept.unwrap();
        assert!(second != kept && second.exists() && kept.exists());
    }
}
