//! Converts between a key of Redis and a line of an import or export.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};

use bytes::Bytes;
use serde_json::json;
use serde_json::value::RawValue;

use super::redis_queue::CopiedQueue;
use super::redis_stream::{
    StreamDialect, named_consumers, stream_closing_commands, stream_part_commands, strings,
};
use crate::clock::Stamp;
use crate::dynamo::record::stream::WholeStream;
use crate::dynamo::record::{Score, ValueType};
use crate::executor::HyperLogLog;
use crate::executor::text::{decimal, name_of, stored_field, stored_name, string_of};
use crate::limits::{ENTRIES_BYTES, ENTRIES_MAX, VALUE_BYTES};
use crate::text::write_all;
use crate::wire::export::{KeyName, LineValue, PartCounter};

/// All that a key holds.
pub(super) struct CopiedKey {
    pub(super) value: CopiedValue,
    pub(super) expires: Option<u64>,
    /// Whether fields of the hash are known to have their own lifetimes.
    pub(super) has_field_lifetimes: bool,
}

/// The value of a key in Redis, or as much of it as has been read.
pub(super) enum CopiedValue {
    String(Bytes),
    Queue(CopiedQueue),
    Entries {
        of: ValueType,
        /// The JSON of each field or score, by its stored name. A scan may repeat names, and a node
        /// finds a value unchanged only if the entries come in this order.
        entries: BTreeMap<Bytes, Bytes>,
        /// The length of the whole value as JSON.
        bytes: usize,
    },
    /// A value that is too large to be held. It has no line and no commands.
    InParts(PartsDigest),
}

/// A digest of a value that does not depend on how that is cut into parts.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct PartsDigest {
    of: Option<ValueType>,
    entries: u64,
    /// The sum of the hashes of the entries.
    sum: u64,
    /// The hash of what each part of a stream repeats.
    head: u64,
}

