//! Makes a data directory from a node's backup. No node can open it before it is complete.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_core::dynamo::node_id::NodeId;
use quorate_core::dynamo::ring::{ClusterId, Ring};
use quorate_core::wire::backup::{BackupHead, StoredItem};
use quorate_core::wire::ring::decode_ring;

use super::ownership::{give_to_owner, inherit_owner};
use super::separation::separate;
use super::{
    DirectoryError, DirectoryLock, FORMAT, LITTER, LOCK, META_RING, NODE, RECORDS, SHARD,
    create_private, format, io_error, remove_if_there, sync, take_lock, write_whole,
};
use crate::ShardRows;
use crate::engine::Cause;
use crate::shard::backup::ShardLoader;
use crate::{Engine, EngineError, FjallEngine, backup};

/// The file that marks an unfinished restore.
const RESTORING: &str = "restoring";

/// A data directory that is being restored. Dropping it before [`Self::finish`] removes all that
/// was written.
#[derive(Debug)]
pub struct Restoration {
    path: PathBuf,
    node: NodeId,
    /// Whether the directory did not exist before.
    is_new: bool,
    _lock: DirectoryLock,
}

/// Refuses a directory whose restore has not finished.
pub(super) fn refuse_unfinished(path: &Path) -> Result<(), DirectoryError> {
    if !path.join(RESTORING).exists() {
        return Ok(());
    }
    Err(DirectoryError(format!(
        "the restore of data directory {} has not finished; if it was interrupted, empty the \
        directory and run quorate restore again",
        path.display()
    )))
}

/// Creates a directory for its owner only, or checks that the existing one is empty. Returns
/// whether it is new.
pub fn create_empty(path: &Path) -> Result<bool, DirectoryError> {
    let is_new = !path.exists();
    create_private(path).map_err(io_error("create", path))?;
    for entry in std::fs::read_dir(path).map_err(io_error("list", path))? {
        let name = entry.map_err(io_error("list", path))?.file_name();
        let found = name.to_string_lossy();
        if !LITTER.iter().any(|litter| found.starts_with(litter)) {
            return Err(DirectoryError(format!(
                "{} is not empty: it holds {found:?}; give an empty or new directory",
                path.display()
            )));
        }
    }
    if is_new {
        sync(&path.join(".."))?;
    }
    Ok(is_new)
}

impl Restoration {
    /// Locks a new or empty directory.
    pub fn begin(path: &Path, node: &NodeId, pid: u32) -> Result<Self, DirectoryError> {
        refuse_unfinished(path)?;
        let is_missing = |one: &&Path| !one.as_os_str().is_empty() && !one.exists();
        let missing: Vec<&Path> = path.ancestors().take_while(is_missing).collect();
        let is_new = create_empty(path)?;
        for created in missing.into_iter().rev() {
            inherit_owner(created).map_err(io_error("change the owner of", created))?;
        }
        let begun = Self {
            is_new,
            _lock: take_lock(path, node, pid)?,
            path: path.to_owned(),
            node: node.clone(),
        };
        // An empty file needs no block, so this works on a full disk, which is reported later.
        let marker = path.join(RESTORING);
        File::create(&marker).map_err(io_error("create", &marker))?;
        sync(path)?;
        Ok(begun)
    }

    /// Writes the node's items, and returns the cluster of the directory. `heads` are those of all
    /// nodes of the backup. With `separate_as`, it belongs to a separate cluster of that name.
    /// `amend` may change the store, and the rows of the shard if there are any, once they have all items.
    pub fn fill<E: From<DirectoryError>>(
        &self,
        blocks: impl Iterator<Item = Result<Vec<StoredItem>, E>>,
        amend: impl FnOnce(&dyn Engine, Option<Arc<dyn ShardRows>>) -> Result<(), E>,
        heads: &[BackupHead],
        separate_as: Option<&NodeId>,
    ) -> Result<ClusterId, E> {
        let records = self.path.join(RECORDS);
        // The directory above may have existed, and be readable by others.
        create_private(&records).map_err(io_error("create", &records))?;
        let engine = FjallEngine::open(&records).map_err(|why| self.failed(&why.into()))?;
        let mut shard = ShardLoader::new(self.path.join(SHARD));
        for items in blocks {
            let items = shard.take(items?).map_err(|why| self.failed(&why.into()))?;
            backup::load(&engine, items).map_err(|why| self.failed(&why))?;
        }
        let rows = shard.finish().map_err(|why| self.failed(&why.into()))?;
        amend(&engine, rows)?;
        let ring = prepare(&engine, heads, separate_as).map_err(|why| self.failed(&why))?;
        write_whole(&self.path.join(NODE), &format!("{}\n", self.node))?;
        write_whole(&self.path.join(FORMAT), &format::text(ring.level()))?;
        sync(&self.path)?;
        Ok(ring.cluster)
    }

    /// Allows the node to open the filled directory.
    pub fn finish(self) -> Result<(), DirectoryError> {
        give_to_owner(&self.path)
            .map_err(io_error("change the owner of the files in", &self.path))?;
        remove_if_there(&self.path.join(RESTORING))?;
        sync(&self.path)
    }

    fn failed(&self, why: &Cause) -> DirectoryError {
        let at = self.path.display();
        DirectoryError(match why.downcast_ref() {
            Some(EngineError::Full | EngineError::Interrupted(_)) => format!(
                "cannot restore into {at}: its disk is full; free some space or use another disk"
            ),
            Some(_) | None => format!("cannot restore into {at}: {why}"),
        })
    }
}

/// Makes the loaded store ready to start, and returns its ring.
fn prepare(
    engine: &dyn Engine,
    heads: &[BackupHead],
    separate_as: Option<&NodeId>,
) -> Result<Ring, Cause> {
    backup::mark_restored(engine, heads)?;
    if let Some(name) = separate_as {
        separate(engine, name)?;
    }
    Ok(decode_ring(&engine.meta(META_RING)?.unwrap_or_default())?)
}

/// Errors are ignored: the marker goes last, so a directory with remains is still refused.
impl Drop for Restoration {
    fn drop(&mut self) {
        let stays = |name| {
            let folder = self.path.join(name);
            folder.exists() && std::fs::remove_dir_all(folder).is_err()
        };
        if !self.path.join(RESTORING).exists() || stays(RECORDS) || stays(SHARD) {
            return;
        }
        for name in [FORMAT, NODE, LOCK, RESTORING] {
            drop(std::fs::remove_file(self.path.join(name)));
        }
        if self.is_new {
            drop(std::fs::remove_dir(&self.path));
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::dynamo::fixture::id;

    use super::*;
    use crate::DataDirectory;

    #[test]
    fn an_unfinished_restore_is_refused_by_a_node_and_by_another_restore() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("n1");
        let begun = Restoration::begin(&path, &id("n1"), 1).unwrap();
        let by_node = DataDirectory::open(&path, &id("n1"), 2).unwrap_err();
        let by_restore = Restoration::begin(&path, &id("n1"), 3).unwrap_err();
        for refused in [by_node, by_restore] {
            assert!(refused.0.contains("has not finished"), "{refused}");
        }
        drop(begun);
        assert!(!path.exists());
    }
}
