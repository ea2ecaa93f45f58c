//! What an excerpt says about a strong key that is beyond the limits of ordinary keys, and the parts in which such a key
//! is exported.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::entries::{Entries, Item};
use super::sample::EntrySample;
use super::state::State;
use super::types::ValueType;
use super::types::stream::{ENTRIES, PENDING};

/// The mark on each excerpt of a huge record.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct HugeMark {
    /// About the size of the record's value as JSON.
    pub bytes: usize,
    /// How many of its entries a command takes if it may do less than it was asked for.
    pub at_once: usize,
    /// Whether the excerpt has no entries although its read has asked for some, or for all.
    pub is_withheld: bool,
    /// If the excerpt is a [part](super::Wanted::Part): the cursor of the next part, unless this is the last.
    pub next: Option<Bytes>,
}

impl State {
    /// Its mark, if it is an excerpt of a huge record.
    pub fn huge(&self) -> Option<&HugeMark> {
        self.entries.excerpt.as_ref()?.huge.as_ref()
    }

    pub fn huge_mut(&mut self) -> Option<&mut HugeMark> {
        self.entries.excerpt.as_mut()?.huge.as_mut()
    }

    /// The type of a huge record, if this excerpt lacks what its read has asked for.
    pub fn withheld(&self) -> Option<ValueType> {
        self.huge().filter(|it| it.is_withheld)?;
        self.entries.items.last().map(|it| it.slot.of)
    }

    /// The number of members or fields of its record.
    pub fn entry_count(&self) -> usize {
        let slots = self.entries.items.chunk_by(|a, b| a.slot == b.slot);
        let slots = slots.filter(|items| items.iter().all(|it| it.slot.of != ValueType::Counter));
        slots.count() + self.entries.excerpt.as_ref().map_or(0, |it| it.omitted)
    }

    /// The entries of the part after a cursor, from the answer to [`Wanted::Part`](super::Wanted::Part). A record that
    /// is not huge any more has come whole, and all that is left of it is one part.
    pub fn part_after(&self, cursor: &Bytes) -> Entries {
        let rest = EntrySample::after(cursor, usize::MAX).spans(1);
        let is_left = |item: &&Item| {
            let name = &item.slot.name;
            let is_paged = || {
                [ENTRIES, PENDING]
                    .iter()
                    .any(|span| name.starts_with(span.as_bytes()))
            };
            match item.slot.of {
                ValueType::List => name > cursor,
                ValueType::Stream => name > cursor || !is_paged(),
                ValueType::Counter | ValueType::Set | ValueType::Map | ValueType::SortedSet => {
                    self.huge().is_some() || rest.contain(name)
                }
            }
        };
        Entries {
            items: self
                .entries
                .named()
                .0
                .iter()
                .filter(is_left)
                .cloned()
                .collect(),
            offsets: self.entries.offsets.clone(),
            ..Entries::default()
        }
    }
}
