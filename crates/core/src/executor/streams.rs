//! The commands on streams. They behave as in Redis 7.0.

mod groups;

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use super::Outcome;
use super::ordered::{OrderedKey, names_in};
use super::text::{stored_field, string_of};
use crate::dynamo::command::{
    CommandError, IdRange, KeptEntries, NewId, ReplyTree, StreamCommand, StreamTrim,
};
use crate::dynamo::record::stream::{
    ENTRIES, GROUPS, HEAD, StreamHead, StreamId, field_content, parse_field,
};
use crate::dynamo::record::{RankQuery, RankSpan, Ranked, ValueType};
use crate::text::write_all;

const STREAM: ValueType = ValueType::Stream;

/// A trim that need not be exact removes entries in blocks, as Redis does. A block ends at either of these sizes.
const BLOCK_ENTRIES: usize = 100;
const BLOCK_BYTES: usize = 4096;

/// A stream while one command runs on it.
struct OpenStream<'a> {
    key: &'a mut dyn OrderedKey,
    head: StreamHead,
    exists: bool,
    /// The fields that the command has changed. They are written together at its end, and no read sees them before.
    changes: BTreeMap<Bytes, Option<Bytes>>,
}

fn stated<T>(error: &str) -> Outcome<T> {
    Err(CommandError::Stated(error.to_owned()))
}

pub(super) fn run(key: &mut dyn OrderedKey, command: &StreamCommand) -> Outcome<ReplyTree> {
    let head = key.contents(STREAM, &[HEAD.into()])?.pop().flatten();
    let mut stream = OpenStream {
        key,
        exists: head.is_some(),
        head: head.and_then(|it| parse_field(&it)).unwrap_or_default(),
        changes: BTreeMap::new(),
    };
    let reply = stream.run(command)?;
    stream.save().map(|()| reply)
}

/// An entry as replies show it. A deleted one has no list of fields.
fn entry_reply(id: StreamId, content: Option<&Bytes>) -> ReplyTree {
    let fields = content.and_then(|json| {
        let fields: Vec<&RawValue> = serde_json::from_slice(json).ok()?;
        let text = |it: &RawValue| ReplyTree::Text(string_of(&json.slice_ref(it.get().as_bytes())));
        Some(ReplyTree::List(fields.into_iter().map(text).collect()))
    });
    ReplyTree::List(vec![ReplyTree::id(id), fields.unwrap_or(ReplyTree::NoList)])
}

fn query_of([low, high]: [Bytes; 2], take: usize, is_reversed: bool) -> RankQuery {
    RankQuery {
        span: RankSpan::Names(Bound::Included(low), Bound::Included(high)),
        is_reversed,
        skip: 0,
        take,
    }
}

/// The lowest and the highest name with this beginning.
fn ends_of(span: &str) -> [Bytes; 2] {
    [span.to_owned().into(), format!("{span}~").into()]
}

