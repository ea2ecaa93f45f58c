//! Keeps files from other users. For those that they can read, it finds the command that restricts
//! them without locking the node out.

use std::fs::Permissions;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use quorate_core::text::quoted;
use rustix::fs::Mode;
use rustix::process::{getegid, geteuid, getgroups, umask};

/// The user that runs a node.
#[derive(Debug)]
struct NodeUser {
    id: u32,
    group: u32,
    other_groups: Vec<u32>,
}

/// The owner, group and mode of a file or directory.
#[derive(Debug, Clone, Copy)]
struct Ownership {
    user: u32,
    group: u32,
    mode: u32,
    is_directory: bool,
}

/// Makes every file and directory that this process and its children create private to their owner.
pub fn create_only_private_files() {
    umask(Mode::RWXG | Mode::RWXO);
}

/// Makes a file or directory private to its owner if it needs a [`restriction`]. Returns whether it
/// has changed. Only the owner and root can do this.
pub fn restrict(path: &Path) -> bool {
    let open = restriction(path).and_then(|_| path.metadata().ok());
    open.is_some_and(|file| {
        let private = Permissions::from_mode(file.mode() & 0o7700);
        std::fs::set_permissions(path, private).is_ok()
    })
}

/// The shell command that restricts a file or directory to this thread's user. `None` if only that
/// user and its own group have access.
pub fn restriction(path: &Path) -> Option<String> {
    let file = path.metadata().ok()?;
    let ownership = Ownership {
        user: file.uid(),
        group: file.gid(),
        mode: file.mode(),
        is_directory: file.is_dir(),
    };
    let other_groups = getgroups().unwrap_or_default().into_iter();
    let user = NodeUser {
        id: geteuid().as_raw(),
        group: getegid().as_raw(),
        other_groups: other_groups.map(rustix::process::Gid::as_raw).collect(),
    };
    user.restriction(ownership, &quoted(&path.to_string_lossy()))
}

impl NodeUser {
    fn restriction(&self, file: Ownership, path: &str) -> Option<String> {
        let is_owner = self.id == file.user || self.id == 0;
        let is_own_group =
            self.group == file.group || !is_owner && self.other_groups.contains(&file.group);
        let strangers = if is_own_group { 0o007 } else { 0o077 };
        let (private, shared) = if file.is_directory {
            ("700", "770")
        } else {
            ("600", "640")
        };
        (file.mode & strangers != 0).then(|| match (is_owner, is_own_group) {
            (true, _) => format!("chmod {private} {path}"),
            (false, true) => format!("chmod {shared} {path}"),
            (false, false) => format!("chown {} {path} && chmod {private} {path}", self.id),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advised_command_leaves_the_node_its_access() {
        let node = NodeUser {
            id: 100,
            group: 100,
            other_groups: vec![200],
        };
        let rows = [
            (100, 100, 0o600, false, None),
            (100, 100, 0o640, false, None),
            (0, 100, 0o640, false, None),
            (0, 200, 0o640, false, None),
            (0, 200, 0o2770, true, None),
            (100, 200, 0o640, false, Some("chmod 600 f")),
            (100, 100, 0o604, false, Some("chmod 600 f")),
            (100, 100, 0o755, true, Some("chmod 700 f")),
            (0, 100, 0o644, false, Some("chmod 640 f")),
            (0, 200, 0o2775, true, Some("chmod 770 f")),
            (0, 0, 0o644, false, Some("chown 100 f && chmod 600 f")),
            (0, 0, 0o777, true, Some("chown 100 f && chmod 700 f")),
        ];
        for (user, group, mode, is_directory, want) in rows {
            let file = Ownership {
                user,
                group,
                mode,
                is_directory,
            };
            assert_eq!(node.restriction(file, "f").as_deref(), want, "{file:?}");
        }
    }

    #[test]
    fn a_shell_runs_the_advised_command_on_any_path() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("the node's secret");
        std::fs::write(&file, "").unwrap();
        std::fs::set_permissions(&file, std::os::unix::fs::PermissionsExt::from_mode(0o644))
            .unwrap();
        let mut shell = std::process::Command::new("sh");
        shell.args(["-c", &restriction(&file).unwrap()]);
        assert!(shell.status().unwrap().success());
        assert_eq!(restriction(&file), None);
    }
}
