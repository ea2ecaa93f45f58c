//! A large set or map with only some of its entries, so that a read or a change of one entry costs
//! the same at any size.
//!
//! A write depends on the entries that it does not name only through their type, their expiry and their
//! size. If they agree on the first two, one *stand-in* takes their place, and every rule runs unchanged.

use std::hash::Hasher;
use std::sync::Arc;

use bytes::Bytes;
use fnv::FnvHasher;

use super::change::slot_bytes;
use super::huge::HugeMark;
use super::{
    BEFORE_INTERVALS, Content, Entries, EntrySample, Item, ItemSlot, RankQuery, Ranked, State,
    TimeAndLimits, UNSTAMPED, ValueType, list,
};
use crate::dynamo::key::fmix64;
use crate::dynamo::version::{Context, Dot};

/// The name of the stand-in. It sorts last, and no entry has it, since it is not UTF-8.
const STAND_IN: Bytes = Bytes::from_static(b"\xff");

/// A request of more commands or entries than this is long, and lets others pass.
pub const LONG_REQUEST_STEPS: usize = 1024;

/// About the encoded size of an entry without its name and value.
const ENTRY_BYTES: usize = 32;

/// Entries of this encoded size are large. It is part of the format: see [`EntryTotals::is_large`].
pub const LARGE_BYTES: usize = 4096;

/// What makes a state an excerpt of its record.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Excerpt {
    /// The members or fields that it shows, present or not, sorted. They are shared, since each command
    /// of a transaction copies the state.
    pub names: Arc<[Bytes]>,
    /// How many others there are, beside the one that the stand-in counts for.
    pub omitted: usize,
    /// The writes that a replica must have to merge it. Those since have touched only the entries that it shows.
    pub base: Context,
    /// The answers to the queries of [`Wanted::Ranks`], until they are too large together.
    pub ranked: Vec<Ranked>,
    /// Set if the record is beyond the limits of ordinary keys.
    pub huge: Option<HugeMark>,
}

/// What a read needs of a record. A replica may always answer with all of it, and answers with the
/// [head](HugeMark::is_withheld) of a huge record if the read wants too much of that.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Wanted {
    #[default]
    Whole,
    /// The members or fields of these names, and what the rest has in common.
    Entries(Vec<Bytes>),
    /// The same, and the answers to these queries of a sorted set.
    Ranks(Vec<Bytes>, Vec<RankQuery>),
    /// The entries of these names, and those of these samples.
    Samples(Vec<Bytes>, Vec<EntrySample>),
    /// Of a huge record, the entries after this cursor, as many as fit into a line of an export. The first cursor is empty.
    Part(Bytes),
    /// What a replica with this context lacks.
    Since(Context),
    /// Only the context, from an owner that may answer reads.
    Context,
    /// The same from any replica that is to be caught up.
    Base,
}

/// What is known of all entries of a record without reading them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct EntryTotals {
    /// The number of slots of each of [`ValueType::ALL`].
    pub slots: [usize; ValueType::ALL.len()],
    /// How many of them are taken elements of a list.
    pub taken: usize,
    /// What they count towards [`TimeAndLimits::entry_bytes`].
    pub bytes: usize,
    /// The number of items that were written since lifetimes are intervals.
    pub recent: usize,
    /// The XOR of a hash of each item.
    pub digest: u64,
    /// No item was born earlier. Unlike the sums, this and the next bound outlast the items that set them.
    pub oldest: u64,
    /// No item was born or written later.
    pub latest: u64,
}

impl EntryTotals {
    /// The totals of sorted items.
    pub fn of(items: &[Item]) -> Self {
        let mut totals = Self {
            oldest: u64::MAX,
            ..Self::default()
        };
        totals.shift(items, usize::saturating_add);
        totals
    }

    /// Replaces the items of some slots.
    pub fn replace(&mut self, before: &[Item], after: &[Item]) {
        self.shift(before, usize::saturating_sub);
        self.shift(after, usize::saturating_add);
    }

