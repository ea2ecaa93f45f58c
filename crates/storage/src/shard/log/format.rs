//! The bytes of a segment, and how a torn end is told from damage.
//!
//! ```text
//! sector = u32 checksum | u64 segment | u32 first sector of its write | u32 sector after its write | 492 bytes of records
//! record = u8 kind | u64 index | u32 length | bytes
//! ```
//! Each write has sectors of its own, and a disk writes a sector whole or not at all. A crash therefore leaves each sector
//! of the last write valid or *blank*: all zeros, or valid for an earlier segment whose file was reused. Any other sector
//! is damaged. So is a blank one before a sector of a later write, since a write begins only after the previous sync.

use std::io;
use std::ops::Range;

use bytes::{Buf, BufMut};

/// The unit that a disk writes atomically.
pub(super) const SECTOR: usize = 512;
const CHECKSUM: usize = 4;
const HEAD: usize = CHECKSUM + 8 + 4 + 4;
/// The bytes of records in a sector. An *offset* counts only these, from the start of the segment.
pub(super) const ROOM: usize = SECTOR - HEAD;
/// The bytes of a record before its own.
pub(super) const RECORD_HEAD: usize = 1 + 8 + 4;
/// A larger write takes several calls, so that it needs no second copy in memory.
const CALL: usize = 1 << 20;

/// The kind of a record. A zero in its place ends the write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RecordKind {
    Append = 1,
    Truncate = 2,
    Note = 3,
    /// The last record of a segment. It proves that the next segment exists.
    Seal = 4,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LogRecord<'a> {
    pub(super) kind: RecordKind,
    pub(super) index: u64,
    pub(super) bytes: &'a [u8],
}

/// The number of a sector that no crash can have left as it is.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct DamagedSector(pub(super) usize);

enum SectorState {
    Blank,
    /// A part of the write that has these sectors.
    Written(Range<usize>),
}

