//! What a key holds, for a caller that takes no conflict.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::dynamo::record::{EntrySample, NamedEntries, PositionSpans, Score, ValueType};

/// The one value that a key shows to a caller that can take just one, in stored form.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyContent {
    pub value: HeldValue,
    /// When it expires.
    pub expires: Option<u64>,
    /// If it expires and a commit has read it: the time of that commit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_at: Option<u64>,
    /// How many more members or fields there are, if a read has asked for only some.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub omitted: Option<usize>,
    /// If the key is huge: the most members or fields of a page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at_once: Option<usize>,
    /// If its engine has chosen exactly the entries of a page: the cursor of the next one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_page: Option<u64>,
}

/// The value of a [`KeyContent`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HeldValue {
    /// JSON, or bytes of a media type. A counter is its number.
    Plain(Bytes, Option<Bytes>),
    /// The members, sorted.
    Set(Vec<Bytes>),
    /// The fields, sorted, each with its JSON.
    Map(Vec<(Bytes, Bytes)>),
    /// The members, sorted by name, each with its score.
    SortedSet(Vec<(Bytes, Score)>),
    /// The fields of a list or a stream, sorted, each with its content.
    Ordered(ValueType, NamedEntries),
}

impl HeldValue {
    /// About how many bytes it takes.
    pub fn size(&self) -> usize {
        match self {
            Self::Plain(value, _) => value.len(),
            Self::Set(members) => members.iter().map(|member| 4 + member.len()).sum(),
            Self::SortedSet(members) => members.iter().map(|(name, _)| 12 + name.len()).sum(),
            Self::Map(fields) | Self::Ordered(_, fields) => fields
                .iter()
                .map(|(name, json)| 4 + name.len() + json.len())
                .sum(),
        }
    }

    /// Its type; `None` for a plain value or a counter.
    pub fn value_type(&self) -> Option<ValueType> {
        match self {
            Self::Plain(..) => None,
            Self::Set(_) => Some(ValueType::Set),
            Self::Map(_) => Some(ValueType::Map),
            Self::SortedSet(_) => Some(ValueType::SortedSet),
            Self::Ordered(of, _) => Some(*of),
        }
    }
}

impl KeyContent {
    /// The same with only the members or fields of these names.
    #[must_use]
    pub fn only(&self, names: &[Bytes]) -> Self {
        fn named<T: Clone>(all: &[T], names: &[Bytes], name: fn(&T) -> &Bytes) -> Vec<T> {
            let place = |wanted| all.binary_search_by_key(&wanted, name).ok();
            let places: BTreeSet<usize> = names.iter().filter_map(place).collect();
            let found = places.into_iter().filter_map(|at| all.get(at));
            found.cloned().collect()
        }
        let value = match &self.value {
            HeldValue::Plain(..) => return self.clone(),
            HeldValue::Set(members) => HeldValue::Set(named(members, names, |name| name)),
            HeldValue::Map(fields) => HeldValue::Map(named(fields, names, |(name, _)| name)),
            HeldValue::Ordered(of, all) => {
                HeldValue::Ordered(*of, named(all, names, |(name, _)| name))
            }
            HeldValue::SortedSet(all) => HeldValue::SortedSet(named(all, names, |(name, _)| name)),
        };
        let part = Self {
            value,
            omitted: None,
            ..*self
        };
        let omitted = Some(self.count() - part.count());
        Self { omitted, ..part }
    }

    /// The same with only the members or fields within these spans.
    #[must_use]
    pub fn within(mut self, spans: &PositionSpans) -> Self {
        let all = self.count();
        match &mut self.value {
            HeldValue::Plain(..) => return self,
            HeldValue::Set(members) => members.retain(|name| spans.contain(name)),
            HeldValue::Map(fields) | HeldValue::Ordered(_, fields) => {
                fields.retain(|(name, _)| spans.contain(name));
            }
            HeldValue::SortedSet(members) => members.retain(|(name, _)| spans.contain(name)),
        }
        self.omitted = None;
        self.omitted = Some(all - self.count());
        self
    }

    /// The members or fields of a page, and the cursor of the next one.
    pub fn page(self, page: EntrySample) -> (Self, u64) {
        if let Some(cursor) = self.next_page {
            return (self, cursor);
        }
        let page = page.narrowed(self.at_once);
        let (mut spans, most) = (page.spans(self.count()), page.expected());
        match &self.value {
            HeldValue::Plain(..) => {}
            HeldValue::Set(members) => spans.shorten(members.iter().map(|it| &it[..]), most),
            HeldValue::Map(fields) | HeldValue::Ordered(_, fields) => {
                spans.shorten(fields.iter().map(|it| &it.0[..]), most);
            }
            HeldValue::SortedSet(all) => spans.shorten(all.iter().map(|it| &it.0[..]), most),
        }
        (self.within(&spans), spans.next_cursor())
    }

    /// The number of members or fields, with the omitted ones.
    pub fn count(&self) -> usize {
        self.omitted.unwrap_or(0)
            + match &self.value {
                HeldValue::Plain(..) => 0,
                HeldValue::Set(members) => members.len(),
                HeldValue::Map(fields) | HeldValue::Ordered(_, fields) => fields.len(),
                HeldValue::SortedSet(members) => members.len(),
            }
    }

    /// About how many bytes it takes.
    pub fn size(&self) -> usize {
        self.value.size()
    }
}
