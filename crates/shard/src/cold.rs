//! Fetches the heads of declared keys before their batch runs. Another thread loads them from a slow disk, and those in
//! memory are brought into the processor's cache.

use bytes::Bytes;
use quorate_commands::grants::KEY_BYTES;
use quorate_commands::table::find;

use crate::data::ShardData;
use crate::protocol::{ShardBatch, ShardCommand, ShardRequest};
use crate::rows::{RowChanges, SavedRows};

/// One load ends once it has this part of the cache. The leader reads the other rows itself.
const CACHE_SHARE: usize = 32;

/// The rows of more keys would push each other out of the processor's cache.
const PREFETCHED_KEYS: usize = 384;

/// The rows that a batch waits for.
pub(crate) struct ColdRows {
    names: Vec<Bytes>,
    most_bytes: usize,
}

fn keys_of(command: &ShardCommand) -> impl Iterator<Item = (u8, &Bytes)> {
    let row = find(&command.words).ok().into_iter();
    let keys = row.flat_map(|row| row.all_keys_of(&command.words));
    keys.map(|key| (command.database, key))
}

/// The first keys that some requests declare. It looks at no further request once it has `enough`.
fn declared_keys<'a>(
    requests: impl Iterator<Item = &'a ShardRequest>,
    enough: usize,
) -> Vec<(u8, &'a Bytes)> {
    let mut keys = Vec::with_capacity(enough.min(PREFETCHED_KEYS));
    for request in requests {
        if keys.len() >= enough {
            break;
        }
        match request {
            ShardRequest::Command(command) => keys.extend(keys_of(command)),
            ShardRequest::Transaction(watched, commands) => {
                keys.extend(watched.iter().map(|(name, _)| (name.database, &name.key)));
                keys.extend(commands.iter().flat_map(|it| keys_of(it)));
            }
            ShardRequest::OnKey(name, _) => keys.push((name.database, &name.key)),
            ShardRequest::Versioned(it) => keys.push((it.name.database, &it.name.key)),
            ShardRequest::List(_)
            | ShardRequest::Notices(_)
            | ShardRequest::Move(_)
            | ShardRequest::Sharing(_)
            | ShardRequest::KeyCounts
            | ShardRequest::CacheFigures
            | ShardRequest::Weigh(..)
            | ShardRequest::Settle(_) => {}
        }
    }
    keys
}

/// A look-up among a million keys waits for memory several times. For many keys at once, those waits overlap.
pub(crate) fn prefetch<'a>(requests: impl Iterator<Item = &'a ShardRequest>, data: &mut ShardData) {
    if data.rows.is_worth_prefetching() {
        let keys = declared_keys(requests, PREFETCHED_KEYS);
        let keys = keys.iter().take(PREFETCHED_KEYS);
        let hashes = Vec::from_iter(keys.map(|(database, key)| data.head_hash(*database, key)));
        data.rows.prefetch(&hashes);
    }
}

impl ColdRows {
    /// `None` if all are in memory.
    pub(crate) fn of(batch: &ShardBatch, data: &ShardData, cache_bytes: usize) -> Option<Self> {
        let keys = declared_keys(batch.requests.iter(), usize::MAX).into_iter();
        // A longer key is refused, and the store may not be able to look it up.
        let keys = keys.filter(|(_, key)| key.len() <= KEY_BYTES);
        let names = keys.map(|(database, key)| data.head_name(database, key));
        let mut names = Vec::from_iter(names.filter(|name| data.rows.is_cold(name)));
        names.sort_unstable();
        names.dedup();
        let most_bytes = cache_bytes / CACHE_SHARE;
        (!names.is_empty()).then_some(Self { names, most_bytes })
    }

    pub(crate) fn load(self, source: &dyn SavedRows) -> RowChanges {
        let mut rows = Vec::new();
        let mut bytes = 0;
        for name in self.names {
            let content = source.get(&name);
            bytes += name.len() + content.as_ref().map_or(0, Bytes::len);
            rows.push((name, content));
            if bytes >= self.most_bytes {
                break;
            }
        }
        rows
    }
}
