//! The format file of a data directory. Its number rises with the feature level, so that no program
//! opens records that it would misread.

use std::path::{Path, PathBuf};

use quorate_core::dynamo::ring::Level;

use super::{DataDirectory, DirectoryError, FORMAT, read_if_there, sync, write_whole};

const PREFIX: &str = "quorate data directory, format ";

/// Raises the format of an open data directory. The default is for a node without one.
#[derive(Debug, Clone, Default)]
pub struct FormatMarker(Option<PathBuf>);

impl DataDirectory {
    /// The means to raise this directory's format.
    pub fn marker(&self) -> FormatMarker {
        FormatMarker(Some(self.path.clone()))
    }
}

impl FormatMarker {
    /// Makes programs below the level refuse the directory, durably. Returns whether the format has
    /// changed; it never falls.
    pub fn mark(&self, level: Level) -> Result<bool, DirectoryError> {
        let Some(path) = &self.0 else {
            return Ok(false);
        };
        let found = read_if_there(&path.join(FORMAT))?.unwrap_or_default();
        let rises = check(path, &found)? < number(level);
        if rises {
            write_whole(&path.join(FORMAT), &text(level))?;
        }
        // An earlier attempt may have ended before this step.
        sync(path)?;
        Ok(rises)
    }
}

fn number(level: Level) -> u32 {
    u32::from(level.number()) + 1
}

/// The file's content for a directory of this level.
pub(super) fn text(level: Level) -> String {
    format!("{PREFIX}{}\n", number(level))
}

/// The format that the file's content names, if this program reads it.
pub(super) fn check(path: &Path, text: &str) -> Result<u32, DirectoryError> {
    let (digits, newest) = (text.trim_end().strip_prefix(PREFIX), number(Level::NEWEST));
    match digits.and_then(|digits| digits.parse().ok()) {
        Some(found) if found > newest => Err(DirectoryError(format!(
            "data directory {} has format {found}, and this version of quorate reads formats up \
            to {newest}; start a newer version",
            path.display()
        ))),
        Some(0) | None => Err(DirectoryError::damaged(&path.join(FORMAT))),
        Some(found) => Ok(found),
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::dynamo::fixture::id;
    use tempfile::TempDir;

    use super::*;

    #[test]
    fn the_format_rises_with_the_level_and_never_falls() {
        let dir = TempDir::new().unwrap();
        let rows = [
            (Level::Plain, false, 1),
            (Level::Operations, true, 2),
            (Level::Operations, false, 2),
            (Level::Plain, false, 2),
            (Level::Lifetimes, true, 3),
            (Level::Transactions, true, 4),
            (Level::Handover, true, 5),
            (Level::Strong, true, 6),
            (Level::Shard, true, 7),
        ];
        for (level, rises, format) in rows {
            let opened = DataDirectory::open(dir.path(), &id("n1"), 1).unwrap();
            assert_eq!(opened.marker().mark(level).unwrap(), rises);
            let text = std::fs::read_to_string(dir.path().join(FORMAT)).unwrap();
            assert_eq!(text, format!("quorate data directory, format {format}\n"));
        }
    }
}
