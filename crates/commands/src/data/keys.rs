//! The commands on one key of any type.

use bytes::Bytes;

use crate::arguments::{
    KeyArguments, Parsed, SYNTAX, TIME_UNKNOWN, TimeUnit, Translated, count, fixed, integer, is,
    is_past, shown, wrong_arity,
};
use crate::dynamo::command::{ExpiryCondition, HeldValue, KeyCommand, KeyContent};
use crate::dynamo::record::{EntrySample, ValueType};
use crate::executor::text::{string_of, whole_number};
use crate::reply::RespReply;
use crate::row::{RespCommand, on_key};
use crate::security::tokens::Grant::{Read, Write};

#[rustfmt::skip]
pub(crate) const ROWS: &[RespCommand] = &[
    on_key("expire", -3, Write, expire).removing(ends_at_once),
    on_key("pexpire", -3, Write, expire).removing(ends_at_once),
    on_key("expireat", -3, Write, expire).removing(|args| is_past(args, 2, 1000)),
    on_key("pexpireat", -3, Write, expire).removing(|args| is_past(args, 2, 1)),
    on_key("persist", 2, Write, expire),
    on_key("ttl", 2, Read, ttl),
    on_key("pttl", 2, Read, ttl),
    on_key("expiretime", 2, Read, ttl),
    on_key("pexpiretime", 2, Read, ttl),
    on_key("type", 2, Read, type_of),
    on_key("memory", -2, Read, memory_usage).after_subcommand(),
    on_key("object", -2, Read, object_encoding).after_subcommand(),
];

const OPTIONS: [&str; 4] = ["nx", "xx", "gt", "lt"];

fn ends_at_once(args: &[Bytes]) -> bool {
    args.get(2)
        .and_then(|time| whole_number(time))
        .is_some_and(|time| time <= 0)
}

/// `EXPIRE`, `PEXPIRE`, `EXPIREAT`, `PEXPIREAT` and `PERSIST`.
fn expire(asked: KeyArguments<'_>) -> Parsed<Translated> {
    if asked.name == "persist" {
        let condition = ExpiryCondition {
            expires: Some(true),
            later: None,
        };
        return Ok(Translated::plain(KeyCommand::Expire(None, condition)));
    }
    let words = asked.from(1);
    if let Some(word) = words
        .iter()
        .find(|word| !OPTIONS.iter().any(|option| is(word, option)))
    {
        return Err(RespReply::error(format!(
            "ERR Unsupported option {}",
            shown(word)
        )));
    }
    let [nx, xx, gt, lt] = OPTIONS.map(|option| words.iter().any(|word| is(word, option)));
    if nx && (xx || gt || lt) {
        return Err(fixed(
            "ERR NX and XX, GT or LT options at the same time are not compatible",
        ));
    }
    if gt && lt {
        return Err(fixed(
            "ERR GT and LT options at the same time are not compatible",
        ));
    }
    let unit = TimeUnit {
        millis: millis(asked.name),
        is_relative: !asked.name.ends_with("at"),
    };
    let expiry = asked.moment(asked.integer(0)?, unit)?;
    let condition = ExpiryCondition {
        expires: (nx || xx).then_some(xx),
        later: (gt || lt).then_some(gt),
    };
    Ok(Translated::plain(expiry.expire(condition)))
}

/// `TTL`, `PTTL`, `EXPIRETIME` and `PEXPIRETIME`.
fn ttl(asked: KeyArguments<'_>) -> Parsed<Translated> {
    let (now, unit) = ((asked.now)().ok_or(TIME_UNKNOWN)?, millis(asked.name));
    let is_relative = asked.name.ends_with("ttl");
    Ok(Translated::read_entries(&[], move |content| {
        let read_at = content.as_ref().and_then(|content| content.read_at);
        let since = if is_relative {
            read_at.unwrap_or(now)
        } else {
            0
        };
        let left = |expiry: u64| (expiry.saturating_sub(since).cast_signed() + unit / 2) / unit;
        Ok(RespReply::Integer(
            content.map_or(-2, |content| content.expires.map_or(-1, left)),
        ))
    }))
}

