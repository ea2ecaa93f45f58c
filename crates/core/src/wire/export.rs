//! The lines of an export, and the answer to their import.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::dynamo::record::ValueType;
use crate::text::{percent_decoded, percent_encoded};

/// The fields of a line, and those that an entry of a list has besides.
const FIELDS: [&str; 12] = [
    "key",
    "from",
    "value",
    "type",
    "types",
    "expires",
    "if_match",
    "etag",
    "siblings",
    "bytes",
    "clock",
    "conflicts",
];

/// The warning for a line with several values, which may have been meant as one list.
pub const SEVERAL_VALUES: &str = r#"Several entries in "value" become a conflict of several values. To store one list, write "value":[["milk","tea"]]"#;

/// A key in JSON.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(untagged, deny_unknown_fields)]
pub enum KeyName {
    /// A key that is UTF-8.
    Text(String),
    /// Any other key.
    Bytes {
        /// Percent-encoded, as in a path.
        encoded: String,
    },
}

impl KeyName {
    /// The name of the key with these bytes.
    pub fn of(key: &[u8]) -> Self {
        match str::from_utf8(key) {
            Ok(text) => Self::Text(text.to_owned()),
            Err(_no_text) => Self::Bytes {
                encoded: percent_encoded(key),
            },
        }
    }

    /// The bytes of the key; `None` if its encoding is invalid.
    pub fn bytes(&self) -> Option<Vec<u8>> {
        match self {
            Self::Text(text) => Some(text.clone().into_bytes()),
            Self::Bytes { encoded } => percent_decoded(encoded),
        }
    }
}

/// One value of a line.
#[derive(Debug, Clone)]
pub struct LineValue<'a> {
    /// The value.
    pub json: &'a RawValue,
    /// Its type; `None` for a plain value.
    pub of: Option<ValueType>,
    /// When it expires.
    pub expires: Option<Cow<'a, str>>,
}

/// Why a line cannot be imported.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadLine {
    #[error(r#"expected {{"key":"…","value":[…]}}, see column {0}"#)]
    Shape(usize),
    #[error("a line has only the fields key, value, type, types, expires, from and if_match")]
    UnknownField(String),
    #[error(
        "`expires` must have one entry for each value, with null for a value that does not expire"
    )]
    Expiries,
    #[error(
        "`type` is valid only with one value; for several use `types`, with null for a plain value"
    )]
    Types,
    #[error(
        "a line with `from` has no if_match, and one value that is a set, a map, a sorted set, a list or a stream"
    )]
    Part,
}

/// One record. An entry of a list with values has these fields too.
#[derive(Debug, Serialize, Deserialize)]
pub struct ExportLine<'a> {
    /// The key.
    pub key: KeyName,
    /// All concurrent values, as they were written.
    #[serde(borrow)]
    value: Vec<&'a RawValue>,
    /// The type of the only value, if it is a counter, a set or a map.
    #[serde(default, rename = "type", skip_serializing_if = "Option::is_none")]
    only_type: Option<ValueType>,
    /// The type of each value, if there are several and any has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    types: Option<Vec<Option<ValueType>>>,
    /// The expiry time of each value, if any expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    expires: Option<Vec<Option<Cow<'a, str>>>>,
    /// Makes an import replace exactly the values with this tag, and no others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub if_match: Option<String>,
    /// If the line is a part of a huge key: the number of entries in its earlier parts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<u32>,
    /// In an entry of a list, the tag of its values.
    #[serde(default, skip_serializing)]
    pub etag: Option<String>,
    /// In an entry of a list, the fields of its map that have concurrent values.
    #[serde(default, borrow, skip_serializing)]
    pub conflicts: Option<&'a RawValue>,
}

impl<'a> ExportLine<'a> {
    /// Sorts the values, so that equal records give equal lines in every cluster.
    pub fn new(key: KeyName, mut values: Vec<LineValue<'a>>) -> Self {
        values.sort_by(|a, b| {
            (a.json.get(), a.of, &a.expires).cmp(&(b.json.get(), b.of, &b.expires))
        });
        let parts = values
            .into_iter()
            .map(|one| (one.json, one.of, one.expires));
        let (value, types, expires): (_, Vec<_>, Vec<_>) = parts.collect();
        let is_conflict = types.len() > 1;
        Self {
            key,
            value,
            only_type: types.first().copied().flatten().filter(|_| !is_conflict),
            types: (is_conflict && types.iter().any(Option::is_some)).then_some(types),
            expires: expires.iter().any(Option::is_some).then_some(expires),
            if_match: None,
            from: None,
            etag: None,
            conflicts: None,
        }
    }

