//! The library `cjson`. Its strings are any bytes, which `serde_json` would refuse.

use std::rc::Rc;

use mlua::{Lua, LuaString, Table, Value};

use super::functions::{add, raised};
use super::meter::ScriptMeter;
use super::values::{MAX_DEPTH, number};
use crate::executor::text::general;

pub(super) fn library(lua: &Lua, meter: &Rc<ScriptMeter>) -> mlua::Result<Table> {
    let (cjson, own) = (lua.create_table()?, (lua, meter));
    cjson.raw_set("null", Value::NULL)?;
    add(own, (&cjson, "encode"), |lua, meter, value: Value| {
        let mut encoder = JsonEncoder {
            lua,
            meter,
            out: Vec::new(),
        };
        encoder.value(&value, 0)?;
        lua.create_string(encoder.out)
    })?;
    add(own, (&cjson, "decode"), |lua, meter, text: LuaString| {
        let text = text.as_bytes();
        let mut decoder = JsonDecoder {
            lua,
            meter,
            rest: &text,
            length: text.len(),
        };
        let value = decoder.value(0)?;
        match decoder.rest.trim_ascii_start() {
            [] => Ok(value),
            _ => Err(decoder.expected("the end")),
        }
    })?;
    Ok(cjson)
}

struct JsonEncoder<'a> {
    lua: &'a Lua,
    meter: &'a ScriptMeter,
    out: Vec<u8>,
}

impl JsonEncoder<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> mlua::Result<()> {
        self.meter
            .check()
            .and(self.meter.check_size(self.out.len()))?;
        let text = match (value, number(value)) {
            (Value::Table(_), _) if depth >= MAX_DEPTH => {
                return Err(raised(self.lua, "Cannot serialise, excessive nesting"));
            }
            (Value::Table(table), _) => return self.table(table, depth + 1),
            (Value::String(text), _) => return self.string(&text.as_bytes()),
            (Value::Boolean(is_true), _) => is_true.to_string(),
            (_, Some(number)) if number.is_finite() => general(number, 14),
            (_, Some(_)) => {
                return Err(raised(
                    self.lua,
                    "Cannot serialise number: must not be NaN or Inf",
                ));
            }
            _ if value.is_nil() || value.is_null() => "null".to_owned(),
            _ => {
                return Err(raised(
                    self.lua,
                    format!("Cannot serialise {}: type not supported", value.type_name()),
                ));
            }
        };
        self.out.extend_from_slice(text.as_bytes());
        Ok(())
    }

    fn string(&mut self, text: &[u8]) -> mlua::Result<()> {
        self.out.push(b'"');
        for byte in text {
            match ESCAPES.iter().find(|(_, raw)| raw == byte) {
                Some((letter, _)) => self.out.extend([b'\\', *letter]),
                None if matches!(byte, ..b' ' | 0x7f) => {
                    self.out.extend(format!("\\u{byte:04x}").bytes());
                }
                None => self.out.push(*byte),
            }
            self.meter.check_size(self.out.len())?;
        }
        self.out.push(b'"');
        Ok(())
    }

    /// A table is a list if all its keys are positive whole numbers. An empty one is an object.
    fn table(&mut self, table: &Table, depth: usize) -> mlua::Result<()> {
        let (mut length, mut items) = (Some(0), 0);
        table.for_each(|key: Value, _: Value| {
            let place = key.as_integer().filter(|place| *place > 0);
            (length, items) = (
                length.zip(place).map(|(length, place)| place.max(length)),
                items + 1,
            );
            Ok(())
        })?;
        let start = self.out.len();
        let brackets = match length {
            Some(length) if length > 10 && length > 2 * items => {
                return Err(raised(
                    self.lua,
                    "Cannot serialise table: excessively sparse array",
                ));
            }
            Some(length @ 1..) => {
                for place in 1..=length {
                    self.out.push(b',');
                    self.value(&table.raw_get(place)?, depth)?;
                }
                b"[]"
            }
            Some(_) | None => {
                table.for_each(|key, value| self.field(&key, &value, depth))?;
                b"{}"
            }
        };
        // The opening bracket takes the place of the first comma.
        match self.out.get_mut(start) {
            Some(comma) => *comma = brackets[0],
            None => self.out.push(brackets[0]),
        }
        self.out.push(brackets[1]);
        Ok(())
    }

    fn field(&mut self, key: &Value, value: &Value, depth: usize) -> mlua::Result<()> {
        self.out.push(b',');
        match (key.as_string(), number(key)) {
            (Some(name), _) => self.string(&name.as_bytes())?,
            (_, Some(number)) => self.string(general(number, 14).as_bytes())?,
            _ => {
                return Err(raised(
                    self.lua,
                    format!(
                        "Cannot serialise {}: table key must be a number or string",
                        key.type_name()
                    ),
                ));
            }
        }
        self.out.push(b':');
        self.value(value, depth)
    }
}

