//! Leaves out the keys that are too large to be read with one command.

use std::io;

use super::{RedisSource, SourceKey};
use crate::client::redis::RedisValue;
use crate::limits::{ENTRIES_BYTES, ENTRIES_MAX, VALUE_BYTES};

fn exceeds(answer: &RedisValue, most: usize) -> bool {
    matches!(answer, RedisValue::Integer(number) if number.unsigned_abs() > most as u64)
}

impl RedisSource {
    /// A string may have 512 MiB, so it is measured before it is read.
    pub(super) async fn without_long_strings(
        &mut self,
        keys: Vec<SourceKey>,
    ) -> io::Result<Vec<SourceKey>> {
        let (strings, mut kept): (Vec<_>, Vec<_>) =
            keys.into_iter().partition(|key| key.of.is_none());
        let lengths = self
            .each(strings.iter().map(|key| vec![&b"STRLEN"[..], &key.name]))
            .await?;
        for (key, length) in strings.into_iter().zip(lengths) {
            if exceeds(&length, VALUE_BYTES) {
                self.too_large(&key);
                continue;
            } else if exceeds(&length, VALUE_BYTES / 2 - 1) {
                self.near_limit(&key);
            }
            kept.push(key);
        }
        Ok(kept)
    }

    /// The same for lists and streams. Redis only estimates their memory, so that may be well above the limit.
    pub(super) async fn without_long_queues(
        &mut self,
        keys: Vec<SourceKey>,
    ) -> io::Result<Vec<SourceKey>> {
        let (queues, mut kept): (Vec<_>, Vec<_>) =
            keys.into_iter().partition(|key| key.whole_read().is_some());
        let lengths = self
            .each(queues.iter().map(SourceKey::count_entries))
            .await?;
        let usage = queues
            .iter()
            .map(|key| vec![&b"MEMORY"[..], b"USAGE", &key.name]);
        let sizes = self.each(usage).await?;
        for ((key, length), size) in queues.into_iter().zip(lengths).zip(sizes) {
            if exceeds(&length, ENTRIES_MAX) || exceeds(&size, 4 * ENTRIES_BYTES) {
                self.too_large(&key);
            } else {
                kept.push(key);
            }
        }
        Ok(kept)
    }
}
