//! Lists and flushes the keys of a database on the ring. That reaches only the keys that the caller's token does.

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::stream::{self, StreamExt};
use tokio::task::yield_now;

use crate::actors::requests::flush_log::{FlushBegin, FlushNotice};
use crate::actors::requests::request::{FlushAtOwner, List, ListAnswer, Listed};
use crate::commands::arguments::{DATABASES, NO_ENTRIES, Parsed, content, is, plain};
use crate::commands::data::{TOO_MANY_KEYS, type_name};
use crate::commands::engine::ScanOptions;
use crate::commands::failures::{failure_reply, in_part};
use crate::commands::grants::{KEY_BYTES, granted_prefixes};
use crate::commands::reply::RespReply;
use crate::dynamo::command::KeyCommand;
use crate::dynamo::key::longest_key;
use crate::dynamo::listing::KeyRange;
use crate::dynamo::listing::sweep::{MAX_SWEPT, RingPosition, RingSweep};
use crate::dynamo::node_id::NodeId;
use crate::executor::glob;
use crate::resp::database::Database;
use crate::security::tokens::Grant;
use crate::wire::removal::FlushCursor;

/// About how many keys `RANDOMKEY` draws from.
const DRAWN_FROM: usize = 16;
/// The keys on each page of the other commands.
const PAGE_KEYS: usize = 5000;
/// How many keys a flush deletes at once.
const DELETES_AT_ONCE: usize = 128;
/// If the first page of a flush has at least this many keys, the owners delete the keys in batches.
const BATCHED_FROM: usize = 500;
/// Matching lets other connections run after at most about so many steps.
const MATCH_STEPS: usize = 1 << 20;

/// Reads the keys of a database, one page after the other.
struct KeyPages<'a> {
    db: &'a Database,
    next: Option<List>,
}

pub(in crate::resp) async fn scan(
    db: &Database,
    cursor: u64,
    options: &ScanOptions<'_>,
) -> Parsed<(Vec<Bytes>, u64)> {
    let from = RingPosition(cursor);
    let mut list = list_of(db, Grant::Read, options.pattern)?;
    let enough = options.count.min(MAX_SWEPT / 2);
    (list.range.sweep, list.limit) = (Some(RingSweep { from, enough }), MAX_SWEPT);
    let page = page_of(db, &list).await?;
    let mut names = Vec::new();
    for (name, listed) in matching(db, page.keys, options.pattern).await {
        if let Some(wanted) = options.of_type
            && !is(wanted, type_of(db, &name, &listed).await?)
        {
            continue;
        }
        names.push(name);
    }
    Ok((names, page.next_position.unwrap_or_default().0))
}

pub(in crate::resp) async fn keys(db: &Database, pattern: &[u8]) -> Parsed<Vec<RespReply>> {
    let mut pages = KeyPages::new(db, Grant::Read, pattern)?;
    let (mut names, mut bytes) = (Vec::new(), 0);
    while let Some(page) = pages.next().await? {
        let before = bytes;
        for (name, _) in matching(db, page, pattern).await {
            bytes += size_of::<RespReply>() + name.len();
            // A slice would keep a whole reply of another node alive.
            names.push(RespReply::Bulk(Bytes::copy_from_slice(&name)));
        }
        db.check_answer(bytes, TOO_MANY_KEYS)?;
        if let Some(collection) = &db.collection {
            collection.add(bytes - before).await;
        }
    }
    Ok(names)
}

/// Draws from the keys that follow a random place on the ring.
pub(in crate::resp) async fn random_key(db: &Database) -> Parsed<Option<Bytes>> {
    let mut list = list_of(db, Grant::Read, b"*")?;
    let (mut from, mut has_wrapped) = (Some(RingPosition(fastrand::u64(..))), false);
    while let Some(start) = from {
        (list.range.sweep, list.limit) = (
            Some(RingSweep {
                from: start,
                enough: DRAWN_FROM,
            }),
            MAX_SWEPT,
        );
        let page = page_of(db, &list).await?;
        let names: Vec<_> = page
            .keys
            .iter()
            .filter_map(|listed| name_of(db, listed))
            .collect();
        if let Some(name) = fastrand::choice(names) {
            return Ok(Some(name));
        }
        let beginning = || (!std::mem::replace(&mut has_wrapped, true)).then(RingPosition::default);
        from = page.next_position.or_else(beginning);
    }
    Ok(None)
}

pub(in crate::resp) async fn count(db: &Database) -> Parsed<usize> {
    let (mut pages, mut keys) = (KeyPages::new(db, Grant::Read, b"*")?, 0);
    while let Some(page) = pages.next().await? {
        keys += page.iter().filter_map(|listed| name_of(db, listed)).count();
    }
    Ok(keys)
}

/// Answers when all keys are deleted.
pub(in crate::resp) async fn flush(db: &Database, is_all: bool) -> Parsed<()> {
    let (command, numbers) = if is_all {
        ("FLUSHALL".to_owned(), 0..DATABASES)
    } else {
        (
            format!("FLUSHDB of database {}", db.number),
            db.number..db.number + 1,
        )
    };
    let databases = numbers.map(|number| Database {
        number,
        ..db.clone()
    });
    let databases: Vec<_> = databases.collect();
    let all = databases
        .iter()
        .map(|db| KeyPages::new(db, Grant::Write, b"*"));
    let (granted, refused): (Vec<_>, Vec<_>) = all.partition(Result::is_ok);
    if granted.is_empty() {
        refused
            .into_iter()
            .try_for_each(|refusal| refusal.map(drop))?;
    }
    let prefix = if is_all {
        Bytes::from_static(b"redis/")
    } else {
        db.prefix()
    };
    db.node.announce_flush(&FlushNotice {
        began: FlushBegin::Now,
        command: &command,
        prefix: None,
        within: &prefix,
        keys: None,
        from: db.client.address,
        options: &db.options(),
    });
    let mut has_begun = false;
    for pages in granted.into_iter().flatten() {
        let flushed = flush_one(pages, &mut has_begun).await;
        flushed.map_err(|why| if has_begun { in_part(&why) } else { why })?;
    }
    // Other nodes invalidate the keys one by one.
    db.server.tracker.invalidate_all();
    Ok(())
}

