//! The commands on several keys. On the ring each key is an operation of its own, so only `MSETNX` is atomic there.

use std::collections::BTreeSet;
use std::convert::identity;

use bytes::Bytes;
use futures_util::stream::{self, Stream, StreamExt, TryStreamExt};

use super::sets::{members, set_reply};
use crate::arguments::{
    KeyArguments, NO_ENTRIES, Parsed, SYNTAX, Translated, after_name, bulk_or_null, content, count,
    fixed, is, plain, wrong_arity,
};
use crate::dynamo::command::{KeyCommand, KeyContent, NewExpiry};
use crate::engine::{KEYS_AT_ONCE, KeyAccess};
use crate::executor::string;
use crate::executor::text::whole_number;
use crate::failures::in_part;
use crate::limits::REDIS_KEYS_AT_ONCE;
use crate::reply::RespReply;
use crate::row::{ALL, ALWAYS, ATOMIC, NO_PLACES, ON_DATA, PAIRS, RespCommand, on_keys};
use crate::security::tokens::Grant;

#[rustfmt::skip]
pub(crate) const ROWS: &[RespCommand] = &[
    on_keys!("mget", -2, Some(Grant::Read), ALL, ON_DATA, mget).with_one_key(on_one_key),
    on_keys!("exists", -2, Some(Grant::Read), ALL, ON_DATA, exists).with_one_key(on_one_key),
    on_keys!("touch", -2, Some(Grant::Read), ALL, ON_DATA, exists).with_one_key(on_one_key),
    on_keys!("mset", -3, Some(Grant::Write), PAIRS, ON_DATA, mset).with_one_key(on_one_key),
    on_keys!("del", -2, Some(Grant::Write), ALL, ON_DATA, del).with_one_key(on_one_key).removing(ALWAYS),
    on_keys!("unlink", -2, Some(Grant::Write), ALL, ON_DATA, del).with_one_key(on_one_key).removing(ALWAYS),
    on_keys!("msetnx", -3, Some(Grant::Write), PAIRS, ATOMIC, mset).with_one_key(on_one_key),
    on_keys!("sinter", -2, Some(Grant::Read), ALL, ON_DATA, combine).with_one_key(on_one_key),
    on_keys!("sunion", -2, Some(Grant::Read), ALL, ON_DATA, combine).with_one_key(on_one_key),
    on_keys!("sdiff", -2, Some(Grant::Read), ALL, ON_DATA, combine).with_one_key(on_one_key),
    on_keys!("sintercard", -3, Some(Grant::Read), NO_PLACES, ON_DATA, sintercard).counting_keys(),
];

pub(super) const TOO_MUCH: RespReply =
    fixed("ERR these keys hold over 64 MiB in total; request fewer at once");

/// The results of some calls. Running several at once costs allocations, and helps only an engine that waits.
fn in_order<S: Stream<Item: Future>>(
    db: &KeyAccess,
    calls: S,
    at_once: usize,
) -> impl Stream<Item = <S::Item as Future>::Output> + use<S> {
    if db.answers_at_once() {
        calls.then(identity).left_stream()
    } else {
        calls.buffered(at_once).right_stream()
    }
}

/// Runs a read on each key, and gives what they hold in their order.
pub(super) fn read<'a>(
    db: &'a KeyAccess,
    keys: &'a [Bytes],
    command: KeyCommand,
) -> impl Stream<Item = Parsed<Option<KeyContent>>> + 'a {
    let found = stream::iter(keys).map(move |key| {
        let command = command.clone();
        async move { content(db.one(key, command).await?) }
    });
    in_order(db, found, KEYS_AT_ONCE)
}

