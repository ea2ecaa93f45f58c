//! Finds out whether the files of a replica are damaged, and makes room for new ones.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use super::{LOG, ROWS, ShardDisk, file_error, sync_folder};
use crate::EngineError;

/// An empty file that asks the next start to read all rows. The log is read at every start.
const SUSPECT: &str = "suspect";
/// The folder for the log and the rows of a damaged replica.
const DAMAGED: &str = "damaged";

/// The directory of a replica.
#[derive(Debug, Clone)]
pub struct ShardFolder(pub PathBuf);

fn remove_folder(path: &Path) -> io::Result<()> {
    match fs::remove_dir_all(path) {
        Err(why) if why.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

impl ShardFolder {
    /// Notes that the replica has failed, for a reason that may be damage.
    pub fn suspect(&self) -> io::Result<()> {
        File::create(self.0.join(SUSPECT)).map(drop)
    }

    /// Reads all rows of a suspected replica, and each one singly too, since a cursor does not read the tables' filters.
    pub fn check(&self, disk: &ShardDisk) -> Result<(), EngineError> {
        let mark = self.0.join(SUSPECT);
        if !mark.exists() {
            return Ok(());
        }
        for row in disk.rows.cursor()? {
            disk.rows.get(&row?.0)?;
        }
        fs::remove_file(&mark).map_err(file_error(&mark))
    }

    /// Moves the log and the rows into a folder. After a crash in between, the replica is still damaged.
    pub fn set_aside(&self) -> Result<(), EngineError> {
        let aside = self.0.join(DAMAGED);
        let moving = || {
            fs::create_dir_all(&aside)?;
            for part in [LOG, ROWS]
                .into_iter()
                .filter(|it| self.0.join(it).exists())
            {
                remove_folder(&aside.join(part))?;
                fs::rename(self.0.join(part), aside.join(part))?;
            }
            sync_folder(&aside)?;
            sync_folder(&self.0)
        };
        moving().map_err(file_error(&self.0))
    }

    pub fn remove_damaged(&self) -> io::Result<()> {
        remove_folder(&self.0.join(DAMAGED))
    }
}