/// Each letter that follows a backslash, with its byte.
const ESCAPES: [(u8, u8); 8] = [
    (b'"', b'"'),
    (b'\\', b'\\'),
    (b'/', b'/'),
    (b'b', 8),
    (b'f', 12),
    (b'n', b'\n'),
    (b'r', b'\r'),
    (b't', b'\t'),
];

struct JsonDecoder<'a> {
    lua: &'a Lua,
    meter: &'a ScriptMeter,
    rest: &'a [u8],
    length: usize,
}

impl JsonDecoder<'_> {
    fn expected(&self, what: &str) -> mlua::Error {
        let at = self.length - self.rest.trim_ascii_start().len() + 1;
        raised(
            self.lua,
            format!("Expected {what} but found invalid token at character {at}"),
        )
    }

    /// Passes over this word if it comes next.
    fn takes(&mut self, word: &str) -> bool {
        let rest = self.rest.trim_ascii_start().strip_prefix(word.as_bytes());
        rest.map(|rest| self.rest = rest).is_some()
    }

    fn value(&mut self, depth: usize) -> mlua::Result<Value> {
        self.meter.check()?;
        self.rest = self.rest.trim_ascii_start();
        for (word, value) in [
            ("true", Value::Boolean(true)),
            ("false", Value::Boolean(false)),
            ("null", Value::NULL),
        ] {
            if self.takes(word) {
                return Ok(value);
            }
        }
        if self.takes("\"") {
            return self.string().map(Value::String);
        }
        for (opening, closing) in [("[", "]"), ("{", "}")] {
            if self.takes(opening) {
                return self.table(closing, depth + 1).map(Value::Table);
            }
        }
        let is_of_number =
            |byte: &&u8| matches!(byte, b'0'..=b'9' | b'-' | b'+' | b'.' | b'e' | b'E');
        let (digits, rest) = self
            .rest
            .split_at(self.rest.iter().take_while(is_of_number).count());
        let number = str::from_utf8(digits)
            .ok()
            .and_then(|digits| digits.parse().ok());
        let number = number.ok_or_else(|| self.expected("value"))?;
        self.rest = rest;
        Ok(Value::Number(number))
    }

    fn table(&mut self, closing: &str, depth: usize) -> mlua::Result<Table> {
        if depth > MAX_DEPTH {
            return Err(raised(self.lua, "Found too many nested data structures"));
        }
        let (table, mut items) = (self.lua.create_table()?, 0);
        while !self.takes(closing) {
            if items > 0 && !self.takes(",") {
                return Err(self.expected(if closing == "]" {
                    "comma or array end"
                } else {
                    "comma or object end"
                }));
            }
            items += 1;
            let key = if closing == "]" {
                Value::Integer(items)
            } else if self.takes("\"") {
                let name = self.string()?;
                self.takes(":")
                    .then_some(Value::String(name))
                    .ok_or_else(|| self.expected("colon"))?
            } else {
                return Err(self.expected("object key string"));
            };
            table.raw_set(key, self.value(depth)?)?;
        }
        Ok(table)
    }

    /// Reads the rest of a string.
    fn string(&mut self) -> mlua::Result<LuaString> {
        let (mut text, mut units) = (Vec::new(), Vec::new());
        loop {
            if let Some(digits) = self
                .rest
                .strip_prefix(b"\\u")
                .and_then(|rest| rest.get(..4))
            {
                let unit = str::from_utf8(digits)
                    .ok()
                    .and_then(|digits| u16::from_str_radix(digits, 16).ok());
                units.push(unit.ok_or_else(|| self.expected("four hexadecimal digits"))?);
                self.rest = self.rest.get(6..).unwrap_or_default();
                continue;
            } else if !units.is_empty() {
                let decoded = String::from_utf16(&std::mem::take(&mut units));
                text.extend(
                    decoded
                        .map_err(|_half| self.expected("a whole surrogate pair"))?
                        .bytes(),
                );
            }
            let (byte, rest) = match self.rest {
                [b'"', rest @ ..] => {
                    self.rest = rest;
                    return self.lua.create_string(text);
                }
                [b'\\', letter, rest @ ..] => (
                    ESCAPES
                        .iter()
                        .find(|(own, _)| own == letter)
                        .map(|(_, raw)| raw),
                    rest,
                ),
                [byte, rest @ ..] => (Some(byte), rest),
                [] => (None, self.rest),
            };
            text.push(*byte.ok_or_else(|| self.expected("the end of a string"))?);
            self.rest = rest;
        }
    }
}
