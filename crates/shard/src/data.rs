//! Applies effects to the rows. Every replica does that in the same order, and so has the same rows.

pub(crate) mod cached;
mod moved;
pub(crate) mod outbox;

use std::mem::take;
use std::rc::Rc;

use bytes::Bytes;
use foldhash::HashMap;
use quorate_core::dynamo::key::KeyHash;
use quorate_core::dynamo::record::ValueType;
use quorate_core::dynamo::shard_scope;
use serde::{Deserialize, Serialize};

use self::cached::LoadedCaches;
pub(crate) use self::moved::{FormerRecord, ServedKeys};
use self::outbox::SharingTotals;
use crate::collection::ValueEntries;
use crate::effect::{EntryName, HeldPop, KeyEffect, ShardEffect, ShardKeyName, encoded};
use crate::head::{HeadValue, HeldPops, KeyHead, TreeRoot};
use crate::names::{
    ANSWER, CACHE_COUNTS, CACHE_QUEUE, CALLER, EXPIRY, GARBAGE, HEAD, HELD, PAGE, POSITION,
    row_name,
};
use crate::page::TreePage;
use crate::rows::{LayeredRows, NameHash};
use crate::span_table::SpanTable;
use crate::tree::CountedTree;

pub(crate) const DATABASES: usize = shard_scope::OTHER_KEYS as usize + 1;

/// The count of writes has the generation above so many bits.
pub(crate) const WRITE_BITS: u32 = 44;

/// At least so many of the latest deletions are known exactly.
const KNOWN_DELETIONS: usize = if cfg!(test) { 8 } else { 1 << 15 };

/// All that a shard knows beside its rows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ShardTotals {
    pub(crate) last_entry: EntryName,
    /// The number of effects so far.
    pub(crate) writes: u64,
    /// That number at the latest creation of a key.
    pub(crate) last_creation: u64,
    /// The latest id of a tree or a page.
    ids: u64,
    /// The hash of the table of caches, once there has been one.
    pub(crate) cache_table: Option<u64>,
    /// The same for the table of the keys that the shard serves.
    pub(crate) key_table: Option<u64>,
    pub(crate) sharing: SharingTotals,
    /// The keys that this process has removed as a leader. They are here to be taken back with their effects.
    #[serde(skip)]
    pub(crate) expired: u64,
    #[serde(skip)]
    pub(crate) evicted: u64,
    pub(crate) databases: [DatabaseTotals; DATABASES],
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DatabaseTotals {
    /// The number of flushes so far. It is a part of the name of each row.
    generation: u64,
    pub(crate) keys: u64,
    pub(crate) expiring: u64,
}

/// A key with its head.
pub(crate) struct LoadedKey {
    pub(crate) name: ShardKeyName,
    pub(crate) head: KeyHead,
}

/// The count of writes at the latest deletion of each key, so that `WATCH` notices a key that came and went.
#[derive(Default)]
struct RecentDeletions {
    recent: HashMap<KeyHash, u64>,
    older: HashMap<KeyHash, u64>,
    /// Any key may have been deleted at this count.
    forgotten: u64,
}

pub(crate) struct ShardData {
    pub(crate) rows: LayeredRows,
    pub(crate) totals: ShardTotals,
    pub(crate) caches: LoadedCaches,
    /// The table that was read last, after the hash of its row.
    spans: (u64, Rc<SpanTable>),
    pub(crate) served: (u64, Rc<ServedKeys>),
    deletions: RecentDeletions,
    /// The latest name of a head. Reusing it saves each command an allocation.
    head_row: Vec<u8>,
}

impl RecentDeletions {
    fn note(&mut self, row: &[u8], writes: u64) {
        self.recent.insert(KeyHash::of(row), writes);
        if self.recent.len() >= KNOWN_DELETIONS {
            let dropped = std::mem::replace(&mut self.older, take(&mut self.recent));
            self.forgotten = dropped.into_values().fold(self.forgotten, u64::max);
        }
    }

    fn latest(&self, row: &[u8]) -> u64 {
        let hash = KeyHash::of(row);
        let known = self.recent.get(&hash).or_else(|| self.older.get(&hash));
        known.map_or(self.forgotten, |writes| self.forgotten.max(*writes))
    }
}