/// Deletes the keys of a database. If they are many, their owners first delete most of them in batches.
async fn flush_one(mut pages: KeyPages<'_>, has_begun: &mut bool) -> Parsed<()> {
    let (db, mut first) = (pages.db, pages.next.clone());
    while let Some(page) = pages.next().await? {
        *has_begun |= !page.is_empty();
        if let Some(list) = first.take_if(|_| page.len() >= BATCHED_FROM) {
            let view = db.server.view.load();
            let members = view.ring.iter().flat_map(|ring| &ring.members);
            let batches = members.map(|member| flush_at_owner(db, &member.id, &list.within));
            // An error is returned only after every member has finished its batches.
            join_all(batches)
                .await
                .into_iter()
                .collect::<Parsed<()>>()?;
            pages.next = Some(list);
        } else {
            delete_each(db, page.iter().filter_map(|listed| name_of(db, listed))).await?;
        }
    }
    Ok(())
}

async fn flush_at_owner(db: &Database, member: &NodeId, prefixes: &[Bytes]) -> Parsed<()> {
    let mut next = Some(FlushCursor::default());
    while let Some(from) = next {
        db.check_token()?;
        let step = FlushAtOwner {
            member: member.clone(),
            prefixes: prefixes.to_vec(),
            from,
        };
        let reply = db.node.flush_at_owner(step).await.unwrap_or_default();
        // The tombstones of these keys have missed the write quorum. Deleting each key again copies its
        // tombstone to a quorum.
        let unsettled = reply
            .unsettled
            .iter()
            .filter_map(|record| name_in(db, record));
        delete_each(db, unsettled).await?;
        next = reply.next;
    }
    Ok(())
}

async fn delete_each(db: &Database, names: impl Iterator<Item = Bytes>) -> Parsed<()> {
    let deletes =
        stream::iter(names).map(async |name| plain(db.one(&name, KeyCommand::Delete).await?));
    let mut deletes = std::pin::pin!(deletes.buffer_unordered(DELETES_AT_ONCE));
    while let Some(deleted) = deletes.next().await {
        deleted?;
    }
    Ok(())
}

impl<'a> KeyPages<'a> {
    fn new(db: &'a Database, grant: Grant, pattern: &[u8]) -> Parsed<Self> {
        let next = Some(list_of(db, grant, pattern)?);
        Ok(Self { db, next })
    }

    async fn next(&mut self) -> Parsed<Option<Vec<Listed>>> {
        let Some(mut list) = self.next.take() else {
            return Ok(None);
        };
        let page = page_of(self.db, &list).await?;
        self.next = page.next.map(|next| {
            list.range.go_on(next);
            list
        });
        Ok(Some(page.keys))
    }
}

/// The list of the keys that have the grant, and begin as the pattern does.
pub(super) fn list_of(db: &Database, grant: Grant, pattern: &[u8]) -> Parsed<List> {
    let prefix = [&db.prefix()[..], &glob::literal_prefix(pattern)].concat();
    let mut within = granted_prefixes(db.caller.as_deref(), db.number, prefix, grant)?;
    within.retain(|prefix| prefix.len() <= longest_key(prefix));
    let mut options = db.options();
    // A flush must find every key. One owner and a fallback can both lack an acknowledged write.
    options.strict |= grant == Grant::Write;
    Ok(List {
        range: KeyRange::default(),
        within: within.into_iter().map(Bytes::from).collect(),
        limit: PAGE_KEYS,
        with_values: false,
        with_estimate: false,
        without_time: false,
        options,
    })
}

pub(super) async fn page_of(db: &Database, list: &List) -> Parsed<ListAnswer> {
    if list.within.is_empty() {
        return Ok(ListAnswer::default());
    }
    db.check_token()?;
    let page = db.node.list(list.clone()).await;
    page.map_err(|failure| failure_reply(&failure))
}

/// The key of a record in its database. REST can write one that is too long for any command.
fn name_of(db: &Database, listed: &Listed) -> Option<Bytes> {
    name_in(db, listed.key.as_bytes())
}

fn name_in(db: &Database, record: &Bytes) -> Option<Bytes> {
    let name = record.strip_prefix(&db.prefix()[..])?;
    (name.len() <= KEY_BYTES).then(|| record.slice_ref(name))
}

/// The keys that fit the pattern, each with its name in the database.
async fn matching(db: &Database, keys: Vec<Listed>, pattern: &[u8]) -> Vec<(Bytes, Listed)> {
    let (mut found, mut steps) = (Vec::new(), 0);
    for listed in keys {
        steps += pattern.len() * listed.key.as_bytes().len();
        if steps > MATCH_STEPS {
            steps = 0;
            yield_now().await;
        }
        let name = name_of(db, &listed).filter(|name| glob::matches(pattern, name));
        found.extend(name.map(|name| (name, listed)));
    }
    found
}

/// What `TYPE` answers. Among concurrent values of several types the latest decides, so it is read.
async fn type_of(db: &Database, name: &[u8], listed: &Listed) -> Parsed<&'static str> {
    Ok(match listed.types[..] {
        [] => "string",
        [Some(of)] => of.form().redis_name,
        _ => type_name(content(db.one(name, NO_ENTRIES).await?)?),
    })
}
