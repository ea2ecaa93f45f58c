//! The library `struct`. On every node it has the sizes and the byte order of Redis on x86-64.

#![expect(
    clippy::cast_possible_truncation,
    clippy::cast_precision_loss,
    clippy::cast_sign_loss,
    reason = "the library converts numbers as C does"
)]

use mlua::{IntoLua, Value};

use super::parameters::{LibraryCall, LibraryFunction};

pub(super) const FUNCTIONS: &[(&str, LibraryFunction)] =
    &[("pack", pack), ("unpack", unpack), ("size", size)];

/// The widest integer. Only its lowest eight bytes carry the number.
const MAX_WIDTH: usize = 32;

/// The unread part of a format, and the settings in force.
struct StructFormat<'a> {
    call: &'a LibraryCall<'a>,
    rest: &'a [u8],
    alignment: usize,
    is_big_endian: bool,
}

/// One option of a format.
struct StructField {
    letter: u8,
    /// The offset after alignment.
    start: usize,
    /// Zero for a setting, an unknown letter, and a string of variable length.
    width: usize,
}

impl<'a> StructFormat<'a> {
    fn new(call: &'a LibraryCall<'a>, rest: &'a [u8]) -> Self {
        Self {
            call,
            rest,
            alignment: 1,
            is_big_endian: false,
        }
    }

    /// The next option, for a field at this offset or later.
    fn field(&mut self, offset: usize) -> mlua::Result<Option<StructField>> {
        self.call.meter.check()?;
        let Some(&letter @ 1..) = self.rest.split_off_first() else {
            return Ok(None);
        };
        let width = match letter {
            b'b' | b'B' | b'x' => 1,
            b'h' | b'H' => 2,
            b'f' => 4,
            b'l' | b'L' | b'T' | b'd' => 8,
            b'i' | b'I' => self.count(4)?,
            b'c' => self.count(1)?,
            _ => 0,
        };
        let mask = match letter {
            b'c' => 0,
            _ if width <= MAX_WIDTH => width.clamp(1, self.alignment) - 1,
            _ => {
                let why = format!("integral size {width} is larger than limit of {MAX_WIDTH}");
                return Err(self.call.error(why));
            }
        };
        let start = offset.saturating_add((mask + 1 - (offset & mask)) & mask);
        Ok(Some(StructField {
            letter,
            start,
            width,
        }))
    }

    /// The number after a letter.
    fn count(&mut self, default: usize) -> mlua::Result<usize> {
        let length = self
            .rest
            .iter()
            .take_while(|it| it.is_ascii_digit())
            .count();
        let digits = self.rest.split_off(..length).unwrap_or_default();
        match String::from_utf8_lossy(digits).parse::<i32>() {
            Ok(count) => Ok(count as usize),
            Err(_) if length == 0 => Ok(default),
            Err(_) => Err(self.call.error("integral size overflow")),
        }
    }

    fn apply_setting(&mut self, letter: u8) -> mlua::Result<()> {
        match letter {
            b' ' => {}
            b'<' | b'>' => self.is_big_endian = letter == b'>',
            b'!' => match self.count(8)? {
                count if count.is_power_of_two() => self.alignment = count,
                count => {
                    let why = format!("alignment {count} is not a power of 2");
                    return Err(self.call.error(why));
                }
            },
            _ => {
                let why = format!("invalid format option '{}'", char::from(letter));
                return Err(self.call.bad_argument(1, why));
            }
        }
        Ok(())
    }
}

impl StructField {
    fn is_number(&self) -> bool {
        b"bBhHiIlLTfd".contains(&self.letter)
    }

    fn encode(&self, number: f64, is_big_endian: bool) -> Vec<u8> {
        let bits = match self.letter {
            b'f' => (number as f32).to_bits().into(),
            b'd' => number.to_bits(),
            _ if number < 0.0 => (number as i64).cast_unsigned(),
            _ => number as u64,
        };
        let mut bytes = bits.to_le_bytes().to_vec();
        bytes.resize(self.width, 0);
        if is_big_endian {
            bytes.reverse();
        }
        bytes
    }