/// Runs a write on each key, if the caller may write all of them. Returns the sum of their results.
pub(super) async fn write(db: &KeyAccess, writes: Vec<(&Bytes, KeyCommand)>) -> Parsed<i64> {
    for (key, _) in &writes {
        db.check(key, Grant::Write)?;
    }
    let done = stream::iter(writes).map(async |(key, command)| plain(db.one(key, command).await?));
    let done: Vec<_> = in_order(db, done, REDIS_KEYS_AT_ONCE).collect().await;
    let Some(error) = done.iter().find_map(|reply| reply.as_ref().err()) else {
        let applied = done
            .iter()
            .filter(|reply| **reply == Ok(RespReply::Integer(1)));
        return Ok(applied.map(|_| 1).sum());
    };
    // An error that all keys have says what became of the whole command.
    let is_common = done.iter().all(|reply| reply.as_ref() == Err(error));
    Err(if is_common {
        error.clone()
    } else {
        in_part(error)
    })
}

/// Any of these commands, if it names one key.
#[expect(
    clippy::unnecessary_wraps,
    reason = "the signature of all translations"
)]
fn on_one_key(asked: KeyArguments<'_>) -> Parsed<Translated> {
    Ok(match asked.name {
        "del" | "unlink" => Translated::plain(KeyCommand::Delete),
        "mset" => Translated::ok(set(&asked.get(0), false)),
        "msetnx" => Translated::plain(set(&asked.get(0), true)),
        "exists" | "touch" => {
            Translated::read_entries(&[], |content| Ok(count(content.iter().len())))
        }
        "mget" => Translated::read_entries(&[], |content| {
            let text = string(content.as_ref()).ok().flatten();
            Ok(RespReply::Array(vec![bulk_or_null(text)]))
        }),
        _ => Translated::read(|content| members(content).map(set_reply)),
    })
}

pub(super) fn set(value: &Bytes, only_new: bool) -> KeyCommand {
    KeyCommand::Set {
        value: value.clone(),
        exists: only_new.then_some(false),
        expiry: NewExpiry::Default,
    }
}

async fn mget(db: KeyAccess, args: Vec<Bytes>) -> Parsed<RespReply> {
    let mut keys = after_name(&args);
    let mut values = Vec::with_capacity(keys.len());
    let mut bytes = 0;
    let mut add = |text: Option<Bytes>| {
        bytes += text.as_ref().map_or(0, Bytes::len);
        values.push(bulk_or_null(text));
        db.check_answer(bytes, TOO_MUCH)
    };
    while let [key, rest @ ..] = keys
        && let Some(found) = db.string_now(key)
    {
        add(found?)?;
        keys = rest;
    }
    if !keys.is_empty() {
        let mut found = (stream::iter(keys).map(|key| db.string(key))).buffered(KEYS_AT_ONCE);
        while let Some(text) = found.try_next().await? {
            add(text)?;
        }
    }
    Ok(RespReply::Array(values))
}

/// `EXISTS` and `TOUCH`. A key counts as often as it is named.
async fn exists(db: KeyAccess, args: Vec<Bytes>) -> Parsed<RespReply> {
    existing(&db, after_name(&args).iter()).await.map(count)
}

async fn existing(db: &KeyAccess, keys: impl Iterator<Item = &Bytes>) -> Parsed<usize> {
    let head = async |key: &Bytes| content(db.one(key, NO_ENTRIES).await?);
    let found = in_order(db, stream::iter(keys).map(head), KEYS_AT_ONCE);
    (found.try_fold(0, async |sum, content| {
        Ok(sum + usize::from(content.is_some()))
    }))
    .await
}

/// `MSET` and `MSETNX`. Without locks, that replaces no key that appears meanwhile.
async fn mset(db: KeyAccess, args: Vec<Bytes>) -> Parsed<RespReply> {
    let only_new = args.first().is_some_and(|name| is(name, "msetnx"));
    let (pairs, []) = after_name(&args).as_chunks() else {
        return Err(wrong_arity(if only_new { "msetnx" } else { "mset" }));
    };
    (pairs.iter()).try_for_each(|[_, value]| db.check_string(value.len()))?;
    // Of a repeated key the last value counts.
    let mut named = BTreeSet::new();
    let last = pairs.iter().rev().filter(|[key, _]| named.insert(key));
    let writes: Vec<_> = last
        .map(|[key, value]| (key, set(value, only_new)))
        .collect();
    if !only_new {
        return write(&db, writes).await.map(|_| RespReply::OK);
    } else if existing(&db, named.iter().copied()).await? > 0 {
        return Ok(count(0));
    }
    match usize::try_from(write(&db, writes).await?) {
        Ok(0) => Ok(count(0)),
        Ok(written) if written == named.len() => Ok(count(1)),
        Ok(_) | Err(_) => Err(in_part(&fixed("another client has set it meanwhile"))),
    }
}

