//! The commands on one list. Those that choose among several keys, move an element or wait are in `pops`.

use bytes::Bytes;

use super::sets::pop_count;
use crate::arguments::{
    KeyArguments, Parsed, SYNTAX, Translated, fixed, integer, is, plain, wrong_arity,
};
use crate::dynamo::command::{CommandError, KeyCommand, ListCommand};
use crate::dynamo::record::list::ListEnd;
use crate::executor::text::whole_number;
use crate::reply::RespReply;
use crate::row::{ALWAYS, CommandRun, RespCommand, on_key};
use crate::security::tokens::Grant::{Read, Write};

#[rustfmt::skip]
pub(crate) const ROWS: &[RespCommand] = &[
    on_key("lpush", -3, Write, push).pushing(),
    on_key("rpush", -3, Write, push).pushing(),
    on_key("lpushx", -3, Write, push).pushing(),
    on_key("rpushx", -3, Write, push).pushing(),
    on_key("linsert", 5, Write, insert).pushing(),
    on_key("lpop", -2, Write, pop::<false>).removing(ALWAYS).alone(CommandRun::Key(pop::<true>)),
    on_key("rpop", -2, Write, pop::<false>).removing(ALWAYS).alone(CommandRun::Key(pop::<true>)),
    on_key("lrem", 4, Write, by_numbers).removing(ALWAYS),
    on_key("ltrim", 4, Write, by_numbers).removing(ALWAYS),
    on_key("llen", 2, Read, by_numbers),
    on_key("lrange", 4, Read, by_numbers),
    on_key("lindex", 3, Read, at_index),
    on_key("lset", 4, Write, at_index),
    on_key("lpos", -3, Read, find),
];

/// The end that the first letter of a command names.
pub(super) fn end_in(name: &[u8]) -> ListEnd {
    match name.first() {
        Some(b'l' | b'L') => ListEnd::Left,
        Some(_) | None => ListEnd::Right,
    }
}

/// The first item of a list, or nothing.
pub(super) fn first_of(reply: RespReply) -> RespReply {
    let RespReply::Array(items) = reply else {
        return RespReply::Null;
    };
    items.into_iter().next().unwrap_or(RespReply::Null)
}

fn only_first(command: ListCommand) -> Translated {
    Translated::new(command.into(), |returned| plain(returned).map(first_of))
}

#[expect(
    clippy::unnecessary_wraps,
    reason = "the signature of all translations"
)]
fn push(asked: KeyArguments<'_>) -> Parsed<Translated> {
    Ok(Translated::plain(ListCommand::Push {
        end: end_in(asked.name.as_bytes()),
        values: asked.rest.to_vec(),
        needs_list: asked.name.ends_with('x'),
        seed: asked.seed,
    }))
}

fn insert(asked: KeyArguments<'_>) -> Parsed<Translated> {
    let side = match &asked.get(0) {
        word if is(word, "before") => ListEnd::Left,
        word if is(word, "after") => ListEnd::Right,
        _ => return Err(SYNTAX),
    };
    Ok(Translated::plain(ListCommand::Insert {
        side,
        pivot: asked.get(1),
        value: asked.get(2),
        seed: asked.seed,
    }))
}

/// A pop that only takes its elements, or one that is final.
pub(super) fn pop_of(end: ListEnd, count: usize, takes: bool) -> ListCommand {
    if takes && count > 0 {
        ListCommand::Take(end, count)
    } else {
        ListCommand::Pop(end, count)
    }
}

/// `LPOP` and `RPOP`.
fn pop<const TAKES: bool>(asked: KeyArguments<'_>) -> Parsed<Translated> {
    if asked.rest.len() > 1 {
        return Err(wrong_arity(asked.name));
    }
    let (end, count) = (end_in(asked.name.as_bytes()), pop_count(asked.rest)?);
    let command = pop_of(end, count.unwrap_or(1), TAKES);
    Ok(if count.is_some() {
        Translated::plain(command)
    } else {
        only_first(command)
    })
}

/// `LLEN`, `LRANGE`, `LREM` and `LTRIM`.
fn by_numbers(asked: KeyArguments<'_>) -> Parsed<Translated> {
    Ok(Translated::plain(match asked.name {
        "lrange" => ListCommand::Range(asked.integer(0)?, asked.integer(1)?),
        "ltrim" => ListCommand::Trim(asked.integer(0)?, asked.integer(1)?),
        "lrem" => ListCommand::Remove(asked.integer(0)?, asked.get(1)),
        _ => ListCommand::Length,
    }))
}

/// `LINDEX` and `LSET`. Redis looks at their key before their index.
#[expect(
    clippy::unnecessary_wraps,
    reason = "the signature of all translations"
)]
fn at_index(asked: KeyArguments<'_>) -> Parsed<Translated> {
    let sets = asked.name == "lset";
    Ok(match asked.integer(0) {
        Ok(index) if sets => Translated::plain(ListCommand::Set(index, asked.get(1))),
        Ok(index) => only_first(ListCommand::Range(index, index)),
        Err(error) => Translated::new(KeyCommand::from(ListCommand::Length), move |length| match (
            plain(length)? == RespReply::Integer(0),
            sets,
        ) {
            (true, true) => Err(CommandError::NoKey.into()),
            (true, false) => Ok(RespReply::Null),
            (false, _) => Err(error),
        }),
    })
}

/// `LPOS`.
fn find(asked: KeyArguments<'_>) -> Parsed<Translated> {
    let limit = |text: &Bytes, error| {
        let number = whole_number(text).and_then(|it| usize::try_from(it).ok());
        number
            .map(|it| if it == 0 { usize::MAX } else { it })
            .ok_or(fixed(error))
    };
    let (mut rank, mut count, mut within) = (1, None, usize::MAX);
    for option in asked.from(1).chunks(2) {
        match option {
            [name, number] if is(name, "rank") => rank = nonzero_rank(integer(number)?)?,
            [name, number] if is(name, "count") => {
                count = Some(limit(number, "ERR COUNT can't be negative")?);
            }
            [name, number] if is(name, "maxlen") => {
                within = limit(number, "ERR MAXLEN can't be negative")?;
            }
            _ => return Err(SYNTAX),
        }
    }
    let command = ListCommand::Find {
        value: asked.get(0),
        rank,
        count: count.unwrap_or(1),
        within,
    };
    Ok(if count.is_some() {
        Translated::plain(command)
    } else {
        only_first(command)
    })
}

fn nonzero_rank(rank: i64) -> Parsed<i64> {
    match rank {
        0 => Err(fixed(
            "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to start from the end of the list",
        )),
        i64::MIN => Err(fixed(
            "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807",
        )),
        rank => Ok(rank),
    }
}
