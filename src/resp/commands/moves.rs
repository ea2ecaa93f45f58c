//! The commands that take a value from some keys to another. They run as transactions. Where there are no
//! locks, the target is written first, so a failure in between loses nothing.

use bytes::Bytes;

use super::hashes::edit;
use super::row::{ALL, ATOMIC, RespCommand, on_keys};
use super::sets::members;
use super::several::{after_name, combined};
use crate::actors::view::off_worker::{are_many, off_worker};
use crate::dynamo::command::{HeldValue, KeyCommand, KeyContent, ListCommand};
use crate::dynamo::record::{Score, SlotEdit, ValueType};
use crate::executor::text::stored_name;
use crate::resp::database::Database;
use crate::resp::protocol::arguments::{
    Parsed, SYNTAX, content, count, database_number, fixed, is, plain,
};
use crate::resp::protocol::failures::in_part;
use crate::resp::protocol::reply::RespReply;
use crate::security::tokens::Grant;

#[rustfmt::skip]
pub(super) const ROWS: &[RespCommand] = &[
    on_keys!("rename", 3, Some(Grant::Write), (1, 2, 1), ATOMIC, rename),
    on_keys!("renamenx", 3, Some(Grant::Write), (1, 2, 1), ATOMIC, rename),
    on_keys!("copy", -3, Some(Grant::Write), (1, 2, 1), ATOMIC, copy),
    on_keys!("smove", 4, Some(Grant::Write), (1, 2, 1), ATOMIC, smove),
    on_keys!("sinterstore", -3, Some(Grant::Write), ALL, ATOMIC, store),
    on_keys!("sunionstore", -3, Some(Grant::Write), ALL, ATOMIC, store),
    on_keys!("sdiffstore", -3, Some(Grant::Write), ALL, ATOMIC, store),
];

/// `RENAME` and `RENAMENX`.
async fn rename(db: Database, args: Vec<Bytes>) -> Parsed<RespReply> {
    let [name, from, to] = &args[..] else {
        return Err(SYNTAX);
    };
    let only_new = is(name, "renamenx");
    let source = db.key(from, Grant::Write)?;
    let target = db.key(to, Grant::Write)?;
    let found = content(db.one(from, KeyCommand::Read).await?)?;
    let found = found.ok_or(fixed("ERR no such key"))?;
    // The taken elements of a list stay under the old name, where they may return.
    let removal = match found.value.value_type() {
        Some(ValueType::List) => ListCommand::Trim(1, 0).into(),
        Some(_) | None => KeyCommand::Delete,
    };
    let is_moved =
        from != to && restore(&db.for_move(&source, &target), to, found, !only_new).await?;
    if is_moved {
        let deleted = db.one(from, removal).await;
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
    if value.value.value_type() == Some(ValueType::Stream) {
        db.require_strong(&db.key(key, Grant::Write)?, "streams")?;
    }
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
    let source = db.key(from, Grant::Write)?;
    let target = db.key(to, Grant::Write)?;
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
    let moving = db.for_move(&source, &target);
    plain(moving.one(to, change(SlotEdit::Put(Bytes::new()))).await?)?;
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
    let names = off_worker(are_many(all.len()), move || {
        let mut names: Vec<_> = all.iter().map(|member| stored_name(member)).collect();
        names.sort_unstable();
        names
    });
    store_value(&db, to, HeldValue::Set(names.await)).await
}

/// Replaces a key by a sorted set, and answers its size.
pub(super) async fn store_scores(
    db: &Database,
    to: &[u8],
    members: impl ExactSizeIterator<Item = (Bytes, Score)> + Send + 'static,
) -> Parsed<RespReply> {
    let members = off_worker(are_many(members.len()), move || {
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
    store_value(db, to, HeldValue::SortedSet(members.await)).await
}

async fn store_value(db: &Database, to: &[u8], value: HeldValue) -> Parsed<RespReply> {
    let content = KeyContent {
        value,
        expires: None,
        read_at: None,
        omitted: None,
        at_once: None,
    };
    let size = content.count();
    let command = if size == 0 {
        KeyCommand::Delete
    } else {
        KeyCommand::Restore(content)
    };
    plain(db.one(to, command).await?).map(|_| count(size))
}