    /// Parses a line to import. It is refused if the import would ignore a part of it.
    pub fn checked(line: &'a [u8]) -> Result<Self, BadLine> {
        let shape = |error: serde_json::Error| BadLine::Shape(error.column());
        let fields: BTreeMap<String, &RawValue> = serde_json::from_slice(line).map_err(shape)?;
        if let Some(name) = fields.into_keys().find(|name| !FIELDS.contains(&&**name)) {
            return Err(BadLine::UnknownField(name));
        }
        let record: Self = serde_json::from_slice(line).map_err(shape)?;
        let types = record.types.iter().flatten().count() + record.only_type.iter().count();
        if types != 0 && types != record.value.len()
            || record.types.is_some() && record.only_type.is_some()
        {
            return Err(BadLine::Types);
        }
        let has_entries =
            record.value.is_empty() || record.only_type.is_some_and(|of| of != ValueType::Counter);
        if record.from.is_some() && (!has_entries || record.if_match.is_some()) {
            return Err(BadLine::Part);
        }
        match record.expires.as_ref().map_or(0, Vec::len) {
            entries if entries == 0 || entries == record.value.len() => Ok(record),
            _ => Err(BadLine::Expiries),
        }
    }

    /// Each value.
    pub fn values(&self) -> Vec<LineValue<'a>> {
        let expires = self.expires.iter().flatten().cloned();
        let expires = expires.chain(std::iter::repeat(None));
        let types = self.types.iter().flatten().copied();
        let types = types.chain(std::iter::repeat(self.only_type));
        let values = self.value.iter().copied().zip(types).zip(expires);
        values
            .map(|((json, of), expires)| LineValue { json, of, expires })
            .collect()
    }
}

/// Gives each part of a huge key its [`ExportLine::from`].
#[derive(Debug, Default)]
pub struct PartCounter(u32);

impl PartCounter {
    /// The number of entries so far.
    pub fn entries(&self) -> u32 {
        self.0
    }

    /// Takes the JSON of the next part, and returns its `from`. Each part counts as at least one entry.
    pub fn count(&mut self, json: &str) -> u32 {
        #[derive(Deserialize)]
        struct StreamPart {
            entries: Vec<IgnoredAny>,
        }
        let entries = if json.starts_with('[') {
            serde_json::from_str::<Vec<IgnoredAny>>(json).map(|it| it.len())
        } else {
            let fields = |_not_a_stream| {
                serde_json::from_str::<BTreeMap<String, &RawValue>>(json).map(|it| it.len())
            };
            serde_json::from_str::<StreamPart>(json)
                .map(|it| it.entries.len())
                .or_else(fields)
        };
        let next = self
            .0
            .saturating_add(u32::try_from(entries.unwrap_or(0).max(1)).unwrap_or(u32::MAX));
        std::mem::replace(&mut self.0, next)
    }
}

/// What an import does with a key that has other values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Existing {
    /// Keep the existing values, and write nothing
    Keep,
    /// Add the imported values as siblings; fails for counters, maps and sorted sets
    Merge,
    /// Replace the existing values
    Replace,
}

/// The outcome of importing one record; see [`ImportReport`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Imported {
    Created,
    Unchanged,
    Merged,
    Replaced,
    Kept,
}

/// How many records had each outcome.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportReport {
    /// The key had no value.
    pub created: u64,
    /// It had these values already, or they have expired.
    pub unchanged: u64,
    /// It got them beside its own.
    pub merged: u64,
    /// It got them instead of its own.
    pub replaced: u64,
    /// It has kept its own.
    pub kept: u64,
    /// The numbers of the lines that are counted in `kept`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kept_lines: Vec<usize>,
    /// The lines that were not written, or only in part.
    pub failed: Vec<FailedLine>,
    /// A warning for people.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
    /// The longest string that the node takes for a Redis key, if that exceeds the limit of other values.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub string_bytes: Option<usize>,
}

/// Why a line was not imported.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedLine {
    /// Its number, from 1.
    pub line: usize,
    /// The code of the error.
    pub code: String,
    /// The error for people.
    pub message: String,
    /// Whether the line has certainly changed nothing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub not_applied: bool,
}

impl ImportReport {
    pub fn count(&mut self, imported: Imported) {
        *match imported {
            Imported::Created => &mut self.created,
            Imported::Unchanged => &mut self.unchanged,
            Imported::Merged => &mut self.merged,
            Imported::Replaced => &mut self.replaced,
            Imported::Kept => &mut self.kept,
        } += 1;
    }

    /// Adds the outcomes of further lines.
    pub fn add(&mut self, more: Self) {
        self.created += more.created;
        self.unchanged += more.unchanged;
        self.merged += more.merged;
        self.replaced += more.replaced;
        self.kept += more.kept;
        self.kept_lines.extend(more.kept_lines);
        self.failed.extend(more.failed);
        self.string_bytes = more.string_bytes;
    }
}
