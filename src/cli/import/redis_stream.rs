//! The commands that create a stream in Redis 6.2 to 8.
//!
//! Two streams count as equal if they give the same commands. So the commands leave out what the server cannot be told,
//! such as the time at which a consumer was last active, and have each number as the server keeps it.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde_json::value::RawValue;

use crate::dynamo::record::stream::{PendingEntry, StreamId, WholeGroup, WholeStream};
use crate::executor::text::{name_of, string_of};

/// A released entry has the delivery time 0. A copy in parts derives that from an idle time, so it is not exact.
const RELEASED_BEFORE: u64 = 86_400_000;

/// What a version of Redis keeps of a stream.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum StreamDialect {
    /// Redis 6 does not count the entries that were added, deleted or read.
    WithoutCounts,
    #[default]
    WithCounts,
    /// From Redis 8.8 on, `XNACK` leaves a pending entry without a consumer.
    WithReleases,
}

impl StreamDialect {
    /// Takes the answer to `INFO`. Valkey names the version of Redis that it descends from.
    pub(super) fn of_server(info: &str) -> Self {
        let version = info.lines().find_map(|line| {
            let mut numbers = line.strip_prefix("redis_version:")?.split('.');
            let mut next = || numbers.next()?.parse::<u32>().ok();
            next().zip(next())
        });
        match version {
            Some(version) if version < (7, 0) => Self::WithoutCounts,
            Some(version) if version >= (8, 8) => Self::WithReleases,
            Some(_) | None => Self::WithCounts,
        }
    }

    /// The arguments, if the server knows these counts.
    fn counts(self, arguments: String) -> String {
        if self == Self::WithoutCounts {
            String::new()
        } else {
            arguments
        }
    }
}

/// The strings that have these stored forms.
pub(super) fn strings(stored: &[Box<RawValue>]) -> impl Iterator<Item = Bytes> {
    stored
        .iter()
        .map(|it| string_of(&it.get().to_owned().into()))
}

/// A command with its key, then names in stored form, and then plain words.
fn command_on(key: &Bytes, verb: &str, names: &[&String], rest: &str) -> Vec<Bytes> {
    let words = |text: &str| {
        text.split_whitespace()
            .map(|it| Bytes::from(it.to_owned()))
            .collect()
    };
    let names = names
        .iter()
        .map(|it| name_of(&(*it).clone().into()))
        .collect();
    [words(verb), vec![key.clone()], names, words(rest)].concat()
}

/// The consumers of a group, except the one that only stands for released entries.
pub(super) fn named_consumers(group: &WholeGroup) -> impl Iterator<Item = &String> {
    group.consumers.keys().filter(|name| !name.is_empty())
}

fn pending_command(
    key: &Bytes,
    group: &String,
    entry: &PendingEntry,
    dialect: StreamDialect,
) -> Vec<Bytes> {
    let PendingEntry {
        id,
        consumer,
        delivered,
        deliveries,
    } = entry;
    let terms = format!(
        "RETRYCOUNT {} FORCE",
        i64::try_from(*deliveries).unwrap_or(i64::MAX)
    );
    let is_released = consumer.is_empty() && *delivered < RELEASED_BEFORE;
    if is_released && dialect == StreamDialect::WithReleases {
        return command_on(key, "XNACK", &[group], &format!("FAIL IDS 1 {id} {terms}"));
    }
    let terms = format!("0 {id} TIME {delivered} {terms} JUSTID");
    command_on(key, "XCLAIM", &[group, consumer], &terms)
}

/// The commands that create the groups with their consumers and pending entries.
fn group_commands(stream: &WholeStream, key: &Bytes, dialect: StreamDialect) -> Vec<Vec<Bytes>> {
    let mut all = Vec::new();
    for (name, group) in &stream.groups {
        let start = format!("{} MKSTREAM", group.last_id);
        all.push(command_on(key, "XGROUP CREATE", &[name], &start));
        let create = |consumer| command_on(key, "XGROUP CREATECONSUMER", &[name, consumer], "");
        all.extend(named_consumers(group).map(create));
        all.extend(
            group
                .pending
                .iter()
                .map(|it| pending_command(key, name, it, dialect)),
        );
    }
    all
}

