//! Finds the keys that are too large to be read with one command.

use std::io;

use super::{RedisSource, SourceKey};
use crate::cli::import::parts::KeyRoom;
use crate::client::redis::RedisValue;
use crate::limits::{ENTRIES_BYTES, ENTRIES_MAX, REDIS_BUFFER_BYTES, VALUE_BYTES};

const NEEDS_RULE: &str =
    "a key over 8 MiB or 100000 entries is copied only to a prefix of `quorate strong set`";

fn exceeds(answer: &RedisValue, most: usize) -> bool {
    matches!(answer, RedisValue::Integer(number) if number.unsigned_abs() > most as u64)
}

impl SourceKey {
    /// The plural name of this key's type, and the size limits for that type.
    fn limits(&self) -> (&'static str, String) {
        self.of.map_or(("strings", "1 MiB".to_owned()), |of| {
            let [keys, entries] = of.form().redis_nouns;
            (keys, format!("8 MiB or {ENTRIES_MAX} {entries}"))
        })
    }

    /// Why no ordinary key can hold it, if it is too large.
    pub(super) fn excess(&self) -> String {
        let (kind, limits) = self.limits();
        format!("{kind} over {limits}")
    }
}

impl RedisSource {
    /// Keeps a key for a reading of its own.
    pub(super) fn too_large(&mut self, key: &SourceKey) {
        self.too_large.push(key.clone());
    }

    /// Why the cluster cannot hold such a key; `None` if it can. `reason` is the one for an ordinary key.
    pub(in crate::cli::import) async fn misfit(
        &mut self,
        name: &[u8],
        room: KeyRoom,
        reason: String,
    ) -> io::Result<Option<String>> {
        let length = self.call(&[b"STRLEN", name]).await?;
        let is_string = exceeds(&length, 0);
        Ok(if is_string {
            let most = if room.takes_parts {
                room.string_bytes
            } else {
                VALUE_BYTES
            };
            exceeds(&length, most).then(|| format!("strings over {} MiB", most >> 20))
        } else {
            (!room.takes_parts).then_some(reason)
        })
    }

    pub(super) fn skip_too_large(&mut self, key: &SourceKey, reason: String) {
        self.tally
            .send_modify(|tally| tally.notes.extend(key.of.map(|_| NEEDS_RULE)));
        self.leave_out(reason, &key.name);
    }

    /// Counts the strings that no key can hold, and those that have half of that length or more.
    pub(super) async fn measure_long_strings(&mut self) -> io::Result<()> {
        let mut keys = std::mem::take(&mut self.too_large);
        keys.retain(|key| key.of.is_none());
        let lengths = keys.iter().map(|key| vec![&b"STRLEN"[..], &key.name]);
        let megabytes = REDIS_BUFFER_BYTES >> 20;
        for (key, length) in keys.iter().zip(self.each(lengths).await?) {
            if exceeds(&length, REDIS_BUFFER_BYTES) {
                self.leave_out(format!("strings over {megabytes} MiB"), &key.name);
            } else if exceeds(&length, REDIS_BUFFER_BYTES / 2 - 1) {
                self.tally.send_modify(|tally| {
                    let near =
                        (tally.near_limits).entry(format!("strings may have {megabytes} MiB"));
                    near.or_default().add(&key.name, self.selected);
                });
            }
        }
        Ok(())
    }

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
            } else {
                kept.push(key);
            }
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