impl ShardData {
    pub(crate) fn new(rows: LayeredRows, totals: &ShardTotals) -> Self {
        let deletions = RecentDeletions {
            forgotten: totals.last_creation,
            ..RecentDeletions::default()
        };
        Self {
            rows,
            totals: *totals,
            caches: LoadedCaches::default(),
            spans: Default::default(),
            served: Default::default(),
            deletions,
            head_row: Vec::new(),
        }
    }

    pub(crate) fn database(&self, number: u8) -> DatabaseTotals {
        let totals = self.totals.databases.get(usize::from(number));
        totals.copied().unwrap_or_default()
    }

    /// The number of keys in each database, and the number of those that expire.
    pub(crate) fn key_counts(&self) -> [(u64, u64); DATABASES] {
        self.totals.databases.map(|it| (it.keys, it.expiring))
    }

    /// What the names of a database's rows of this kind begin with.
    pub(crate) fn start_of(&self, kind: u8, database: u8) -> [u8; 10] {
        let mut start = [kind, database, 0, 0, 0, 0, 0, 0, 0, 0];
        let [_, _, generation @ ..] = &mut start;
        *generation = self.database(database).generation.to_be_bytes();
        start
    }

    /// The name of the row that has a key's head.
    pub(crate) fn head_name(&self, database: u8, key: &[u8]) -> Bytes {
        row_name(&self.start_of(HEAD, database), &[], key)
    }

    pub(crate) fn head_hash(&mut self, database: u8, key: &[u8]) -> NameHash {
        self.name_head(database, key);
        NameHash::of(&self.head_row)
    }

    fn name_head(&mut self, database: u8, key: &[u8]) {
        let start = self.start_of(HEAD, database);
        self.head_row.clear();
        self.head_row.extend_from_slice(&start);
        self.head_row.extend_from_slice(key);
    }

    pub(crate) fn load(&mut self, name: ShardKeyName) -> LoadedKey {
        self.name_head(name.database, &name.key);
        let row = self.rows.get(&self.head_row);
        let head = row.map_or_else(KeyHead::default, |bytes| {
            KeyHead::decode(bytes).unwrap_or_else(|| self.rows.source.unreadable("a key"))
        });
        LoadedKey { name, head }
    }

    fn store(&mut self, key: &LoadedKey) {
        self.name_head(key.name.database, &key.name.key);
        self.rows.put(&self.head_row, key.head.encode());
    }

    /// The count of writes up to which a key may have changed.
    pub(crate) fn last_change(&self, key: &LoadedKey) -> u64 {
        if key.head.value.is_some() {
            return key.head.version;
        }
        let row = self.head_name(key.name.database, &key.name.key);
        // A deletion that was taken back may lie beyond the present.
        self.deletions.latest(&row).min(self.totals.writes)
    }

    fn tree_start(&self, database: u8, id: u64) -> [u8; 18] {
        let mut start = [0; 18];
        let (of_database, of_tree) = start.split_at_mut(10);
        of_database.copy_from_slice(&self.start_of(PAGE, database));
        of_tree.copy_from_slice(&id.to_be_bytes());
        start
    }

