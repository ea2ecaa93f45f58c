//! The log on disk: a row of segment files, of which only the last one in use is written.
//!
//! A write lies in one segment, and counts whole or not at all. If it does not fit, the segment is sealed, and the next
//! one takes it. Another thread has prepared that one. A write that is larger than a segment makes its file grow.
//! Each segment begins with the note, so a cut only removes files.

mod folder;
mod format;

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::thread::{self, JoinHandle};

use bytes::Bytes;
use folder::LogFolder;
use format::{LogRecord, RECORD_HEAD, ROOM, RecordKind, SECTOR, encode, sectors_for};

use super::entries::LogEntries;
use super::{LogChange, ShardLog, file_error};
use crate::EngineError;

/// The sectors of a segment, which make 4 MiB. A log at rest has up to four such files. A shorter file is damaged, so a
/// release may lower this number, but not raise it.
pub(super) const SEGMENT: usize = (4 << 20) / SECTOR;
/// The most sectors of one write. With it, offsets fit into 32 bits.
const LARGEST_WRITE: usize = (2 << 30) / SECTOR;

/// Where the bytes of an entry lie.
struct EntryPlace {
    segment: u64,
    offset: u32,
    length: u32,
}

impl EntryPlace {
    fn offsets(&self) -> Range<usize> {
        self.offset as usize..self.offset as usize + self.length as usize
    }
}

/// What the records so far amount to.
#[derive(Default)]
struct LogState {
    entries: LogEntries<EntryPlace>,
    note: Option<Bytes>,
    /// The segment that takes the next record.
    segment: u64,
}

impl LogState {
    /// Applies a record whose bytes lie at this offset. Returns `None` if the record cannot follow the earlier ones.
    fn apply(&mut self, record: LogRecord<'_>, offset: usize) -> Option<()> {
        match record.kind {
            RecordKind::Append => {
                let held = self.entries.indexes();
                let place = EntryPlace {
                    segment: self.segment,
                    offset: offset.try_into().ok()?,
                    length: record.bytes.len().try_into().ok()?,
                };
                (held.is_empty() || held.end == record.index).then_some(())?;
                self.entries.append(record.index, place);
            }
            RecordKind::Truncate => self.entries.truncate(record.index),
            RecordKind::Note => self.note = Some(Bytes::copy_from_slice(record.bytes)),
            RecordKind::Seal => self.segment += 1,
        }
        Some(())
    }
}

/// The segment after the one in use.
enum NextSegment {
    Missing,
    Preparing(JoinHandle<io::Result<()>>),
    Ready,
}

pub(super) struct FileLog {
    folder: LogFolder,
    state: LogState,
    /// The lowest segment.
    oldest: u64,
    /// The file of the segment in use.
    file: File,
    /// It begins at the sector of the next write. Unless it is empty, it covers the remains of a torn or failed write.
    tail: Range<usize>,
    next: NextSegment,
}

fn record(kind: RecordKind, index: u64, bytes: &[u8]) -> LogRecord<'_> {
    LogRecord { kind, index, bytes }
}

impl FileLog {
    /// Makes an empty log in an empty folder.
    pub(super) fn create(path: &Path, sectors: usize) -> Result<(), EngineError> {
        let path = path.to_owned();
        let folder = LogFolder { path, sectors };
        folder.prepare(1).map_err(file_error(&folder.path))
    }

