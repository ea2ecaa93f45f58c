//! Reads commands from the bytes of a connection. Clients send them alike in RESP2 and RESP3: as an
//! array of strings, or inline as a line of words.
//!
//! An announced length is reserved only after much of the argument has arrived, so memory grows with
//! the bytes that a client sends. The result does not depend on how the bytes are split into packets.

mod inline;
#[cfg(test)]
mod tests;

use bytes::{Buf, Bytes, BytesMut};
use memchr::memchr;

use crate::executor::text::whole_number;
use crate::limits::{REDIS_ARGUMENTS, REDIS_LINE_BYTES};

/// The most bytes of one read.
pub(in crate::resp) const READ_BYTES: usize = 16 * 1024;

/// The most arguments before AUTH, as in Redis.
/// Room for further arguments is made only when they arrive.
const RESERVED_ARGUMENTS: usize = 16;
const ANONYMOUS_ARGUMENTS: usize = 10;
/// The longest argument before AUTH, as in Redis.
const ANONYMOUS_BYTES: usize = 16 * 1024;

/// Redis refuses longer arguments. Up to this length the error names this node's lower limit.
const LONGEST_IN_REDIS: usize = 512 * 1024 * 1024;

/// Input after which the start of the next command is unknown. The words are those of Redis.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(in crate::resp) enum ProtocolError {
    #[error("too big inline request")]
    LongLine,
    #[error("unbalanced quotes in request")]
    Quotes,
    #[error("too big mbulk count string")]
    LongCount,
    #[error("invalid multibulk length")]
    Count,
    #[error("invalid multibulk length: a command has at most {REDIS_ARGUMENTS} arguments")]
    ManyArguments,
    #[error("unauthenticated multibulk length")]
    AnonymousCount,
    #[error("expected '$', got '{0}'")]
    NoString(char),
    #[error("too big bulk count string")]
    LongLength,
    #[error("invalid bulk length")]
    Length,
    #[error("invalid bulk length: a command has at most {0} bytes")]
    ManyBytes(usize),
    #[error("unauthenticated bulk length")]
    AnonymousLength,
}

/// The part of a command that has been read.
#[derive(Debug)]
pub(in crate::resp) struct CommandParser {
    /// The limit on `bytes`.
    most_bytes: usize,
    arguments: Vec<Bytes>,
    /// The number of arguments that are announced and not yet read.
    missing: usize,
    /// The length of the next argument, once it is announced.
    length: Option<usize>,
    /// The sum of the announced lengths.
    bytes: usize,
}

impl CommandParser {
    pub(in crate::resp) fn new(most_bytes: usize) -> Self {
        Self {
            most_bytes,
            arguments: Vec::new(),
            missing: 0,
            length: None,
            bytes: 0,
        }
    }

    /// Takes the next command from `input`, or returns `None` if it needs more bytes. A command has
    /// at least its name.
    pub(in crate::resp) fn next(
        &mut self,
        input: &mut BytesMut,
        is_authenticated: bool,
    ) -> Result<Option<Vec<Bytes>>, ProtocolError> {
        while self.missing == 0 {
            let is_array = input.first() == Some(&b'*');
            if is_array {
                let Some(line) = header(input, ProtocolError::LongCount)? else {
                    return Ok(None);
                };
                self.missing = count(line.number, is_authenticated)?;
                (self.arguments).reserve_exact(self.missing.min(RESERVED_ARGUMENTS));
                continue;
            }
            let Some(end) = line_end(input, b'\n', ProtocolError::LongLine)? else {
                return Ok(None);
            };
            let words = inline::words(&input.split_to(end + 1)).ok_or(ProtocolError::Quotes)?;
            if !words.is_empty() {
                return Ok(Some(words));
            }
        }
        while self.missing > 0 {
            let Some(argument) = self.argument(input, is_authenticated)? else {
                return Ok(None);
            };
            self.arguments.push(argument);
            self.missing -= 1;
        }
        self.bytes = 0;
        Ok(Some(std::mem::take(&mut self.arguments)))
    }

    /// Whether a command has begun and is not complete.
    pub(in crate::resp) fn is_within_command(&self) -> bool {
        self.missing > 0
    }

