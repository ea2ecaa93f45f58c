//! What a request does with a key under a cache rule: it notes its use, and is refused if it adds to a full cache.

use quorate_core::dynamo::key::{KeyHash, fmix64};

use crate::data::LoadedKey;
use crate::effect::ShardKeyName;
use crate::request::{RequestStop, RunningRequest};

/// A request's writes to full caches.
#[derive(Default)]
pub(crate) struct CacheGrowth {
    /// The keys that it has added to.
    grown: Vec<ShardKeyName>,
    /// The next write to this key only moves something within its cache.
    move_target: Option<ShardKeyName>,
}

fn hash_of(name: &ShardKeyName) -> u64 {
    KeyHash::of(&name.key).as_u64() ^ fmix64(name.database.into())
}

impl RunningRequest {
    #[inline]
    pub(crate) fn note_use(&mut self, key: &LoadedKey) {
        let data = &mut self.state.data;
        if data.cache_part_of(&key.name).is_some()
            && key.head.value.is_some()
            && !self.notes.is_listing
        {
            (self.around.uses()).note(hash_of(&key.name), data.totals.writes);
        }
    }

    /// The count of writes at a key's latest use, or 0 if this node knows of none.
    pub(crate) fn last_use(&self, name: &ShardKeyName) -> u64 {
        self.around.uses().last_use(hash_of(name))
    }

    fn full_cache_of(&mut self, name: &ShardKeyName) -> Option<usize> {
        self.full_caches.first()?;
        let cache = self.state.data.cache_part_of(name)?.cache;
        self.full_caches.contains(&cache).then_some(cache)
    }

    /// Announces a write to `to` whose content then leaves `from`. That needs no space within one cache, unless the
    /// request has added the content itself.
    pub(crate) fn expect_move(&mut self, from: &ShardKeyName, to: &ShardKeyName) {
        let cache = self.full_cache_of(to);
        let is_free = cache.is_some()
            && cache == self.full_cache_of(from)
            && !self.notes.growth.grown.contains(from);
        self.notes.growth.move_target = is_free.then(|| to.clone());
    }

    /// Notes a write that may have added to a key.
    pub(crate) fn note_growth(&mut self, name: &ShardKeyName) {
        if self.full_cache_of(name).is_some() {
            let CacheGrowth { grown, move_target } = &mut self.notes.growth;
            if move_target.take().as_ref() != Some(name) && grown.last() != Some(name) {
                grown.push(name.clone());
            }
        }
    }

    /// Stops a request that has added to a key of a full cache, unless it has also deleted that key.
    pub(crate) fn check_growth(&mut self) {
        while let Some(name) = self.notes.growth.grown.pop() {
            if self.state.data.load(name).head.value.is_some() {
                return self.stop(RequestStop::CacheFull);
            }
        }
    }
}