    pub(super) fn open(path: &Path, sectors: usize) -> Result<Self, EngineError> {
        let path = path.to_owned();
        let folder = LogFolder { path, sectors };
        let segments = folder.segments()?;
        let mut state = LogState {
            segment: segments.start,
            ..LogState::default()
        };
        let tail = loop {
            let segment = state.segment;
            let content = folder.content(segment)?;
            let replayed = content.replay(|record, offset| state.apply(record, offset).is_some());
            replayed.map_err(|at| folder.damaged_sector(segment, &at))?;
            if state.segment == segment {
                break content.torn;
            }
        };
        let mut next = NextSegment::Missing;
        for later in state.segment + 1..segments.end {
            if folder.content(later)?.torn.end > 0 {
                return Err(folder.damage(state.segment, "has lost its last writes"));
            }
            next = NextSegment::Ready;
        }
        // A cut keeps a segment that was written to.
        if state.segment == segments.start && segments.start > 1 && tail.start == 0 {
            return Err(folder.damage(segments.start - 1, "is missing"));
        }
        // A killed process may have left its last write or the name of a segment unsynced.
        for segment in segments.start.max(state.segment.saturating_sub(1))..=state.segment {
            let synced = folder.open(segment)?.sync_data();
            synced.map_err(file_error(&folder.file(segment)))?;
        }
        super::sync_folder(&folder.path).map_err(file_error(&folder.path))?;
        let mut log = Self {
            file: folder.open(state.segment)?,
            oldest: segments.start,
            folder,
            state,
            tail,
            next,
        };
        if matches!(log.next, NextSegment::Missing) {
            log.prepare_next();
        }
        Ok(log)
    }

    fn prepare_next(&mut self) {
        let folder = self.folder.clone();
        let segment = self.state.segment + 1;
        let thread = thread::Builder::new().name("shard-segment".into());
        let started = thread.spawn(move || folder.prepare(segment));
        self.next = started.map_or(NextSegment::Missing, NextSegment::Preparing);
    }

    /// Waits for the thread that prepares the next segment, and returns whether that segment is ready.
    fn await_next(&mut self) -> bool {
        let is_ready = match std::mem::replace(&mut self.next, NextSegment::Missing) {
            NextSegment::Missing => false,
            NextSegment::Preparing(thread) => matches!(thread.join(), Ok(Ok(()))),
            NextSegment::Ready => true,
        };
        if is_ready {
            self.next = NextSegment::Ready;
        }
        is_ready
    }

    /// Seals the segment in use, and goes on to the next one.
    fn begin_segment(&mut self) -> Result<(), EngineError> {
        let segment = self.state.segment + 1;
        if !self.await_next() {
            // The disk may have space again. If not, this reports the cause.
            let prepared = self.folder.prepare(segment);
            prepared.map_err(file_error(&self.folder.file(segment)))?;
            self.next = NextSegment::Ready;
        }
        let file = self.folder.open(segment)?;
        self.put(&[record(RecordKind::Seal, 0, &[])])?;
        self.file = file;
        self.tail = 0..0;
        self.prepare_next();
        Ok(())
    }

    /// Erases the remains of a write, which could otherwise mix with the sectors of the next one.
    fn erase_tail(&mut self) -> io::Result<()> {
        if !self.tail.is_empty() {
            self.folder.erase(&self.file, self.tail.clone())?;
            self.tail.end = self.tail.start;
        }
        Ok(())
    }

    fn failure(&self, error: io::Error) -> EngineError {
        file_error(&self.folder.file(self.state.segment))(error)
    }

