//! The values of Lua as arguments and replies, and back, by the rules of Redis.

use bytes::{Bytes, BytesMut};
use mlua::{IntoLua, Lua, Table, Value, Variadic};

use super::meter::ScriptMeter;
use crate::arguments::{Parsed, fixed};
use crate::dynamo::command::ScriptLimit;
use crate::dynamo::record::Score;
use crate::encoder::{RespVersion, digits, head};
use crate::executor::text::general;
use crate::reply::RespReply;

/// The deepest nesting of a reply, JSON or MessagePack. A table that contains itself has more.
pub(super) const MAX_DEPTH: usize = 100;

/// Lua 5.1 has only floats, but `mlua` shows the whole ones as integers.
#[expect(clippy::cast_precision_loss, reason = "it was a float")]
pub(super) fn number(value: &Value) -> Option<f64> {
    value
        .as_integer()
        .map(|whole| whole as f64)
        .or(value.as_number())
}

/// The words of a command, or the reply that says why they are none.
pub(super) fn arguments(
    values: Variadic<Value>,
    meter: &ScriptMeter,
) -> mlua::Result<Parsed<Vec<Bytes>>> {
    let (mut words, mut bytes) = (Vec::with_capacity(values.len()), 0);
    for value in values {
        let word = match (value.as_string(), number(&value)) {
            (Some(text), _) => Bytes::copy_from_slice(&text.as_bytes()),
            (_, Some(number)) => general(number, 17).into(),
            _ => {
                return Ok(Err(fixed(
                    "ERR Lua redis lib command arguments must be strings or integers",
                )));
            }
        };
        bytes += word.len();
        meter.check_size(bytes)?;
        words.push(word);
    }
    Ok(Ok(words))
}

/// The reply of a command as a script gets it.
pub(super) fn to_lua(lua: &Lua, reply: RespReply, is_resp3: bool) -> mlua::Result<Value> {
    let tagged = |tag: &str, value: Value| lua.create_table_from([(tag, value)]).map(Value::Table);
    let list = |items: &mut dyn Iterator<Item = RespReply>| {
        let list = lua.create_table()?;
        for (at, item) in (1_usize..).zip(items) {
            list.raw_set(at, to_lua(lua, item, is_resp3)?)?;
        }
        Ok(Value::Table(list))
    };
    let keyed = |tag, pairs: &mut dyn Iterator<Item = (RespReply, Option<RespReply>)>| {
        let table = lua.create_table()?;
        for (name, value) in pairs {
            let value = value.map_or(Ok(Value::Boolean(true)), |value| to_lua(lua, value, true))?;
            table.raw_set(to_lua(lua, name, true)?, value)?;
        }
        tagged(tag, Value::Table(table))
    };
    match reply {
        RespReply::Simple(text) => tagged("ok", text.into_lua(lua)?),
        RespReply::Error(text) => tagged("err", text.into_lua(lua)?),
        RespReply::Integer(number) => Ok(Value::Integer(number)),
        RespReply::Bulk(bytes) | RespReply::Encoded(bytes) => {
            lua.create_string(bytes).map(Value::String)
        }
        RespReply::Text(text) => text.into_lua(lua),
        // A script neither takes elements nor waits, so it gets neither of the last two.
        RespReply::Null | RespReply::NullArray | RespReply::Taken(..) | RespReply::HangUp => {
            Ok(if is_resp3 {
                Value::Nil
            } else {
                Value::Boolean(false)
            })
        }
        RespReply::Double(score) if is_resp3 => tagged("double", Value::Number(score.get())),
        RespReply::Double(score) => digits(score).into_lua(lua),
        RespReply::Set(items) if is_resp3 => {
            keyed("set", &mut items.into_iter().map(|item| (item, None)))
        }
        RespReply::Map(pairs) | RespReply::Keyed(pairs) if is_resp3 => keyed(
            "map",
            &mut pairs.into_iter().map(|(name, value)| (name, Some(value))),
        ),
        RespReply::Map(pairs) | RespReply::Pairs(pairs) if !is_resp3 => {
            list(&mut pairs.into_iter().flat_map(<[_; 2]>::from))
        }
        RespReply::Map(pairs) | RespReply::Pairs(pairs) | RespReply::Keyed(pairs) => list(
            &mut pairs
                .into_iter()
                .map(|(name, value)| RespReply::Array(vec![name, value])),
        ),
        RespReply::Array(items)
        | RespReply::Set(items)
        | RespReply::Push(items)
        | RespReply::Several(items) => list(&mut items.into_iter()),
    }
}

/// Encodes the result of a script. It calls no metamethod.
pub(super) struct ReplyEncoder<'a> {
    pub(super) meter: &'a ScriptMeter,
    pub(super) version: RespVersion,
    pub(super) out: &'a mut BytesMut,
}

impl ReplyEncoder<'_> {
    #[expect(
        clippy::cast_possible_truncation,
        reason = "Redis drops the fraction too"
    )]
    pub(super) fn encode(&mut self, value: &Value, depth: usize) -> mlua::Result<()> {
        self.meter
            .check()
            .and(self.meter.check_size(self.out.len()))?;
        let reply = match (value, number(value)) {
            (Value::Table(_), _) if depth >= MAX_DEPTH => {
                return Err(self.meter.exceed(ScriptLimit::Depth));
            }
            (Value::Table(table), _) => return self.table(table, depth + 1),
            (Value::String(text), _) => RespReply::Bulk(Bytes::copy_from_slice(&text.as_bytes())),
            (Value::Boolean(is_true), _) if self.meter.is_resp3.get() => match self.version {
                RespVersion::Two => RespReply::Integer((*is_true).into()),
                RespVersion::Three => {
                    RespReply::Encoded(if *is_true { "#t\r\n" } else { "#f\r\n" }.into())
                }
            },
            (Value::Boolean(true), _) => RespReply::Integer(1),
            (_, Some(number)) if number.abs() < 2_f64.powi(63) => RespReply::Integer(number as i64),
            (_, Some(_)) => RespReply::Integer(i64::MIN),
            (_, None) => RespReply::Null,
        };
        self.version.encode(reply, self.out);
        Ok(())
    }

    fn table(&mut self, table: &Table, depth: usize) -> mlua::Result<()> {
        let field = |name: &str| table.raw_get::<Value>(name);
        for (kind, name) in [(b'-', "err"), (b'+', "ok")] {
            if let Value::String(text) = field(name)? {
                let on_one_line = |byte: &u8| if b"\r\n".contains(byte) { b' ' } else { *byte };
                self.out.extend(
                    [kind]
                        .into_iter()
                        .chain(text.as_bytes().iter().map(on_one_line))
                        .chain(*b"\r\n"),
                );
                return Ok(());
            }
        }
        if let Some(score) = number(&field("double")?).and_then(Score::new) {
            self.version.encode(RespReply::Double(score), self.out);
            return Ok(());
        }
        for (kind, name, parts) in [(b'%', "map", 2), (b'~', "set", 1)] {
            if let Value::Table(keyed) = field(name)? {
                let length = keyed.pairs::<Value, Value>().count();
                match self.version {
                    RespVersion::Two => head(b'*', parts * length, self.out),
                    RespVersion::Three => head(kind, length, self.out),
                }
                return keyed.for_each(|name, value| {
                    [name, value]
                        .iter()
                        .take(parts)
                        .try_for_each(|part| self.encode(part, depth))
                });
            }
        }
        head(b'*', table.sequence_values::<Value>().count(), self.out);
        table
            .sequence_values()
            .try_for_each(|item| self.encode(&item?, depth))
    }
}
