//! Secrets that come from files: trimmed, checked, and never shown.

use std::fmt;
use std::path::Path;

use quorate_core::text;

use super::permissions::restriction;

/// Shortest secret in bytes.
pub const MIN_SECRET_BYTES: usize = 16;

/// A shorter secret can be guessed offline from a recorded clock.
const GOOD_SECRET_BYTES: usize = 32;

/// Secret bytes. `Debug` hides them.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(Box<[u8]>);

impl Secret {
    /// The default secret for nodes on one machine. It protects nothing.
    pub fn development() -> Self {
        Self::from(b"quorate development secret for loopback only".as_slice())
    }

    /// The bytes, to compare or derive from them.
    pub fn expose(&self) -> &[u8] {
        &self.0
    }
}

impl AsRef<[u8]> for Secret {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl From<&[u8]> for Secret {
    fn from(bytes: &[u8]) -> Self {
        Self(bytes.into())
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(…)")
    }
}

/// Reads a file that holds one secret.
pub fn read_one(flag: &str, path: &Path) -> Result<Secret, String> {
    let mut secrets = read_lines(flag, path)?;
    match (secrets.pop(), secrets.is_empty()) {
        (Some(only), true) => Ok(only),
        _ => Err(format!("{flag} {}: must be one line", path.display())),
    }
}

/// Reads a file of secrets, one a line, at least one. The first is the one in use; the others are
/// valid too.
pub fn read_lines(flag: &str, path: &Path) -> Result<Vec<Secret>, String> {
    let refused = |why: &dyn fmt::Display| format!("{flag} {}: {why}", path.display());
    let bytes = std::fs::read(path).map_err(|why| refused(&why))?;
    let text = text::without_mark(&bytes).map_err(|why| refused(&why))?;
    let lines = text.trim_ascii().split(|byte| *byte == b'\n');
    let lines = (1..).zip(lines.map(<[u8]>::trim_ascii));
    let secrets = lines.filter(|(line, secret)| *line == 1 || !secret.is_empty());
    let secret = |(line, secret): (usize, &[u8])| {
        if secret.len() < MIN_SECRET_BYTES {
            let bytes = secret.len();
            let why =
                format!("line {line} has {bytes} bytes, but must have at least {MIN_SECRET_BYTES}");
            return Err(refused(&why));
        }
        if !secret.iter().all(u8::is_ascii_graphic) {
            return Err(refused(&format!(
                "line {line} must be printable ASCII without spaces"
            )));
        }
        // The holder of a secret that was commented out could guess the line.
        if secret.starts_with(b"#") && text.trim_ascii().contains(&b'\n') {
            return Err(refused(&format!(
                "line {line} begins with #, but this file has no comments: remove the line"
            )));
        }
        Ok(Secret::from(secret))
    };
    secrets.map(secret).collect()
}

/// The trimmed lines of a file that has failed to load. A line that is not UTF-8 is empty, and an
/// unreadable file has no text.
pub(super) fn readable_lines(path: &Path) -> Vec<String> {
    let bytes = std::fs::read(path).unwrap_or_default();
    let text = text::without_mark(&bytes).unwrap_or_default();
    let lines = text.split(|byte| *byte == b'\n').map(str::from_utf8);
    let lines = lines.map(|line| line.unwrap_or_default().trim().to_owned());
    lines.collect()
}

/// A notice if others on the machine can read a file.
pub fn is_open(flag: &str, path: &Path) -> Option<String> {
    let command = restriction(path).filter(|_| !is_mounted_for_us(path))?;
    let path = path.display();
    Some(format!(
        "{flag} {path} can be read by other users: restrict it with {command}"
    ))
}

/// The warnings about secrets that are valid, but weak or probably not meant as secrets.
pub(super) fn warnings(secrets: &[Secret]) -> Vec<String> {
    let mut warnings = Vec::new();
    if secrets.iter().any(|secret| secret.0.starts_with(b"#")) {
        let warning = "the secret begins with #, and this file has no comments, so it is in use: \
            replace it on all nodes at once, since no other secret can stand beside it";
        warnings.push(warning.to_owned());
    }
    if secrets
        .iter()
        .any(|secret| secret.0.len() < GOOD_SECRET_BYTES)
    {
        warnings.push(format!(
            "a secret has fewer than {GOOD_SECRET_BYTES} characters, and can be guessed: generate \
             one with openssl rand -hex 32. Running nodes stay in contact only if you finish each \
             step on all of them before the next: add it as the last line, move it to the top, \
             and remove the old secret"
        ));
    }
    warnings
}

/// Whether the file is on a read-only in-memory mount, as the secrets of Kubernetes, Swarm and
/// systemd are. Only processes with that mount can read it, so its mode does not matter. A file on
/// a disk is visible to other users, even if a container mounts it read-only.
#[cfg(target_os = "linux")]
fn is_mounted_for_us(path: &Path) -> bool {
    use rustix::fs::{FsWord, StatVfsMountFlags, statfs, statvfs};
    /// The Linux magic numbers of the in-memory file systems tmpfs and ramfs.
    const IN_MEMORY: [FsWord; 2] = [0x0102_1994, 0x8584_58F6];
    let in_memory = statfs(path).is_ok_and(|of| IN_MEMORY.contains(&of.f_type));
    let read_only = |flags: StatVfsMountFlags| flags.contains(StatVfsMountFlags::RDONLY);
    in_memory && statvfs(path).is_ok_and(|of| read_only(of.f_flag))
}

#[cfg(not(target_os = "linux"))]
fn is_mounted_for_us(_path: &Path) -> bool {
    false
}
