//! The commands on hashes, which are maps.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::strings::{NO_FLOAT, add_decimal};
use crate::arguments::{
    KeyArguments, OUT_OF_RANGE, Parsed, SYNTAX, Translated, bulk_or_null, count, drawn, draws,
    fixed, is, plain, scan, wrong_arity,
};
use crate::dynamo::command::{CommandError, HeldValue, KeyCommand, KeyContent, Returned};
use crate::dynamo::record::{Edit, SlotEdit, ValueType};
use crate::executor::text::{decimal, name_of, stored_field, stored_name, string_of};
use crate::reply::RespReply;
use crate::row::{ALWAYS, RespCommand, on_key};
use crate::security::tokens::Grant::{Read, Write};

#[rustfmt::skip]
pub(crate) const ROWS: &[RespCommand] = &[
    on_key("hget", 3, Read, get),
    on_key("hmget", -3, Read, get),
    on_key("hexists", 3, Read, get),
    on_key("hstrlen", 3, Read, get),
    on_key("hlen", 2, Read, get),
    on_key("hkeys", 2, Read, get),
    on_key("hvals", 2, Read, get),
    on_key("hgetall", 2, Read, get),
    on_key("hset", -4, Write, set),
    on_key("hmset", -4, Write, set),
    on_key("hsetnx", 4, Write, set),
    on_key("hdel", -3, Write, each_name).removing(ALWAYS),
    on_key("sadd", -3, Write, each_name),
    on_key("srem", -3, Write, each_name).removing(ALWAYS),
    on_key("hincrby", 4, Write, hincrby),
    on_key("hincrbyfloat", 4, Write, hincrbyfloat),
    on_key("hscan", -3, Read, hscan),
    on_key("hrandfield", -2, Read, hrandfield),
    on_key("zrem", -3, Write, each_name).removing(ALWAYS),
];

/// Names and JSON in stored form, sorted.
type StoredFields = Vec<(Bytes, Bytes)>;

type ReplyPairs = Vec<(RespReply, RespReply)>;

fn stored(content: Option<KeyContent>) -> Parsed<StoredFields> {
    match content.map(|content| content.value) {
        None => Ok(Vec::new()),
        Some(HeldValue::Map(fields)) => Ok(fields),
        Some(_) => Err(CommandError::WrongType.into()),
    }
}

fn value(fields: &StoredFields, name: &[u8]) -> Option<Bytes> {
    let name = stored_name(name);
    let at = fields.binary_search_by(|(one, _)| one.cmp(&name)).ok()?;
    fields.get(at).map(|(_, json)| string_of(json))
}

fn pair((name, json): &(Bytes, Bytes)) -> (RespReply, RespReply) {
    (
        RespReply::Bulk(name_of(name)),
        RespReply::Bulk(string_of(json)),
    )
}

/// The edit of these members or fields. Of a repeated name the last counts.
pub fn edit<'a>(of: ValueType, steps: impl Iterator<Item = (&'a Bytes, SlotEdit)>) -> Edit {
    let steps: BTreeMap<_, _> = steps
        .map(|(name, step)| (stored_name(name), step))
        .collect();
    let steps = steps.into_iter().collect();
    Edit { of, steps }
}

/// `HGET`, `HMGET`, `HEXISTS`, `HSTRLEN`, `HLEN`, `HKEYS`, `HVALS` and `HGETALL`.
#[expect(
    clippy::unnecessary_wraps,
    reason = "the signature of all translations"
)]
fn get(asked: KeyArguments<'_>) -> Parsed<Translated> {
    let (command, names) = (asked.name, asked.rest.to_vec());
    let answer = move |content: Option<KeyContent>| {
        let length = content.as_ref().map_or(0, KeyContent::count);
        let fields = stored(content)?;
        // Decoding may copy a value, and one field may be named many thousand times.
        let mut known = BTreeMap::new();
        let mut values = names.iter().map(|name| match names.len() {
            1 => value(&fields, name),
            _ => (known.entry(name).or_insert_with(|| value(&fields, name))).clone(),
        });
        let pairs = fields.iter().map(pair);
        Ok(match command {
            "hget" => bulk_or_null(values.next().flatten()),
            "hmget" => RespReply::Array(values.map(bulk_or_null).collect()),
            "hexists" => count(values.flatten().count()),
            "hstrlen" => count(values.flatten().map(|text| text.len()).sum()),
            "hlen" => count(length),
            "hkeys" => RespReply::Array(pairs.map(|(name, _)| name).collect()),
            "hvals" => RespReply::Array(pairs.map(|(_, text)| text).collect()),
            _ => RespReply::Map(pairs.collect()),
        })
    };
    Ok(match command {
        "hkeys" | "hvals" | "hgetall" => Translated::read(answer),
        _ => Translated::read_entries(asked.rest, answer),
    })
}

