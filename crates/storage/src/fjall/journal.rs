//! Checks the journals before the engine opens them. The engine truncates a journal at the first
//! invalid frame, as a crash requires. After a flipped bit, that would silently drop all later
//! acknowledged writes.
//!
//! ```text
//! batch = 1, u32 items, u64 number | item… | 3, u64 checksum, "FJL\x03"
//! item  = 2, kind, compression | u64 keyspace | u16 key | u32 value | u32 value as stored | key | value
//!       = 4, u64 keyspace
//! ```
//! All numbers are little-endian. The last batch is followed by zeros, or by a batch that a crash
//! left incomplete. That batch ends early without an end mark, or lacks sectors in the middle (see
//! [`super::torn`]). This module verifies at most the last batch's checksum. The engine verifies
//! the others.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use super::layout::{END_BYTES, MAGIC, ZEROS};
use super::torn;
use crate::EngineError;

const START: u8 = 1;
const ITEM: u8 = 2;
const END: u8 = 3;
const CLEAR: u8 = 4;
/// Kinds of items: 0 sets, 1 and 2 remove.
const LAST_KIND: u8 = 2;
/// The only compression type; 0 means none.
const LZ4: u8 = 1;
/// The largest increase from one batch number to the next.
const LARGEST_STEP: u64 = 1 << 24;

/// Reads a journal batch by batch, and checks the framing.
struct JournalReader {
    reader: BufReader<File>,
    /// The number of the last whole batch.
    last: Option<u64>,
}

/// The item at one position of a journal.
#[derive(Clone, Copy, PartialEq, Eq)]
enum JournalItem {
    /// A batch, or a part of one, with valid framing.
    Valid,
    /// Incomplete, as after a crash if nothing follows.
    Incomplete,
    /// Invalid in a way that a crash cannot cause.
    Corrupt,
}

/// Checks every journal in the folder, which may not exist yet.
pub(super) fn inspect(folder: &Path) -> Result<(), EngineError> {
    let unreadable = |path: &Path| {
        let path = path.display().to_string();
        move |why: io::Error| EngineError::Broken(format!("cannot read {path}: {why}").into())
    };
    if !folder.try_exists().map_err(unreadable(folder))? {
        return Ok(());
    }
    let journals = all(folder).map_err(unreadable(folder))?;
    let newest = journals.last().cloned();
    for path in journals {
        match verdict(&path).map_err(unreadable(&path))? {
            JournalState::Valid => {}
            // Only the newest journal can be torn: each is synced before the next is started.
            JournalState::Torn(at) if newest.as_ref() == Some(&path) => {
                torn::cut(&path, at).map_err(unreadable(&path))?;
            }
            JournalState::Torn(at) | JournalState::Damaged(at) => {
                let damage = format!("{} is damaged at byte {at}", path.display());
                return Err(EngineError::Damaged(damage.into()));
            }
        }
    }
    Ok(())
}

/// The journals of a folder; the engine writes to the last, which has the highest number.
pub(super) fn all(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let mut journals = Vec::new();
    for entry in std::fs::read_dir(folder)? {
        let path = entry?.path();
        let is_journal = path.extension().is_some_and(|extension| extension == "jnl");
        if let Some(number) = number(&path).filter(|_| is_journal) {
            journals.push((number, path));
        }
    }
    journals.sort();
    Ok(journals.into_iter().map(|(_, path)| path).collect())
}

/// The number in a journal's file name.
fn number(path: &Path) -> Option<u64> {
    path.file_stem()?.to_str()?.parse().ok()
}

/// A journal's condition, with the offset where it begins.
enum JournalState {
    /// Intact, or with an incomplete end that the engine detects itself.
    Valid,
    /// Its last batch never reached the disk whole.
    Torn(u64),
    /// Corrupt.
    Damaged(u64),
}

fn verdict(path: &Path) -> io::Result<JournalState> {
    let reader = BufReader::with_capacity(1 << 16, File::open(path)?);
    let mut walk = JournalReader { reader, last: None };
    let (mut before, mut at) = (0, 0);
    let found = loop {
        match walk.batch()? {
            JournalItem::Valid => (before, at) = (at, walk.reader.stream_position()?),
            found @ (JournalItem::Incomplete | JournalItem::Corrupt) => break found,
        }
    };
    let seen = walk.reader.stream_position()?;
    walk.reader.seek(SeekFrom::Start(at))?;
    let rest = walk.rest()?;
    let goes_on = at + rest.len() as u64 > seen;
    if found == JournalItem::Incomplete && !goes_on && !walk.has_an_end(&rest) {
        let last = torn::between(walk.reader.get_ref(), before, at)?;
        let torn = torn::lacks_a_sector(before, &last) && !torn::is_whole(&last);
        return Ok(if torn {
            JournalState::Torn(before)
        } else {
            JournalState::Valid
        });
    }
    let torn = torn::lacks_a_sector(at, &rest) && !walk.has_a_later_batch(&rest);
    Ok(if torn {
        JournalState::Torn(at)
    } else {
        JournalState::Damaged(at)
    })
}

