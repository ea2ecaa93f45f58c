//! The commands on strings.

use bytes::Bytes;

use crate::arguments::{
    KeyArguments, NO_ENTRIES, Parsed, SYNTAX, TimeUnit, Translated, count, fixed, is, is_past,
    plain,
};
use crate::dynamo::command::{CommandError, ExpiryCondition, KeyCommand, NewExpiry, Returned};
use crate::executor::string;
use crate::executor::text::decimal;
use crate::reply::RespReply;
use crate::row::{ALWAYS, RespCommand, on_key};
use crate::security::tokens::Grant::{Read, Write};

#[rustfmt::skip]
pub(crate) const ROWS: &[RespCommand] = &[
    on_key("get", 2, Read, get),
    on_key("strlen", 2, Read, get),
    on_key("getdel", 2, Write, get).removing(ALWAYS),
    on_key("set", -3, Write, set).removing(|args| has_past_option(args, 3)),
    on_key("setex", 4, Write, set),
    on_key("psetex", 4, Write, set),
    on_key("setnx", 3, Write, set),
    on_key("getset", 3, Write, set),
    on_key("getex", -2, Write, getex).removing(|args| has_past_option(args, 2)),
    on_key("getrange", 4, Read, getrange),
    on_key("substr", 4, Read, getrange),
    on_key("append", 3, Write, splice),
    on_key("setrange", 4, Write, splice),
    on_key("incr", 2, Write, add),
    on_key("decr", 2, Write, add),
    on_key("incrby", 3, Write, add),
    on_key("decrby", 3, Write, add),
    on_key("incrbyfloat", 3, Write, incrbyfloat),
];

/// The options of `SET` and `GETEX`.
#[derive(Default)]
struct SetOptions<'a> {
    exists: Option<bool>,
    get: bool,
    /// The option about the expiry in lower case, and its number.
    expiry: Option<(Vec<u8>, Option<&'a Bytes>)>,
}

impl<'a> SetOptions<'a> {
    /// An option may be repeated, but not contradicted.
    fn parse(words: &'a [Bytes], is_set: bool) -> Parsed<Self> {
        let (mut options, mut words) = (Self::default(), words.iter());
        while let Some(word) = words.next().map(|word| word.to_ascii_lowercase()) {
            let is_free = options
                .expiry
                .as_ref()
                .is_none_or(|(given, _)| *given == word);
            match &word[..] {
                b"nx" if is_set && options.exists != Some(true) => options.exists = Some(false),
                b"xx" if is_set && options.exists != Some(false) => options.exists = Some(true),
                b"get" if is_set => options.get = true,
                b"keepttl" if is_set && is_free => options.expiry = Some((word, None)),
                b"persist" if !is_set && is_free => options.expiry = Some((word, None)),
                b"ex" | b"px" | b"exat" | b"pxat" if is_free => {
                    options.expiry = Some((word, Some(words.next().ok_or(SYNTAX)?)));
                }
                _ => return Err(SYNTAX),
            }
        }
        Ok(options)
    }

    /// `KEEPTTL` and `PERSIST` both give [`NewExpiry::Keep`].
    fn expiry(&self, asked: KeyArguments<'_>) -> Parsed<NewExpiry> {
        Ok(match &self.expiry {
            None => NewExpiry::Default,
            Some((_, None)) => NewExpiry::Keep,
            Some((word, Some(number))) => {
                let millis = if word.starts_with(b"p") { 1 } else { 1000 };
                let is_relative = !word.ends_with(b"at");
                let unit = TimeUnit {
                    millis,
                    is_relative,
                };
                asked.positive_moment(number, unit)?.of_value()
            }
        })
    }
}

/// Whether an option from this place on names a moment that has passed.
fn has_past_option(args: &[Bytes], first: usize) -> bool {
    (args.iter().enumerate().skip(first)).any(|(at, word)| {
        is(word, "exat") && is_past(args, at + 1, 1000)
            || is(word, "pxat") && is_past(args, at + 1, 1)
    })
}

fn exchange(command: KeyCommand) -> Translated {
    Translated::plain(KeyCommand::Exchange(Box::new(command)))
}

fn read_string(answer: impl FnOnce(Bytes) -> RespReply + Send + 'static) -> Translated {
    Translated::read_entries(&[], |content| {
        Ok(answer(string(content.as_ref())?.unwrap_or_default()))
    })
}

/// `GET`, `STRLEN` and `GETDEL`, which have no argument but the key.
#[expect(
    clippy::unnecessary_wraps,
    reason = "the signature of all translations"
)]
fn get(asked: KeyArguments<'_>) -> Parsed<Translated> {
    Ok(match asked.name {
        "strlen" => read_string(|text| count(text.len())),
        "getdel" => exchange(KeyCommand::Delete),
        _ => Translated::plain(NO_ENTRIES),
    })
}

