//! The keys that the Redis clients of a node have cached, each with the *moment* of every such client's first read.
//!
//! A client is told of a change with a later moment. Telling a client too often is always safe.

use std::collections::BTreeMap;

use crate::dynamo::key::Key;

/// The memory of a key apart from its name, and that of each of its clients.
const KEY_BYTES: usize = 344;
const CLIENT_BYTES: usize = 24;
/// Keys share so many moments of their latest changes.
const COUNTERS: u64 = 4096;

/// Clients have numbers here. A method that returns some of them has forgotten that they have cached its key.
#[derive(Debug, Default)]
pub struct TrackedKeys {
    keys: BTreeMap<Key, TrackedKey>,
    /// The keys by the number of their last change.
    by_age: BTreeMap<u64, Key>,
    moments: BTreeMap<u64, LatestChanges>,
    clears: u64,
    changes: u64,
    bytes: usize,
}

/// The moments of the latest changes of some keys on a shard.
#[derive(Debug, Default)]
struct LatestChanges {
    of_anybody: u64,
    /// The client with `NOLOOP` that has made that change, and the latest one that it has not made.
    spared: Option<u64>,
    of_others: u64,
}

#[derive(Debug, Default)]
struct TrackedKey {
    /// Each client with its moment, sorted.
    readers: Vec<(u64, u64)>,
    age: u64,
}

impl TrackedKey {
    /// The clients that must be told if the entry is given up. Sorted.
    fn into_told(self) -> Vec<u64> {
        self.readers.into_iter().map(|it| it.0).collect()
    }

    fn bytes(&self, key: &Key) -> usize {
        KEY_BYTES + key.as_bytes().len() + CLIENT_BYTES * self.readers.len()
    }

    fn place_of(&self, client: u64) -> Result<usize, usize> {
        self.readers.binary_search_by_key(&client, |it| it.0)
    }
}

impl TrackedKeys {
    /// About how much memory it takes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The number of keys that clients have read.
    pub fn read_keys(&self) -> usize {
        self.keys.len()
    }

    /// Whether anything is known of the key.
    fn has(&self, key: &Key) -> bool {
        self.keys.contains_key(key)
    }

    /// Forgets all keys, and returns each with the clients to tell.
    pub fn clear(&mut self) -> impl Iterator<Item = (Key, Vec<u64>)> + use<> {
        let keys = std::mem::take(&mut self.keys).into_iter();
        *self = Self {
            clears: self.clears + 1,
            ..Self::default()
        };
        keys.map(|(key, entry)| (key, entry.into_told()))
    }

    /// The keys that a client may have cached. This passes all keys.
    pub fn keys_of(&self, client: u64) -> impl Iterator<Item = &Key> {
        self.keys
            .iter()
            .filter_map(move |(key, it)| it.place_of(client).is_ok().then_some(key))
    }

    /// How often all keys were forgotten.
    pub fn clears(&self) -> u64 {
        self.clears
    }

    /// Notes a client's read of a key on a shard. Returns false if the notice of a later change may have overtaken it, so
    /// that the client must be told at once.
    #[must_use]
    pub fn read_at(&mut self, key: &Key, client: u64, moment: u64) -> bool {
        let latest = self.moments.get(&(key.hash().as_u64() % COUNTERS));
        let changed = latest.map_or(0, |it| {
            if it.spared == Some(client) {
                it.of_others
            } else {
                it.of_anybody
            }
        });
        if changed > moment {
            return false;
        }
        self.edit(key, |it| {
            if let Err(at) = it.place_of(client) {
                it.readers.insert(at, (client, moment));
            }
        });
        true
    }

