//! MessagePack maps with named fields, written and read directly. The bytes are those of `rmp_serde`.
//! States and batches use this, because a request handles several of each.

use rmp::Marker;
use rmp::decode::{read_array_len, read_bin_len, read_bool, read_int, read_map_len, read_str_len};
use rmp::encode::{write_array_len, write_bin, write_str, write_uint};
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};

/// The deepest nesting of an unknown field that is skipped.
const MAX_DEPTH: usize = 16;
/// The longest list for which memory is reserved before its items are read.
const MAX_RESERVED: usize = 256;

/// The bytes are not MessagePack of the expected shape.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("malformed MessagePack, or a missing field")]
pub struct Malformed;

/// Appends a map of at most 15 fields.
pub(super) struct MapWriter<'a> {
    out: &'a mut Vec<u8>,
    /// The position of the marker, which counts the fields.
    marker: usize,
}

impl<'a> MapWriter<'a> {
    pub(super) fn new(out: &'a mut Vec<u8>) -> Self {
        let marker = out.len();
        out.push(Marker::FixMap(0).to_u8());
        Self { out, marker }
    }

    #[inline]
    fn field(&mut self, name: &'static str) -> &mut Vec<u8> {
        if let Some(marker) = self.out.get_mut(self.marker) {
            assert!(*marker < Marker::FixMap(15).to_u8(), "too many fields");
            *marker += 1;
        }
        // Every name is shorter than 32 bytes.
        self.out
            .push(Marker::FixStr(u8::try_from(name.len()).unwrap_or(0)).to_u8());
        self.out.extend_from_slice(name.as_bytes());
        self.out
    }

    /// Adds a number, unless it is `None`.
    #[inline]
    pub(super) fn number(&mut self, name: &'static str, number: impl Into<Option<u64>>) {
        if let Some(number) = number.into() {
            write_number(self.field(name), number);
        }
    }

    /// Adds a flag, if it is set.
    #[inline]
    pub(super) fn flag(&mut self, name: &'static str, is_set: bool) {
        if is_set {
            self.field(name).push(Marker::True.to_u8());
        }
    }

    /// Adds bytes, unless they are `None`.
    #[inline]
    pub(super) fn bytes(&mut self, name: &'static str, bytes: Option<impl AsRef<[u8]>>) {
        if let Some(bytes) = bytes {
            in_memory(write_bin(self.field(name), bytes.as_ref()));
        }
    }

    /// Adds the bytes that `write` appends, without a buffer of their own if they are few.
    pub(super) fn bytes_of(&mut self, name: &'static str, write: impl FnOnce(&mut Vec<u8>)) {
        let out = self.field(name);
        out.extend_from_slice(&[Marker::Bin8.to_u8(), 0]);
        let start = out.len();
        write(out);
        if let (Ok(few), Some(length)) = (u8::try_from(out.len() - start), out.get_mut(start - 1)) {
            *length = few;
        } else {
            let many = out.split_off(start);
            out.truncate(start - 2);
            in_memory(write_bin(out, &many));
        }
    }

    #[inline]
    pub(super) fn triple(&mut self, name: &'static str, numbers: [u64; 3]) {
        write_triple(self.field(name), numbers);
    }

    /// Adds a text. It is what [`Self::value`] writes, at a fraction of the cost.
    pub(super) fn text(&mut self, name: &'static str, text: &str) {
        in_memory(write_str(self.field(name), text));
    }

    /// Adds any other value.
    pub(super) fn value(&mut self, name: &'static str, value: impl Serialize) {
        in_memory(rmp_serde::encode::write_named(self.field(name), &value));
    }

    pub(super) fn row(&mut self, name: &'static str, parts: u8) -> RowWriter<'_> {
        RowWriter::new(self.field(name), parts)
    }

    pub(super) fn map(&mut self, name: &'static str) -> MapWriter<'_> {
        MapWriter::new(self.field(name))
    }

    #[inline]
    pub(super) fn list<T>(
        &mut self,
        name: &'static str,
        items: &[T],
        write: impl Fn(&mut Vec<u8>, &T),
    ) {
        write_list(self.field(name), items, write);
    }
}

/// Appends an array whose parts are known by their places. It is shorter than a map.
pub(super) struct RowWriter<'a>(&'a mut Vec<u8>);

impl<'a> RowWriter<'a> {
    /// Begins a row of at most 15 parts.
    pub(super) fn new(out: &'a mut Vec<u8>, parts: u8) -> Self {
        out.push(Marker::FixArray(parts).to_u8());
        Self(out)
    }

