//! The parts of counters, sets and maps, and the lifetime of a key. They live under the record's one
//! context, and merge by the rule of siblings.
//!
//! A counter has one share for each writer. A plain number remains a sibling and serves as the
//! base: as a share, it would count once for each side of a cut. Only an owner that holds a share
//! can leave the offset of its removal, so a clock that was read from entries is a condition, and
//! goes to the deciding owner. Merging is associative within the limit on offsets.

use std::cmp::{Ordering, Reverse};

use bytes::Bytes;

use super::{Excerpt, Lifetime, ValueType};
use crate::dynamo::version::{Context, Dot, WriterId};

/// How many of each writer's latest offsets are kept. An older one stays only beside its share.
pub const MAX_OFFSETS: usize = 16;

/// A member of a set, a field of a map, or a counter.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ItemSlot {
    /// The type of the value that it belongs to.
    pub of: ValueType,
    /// The member, or the name of the field; empty for a counter.
    pub name: Bytes,
}

/// What one write has left in one slot.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Item {
    pub slot: ItemSlot,
    /// The write. It has one dot, however many slots it writes.
    pub dot: Dot,
    /// The time of writing, in milliseconds since 1970.
    pub written: u64,
    /// The time that decides with which life it ends: that of its writing, or for a share that at
    /// which its counter began. It may be [`UNSTAMPED`](super::UNSTAMPED).
    pub born: u64,
    pub content: Content,
}

/// The content of an [`Item`].
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Content {
    /// The JSON of a field or a score; empty for the member of a set.
    Value(Bytes),
    /// The additions of the dot's writer.
    Share(CounterShare),
}

/// One writer's additions to a slot since it last found no share of its own there.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct CounterShare {
    /// The number of the write with which they began.
    pub run: u64,
    /// Their sum. It is wider than a counter, since the shares of others may balance it.
    pub sum: i128,
}

/// A share as it was when a write removed it. If the share went on elsewhere, only what was added
/// since counts.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Offset {
    pub slot: ItemSlot,
    /// The last addition that was removed.
    pub dot: Dot,
    /// The share after that addition.
    pub share: CounterShare,
}

/// What a record holds beside its plain values.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Entries {
    /// Sorted by slot and dot.
    pub items: Vec<Item>,
    /// Sorted by [`Lifetime::place`].
    pub lifetimes: Vec<Lifetime>,
    /// The latest for each writer and slot, sorted by both.
    pub offsets: Vec<Offset>,
    /// Set if items are left out. Such a state is never stored, and merges only by [`merge`](super::merge).
    pub excerpt: Option<Box<Excerpt>>,
}

impl Entries {
    /// Whether there is nothing.
    pub fn is_empty(&self) -> bool {
        self.items.is_empty() && self.lifetimes.is_empty() && self.offsets.is_empty()
    }

    /// The items of one type.
    pub fn of(&self, of: ValueType) -> &[Item] {
        let from = self.items.partition_point(|item| item.slot.of < of);
        let to = self.items.partition_point(|item| item.slot.of <= of);
        self.items.get(from..to).unwrap_or_default()
    }

    /// The items in one slot.
    pub fn in_slot(&self, slot: &ItemSlot) -> &[Item] {
        let from = self.items.partition_point(|item| item.slot < *slot);
        let rest = self.items.get(from..).unwrap_or_default();
        let length = rest.iter().take_while(|item| item.slot == *slot).count();
        rest.split_at(length).0
    }