    /// Writes records to the segment in use, syncs them, and applies them.
    fn put(&mut self, records: &[LogRecord<'_>]) -> Result<(), EngineError> {
        self.erase_tail().map_err(|error| self.failure(error))?;
        let first = self.tail.start;
        self.tail.end = first + sectors_for(records);
        let write = |bytes: &[u8], at: usize| self.file.write_all_at(bytes, at as u64);
        let written = encode(self.state.segment, first, records, write);
        if let Err(error) = written.and_then(|()| self.file.sync_data()) {
            let failure = self.failure(error);
            if matches!(failure, EngineError::Full) {
                // If this fails too, a restart may still find the whole write.
                let erased = self.erase_tail();
                erased.map_err(|error| EngineError::Interrupted(error.into()))?;
            }
            return Err(failure);
        }
        self.tail.start = self.tail.end;
        let mut offset = first * ROOM;
        for record in records {
            let applied = self.state.apply(*record, offset + RECORD_HEAD);
            applied.ok_or_else(|| EngineError::Broken("a record of the log is invalid".into()))?;
            offset += RECORD_HEAD + record.bytes.len();
        }
        Ok(())
    }

    /// Puts records into a segment that has room for them and for its seal.
    fn store(&mut self, records: &[LogRecord<'_>]) -> Result<(), EngineError> {
        if self.tail.start > 0 && self.tail.start + sectors_for(records) >= self.folder.sectors {
            self.begin_segment()?;
        }
        if let Some(note) = self.note().filter(|_| self.tail.start == 0) {
            return self.put(&[&[record(RecordKind::Note, 0, &note)], records].concat());
        }
        self.put(records)
    }
}

impl Drop for FileLog {
    fn drop(&mut self) {
        self.await_next();
    }
}

impl ShardLog for FileLog {
    fn indexes(&self) -> Range<u64> {
        self.state.entries.indexes()
    }

    fn note(&self) -> Option<Bytes> {
        self.state.note.clone()
    }

    fn write(&mut self, changes: &[LogChange]) -> Result<(), EngineError> {
        self.state.entries.check(changes)?;
        let records = changes.iter().map(|change| match change {
            LogChange::Append(index, entry) => record(RecordKind::Append, *index, entry),
            LogChange::Truncate(index) => record(RecordKind::Truncate, *index, &[]),
            LogChange::Note(note) => record(RecordKind::Note, 0, note),
        });
        let records: Vec<_> = records.collect();
        match sectors_for(&records) {
            0 => Ok(()),
            1..=LARGEST_WRITE => self.store(&records),
            _ => Err(EngineError::Broken(
                "a write to the log exceeds 2 GiB".into(),
            )),
        }
    }

    fn bytes(&self) -> u64 {
        (self.state.segment - self.oldest + 1) * (self.folder.sectors * SECTOR) as u64
    }

    fn read(&mut self, indexes: Range<u64>, bytes: usize) -> Result<Vec<Bytes>, EngineError> {
        let places = (self.state.entries).to_read(indexes, bytes, |it| it.length as usize)?;
        let are_near = |a: &&EntryPlace, b: &&EntryPlace| {
            a.segment == b.segment && b.offsets().start - a.offsets().end < 2 * ROOM
        };
        let mut entries = Vec::with_capacity(places.len());
        for run in places.chunk_by(are_near) {
            let Some((first, last)) = run.first().zip(run.last()) else {
                continue;
            };
            let sectors = first.offsets().start / ROOM..last.offsets().end.div_ceil(ROOM);
            let base = sectors.start * ROOM;
            let read = Bytes::from(self.folder.read(first.segment, sectors)?);
            let offsets = run.iter().map(|place| place.offsets());
            entries.extend(offsets.map(|it| read.slice(it.start - base..it.end - base)));
        }
        Ok(entries)
    }

    fn cut(&mut self, index: u64) -> Result<(), EngineError> {
        let needed = self.state.entries.starting_at(index).next();
        let needed = needed.map(|place| place.segment);
        if needed.is_none() && self.tail.start > self.folder.sectors {
            // The file has grown, and can go only once a later one has the note. This record changes no entry.
            match self.store(&[record(RecordKind::Truncate, u64::MAX, &[])]) {
                Err(EngineError::Full) => {}
                stored => stored?,
            }
        }
        let with_note = self.state.segment - u64::from(self.tail.start == 0);
        let kept = needed.unwrap_or(with_note);
        while self.oldest < kept {
            let oldest = self.oldest;
            (self.state.entries).drop_while(|_, place| place.segment == oldest);
            let discarded = self.folder.discard(oldest);
            discarded.map_err(file_error(&self.folder.file(oldest)))?;
            self.oldest += 1;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
