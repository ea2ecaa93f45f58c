//! The commands on all keys of a database. They reach only the keys that the caller's token does.

use bytes::Bytes;

use crate::arguments::{Parsed, SYNTAX, bulk_or_null, count, cursor, fixed, integer, is};
use crate::engine::{KeyAccess, ScanOptions};
use crate::grants::check_length;
use crate::reply::RespReply;
use crate::row::{NO_PLACES, ON_DATA, RespCommand, on_keys};
use crate::security::tokens::Grant;

#[rustfmt::skip]
pub(crate) const ROWS: &[RespCommand] = &[
    on_keys!("randomkey", 1, Some(Grant::Read), NO_PLACES, ON_DATA, randomkey),
    on_keys!("scan", -2, Some(Grant::Read), NO_PLACES, ON_DATA, scan),
    on_keys!("keys", 2, Some(Grant::Read), NO_PLACES, ON_DATA, keys),
    on_keys!("dbsize", 1, Some(Grant::Read), NO_PLACES, ON_DATA, dbsize),
    on_keys!("flushdb", -1, Some(Grant::Write), NO_PLACES, ON_DATA, flush),
    on_keys!("flushall", -1, Some(Grant::Write), NO_PLACES, ON_DATA, flush),
];

/// The refusal of a `KEYS` whose reply would be too large.
pub const TOO_MANY_KEYS: RespReply =
    fixed("ERR the matching keys exceed 64 MiB in total; use SCAN");

/// A page of `SCAN` aims at this many keys at least, whatever `COUNT` says. A smaller one would
/// cost nearly as much.
const MIN_COUNT: usize = 1000;
/// The longest pattern. With the longest key it bounds the time of one match.
const PATTERN_BYTES: usize = 4096;

fn scan_options(words: &[Bytes]) -> Parsed<ScanOptions<'_>> {
    let mut options = ScanOptions {
        pattern: b"*",
        count: MIN_COUNT,
        of_type: None,
    };
    for option in words.chunks(2) {
        match option {
            [name, pattern] if is(name, "match") => options.pattern = pattern,
            [name, of_type] if is(name, "type") => options.of_type = Some(of_type),
            [name, count] if is(name, "count") => {
                let count = usize::try_from(integer(count)?).ok();
                let count = count.filter(|count| *count > 0).ok_or(SYNTAX)?;
                options.count = count.max(MIN_COUNT);
            }
            _ => return Err(SYNTAX),
        }
    }
    check_length("pattern", options.pattern, PATTERN_BYTES).map(|()| options)
}

async fn scan(db: KeyAccess, args: Vec<Bytes>) -> Parsed<RespReply> {
    let [_, from, options @ ..] = &args[..] else {
        return Err(SYNTAX);
    };
    let (names, next) = db.scan(cursor(from)?, &scan_options(options)?).await?;
    Ok(RespReply::Array(vec![
        RespReply::Bulk(next.to_string().into()),
        RespReply::Array(names.into_iter().map(RespReply::Bulk).collect()),
    ]))
}

async fn keys(db: KeyAccess, args: Vec<Bytes>) -> Parsed<RespReply> {
    let pattern = args.get(1).ok_or(SYNTAX)?;
    check_length("pattern", pattern, PATTERN_BYTES)?;
    db.keys(pattern).await.map(RespReply::Array)
}

async fn randomkey(db: KeyAccess, _: Vec<Bytes>) -> Parsed<RespReply> {
    db.random_key().await.map(bulk_or_null)
}

async fn dbsize(db: KeyAccess, _: Vec<Bytes>) -> Parsed<RespReply> {
    db.count().await.map(count)
}

/// `FLUSHDB` and `FLUSHALL`. They answer when all keys are deleted, with `ASYNC` too: in Redis those are gone at once
/// either way.
async fn flush(db: KeyAccess, args: Vec<Bytes>) -> Parsed<RespReply> {
    let name = match &args[..] {
        [name] => name,
        [name, mode] if is(mode, "sync") || is(mode, "async") => name,
        _ => return Err(SYNTAX),
    };
    db.flush(is(name, "flushall")).await.map(|()| RespReply::OK)
}