/// The number of sectors of a write.
pub(super) fn sectors_for(records: &[LogRecord<'_>]) -> usize {
    let lengths = records.iter().map(|it| RECORD_HEAD + it.bytes.len());
    lengths.sum::<usize>().div_ceil(ROOM)
}

/// It depends on the sector's number, so that a misplaced sector is damaged.
fn checksum(number: usize, rest: &[u8]) -> u32 {
    crc32c::crc32c_append(u32::try_from(number).unwrap_or(u32::MAX), rest)
}

/// Encodes a write that begins at sector `first`. `put` receives its bytes, and their position in the file.
pub(super) fn encode(
    segment: u64,
    first: usize,
    records: &[LogRecord<'_>],
    mut put: impl FnMut(&[u8], usize) -> io::Result<()>,
) -> io::Result<()> {
    let narrow = |number: usize| u32::try_from(number).map_err(io::Error::other);
    let end = first + sectors_for(records);
    let mut head = vec![0; CHECKSUM];
    head.put_u64(segment);
    head.put_u32(narrow(first)?);
    head.put_u32(narrow(end)?);
    let mut next = first;
    let mut flush = |buffer: &mut Vec<u8>| {
        let position = next * SECTOR;
        buffer.resize(buffer.len().next_multiple_of(SECTOR), 0);
        for sector in buffer.as_chunks_mut::<SECTOR>().0 {
            let (sum, rest) = sector.split_at_mut(CHECKSUM);
            sum.copy_from_slice(&checksum(next, rest).to_be_bytes());
            next += 1;
        }
        put(buffer, position).map(|()| buffer.clear())
    };
    let mut buffer = Vec::with_capacity(CALL.min((end - first) * SECTOR));
    for record in records {
        let mut front = [0; RECORD_HEAD];
        let mut fields = front.as_mut_slice();
        fields.put_u8(record.kind as u8);
        fields.put_u64(record.index);
        fields.put_u32(narrow(record.bytes.len())?);
        let mut rest = Buf::chain(front.as_slice(), record.bytes);
        while rest.has_remaining() {
            if buffer.len() == CALL {
                flush(&mut buffer)?;
            }
            if buffer.len().is_multiple_of(SECTOR) {
                buffer.put_slice(&head);
            }
            buffer.put((&mut rest).take(SECTOR - buffer.len() % SECTOR));
        }
    }
    flush(&mut buffer)
}

fn state(segment: u64, number: usize, sector: &[u8; SECTOR]) -> Result<SectorState, DamagedSector> {
    if *sector == [0; SECTOR] {
        return Ok(SectorState::Blank);
    }
    let mut fields = sector.as_slice();
    if fields.get_u32() != checksum(number, fields) {
        return Err(DamagedSector(number));
    }
    let owner = fields.get_u64();
    if owner < segment {
        return Ok(SectorState::Blank);
    }
    let write = fields.get_u32() as usize..fields.get_u32() as usize;
    let is_ours = owner == segment && write.contains(&number);
    (is_ours.then_some(SectorState::Written(write))).ok_or(DamagedSector(number))
}

/// Replaces sectors by their bytes of records.
fn strip(bytes: &mut Vec<u8>, sectors: usize) {
    for number in 0..sectors {
        bytes.copy_within(number * SECTOR + HEAD..(number + 1) * SECTOR, number * ROOM);
    }
    bytes.truncate(sectors * ROOM);
}

/// Checks sectors of complete writes, of which the first has this number. Returns their bytes of records.
pub(super) fn unpack(
    segment: u64,
    first: usize,
    mut bytes: Vec<u8>,
) -> Result<Vec<u8>, DamagedSector> {
    let sectors = bytes.as_chunks().0;
    for (number, sector) in (first..).zip(sectors) {
        if matches!(state(segment, number, sector)?, SectorState::Blank) {
            return Err(DamagedSector(number));
        }
    }
    let count = sectors.len();
    strip(&mut bytes, count);
    Ok(bytes)
}

/// What the file of a segment holds.
pub(super) struct SegmentContent {
    /// The bytes of records of the complete writes.
    bytes: Vec<u8>,
    writes: Vec<Range<usize>>,
    /// The sectors of a last write that is incomplete. The range begins after the complete ones, and may be empty.
    pub(super) torn: Range<usize>,
}

impl SegmentContent {
    pub(super) fn parse(segment: u64, mut bytes: Vec<u8>) -> Result<Self, DamagedSector> {
        let mut writes = Vec::new();
        let mut open = 0..0;
        let mut found = 0;
        for (number, sector) in bytes.as_chunks().0.iter().enumerate() {
            let SectorState::Written(write) = state(segment, number, sector)? else {
                continue;
            };
            if write.start != open.start {
                return Err(DamagedSector(open.start));
            }
            open = write;
            found += 1;
            if found == open.len() {
                writes.push(open.clone());
                open.start = open.end;
                found = 0;
            }
        }
        strip(&mut bytes, open.start);
        Ok(Self {
            bytes,
            writes,
            torn: open,
        })
    }

    /// Visits the records of the complete writes, each with the offset of its bytes. `visit` returns whether it is valid.
    pub(super) fn replay(
        &self,
        mut visit: impl FnMut(LogRecord<'_>, usize) -> bool,
    ) -> Result<(), DamagedSector> {
        for write in &self.writes {
            let end = write.end * ROOM;
            let mut rest = self.bytes.get(write.start * ROOM..end).unwrap_or_default();
            while rest.first().is_some_and(|kind| *kind != 0) {
                let offset = end - rest.len();
                if !take_record(&mut rest).is_some_and(|it| visit(it, offset + RECORD_HEAD)) {
                    return Err(DamagedSector(offset / ROOM));
                }
            }
        }
        Ok(())
    }
}

fn take_record<'a>(rest: &mut &'a [u8]) -> Option<LogRecord<'a>> {
    let kind = match rest.try_get_u8().ok()? {
        1 => RecordKind::Append,
        2 => RecordKind::Truncate,
        3 => RecordKind::Note,
        4 => RecordKind::Seal,
        _ => return None,
    };
    let index = rest.try_get_u64().ok()?;
    let length = rest.try_get_u32().ok()? as usize;
    let bytes = rest.split_off(..length)?;
    Some(LogRecord { kind, index, bytes })
}
