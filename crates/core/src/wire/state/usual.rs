//! Reads the usual state without a search for its fields: it has no cloud, and remembers only remote writes.
//!
//! Up to the entries, it accepts exactly the bytes that `encode_state` writes. All others are left to the general reader.

use bytes::Bytes;

use super::{StateParts, dot_in, request_in};
use crate::dynamo::record::{Body, Sibling};
use crate::dynamo::version::{Reason, Remembered, TransactionMarks};

/// The marker of a map, to which its number of fields is added.
const MAP: u8 = 0x80;

/// The bytes that are not read yet.
struct ExactReader<'a>(&'a [u8]);

/// Returns the state without its entries, and their bytes if it has any.
pub(super) fn read(whole: &Bytes) -> Option<(StateParts, Option<&[u8]>)> {
    let (mut input, mut parts) = (ExactReader(whole), StateParts::default());
    let [marker] = input.take()?;
    input.literal(b"\xa6vector")?;
    parts.vector = input.list(|it| it.triple().map(dot_in).map(|dot| (dot.writer, dot.n)))?;
    input.literal(b"\xa8siblings")?;
    parts.siblings = input.list(|it| it.sibling(whole))?;
    let remembers = input.literal(b"\xaaremembered").is_some();
    if remembers {
        parts.remembered = input
            .list(ExactReader::remote)
            .filter(|it| !it.is_empty())?;
    }
    let mut of_ledger = 0;
    if input.literal(b"\xa5stamp").is_some() {
        let (stamp, mut horizon) = (input.triple()?, None);
        if input.literal(b"\xa7horizon").is_some() {
            horizon = Some(input.bytes()?);
        }
        input.literal(b"\xa8receipts")?;
        parts.ledger = Some(super::ledger::of(
            whole,
            stamp,
            horizon,
            input.bytes()?,
            TransactionMarks::default(),
        )?);
        of_ledger = 2 + u8::from(horizon.is_some());
    }
    let has_entries = input.literal(b"\xa7entries").is_some();
    let is_complete = marker == MAP + 2 + u8::from(remembers) + of_ledger + u8::from(has_entries);
    (is_complete && (has_entries || input.0.is_empty()))
        .then_some((parts, has_entries.then_some(input.0)))
}

