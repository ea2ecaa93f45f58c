//! The library `cmsgpack`. As in Redis, strings are any bytes, and the binary and extension types of
//! MessagePack are invalid.

use mlua::{Error, IntoLua, Table, Value};

use super::parameters::{LibraryCall, LibraryFunction};
use super::values::{MAX_DEPTH, number};

pub(super) const FUNCTIONS: &[(&str, LibraryFunction)] = &[
    ("pack", pack),
    ("unpack", |call| unpack(call, 0, 0)),
    ("unpack_one", |call| {
        unpack(call, 1, call.integer(2, Some(0))?)
    }),
    ("unpack_limit", |call| {
        unpack(call, call.integer(2, None)?, call.integer(3, Some(0))?)
    }),
];

/// Redis packs a table at this depth as nil, so a table may contain itself.
const PACKED_DEPTH: usize = 16;

/// The encodings of a type, shortest first: the marker, the bytes after it, and the largest number.
/// Without such bytes, the number is part of the marker.
type PackedForms = &'static [(u8, usize, u64)];

const POSITIVE: PackedForms = &[
    (0, 0, 0x7f),
    (0xcc, 1, 0xff),
    (0xcd, 2, 0xffff),
    (0xce, 4, 0xffff_ffff),
    (0xcf, 8, u64::MAX),
];
const NEGATIVE: PackedForms = &[
    (0xe0, 0, 32),
    (0xd0, 1, 1 << 7),
    (0xd1, 2, 1 << 15),
    (0xd2, 4, 1 << 31),
    (0xd3, 8, u64::MAX),
];
const STRING: PackedForms = &[
    (0xa0, 0, 31),
    (0xd9, 1, 0xff),
    (0xda, 2, 0xffff),
    (0xdb, 4, u64::MAX),
];
const ARRAY: PackedForms = &[(0x90, 0, 15), (0xdc, 2, 0xffff), (0xdd, 4, u64::MAX)];
const MAP: PackedForms = &[(0x80, 0, 15), (0xde, 2, 0xffff), (0xdf, 4, u64::MAX)];

fn pack(call: &LibraryCall<'_>) -> mlua::Result<Vec<Value>> {
    if call.args.is_empty() {
        return Err(call.bad_argument(0, "MessagePack pack needs input."));
    }
    let out = Vec::new();
    let mut encoder = MsgpackEncoder { call, out };
    for value in call.args {
        encoder.value(value, 0)?;
    }
    Ok(vec![call.new_string(&encoder.out)?])
}

struct MsgpackEncoder<'a> {
    call: &'a LibraryCall<'a>,
    out: Vec<u8>,
}

impl MsgpackEncoder<'_> {
    #[expect(
        clippy::cast_possible_truncation,
        clippy::float_cmp,
        reason = "a float is used only if it is exact"
    )]
    fn value(&mut self, value: &Value, depth: usize) -> mlua::Result<()> {
        self.call.meter.check()?;
        match *value {
            Value::Table(ref table) if depth < PACKED_DEPTH => self.table(table, depth + 1),
            Value::String(ref text) => {
                let text = text.as_bytes();
                self.shortest(STRING, text.len().cast_signed() as i64)?;
                self.call.append(&mut self.out, &text)
            }
            Value::Integer(whole @ 0..) => self.shortest(POSITIVE, whole),
            Value::Integer(whole) => self.shortest(NEGATIVE, whole),
            // This matches negative zero.
            Value::Number(0.0) => self.shortest(POSITIVE, 0),
            Value::Number(real) if f64::from(real as f32) == real => {
                self.put(0xca, &(real as f32).to_be_bytes())
            }
            Value::Number(real) => self.put(0xcb, &real.to_be_bytes()),
            Value::Boolean(is_true) => self.put(0xc2 + u8::from(is_true), &[]),
            _ => self.put(0xc0, &[]),
        }
    }

    fn put(&mut self, marker: u8, bytes: &[u8]) -> mlua::Result<()> {
        self.out.push(marker);
        self.call.append(&mut self.out, bytes)
    }

    fn shortest(&mut self, forms: PackedForms, number: i64) -> mlua::Result<()> {
        let bytes = number.to_be_bytes();
        let form = forms
            .iter()
            .find(|(.., most)| number.unsigned_abs() <= *most);
        match form.copied().unwrap_or_default() {
            (marker, 0, _) => self.put(marker | bytes[7], &[]),
            (marker, width, _) => self.put(marker, bytes.split_at(8 - width).1),
        }
    }

    /// A table is an array if its keys are 1 to n. That includes an empty one.
    fn table(&mut self, table: &Table, depth: usize) -> mlua::Result<()> {
        let (mut last, mut items) = (0, 0);
        table.for_each(|key: Value, _: Value| {
            let place = key.as_integer().filter(|place| *place > 0);
            (last, items) = (place.unwrap_or(i64::MAX).max(last), items + 1);
            Ok(())
        })?;
        if last == items {
            self.shortest(ARRAY, items)?;
            return (1..=items).try_for_each(|place| self.value(&table.raw_get(place)?, depth));
        }
        self.shortest(MAP, items)?;
        table.for_each(|key, value| {
            self.value(&key, depth)?;
            self.value(&value, depth)
        })
    }
}

