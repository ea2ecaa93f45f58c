//! A stream. Its entries, its groups, their consumers and their pending entries are all fields of one record.
//!
//! Each kind of field has its own span of names, so every listing is a range, and every count is the length of one.
//!
//! | name | content |
//! |---|---|
//! | `c` GROUP `/` CONSUMER | the time at which the consumer was last active |
//! | `e` ID | the entry's fields and values |
//! | `g` GROUP | [`GroupPosition`] |
//! | `m` | [`StreamHead`]. It makes a stream without entries exist |
//! | `p` GROUP `/` ID | [`PendingEntry`] |
//! | `q` GROUP `/` CONSUMER `/` ID | nothing. It lists the pending entries of one consumer |
//!
//! All parts of a name are hex digits, which sort as their bytes do, and after `/`.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::{NamedEntries, TypeForm, ValueType};
use crate::dynamo::record::{Entries, Score};
use crate::text::{hex, hex_bytes, hex_number, name_of, stored_name};

pub(super) const FORM: TypeForm = TypeForm {
    name: "stream",
    score: Some(|_, _| Score::default()),
    is_upkeep: |name, _| !name.starts_with(ENTRIES.as_bytes()),
    write_json,
    read_json: Some(read_json),
    redis_name: "stream",
    redis_nouns: ["streams", "entries"],
    redis_count: "XLEN",
    redis_in_parts: "XRANGE or XREAD with COUNT, or XTRIM with ~",
};

/// The name of the [`StreamHead`].
pub const HEAD: &str = "m";

/// The beginning of the names of all entries, groups, consumers and pending entries.
pub const ENTRIES: &str = "e";
pub const GROUPS: &str = "g";
pub const CONSUMERS: &str = "c";
pub const PENDING: &str = "p";

/// The id of an entry: a time in milliseconds, and a sequence number.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct StreamId(pub u64, pub u64);

/// What a stream knows beside its entries.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamHead {
    pub last_id: StreamId,
    pub entries_added: u64,
    pub max_deleted_id: StreamId,
}

/// How far a group has read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupPosition {
    pub last_id: StreamId,
    pub entries_read: Option<u64>,
}

/// An entry that was delivered to a consumer, and is not acknowledged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingEntry {
    pub id: StreamId,
    /// In stored form.
    pub consumer: String,
    /// The time of the last delivery, in milliseconds since 1970.
    pub delivered: u64,
    pub deliveries: u64,
}

/// A whole stream, as its JSON shows it. Names are in stored form.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WholeStream {
    pub entries: Vec<StreamEntry>,
    pub last_id: StreamId,
    pub entries_added: u64,
    pub max_deleted_id: StreamId,
    pub groups: BTreeMap<String, WholeGroup>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StreamEntry {
    pub id: StreamId,
    /// Each field is followed by its value.
    pub fields: Vec<Box<RawValue>>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WholeGroup {
    pub last_id: StreamId,
    pub entries_read: Option<u64>,
    /// The time at which each consumer was last active, in milliseconds since 1970.
    pub consumers: BTreeMap<String, u64>,
    pub pending: Vec<PendingEntry>,
}

/// The names of the fields that belong to one group.
#[derive(Debug, Clone)]
pub struct GroupNames(String);

impl StreamId {
    pub const MAX: Self = Self(u64::MAX, u64::MAX);

    pub fn next(self) -> Option<Self> {
        let in_same_millisecond = self.1.checked_add(1).map(|seq| Self(self.0, seq));
        in_same_millisecond.or_else(|| Some(Self(self.0.checked_add(1)?, 0)))
    }

    pub fn previous(self) -> Option<Self> {
        let in_same_millisecond = self.1.checked_sub(1).map(|seq| Self(self.0, seq));
        in_same_millisecond.or_else(|| Some(Self(self.0.checked_sub(1)?, u64::MAX)))
    }

    /// Its name within a span.
    pub fn name(self, span: &str) -> Bytes {
        format!("{span}{:016x}{:016x}", self.0, self.1).into()
    }

    /// The id with which a name ends.
    pub fn in_name(name: &[u8]) -> Option<Self> {
        let (time, seq) = name.last_chunk::<32>()?.split_at(16);
        Some(Self(hex_number(time)?, hex_number(seq)?))
    }
}

impl fmt::Display for StreamId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}-{}", self.0, self.1)
    }
}

impl From<StreamId> for String {
    fn from(id: StreamId) -> Self {
        id.to_string()
    }
}

impl TryFrom<String> for StreamId {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let parts = text.split_once('-');
        let id = parts.and_then(|(time, seq)| Some(Self(time.parse().ok()?, seq.parse().ok()?)));
        id.ok_or("an id must be two whole numbers, such as 5-0")
    }
}

impl GroupNames {
    pub fn of(group: &[u8]) -> Self {
        Self(hex(group))
    }

    pub fn position(&self) -> Bytes {
        format!("{GROUPS}{}", self.0).into()
    }

    /// The span of its consumers.
    pub fn consumers(&self) -> String {
        format!("{CONSUMERS}{}/", self.0)
    }

    pub fn consumer(&self, consumer: &[u8]) -> Bytes {
        (self.consumers() + &hex(consumer)).into()
    }

