//! Converts between a list or a stream of Redis and its JSON.
//!
//! Each is read with one command, unless it is too large for that. A queue moves while it is read in parts, so a part could skip a job.

use bytes::Bytes;
use serde_json::value::RawValue;

use super::redis_stream::{StreamDialect, stream_commands, strings};
use crate::client::redis::RedisValue;
use crate::dynamo::record::ValueType;
use crate::dynamo::record::stream::{
    PendingEntry, StreamEntry, StreamId, WholeGroup, WholeStream, field_content, stored_label,
};
use crate::executor::text::stored_field;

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

/// `XPENDING` gives the idle time -1 for an entry that `XNACK` has released. That counts as the longest time.
pub(super) fn pending_in(answer: &RedisValue) -> Option<Vec<PendingEntry>> {
    let time = |it| number(it).or((*it == RedisValue::Integer(-1)).then_some(u64::MAX));
    let pending = |it| match items(it)? {
        [own, consumer, delivered, deliveries] => Some(PendingEntry {
            id: id(own)?,
            consumer: stored_label(text(consumer)?),
            delivered: time(delivered)?,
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
    let mut group = WholeGroup {
        last_id: id(field(answer, "last-delivered-id")?)?,
        entries_read: field(answer, "entries-read").and_then(number),
        consumers: items(field(answer, "consumers")?)?
            .iter()
            .map(consumer)
            .collect::<Option<_>>()?,
        pending: pending_in(field(answer, "pending")?)?,
    };
    // An entry that `XNACK` has released has no consumer, and the time 0. In Quorate it belongs to the consumer with
    // the empty name, and that time lets any other consumer claim it at once.
    if field(answer, "nacked-count").and_then(number) > Some(0) {
        group.consumers.entry(stored_label(b"")).or_default();
    }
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
    pub(super) fn commands(&self, key: &Bytes, dialect: StreamDialect) -> Vec<Vec<Bytes>> {
        match self {
            Self::List(elements) => vec![
                ["RPUSH".into(), key.clone()]
                    .into_iter()
                    .chain(strings(elements))
                    .collect(),
            ],
            Self::Stream(stream) => stream_commands(stream, key, dialect),
        }
    }
}
