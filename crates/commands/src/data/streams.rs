//! The commands on the entries of one stream, and the ids that all commands on streams parse.

use bytes::Bytes;

use crate::arguments::{
    KeyArguments, Parsed, SYNTAX, Translated, fixed, integer, is, plain, wrong_arity,
};
use crate::dynamo::command::{IdRange, KeptEntries, NewId, StreamCommand, StreamTrim};
use crate::dynamo::record::stream::StreamId;
use crate::reply::RespReply;
use crate::row::{ALWAYS, RespCommand, on_key};
use crate::security::tokens::Grant::{Read, Write};

#[rustfmt::skip]
pub(crate) const ROWS: &[RespCommand] = &[
    on_key("xadd", -5, Write, add).pushing(),
    on_key("xtrim", -4, Write, trim).removing(ALWAYS),
    on_key("xdel", -3, Write, delete).removing(ALWAYS),
    on_key("xsetid", -3, Write, set_id),
    on_key("xlen", 2, Read, |_| Ok(Translated::plain(StreamCommand::Length))),
    on_key("xrange", -4, Read, range),
    on_key("xrevrange", -4, Read, range),
];

const BAD_ID: RespReply = fixed("ERR Invalid stream ID specified as stream command argument");

/// The most entries that a trim with `~` removes, unless it has a `LIMIT`.
const ROUGH_LIMIT: usize = 10_000;

fn part_of_id(text: &str) -> Parsed<u64> {
    text.trim_ascii_start().parse().or(Err(BAD_ID))
}

fn id_or(text: &[u8], missing_sequence: u64) -> Parsed<StreamId> {
    let text = str::from_utf8(text).or(Err(BAD_ID))?;
    match text.split_once('-') {
        Some((time, sequence)) => Ok(StreamId(part_of_id(time)?, part_of_id(sequence)?)),
        None => Ok(StreamId(part_of_id(text)?, missing_sequence)),
    }
}

pub(super) fn id(text: &[u8]) -> Parsed<StreamId> {
    id_or(text, 0)
}

pub(super) fn ids(words: &[Bytes]) -> Parsed<Vec<StreamId>> {
    words.iter().map(|it| id(it)).collect()
}

/// The same, or `-` or `+` for the lowest and the highest id.
pub(super) fn id_or_limit(text: &[u8], missing_sequence: u64) -> Parsed<StreamId> {
    match text {
        b"-" => Ok(StreamId::default()),
        b"+" => Ok(StreamId::MAX),
        _ => id_or(text, missing_sequence),
    }
}

pub(super) fn lowest_id(text: &[u8]) -> Parsed<StreamId> {
    match text {
        [b'(', excluded @ ..] => id(excluded)?
            .next()
            .ok_or(fixed("ERR invalid start ID for the interval")),
        _ => id_or_limit(text, 0),
    }
}

pub(super) fn highest_id(text: &[u8]) -> Parsed<StreamId> {
    match text {
        [b'(', excluded @ ..] => id_or(excluded, u64::MAX)?
            .previous()
            .ok_or(fixed("ERR invalid end ID for the interval")),
        _ => id_or_limit(text, u64::MAX),
    }
}

/// A count of which a negative one means zero.
pub(super) fn at_least_zero(text: &[u8]) -> Parsed<usize> {
    Ok(usize::try_from(integer(text)?).unwrap_or(0))
}

/// The options of `XADD` and `XTRIM`.
#[derive(Default)]
struct AddOptions {
    keeps: Option<KeptEntries>,
    is_rough: bool,
    limit: Option<usize>,
    needs_stream: bool,
}

impl AddOptions {
    /// Takes the next option from the words, and returns whether there was one.
    fn take(&mut self, words: &mut &[Bytes], is_add: bool) -> Parsed<bool> {
        let size = |text, error| usize::try_from(integer(text)?).or(Err(fixed(error)));
        *words = match *words {
            [name, rest @ ..] if (is(name, "maxlen") || is(name, "minid")) && !rest.is_empty() => {
                if self.keeps.is_some() {
                    return Err(fixed(
                        "ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
                    ));
                }
                let has_sign = matches!(rest, [sign, _, ..] if sign == "~" || sign == "=");
                self.is_rough = has_sign && rest.first().is_some_and(|sign| sign == "~");
                let (_, [threshold, rest @ ..]) = rest.split_at(has_sign.into()) else {
                    return Err(SYNTAX);
                };
                self.keeps = Some(if is(name, "minid") {
                    KeptEntries::From(id(threshold)?)
                } else {
                    KeptEntries::Latest(size(threshold, "ERR The MAXLEN argument must be >= 0.")?)
                });
                rest
            }
            [name, limit, rest @ ..] if is(name, "limit") => {
                self.limit = Some(size(limit, "ERR The LIMIT argument must be >= 0.")?);
                rest
            }
            [name, rest @ ..] if is_add && is(name, "nomkstream") => {
                self.needs_stream = true;
                rest
            }
            _ => return Ok(false),
        };
        Ok(true)
    }

