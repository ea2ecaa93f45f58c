//! Copies keys for a site that the outbox cannot bring up to date, while their requests go on.
//!
//! The site gets every effect since the copy began, and pieces of the keys between those. So what it has of a key is
//! always a part of that key's value, and the pieces add the rest. No snapshot is held.

use bytes::Bytes;
use quorate_core::dynamo::shard_scope::OTHER_KEYS;

use super::messages::{CopyCursor, SharedChange, SharedEffect};
use crate::effect::{ShardKeyName, append_encoded};
use crate::head::HeadValue;
use crate::request::RunningRequest;
use crate::span_table::{SpanTable, longest_prefix};

/// A piece ends at about this size. All clients wait meanwhile, so each key and each name that it has read counts too.
const PIECE_BYTES: usize = if cfg!(test) { 2 << 10 } else { 1 << 20 };
const KEY_BYTES: usize = 512;
const NAME_BYTES: usize = 64;

const PAGE_KEYS: usize = 256;

/// The keys that a pull asks for: the beginning of each span, and whether it is wanted.
#[derive(Debug, Clone, serde::Serialize, serde::Deserialize)]
pub(super) struct PulledKeys(Vec<(ShardKeyName, bool)>);

impl PulledKeys {
    pub(super) fn of(table: &SpanTable, wanted: &[bool]) -> Self {
        Self(
            table
                .starts()
                .cloned()
                .zip(wanted.iter().copied())
                .collect(),
        )
    }

    pub(super) fn marks(&self) -> Vec<bool> {
        self.0.iter().map(|it| it.1).collect()
    }

    pub(super) fn has(&self, name: &ShardKeyName) -> bool {
        let place = longest_prefix(self.0.iter().map(|it| &it.0), name);
        place.and_then(|it| self.0.get(it)).is_some_and(|it| it.1)
    }

    pub(super) fn has_all_of(&self, database: u8) -> bool {
        let key = Bytes::new();
        let mut spans = self.0.iter().filter(|it| it.0.database == database);
        self.has(&ShardKeyName { database, key }) && spans.all(|it| it.1)
    }

    /// The next page of its keys from a database and a position on, and the number of names that were read for it.
    pub(super) fn page(
        &self,
        request: &RunningRequest,
        next: &mut (u8, u64),
    ) -> (Vec<ShardKeyName>, usize) {
        let (database, position) = *next;
        let (keys, following) = if self.0.iter().any(|it| it.1 && it.0.database == database) {
            request.keys_from(database, position, PAGE_KEYS)
        } else {
            (Vec::new(), 0)
        };
        *next = (database + u8::from(following == 0), following);
        let read = keys.len();
        let names = keys.into_iter().map(|key| ShardKeyName { database, key });
        (names.filter(|it| self.has(it)).collect(), read)
    }
}

impl CopyCursor {
    /// What is missing of a renamed key is now missing under its new name.
    pub(super) fn note_rename(&mut self, from: &ShardKeyName, to: ShardKeyName) {
        let is_ahead = (from.database, from.position()) >= self.next;
        if let Some(after) = (self.unfinished.remove(from)).or(is_ahead.then(Bytes::new)) {
            self.unfinished.insert(to, after);
        }
    }

    /// Appends the next piece. Returns `None` if it is the last one.
    pub(super) fn add_piece(
        mut self,
        request: &mut RunningRequest,
        wanted: &PulledKeys,
        effects: &mut Vec<u8>,
    ) -> Option<Self> {
        let (before, mut read) = (effects.len(), 0);
        while let Some(room) = PIECE_BYTES.checked_sub(effects.len() - before + read) {
            if let Some((name, after)) = self.unfinished.pop_first() {
                read += KEY_BYTES;
                let rest = add_part(request, &name, (&after, room), effects);
                self.unfinished.extend(rest.map(|after| (name, after)));
            } else if self.next.0 <= OTHER_KEYS {
                let (names, count) = wanted.page(request, &mut self.next);
                (self.unfinished).extend(names.into_iter().map(|it| (it, Bytes::new())));
                read += count * NAME_BYTES;
            } else {
                return None;
            }
        }
        Some(self)
    }
}

/// Appends a string, or the entries after a key of the tree that fit the room. Returns the last one's key if more follow.
fn add_part(
    request: &mut RunningRequest,
    name: &ShardKeyName,
    (after, room): (&Bytes, usize),
    effects: &mut Vec<u8>,
) -> Option<Bytes> {
    let head = request.state.data.load(name.clone()).head;
    let mut add = |it| append_encoded(effects, &SharedEffect::OnKey(name.clone(), it));
    match head.value? {
        HeadValue::Plain(value, media) => {
            add(SharedChange::Put(value, media, head.expires));
            None
        }
        HeadValue::Entries(tree) => {
            let mut entries = request.state.data.entries(name.database, &tree);
            let (found, rest) = entries.following(after, room);
            let changes = found
                .into_iter()
                .map(|(name, content)| (name, Some(content)));
            add(SharedChange::Edit(tree.of, changes.collect()));
            add(SharedChange::Renew(head.expires));
            rest
        }
    }
}