    /// Takes the next change of a key on a shard, of which the client `spared` is not told. Returns the clients to tell,
    /// sorted.
    pub fn change_at(&mut self, key: &Key, moment: u64, spared: Option<u64>) -> Vec<u64> {
        let latest = (self.moments.entry(key.hash().as_u64() % COUNTERS)).or_default();
        if std::mem::replace(&mut latest.spared, spared) != spared {
            latest.of_others = latest.of_anybody;
        }
        latest.of_anybody = moment;
        if !self.has(key) {
            return Vec::new();
        }
        self.edit(key, |it| {
            let stale = it.readers.extract_if(.., |(client, seen)| {
                Some(*client) != spared && *seen < moment
            });
            stale.map(|(client, _)| client).collect()
        })
    }

    /// Returns whether the client had read the key.
    pub fn forget(&mut self, key: &Key, client: u64) -> bool {
        self.has(key)
            && self.edit(key, |it| {
                it.place_of(client).map(|at| it.readers.remove(at)).is_ok()
            })
    }

    /// Removes the oldest key if the table exceeds these bytes, and returns it with the clients to tell.
    pub fn evict(&mut self, most_bytes: usize) -> Option<(Key, Vec<u64>)> {
        let key = self
            .by_age
            .values()
            .next()
            .filter(|_| self.bytes > most_bytes)?
            .clone();
        let gone = self.edit(&key, std::mem::take);
        Some((key, gone.into_told()))
    }

    /// Changes a key's entry, and keeps the indexes and the size right. An entry that holds nothing is removed.
    fn edit<T>(&mut self, key: &Key, change: impl FnOnce(&mut TrackedKey) -> T) -> T {
        let old = self.keys.remove_entry(key);
        if let Some((key, entry)) = &old {
            self.bytes -= entry.bytes(key);
            self.by_age.remove(&entry.age);
        }
        let (key, mut entry) = old.unwrap_or_else(|| (key.detached(), TrackedKey::default()));
        let result = change(&mut entry);
        if !entry.readers.is_empty() {
            self.changes += 1;
            entry.age = self.changes;
            entry.readers.shrink_to(2 * entry.readers.len());
            self.bytes += entry.bytes(&key);
            self.by_age.insert(entry.age, key.clone());
            self.keys.insert(key, entry);
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOBODY: [u64; 0] = [];

    fn key(name: impl std::fmt::Display) -> Key {
        Key::new(name.to_string().into()).unwrap()
    }

    #[test]
    fn on_a_shard_a_reader_is_told_of_a_change_after_its_first_read() {
        let (table, k) = (&mut TrackedKeys::default(), &key("k"));
        for (client, moment) in [(1, 4), (1, 5), (2, 5), (3, 4)] {
            assert!(table.read_at(k, client, moment));
        }
        assert_eq!(table.change_at(k, 5, Some(3)), [1]);
        assert_eq!(table.change_at(k, 6, None), [2, 3]);
        assert_eq!(table.bytes(), 0);
    }

    #[test]
    fn on_a_shard_a_notice_that_overtakes_a_read_is_not_lost() {
        let (table, k) = (&mut TrackedKeys::default(), &key("k"));
        for (moment, spared) in [(5, None), (6, Some(7)), (8, Some(7))] {
            assert_eq!(table.change_at(k, moment, spared), NOBODY);
        }
        let reads = [(1, 7), (2, 8), (7, 4), (7, 5)];
        let are_current = reads.map(|(client, moment)| table.read_at(k, client, moment));
        assert_eq!(are_current, [false, true, false, true]);
    }

    #[test]
    fn a_full_table_gives_up_its_oldest_keys_and_names_their_readers() {
        let table = &mut TrackedKeys::default();
        for (name, client) in [("a", 1), ("b", 2), ("a", 3)] {
            assert!(table.read_at(&key(name), client, 1));
        }
        let full = table.bytes();
        assert_eq!(table.evict(full), None);
        assert_eq!(table.evict(full - 1), Some((key("b"), vec![2])));
        assert_eq!(table.evict(0), Some((key("a"), vec![1, 3])));
        assert_eq!((table.evict(0), table.bytes()), (None, 0));
    }
}
