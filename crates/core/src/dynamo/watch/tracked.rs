//! The keys that the Redis clients of a node have cached, each with the version that every such client has read.
//!
//! Every replica reports a write, and reports may arrive after a client has read that write. So a report only makes the
//! node read the key, and a client is told if it has seen another version. Telling a client too often is always safe.
//!
//! A shard orders all changes, so its keys need no such read. A client's version is then the *moment* of its first read,
//! and it is told of a change with a later moment.

use std::collections::{BTreeMap, BTreeSet};

use crate::dynamo::key::Key;

/// The memory of a key apart from its name, and that of each of its clients.
const KEY_BYTES: usize = 344;
const CLIENT_BYTES: usize = 24;
/// The most keys that are kept only for the clients that listen to a prefix.
const ANNOUNCED_KEYS: usize = 10_000;
/// Keys share so many counters of notices.
const COUNTERS: u64 = 4096;

/// What a read has found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SeenState {
    pub version: i64,
    pub expires: Option<u64>,
}

/// Clients have numbers here. A method that returns some of them has forgotten that they have cached its key.
#[derive(Debug, Default)]
pub struct TrackedKeys {
    keys: BTreeMap<Key, TrackedKey>,
    /// The keys without clients and those with some, each by the number of its last change.
    by_age: [BTreeMap<u64, Key>; 2],
    by_end: BTreeSet<(u64, Key)>,
    notices: BTreeMap<u64, u64>,
    /// Keys share these as they share the counters of notices.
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
    /// Sorted. A client whose version is not known is told of any change.
    readers: Vec<(u64, Option<i64>)>,
    /// The clients with `NOLOOP` whose write is under way, and whether a change was kept from each meanwhile.
    writers: BTreeMap<u64, bool>,
    /// The listeners of its prefixes that have read it since they were last told of it. Sorted.
    copies: Vec<u64>,
    /// The last version of which the listeners of its prefixes were told.
    announced: Option<i64>,
    expires: Option<u64>,
    age: u64,
}

impl TrackedKey {
    fn clients(&self) -> usize {
        self.readers.len() + self.writers.len() + self.copies.len()
    }

    /// The clients that must be told if the entry is given up. Sorted.
    fn into_told(self) -> Vec<u64> {
        let writers = self.writers.into_iter().filter(|(_, was_kept)| *was_kept);
        let mut told = self.copies;
        told.extend(self.readers.into_iter().map(|it| it.0));
        told.extend(writers.map(|it| it.0));
        told.sort_unstable();
        told.dedup();
        told
    }

    fn bytes(&self, key: &Key) -> usize {
        KEY_BYTES + key.as_bytes().len() + CLIENT_BYTES * self.clients()
    }

    fn place_of(&self, client: u64) -> Result<usize, usize> {
        self.readers.binary_search_by_key(&client, |it| it.0)
    }

    fn take_reader(&mut self, client: u64) -> Option<(u64, Option<i64>)> {
        self.place_of(client).ok().map(|at| self.readers.remove(at))
    }

    fn set_reader(&mut self, client: u64, version: Option<i64>) {
        self.take_reader(client);
        self.readers.insert(
            self.place_of(client).unwrap_or_else(|at| at),
            (client, version),
        );
    }
}

impl TrackedKeys {
    /// About how much memory it takes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The number of keys that clients have read.
    pub fn read_keys(&self) -> usize {
        self.by_age[1].len()
    }

    /// A number that changes with each notice of the key, and with some of other keys. A read that has overlapped such a
    /// change must be checked.
    pub fn notices_of(&self, key: &Key) -> u64 {
        self.clears
            + self
                .notices
                .get(&(key.hash().as_u64() % COUNTERS))
                .unwrap_or(&0)
    }

    /// Counts a notice, and returns whether the key is tracked.
    pub fn notice(&mut self, key: &Key) -> bool {
        *self
            .notices
            .entry(key.hash().as_u64() % COUNTERS)
            .or_default() += 1;
        self.has(key)
    }

    /// Whether anything is known of the key.
    pub fn has(&self, key: &Key) -> bool {
        self.keys.contains_key(key)
    }

    /// Forgets all keys, and returns each with the clients to tell.
    pub fn clear(&mut self) -> impl Iterator<Item = (Key, Vec<u64>)> + use<> {
        let keys = std::mem::take(&mut self.keys).into_iter();
        *self = Self {
            notices: std::mem::take(&mut self.notices),
            clears: self.clears + 1,
            ..Self::default()
        };
        keys.map(|(key, entry)| (key, entry.into_told()))
    }

    /// The keys that a client may have cached. This passes all keys.
    pub fn keys_of(&self, client: u64) -> impl Iterator<Item = &Key> {
        self.keys.iter().filter_map(move |(key, it)| {
            let has_read = it.place_of(client).is_ok() || it.copies.binary_search(&client).is_ok();
            has_read.then_some(key)
        })
    }