    fn shift(&mut self, items: &[Item], by: fn(usize, usize) -> usize) {
        for slot in items.chunk_by(|a, b| a.slot == b.slot) {
            self.bytes = by(self.bytes, slot_bytes(slot));
            self.taken = by(self.taken, (list::taken_until(slot) > 0).into());
            let of = slot.first().map(|item| item.slot.of as usize);
            if let Some(count) = of.and_then(|of| self.slots.get_mut(of)) {
                *count = by(*count, 1);
            }
        }
        for item in items {
            self.recent = by(self.recent, (item.born != BEFORE_INTERVALS).into());
            self.digest ^= digest_of(item);
            self.oldest = self.oldest.min(item.born);
            self.latest = self.latest.max(item.born).max(item.written);
        }
    }

    /// The number of slots.
    pub fn count(&self) -> usize {
        self.slots.iter().sum()
    }

    /// The number of slots of one type.
    pub fn slots_of(&self, of: ValueType) -> usize {
        self.slots.get(of as usize).copied().unwrap_or(0)
    }

    /// Whether some are those of a type that has an order.
    pub fn has_order(&self) -> bool {
        let has_order = |of: ValueType| of.form().score.is_some() && self.slots_of(of) > 0;
        ValueType::ALL.into_iter().any(has_order)
    }

    /// About the encoded size of the entries.
    pub fn encoded_bytes(&self) -> usize {
        self.bytes + ENTRY_BYTES * self.count()
    }

    /// The size of its one value as JSON. It is less for a list or a stream, and if there are sums, conflicts or control
    /// characters.
    pub fn json_bytes(&self) -> usize {
        let [_, members, ..] = self.slots;
        self.bytes.saturating_sub(members) + 1
    }

    /// Whether the record is stored in rows, and has a digest that follows its changes. All nodes must
    /// agree on that, so a record that release 0.3 could hold is never large.
    pub fn is_large(&self, from_bytes: usize) -> bool {
        self.recent > 0 && self.count() > 1 && self.encoded_bytes() >= from_bytes
    }

    /// Whether one item can stand for any others of this record: it is one set or map, all of one life.
    pub fn is_uniform(&self, record: &State) -> bool {
        let ([counters, others @ ..], lifetimes) = (self.slots, &record.entries.lifetimes);
        let is_one_life = || {
            let lives = record.lives();
            self.oldest != UNSTAMPED
                && lifetimes.iter().all(|one| one.includes.is_empty())
                && lives.running(self.oldest) == lives.running(self.latest)
        };
        record.siblings.is_empty()
            && counters == 0
            && others.iter().filter(|count| **count > 0).count() <= 1
            && (lifetimes.is_empty() || is_one_life())
    }

    /// The limits for a write on an excerpt of this record. Entries that have expired leave room.
    pub fn narrow(&self, bounds: TimeAndLimits, excerpt: &State) -> TimeAndLimits {
        if !excerpt.at(bounds.after(excerpt).now).is_live() {
            return bounds;
        }
        let shown = Self::of(&excerpt.entries.items);
        let less = |limit: usize, shown, all| limit.saturating_add(shown).saturating_sub(all);
        TimeAndLimits {
            entries: less(bounds.entries, shown.count(), self.count()),
            entry_bytes: less(bounds.entry_bytes, shown.bytes, self.bytes),
            ..bounds
        }
    }

    /// Whether a write on an excerpt has done what it would have done on the whole record.
    pub fn is_exact(mut self, before: &State, after: &State) -> bool {
        let ((old, stood_in), (new, stands_in)) = (before.entries.named(), after.entries.named());
        let was_uniform = self.is_uniform(before);
        self.replace(old, new);
        was_uniform && stood_in == stands_in && self.is_uniform(after)
    }
}

fn digest_of(item: &Item) -> u64 {
    let (mut hasher, Dot { writer, n }) = (FnvHasher::default(), item.dot);
    hasher.write(&item.slot.name);
    match &item.content {
        Content::Value(json) => hasher.write(json),
        Content::Share(share) => hasher.write(&share.sum.to_le_bytes()),
    }
    let numbers = [
        item.slot.of as u64,
        item.slot.name.len() as u64,
        writer.incarnation.0,
        writer.ordinal,
        n,
        item.written,
        item.born,
    ];
    (numbers.into_iter()).fold(hasher.finish(), |sum, number| fmix64(sum ^ number))
}

