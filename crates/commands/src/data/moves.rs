//! The commands that take a value from some keys to another. On the ring they run as transactions. Where there are no
//! locks, the target is written first, so a failure in between loses nothing.

use bytes::Bytes;

use super::hashes::edit;
use super::sets::members;
use super::several::combined;
use crate::arguments::{
    Parsed, SYNTAX, after_name, content, count, database_number, fixed, is, plain,
};
use crate::dynamo::command::{CommandError, HeldValue, KeyCommand, KeyContent, ListCommand};
use crate::dynamo::record::{Score, SlotEdit, ValueType};
use crate::engine::KeyAccess;
use crate::executor::text::stored_name;
use crate::failures::in_part;
use crate::reply::RespReply;
use crate::row::{ALL, ATOMIC, RespCommand, on_keys};
use crate::security::tokens::Grant;

#[rustfmt::skip]
pub(crate) const ROWS: &[RespCommand] = &[
    on_keys!("rename", 3, Some(Grant::Write), (1, 2, 1), ATOMIC, rename),
    on_keys!("renamenx", 3, Some(Grant::Write), (1, 2, 1), ATOMIC, rename),
    on_keys!("copy", -3, Some(Grant::Write), (1, 2, 1), ATOMIC, copy),
    on_keys!("smove", 4, Some(Grant::Write), (1, 2, 1), ATOMIC, smove),
    on_keys!("sinterstore", -3, Some(Grant::Write), ALL, ATOMIC, store),
    on_keys!("sunionstore", -3, Some(Grant::Write), ALL, ATOMIC, store),
    on_keys!("sdiffstore", -3, Some(Grant::Write), ALL, ATOMIC, store),
];

/// `RENAME` and `RENAMENX`.
async fn rename(db: KeyAccess, args: Vec<Bytes>) -> Parsed<RespReply> {
    let [name, from, to] = &args[..] else {
        return Err(SYNTAX);
    };
    let only_new = is(name, "renamenx");
    db.check(from, Grant::Write)?;
    db.check(to, Grant::Write)?;
    let is_moved = db.rename(from, to, !only_new).await?;
    Ok(if only_new {
        count(is_moved.into())
    } else {
        RespReply::OK
    })
}

/// Renames a key by a copy and a delete. Returns whether it has moved.
pub async fn rename_by_copy(db: KeyAccess, from: &[u8], to: &[u8], replaces: bool) -> Parsed<bool> {
    let found = content(db.one(from, KeyCommand::Read).await?)?;
    let found = found.ok_or(CommandError::NoKey)?;
    // The taken elements of a list stay under the old name, where they may return.
    let removal = match found.value.value_type() {
        Some(ValueType::List) => ListCommand::Trim(1, 0).into(),
        Some(_) | None => KeyCommand::Delete,
    };
    let is_moved = from != to && restore(&db.for_move(from, to)?, to, found, replaces).await?;
    if is_moved {
        let deleted = db.one(from, removal).await;
        deleted.map_err(|error| in_part(&error))?;
    }
    Ok(is_moved)
}

async fn copy(db: KeyAccess, args: Vec<Bytes>) -> Parsed<RespReply> {
    let [_, from, to, options @ ..] = &args[..] else {
        return Err(SYNTAX);
    };
    let (mut database, mut replaces, mut options) = (db.database(), false, options.iter());
    while let Some(option) = options.next() {
        if is(option, "replace") {
            replaces = true;
        } else {
            let number = options.next().filter(|_| is(option, "db"));
            database = database_number(number.ok_or(SYNTAX)?)?;
        }
    }
    if from == to && database == db.database() {
        return Err(fixed("ERR source and destination objects are the same"));
    }
    let target = db.in_database(database);
    target.check(to, Grant::Write)?;
    Ok(count(
        match content(db.one(from, KeyCommand::Read).await?)? {
            Some(found) => restore(&target, to, found, replaces).await?.into(),
            None => 0,
        },
    ))
}

/// Returns whether it has written.
async fn restore(db: &KeyAccess, key: &[u8], value: KeyContent, replaces: bool) -> Parsed<bool> {
    if value.value.value_type() == Some(ValueType::Stream) {
        db.check_stream(key)?;
    }
    let command = if replaces {
        KeyCommand::Restore
    } else {
        KeyCommand::RestoreIfAbsent
    };
    Ok(plain(db.one(key, command(value)).await?)? == count(1))
}

async fn smove(db: KeyAccess, args: Vec<Bytes>) -> Parsed<RespReply> {
    let [from, to, member] = after_name(&args) else {
        return Err(SYNTAX);
    };
    db.check(from, Grant::Write)?;
    db.check(to, Grant::Write)?;
    let find = async |key| {
        content(
            db.one(key, KeyCommand::ReadEntries(vec![stored_name(member)]))
                .await?,
        )
    };
    let Some(found) = find(from).await? else {
        return Ok(count(0));
    };
    let is_member = members(Some(found))?.contains(member);
    if !is_member || from == to {
        return members(find(to).await?).map(|_| count(is_member.into()));
    }
    let change = |step| KeyCommand::Edit(edit(ValueType::Set, [(member, step)].into_iter()));
    let moving = db.for_move(from, to)?;
    plain(moving.one(to, change(SlotEdit::Put(Bytes::new()))).await?)?;
    let removed = db.one(from, change(SlotEdit::Remove)).await.and_then(plain);
    removed.map_err(|error| in_part(&error))
}

/// `SINTERSTORE`, `SUNIONSTORE` and `SDIFFSTORE`.
async fn store(db: KeyAccess, args: Vec<Bytes>) -> Parsed<RespReply> {
    let [name, to, keys @ ..] = &args[..] else {
        return Err(SYNTAX);
    };
    db.check(to, Grant::Write)?;
    let name = name.get(..name.len() - "store".len()).unwrap_or_default();
    let all = combined(&db, keys, name).await?;
    let names = db.work_on(all.len(), move || {
        let mut names: Vec<_> = all.iter().map(|member| stored_name(member)).collect();
        names.sort_unstable();
        names
    });
    store_value(&db, to, HeldValue::Set(names.await?)).await
}

/// Replaces a key by a sorted set, and answers its size.
pub(super) async fn store_scores(
    db: &KeyAccess,
    to: &[u8],
    members: impl ExactSizeIterator<Item = (Bytes, Score)> + Send + 'static,
) -> Parsed<RespReply> {
    let members = db.work_on(members.len(), move || {
        // As in ZADD, adding 0 turns -0 into 0.
        let stored = |(name, score): (Bytes, Score)| {
            (
                stored_name(&name),
                Score::new(score.get() + 0.0).unwrap_or(score),
            )
        };
        let mut members: Vec<_> = members.map(stored).collect();
        members.sort_unstable();
        members
    });
    store_value(db, to, HeldValue::SortedSet(members.await?)).await
}

async fn store_value(db: &KeyAccess, to: &[u8], value: HeldValue) -> Parsed<RespReply> {
    let content = KeyContent {
        value,
        expires: None,
        read_at: None,
        omitted: None,
        at_once: None,
        next_page: None,
    };
    let size = content.count();
    let command = if size == 0 {
        KeyCommand::Delete
    } else {
        KeyCommand::Restore(content)
    };
    plain(db.one(to, command).await?).map(|_| count(size))
}