    /// The writes that have left items or lifetimes.
    pub fn dots(&self) -> impl Iterator<Item = Dot> + '_ {
        let items = self.items.iter().map(|item| item.dot);
        items.chain(self.lifetimes.iter().map(|lifetime| lifetime.dot))
    }

    /// What an item adds to its slot, if it is a share.
    pub(in crate::dynamo) fn added(&self, item: &Item) -> Option<i128> {
        let Content::Share(share) = item.content else {
            return None;
        };
        Some((share.sum).saturating_sub(self.removed_of(item).map_or(0, |removed| removed.sum)))
    }

    /// The part of a share that a concurrent write has removed.
    pub(in crate::dynamo) fn removed_of(&self, item: &Item) -> Option<CounterShare> {
        let Content::Share(share) = item.content else {
            return None;
        };
        let place = (item.dot.writer, &item.slot);
        let at = self.offsets.binary_search_by_key(&place, Offset::place);
        let removed = at.ok().and_then(|at| self.offsets.get(at));
        Some(removed?.share).filter(|removed| removed.run == share.run)
    }

    /// Removes items. `read` is what the read before the write has found: it may hold a replaced
    /// share that has gone on here.
    pub(in crate::dynamo) fn remove(
        &mut self,
        is_gone: impl Fn(&Item) -> bool,
        read: Option<&Self>,
    ) {
        let known = [&*self].into_iter().chain(read).flat_map(|one| &one.items);
        let offsets = known.filter(|item| is_gone(item)).filter_map(Item::offset);
        let offsets = offsets.collect();
        self.items.retain(|item| !is_gone(item));
        self.add_offsets(offsets);
    }

    /// Keeps the latest offset for each writer and slot. Of those it keeps each writer's latest, and all
    /// that are subtracted from a share.
    pub(in crate::dynamo) fn add_offsets(&mut self, more: Vec<Offset>) {
        if more.is_empty() {
            return;
        }
        let mut all = std::mem::take(&mut self.offsets);
        all.extend(more);
        all.sort_by(|a, b| (a.place(), Reverse(a.dot)).cmp(&(b.place(), Reverse(b.dot))));
        all.dedup_by(|a, b| a.place() == b.place());
        let (mut kept, older) = latest_and_older(&all);
        kept.extend(older.into_iter().filter(|offset| self.has_share_of(offset)));
        kept.sort_by(|a, b| a.place().cmp(&b.place()));
        self.offsets = kept.into_iter().cloned().collect();
    }

    /// Restores the order of the lifetimes after a write. Of two in one place, the one that the write
    /// has stated last stays.
    pub(in crate::dynamo) fn sort_lifetimes(&mut self) {
        self.lifetimes.reverse();
        self.lifetimes.sort_by_key(Lifetime::place);
        self.lifetimes.dedup_by_key(|one| one.place());
    }

    /// Each writer's latest [`MAX_OFFSETS`] offsets, and the others.
    pub fn offsets_by_age(&self) -> (Vec<&Offset>, Vec<&Offset>) {
        latest_and_older(&self.offsets)
    }

    fn has_share_of(&self, offset: &Offset) -> bool {
        let mut shares = self.in_slot(&offset.slot).iter().filter_map(Item::offset);
        shares.any(|one| one.dot.writer == offset.dot.writer && one.share.run == offset.share.run)
    }

    /// Merges the entries of two states, each with its context.
    pub(in crate::dynamo) fn merged(
        (a, a_knows): (&Self, &Context),
        (b, b_knows): (&Self, &Context),
    ) -> Self {
        if a == b {
            return a.clone();
        }
        let (items, lifetimes) = ((&a.items, &b.items), (&a.lifetimes, &b.lifetimes));
        let knows = (a_knows, b_knows);
        let mut out = Self {
            items: surviving(items, knows, |item| (&item.slot, item.dot)),
            lifetimes: surviving(lifetimes, knows, |one| (one.place(), one.dot)),
            offsets: a.offsets.clone(),
            excerpt: None,
        };
        out.add_offsets(b.offsets.clone());
        out
    }
}

impl Item {
    /// The order of a record's items.
    pub fn order(&self, other: &Self) -> Ordering {
        (&self.slot, self.dot).cmp(&(&other.slot, other.dot))
    }

    /// What its removal leaves, if it is a share.
    pub(in crate::dynamo) fn offset(&self) -> Option<Offset> {
        match self.content {
            Content::Value(_) => None,
            Content::Share(share) => Some(Offset {
                slot: self.slot.clone(),
                dot: self.dot,
                share,
            }),
        }
    }
}

impl Offset {
    /// A record has one offset for each place, and sorts them by it.
    pub fn place(&self) -> (WriterId, &ItemSlot) {
        (self.dot.writer, &self.slot)
    }
}

/// Splits offsets that are sorted by their places, and keeps that order.
fn latest_and_older(offsets: &[Offset]) -> (Vec<&Offset>, Vec<&Offset>) {
    let (mut latest, mut older) = (Vec::new(), Vec::new());
    for own in offsets.chunk_by(|a, b| a.dot.writer == b.dot.writer) {
        let mut ages: Vec<_> = own.iter().map(|one| (one.dot, &one.slot)).collect();
        ages.sort_unstable();
        let oldest = ages.get(own.len().saturating_sub(MAX_OFFSETS));
        for offset in own {
            if Some(&(offset.dot, &offset.slot)) >= oldest {
                latest.push(offset);
            } else {
                older.push(offset);
            }
        }
    }
    (latest, older)
}

/// The rule of siblings for two sorted lists: an entry stays if both have it, or if the other side
/// never saw its dot.
fn surviving<'a, T: Clone, S: Ord>(
    (a, b): (&'a Vec<T>, &'a Vec<T>),
    (a_knows, b_knows): (&Context, &Context),
    place: impl Fn(&'a T) -> (S, Dot),
) -> Vec<T> {
    let mut out = Vec::with_capacity(a.len().max(b.len()));
    let (mut a, mut b) = (a.iter().peekable(), b.iter().peekable());
    loop {
        let order = match (a.peek(), b.peek()) {
            (None, None) => return out,
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (Some(a), Some(b)) => place(a).cmp(&place(b)),
        };
        let stays = match order {
            Ordering::Equal => a.next().and(b.next()),
            Ordering::Less => a.next().filter(|entry| !b_knows.covers(place(entry).1)),
            Ordering::Greater => b.next().filter(|entry| !a_knows.covers(place(entry).1)),
        };
        out.extend(stays.cloned());
    }
}
