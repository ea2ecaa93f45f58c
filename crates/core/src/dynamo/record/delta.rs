//! An excerpt as a change for other replicas, and what a replica keeps to help one that has missed some.

use std::collections::VecDeque;

use bytes::Bytes;

use super::{Item, State, sync};
use crate::dynamo::key::Key;
use crate::dynamo::version::Context;

/// The memory for recent changes: about a second of them on a busy node.
const RECENT_BYTES: usize = 4 << 20;

/// Merges a state, or an excerpt as the state that it was cut from. `record` may be an excerpt for
/// [the names](State::names_to_write) of the incoming one. `None` if it lacks that excerpt's base.
pub fn merge(record: &State, incoming: &State) -> Option<State> {
    let Some(excerpt) = &incoming.entries.excerpt else {
        return Some(sync(record, incoming));
    };
    if !record.context.covers_all(&excerpt.base) {
        return None;
    }
    // One dot may have written many entries. Those that are not named must not seem removed.
    let others = (record.entries.items.iter()).filter(|item| !excerpt.shows(&item.slot.name));
    let mut filled = incoming.without_items();
    filled.entries.items = others.chain(incoming.entries.named().0).cloned().collect();
    filled.entries.items.sort_by(Item::order);
    let mut merged = sync(record, &filled);
    merged.entries.excerpt.clone_from(&record.entries.excerpt);
    Some(merged)
}

/// The names whose items differ between two whole states.
pub fn changed_names(before: &State, after: &State) -> Vec<Bytes> {
    let (mut old, mut new) = (&before.entries.items[..], &after.entries.items[..]);
    let mut names = Vec::new();
    while let ([a, olds @ ..], [b, news @ ..]) = (old, new) {
        if a == b {
            (old, new) = (olds, news);
        } else if a.order(b).is_le() {
            names.push(a.slot.name.clone());
            old = olds;
        } else {
            names.push(b.slot.name.clone());
            new = news;
        }
    }
    names.extend(old.iter().chain(new).map(|item| item.slot.name.clone()));
    names.dedup();
    names
}

/// The names that the latest changes of large records have touched on one replica.
#[derive(Debug, Default)]
pub struct RecentChanges {
    /// The latest last.
    changes: VecDeque<RecentChange>,
    bytes: usize,
}

#[derive(Debug)]
struct RecentChange {
    key: Key,
    before: Context,
    after: Context,
    names: Vec<Bytes>,
}

impl RecentChange {
    fn bytes(&self) -> usize {
        let names = self.names.iter().map(|name| 64 + name.len());
        size_of::<Self>()
            + self.key.as_bytes().len()
            + 64 * self.after.entries()
            + names.sum::<usize>()
    }
}

impl RecentChanges {
    /// Notes that the writes between two contexts of a record have touched only these names.
    pub fn note(&mut self, key: &Key, (before, after): (&Context, &Context), names: &[Bytes]) {
        if before == after {
            return;
        }
        let copy = |name: &Bytes| Bytes::copy_from_slice(name);
        let change = RecentChange {
            key: key.detached(),
            before: before.clone(),
            after: after.clone(),
            names: names.iter().map(copy).collect(),
        };
        self.bytes += change.bytes();
        self.changes.push_back(change);
        while self.bytes > RECENT_BYTES
            && let Some(oldest) = self.changes.pop_front()
        {
            self.bytes -= oldest.bytes();
        }
    }

    /// Forgets the changes of one key.
    pub fn forget(&mut self, key: &Key) {
        self.changes.retain(|change| change.key != *key);
        self.bytes = self.changes.iter().map(RecentChange::bytes).sum();
    }

    /// The base and the names of an excerpt that takes a replica from the context `known` to `now`.
    /// `None` if a step between them is forgotten, or has touched the whole record.
    pub fn since(
        &self,
        key: &Key,
        known: &Context,
        now: &Context,
    ) -> Option<(Context, Vec<Bytes>)> {
        let (mut base, mut names) = (now, Vec::new());
        let mut changes = self.changes.iter().rev();
        while !known.covers_all(base) {
            let change = changes.find(|one| one.key == *key && one.after == *base)?;
            names.extend_from_slice(&change.names);
            base = &change.before;
        }
        Some((base.clone(), names))
    }
}