impl OpenStream<'_> {
    fn run(&mut self, command: &StreamCommand) -> Outcome<ReplyTree> {
        match command {
            StreamCommand::LastId
            | StreamCommand::Add {
                needs_stream: true, ..
            } if !self.exists => Ok(ReplyTree::Nothing),
            StreamCommand::Info
            | StreamCommand::Groups
            | StreamCommand::SetId { .. }
            | StreamCommand::InGroup(..)
            | StreamCommand::CreateGroup {
                makes_stream: false,
                ..
            } if !self.exists => Err(CommandError::NoKey),
            StreamCommand::LastId => Ok(ReplyTree::id(self.head.last_id)),
            StreamCommand::Length => self.count(ENTRIES).map(ReplyTree::count),
            StreamCommand::Range { ids, is_reversed } => {
                let ids = self.ids(ENTRIES, *ids, *is_reversed)?;
                self.entries(&ids).map(ReplyTree::List)
            }
            StreamCommand::Info => self.info(),
            StreamCommand::Groups => self.describe_groups(),
            StreamCommand::Add {
                id, fields, trim, ..
            } => self.add(*id, fields, *trim),
            StreamCommand::Trim(trim) => self.trim(*trim).map(ReplyTree::count),
            StreamCommand::Delete(ids) => self.delete(ids),
            StreamCommand::SetId {
                last,
                entries_added,
                max_deleted,
            } => self.set_id(*last, *entries_added, *max_deleted),
            StreamCommand::CreateGroup {
                group,
                start,
                entries_read,
                ..
            } => self.create_group(group, *start, *entries_read),
            StreamCommand::InGroup(group, command) => self.run_in_group(group, command),
        }
    }

    fn save(&mut self) -> Outcome<()> {
        let changes = std::mem::take(&mut self.changes);
        self.key.edit(STREAM, changes.into_iter().collect())
    }

    fn put(&mut self, name: Bytes, value: &impl serde::Serialize) {
        self.changes.insert(name, Some(field_content(value)));
    }

    fn put_head(&mut self) {
        let head = self.head;
        self.put(HEAD.into(), &head);
    }

    fn remove(&mut self, names: impl IntoIterator<Item = Bytes>) {
        self.changes
            .extend(names.into_iter().map(|name| (name, None)));
    }

    fn get<T: DeserializeOwned>(&mut self, name: Bytes) -> Outcome<Option<T>> {
        let content = self.key.contents(STREAM, &[name])?.pop().flatten();
        Ok(content.and_then(|it| parse_field(&it)))
    }

    fn query(&mut self, names: [Bytes; 2], take: usize, is_reversed: bool) -> Outcome<Ranked> {
        self.key.query(STREAM, &query_of(names, take, is_reversed))
    }

    /// Finds up to `take` of the names that have this beginning.
    fn within(&mut self, span: &str, take: usize) -> Outcome<Ranked> {
        self.query(ends_of(span), take, false)
    }

    fn count(&mut self, span: &str) -> Outcome<usize> {
        Ok(self.within(span, 0)?.count)
    }

    fn names(&mut self, span: &str) -> Outcome<Vec<Bytes>> {
        self.within(span, usize::MAX).map(names_in)
    }

    /// The ids of a range that have a field in a span.
    fn ids(&mut self, span: &str, ids: IdRange, is_reversed: bool) -> Outcome<Vec<StreamId>> {
        let found = self.query(
            [ids.low.name(span), ids.high.name(span)],
            ids.count,
            is_reversed,
        )?;
        Ok(found
            .members
            .iter()
            .filter_map(|(name, _)| StreamId::in_name(name))
            .collect())
    }

    /// The lowest id in a span, or the highest.
    fn outermost(&mut self, span: &str, is_highest: bool) -> Outcome<Option<StreamId>> {
        let one = IdRange {
            count: 1,
            ..IdRange::ALL
        };
        Ok(self.ids(span, one, is_highest)?.pop())
    }

    /// The content of the field that each id has in a span.
    fn contents(&mut self, span: &str, ids: &[StreamId]) -> Outcome<Vec<Option<Bytes>>> {
        let names: Vec<_> = ids.iter().map(|id| id.name(span)).collect();
        self.key.contents(STREAM, &names)
    }

    fn entries(&mut self, ids: &[StreamId]) -> Outcome<Vec<ReplyTree>> {
        let all = ids.iter().zip(self.contents(ENTRIES, ids)?);
        Ok(all
            .map(|(id, content)| entry_reply(*id, content.as_ref()))
            .collect())
    }

    fn next_id(&self, wanted: NewId) -> Outcome<StreamId> {
        let last = self.head.last_id;
        let Some(next) = last.next() else {
            return stated(
                "ERR The stream has exhausted the last possible ID, unable to add more items",
            );
        };
        let id = match wanted {
            NewId::Next => next.max(StreamId(self.key.time(), 0)),
            NewId::Within(time) if time == next.0 => next,
            NewId::Within(time) => StreamId(time, 0),
            NewId::Exactly(id) => id,
        };
        if id <= last {
            return stated(
                "ERR The ID specified in XADD is equal or smaller than the target stream top item",
            );
        }
        Ok(id)
    }

    fn add(
        &mut self,
        wanted: NewId,
        fields: &[Bytes],
        trim: Option<StreamTrim>,
    ) -> Outcome<ReplyTree> {
        let (id, mut json) = (self.next_id(wanted)?, Vec::new());
        write_all(&mut json, *b"[]", fields.iter(), |out, it| {
            out.extend_from_slice(&stored_field(it));
        });
        self.changes.insert(id.name(ENTRIES), Some(json.into()));
        self.head.last_id = id;
        self.head.entries_added = self.head.entries_added.saturating_add(1);
        self.put_head();
        if let Some(trim) = trim {
            self.save()?;
            self.trim(trim)?;
        }
        Ok(ReplyTree::id(id))
    }

    /// Returns the number of entries that it has removed.
    fn trim(&mut self, trim: StreamTrim) -> Outcome<usize> {
        let length = self.count(ENTRIES)?;
        let mut surplus = length.saturating_sub(match trim.keeps {
            KeptEntries::Latest(count) => count,
            KeptEntries::From(id) => {
                self.query([id, StreamId::MAX].map(|it| it.name(ENTRIES)), 0, false)?
                    .count
            }
        });
        if let Some(limit) = trim
            .rough_limit
            .filter(|limit| surplus < length || surplus > *limit)
        {
            let block = self.block_entries(surplus)?;
            surplus = surplus.min(limit) / block * block;
        }
        if let Some(most) = self.key.at_once().filter(|_| trim.rough_limit.is_some()) {
            surplus = surplus.min(most);
        }
        let oldest = query_of(ends_of(ENTRIES), surplus, false);
        self.key.remove_found(STREAM, &[oldest]).map(|()| surplus)
    }

    /// The number of entries in the oldest block, if all are as large as its first.
    fn block_entries(&mut self, surplus: usize) -> Outcome<usize> {
        let oldest = names_in(self.within(ENTRIES, surplus.min(1))?);
        let content = self.key.contents(STREAM, &oldest)?.pop().flatten();
        let fitting = BLOCK_BYTES / content.map_or(1, |it| it.len().max(1));
        Ok(fitting.clamp(1, BLOCK_ENTRIES))
    }

    fn delete(&mut self, ids: &[StreamId]) -> Outcome<ReplyTree> {
        let all = ids.iter().zip(self.contents(ENTRIES, ids)?);
        let present: Vec<_> = all
            .filter_map(|(id, content)| content.map(|_| *id))
            .collect();
        self.remove(present.iter().map(|id| id.name(ENTRIES)));
        let removed = self.changes.len();
        if let Some(highest) = present.into_iter().max() {
            self.head.max_deleted_id = self.head.max_deleted_id.max(highest);
            self.put_head();
        }
        Ok(ReplyTree::count(removed))
    }

    fn set_id(
        &mut self,
        last: StreamId,
        entries_added: Option<u64>,
        max_deleted: StreamId,
    ) -> Outcome<ReplyTree> {
        let length = self.count(ENTRIES)? as u64;
        if last < self.head.max_deleted_id {
            return stated(
                "ERR The ID specified in XSETID is smaller than current max_deleted_entry_id",
            );
        } else if self.outermost(ENTRIES, true)? > Some(last) {
            return stated(
                "ERR The ID specified in XSETID is smaller than the target stream top item",
            );
        } else if entries_added.is_some_and(|added| added < length) {
            return stated(
                "ERR The entries_added specified in XSETID is smaller than the target stream length",
            );
        }
        self.head.last_id = last;
        self.head.entries_added = entries_added.unwrap_or(self.head.entries_added);
        if max_deleted != StreamId::default() {
            self.head.max_deleted_id = max_deleted;
        }
        self.put_head();
        Ok(ReplyTree::Done)
    }

    /// The figures of Redis's tree have no meaning here. They are there because clients parse them.
    fn info(&mut self) -> Outcome<ReplyTree> {
        let (first, last) = (
            self.outermost(ENTRIES, false)?,
            self.outermost(ENTRIES, true)?,
        );
        let mut entry = |id: Option<StreamId>| {
            (self.entries(id.as_slice())).map(|mut it| it.pop().unwrap_or(ReplyTree::Nothing))
        };
        let (first_entry, last_entry) = (entry(first)?, entry(last)?);
        let length = self.count(ENTRIES)?;
        let blocks = length.div_ceil(BLOCK_ENTRIES);
        Ok(ReplyTree::map([
            ("length", ReplyTree::count(length)),
            ("radix-tree-keys", ReplyTree::count(blocks)),
            ("radix-tree-nodes", ReplyTree::count(blocks + 1)),
            ("last-generated-id", ReplyTree::id(self.head.last_id)),
            (
                "max-deleted-entry-id",
                ReplyTree::id(self.head.max_deleted_id),
            ),
            ("entries-added", ReplyTree::count(self.head.entries_added)),
            (
                "recorded-first-entry-id",
                ReplyTree::id(first.unwrap_or_default()),
            ),
            ("groups", ReplyTree::count(self.count(GROUPS)?)),
            ("first-entry", first_entry),
            ("last-entry", last_entry),
        ]))
    }
}