/// Without a limit and an offset, returns all values. Otherwise the first result is the next offset,
/// or -1 at the end.
fn unpack(call: &LibraryCall<'_>, limit: i64, offset: i64) -> mlua::Result<Vec<Value>> {
    let (text, is_whole) = (call.string(1)?.as_bytes(), limit == 0 && offset == 0);
    let length = text.len();
    let (Ok(limit), Ok(start)) = (usize::try_from(limit), usize::try_from(offset)) else {
        // Redis names the length as the limit.
        return Err(call.error(format!(
            "Invalid request to unpack with offset of {offset} and limit of {length}."
        )));
    };
    let Some(rest) = text.get(start..) else {
        return Err(call.error(format!(
            "Start offset {offset} greater than input length {length}."
        )));
    };
    let (mut decoder, mut results) = (MsgpackDecoder { call, rest }, Vec::new());
    while !decoder.rest.is_empty() && (is_whole || results.len() < limit) {
        call.push(&mut results, decoder.value(0)?)?;
    }
    match decoder.rest.len() {
        _ if is_whole => {}
        0 => results.insert(0, Value::Integer(-1)),
        left => results.insert(0, (length - left).into_lua(call.lua)?),
    }
    Ok(results)
}

struct MsgpackDecoder<'a> {
    call: &'a LibraryCall<'a>,
    rest: &'a [u8],
}

impl<'a> MsgpackDecoder<'a> {
    fn take(&mut self, length: u64) -> mlua::Result<&'a [u8]> {
        let length = usize::try_from(length).unwrap_or(usize::MAX);
        let taken = self.rest.split_off(..length);
        taken.ok_or_else(|| self.call.error("Missing bytes in input."))
    }

    fn unsigned(&mut self, width: u64) -> mlua::Result<u64> {
        let bytes = self.take(width)?.iter();
        Ok(bytes.fold(0, |all, byte| all << 8 | u64::from(*byte)))
    }

    #[expect(clippy::cast_possible_truncation, reason = "a float has four bytes")]
    fn value(&mut self, depth: usize) -> mlua::Result<Value> {
        self.call.meter.check()?;
        let marker = self.unsigned(1)?;
        // The number or the length that goes with the marker.
        let bits = match marker {
            0x80..=0x9f => marker & 15,
            0xa0..=0xbf => marker & 31,
            0xca..=0xd3 => self.unsigned(1 << (marker & 3))?,
            0xd9..=0xdb => self.unsigned(1 << (marker - 0xd9))?,
            0xdc..=0xdf => self.unsigned(2 << (marker & 1))?,
            _ => marker,
        };
        Ok(match marker {
            // Unsigned numbers from 2^63 on become negative, as in Redis.
            ..=0x7f | 0xcc..=0xcf => Value::Integer(bits.cast_signed()),
            0xd0..=0xd3 => {
                let unused = 64 - (8_u32 << (marker & 3));
                Value::Integer(bits.cast_signed() << unused >> unused)
            }
            0xe0.. => Value::Integer(bits.cast_signed() - 256),
            0xca => Value::Number(f32::from_bits(bits as u32).into()),
            0xcb => Value::Number(f64::from_bits(bits)),
            0xc0 => Value::Nil,
            0xc2 | 0xc3 => Value::Boolean(marker == 0xc3),
            0xa0..=0xbf | 0xd9..=0xdb => self.call.new_string(self.take(bits)?)?,
            0x90..=0x9f | 0xdc | 0xdd => self.table(bits, false, depth + 1)?,
            0x80..=0x8f | 0xde | 0xdf => self.table(bits, true, depth + 1)?,
            _ => return Err(self.call.error("Bad data format in input.")),
        })
    }

    fn table(&mut self, items: u64, has_keys: bool, depth: usize) -> mlua::Result<Value> {
        if depth > MAX_DEPTH {
            return Err(self.call.error("Found too many nested data structures"));
        }
        let table = self.call.lua.create_table()?;
        for place in 1..=items.cast_signed() {
            let key = if has_keys {
                self.value(depth)?
            } else {
                Value::Integer(place)
            };
            let value = self.value(depth)?;
            if key.is_nil() {
                return Err(Error::runtime("table index is nil"));
            } else if number(&key).is_some_and(f64::is_nan) {
                return Err(Error::runtime("table index is NaN"));
            }
            table.raw_set(key, value)?;
        }
        Ok(Value::Table(table))
    }
}