impl Wanted {
    /// The number of its names, if they are so many that other keys should not wait for the read.
    pub fn many_names(&self) -> Option<usize> {
        let count = match self {
            Self::Entries(names) | Self::Ranks(names, _) => names.len(),
            Self::Samples(names, samples) => {
                let sizes = samples.iter().map(|sample| sample.expected());
                sizes.fold(names.len(), usize::saturating_add)
            }
            Self::Whole | Self::Part(_) | Self::Since(_) | Self::Context | Self::Base => 0,
        };
        Some(count).filter(|count| *count > LONG_REQUEST_STEPS)
    }
}

impl Excerpt {
    /// Whether it shows the entry of this name.
    pub fn shows(&self, name: &Bytes) -> bool {
        self.names.binary_search(name).is_ok()
    }
}

impl Entries {
    /// The items of an excerpt without its stand-in, and the stand-in.
    pub fn named(&self) -> (&[Item], Option<&Item>) {
        match self.items.split_last() {
            Some((last, named)) if last.slot.name == STAND_IN => (named, Some(last)),
            Some(_) | None => (&self.items, None),
        }
    }
}

impl State {
    /// Whether some of its record's entries are left out.
    pub fn is_excerpt(&self) -> bool {
        self.entries.excerpt.is_some()
    }

    /// A copy without items.
    #[must_use]
    pub fn without_items(&self) -> Self {
        Self {
            context: self.context.clone(),
            siblings: self.siblings.clone(),
            remembered: self.remembered.clone(),
            ledger: self.ledger.clone(),
            entries: Entries {
                lifetimes: self.entries.lifetimes.clone(),
                offsets: self.entries.offsets.clone(),
                ..Entries::default()
            },
        }
    }

    /// The sorted names that a write or a merge of these names needs. An old offset stays only beside
    /// its share, so the names of offsets are among them.
    pub fn names_to_write<'a>(&self, names: impl IntoIterator<Item = &'a Bytes>) -> Vec<Bytes> {
        let offsets = self.entries.offsets.iter().map(|one| one.slot.name.clone());
        let mut names: Vec<Bytes> = names.into_iter().cloned().chain(offsets).collect();
        names.sort_unstable();
        names.dedup();
        names
    }

    /// The excerpt of this record for some names. `all` are the totals of its entries, and `items`
    /// include those of the names.
    #[must_use]
    pub fn excerpt<'a>(
        &self,
        all: &EntryTotals,
        mut names: Vec<Bytes>,
        items: impl Iterator<Item = &'a Item>,
    ) -> Self {
        names.sort_unstable();
        names.dedup();
        let shown = items.filter(|item| names.binary_search(&item.slot.name).is_ok());
        let mut items: Vec<Item> = shown.cloned().collect();
        items.sort_unstable_by(Item::order);
        let slots = || items.chunk_by(|a, b| a.slot == b.slot);
        let others = all.count().saturating_sub(slots().count());
        let shown_taken = slots().filter(|it| list::taken_until(it) > 0).count();
        let are_taken = all.taken.saturating_sub(shown_taken) == others;
        items.extend(self.stand_in(all, are_taken).filter(|_| others > 0));
        let mut out = self.without_items();
        out.entries.items = items;
        out.entries.excerpt = Some(Box::new(Excerpt {
            names: names.into(),
            omitted: others.saturating_sub(1),
            base: self.context.clone(),
            ranked: Vec::new(),
            huge: None,
        }));
        out
    }

    /// The same excerpt as a change: all writes beyond `base` have touched only its names.
    #[must_use]
    pub fn based_on(mut self, base: Context) -> Self {
        if let Some(excerpt) = &mut self.entries.excerpt {
            excerpt.base = base;
        }
        self
    }

    /// It is a taken element if all those are that it stands for.
    fn stand_in(&self, all: &EntryTotals, are_taken: bool) -> Option<Item> {
        let mut types = ValueType::ALL.into_iter().zip(all.slots);
        let (of, _) = types.rfind(|(_, count)| *count > 0)?;
        let writer = self.context.writers().next()?;
        let n = self.context.highest(writer);
        Some(Item {
            slot: ItemSlot { of, name: STAND_IN },
            dot: Dot { writer, n },
            written: all.latest,
            born: all.oldest,
            content: Content::Value(if are_taken {
                list::taken(b"", 1)
            } else {
                Bytes::new()
            }),
        })
    }
}