    pub(super) fn number(self, number: u64) -> Self {
        write_number(self.0, number);
        self
    }

    pub(super) fn bytes(self, bytes: &[u8]) -> Self {
        in_memory(write_bin(self.0, bytes));
        self
    }

    pub(super) fn triple(self, numbers: [u64; 3]) -> Self {
        write_triple(self.0, numbers);
        self
    }

    /// Adds any other value.
    pub(super) fn value(self, value: impl Serialize) -> Self {
        in_memory(rmp_serde::encode::write(self.0, &value));
        self
    }

    pub(super) fn list(self, all: &[impl AsRef<[u8]>]) -> Self {
        write_list(self.0, all, |out, one| {
            in_memory(write_bin(out, one.as_ref()));
        });
        self
    }
}

/// Whether the bytes begin with a row of so many parts.
pub(super) fn is_row(bytes: &[u8], parts: u8) -> bool {
    bytes.first() == Some(&Marker::FixArray(parts).to_u8())
}

pub(super) fn write_list<T>(out: &mut Vec<u8>, items: &[T], write: impl Fn(&mut Vec<u8>, &T)) {
    let length = u32::try_from(items.len()).unwrap_or(u32::MAX);
    in_memory(write_array_len(out, length));
    for item in items {
        write(out, item);
    }
}

pub(super) fn write_triple(out: &mut Vec<u8>, numbers: [u64; 3]) {
    out.push(Marker::FixArray(3).to_u8());
    for number in numbers {
        write_number(out, number);
    }
}

/// Most numbers are tiny, or random and so of full length.
#[inline]
fn write_number(out: &mut Vec<u8>, number: u64) {
    if let Ok(tiny @ ..0x80) = u8::try_from(number) {
        out.push(tiny);
    } else if number > u32::MAX.into() {
        let mut bytes = [Marker::U64.to_u8(); 9];
        bytes[1..].copy_from_slice(&number.to_be_bytes());
        out.extend_from_slice(&bytes);
    } else if let Ok(short @ 0x100..) = u16::try_from(number) {
        let [high, low] = short.to_be_bytes();
        out.extend_from_slice(&[Marker::U16.to_u8(), high, low]);
    } else {
        in_memory(write_uint(out, number));
    }
}

#[expect(clippy::expect_used, reason = "writing to memory cannot fail")]
fn in_memory<T, E: std::fmt::Debug>(written: Result<T, E>) {
    written.expect("the value is encodable");
}

/// The bytes that are not read yet.
pub(crate) struct Unpacker<'a>(pub(crate) &'a [u8]);

impl<'a> Unpacker<'a> {
    /// Reads a map. `field` gets each name, and reads or [skips](Self::skip) its value.
    pub(super) fn map<E: From<Malformed>>(
        &mut self,
        mut field: impl FnMut(&mut Self, &'a [u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let fields = match *self.0 {
            [few @ 0x80..0x90, ref rest @ ..] => {
                self.0 = rest;
                u32::from(few & 0xf)
            }
            _ => read_map_len(&mut self.0).or(Err(Malformed))?,
        };
        for _ in 0..fields {
            let name = self.text()?;
            field(self, name)?;
        }
        Ok(())
    }

    pub(super) fn list<T, E: From<Malformed>>(
        &mut self,
        mut item: impl FnMut(&mut Self) -> Result<T, E>,
    ) -> Result<Vec<T>, E> {
        let length = read_array_len(&mut self.0).or(Err(Malformed))? as usize;
        let mut items = Vec::with_capacity(length.min(MAX_RESERVED));
        for _ in 0..length {
            items.push(item(self)?);
        }
        Ok(items)
    }

    /// Passes over exactly these bytes.
    #[inline]
    pub(super) fn literal<const N: usize>(&mut self, bytes: &[u8; N]) -> Result<(), Malformed> {
        let found = self
            .0
            .split_first_chunk()
            .filter(|(first, _)| *first == bytes);
        self.0 = found.ok_or(Malformed)?.1;
        Ok(())
    }

    /// Reads nil as `None`.
    pub(super) fn optional<T>(
        &mut self,
        read: impl FnOnce(&mut Self) -> Result<T, Malformed>,
    ) -> Result<Option<T>, Malformed> {
        let Some(rest) = self.0.strip_prefix(&[Marker::Null.to_u8()]) else {
            return read(self).map(Some);
        };
        self.0 = rest;
        Ok(None)
    }