/// `HSET`, `HMSET` and `HSETNX`.
fn set(asked: KeyArguments<'_>) -> Parsed<Translated> {
    let (pairs, []) = asked.rest.as_chunks() else {
        return Err(wrong_arity(asked.name));
    };
    let steps = (pairs.iter()).map(|[name, text]| (name, SlotEdit::Put(stored_field(text))));
    let edit = edit(ValueType::Map, steps);
    Ok(match asked.name {
        "hsetnx" => Translated::plain(KeyCommand::EditIfNew(edit)),
        "hmset" => Translated::ok(KeyCommand::Edit(edit)),
        _ => Translated::plain(KeyCommand::Edit(edit)),
    })
}

/// `HDEL`, `SADD`, `SREM` and `ZREM`, whose arguments are names.
#[expect(
    clippy::unnecessary_wraps,
    reason = "the signature of all translations"
)]
fn each_name(asked: KeyArguments<'_>) -> Parsed<Translated> {
    let (of, step) = match asked.name {
        "sadd" => (ValueType::Set, SlotEdit::Put(Bytes::new())),
        "srem" => (ValueType::Set, SlotEdit::Remove),
        "zrem" => (ValueType::SortedSet, SlotEdit::Remove),
        _ => (ValueType::Map, SlotEdit::Remove),
    };
    let steps = asked.rest.iter().map(|name| (name, step.clone()));
    Ok(Translated::plain(KeyCommand::Edit(edit(of, steps))))
}

fn hincrby(asked: KeyArguments<'_>) -> Parsed<Translated> {
    let command = KeyCommand::Add(Some(stored_name(&asked.get(0))), asked.integer(1)?);
    Ok(Translated::new(command, |returned| {
        if returned == Returned::Refused(CommandError::NoNumber) {
            return Err(fixed("ERR hash value is not an integer"));
        }
        plain(returned)
    }))
}

fn hincrbyfloat(asked: KeyArguments<'_>) -> Parsed<Translated> {
    if decimal(&asked.get(1)).ok_or(NO_FLOAT)?.is_infinite() {
        return Err(fixed("ERR value is NaN or Infinity"));
    }
    let no_number = fixed("ERR hash value is not a float");
    Ok(add_decimal(
        Some(stored_name(&asked.get(0))),
        asked.get(1),
        no_number,
    ))
}

fn hscan(asked: KeyArguments<'_>) -> Parsed<Translated> {
    scan(asked, |content| {
        let fields = stored(Some(content))?.into_iter();
        Ok(fields
            .map(|(name, json)| vec![name_of(&name), string_of(&json)])
            .collect())
    })
}

fn hrandfield(asked: KeyArguments<'_>) -> Parsed<Translated> {
    draw_pairs(asked, "withvalues", |content| {
        Ok(stored(content)?.iter().map(pair).collect())
    })
}

/// `HRANDFIELD` and `ZRANDMEMBER`. With `option`, names come with their values.
pub(super) fn draw_pairs(
    asked: KeyArguments<'_>,
    option: &str,
    pairs: fn(Option<KeyContent>) -> Parsed<ReplyPairs>,
) -> Parsed<Translated> {
    let wanted = asked.rest.first().map(|count| draws(count)).transpose()?;
    let with_values = match asked.from(1) {
        [] => false,
        [word] if is(word, option) => true,
        _ => return Err(SYNTAX),
    };
    if with_values && wanted > Some(i64::MAX / 2) {
        return Err(OUT_OF_RANGE);
    }
    let (count, seed) = (wanted.unwrap_or(1), asked.seed);
    Ok(Translated::read_to_draw(count, seed, move |content| {
        let drawn = drawn(pairs(content)?, count, seed);
        if with_values {
            return Ok(RespReply::Pairs(drawn));
        }
        let mut names = drawn.into_iter().map(|(name, _)| name);
        Ok(match wanted {
            None => names.next().unwrap_or(RespReply::Null),
            Some(_) => RespReply::Array(names.collect()),
        })
    }))
}