    fn trim(&self, is_required: bool) -> Parsed<Option<StreamTrim>> {
        if self.limit > Some(0) && self.keeps.is_none() {
            return Err(fixed(
                "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy",
            ));
        } else if is_required && self.keeps.is_none() {
            return Err(fixed(
                "ERR syntax error, XTRIM must be called with a trimming strategy",
            ));
        } else if self.limit.is_some() && !self.is_rough {
            return Err(fixed(
                "ERR syntax error, LIMIT cannot be used without the special ~ option",
            ));
        }
        let limit = self
            .limit
            .map_or(ROUGH_LIMIT, |it| if it == 0 { usize::MAX } else { it });
        let rough_limit = self.is_rough.then_some(limit);
        Ok(self.keeps.map(|keeps| StreamTrim { keeps, rough_limit }))
    }
}

fn add(asked: KeyArguments<'_>) -> Parsed<Translated> {
    let (mut options, mut words) = (AddOptions::default(), asked.rest);
    while options.take(&mut words, true)? {}
    let id = match words.split_off_first().map(|it| &it[..]) {
        None | Some(b"*") => NewId::Next,
        Some([time @ .., b'-', b'*']) if !time.contains(&b'-') => NewId::Within(id(time)?.0),
        Some(text) => NewId::Exactly(id(text)?),
    };
    let trim = options.trim(false)?;
    if words.is_empty() || !words.len().is_multiple_of(2) {
        return Err(wrong_arity(asked.name));
    } else if id == NewId::Exactly(StreamId::default()) {
        return Err(fixed(
            "ERR The ID specified in XADD must be greater than 0-0",
        ));
    }
    Ok(Translated::plain(StreamCommand::Add {
        id,
        fields: words.to_vec(),
        trim,
        needs_stream: options.needs_stream,
    }))
}

fn trim(asked: KeyArguments<'_>) -> Parsed<Translated> {
    let (mut options, mut words) = (AddOptions::default(), asked.rest);
    while options.take(&mut words, false)? {}
    if !words.is_empty() {
        return Err(SYNTAX);
    }
    Ok(Translated::plain(StreamCommand::Trim(
        options.trim(true)?.ok_or(SYNTAX)?,
    )))
}

/// Gives one reply if the stream exists, and another if its key is absent.
fn if_present(present: RespReply, absent: RespReply) -> Translated {
    Translated::new(StreamCommand::LastId.into(), |last| {
        Ok(if plain(last)? == RespReply::Null {
            absent
        } else {
            present
        })
    })
}

#[expect(
    clippy::unnecessary_wraps,
    reason = "the signature of all translations"
)]
fn delete(asked: KeyArguments<'_>) -> Parsed<Translated> {
    Ok(match ids(asked.rest) {
        Ok(ids) => Translated::plain(StreamCommand::Delete(ids)),
        Err(error) => if_present(error, RespReply::Integer(0)),
    })
}

fn set_id(asked: KeyArguments<'_>) -> Parsed<Translated> {
    let (last, mut entries_added, mut max_deleted) =
        (id(&asked.get(0))?, None, StreamId::default());
    for option in asked.from(1).chunks(2) {
        match option {
            [name, number] if is(name, "entriesadded") => {
                let added = u64::try_from(integer(number)?);
                entries_added = Some(added.or(Err(fixed("ERR entries_added must be positive")))?);
            }
            [name, text] if is(name, "maxdeletedid") => {
                max_deleted = Some(id(text)?).filter(|it| *it <= last).ok_or(fixed(
                    "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id",
                ))?;
            }
            _ => return Err(SYNTAX),
        }
    }
    Ok(Translated::plain(StreamCommand::SetId {
        last,
        entries_added,
        max_deleted,
    }))
}

/// `XRANGE` and `XREVRANGE`.
fn range(asked: KeyArguments<'_>) -> Parsed<Translated> {
    let is_reversed = asked.name == "xrevrange";
    let mut ids = IdRange {
        low: lowest_id(&asked.get(is_reversed.into()))?,
        high: highest_id(&asked.get((!is_reversed).into()))?,
        count: usize::MAX,
    };
    for option in asked.from(2).chunks(2) {
        match option {
            [name, count] if is(name, "count") => ids.count = at_least_zero(count)?,
            _ => return Err(SYNTAX),
        }
    }
    if ids.count == 0 {
        return Ok(if_present(
            RespReply::NullArray,
            RespReply::Array(Vec::new()),
        ));
    }
    Ok(Translated::plain(StreamCommand::Range { ids, is_reversed }))
}