    #[inline]
    pub(super) fn number(&mut self) -> Result<u64, Malformed> {
        let (number, rest) = match *self.0 {
            [tiny @ ..0x80, ref rest @ ..] => (tiny.into(), rest),
            [0xcc, byte, ref rest @ ..] => (byte.into(), rest),
            [0xcd, high, low, ref rest @ ..] => (u16::from_be_bytes([high, low]).into(), rest),
            [0xcf, ref rest @ ..] => {
                let (bytes, rest) = rest.split_first_chunk().ok_or(Malformed)?;
                (u64::from_be_bytes(*bytes), rest)
            }
            _ => return read_int(&mut self.0).or(Err(Malformed)),
        };
        self.0 = rest;
        Ok(number)
    }

    #[inline]
    pub(super) fn flag(&mut self) -> Result<bool, Malformed> {
        read_bool(&mut self.0).or(Err(Malformed))
    }

    #[inline]
    pub(super) fn triple(&mut self) -> Result<[u64; 3], Malformed> {
        self.literal(&[Marker::FixArray(3).to_u8()])?;
        Ok([self.number()?, self.number()?, self.number()?])
    }

    /// Begins a row, and returns the number of its parts.
    pub(crate) fn row(&mut self) -> Result<u32, Malformed> {
        read_array_len(&mut self.0).or(Err(Malformed))
    }

    pub(super) fn bytes(&mut self) -> Result<&'a [u8], Malformed> {
        let length = read_bin_len(&mut self.0).or(Err(Malformed))?;
        self.0.split_off(..length as usize).ok_or(Malformed)
    }

    /// Reads a string without checking its encoding.
    #[inline]
    pub(super) fn text(&mut self) -> Result<&'a [u8], Malformed> {
        let length = if let [short @ 0xa0..0xc0, ref rest @ ..] = *self.0 {
            self.0 = rest;
            u32::from(short & 0x1f)
        } else {
            read_str_len(&mut self.0).or(Err(Malformed))?
        };
        self.0.split_off(..length as usize).ok_or(Malformed)
    }

    /// Reads any other value.
    pub(crate) fn value<T: DeserializeOwned>(&mut self) -> Result<T, Malformed> {
        let mut input = rmp_serde::Deserializer::new(&mut self.0);
        input.set_max_depth(MAX_DEPTH);
        T::deserialize(&mut input).or(Err(Malformed))
    }

    /// Passes over the value of a field that a newer version has added.
    pub(super) fn skip(&mut self) -> Result<(), Malformed> {
        self.value().map(|IgnoredAny| ())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_that_are_written_in_place_have_the_same_form_at_any_length() {
        for length in [0, 1, 255, 256, 65_536] {
            let (bytes, mut copied, mut in_place) = (vec![7; length], Vec::new(), Vec::new());
            MapWriter::new(&mut copied).bytes("b", Some(&bytes));
            MapWriter::new(&mut in_place).bytes_of("b", |out| out.extend(&bytes));
            assert_eq!(in_place, copied);
        }
    }

    #[test]
    fn numbers_of_every_length_have_the_bytes_of_the_library() {
        for number in (0..64)
            .flat_map(|bits| [(1 << bits) - 1, 1 << bits])
            .chain([u64::MAX])
        {
            let mut out = Vec::new();
            write_number(&mut out, number);
            assert_eq!(out, rmp_serde::to_vec(&number).unwrap());
            assert_eq!(Unpacker(&out).number(), Ok(number));
        }
    }

    #[test]
    fn lengths_and_depths_beyond_the_input_are_refused() {
        let endless = |marker: Marker| [marker.to_u8(), 0xff, 0xff, 0xff, 0xff, 1];
        let list = endless(Marker::Array32);
        assert_eq!(Unpacker(&list).list(Unpacker::number), Err(Malformed));
        assert_eq!(Unpacker(&endless(Marker::Bin32)).bytes(), Err(Malformed));
        assert_eq!(Unpacker(&endless(Marker::Str32)).text(), Err(Malformed));
        for marker in [Marker::Array32, Marker::Map32, Marker::Bin32, Marker::Str32] {
            assert_eq!(Unpacker(&endless(marker)).skip(), Err(Malformed));
        }
        let nested = |depth| [vec![Marker::FixArray(1).to_u8(); depth], vec![1]].concat();
        assert_eq!(Unpacker(&nested(3)).skip(), Ok(()));
        assert_eq!(Unpacker(&nested(100_000)).skip(), Err(Malformed));
    }
}
