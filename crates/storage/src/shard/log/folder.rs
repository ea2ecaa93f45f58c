//! The files of a log: numbered segments, one that is being prepared, and one that waits for reuse.

use std::fmt::Display;
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::PathBuf;

use super::format::{DamagedSector, SECTOR, SegmentContent, unpack};
use crate::EngineError;
use crate::shard::{file_error, sync_folder};

const PREPARING: &str = "preparing";
const UNUSED: &str = "unused";
/// Zeros are written a page at a time. Larger writes make Linux cache the file in larger units, which slows each later sync.
const PAGE: usize = 4096;

#[derive(Clone)]
pub(super) struct LogFolder {
    pub(super) path: PathBuf,
    /// The size with which a segment is prepared.
    pub(super) sectors: usize,
}

/// Writes zeros over these sectors.
fn fill(file: &File, sectors: Range<usize>) -> io::Result<()> {
    let end = sectors.end * SECTOR;
    for at in (sectors.start * SECTOR..end).step_by(PAGE) {
        let zeros = [0; PAGE];
        file.write_all_at(zeros.get(..end - at).unwrap_or(&zeros), at as u64)?;
    }
    Ok(())
}

impl LogFolder {
    pub(super) fn file(&self, segment: u64) -> PathBuf {
        self.path.join(format!("{segment:012}.log"))
    }

    /// The numbers from the lowest segment to the highest. Files with other names are left alone.
    pub(super) fn segments(&self) -> Result<Range<u64>, EngineError> {
        let mut numbers = Vec::new();
        for entry in fs::read_dir(&self.path).map_err(file_error(&self.path))? {
            let path = entry.map_err(file_error(&self.path))?.path();
            let number = path.file_stem().and_then(|it| it.to_str()?.parse().ok());
            numbers.extend(number.filter(|number| self.file(*number) == path));
        }
        let ends = numbers.iter().min().zip(numbers.iter().max());
        let none = || EngineError::Damaged(format!("{} is empty", self.path.display()).into());
        ends.map(|(low, high)| *low..high + 1).ok_or_else(none)
    }

    pub(super) fn damage(&self, segment: u64, what: impl Display) -> EngineError {
        EngineError::Damaged(format!("{} {what}", self.file(segment).display()).into())
    }

    pub(super) fn damaged_sector(&self, segment: u64, sector: &DamagedSector) -> EngineError {
        self.damage(segment, format!("is damaged at byte {}", sector.0 * SECTOR))
    }

    pub(super) fn open(&self, segment: u64) -> Result<File, EngineError> {
        let path = self.file(segment);
        let file = OpenOptions::new().write(true).open(&path);
        file.map_err(file_error(&path))
    }

    pub(super) fn content(&self, segment: u64) -> Result<SegmentContent, EngineError> {
        let path = self.file(segment);
        let bytes = fs::read(&path).map_err(file_error(&path))?;
        if bytes.len() < self.sectors * SECTOR {
            return Err(self.damage(segment, "is truncated"));
        }
        SegmentContent::parse(segment, bytes).map_err(|at| self.damaged_sector(segment, &at))
    }

    /// The bytes of records in these sectors.
    pub(super) fn read(&self, segment: u64, sectors: Range<usize>) -> Result<Vec<u8>, EngineError> {
        let path = self.file(segment);
        let mut bytes = vec![0; sectors.len() * SECTOR];
        let position = (sectors.start * SECTOR) as u64;
        let read = File::open(&path).and_then(|file| file.read_exact_at(&mut bytes, position));
        read.map_err(file_error(&path))?;
        unpack(segment, sectors.start, bytes).map_err(|at| self.damaged_sector(segment, &at))
    }

    /// Makes the last sectors that were written to a segment blank again, and syncs it.
    pub(super) fn erase(&self, file: &File, sectors: Range<usize>) -> io::Result<()> {
        file.set_len((sectors.start.max(self.sectors) * SECTOR) as u64)?;
        fill(file, sectors.start..sectors.end.min(self.sectors))?;
        file.sync_data()
    }

    /// Makes a blank segment whose blocks are all written, so that a sync of a later write changes no metadata.
    pub(super) fn prepare(&self, segment: u64) -> io::Result<()> {
        let path = self.path.join(PREPARING);
        let is_reused = match fs::rename(self.path.join(UNUSED), &path) {
            Err(error) if error.kind() == ErrorKind::NotFound => false,
            renamed => renamed.map(|()| true)?,
        };
        let mut options = OpenOptions::new();
        options.write(true).create(true).mode(0o600);
        let file = options.truncate(!is_reused).open(&path)?;
        if !is_reused && let Err(error) = fill(&file, 0..self.sectors) {
            fs::remove_file(&path)?;
            return Err(error);
        }
        file.sync_all()?;
        fs::rename(&path, self.file(segment))?;
        sync_folder(&self.path)
    }

    /// Removes the lowest segment, and keeps its file for reuse unless it has grown. The sync keeps a crash from leaving
    /// a gap between the segments.
    pub(super) fn discard(&self, segment: u64) -> io::Result<()> {
        let path = self.file(segment);
        match path.metadata() {
            // An earlier call has failed in its sync.
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(error),
            Ok(file) if file.len() == (self.sectors * SECTOR) as u64 => {
                fs::rename(&path, self.path.join(UNUSED))?;
            }
            Ok(_) => fs::remove_file(&path)?,
        }
        sync_folder(&self.path)
    }
}
