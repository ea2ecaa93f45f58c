//! The commands that read one set, or draw from it.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::arguments::{
    KeyArguments, Parsed, SYNTAX, Translated, bulk_or_null, content, count, drawn, draws, fixed,
    scan,
};
use crate::dynamo::command::{CommandError, HeldValue, KeyCommand, KeyContent};
use crate::executor::text::{name_of, whole_number};
use crate::reply::RespReply;
use crate::row::{ALWAYS, RespCommand, on_key};
use crate::security::tokens::Grant::{Read, Write};

#[rustfmt::skip]
pub(crate) const ROWS: &[RespCommand] = &[
    on_key("sismember", 3, Read, get),
    on_key("smismember", -3, Read, get),
    on_key("scard", 2, Read, get),
    on_key("smembers", 2, Read, get),
    on_key("sscan", -3, Read, sscan),
    on_key("srandmember", -2, Read, srandmember),
    on_key("spop", -2, Write, spop).removing(ALWAYS),
];

/// The members of what a key holds.
pub(super) fn members(content: Option<KeyContent>) -> Parsed<BTreeSet<Bytes>> {
    match content.map(|content| content.value) {
        None => Ok(BTreeSet::new()),
        Some(HeldValue::Set(members)) => Ok(members.iter().map(name_of).collect()),
        Some(_) => Err(CommandError::WrongType.into()),
    }
}

pub(super) fn set_reply(members: BTreeSet<Bytes>) -> RespReply {
    RespReply::Set(members.into_iter().map(RespReply::Bulk).collect())
}

/// `SISMEMBER`, `SMISMEMBER`, `SCARD` and `SMEMBERS`.
#[expect(
    clippy::unnecessary_wraps,
    reason = "the signature of all translations"
)]
fn get(asked: KeyArguments<'_>) -> Parsed<Translated> {
    let (command, names) = (asked.name, asked.rest.to_vec());
    let answer = move |content: Option<KeyContent>| {
        let length = content.as_ref().map_or(0, KeyContent::count);
        let members = members(content)?;
        let mut found = names
            .iter()
            .map(|name| RespReply::Integer(members.contains(name).into()));
        Ok(match command {
            "sismember" => found.next().unwrap_or(RespReply::Null),
            "smismember" => RespReply::Array(found.collect()),
            "scard" => count(length),
            _ => set_reply(members),
        })
    };
    Ok(match command {
        "smembers" => Translated::read(answer),
        _ => Translated::read_entries(asked.rest, answer),
    })
}

fn sscan(asked: KeyArguments<'_>) -> Parsed<Translated> {
    scan(asked, |content| {
        Ok(members(Some(content))?
            .into_iter()
            .map(|member| vec![member])
            .collect())
    })
}

fn srandmember(asked: KeyArguments<'_>) -> Parsed<Translated> {
    let wanted = match asked.rest {
        [] => None,
        [count] => Some(draws(count)?),
        _ => return Err(SYNTAX),
    };
    let (count, seed) = (wanted.unwrap_or(1), asked.seed);
    Ok(Translated::read_to_draw(count, seed, move |content| {
        let mut members = drawn(members(content)?.into_iter().collect(), count, seed);
        Ok(match wanted {
            None => bulk_or_null(members.pop()),
            Some(_) => RespReply::Array(members.into_iter().map(RespReply::Bulk).collect()),
        })
    }))
}

/// The optional count of a pop.
pub(super) fn pop_count(words: &[Bytes]) -> Parsed<Option<usize>> {
    let size = |text| usize::try_from(whole_number(text)?).ok();
    match words {
        [] => Ok(None),
        [count] => {
            (size(count).map(Some)).ok_or(fixed("ERR value is out of range, must be positive"))
        }
        _ => Err(SYNTAX),
    }
}

fn spop(asked: KeyArguments<'_>) -> Parsed<Translated> {
    let wanted = pop_count(asked.rest)?;
    let command = KeyCommand::Pop(wanted.unwrap_or(1), asked.seed);
    Ok(Translated::new(command, move |returned| {
        let mut popped = members(content(returned)?)?;
        Ok(match wanted {
            None => bulk_or_null(popped.pop_first()),
            Some(_) => set_reply(popped),
        })
    }))
}