    /// Notes that a listener of the key's prefixes reads it.
    pub fn note_copy(&mut self, key: &Key, client: u64) {
        self.edit(key, |it| {
            if let Err(at) = it.copies.binary_search(&client) {
                it.copies.insert(at, client);
            }
        });
    }

    /// The listeners that have read the key since they were last told of it. Sorted.
    pub fn copies_of(&self, key: &Key) -> &[u64] {
        self.keys.get(key).map_or(&[], |it| &it.copies)
    }

    /// Notes a client's read. After reads of two versions, it may have cached parts of both.
    pub fn read(&mut self, key: &Key, client: u64, version: Option<i64>) {
        self.edit(key, |it| {
            let is_same = it.take_reader(client).is_none_or(|old| old.1 == version);
            it.set_reader(client, version.filter(|_| is_same));
        });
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
            if it.place_of(client).is_err() {
                it.set_reader(client, Some(moment.cast_signed()));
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
                Some(*client) != spared && *seen < Some(moment.cast_signed())
            });
            stale.map(|(client, _)| client).collect()
        })
    }

    /// Notes that a value of the key expires.
    pub fn expect_end(&mut self, key: &Key, end: u64) {
        self.edit(key, |it| {
            it.expires = Some(it.expires.map_or(end, |old| old.min(end)));
        });
    }

    /// The key that expires first, and when.
    pub fn first_end(&self) -> Option<&(u64, Key)> {
        self.by_end.first()
    }

    /// Returns whether the client had read the key.
    pub fn forget(&mut self, key: &Key, client: u64) -> bool {
        self.has(key) && self.edit(key, |it| it.take_reader(client).is_some())
    }

    /// Takes the key's present state, or `None` for any change. Returns the clients to tell, which may be `listeners` of
    /// its prefixes.
    pub fn observe(&mut self, key: &Key, now: Option<SeenState>, listeners: &[u64]) -> Vec<u64> {
        self.edit(key, |it| {
            let version = now.map(|it| it.version);
            let is_news = |seen: Option<i64>| seen.is_none() || seen != version;
            let is_unknown = |id: &&u64| it.place_of(**id).is_err() && !it.writers.contains_key(id);
            let mut told: Vec<u64> = listeners
                .iter()
                .filter(is_unknown)
                .filter(|_| is_news(it.announced))
                .copied()
                .collect();
            let stale = it.readers.extract_if(.., |(id, seen)| {
                is_news(*seen) && !it.writers.contains_key(id)
            });
            told.extend(stale.map(|(id, _)| id));
            if !it.copies.is_empty() {
                let mut untold: BTreeSet<_> = listeners.iter().collect();
                for id in &told {
                    untold.remove(id);
                }
                it.copies.retain(|id| untold.contains(id));
                it.copies.shrink_to(2 * it.copies.len());
            }
            it.writers
                .values_mut()
                .for_each(|was_kept| *was_kept = true);
            (it.announced, it.expires) = (
                version.filter(|_| !listeners.is_empty()),
                now.and_then(|it| it.expires),
            );
            if it.clients() == 0 && listeners.is_empty() {
                it.expires = None;
            }
            told
        })
    }

    /// Keeps changes from a client with `NOLOOP`, since its own write may be reported before it is answered.
    pub fn begin_write(&mut self, key: &Key, client: u64) {
        self.edit(key, |it| it.writers.insert(client, false));
    }

    /// Takes the versions before and after such a write, if they are known. Returns whether the key must be checked.
    pub fn end_write(
        &mut self,
        key: &Key,
        (client, listens): (u64, bool),
        versions: Option<[i64; 2]>,
    ) -> bool {
        self.edit(key, |it| {
            let was_kept = it.writers.remove(&client) != Some(false);
            match (versions, it.take_reader(client).map(|old| old.1)) {
                (Some([before, after]), seen)
                    if before != after && listens || seen == Some(Some(before)) =>
                {
                    it.set_reader(client, Some(after));
                }
                (_, Some(seen)) => it.set_reader(client, seen),
                (_, None) if listens && was_kept => it.set_reader(client, None),
                (_, None) => {}
            }
            was_kept
        })
    }

    /// Removes the oldest key if the table exceeds these bytes, and returns it with the clients to tell. Keys without
    /// clients go first.
    pub fn evict(&mut self, most_bytes: usize) -> Option<(Key, Vec<u64>)> {
        let is_full = self.bytes > most_bytes || self.by_age[0].len() > ANNOUNCED_KEYS;
        let key = self
            .by_age
            .iter()
            .flat_map(BTreeMap::values)
            .next()
            .filter(|_| is_full)?
            .clone();
        let gone = self.edit(&key, std::mem::take);
        Some((key, gone.into_told()))
    }

    fn by_age(&mut self, entry: &TrackedKey) -> &mut BTreeMap<u64, Key> {
        let [without, with] = &mut self.by_age;
        if entry.clients() == 0 { without } else { with }
    }

    /// Changes a key's entry, and keeps the indexes and the size right. An entry that holds nothing is removed.
    fn edit<T>(&mut self, key: &Key, change: impl FnOnce(&mut TrackedKey) -> T) -> T {
        let old = self.keys.remove_entry(key);
        if let Some((key, entry)) = &old {
            self.bytes -= entry.bytes(key);
            self.by_age(entry).remove(&entry.age);
            entry
                .expires
                .map(|end| self.by_end.remove(&(end, key.clone())));
        }
        let (key, mut entry) = old.unwrap_or_else(|| (key.detached(), TrackedKey::default()));
        let result = change(&mut entry);
        if entry.clients() > 0 || entry.announced.is_some() || entry.expires.is_some() {
            self.changes += 1;
            entry.age = self.changes;
            entry.readers.shrink_to(2 * entry.readers.len());
            self.bytes += entry.bytes(&key);
            self.by_age(&entry).insert(entry.age, key.clone());
            self.by_end
                .extend(entry.expires.map(|end| (end, key.clone())));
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

    fn at(table: &mut TrackedKeys, version: i64, listeners: &[u64]) -> Vec<u64> {
        table.observe(
            &key("k"),
            Some(SeenState {
                version,
                expires: None,
            }),
            listeners,
        )
    }

    #[test]
    fn a_reader_is_told_once_and_only_of_a_version_that_it_may_not_have() {
        let table = &mut TrackedKeys::default();
        for (client, version) in [
            (1, Some(5)),
            (2, Some(4)),
            (3, None),
            (4, Some(4)),
            (4, Some(5)),
        ] {
            table.read(&key("k"), client, version);
        }
        assert_eq!(at(table, 5, &[]), [2, 3, 4]);
        assert_eq!(at(table, 5, &[]), NOBODY);
        assert_eq!(table.observe(&key("k"), None, &[]), [1]);
        assert_eq!((table.bytes(), table.notice(&key("k"))), (0, false));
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
    fn a_listener_is_told_of_each_version_once() {
        let table = &mut TrackedKeys::default();
        assert_eq!(
            [1, 1, 2, 2].map(|version| at(table, version, &[7]).len()),
            [1, 0, 1, 0]
        );
    }

    #[test]
    fn the_copy_of_a_listener_is_known_until_it_is_told_or_has_left() {
        let table = &mut TrackedKeys::default();
        table.note_copy(&key("k"), 7);
        assert_eq!(at(table, 1, &[7, 8]), [7, 8]);
        assert_eq!(table.copies_of(&key("k")), NOBODY);
        for client in [8, 7] {
            table.note_copy(&key("k"), client);
        }
        assert_eq!(at(table, 1, &[7]), NOBODY);
        table.read(&key("k"), 3, Some(1));
        assert_eq!([3, 7, 8].map(|it| table.keys_of(it).count()), [1, 1, 0]);
        assert_eq!(table.clear().collect::<Vec<_>>(), [(key("k"), vec![3, 7])]);
    }

    #[test]
    fn noloop_hides_the_own_write_and_no_other() {
        // Whether the client listens, the versions around its write, the present one, and whether it is told.
        for (listens, versions, now, is_told) in [
            (false, Some([1, 2]), 2, false),
            (false, Some([1, 2]), 3, true),
            (false, Some([2, 3]), 3, true),
            (false, Some([1, 1]), 1, false),
            (false, None, 2, true),
            (true, Some([1, 2]), 2, false),
            (true, Some([1, 2]), 3, true),
            (true, Some([2, 2]), 2, true),
            (true, None, 2, true),
        ] {
            let (table, listeners) = (
                &mut TrackedKeys::default(),
                if listens { &[7][..] } else { &[] },
            );
            if !listens {
                table.read(&key("k"), 7, Some(1));
            }
            table.begin_write(&key("k"), 7);
            assert_eq!(at(table, now, listeners), NOBODY);
            assert!(table.end_write(&key("k"), (7, listens), versions));
            assert_eq!(
                at(table, now, listeners) == [7],
                is_told,
                "{listens} {versions:?} {now}"
            );
        }
    }

    #[test]
    fn a_full_table_gives_up_its_oldest_keys_and_names_their_readers() {
        let table = &mut TrackedKeys::default();
        for client in 0..3 {
            table.read(&key(client), client, Some(1));
            table.expect_end(&key(client), 9 - client);
        }
        let two = table.bytes() * 2 / 3;
        at(table, 1, &[7]);
        let gone: Vec<_> = std::iter::from_fn(|| table.evict(two)).collect();
        assert_eq!(gone, [(key("k"), vec![]), (key(0), vec![0])]);
        assert_eq!(
            (table.read_keys(), table.first_end()),
            (2, Some(&(7, key(2))))
        );
    }
}
