//! The values of a record as a reader sees them.

use std::cell::LazyCell;
use std::hash::{Hash, Hasher};

use bytes::Bytes;
use fnv::FnvHasher;

use super::expiry::latest;
use super::lifetime::NEVER;
use super::{Body, Content, Entries, Item, Sibling, State, ValueType};
use crate::dynamo::version::{Dot, RequestId, ShardVersion};

/// One of the concurrent values of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShownValue<'a> {
    /// The value.
    pub shape: Shape<'a>,
    /// When it expires.
    pub expires: Option<u64>,
    /// The latest write that is part of it.
    pub dot: Dot,
    /// The time of that write; 0 if it is not known.
    pub written: u64,
}

/// The content of a [`ShownValue`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shape<'a> {
    /// A value that was written whole.
    Plain(&'a Body),
    /// A counter. Only a merge takes it beyond 64 bits.
    Counter(i128),
    /// A value of any other type.
    Entries(ValueType, &'a Entries),
}

/// One of the concurrent values of a map's field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FieldValue<'a> {
    /// As it was set.
    Json(&'a Bytes),
    /// With additions.
    Sum(i128),
}

impl FieldValue<'_> {
    /// Appends it as JSON.
    pub fn write_json(self, out: &mut Vec<u8>) {
        match self {
            Self::Json(json) => out.extend_from_slice(json),
            Self::Sum(sum) => out.extend_from_slice(itoa::Buffer::new().format(sum).as_bytes()),
        }
    }
}

impl Shape<'_> {
    /// Its type; `None` for a plain value.
    pub fn value_type(self) -> Option<ValueType> {
        match self {
            Self::Plain(_) => None,
            Self::Counter(_) => Some(ValueType::Counter),
            Self::Entries(of, _) => Some(of),
        }
    }
}

impl State {
    /// The values: the plain ones in the order of their dots, then one of each type that merges. Beside
    /// a counter, each plain whole number is a base to which the counter is added.
    pub fn values(&self) -> Vec<ShownValue<'_>> {
        self.values_with(self.live_siblings())
    }

    /// The number of the [`values`](Self::values).
    pub fn value_count(&self) -> usize {
        if self.entries.items.is_empty() {
            return self.live_siblings().count();
        } else if self.live_siblings().next().is_none() {
            return self.entries.shown_types().count();
        }
        self.values().len()
    }

    /// When one of the [`values`](Self::values) was last written, if that is known. For a value with entries, it is the
    /// latest write of an entry that still exists. If `names` is not empty, only the entries with these names count,
    /// except in a counter.
    pub fn last_written(&self, value: &ShownValue<'_>, names: &[Bytes]) -> Option<u64> {
        let time = match value.shape.value_type() {
            None => value.written,
            // A counter may be added to a plain number, its base. `value.written` is then the time of that number, and
            // an addition may be newer.
            Some(of @ ValueType::Counter) => {
                let additions = self.entries.of(of).iter().map(|item| item.written);
                additions.fold(value.written, u64::max)
            }
            Some(of) => {
                let items = self.entries.of(of).iter();
                let chosen = items.filter(|it| names.is_empty() || names.contains(&it.slot.name));
                chosen.map(|item| item.written).max()?
            }
        };
        (time > 0).then_some(time)
    }

    /// The values for an operator, with the tombstones and with every attempt of a write.
    pub fn copies(&self) -> Vec<ShownValue<'_>> {
        self.values_with(self.siblings.iter())
    }

    fn values_with<'a>(
        &'a self,
        siblings: impl Iterator<Item = &'a Sibling>,
    ) -> Vec<ShownValue<'a>> {
        let (entries, lives) = (&self.entries, LazyCell::new(|| self.lives()));
        let expires = |of: ValueType| {
            let expiry_times = entries.of(of).iter().map(|item| lives.expiry_of(item));
            expiry_times.max().filter(|expiry| *expiry < NEVER)
        };
        let added = entries.sum(entries.of(ValueType::Counter));
        let plain = siblings.map(|sibling| {
            let (dot, written, own_expiry) =
                (sibling.dot, sibling.written, self.expiry_of(sibling));
            let (shape, expires) = match added.and_then(|sum| sibling.body.plus(sum)) {
                Some(total) => {
                    let expiry_times = [expires(ValueType::Counter), own_expiry];
                    (Shape::Counter(total), latest(expiry_times).flatten())
                }
                None => (Shape::Plain(&sibling.body), own_expiry),
            };
            ShownValue {
                shape,
                expires,
                dot,
                written,
            }
        });
        let mut values: Vec<ShownValue<'_>> = plain.collect();
        if entries.items.is_empty() {
            return values;
        }
        let has_base = values.iter().any(|one| one.shape.value_type().is_some());
        let counter = added.filter(|_| !has_base).map(Shape::Counter);
        for of in entries.shown_types() {
            let shape = if of == ValueType::Counter {
                counter
            } else {
                Some(Shape::Entries(of, entries))
            };
            let writes = entries.of(of).iter().map(|item| (item.written, item.dot));
            if let (Some(shape), Some((written, dot))) = (shape, writes.max()) {
                values.push(ShownValue {
                    shape,
                    expires: expires(of),
                    dot,
                    written,
                });
            }
        }
        values
    }

    /// The type of each of the [`values`](Self::values); empty if all are plain.
    pub fn types(&self) -> Vec<Option<ValueType>> {
        if self.entries.items.is_empty() {
            return Vec::new();
        }
        self.values()
            .iter()
            .map(|one| one.shape.value_type())
            .collect()
    }

    /// Whether a reader would see a value.
    pub fn shows_value(&self) -> bool {
        self.live_siblings().next().is_some() || self.entries.shown_types().next().is_some()
    }

    /// Whether it holds a value. Unlike a reader, this counts the taken elements of a list, which may return.
    pub fn is_live(&self) -> bool {
        !self.entries.items.is_empty() || self.live_siblings().next().is_some()
    }

    /// Whether a reader finds no value at this time of the cluster, which may be unknown.
    pub(in crate::dynamo) fn lacks_value(&self, now: Option<u64>) -> bool {
        !self.at(now.unwrap_or(0)).is_live()
    }

    /// Identifies the values that a reader sees. Other values have another tag. A renewal keeps it, unless the record is huge
    /// or on a shard.
    pub fn tag(&self) -> u64 {
        if let Some(version) = ShardVersion::of(&self.context) {
            return version.tag();
        }
        let live = self.live();
        if let ([(only, _)], true) = (&live[..], self.entries.items.is_empty())
            && let Some(version) = ShardVersion::of_dot(only.dot)
        {
            return version.tag();
        }
        let plain = tag_of(live.iter().map(|(sibling, _)| sibling.request));
        let mut tag = FnvHasher::with_key(plain);
        // The head of a huge record lacks the entries, but each change of them adds to its context.
        if self.huge().is_some() {
            self.context.hash(&mut tag);
        }
        for item in &self.entries.items {
            let Dot { writer, n } = item.dot;
            for number in [
                writer.incarnation.0,
                writer.ordinal,
                n,
                item.slot.name.len() as u64,
            ] {
                tag.write(&number.to_be_bytes());
            }
            tag.write(&item.slot.name);
            if let Some(added) = self.entries.added(item) {
                tag.write(&added.to_be_bytes());
            }
        }
        tag.finish()
    }
}