/// `DEL` and `UNLINK`.
async fn del(db: KeyAccess, args: Vec<Bytes>) -> Parsed<RespReply> {
    let keys: BTreeSet<&Bytes> = after_name(&args).iter().collect();
    let deletes = keys.into_iter().map(|key| (key, KeyCommand::Delete));
    write(&db, deletes.collect()).await.map(RespReply::Integer)
}

/// Folds the sets of some keys into the first.
pub(super) async fn combined(
    db: &KeyAccess,
    keys: &[Bytes],
    name: &[u8],
) -> Parsed<BTreeSet<Bytes>> {
    let (is_union, is_difference) = (is(name, "sunion"), is(name, "sdiff"));
    fold(db, keys, move |all: &mut BTreeSet<Bytes>, at, content| {
        let (other, mut bytes) = (members(content)?, 0);
        if at == 0 {
            *all = other;
        } else if is_union {
            let added = other
                .into_iter()
                .filter(|member| all.insert(Bytes::copy_from_slice(member)));
            bytes = added.map(|member| 32 + member.len()).sum();
        } else {
            all.retain(|member| other.contains(member) != is_difference);
        }
        Ok(bytes)
    })
    .await
}

/// Reads whole keys, and has `step` take each into one result. That gets the key's place and its content, and
/// returns by how many bytes the result has grown.
pub(super) async fn fold<T: Default + Send + 'static>(
    db: &KeyAccess,
    keys: &[Bytes],
    step: impl Fn(&mut T, usize, Option<KeyContent>) -> Parsed<usize> + Clone + Send + 'static,
) -> Parsed<T> {
    let mut found = std::pin::pin!(read(db, keys, KeyCommand::Read).enumerate());
    let (mut all, mut entries, mut bytes) = (T::default(), 0, 0);
    while let Some((at, content)) = found.next().await {
        let (content, step) = (content?, step.clone());
        entries += content.as_ref().map_or(0, KeyContent::count);
        let job = move || step(&mut all, at, content).map(|grown| (all, grown));
        let (next, grown) = db.work_on(entries, job).await??;
        (all, bytes) = (next, bytes + grown);
        db.check_answer(bytes, TOO_MUCH)?;
    }
    Ok(all)
}

/// `SINTER`, `SUNION` and `SDIFF`.
async fn combine(db: KeyAccess, args: Vec<Bytes>) -> Parsed<RespReply> {
    let name = args.first().cloned().unwrap_or_default();
    let all = combined(&db, after_name(&args), &name).await?;
    db.work_on(all.len(), || set_reply(all)).await
}

async fn sintercard(db: KeyAccess, args: Vec<Bytes>) -> Parsed<RespReply> {
    let number = args.get(1).and_then(size).filter(|number| *number > 0);
    let number = number.ok_or(fixed("ERR numkeys should be greater than 0"))?;
    let (keys, options) = (args.get(2..).and_then(|rest| rest.split_at_checked(number))).ok_or(
        fixed("ERR Number of keys can't be greater than number of args"),
    )?;
    let limit = count_limit(options)?;
    let found = combined(&db, keys, b"sinter").await?.len();
    Ok(count(found.min(limit)))
}

fn size(text: &Bytes) -> Option<usize> {
    usize::try_from(whole_number(text)?).ok()
}

/// The most that `SINTERCARD` or `ZINTERCARD` answers with these options. `LIMIT 0` sets no limit.
pub(super) fn count_limit(options: &[Bytes]) -> Parsed<usize> {
    let mut limit = 0;
    for option in options.chunks(2) {
        limit = match option {
            [name, most] if is(name, "limit") => {
                size(most).ok_or(fixed("ERR LIMIT can't be negative"))?
            }
            _ => return Err(SYNTAX),
        };
    }
    Ok(if limit > 0 { limit } else { usize::MAX })
}
