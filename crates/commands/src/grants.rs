//! The record that holds a key, and the checks of a caller's grants for keys and channels.

use std::sync::Arc;

use bytes::Bytes;

use crate::arguments::{Parsed, fixed};
use crate::dynamo::key::{Key, MAX_KEY_BYTES};
use crate::reply::RespReply;
use crate::security::tokens::{Caller, Grant};
use quorate_core::dynamo::shard_scope::OTHER_KEYS;

/// The longest key. Its record is longer by the prefix of its database.
pub const KEY_BYTES: usize = MAX_KEY_BYTES;

/// The channel on which clients get invalidations.
pub const TRACKING_CHANNEL: &str = "__redis__:invalidate";

/// The refusal of a message for that channel.
pub const TRACKING_ONLY: RespReply =
    fixed("NOPERM this channel is reserved for CLIENT TRACKING; use another channel");

/// What the records of a database begin with.
pub fn prefix_of(database: u8) -> Bytes {
    record_of(database, b"")
}

/// The name of the record that holds a key.
#[inline]
pub fn record_of(database: u8, key: &[u8]) -> Bytes {
    if database == OTHER_KEYS {
        return Bytes::copy_from_slice(key);
    }
    let mut digits = itoa::Buffer::new();
    let number = digits.format(database).as_bytes();
    [b"redis/", number, b"/", key].concat().into()
}

/// Checks that the caller has the grant for a record.
pub fn authorize(caller: &Caller, grant: Grant, record: &[u8]) -> Parsed<()> {
    let granted = caller.authorize(grant, Some(record));
    granted.map_err(|why| RespReply::error(format!("NOPERM {why}")))
}

/// The record of a key, if the caller has the grant for it. A node without tokens has no caller.
#[inline]
pub fn granted_record(
    caller: Option<&Caller>,
    database: u8,
    key: &[u8],
    grant: Grant,
) -> Parsed<Key> {
    let too_long = || {
        RespReply::error(format!(
            "ERR the key has {} bytes; the limit is {KEY_BYTES}",
            key.len()
        ))
        .unsupported_if(grant == Grant::Write)
    };
    let record = (key.len() <= KEY_BYTES).then(|| record_of(database, key));
    let record = record
        .and_then(|record| Key::new(record).ok())
        .ok_or_else(too_long)?;
    if let Some(caller) = caller {
        authorize(caller, grant, record.as_bytes())?;
    }
    Ok(record)
}

/// Like [`granted_record`], but builds the record only if a grant or a limit could refuse it.
#[inline]
pub fn check_key(caller: Option<&Caller>, database: u8, key: &[u8], grant: Grant) -> Parsed<()> {
    if caller.is_some() || key.len() > KEY_BYTES {
        granted_record(caller, database, key, grant)?;
    }
    Ok(())
}

/// The prefixes of the records that begin with `prefix`, and for which the caller has the grant.
///
/// # Errors
/// The caller has the grant for no key of the database.
pub fn granted_prefixes(
    caller: Option<&Caller>,
    database: u8,
    prefix: Vec<u8>,
    grant: Grant,
) -> Parsed<Vec<Vec<u8>>> {
    match caller {
        None => Ok(vec![prefix]),
        Some(caller) if caller.granted(grant, &prefix_of(database)).is_empty() => {
            let (name, grant) = (&caller.name, grant.as_str());
            Err(RespReply::error(format!(
                "NOPERM the token {name} does not grant {grant} for any key of database {database}"
            )))
        }
        Some(caller) => Ok(caller.granted(grant, &prefix)),
    }
}

/// Checks that the caller may publish this message, and that it is within the limit.
pub fn check_message(
    caller: Option<&Arc<Caller>>,
    channel: &[u8],
    message: &[u8],
    limit: usize,
) -> Parsed<()> {
    check_channel(caller, Grant::Write, channel)?;
    check_length("message", message, limit).map_err(|why| why.unsupported_if(true))
}

/// For grants, a channel counts as that key of database 0.
pub fn check_channel(caller: Option<&Arc<Caller>>, grant: Grant, channel: &[u8]) -> Parsed<()> {
    let length = check_length("channel", channel, KEY_BYTES);
    length.map_err(|why| why.unsupported_if(grant == Grant::Write))?;
    caller.map_or(Ok(()), |caller| {
        authorize(caller, grant, &record_of(0, channel))
    })
}

/// Refuses a text of more bytes than the limit. `what` names it in the error.
pub fn check_length(what: &str, text: &[u8], limit: usize) -> Parsed<()> {
    match text.len() {
        bytes if bytes > limit => Err(RespReply::error(format!(
            "ERR the {what} has {bytes} bytes; the limit is {limit}"
        ))),
        _ => Ok(()),
    }
}
