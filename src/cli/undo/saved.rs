//! The file with the values that an undo replaces: a head, and the lines of an export in the order of their keys.
//! A key that was absent has no values. The later parts of huge keys follow at the end.

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead, BufReader, BufWriter, Seek, SeekFrom, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::cli::key_parts::ListedRecord;
use crate::text::without_mark;
use crate::wire::export::ExportLine;

/// The first line.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SavedHead {
    #[serde(rename = "undo_of")]
    pub(super) prefix: String,
    /// The number of lines after the head, one for each key.
    pub(super) keys: usize,
}

/// Reads the remaining lines of a file, and yields each with its key. Blank lines are skipped.
pub(super) fn keyed_lines(file: &File) -> impl Iterator<Item = io::Result<(Vec<u8>, String)>> {
    let lines = BufReader::new(file).lines().zip(2..);
    let lines = lines.filter(|(line, _)| !line.as_ref().is_ok_and(|line| line.trim().is_empty()));
    lines.map(|(line, number)| {
        let line = line?;
        let key = ExportLine::checked(line.as_bytes()).map(|it| it.key).ok();
        let key = key
            .or_else(|| Some(ListedRecord::huge(&line)?.key().clone()))
            .and_then(|it| it.bytes());
        let damaged = || io::Error::other(format!("line {number} is damaged or cut off"));
        Ok((key.ok_or_else(damaged)?, line))
    })
}

/// Checks a whole file, and copies its line for each key to one file, and the later parts to another.
pub(super) fn open(path: &Path, copies: [&File; 2]) -> io::Result<SavedHead> {
    let (mut file, mut first) = (File::open(path)?, Vec::new());
    let start = SeekFrom::Start(BufReader::new(&file).read_until(b'\n', &mut first)? as u64);
    let head = serde_json::from_slice::<SavedHead>(without_mark(&first)?).ok();
    let head =
        head.ok_or_else(|| io::Error::other("it is not a file that quorate undo has saved"))?;
    let (mut count, mut last) = (0, Vec::new());
    file.seek(start)?;
    let [mut lines, mut parts] = copies.map(BufWriter::new);
    for line in keyed_lines(&file) {
        let (key, line) = line?;
        if ExportLine::checked(line.as_bytes()).is_ok_and(|it| it.from > Some(0)) {
            writeln!(parts, "{line}")?;
            continue;
        }
        writeln!(lines, "{line}")?;
        if key <= last || !key.starts_with(head.prefix.as_bytes()) {
            return Err(io::Error::other(
                "its keys are not the saved ones in their order",
            ));
        }
        (count, last) = (count + 1, key);
    }
    if count != head.keys {
        return Err(io::Error::other(format!(
            "it has {count} of its {} keys. If you have removed lines, correct the number in the first one",
            head.keys
        )));
    }
    lines.rewind()?;
    parts.rewind().map(|()| head)
}

/// Writes and syncs a new file that only its owner can read. Omits the lines whose indexes are in `left_out`.
pub(super) fn save(
    path: &Path,
    mut head: SavedHead,
    [mut lines, mut parts]: [&File; 2],
    left_out: &BTreeSet<usize>,
) -> io::Result<()> {
    let mut options = OpenOptions::new();
    let mut file = BufWriter::new(
        options
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(path)?,
    );
    head.keys -= left_out.len();
    writeln!(file, "{}", serde_json::to_string(&head)?)?;
    lines.rewind()?;
    let lines = BufReader::new(lines).lines().enumerate();
    for (_, line) in lines.filter(|(place, _)| !left_out.contains(place)) {
        writeln!(file, "{}", line?)?;
    }
    parts.rewind()?;
    io::copy(&mut parts, &mut file)?;
    file.into_inner()?.sync_all()?;
    File::open(path.canonicalize()?.parent().unwrap_or(path))?.sync_all()
}

/// Like [`save`], but replaces an existing file.
pub(super) fn save_again(
    path: &Path,
    head: SavedHead,
    lines: [&File; 2],
    left_out: &BTreeSet<usize>,
) -> io::Result<()> {
    let new = path.with_added_extension("new");
    save(&new, head, lines, left_out)?;
    fs::rename(new, path)
}
