//! Lets many commands on one large set or map cost as much as on a small one.
//!
//! A write scans and copies its record, but its result depends on other entries only through their
//! type, their expiry and their size. If all entries agree on the first two, any one of them can stand
//! for the rest. So the rest is set aside, and the write runs unchanged on what remains.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::change::slot_bytes;
use super::{Bounds, Item, ItemSlot, State, UNSTAMPED, ValueType};

/// The entries that have been taken out of a record.
#[derive(Debug, Default)]
pub struct EntriesAside {
    slots: BTreeMap<ItemSlot, Vec<Item>>,
    /// What they count towards [`Bounds::entry_bytes`].
    bytes: usize,
}

impl EntriesAside {
    /// The number of members or fields.
    #[must_use]
    pub fn count(&self) -> usize {
        self.slots.len()
    }

    /// The limits for the entries that remain in the record.
    #[must_use]
    pub fn narrow(&self, bounds: Bounds) -> Bounds {
        Bounds {
            entries: bounds.entries.saturating_sub(self.count()),
            entry_bytes: bounds.entry_bytes.saturating_sub(self.bytes),
            ..bounds
        }
    }

    /// Leaves in the record what a command on these names needs, if that is not all of it.
    pub fn keep_only(&mut self, state: &mut State, names: &[&Bytes], bounds: Bounds) {
        let Some(of) = uniform_type(state, bounds) else {
            return self.restore(state);
        };
        self.take_all(state);
        let asked = names.iter().map(|name| ItemSlot {
            of,
            name: (*name).clone(),
        });
        // An old offset stays only beside its share.
        let offset = (state.entries.offsets.iter()).map(|offset| offset.slot.clone());
        let wanted = asked.chain(offset);
        let mut kept: Vec<_> = wanted.filter_map(|slot| self.slots.remove(&slot)).collect();
        kept.extend(self.slots.pop_first().map(|(_, stand_in)| stand_in));
        self.bytes -= kept.iter().map(|items| slot_bytes(items)).sum::<usize>();
        let items = &mut state.entries.items;
        items.extend(kept.into_iter().flatten());
        items.sort_by(|a, b| a.slot.cmp(&b.slot));
    }

    /// Makes the record whole again.
    pub fn restore(&mut self, state: &mut State) {
        if !self.slots.is_empty() {
            self.take_all(state);
            state.entries.items = std::mem::take(self).slots.into_values().flatten().collect();
        }
    }

    fn take_all(&mut self, state: &mut State) {
        let items = std::mem::take(&mut state.entries.items);
        for items in items.chunk_by(|a, b| a.slot == b.slot) {
            if let Some(first) = items.first() {
                self.bytes += slot_bytes(items);
                self.slots.insert(first.slot.clone(), items.to_vec());
            }
        }
    }
}

/// The type of a record that holds one set or map and nothing else, all of it from the running life.
fn uniform_type(state: &State, bounds: Bounds) -> Option<ValueType> {
    let (entries, now) = (&state.entries, bounds.now);
    let of = entries.items.first()?.slot.of;
    if of == ValueType::Counter || !state.siblings.is_empty() || !bounds.has_intervals {
        return None;
    }
    let lives = state.lives();
    let is_alike = |item: &Item| {
        let is_dated = item.born != UNSTAMPED && item.born.max(item.written) <= now;
        item.slot.of == of && is_dated && lives.expiry_of(item) > now
    };
    let has_begun = entries.lifetimes.iter().all(|one| one.since <= now);
    (has_begun && entries.items.iter().all(is_alike)).then_some(of)
}
