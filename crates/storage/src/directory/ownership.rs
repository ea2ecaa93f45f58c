//! Gives the files that root has created in a data directory to the directory's owner, who runs the node.
//!
//! That user can change the directory meanwhile. A link that the user plants there must not make this code change the
//! owner of other users' files.

use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::{MetadataExt, fchown, lchown};
use std::path::Path;

use rustix::fs::{Dir, Mode, OFlags, open, openat};
use rustix::io::Errno;
use rustix::process::geteuid;

use super::{COPY, EVENTS, FORMAT, LEFT, LOCK, NODE, RECORDS, SHARD, USES};

const ROOT: u32 = 0;

/// Gives a directory that root has just created to the owner of its parent.
pub(super) fn inherit_owner(path: &Path) -> io::Result<()> {
    let parent = path.join("..").metadata()?;
    if !geteuid().is_root() || parent.uid() == ROOT {
        return Ok(());
    }
    lchown(path, Some(parent.uid()), Some(parent.gid()))
}

/// Gives the node's files in a data directory to the directory's owner. It does nothing unless this process runs as
/// root and the directory belongs to another user.
pub(super) fn give_to_owner(path: &Path) -> io::Result<()> {
    let directory = open_directory(path)?;
    let owner = directory.metadata()?;
    if !geteuid().is_root() || owner.uid() == ROOT {
        return Ok(());
    }
    give(&directory, &owner, |name| {
        [LOCK, NODE, FORMAT, LEFT, COPY, USES].contains(&name)
            || [RECORDS, SHARD, EVENTS]
                .iter()
                .any(|it| name.starts_with(it))
    })?;
    // The records may be on another disk.
    let records = path.join(RECORDS);
    if records.is_symlink() {
        let records = open_directory(&records)?;
        if records.metadata()?.uid() == owner.uid() {
            give(&records, &owner, |_| true)?;
        }
    }
    Ok(())
}

fn open_directory(path: &Path) -> io::Result<File> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    Ok(open(path, flags, Mode::empty())?.into())
}

/// Changes the owner of the chosen entries, and of all below them.
fn give(directory: &File, owner: &Metadata, is_chosen: fn(&str) -> bool) -> io::Result<()> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    for entry in Dir::read_from(directory)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy();
        if name == "." || name == ".." || !is_chosen(&name) {
            continue;
        }
        let file = match openat(directory, entry.file_name(), flags, Mode::empty()) {
            // It is a link, or the engine has just removed it.
            Err(Errno::LOOP | Errno::NOENT) => continue,
            opened => File::from(opened?),
        };
        let about = file.metadata()?;
        if about.uid() == ROOT && (about.is_dir() || about.nlink() == 1) {
            fchown(&file, Some(owner.uid()), Some(owner.gid()))?;
        }
        if about.is_dir() {
            give(&file, owner, |_| true)?;
        }
    }
    Ok(())
}
