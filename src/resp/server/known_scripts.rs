//! The scripts that a node knows by their hashes.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use crate::commands::arguments::Parsed;
use crate::commands::lua;

/// At this size a node forgets the scripts that it has seen. Clients of EVAL then send theirs again.
const KEPT_BYTES: usize = 2 * 1024 * 1024;

/// At least one in so many calls of a script with one declared key goes to that key's owner.
const LONGEST_INTERVAL: u32 = 256;

#[derive(Debug, Default)]
struct KnownScript {
    source: Bytes,
    /// The result of [`KnownScripts::passes`].
    passes: Option<bool>,
    /// How many calls skip the owner after each one that goes there, and how many have done so since the last one.
    skips: u32,
    skipped: u32,
}

/// Each script by its hash.
type Sources = HashMap<Bytes, KnownScript>;

/// The scripts that this node has seen, and their size.
#[derive(Debug, Default)]
pub struct KnownScripts(Mutex<(Sources, usize)>);

impl KnownScripts {
    fn lock(&self) -> MutexGuard<'_, (Sources, usize)> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(in crate::resp) fn source(&self, hash: &[u8]) -> Option<Bytes> {
        self.lock().0.get(hash).map(|it| it.source.clone())
    }

    /// Whether a script is known and passes a check of its source, which must always be the same one.
    pub(in crate::resp) fn passes(&self, hash: &[u8], check: fn(&[u8]) -> bool) -> bool {
        let sources = &mut self.lock().0;
        let script = sources.get_mut(hash);
        script.is_some_and(|it| *it.passes.get_or_insert_with(|| check(&it.source)))
    }

    /// Whether this call of a script with one declared key should start as a transaction, because the key's owner
    /// would probably decline it. The attempt at the owner would wait for the key's lock, and delay its next holder.
    pub(in crate::resp) fn skips_owner(&self, hash: &[u8]) -> bool {
        self.lock().0.get_mut(hash).is_some_and(|it| {
            it.skipped = (it.skipped + 1) % (it.skips + 1);
            it.skipped > 0
        })
    }

    /// Records whether an owner has declined a script because it uses other keys. Each such call in a row doubles the
    /// interval between the calls that go to an owner.
    pub(in crate::resp) fn note_owner(&self, hash: &[u8], uses_other_keys: bool) {
        if let Some(it) = self.lock().0.get_mut(hash) {
            let more = (2 * it.skips + 1).min(LONGEST_INTERVAL - 1);
            it.skips = if uses_other_keys { more } else { 0 };
        }
    }

    pub(in crate::resp) fn forget_all(&self) {
        *self.lock() = Default::default();
    }

    /// Keeps a script if it compiles, and returns its hash.
    pub(in crate::resp) fn remember(&self, source: &[u8]) -> Parsed<Bytes> {
        lua::check_size(source)?;
        let hash = Bytes::from(lua::sha1_hex(source));
        if !self.lock().0.contains_key(&hash) {
            lua::check(source)?;
            let mut known = self.lock();
            if known.1 > KEPT_BYTES {
                *known = Default::default();
            }
            known.1 += 160 + source.len();
            known.0.entry(hash.clone()).or_default().source = Bytes::copy_from_slice(source);
        }
        Ok(hash)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_skips_its_owner_only_while_it_keeps_using_other_keys() {
        let scripts = KnownScripts::default();
        let hash = scripts.remember(b"return 1").unwrap();
        let calls_at_owner = |uses_other_keys| {
            let calls = (0..1024).filter(|_| !scripts.skips_owner(&hash));
            calls
                .map(|_| scripts.note_owner(&hash, uses_other_keys))
                .count()
        };
        assert_eq!([false, true, false].map(calls_at_owner), [1024, 11, 770]);
    }
}
