//! A key's value apart from its history, as it moves between the ring and the shard.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::HeldValue;
use crate::dynamo::node_id::Incarnation;
use crate::dynamo::record::{
    BEFORE_INTERVALS, Body, Content, Item, ItemSlot, Lifetime, NamedEntries, Sibling, State,
    ValueType,
};
use crate::dynamo::version::{Context, Dot, RequestId, ShardVersion, WriterId};

#[cfg(test)]
mod tests;

/// The concurrent values of a key, each with its expiry. Redis clients see the last one. A map names a field once for each
/// of its concurrent values, and they see the last of those too. An absent key has no value.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MovedValues(pub Vec<(HeldValue, Option<u64>)>);

/// What the `ETag` and the clocks of a key stood for on the ring. The shard accepts those until the key's next write.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RingVersion {
    pub tag: u64,
    /// The dots of its values. It has none if it has entries, since its clocks then count as its tag.
    dots: Vec<[u64; 3]>,
}

impl RingVersion {
    pub fn of(state: &State) -> Self {
        let live = state
            .live()
            .into_iter()
            .filter(|_| state.entries.items.is_empty());
        let numbers = |Dot { writer, n }| [writer.incarnation.0, writer.ordinal, n];
        Self {
            tag: state.tag(),
            dots: live.map(|it| numbers(it.0.dot)).collect(),
        }
    }

    /// Whether a clock has seen all its values.
    pub fn is_covered_by(&self, seen: &Context) -> bool {
        let dot = |&[incarnation, ordinal, n]: &[u64; 3]| {
            let incarnation = Incarnation(incarnation);
            let writer = WriterId {
                incarnation,
                ordinal,
            };
            Dot { writer, n }
        };
        !self.dots.is_empty() && self.dots.iter().all(|it| seen.covers(dot(it)))
    }
}

impl MovedValues {
    /// Whether Redis clients see less than all of it.
    pub fn has_conflicts(&self) -> bool {
        self.dots() > 1
    }

    /// The number of writes that must have made it.
    fn dots(&self) -> u64 {
        let repeated = |(value, _): &(HeldValue, _)| {
            let HeldValue::Map(fields) = value else {
                return 0;
            };
            fields.len() - fields.chunk_by(|a, b| a.0 == b.0).count()
        };
        (self.0.len() + self.0.iter().map(repeated).sum::<usize>()) as u64
    }

    /// About how many bytes it takes.
    pub fn size(&self) -> usize {
        self.0.iter().map(|it| it.0.size()).sum()
    }

    /// A state that holds these values, as the writes of one writer from `first` on.
    pub fn into_state(self, context: Context, first: Dot) -> State {
        let mut state = State {
            context,
            ..State::default()
        };
        let mut dots = (first.n..).map(|n| Dot { n, ..first });
        let mut ends = Vec::new();
        for (value, expires) in self.0 {
            let dot = dots.next().unwrap_or(first);
            let (of, entries) = match entries_of(value) {
                Ok(typed) => typed,
                Err(body) => {
                    state.siblings.push(sibling(dot, body.until(expires)));
                    continue;
                }
            };
            ends.push((expires.unwrap_or(u64::MAX), dot));
            for (name, json) in entries {
                let slot = ItemSlot { of, name };
                let is_repeated = state.entries.items.last().is_some_and(|it| it.slot == slot);
                state.entries.items.push(Item {
                    slot,
                    dot: is_repeated.then(|| dots.next()).flatten().unwrap_or(dot),
                    written: 0,
                    born: BEFORE_INTERVALS,
                    content: Content::Value(json),
                });
            }
        }
        state.entries.items.sort_by_key(|it| it.slot.of);
        let last = ends.into_iter().max().filter(|it| it.0 < u64::MAX);
        (state.entries.lifetimes).extend(last.map(|(end, dot)| Lifetime::new(dot, 0, Some(end))));
        state
    }

    /// The state by which the owners of a key on the ring take these values. `old` is the merge of all their records, and
    /// `spare` a number that only this attempt of the move uses. `None` if they have nothing, and need nothing.
    ///
    /// The values keep the shard's version where they can, so that a clock from before the move still covers them.
    pub fn replacing(self, old: State, version: ShardVersion, spare: u64) -> Option<State> {
        let spare = ShardVersion::writer_of(spare);
        let (shard, dots) = (version.dot().writer, self.dots());
        let known = old.context.highest(shard);
        let is_unchanged = if dots == 0 {
            !old.is_live()
        } else {
            known == version.writes && old.is_live() && old.dots().all(|it| it.writer == shard)
        };
        if is_unchanged {
            // Some owners may lack it.
            return Some(old).filter(|it| !it.is_empty());
        }
        let (writer, last) = if dots > 0 && known + dots <= version.writes {
            (shard, version.writes)
        } else {
            (spare, old.context.highest(spare) + dots.max(1))
        };
        let mut context = old.context;
        context.join(&Context::from_parts(vec![(writer, last)], Vec::new()));
        let n = last + 1 - dots.max(1);
        let mut state = self.into_state(context, Dot { writer, n });
        if dots == 0 {
            (state.siblings).push(sibling(Dot { writer, n }, Body::Tombstone));
        }
        Some(state)
    }
}

/// Its request differs from that of every other dot, since the `ETag` is made of it.
fn sibling(dot: Dot, body: Body) -> Sibling {
    let request = RequestId {
        id: u128::from(dot.writer.incarnation.0) << 32 ^ u128::from(dot.n),
        fingerprint: 0,
    };
    Sibling {
        dot,
        body,
        request,
        written: 0,
    }
}

/// The entries as the ring stores them. The error is a plain value.
fn entries_of(value: HeldValue) -> Result<(ValueType, NamedEntries), Body> {
    Ok(match value {
        HeldValue::Plain(value, media) => return Err(Body::Value(value).with_media(media)),
        HeldValue::Set(members) => {
            let members = members.into_iter().map(|name| (name, Bytes::new()));
            (ValueType::Set, members.collect())
        }
        HeldValue::SortedSet(members) => {
            let members = members.into_iter().map(|(name, it)| (name, it.json()));
            (ValueType::SortedSet, members.collect())
        }
        HeldValue::Map(fields) => (ValueType::Map, fields),
        HeldValue::Ordered(of, entries) => (of, entries),
    })
}
