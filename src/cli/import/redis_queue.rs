//! Converts between a list or a stream of Redis and its JSON.
//!
//! Each is read with one command, unless it is too large for that. A queue moves while it is read in parts, so a part could skip a job.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde_json::value::RawValue;

use crate::client::redis::RedisValue;
use crate::dynamo::record::ValueType;
use crate::dynamo::record::stream::{
    PendingEntry, StreamEntry, StreamId, WholeGroup, WholeStream, field_content, stored_label,
};
use crate::executor::text::{name_of, stored_field, string_of};

/// A whole list or stream.
#[derive(Debug)]
pub(super) enum CopiedQueue {
    List(Vec<Box<RawValue>>),
    Stream(WholeStream),
}

fn items(value: &RedisValue) -> Option<&[RedisValue]> {
    if let RedisValue::Array(items) = value {
        Some(items)
    } else {
        None
    }
}

fn text(value: &RedisValue) -> Option<&Bytes> {
    if let RedisValue::Bulk(text) = value {
        Some(text)
    } else {
        None
    }
}

fn number(value: &RedisValue) -> Option<u64> {
    if let RedisValue::Integer(number) = value {
        u64::try_from(*number).ok()
    } else {
        None
    }
}

fn id(value: &RedisValue) -> Option<StreamId> {
    String::from_utf8(text(value)?.to_vec())
        .ok()?
        .try_into()
        .ok()
}

/// The value of a name in a flat list of names and values.
fn field<'a>(all: &'a RedisValue, name: &str) -> Option<&'a RedisValue> {
    let mut pairs = items(all)?.as_chunks().0.iter();
    pairs.find_map(|[own, value]| (text(own)? == name).then_some(value))
}

/// The stored form of each string of a list.
fn stored(list: &RedisValue) -> Option<Vec<Box<RawValue>>> {
    let json = |it| serde_json::from_slice(&stored_field(text(it)?)).ok();
    items(list)?.iter().map(json).collect()
}

pub(super) fn strings(stored: &[Box<RawValue>]) -> impl Iterator<Item = Bytes> {
    stored
        .iter()
        .map(|it| string_of(&it.get().to_owned().into()))
}

pub(super) fn pending_in(answer: &RedisValue) -> Option<Vec<PendingEntry>> {
    let pending = |it| match items(it)? {
        [own, consumer, delivered, deliveries] => Some(PendingEntry {
            id: id(own)?,
            consumer: stored_label(text(consumer)?),
            delivered: number(delivered)?,
            deliveries: number(deliveries)?,
        }),
        _ => None,
    };
    items(answer)?.iter().map(pending).collect()
}

pub(super) fn entries_in(answer: &RedisValue) -> Option<Vec<StreamEntry>> {
    let entry = |it| match items(it)? {
        [own, fields] => Some(StreamEntry {
            id: id(own)?,
            fields: stored(fields)?,
        }),
        _ => None,
    };
    items(answer)?.iter().map(entry).collect()
}

fn group_in(answer: &RedisValue) -> Option<(String, WholeGroup)> {
    let consumer = |it| {
        Some((
            stored_label(text(field(it, "name")?)?),
            number(field(it, "seen-time")?)?,
        ))
    };
    let group = WholeGroup {
        last_id: id(field(answer, "last-delivered-id")?)?,
        entries_read: field(answer, "entries-read").and_then(number),
        consumers: items(field(answer, "consumers")?)?
            .iter()
            .map(consumer)
            .collect::<Option<_>>()?,
        pending: pending_in(field(answer, "pending")?)?,
    };
    Some((stored_label(text(field(answer, "name")?)?), group))
}

