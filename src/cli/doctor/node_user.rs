//! Checks the files of a node with the rights of its user, since root can read every file.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;

use rustix::process::{Gid, Uid, geteuid};

use crate::config::{Config, Settings};

/// Loads the settings and their files as the owner of the data directory. `None` unless this
/// process is root and the owner is another user.
pub(super) fn can_read(settings: Settings, data_dir: &Path) -> Option<Result<String, String>> {
    let owner = data_dir.metadata().ok()?;
    let (uid, gid) = (owner.uid(), owner.gid());
    if !geteuid().is_root() || uid == 0 {
        return None;
    }
    let name = id("-un", uid).unwrap_or_else(|| uid.to_string());
    let groups = id("-G", uid).unwrap_or_else(|| gid.to_string());
    let groups = groups.split(' ').filter_map(|group| group.parse().ok());
    let groups: Vec<Gid> = groups.map(Gid::from_raw).collect();
    // On Linux, each thread has its own user.
    let loading = std::thread::spawn(move || {
        become_user(Uid::from_raw(uid), &groups).map(|()| Config::load(settings).map(drop))
    });
    let user = format!("the user {name}, who owns {},", data_dir.display());
    Some(match loading.join().ok()? {
        Ok(Ok(())) => Ok(format!("{user} can read the node's files")),
        Ok(Err(why)) => Err(format!(
            "{why}; {user} must be able to read it: chown {name} it, and check its directories"
        )),
        Err(why) => Err(format!(
            "root cannot act as {user} to check the node's files: {why}; run quorate doctor as that \
             user"
        )),
    })
}

/// Gives the calling thread the rights of a user. The first group is the primary one.
#[cfg(target_os = "linux")]
fn become_user(user: Uid, groups: &[Gid]) -> io::Result<()> {
    use rustix::thread::{set_thread_gid, set_thread_groups, set_thread_uid};
    set_thread_groups(groups)?;
    set_thread_gid(*groups.first().ok_or(io::ErrorKind::NotFound)?)?;
    Ok(set_thread_uid(user)?)
}

#[cfg(not(target_os = "linux"))]
fn become_user(_user: Uid, _groups: &[Gid]) -> io::Result<()> {
    Err(io::Error::other("this check requires Linux"))
}

/// The output of `id` for a user; `None` if the machine lacks the program or the user.
fn id(option: &str, uid: u32) -> Option<String> {
    let output = Command::new("id").args([option, &uid.to_string()]).output();
    let output = output.ok().filter(|output| output.status.success())?;
    Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