impl JournalReader {
    fn batch(&mut self) -> io::Result<JournalItem> {
        match self.read_batch() {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Ok(JournalItem::Incomplete)
            }
            other => other,
        }
    }

    fn read_batch(&mut self) -> io::Result<JournalItem> {
        match self.u8()? {
            START => {}
            tag => return Ok(unwritten(tag)),
        }
        let (items, number) = (self.u32()?, self.u64()?);
        if !self.may_follow(number) {
            return Ok(JournalItem::Incomplete);
        }
        for _ in 0..items {
            match self.skip_item()? {
                JournalItem::Valid => {}
                broken @ (JournalItem::Incomplete | JournalItem::Corrupt) => return Ok(broken),
            }
        }
        match self.u8()? {
            END => {}
            tag => return Ok(unwritten(tag)),
        }
        let (_checksum, magic) = (self.u64()?, self.bytes::<4>()?);
        if magic == MAGIC {
            self.last = Some(number);
            return Ok(JournalItem::Valid);
        }
        let same = magic.iter().zip(MAGIC).take_while(|(a, b)| **a == *b);
        let zeros = magic.iter().rev().take_while(|byte| **byte == 0);
        Ok(if same.count() + zeros.count() < MAGIC.len() {
            JournalItem::Corrupt
        } else {
            JournalItem::Incomplete
        })
    }

    fn may_follow(&self, number: u64) -> bool {
        self.last
            .is_none_or(|last| number > last && number - last <= LARGEST_STEP)
    }

    fn skip_item(&mut self) -> io::Result<JournalItem> {
        match self.u8()? {
            ITEM => {
                let (kind, compression, _keyspace) = (self.u8()?, self.u8()?, self.u64()?);
                let key = i64::from(u16::from_le_bytes(self.bytes()?));
                let (value, stored) = (self.u32()?, self.u32()?);
                if kind > LAST_KIND || compression > LZ4 {
                    return Ok(JournalItem::Corrupt);
                }
                if compression != LZ4 && value != stored {
                    return Ok(JournalItem::Incomplete);
                }
                self.reader.seek_relative(key + i64::from(stored))?;
                Ok(JournalItem::Valid)
            }
            CLEAR => {
                self.u64()?;
                Ok(JournalItem::Valid)
            }
            tag => Ok(unwritten(tag)),
        }
    }

    /// Whether there is an end mark in the rest, followed by the start of a batch or by nothing.
    fn has_an_end(&self, rest: &[u8]) -> bool {
        after_end_marks(rest).any(|behind| behind.is_empty() || self.is_start(behind))
    }

    /// Whether there is an end mark in the rest, followed by the start of a batch.
    fn has_a_later_batch(&self, rest: &[u8]) -> bool {
        after_end_marks(rest).any(|behind| self.is_start(behind))
    }

    fn is_start(&self, bytes: &[u8]) -> bool {
        let number = bytes.get(5..).and_then(|rest| rest.first_chunk());
        bytes.first() == Some(&START)
            && number.is_some_and(|number| self.may_follow(u64::from_le_bytes(*number)))
    }

    /// Reads the rest of the file without its trailing zeros. A new journal has very many.
    fn rest(&mut self) -> io::Result<Vec<u8>> {
        let mut rest = Vec::new();
        let (mut zeros, mut taken) = (0, self.reader.fill_buf()?.to_vec());
        while !taken.is_empty() {
            self.reader.consume(taken.len());
            // Compare whole slices. A loop over bytes would take most of the start-up time.
            if ZEROS.starts_with(&taken) {
                zeros += taken.len();
            } else {
                rest.resize(rest.len() + std::mem::take(&mut zeros), 0);
                rest.append(&mut taken);
            }
            taken = self.reader.fill_buf()?.to_vec();
        }
        let used = rest.iter().rposition(|byte| *byte != 0);
        rest.truncate(used.map_or(0, |at| at + 1));
        Ok(rest)
    }

    fn u8(&mut self) -> io::Result<u8> {
        Ok(u8::from_le_bytes(self.bytes()?))
    }

    fn u32(&mut self) -> io::Result<u32> {
        Ok(u32::from_le_bytes(self.bytes()?))
    }

    fn u64(&mut self) -> io::Result<u64> {
        Ok(u64::from_le_bytes(self.bytes()?))
    }

    fn bytes<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.reader.read_exact(&mut bytes)?;
        Ok(bytes)
    }
}

/// The bytes after each end mark.
fn after_end_marks(rest: &[u8]) -> impl Iterator<Item = &[u8]> {
    let marks = rest.windows(END_BYTES).enumerate();
    let ends = marks.filter(|(_, w)| w.first() == Some(&END) && w.ends_with(&MAGIC));
    ends.map(|(at, _)| rest.get(at + END_BYTES..).unwrap_or_default())
}

/// Classifies an unexpected tag. A zero was never written. Any other byte is corrupt.
fn unwritten(tag: u8) -> JournalItem {
    if tag == 0 {
        JournalItem::Incomplete
    } else {
        JournalItem::Corrupt
    }
}