    /// The span of its pending entries.
    pub fn pending(&self) -> String {
        format!("{PENDING}{}/", self.0)
    }

    /// The span that lists the pending entries of one consumer, or those of all.
    pub fn owned_by(&self, consumer: Option<&[u8]>) -> String {
        let consumer = consumer.map_or_default(|it| hex(it) + "/");
        format!("q{}/{consumer}", self.0)
    }

    /// The two fields of a pending entry.
    pub fn fields_of(&self, pending: &PendingEntry) -> [(Bytes, Bytes); 2] {
        let owner = self.owned_by(Some(&pending.owner()));
        [
            (pending.id.name(&self.pending()), field_content(pending)),
            (pending.id.name(&owner), Bytes::new()),
        ]
    }
}

impl PendingEntry {
    /// The consumer, as its client names it.
    pub fn owner(&self) -> Bytes {
        name_of(&self.consumer.clone().into())
    }
}

/// The group or the consumer that a field belongs to.
pub fn owner_of_field(name: &[u8]) -> Option<Bytes> {
    let digits = name.get(1..)?.rsplit(|byte| *byte == b'/').next()?;
    hex_bytes(digits).map(Bytes::from)
}

/// The name of a group or a consumer in stored form.
pub fn stored_label(name: &[u8]) -> String {
    String::from_utf8_lossy(&stored_name(name)).into_owned()
}

pub fn field_content(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).unwrap_or_default().into()
}

pub fn parse_field<T: DeserializeOwned>(content: &[u8]) -> Option<T> {
    serde_json::from_slice(content).ok()
}

impl WholeStream {
    /// Takes one field of a record.
    fn add(&mut self, name: &[u8], content: &[u8]) -> Option<()> {
        let (kind, rest) = name.split_first()?;
        let group = || {
            Some(stored_label(&hex_bytes(
                rest.split(|it| *it == b'/').next()?,
            )?))
        };
        match kind {
            b'e' => self.entries.push(StreamEntry {
                id: StreamId::in_name(name)?,
                fields: parse_field(content)?,
            }),
            b'm' => {
                let head: StreamHead = parse_field(content)?;
                self.last_id = head.last_id;
                self.entries_added = head.entries_added;
                self.max_deleted_id = head.max_deleted_id;
            }
            b'g' => {
                let position: GroupPosition = parse_field(content)?;
                let group = self.groups.entry(group()?).or_default();
                group.last_id = position.last_id;
                group.entries_read = position.entries_read;
            }
            b'c' => {
                let consumer = stored_label(&owner_of_field(name)?);
                let group = self.groups.entry(group()?).or_default();
                group.consumers.insert(consumer, parse_field(content)?);
            }
            b'p' => (self.groups.entry(group()?).or_default().pending).push(parse_field(content)?),
            _ => {}
        }
        Some(())
    }

    /// The rules that the commands keep, and rely on.
    fn check(&self) -> Result<(), &'static str> {
        let ids = || self.entries.iter().map(|it| it.id);
        let has_pairs =
            |it: &StreamEntry| !it.fields.is_empty() && it.fields.len().is_multiple_of(2);
        let knows_owners = |group: &WholeGroup| {
            (group.pending.iter()).all(|it| group.consumers.contains_key(&it.consumer))
                && group.pending.is_sorted_by(|a, b| a.id < b.id)
        };
        if !ids().is_sorted_by(|a, b| a < b) || ids().any(|id| id > self.last_id) {
            Err("the ids of its entries must rise, and none may exceed last_id")
        } else if !self.entries.iter().all(has_pairs) {
            Err("each entry must have pairs of a field and a value")
        } else if !self.groups.values().all(knows_owners) {
            Err(
                "the ids of pending entries must rise, and each must belong to one of its group's consumers",
            )
        } else {
            Ok(())
        }
    }
}

fn write_json(entries: &Entries, out: &mut Vec<u8>) {
    let mut stream = WholeStream::default();
    for (name, content) in entries.in_order(ValueType::Stream) {
        stream.add(name, content);
    }
    out.extend(field_content(&stream));
}

fn read_json(json: &str) -> Result<NamedEntries, String> {
    let stream: WholeStream = serde_json::from_str(json).map_err(|why| why.to_string())?;
    stream.check()?;
    let head = StreamHead {
        last_id: stream.last_id,
        entries_added: stream.entries_added,
        max_deleted_id: stream.max_deleted_id,
    };
    let mut all = BTreeMap::from([(HEAD.into(), field_content(&head))]);
    let entries = stream.entries.iter();
    all.extend(entries.map(|it| (it.id.name(ENTRIES), field_content(&it.fields))));
    for (name, group) in stream.groups {
        let names = GroupNames::of(&name_of(&name.into()));
        let position = GroupPosition {
            last_id: group.last_id,
            entries_read: group.entries_read,
        };
        all.insert(names.position(), field_content(&position));
        for (consumer, seen) in group.consumers {
            let name = names.consumer(&name_of(&consumer.into()));
            all.insert(name, field_content(&seen));
        }
        all.extend(group.pending.iter().flat_map(|it| names.fields_of(it)));
    }
    Ok(all.into_iter().collect())
}