impl Entries {
    /// The types of which a reader sees an entry.
    fn shown_types(&self) -> impl Iterator<Item = ValueType> {
        let mut rest = &self.items[..];
        let types = std::iter::from_fn(move || {
            let of = rest.first()?.slot.of;
            rest = rest.get(rest.partition_point(|item| item.slot.of == of)..)?;
            Some(of)
        });
        types.filter(|of| *of != ValueType::List || self.in_order(*of).next().is_some())
    }

    /// The members of the set, sorted.
    pub fn members(&self) -> impl Iterator<Item = &Bytes> {
        self.slots(ValueType::Set).map(|(name, _)| name)
    }

    /// The fields of the map, sorted, each with its [values](Self::values_in).
    pub fn fields(&self) -> impl Iterator<Item = (&Bytes, Vec<FieldValue<'_>>)> {
        let slots = self.slots(ValueType::Map);
        slots.map(|(name, items)| (name, self.values_in(items)))
    }

    /// The different values of one field, the latest last.
    pub fn values_in<'a>(&self, items: &'a [Item]) -> Vec<FieldValue<'a>> {
        let added = self.sum(items);
        let is_base =
            |item: &Item| matches!(&item.content, Content::Value(json) if plus(json, 0).is_some());
        let alone = added.filter(|_| !items.iter().any(is_base));
        let mut latest_first: Vec<&Item> = items.iter().collect();
        latest_first.sort_by_key(|item| std::cmp::Reverse((item.written, item.dot)));
        let mut values = Vec::with_capacity(1);
        for item in latest_first {
            let value = match &item.content {
                Content::Share(_) => alone.map(FieldValue::Sum),
                Content::Value(json) => {
                    let total = added.and_then(|sum| plus(json, sum));
                    Some(total.map_or(FieldValue::Json(json), FieldValue::Sum))
                }
            };
            if let Some(value) = value.filter(|value| !values.contains(value)) {
                values.push(value);
            }
        }
        values.reverse();
        values
    }

    /// The sum of the shares among the items; `None` if there are none.
    pub(super) fn sum(&self, items: &[Item]) -> Option<i128> {
        let shares = items.iter().filter_map(|item| self.added(item));
        shares.reduce(i128::saturating_add)
    }

    pub fn slots(&self, of: ValueType) -> impl Iterator<Item = (&Bytes, &[Item])> {
        let slots = self.of(of).chunk_by(|a, b| a.slot == b.slot);
        slots.filter_map(|items| Some((&items.first()?.slot.name, items)))
    }
}

impl Body {
    /// Like [`plus`] for a plain value. Bytes are no number, whatever they spell.
    pub(in crate::dynamo) fn plus(&self, number: i128) -> Option<i128> {
        plus(self.value().filter(|_| self.media().is_none())?, number)
    }
}

/// The sum of a value and a number, if the value is a whole number of 64 bits as JSON writes it.
pub(in crate::dynamo) fn plus(value: &[u8], number: i128) -> Option<i128> {
    let text = value.trim_ascii();
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    if !matches!(digits, [b'0'] | [b'1'..=b'9', ..]) || digits.len() > 19 {
        return None;
    }
    let base: i64 = str::from_utf8(text).ok()?.parse().ok()?;
    Some(number.saturating_add(base.into()))
}

/// The tag of the plain values that these requests wrote. It does not depend on which of their
/// attempts are known.
pub fn tag_of(requests: impl IntoIterator<Item = RequestId>) -> u64 {
    let mut requests: Vec<RequestId> = requests.into_iter().collect();
    requests.sort_unstable();
    let mut tag = FnvHasher::default();
    for RequestId { id, fingerprint } in requests {
        tag.write(&id.to_be_bytes());
        tag.write(&fingerprint.to_be_bytes());
    }
    tag.finish()
}