    pub(crate) fn entries(&mut self, database: u8, root: &TreeRoot) -> ValueEntries<'_> {
        let tree = CountedTree {
            start: self.tree_start(database, root.id),
            rows: &mut self.rows,
            ids: &mut self.totals.ids,
            root: root.page.clone(),
            room: usize::MAX,
        };
        ValueEntries { of: root.of, tree }
    }

    pub(crate) fn held_pop(&mut self, caller: u64, pop: u64) -> Option<HeldPop> {
        let row = self.rows.get(&row_name(&[HELD], &[caller, pop], &[]))?;
        Some(rmp_serde::from_slice(&row).unwrap_or_else(|_| self.rows.source.unreadable("a pop")))
    }

    /// The default stands for a row that is absent.
    pub(crate) fn decoded<T: Default + for<'a> Deserialize<'a>>(&mut self, name: &[u8]) -> T {
        self.rows.get(name).map_or_default(|row| {
            rmp_serde::from_slice(&row).unwrap_or_else(|_| self.rows.source.unreadable("a table"))
        })
    }

    pub(crate) fn apply(&mut self, effect: ShardEffect) {
        if let ShardEffect::OnKey(name, effect) = effect {
            let mut key = self.load_for(name, &effect);
            return self.change(&mut key, effect);
        }
        self.totals.writes += 1;
        let writes = self.totals.writes;
        match effect {
            ShardEffect::OnKey(..) => {}
            ShardEffect::Rename(from, to) => self.rename(from, to),
            ShardEffect::Flush(database) => self.flush(database),
            ShardEffect::OpenCaller => self.mark(&row_name(&[CALLER], &[writes], &[]), true),
            ShardEffect::OpenGuest => {
                (self.rows).put(
                    &row_name(&[CALLER], &[writes], &[]),
                    Some(Bytes::from_static(&[1])),
                );
            }
            ShardEffect::Sharing(effect) => self.apply_to_sharing(effect),
            ShardEffect::EndCaller(caller) => {
                self.mark(&row_name(&[CALLER], &[caller], &[]), false);
                self.discard(&row_name(&[ANSWER], &[caller], &[]));
            }
            ShardEffect::Answered(caller, slot, answer) => {
                (self.rows).put(&row_name(&[ANSWER], &[caller, slot], &[]), Some(answer));
            }
            ShardEffect::Keyed(write) => write.store(&mut self.rows, writes),
            ShardEffect::Cache(effect) => self.apply_to_caches(effect),
            ShardEffect::KeyTable(table) => self.set_key_table(table),
            ShardEffect::Generation(number) => self.totals.writes = number << WRITE_BITS,
            ShardEffect::Hold(caller, pop) => self.hold(caller, pop),
            ShardEffect::Release(caller, pop) => self.release(caller, pop),
        }
    }

    /// Loads as much of a key as an effect needs.
    fn load_for(&mut self, name: ShardKeyName, effect: &KeyEffect) -> LoadedKey {
        let head = match effect {
            KeyEffect::Put(.., Some(replaced)) => replaced.stand_in(),
            KeyEffect::Edit(.., true) => KeyHead::default(),
            KeyEffect::Put(..)
            | KeyEffect::Edit(..)
            | KeyEffect::Remove(_)
            | KeyEffect::Renew(_)
            | KeyEffect::Former(_)
            | KeyEffect::Delete => return self.load(name),
        };
        LoadedKey { name, head }
    }

    /// Applies an effect on a key that is loaded already.
    pub(crate) fn change(&mut self, key: &mut LoadedKey, effect: KeyEffect) {
        self.totals.writes += 1;
        let head = match effect {
            KeyEffect::Put(value, media, expires, _) => {
                self.discard_pages(key);
                KeyHead {
                    expires,
                    value: Some(HeadValue::Plain(value, media)),
                    ..KeyHead::default()
                }
            }
            KeyEffect::Delete => {
                self.discard_pages(key);
                KeyHead::default()
            }
            KeyEffect::Former(record) => KeyHead {
                former: Some(record),
                ..key.head.clone()
            },
            KeyEffect::Renew(expires) => KeyHead {
                expires,
                former: self.renewed_record(&key.head, expires),
                ..key.head.clone()
            },
            KeyEffect::Edit(of, changes, _) => self.edited(key, of, |it| it.edit(&changes)),
            KeyEffect::Remove(places) => {
                let of = key.head.root().map_or(ValueType::List, |root| root.of);
                self.edited(key, of, |entries| entries.remove(places))
            }
        };
        self.replace(key, head);
    }

    fn edited(
        &mut self,
        key: &LoadedKey,
        of: ValueType,
        edit: impl FnOnce(&mut ValueEntries<'_>),
    ) -> KeyHead {
        let mut root = key.head.root().cloned().unwrap_or_else(|| {
            self.totals.ids += 1;
            TreeRoot {
                of,
                id: self.totals.ids,
                page: TreePage::default(),
            }
        });
        let mut entries = self.entries(key.name.database, &root);
        edit(&mut entries);
        root.page = entries.tree.root;
        let value = (root.page.count() > 0).then_some(HeadValue::Entries(root));
        KeyHead {
            version: 0,
            former: None,
            expires: key.head.expires.filter(|_| value.is_some()),
            held: key.head.held.filter(|_| of == ValueType::List),
            value,
        }
    }

    /// Stores the next version of a key, and keeps the counts and the orders of its database.
    fn replace(&mut self, key: &mut LoadedKey, mut head: KeyHead) {
        head.version = self.totals.writes;
        if let Some(part) = self.cache_part_of(&key.name) {
            self.count_cached(part, key, &head);
        }
        let (database, name) = (key.name.database, &key.name.key);
        let mut totals = self.database(database);
        let exists = head.value.is_some();
        if exists != key.head.value.is_some() {
            let start = self.start_of(POSITION, database);
            self.mark(&row_name(&start, &[key.name.position()], name), exists);
            if exists {
                totals.keys += 1;
                self.totals.last_creation = self.totals.writes;
            } else {
                totals.keys -= 1;
                let row = self.head_name(database, name);
                self.deletions.note(&row, self.totals.writes);
            }
        }
        if head.expires != key.head.expires {
            let start = self.start_of(EXPIRY, database);
            if let Some(old) = key.head.expires {
                totals.expiring -= 1;
                self.mark(&row_name(&start, &[old], name), false);
            }
            if let Some(new) = head.expires {
                totals.expiring += 1;
                self.mark(&row_name(&start, &[new], name), true);
            }
        }
        self.set_database(database, totals);
        key.head = head;
        self.store(key);
    }

    fn set_database(&mut self, number: u8, totals: DatabaseTotals) {
        if let Some(own) = self.totals.databases.get_mut(usize::from(number)) {
            *own = totals;
        }
    }

    fn mark(&mut self, name: &[u8], is_there: bool) {
        self.rows.put(name, is_there.then(Bytes::new));
    }

    /// Has the rows with this beginning removed, once a checkpoint no longer needs them.
    fn discard(&mut self, start: &[u8]) {
        self.mark(&row_name(&[GARBAGE], &[], start), true);
    }

    fn discard_pages(&mut self, key: &LoadedKey) {
        if let Some(root) = key.head.root().filter(|root| root.page.height() > 0) {
            self.discard(&self.tree_start(key.name.database, root.id));
        }
    }

    /// Held elements stay under the old name, where they may return.
    fn rename(&mut self, from: ShardKeyName, key: Bytes) {
        let database = from.database;
        let mut source = self.load(from);
        let mut target = self.load(ShardKeyName { database, key });
        let moved = KeyHead {
            held: None,
            ..source.head.clone()
        };
        let left = KeyHead {
            held: source.head.held,
            ..KeyHead::default()
        };
        self.discard_pages(&target);
        self.replace(&mut source, left);
        self.replace(&mut target, moved);
    }

    fn flush(&mut self, database: u8) {
        for kind in [HEAD, PAGE, POSITION, EXPIRY, CACHE_COUNTS, CACHE_QUEUE] {
            self.discard(&self.start_of(kind, database));
        }
        let emptied = DatabaseTotals {
            generation: self.database(database).generation + 1,
            ..DatabaseTotals::default()
        };
        self.set_database(database, emptied);
        self.deletions.forgotten = self.deletions.forgotten.max(self.totals.last_creation);
    }

    fn hold(&mut self, caller: u64, pop: HeldPop) {
        let id = self.totals.writes;
        (self.rows).put(&row_name(&[HELD], &[caller, id], &[]), Some(encoded(&pop)));
        let mut list = self.load(pop.list);
        let none = HeldPops {
            first: id,
            count: 0,
        };
        list.head.held.get_or_insert(none).count += 1;
        self.store(&list);
    }

    fn release(&mut self, caller: u64, id: u64) {
        let Some(pop) = self.held_pop(caller, id) else {
            return;
        };
        self.mark(&row_name(&[HELD], &[caller, id], &[]), false);
        let mut list = self.load(pop.list);
        if let Some(mut held) = list.head.held.filter(|held| held.first <= id) {
            held.count -= 1;
            list.head.held = Some(held).filter(|held| held.count > 0);
            self.store(&list);
        }
    }
}
