//! Makes a line of an import from a key of Redis.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde_json::json;

use crate::clock::Stamp;
use crate::dynamo::record::{Score, ValueType};
use crate::executor::text::{decimal, stored_field, stored_name};
use crate::limits::{ENTRIES_BYTES, ENTRIES_MAX, VALUE_BYTES};
use crate::wire::export::KeyName;
use crate::wire::value::write_all;

/// The value of a key in Redis, or as much of it as has been read.
pub(super) enum CopiedValue {
    String(Bytes),
    Entries {
        of: ValueType,
        /// The JSON of each entry, by its stored name. A scan may repeat names, and a node finds a
        /// value unchanged only if the entries come in this order.
        entries: BTreeMap<Bytes, Vec<u8>>,
        /// The length of the whole value as JSON.
        bytes: usize,
    },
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
            let mut entry = json!(String::from_utf8_lossy(&name))
                .to_string()
                .into_bytes();
            if *of != ValueType::Set {
                let value = items.next().unwrap_or_default();
                entry.push(b':');
                entry.extend(if *of == ValueType::Map {
                    stored_field(&value)
                } else {
                    decimal(&value)
                        .and_then(Score::new)
                        .unwrap_or_default()
                        .json()
                });
            }
            *bytes += entry.len() + ",".len();
            if let Some(earlier) = entries.insert(name, entry) {
                *bytes -= earlier.len() + ",".len();
            }
        }
    }

    /// Whether a key of Quorate can hold it.
    pub(super) fn fits(&self) -> bool {
        match self {
            Self::String(text) => text.len() <= VALUE_BYTES,
            Self::Entries { entries, bytes, .. } => {
                entries.len() <= ENTRIES_MAX && *bytes <= ENTRIES_BYTES
            }
        }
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
            Self::Entries { of, entries, .. } => {
                let brackets = if *of == ValueType::Set {
                    *b"[]"
                } else {
                    *b"{}"
                };
                write_all(&mut line, brackets, entries.values(), Vec::extend);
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
