//! Converts between a key of Redis and a line of an import or export.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde_json::json;
use serde_json::value::RawValue;

use super::redis_queue::CopiedQueue;
use crate::clock::Stamp;
use crate::dynamo::record::{Score, ValueType};
use crate::executor::text::{decimal, name_of, stored_field, stored_name, string_of};
use crate::limits::{ENTRIES_BYTES, ENTRIES_MAX, VALUE_BYTES};
use crate::text::write_all;
use crate::wire::export::{KeyName, LineValue};

/// All that a key holds.
pub(super) struct CopiedKey {
    pub(super) value: CopiedValue,
    pub(super) expires: Option<u64>,
    /// Whether fields of the hash are known to have their own lifetimes.
    pub(super) has_field_lifetimes: bool,
}

/// The value of a key in Redis, or as much of it as has been read.
#[derive(PartialEq, Eq)]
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
}

impl CopiedKey {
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
    pub(super) fn commands(&self, key: Bytes) -> Vec<Vec<Bytes>> {
        let (of, entries) = match self {
            Self::String(text) => return vec![vec!["SET".into(), key, text.clone()]],
            Self::Queue(queue) => return queue.commands(&key),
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

    /// Whether a key of Quorate can hold it.
    pub(super) fn fits(&self) -> bool {
        self.fits_times(1)
    }

    /// Whether this value would still fit into a Quorate key if it were `factor` times as large.
    pub(super) fn fits_times(&self, factor: usize) -> bool {
        let (entries, bytes) = match self {
            Self::String(text) => return factor * text.len() <= VALUE_BYTES,
            Self::Queue(queue) => queue.size(),
            Self::Entries { entries, bytes, .. } => (entries.len(), *bytes),
        };
        factor * entries <= ENTRIES_MAX && factor * bytes <= ENTRIES_BYTES
    }

    /// The line that stores it under this key, until `expires`.
    pub(super) fn line(&self, key: &[u8], expires: Option<u64>) -> Vec<u8> {
        let key = json!(KeyName::of(key));
        let mut line = format!(r#"{{"key":{key},"value":["#).into_bytes();
        match self {
            Self::String(text) => {
                line.extend(stored_field(text));
                line.push(b']');
            }
            Self::Queue(queue) => {
                line.extend(queue.json());
                line.extend(format!(r#"],"type":{}"#, json!(queue.value_type())).bytes());
            }
            Self::Entries { of, entries, .. } => {
                let brackets = if *of == ValueType::Set {
                    *b"[]"
                } else {
                    *b"{}"
                };
                write_all(&mut line, brackets, entries.iter(), |line, (name, json)| {
                    line.extend(label(*of, name).bytes());
                    line.extend_from_slice(json);
                });
                line.extend(format!(r#"],"type":{}"#, json!(of)).bytes());
            }
        }
        if let Some(end) = expires {
            line.extend(format!(r#","expires":["{}"]"#, Stamp(end)).bytes());
        }
        line.push(b'}');
        line
    }
}