/// The commands that make a stream in Redis. Only an entry that exists can be claimed, so a deleted entry that is still
/// pending is added for a moment.
pub(super) fn stream_commands(
    stream: &WholeStream,
    key: &Bytes,
    dialect: StreamDialect,
) -> Vec<Vec<Bytes>> {
    let command = |verb: &str, rest: String| command_on(key, verb, &[], &rest);
    let pending = stream
        .groups
        .values()
        .flat_map(|it| &it.pending)
        .map(|it| it.id);
    let is_deleted = |id: &StreamId| stream.entries.binary_search_by_key(id, |it| it.id).is_err();
    let deleted: BTreeSet<_> = pending.filter(is_deleted).collect();
    let add = |id: StreamId, rest: &str| command("XADD", format!("{id} {rest}"));
    let kept = stream.entries.iter().map(|it| {
        (
            it.id,
            [add(it.id, ""), strings(&it.fields).collect()].concat(),
        )
    });
    let mut added: Vec<_> = kept
        .chain(deleted.iter().map(|id| (*id, add(*id, "deleted 1"))))
        .collect();
    added.sort_by_key(|(id, _)| *id);
    let mut all = vec![
        command("XGROUP CREATE", "new 0 MKSTREAM".into()),
        command("XGROUP DESTROY", "new".into()),
    ];
    all.extend(added.into_iter().map(|(_, command)| command));
    all.extend(group_commands(stream, key, dialect));
    // Unlike XDEL, a trim does not count as a deletion.
    let first = stream.entries.first().map_or(StreamId::MAX, |it| it.id);
    all.push(command("XTRIM", format!("MINID {first}")));
    // A stream that came from Redis 6 lacks its highest deleted id, which Redis notes at each XDEL.
    let mut max_deleted_id = stream.max_deleted_id;
    for id in deleted.range(first..) {
        all.push(command("XDEL", id.to_string()));
        max_deleted_id = max_deleted_id.max(*id);
    }
    all.extend(stream_closing_commands(
        stream,
        max_deleted_id,
        key,
        dialect,
    ));
    all
}

/// The commands that add a part to a stream in Redis. The creation of a group fails if an earlier part has named it.
pub(super) fn stream_part_commands(
    part: &WholeStream,
    key: &Bytes,
    dialect: StreamDialect,
) -> Vec<Vec<Bytes>> {
    let added = part.entries.iter().map(|it| {
        [
            command_on(key, "XADD", &[], &it.id.to_string()),
            strings(&it.fields).collect(),
        ]
        .concat()
    });
    added.chain(group_commands(part, key, dialect)).collect()
}

/// The commands that follow all entries. Redis 8 lowers a group's count of read entries to the stream's count of added
/// ones, so that comes first.
pub(super) fn stream_closing_commands(
    stream: &WholeStream,
    max_deleted_id: StreamId,
    key: &Bytes,
    dialect: StreamDialect,
) -> Vec<Vec<Bytes>> {
    let added = stream.entries_added;
    let counts = dialect.counts(format!(
        "ENTRIESADDED {added} MAXDELETEDID {max_deleted_id}"
    ));
    let mut all = vec![command_on(
        key,
        "XSETID",
        &[],
        &format!("{} {counts}", stream.last_id),
    )];
    for (name, group) in &stream.groups {
        let read = group
            .entries_read
            .map(|read| format!("ENTRIESREAD {}", read.min(added)));
        let position = format!(
            "{} {}",
            group.last_id,
            dialect.counts(read.unwrap_or_default())
        );
        all.push(command_on(key, "XGROUP SETID", &[name], &position));
    }
    all
}