    /// The size of the arguments that have been taken from the input.
    pub(in crate::resp) fn taken_bytes(&self) -> usize {
        self.bytes - self.length.unwrap_or(0) + size_of_val(self.arguments.as_slice())
    }

    /// The size of the whole command, if its remaining arguments are like the announced ones.
    pub(in crate::resp) fn expected_bytes(&self) -> usize {
        let announced = self.arguments.len() + usize::from(self.length.is_some());
        let all = self.arguments.len() + self.missing;
        (self.bytes * all / announced.max(1)).min(self.most_bytes) + all * size_of::<Bytes>()
    }

    fn argument(
        &mut self,
        input: &mut BytesMut,
        is_authenticated: bool,
    ) -> Result<Option<Bytes>, ProtocolError> {
        if self.length.is_none()
            && let Some(line) = header(input, ProtocolError::LongLength)?
        {
            self.length = Some(self.announce(line, is_authenticated)?);
        }
        if let Some(length) = self.length
            && (REDIS_LINE_BYTES..length).contains(&input.len())
        {
            // A buffer that doubles would take several times the argument's size.
            input.reserve(length + 2 + READ_BYTES - input.len());
        }
        // Like Redis, it skips the two bytes after an argument unseen.
        let Some(length) = self.length.take_if(|length| input.len() >= *length + 2) else {
            return Ok(None);
        };
        if length > REDIS_LINE_BYTES {
            // The buffer has grown for this argument, and becomes its memory.
            let rest = BytesMut::from(input.get(length + 2..).unwrap_or_default());
            return Ok(Some(
                std::mem::replace(input, rest).freeze().split_to(length),
            ));
        }
        // A copy, so that a short key does not keep the connection's buffer alive.
        let argument = Bytes::copy_from_slice(input.get(..length).unwrap_or_default());
        input.advance(length + 2);
        Ok(Some(argument))
    }

    fn announce(
        &mut self,
        line: LengthLine,
        is_authenticated: bool,
    ) -> Result<usize, ProtocolError> {
        if line.kind != b'$' {
            return Err(ProtocolError::NoString(line.kind.into()));
        }
        let length = line.number.and_then(|length| usize::try_from(length).ok());
        let length = length.filter(|length| *length <= LONGEST_IN_REDIS);
        let length = length.ok_or(ProtocolError::Length)?;
        if !is_authenticated && length > ANONYMOUS_BYTES {
            return Err(ProtocolError::AnonymousLength);
        }
        self.bytes += length;
        if self.bytes > self.most_bytes {
            return Err(ProtocolError::ManyBytes(self.most_bytes));
        }
        Ok(length)
    }
}

/// A line such as `*3` or `$5`.
#[derive(Clone, Copy)]
struct LengthLine {
    kind: u8,
    number: Option<i64>,
}

fn header(
    input: &mut BytesMut,
    too_long: ProtocolError,
) -> Result<Option<LengthLine>, ProtocolError> {
    let end = line_end(input, b'\r', too_long)?;
    let Some(end) = end.filter(|end| input.len() >= end + 2) else {
        return Ok(None);
    };
    let line = LengthLine {
        kind: input.first().copied().unwrap_or_default(),
        number: input.get(1..end).and_then(whole_number),
    };
    input.advance(end + 2);
    Ok(Some(line))
}

fn line_end(
    input: &[u8],
    end: u8,
    too_long: ProtocolError,
) -> Result<Option<usize>, ProtocolError> {
    match input.get(..=REDIS_LINE_BYTES) {
        Some(longest) => memchr(end, longest).map(Some).ok_or(too_long),
        None => Ok(memchr(end, input)),
    }
}

/// The number of arguments. An array with fewer than one is skipped.
fn count(number: Option<i64>, is_authenticated: bool) -> Result<usize, ProtocolError> {
    let number = number.filter(|number| *number <= i32::MAX.into());
    match usize::try_from(number.ok_or(ProtocolError::Count)?).unwrap_or(0) {
        count if !is_authenticated && count > ANONYMOUS_ARGUMENTS => {
            Err(ProtocolError::AnonymousCount)
        }
        count if count > REDIS_ARGUMENTS => Err(ProtocolError::ManyArguments),
        count => Ok(count),
    }
}