fn hash_of(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

impl PartsDigest {
    fn note(&mut self, entry: impl Hash) {
        (self.entries, self.sum) = (self.entries + 1, self.sum.wrapping_add(hash_of(entry)));
    }

    /// Takes the next part. Redis does not tell the exact time of a delivery in a part, so that does not count.
    pub(super) fn add(&mut self, part: &CopiedValue, dialect: StreamDialect) {
        self.of = part.value_type();
        match part {
            CopiedValue::InParts(whole) => *self = *whole,
            CopiedValue::String(text) => self.note(text),
            CopiedValue::Entries { entries, .. } => entries.iter().for_each(|it| self.note(it)),
            CopiedValue::Queue(CopiedQueue::List(elements)) => {
                strings(elements).for_each(|it| self.note((self.entries, it)));
            }
            CopiedValue::Queue(CopiedQueue::Stream(stream)) => {
                for entry in &stream.entries {
                    self.note((
                        entry.id.to_string(),
                        strings(&entry.fields).collect::<Vec<_>>(),
                    ));
                }
                for (name, group) in &stream.groups {
                    for it in &group.pending {
                        self.note((name, it.id.to_string(), &it.consumer, it.deliveries));
                    }
                }
                let consumers = stream
                    .groups
                    .values()
                    .map(|it| named_consumers(it).collect::<Vec<_>>());
                self.head = hash_of((
                    part.closing_commands(&Bytes::new(), dialect),
                    consumers.collect::<Vec<_>>(),
                ));
            }
        }
    }
}

impl CopiedKey {
    /// What a Redis client sees of concurrent values that are all `HyperLogLog`s. It gets the longest of their lifetimes.
    pub(super) fn union_of(stored: &[LineValue<'_>]) -> Option<Self> {
        let (mut texts, mut ends) = (Vec::new(), Vec::new());
        for one in stored {
            let Self {
                value: CopiedValue::String(text),
                expires,
                ..
            } = Self::of(one).ok()?
            else {
                return None;
            };
            texts.push(text);
            ends.push(expires);
        }
        let union = texts
            .iter()
            .all(|it| HyperLogLog::parse(it).is_ok())
            .then(|| HyperLogLog::union(&texts.pop()?, texts.into_iter()))??;
        let expires = ends.into_iter().max_by_key(|it| it.unwrap_or(u64::MAX))?;
        Some(Self {
            value: CopiedValue::String(union),
            expires,
            has_field_lifetimes: false,
        })
    }

    /// What a Redis client sees of a stored value.
    pub(super) fn of(stored: &LineValue<'_>) -> serde_json::Result<Self> {
        let text = |json: &RawValue| string_of(&json.get().to_owned().into());
        let name = |stored: String| name_of(&stored.into());
        let mut value = match stored.of {
            None | Some(ValueType::Counter) => CopiedValue::String(text(stored.json)),
            Some(of @ (ValueType::List | ValueType::Stream)) => {
                CopiedValue::Queue(CopiedQueue::of_json(of, stored.json.get())?)
            }
            Some(of) => CopiedValue::empty(of),
        };
        value.extend(match stored.of {
            None | Some(ValueType::Counter | ValueType::List | ValueType::Stream) => Vec::new(),
            Some(ValueType::Set) => {
                let members: Vec<String> = serde_json::from_str(stored.json.get())?;
                members.into_iter().map(name).collect()
            }
            Some(ValueType::Map | ValueType::SortedSet) => {
                let entries: BTreeMap<String, &RawValue> = serde_json::from_str(stored.json.get())?;
                entries
                    .into_iter()
                    .flat_map(|(its, json)| [name(its), text(json)])
                    .collect()
            }
        });
        let end = stored.expires.as_deref().map(str::parse).transpose();
        let expires = end.map_err(serde::de::Error::custom)?.map(|Stamp(end)| end);
        Ok(Self {
            value,
            expires,
            has_field_lifetimes: false,
        })
    }
}

/// The JSON of an entry up to its value.
fn label(of: ValueType, name: &[u8]) -> String {
    json!(String::from_utf8_lossy(name)).to_string() + if of == ValueType::Set { "" } else { ":" }
}

impl CopiedValue {
    /// A set or a map without entries.
    pub(super) fn empty(of: ValueType) -> Self {
        Self::Entries {
            of,
            entries: BTreeMap::new(),
            bytes: 1,
        }
    }

    /// Adds the items of an answer to `SSCAN`, `HSCAN` or `ZSCAN`.
    pub(super) fn extend(&mut self, items: Vec<Bytes>) {
        let Self::Entries { of, entries, bytes } = self else {
            return;
        };
        let mut items = items.into_iter();
        while let Some(name) = items.next() {
            let name = stored_name(&name);
            let value = if *of == ValueType::Map {
                stored_field(&items.next().unwrap_or_default())
            } else if *of == ValueType::SortedSet {
                let score = items.next().and_then(|text| decimal(&text));
                score.and_then(Score::new).unwrap_or_default().json()
            } else {
                Bytes::new()
            };
            *bytes += value.len();
            match entries.insert(name.clone(), value) {
                Some(earlier) => *bytes -= earlier.len(),
                None => *bytes += label(*of, &name).len() + ",".len(),
            }
        }
    }

    /// The commands that create this key in Redis.
    pub(super) fn commands(&self, key: Bytes, dialect: StreamDialect) -> Vec<Vec<Bytes>> {
        let (of, entries) = match self {
            Self::String(text) => return vec![vec!["SET".into(), key, text.clone()]],
            Self::Queue(queue) => return queue.commands(&key, dialect),
            Self::InParts(_) => return Vec::new(),
            Self::Entries { of, entries, .. } => (of, entries),
        };
        let pairs = entries
            .iter()
            .map(|(name, json)| [name_of(name), string_of(json)]);
        let (verb, items): (_, Vec<_>) = if *of == ValueType::Map {
            ("HSET", pairs.flatten().collect())
        } else if *of == ValueType::SortedSet {
            ("ZADD", pairs.flatten().rev().collect())
        } else {
            ("SADD", entries.keys().map(name_of).collect())
        };
        vec![[verb.into(), key].into_iter().chain(items).collect()]
    }

    /// The commands that add it to its earlier parts.
    pub(super) fn commands_of_part(&self, key: &Bytes, dialect: StreamDialect) -> Vec<Vec<Bytes>> {
        self.stream().map_or_else(
            || self.commands(key.clone(), dialect),
            |it| stream_part_commands(it, key, dialect),
        )
    }

    /// The commands that follow, if it is the last part.
    pub(super) fn closing_commands(&self, key: &Bytes, dialect: StreamDialect) -> Vec<Vec<Bytes>> {
        self.stream()
            .map_or_default(|it| stream_closing_commands(it, it.max_deleted_id, key, dialect))
    }

    fn stream(&self) -> Option<&WholeStream> {
        if let Self::Queue(CopiedQueue::Stream(stream)) = self {
            Some(stream)
        } else {
            None
        }
    }

    /// `None` for a string.
    pub(super) fn value_type(&self) -> Option<ValueType> {
        match self {
            Self::String(_) => None,
            Self::Queue(queue) => Some(queue.value_type()),
            Self::Entries { of, .. } => Some(*of),
            Self::InParts(digest) => digest.of,
        }
    }

    pub(super) fn is_in_parts(&self) -> bool {
        matches!(self, Self::InParts(_))
    }

    /// A value near the limits may be whole on one side, and in parts on the other.
    pub(super) fn equals(&self, other: &Self, dialect: StreamDialect) -> bool {
        let digest = |value| {
            let mut digest = PartsDigest::default();
            digest.add(value, dialect);
            digest
        };
        match (self, other) {
            (Self::InParts(_), _) | (_, Self::InParts(_)) => digest(self) == digest(other),
            (Self::String(a), Self::String(b)) => a == b,
            (Self::Queue(a), Self::Queue(b)) => {
                a.commands(&Bytes::new(), dialect) == b.commands(&Bytes::new(), dialect)
            }
            (Self::Entries { entries: a, .. }, Self::Entries { entries: b, .. }) => {
                self.value_type() == other.value_type() && a == b
            }
            _ => false,
        }
    }

    /// Its entries and its bytes, as the limits of a key count them.
    pub(super) fn size(&self) -> (usize, usize) {
        match self {
            Self::String(text) => (1, text.len()),
            Self::Queue(queue) => queue.size(),
            Self::Entries { entries, bytes, .. } => (entries.len(), *bytes),
            Self::InParts(_) => (ENTRIES_MAX + 1, 0),
        }
    }

    /// Whether an ordinary key of Quorate can hold it.
    pub(super) fn fits(&self) -> bool {
        let (entries, bytes) = self.size();
        entries <= ENTRIES_MAX && bytes <= self.value_type().map_or(VALUE_BYTES, |_| ENTRIES_BYTES)
    }

    fn json(&self) -> Bytes {
        match self {
            Self::String(text) => stored_field(text),
            Self::Queue(queue) => queue.json(),
            Self::Entries { of, entries, .. } => {
                let (mut out, brackets) = (
                    Vec::new(),
                    if *of == ValueType::Set {
                        *b"[]"
                    } else {
                        *b"{}"
                    },
                );
                write_all(&mut out, brackets, entries.iter(), |out, (name, json)| {
                    out.extend(label(*of, name).bytes());
                    out.extend_from_slice(json);
                });
                out.into()
            }
            Self::InParts(_) => Bytes::new(),
        }
    }

    /// The line that stores it under this key, until `expires`.
    pub(super) fn line(&self, key: &[u8], expires: Option<u64>) -> Vec<u8> {
        self.line_with(key, expires, |_| None)
    }

    /// The same for the next part of a huge key. A string is its only part.
    pub(super) fn line_of_part(
        &self,
        key: &[u8],
        expires: Option<u64>,
        counter: &mut PartCounter,
    ) -> Vec<u8> {
        self.line_with(key, expires, |json| {
            (self.value_type()).map(|_| counter.count(&String::from_utf8_lossy(json)))
        })
    }

    fn line_with(
        &self,
        key: &[u8],
        expires: Option<u64>,
        from: impl FnOnce(&[u8]) -> Option<u32>,
    ) -> Vec<u8> {
        let (key, value) = (json!(KeyName::of(key)), self.json());
        let mut rest = "]".to_owned();
        rest.extend(
            self.value_type()
                .map(|of| format!(r#","type":{}"#, json!(of))),
        );
        rest.extend(expires.map(|end| format!(r#","expires":["{}"]"#, Stamp(end))));
        rest.extend(from(&value).map(|from| format!(r#","from":{from}"#)));
        [
            format!(r#"{{"key":{key},"value":["#).as_bytes(),
            &value,
            rest.as_bytes(),
            b"}",
        ]
        .concat()
    }
}