    fn decode(&self, bytes: &[u8], is_big_endian: bool) -> f64 {
        let shift_in = |all: u64, byte: &u8| all << 8 | u64::from(*byte);
        let bits = if is_big_endian {
            bytes.iter().fold(0, shift_in)
        } else {
            bytes.iter().rfold(0, shift_in)
        };
        let unused = 64 - 8 * self.width.clamp(1, 8);
        match self.letter {
            b'f' => f32::from_bits(bits as u32).into(),
            b'd' => f64::from_bits(bits),
            b'A'..=b'Z' => bits as f64,
            _ => (bits.cast_signed() << unused >> unused) as f64,
        }
    }
}

fn pack(call: &LibraryCall<'_>) -> mlua::Result<Vec<Value>> {
    let options = call.string(1)?.as_bytes();
    // Redis reports a missing value as nil.
    let args = &[call.args, &[Value::Nil]].concat();
    let call = &LibraryCall { args, ..*call };
    let (mut format, mut out, mut place) = (StructFormat::new(call, &options), Vec::new(), 1);
    while let Some(field) = format.field(out.len())? {
        out.resize(field.start, 0);
        match field.letter {
            _ if field.is_number() => {
                place += 1;
                let bytes = field.encode(call.number(place)?, format.is_big_endian);
                call.append(&mut out, &bytes)?;
            }
            b'c' | b's' => {
                place += 1;
                let text = call.string(place)?.as_bytes();
                let Some(start) = text.get(..field.width) else {
                    // Redis names the next argument.
                    return Err(call.bad_argument(place + 1, "string too short"));
                };
                call.append(&mut out, if field.width == 0 { &text } else { start })?;
                out.extend((field.letter == b's').then_some(0));
            }
            b'x' => call.append(&mut out, &[0])?,
            letter => format.apply_setting(letter)?,
        }
    }
    Ok(vec![call.new_string(&out)?])
}

/// Returns the values, and then the position after them.
fn unpack(call: &LibraryCall<'_>) -> mlua::Result<Vec<Value>> {
    let (options, data) = (call.string(1)?.as_bytes(), call.string(2)?.as_bytes());
    let offset = (call.integer(3, Some(1))? as usize).checked_sub(1);
    let mut offset = offset.ok_or_else(|| call.bad_argument(3, "offset must be 1 or greater"))?;
    let (mut format, mut results) = (StructFormat::new(call, &options), Vec::new());
    let too_short = || call.bad_argument(2, "data string too short");
    while let Some(field) = format.field(offset)? {
        let rest = data.get(field.start..).ok_or_else(too_short)?;
        let width = match (field.letter, field.width) {
            (b'c', 0) => match call.lua.coerce_number(results.pop().unwrap_or_default())? {
                Some(previous) if previous > -1.0 => previous as usize,
                Some(_) => return Err(too_short()),
                None => return Err(call.error("format 'c0' needs a previous size")),
            },
            (b's', _) => {
                memchr::memchr(0, rest).ok_or_else(|| call.error("unfinished string in data"))?
            }
            (_, width) => width,
        };
        let bytes = rest.get(..width).ok_or_else(too_short)?;
        offset = field.start + width + usize::from(field.letter == b's');
        match field.letter {
            _ if field.is_number() => {
                let number = field.decode(bytes, format.is_big_endian);
                call.push(&mut results, Value::Number(number))?;
            }
            b'c' | b's' => call.push(&mut results, call.new_string(bytes)?)?,
            b'x' => {}
            letter => format.apply_setting(letter)?,
        }
    }
    results.push((offset + 1).cast_signed().into_lua(call.lua)?);
    Ok(results)
}

fn size(call: &LibraryCall<'_>) -> mlua::Result<Vec<Value>> {
    let options = call.string(1)?.as_bytes();
    let (mut format, mut size) = (StructFormat::new(call, &options), 0);
    while let Some(field) = format.field(size)? {
        match (field.letter, field.width) {
            (b's', _) => return Err(call.bad_argument(1, "option 's' has no fixed size")),
            (b'c', 0) => return Err(call.bad_argument(1, "option 'c0' has no fixed size")),
            (letter, _) if !letter.is_ascii_alphanumeric() => format.apply_setting(letter)?,
            (_, width) => size = field.start + width,
        }
    }
    Ok(vec![size.into_lua(call.lua)?])
}
