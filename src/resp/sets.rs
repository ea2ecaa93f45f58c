//! The commands that read one set.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::arguments::{
    KeyArguments, Parsed, SYNTAX, Translated, bulk_or_null, count, drawn, draws, scan,
};
use super::reply::RespReply;
use crate::dynamo::version::{CommandError, HeldValue, KeyContent};
use crate::script::text::name_of;

/// The members of what a key holds.
pub(super) fn members(content: Option<KeyContent>) -> Parsed<BTreeSet<Bytes>> {
    match content.map(|content| content.value) {
        None => Ok(BTreeSet::new()),
        Some(HeldValue::Set(members)) => Ok(members.iter().map(name_of).collect()),
        Some(HeldValue::Plain(..) | HeldValue::Map(_)) => Err(CommandError::WrongType.into()),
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
pub(super) fn get(asked: KeyArguments<'_>) -> Parsed<Translated> {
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

pub(super) fn sscan(asked: KeyArguments<'_>) -> Parsed<Translated> {
    scan(asked, |content| {
        Ok(members(Some(content))?
            .into_iter()
            .map(|member| vec![member])
            .collect())
    })
}

pub(super) fn srandmember(asked: KeyArguments<'_>) -> Parsed<Translated> {
    let wanted = match asked.rest {
        [] => None,
        [count] => Some(draws(count)?),
        _ => return Err(SYNTAX),
    };
    Ok(Translated::read(move |content| {
        let mut members = drawn(members(content)?.into_iter().collect(), wanted.unwrap_or(1));
        Ok(match wanted {
            None => bulk_or_null(members.pop()),
            Some(_) => RespReply::Array(members.into_iter().map(RespReply::Bulk).collect()),
        })
    }))
}
