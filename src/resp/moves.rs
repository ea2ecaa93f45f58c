//! The commands that take a value from some keys to another. Each key is an operation of its own. The
//! target is written first, so a failure in between loses nothing.

use bytes::Bytes;

use super::arguments::{Parsed, SYNTAX, content, count, database_number, fixed, is, plain};
use super::database::Database;
use super::hashes::edit;
use super::reply::RespReply;
use super::row::{ALL, ON_DATA, RespCommand, on_keys};
use super::sets::members;
use super::several::{after_name, combined, in_part};
use crate::actors::view::off_worker::{are_many, off_worker};
use crate::dynamo::command::{HeldValue, KeyCommand, KeyContent};
use crate::dynamo::record::{SlotEdit, ValueType};
use crate::executor::text::stored_name;
use crate::security::tokens::Grant;

#[rustfmt::skip]
pub(super) const ROWS: &[RespCommand] = &[
    on_keys!("rename", 3, Some(Grant::Write), (1, 2, 1), ON_DATA, rename),
    on_keys!("renamenx", 3, Some(Grant::Write), (1, 2, 1), ON_DATA, rename),
    on_keys!("copy", -3, Some(Grant::Write), (1, 2, 1), ON_DATA, copy),
    on_keys!("smove", 4, Some(Grant::Write), (1, 2, 1), ON_DATA, smove),
    on_keys!("sinterstore", -3, Some(Grant::Write), ALL, ON_DATA, store),
    on_keys!("sunionstore", -3, Some(Grant::Write), ALL, ON_DATA, store),
    on_keys!("sdiffstore", -3, Some(Grant::Write), ALL, ON_DATA, store),
];

/// `RENAME` and `RENAMENX`.
async fn rename(db: Database, args: Vec<Bytes>) -> Parsed<RespReply> {
    let [name, from, to] = &args[..] else {
        return Err(SYNTAX);
    };
    let only_new = is(name, "renamenx");
    db.key(from, Grant::Write).and(db.key(to, Grant::Write))?;
    let found = content(db.one(from, KeyCommand::Read).await?)?;
    let found = found.ok_or(fixed("ERR no such key"))?;
    let is_moved = from != to && restore(&db, to, found, !only_new).await?;
    if is_moved {
        let deleted = db.one(from, KeyCommand::Delete).await;
        deleted.map_err(|error| in_part(&error))?;
    }
    Ok(if only_new {
        count(is_moved.into())
    } else {
        RespReply::OK
    })
}

async fn copy(db: Database, args: Vec<Bytes>) -> Parsed<RespReply> {
    let [_, from, to, options @ ..] = &args[..] else {
        return Err(SYNTAX);
    };
    let (mut target, mut replaces, mut options) = (db.clone(), false, options.iter());
    while let Some(option) = options.next() {
        if is(option, "replace") {
            replaces = true;
        } else {
            let number = options.next().filter(|_| is(option, "db"));
            target.number = database_number(number.ok_or(SYNTAX)?)?;
        }
    }
    if from == to && target.number == db.number {
        return Err(fixed("ERR source and destination objects are the same"));
    }
    target.key(to, Grant::Write)?;
    Ok(count(
        match content(db.one(from, KeyCommand::Read).await?)? {
            Some(found) => restore(&target, to, found, replaces).await?.into(),
            None => 0,
        },
    ))
}

/// Returns whether it has written.
async fn restore(db: &Database, key: &[u8], value: KeyContent, replaces: bool) -> Parsed<bool> {
    let command = if replaces {
        KeyCommand::Restore
    } else {
        KeyCommand::RestoreIfAbsent
    };
    Ok(plain(db.one(key, command(value)).await?)? == count(1))
}

async fn smove(db: Database, args: Vec<Bytes>) -> Parsed<RespReply> {
    let [from, to, member] = after_name(&args) else {
        return Err(SYNTAX);
    };
    db.key(from, Grant::Write).and(db.key(to, Grant::Write))?;
    let find = async |key| {
        content(
            db.one(key, KeyCommand::ReadEntries(vec![stored_name(member)]))
                .await?,
        )
    };
    let Some(source) = find(from).await? else {
        return Ok(count(0));
    };
    let is_member = members(Some(source))?.contains(member);
    if !is_member || from == to {
        return members(find(to).await?).map(|_| count(is_member.into()));
    }
    let change = |step| KeyCommand::Edit(edit(ValueType::Set, [(member, step)].into_iter()));
    plain(db.one(to, change(SlotEdit::Put(Bytes::new()))).await?)?;
    let removed = db.one(from, change(SlotEdit::Remove)).await.and_then(plain);
    removed.map_err(|error| in_part(&error))
}

/// `SINTERSTORE`, `SUNIONSTORE` and `SDIFFSTORE`.
async fn store(db: Database, args: Vec<Bytes>) -> Parsed<RespReply> {
    let [name, to, keys @ ..] = &args[..] else {
        return Err(SYNTAX);
    };
    db.key(to, Grant::Write)?;
    let name = name.get(..name.len() - "store".len()).unwrap_or_default();
    let all = combined(&db, keys, name).await?;
    let size = all.len();
    let names = off_worker(are_many(size), move || {
        let mut names: Vec<_> = all.iter().map(|member| stored_name(member)).collect();
        names.sort_unstable();
        names
    })
    .await;
    let command = if names.is_empty() {
        KeyCommand::Delete
    } else {
        KeyCommand::Restore(KeyContent {
            value: HeldValue::Set(names),
            expires: None,
            read_at: None,
            omitted: None,
        })
    };
    plain(db.one(to, command).await?).map(|_| count(size))
}