#[expect(clippy::inline_always, reason = "the position then stays in registers")]
impl<'a> ExactReader<'a> {
    #[inline(always)]
    fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (first, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*first)
    }

    /// Passes over these bytes, if they come next.
    #[inline(always)]
    fn literal<const N: usize>(&mut self, bytes: &[u8; N]) -> Option<()> {
        let (first, rest) = self.0.split_first_chunk()?;
        (first == bytes).then(|| self.0 = rest)
    }

    /// A number in its shortest form.
    #[inline(always)]
    fn number(&mut self) -> Option<u64> {
        let (number, least, rest) = match *self.0 {
            [tiny @ ..0x80, ref rest @ ..] => (tiny.into(), 0, rest),
            [0xcc, byte, ref rest @ ..] => (byte.into(), 1 << 7, rest),
            [0xcd, high, low, ref rest @ ..] => {
                (u16::from_be_bytes([high, low]).into(), 1 << 8, rest)
            }
            [0xce, ref rest @ ..] => {
                let (bytes, rest) = rest.split_first_chunk()?;
                (u32::from_be_bytes(*bytes).into(), 1 << 16, rest)
            }
            [0xcf, ref rest @ ..] => {
                let (bytes, rest) = rest.split_first_chunk()?;
                (u64::from_be_bytes(*bytes), 1 << 32, rest)
            }
            _ => return None,
        };
        self.0 = rest;
        (number >= least).then_some(number)
    }

    #[inline(always)]
    fn triple(&mut self) -> Option<[u64; 3]> {
        self.literal(b"\x93")?;
        Some([self.number()?, self.number()?, self.number()?])
    }

    #[inline(always)]
    fn bytes(&mut self) -> Option<&'a [u8]> {
        let (length, least) = match self.take()? {
            [0xc4] => (u8::from_be_bytes(self.take()?).into(), 0),
            [0xc5] => (u16::from_be_bytes(self.take()?).into(), 1 << 8),
            [0xc6] => (u32::from_be_bytes(self.take()?), 1 << 16),
            _ => return None,
        };
        self.0
            .split_off(..length as usize)
            .filter(|_| length >= least)
    }

    /// A list of at most 255 items.
    #[inline(always)]
    fn list<T>(&mut self, item: impl Fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        let (length, rest) = match *self.0 {
            [short @ 0x90..0xa0, ref rest @ ..] => (short & 0xf, rest),
            [0xdc, 0, length @ 16..=255, ref rest @ ..] => (length, rest),
            _ => return None,
        };
        self.0 = rest;
        let mut items = Vec::with_capacity(length.into());
        for _ in 0..length {
            items.push(item(self)?);
        }
        Some(items)
    }

    #[inline(always)]
    fn sibling(&mut self, whole: &Bytes) -> Option<Sibling> {
        let [marker] = self.take()?;
        self.literal(b"\xa3dot")?;
        let dot = dot_in(self.triple()?);
        self.literal(b"\xa5value")?;
        let value = match self.literal(b"\xc0") {
            Some(()) => None,
            None => Some(whole.slice_ref(self.bytes()?)),
        };
        self.literal(b"\xa7request")?;
        let request = request_in(self.triple()?);
        let (mut expires, mut media, mut written) = (None, None, 0);
        if value.is_some() && self.literal(b"\xa7expires").is_some() {
            expires = Some(self.number()?);
        }
        if value.is_some() && self.literal(b"\xa5media").is_some() {
            media = Some(whole.slice_ref(self.bytes()?));
        }
        if self.literal(b"\xa7written").is_some() {
            written = self.number().filter(|time| *time > 0)?;
        }
        let more = u8::from(expires.is_some()) + u8::from(media.is_some()) + u8::from(written > 0);
        (marker == MAP + 3 + more).then(|| Sibling {
            dot,
            body: Body::of(value, expires).with_media(media),
            request,
            written,
        })
    }

    #[inline(always)]
    fn remote(&mut self) -> Option<Remembered> {
        self.literal(b"\x83\xa3dot")?;
        let dot = dot_in(self.triple()?);
        self.literal(b"\xa7request")?;
        let (request, reason) = (request_in(self.triple()?), Reason::Remote);
        self.literal(b"\xa5brief\xc3")?;
        Some(Remembered {
            dot,
            reason,
            request,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::{decode_canonical, encode_state, entries, read_any};
    use super::*;
    use crate::dynamo::record::State;
    use crate::dynamo::version::{Context, Dot};

    /// Its numbers and lengths lie at the limits of their forms.
    fn usual_state(random: &mut fastrand::Rng) -> State {
        let mut number = || (1 << [0, 7, 8, 16, 32, 60][random.usize(..6)]) - random.u64(..2);
        let mut state = State::default();
        for writer in 0..3 {
            let dot = dot_in([writer << 31, number(), number().max(8)]);
            let request = request_in([number(), number(), number()]);
            let mut maybe = || Some(number()).filter(|it| *it > 127);
            let text = |length| Bytes::from(vec![b'7'; usize::try_from(length % 300).unwrap()]);
            let body = Body::of(maybe().map(text), maybe()).with_media(maybe().map(text));
            let (written, reason) = (number(), Reason::Remote);
            state
                .context
                .join(&Context::from_parts(vec![(dot.writer, dot.n)], Vec::new()));
            state.siblings.push(Sibling {
                dot,
                body,
                request,
                written,
            });
            let dots = (1..=number().min(8)).map(|n| Dot { n, ..dot });
            state.remembered.extend(dots.map(|dot| Remembered {
                dot,
                reason,
                request,
            }));
        }
        state
    }

    #[test]
    fn p8_it_reads_what_the_general_reader_does_and_only_from_the_bytes_that_this_node_writes() {
        let (mut random, mut others) = (fastrand::Rng::with_seed(67), 0);
        for _ in 0..100 {
            let encoded = encode_state(&usual_state(&mut random));
            assert!(read(&encoded).is_some());
            for _ in 0..100 {
                let (mut bytes, at) = (encoded.to_vec(), random.usize(..encoded.len()));
                match (random.u8(..4), bytes[at]) {
                    (0, _) => bytes[at] = random.u8(..),
                    (1, _) => bytes[at] = 0,
                    // The same in a longer form.
                    (_, short @ (0xc4 | 0xcc)) => drop(bytes.splice(at..=at, [short + 1, 0])),
                    (_, short @ 0x90..0xa0) => drop(bytes.splice(at..=at, [0xdc, 0, short & 0xf])),
                    _ => bytes.insert(at, 0xcc),
                }
                let bytes = Bytes::from(bytes);
                let general = read_any(&bytes, |input| entries::read(input, &bytes)).ok();
                let expected = general.map(|state| (state.clone(), encode_state(&state) == bytes));
                others += usize::from(matches!(expected, Some((_, false))));
                assert_eq!(decode_canonical(&bytes).ok(), expected, "{bytes:?}");
            }
        }
        assert!(others > 100, "{others} states in another encoding");
    }
}