/// `SET`, and its older forms.
fn set(asked: KeyArguments<'_>) -> Parsed<Translated> {
    let timed = |millis| {
        let expiry = asked.positive_moment(
            &asked.get(0),
            TimeUnit {
                millis,
                is_relative: true,
            },
        )?;
        Ok(Translated::ok(KeyCommand::Set {
            value: asked.get(1),
            exists: None,
            expiry: expiry.of_value(),
        }))
    };
    let set = |exists, expiry| KeyCommand::Set {
        value: asked.get(0),
        exists,
        expiry,
    };
    match asked.name {
        "setex" => return timed(1000),
        "psetex" => return timed(1),
        "setnx" => return Ok(Translated::plain(set(Some(false), NewExpiry::Default))),
        "getset" => return Ok(exchange(set(None, NewExpiry::Default))),
        _ => {}
    }
    let options = SetOptions::parse(asked.from(1), true)?;
    let command = set(options.exists, options.expiry(asked)?);
    if options.get {
        return Ok(exchange(command));
    }
    Ok(Translated::new(command, |returned| {
        let is_set = plain(returned)? == RespReply::Integer(1);
        Ok(if is_set {
            RespReply::OK
        } else {
            RespReply::Null
        })
    }))
}

fn getex(asked: KeyArguments<'_>) -> Parsed<Translated> {
    let persists = ExpiryCondition {
        expires: Some(true),
        later: None,
    };
    Ok(match SetOptions::parse(asked.rest, false)?.expiry(asked) {
        Ok(NewExpiry::Default) => Translated::plain(NO_ENTRIES),
        Ok(NewExpiry::Keep) => exchange(KeyCommand::Expire(None, persists)),
        Ok(NewExpiry::At(expiry)) => {
            exchange(KeyCommand::Expire(Some(expiry), ExpiryCondition::default()))
        }
        Ok(NewExpiry::In(millis)) => {
            exchange(KeyCommand::ExpireIn(millis, ExpiryCondition::default()))
        }
        Err(error) if (asked.now)().is_none() => return Err(error),
        // Redis looks at the number only if the key holds a string.
        Err(error) => Translated::read_entries(&[], |content| {
            string(content.as_ref())?.map_or(Ok(RespReply::Null), |_| Err(error))
        }),
    })
}

fn getrange(asked: KeyArguments<'_>) -> Parsed<Translated> {
    let (first, last) = (asked.integer(0)?, asked.integer(1)?);
    Ok(read_string(move |text| {
        let place = |at: i64| {
            let distance = usize::try_from(at.unsigned_abs()).unwrap_or(usize::MAX);
            if at < 0 {
                text.len().saturating_sub(distance)
            } else {
                distance
            }
        };
        let (from, to) = (place(first), place(last).saturating_add(1).min(text.len()));
        let is_empty = from >= to || first < 0 && first > last;
        RespReply::Bulk(if is_empty {
            Bytes::new()
        } else {
            text.slice(from..to)
        })
    }))
}

/// `APPEND` and `SETRANGE`.
fn splice(asked: KeyArguments<'_>) -> Parsed<Translated> {
    if asked.name == "append" {
        return Ok(Translated::plain(KeyCommand::Splice(None, asked.get(0))));
    }
    let offset = usize::try_from(asked.integer(0)?).or(Err(fixed("ERR offset is out of range")))?;
    Ok(Translated::plain(KeyCommand::Splice(
        Some(offset),
        asked.get(1),
    )))
}

/// `INCR`, `DECR`, `INCRBY` and `DECRBY`.
fn add(asked: KeyArguments<'_>) -> Parsed<Translated> {
    let mut amount = if asked.rest.is_empty() {
        1
    } else {
        asked.integer(0)?
    };
    if asked.name.starts_with("decr") {
        amount = amount
            .checked_neg()
            .ok_or(fixed("ERR decrement would overflow"))?;
    }
    Ok(Translated::plain(KeyCommand::Add(None, amount)))
}

pub(super) const NO_FLOAT: RespReply = fixed("ERR value is not a valid float");

#[expect(
    clippy::unnecessary_wraps,
    reason = "the signature of all translations"
)]
fn incrbyfloat(asked: KeyArguments<'_>) -> Parsed<Translated> {
    if decimal(&asked.get(0)).is_none() {
        // Redis looks at the key's type first.
        return Ok(read_string(|_| NO_FLOAT));
    }
    Ok(add_decimal(None, asked.get(0), NO_FLOAT))
}

/// An addition of a decimal number, with the answer for a value that is not one.
pub(super) fn add_decimal(field: Option<Bytes>, amount: Bytes, no_number: RespReply) -> Translated {
    Translated::new(KeyCommand::AddDecimal(field, amount), |returned| {
        if returned == Returned::Refused(CommandError::NoNumber) {
            Err(no_number)
        } else if returned == Returned::Refused(CommandError::Overflow) {
            Err(fixed("ERR increment would produce NaN or Infinity"))
        } else {
            plain(returned)
        }
    })
}