fn millis(name: &str) -> i64 {
    if name.starts_with('p') { 1 } else { 1000 }
}

#[expect(
    clippy::unnecessary_wraps,
    reason = "the signature of all translations"
)]
fn type_of(_: KeyArguments<'_>) -> Parsed<Translated> {
    Ok(Translated::read_entries(&[], |content| {
        Ok(RespReply::Simple(type_name(content)))
    }))
}

/// The name that Redis has for the type of a key.
pub fn type_name(content: Option<KeyContent>) -> &'static str {
    let of = content.map(|it| it.value.value_type());
    of.map_or("none", |of| of.map_or("string", |of| of.form().redis_name))
}

/// `MEMORY USAGE`: about the bytes of the value. As in Redis, a large one is judged by a sample.
fn memory_usage(asked: KeyArguments<'_>) -> Parsed<Translated> {
    for option in asked.rest.chunks(2) {
        match option {
            [name, samples] if is(name, "samples") && integer(samples)? >= 0 => {}
            _ => return Err(SYNTAX),
        }
    }
    let size = |part: KeyContent| {
        let shown = part.count() - part.omitted.unwrap_or(0);
        count(part.size() * part.count().max(1) / shown.max(1))
    };
    let (sample, answer) = (
        EntrySample::Draw { count: 2, seed: 0 },
        Translated::read(move |content| Ok(content.map_or(RespReply::Null, size))),
    );
    Ok(Translated {
        command: KeyCommand::ReadSample(sample),
        ..answer
    })
}

/// `OBJECT ENCODING`: the encoding that Redis 7.0 would choose for the value. For a large value, the encoding is
/// derived from a sample of its entries.
fn object_encoding(asked: KeyArguments<'_>) -> Parsed<Translated> {
    if !asked.rest.is_empty() {
        return Err(wrong_arity("object|encoding"));
    }
    let answer = Translated::read(|content| {
        Ok(content.map_or(RespReply::Null, |it| RespReply::word(encoding_of(&it))))
    });
    let sample = EntrySample::Draw {
        count: COMPACT_ENTRIES,
        seed: 0,
    };
    Ok(Translated {
        command: KeyCommand::ReadSample(sample),
        ..answer
    })
}

/// The default limits of Redis for its compact encodings.
const COMPACT_ENTRIES: usize = 128;
const COMPACT_BYTES: usize = 64;
const INTSET_ENTRIES: usize = 512;
const EMBEDDED_BYTES: usize = 44;

fn encoding_of(content: &KeyContent) -> &'static str {
    let is_short = |text: &[u8]| text.len() <= COMPACT_BYTES && content.count() <= COMPACT_ENTRIES;
    let is_number = |text: &Bytes| whole_number(text).is_some();
    match &content.value {
        HeldValue::Plain(stored, media) => match media
            .as_ref()
            .map_or_else(|| string_of(stored), |_| stored.clone())
        {
            text if is_number(&text) => "int",
            text if text.len() <= EMBEDDED_BYTES => "embstr",
            _ => "raw",
        },
        HeldValue::Set(members)
            if content.count() <= INTSET_ENTRIES && members.iter().all(is_number) =>
        {
            "intset"
        }
        HeldValue::Map(fields)
            if fields
                .iter()
                .all(|(name, json)| is_short(name) && is_short(&string_of(json))) =>
        {
            "listpack"
        }
        HeldValue::SortedSet(members) if members.iter().all(|(name, _)| is_short(name)) => {
            "listpack"
        }
        HeldValue::Set(_) | HeldValue::Map(_) => "hashtable",
        HeldValue::SortedSet(_) => "skiplist",
        HeldValue::Ordered(ValueType::List, _) => "quicklist",
        HeldValue::Ordered(of, _) => of.form().redis_name,
    }
}
