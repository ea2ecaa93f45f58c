//! The types of values that merge. Each has one file, whose [`TypeForm`] is all that other modules need to know of it.

mod counter;
pub mod list;
mod map;
mod set;
mod sorted_set;
pub mod stream;

use bytes::Bytes;

use super::{Content, Entries, Item, Score};

/// The type of a value that merges. The order is part of the stored form, so a new type comes last.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum ValueType {
    /// A sum of additions.
    Counter,
    /// A set of strings.
    Set,
    /// Named fields, each a value or a counter.
    Map,
    /// Strings, each with a score.
    SortedSet,
    /// Strings in the order in which they were pushed.
    List,
    /// Entries with rising ids, and their consumer groups.
    Stream,
}

/// The name and the content of each entry of a value.
pub type NamedEntries = Vec<(Bytes, Bytes)>;

/// Makes the entries of a value from its JSON, or says what is wrong with that.
type JsonReader = fn(&str) -> Result<NamedEntries, String>;

/// What distinguishes one type from the others.
#[derive(Debug)]
pub struct TypeForm {
    /// The type as answers show it.
    pub name: &'static str,
    /// Gives the score of the items in one slot. A type that has this is ordered by score, and then by name.
    pub score: Option<fn(&Entries, &[Item]) -> Score>,
    /// Whether a write of this name and content only keeps track of data that is already there. A full key and a full
    /// disk accept such a write.
    pub is_upkeep: fn(&[u8], &[u8]) -> bool,
    /// Appends the value as JSON.
    pub write_json: fn(&Entries, &mut Vec<u8>),
    /// Reads that JSON. It is `None` if clients choose the names, since the JSON then is a change like any other.
    pub read_json: Option<JsonReader>,
    /// The answer to `TYPE`.
    pub redis_name: &'static str,
    /// What Redis calls several such keys, and their entries.
    pub redis_nouns: [&'static str; 2],
    /// The Redis command that counts the entries.
    pub redis_count: &'static str,
    /// How a Redis client reads a huge value in parts.
    pub redis_in_parts: &'static str,
}

impl ValueType {
    /// Every one, in order.
    pub const ALL: [Self; 6] = [
        Self::Counter,
        Self::Set,
        Self::Map,
        Self::SortedSet,
        Self::List,
        Self::Stream,
    ];

    pub fn form(self) -> &'static TypeForm {
        match self {
            Self::Counter => &counter::FORM,
            Self::Set => &set::FORM,
            Self::Map => &map::FORM,
            Self::SortedSet => &sorted_set::FORM,
            Self::List => &list::FORM,
            Self::Stream => &stream::FORM,
        }
    }

    /// The type as answers show it.
    pub fn as_str(self) -> &'static str {
        self.form().name
    }
}

/// The content that the latest write has left in a slot.
pub fn latest_content(items: &[Item]) -> Option<&Bytes> {
    let latest = items.iter().max_by_key(|item| (item.written, item.dot))?;
    match &latest.content {
        Content::Value(json) => Some(json),
        Content::Share(_) => None,
    }
}