/// Redis 6 does not count the entries that were added.
pub(super) fn stream_in(answer: &RedisValue) -> Option<WholeStream> {
    Some(WholeStream {
        entries: entries_in(field(answer, "entries")?)?,
        last_id: id(field(answer, "last-generated-id")?)?,
        entries_added: number(field(answer, "entries-added").or_else(|| field(answer, "length"))?)?,
        max_deleted_id: field(answer, "max-deleted-entry-id")
            .and_then(id)
            .unwrap_or_default(),
        groups: items(field(answer, "groups")?)?
            .iter()
            .map(group_in)
            .collect::<Option<_>>()?,
    })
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

fn group_commands(key: &Bytes, name: &String, group: &WholeGroup) -> Vec<Vec<Bytes>> {
    let start = group_position(group) + " MKSTREAM";
    let mut all = vec![command_on(key, "XGROUP CREATE", &[name], &start)];
    all.extend(
        group
            .consumers
            .keys()
            .map(|it| command_on(key, "XGROUP CREATECONSUMER", &[name, it], "")),
    );
    for it in &group.pending {
        let terms = format!(
            "0 {} TIME {} RETRYCOUNT {} FORCE JUSTID",
            it.id, it.delivered, it.deliveries
        );
        all.push(command_on(key, "XCLAIM", &[name, &it.consumer], &terms));
    }
    all
}

/// The commands that make a stream in Redis. Only an entry that exists can be claimed, so a deleted entry that is still
/// pending is added for a moment.
fn stream_commands(stream: &WholeStream, key: &Bytes) -> Vec<Vec<Bytes>> {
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
    for (name, group) in &stream.groups {
        all.extend(group_commands(key, name, group));
    }
    // Unlike XDEL, a trim does not count as a deletion.
    let first = stream.entries.first().map_or(StreamId::MAX, |it| it.id);
    all.push(command("XTRIM", format!("MINID {first}")));
    all.extend(
        deleted
            .range(first..)
            .map(|id| command("XDEL", id.to_string())),
    );
    all.push(last_id_command(stream, key));
    all
}

fn last_id_command(stream: &WholeStream, key: &Bytes) -> Vec<Bytes> {
    let WholeStream {
        last_id,
        entries_added,
        max_deleted_id,
        ..
    } = stream;
    command_on(
        key,
        "XSETID",
        &[],
        &format!("{last_id} ENTRIESADDED {entries_added} MAXDELETEDID {max_deleted_id}"),
    )
}

fn group_position(group: &WholeGroup) -> String {
    let read = group.entries_read.map(|it| format!("ENTRIESREAD {it}"));
    format!("{} {}", group.last_id, read.unwrap_or_default())
}

/// The commands that add a part to a stream in Redis. The creation of a group fails if an earlier part has named it.
pub(super) fn stream_part_commands(part: &WholeStream, key: &Bytes) -> Vec<Vec<Bytes>> {
    let added = part.entries.iter().map(|it| {
        [
            command_on(key, "XADD", &[], &it.id.to_string()),
            strings(&it.fields).collect(),
        ]
        .concat()
    });
    added
        .chain(
            part.groups
                .iter()
                .flat_map(|(name, group)| group_commands(key, name, group)),
        )
        .collect()
}

/// The commands that follow the last part. Redis may have lowered a group's count of read entries to those that it had.
pub(super) fn stream_closing_commands(last: &WholeStream, key: &Bytes) -> Vec<Vec<Bytes>> {
    let positions = last
        .groups
        .iter()
        .map(|(name, group)| command_on(key, "XGROUP SETID", &[name], &group_position(group)));
    std::iter::once(last_id_command(last, key))
        .chain(positions)
        .collect()
}

impl CopiedQueue {
    /// The command that reads a key of this type, if it is a list or a stream.
    pub(super) fn read_command(of: ValueType, key: &[u8]) -> Option<Vec<&[u8]>> {
        match of {
            ValueType::List => Some(vec![b"LRANGE", key, b"0", b"-1"]),
            ValueType::Stream => Some(vec![b"XINFO", b"STREAM", key, b"FULL", b"COUNT", b"0"]),
            ValueType::Counter | ValueType::Set | ValueType::Map | ValueType::SortedSet => None,
        }
    }

    /// Takes the answer to that command.
    pub(super) fn of_answer(of: ValueType, answer: &RedisValue) -> Option<Self> {
        if of == ValueType::List {
            stored(answer).map(Self::List)
        } else {
            stream_in(answer).map(Self::Stream)
        }
    }

    pub(super) fn of_json(of: ValueType, json: &str) -> serde_json::Result<Self> {
        if of == ValueType::List {
            serde_json::from_str(json).map(Self::List)
        } else {
            serde_json::from_str(json).map(Self::Stream)
        }
    }

    pub(super) fn value_type(&self) -> ValueType {
        match self {
            Self::List(_) => ValueType::List,
            Self::Stream(_) => ValueType::Stream,
        }
    }

    pub(super) fn json(&self) -> Bytes {
        match self {
            Self::List(elements) => field_content(elements),
            Self::Stream(stream) => field_content(stream),
        }
    }

    /// The number of fields and the bytes that it counts towards the limits of a key.
    pub(super) fn size(&self) -> (usize, usize) {
        let read = self.value_type().form().read_json;
        let fields = read
            .and_then(|read| read(str::from_utf8(&self.json()).ok()?).ok())
            .unwrap_or_default();
        let bytes = fields
            .iter()
            .map(|(name, content)| name.len() + content.len() + 4);
        (fields.len(), 2 + bytes.sum::<usize>())
    }

    /// The commands that create it in Redis.
    pub(super) fn commands(&self, key: &Bytes) -> Vec<Vec<Bytes>> {
        match self {
            Self::List(elements) => vec![
                ["RPUSH".into(), key.clone()]
                    .into_iter()
                    .chain(strings(elements))
                    .collect(),
            ],
            Self::Stream(stream) => stream_commands(stream, key),
        }
    }
}

/// Redis cannot be told when a consumer was last active, so those times do not count.
impl PartialEq for CopiedQueue {
    fn eq(&self, other: &Self) -> bool {
        self.commands(&Bytes::new()) == other.commands(&Bytes::new())
    }
}

impl Eq for CopiedQueue {}
