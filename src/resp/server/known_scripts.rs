//! The scripts that a node knows by their hashes.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use crate::commands::arguments::Parsed;
use crate::commands::lua;

/// At this size a node forgets the scripts that it has seen. Clients of EVAL then send theirs again.
const KEPT_BYTES: usize = 2 * 1024 * 1024;

/// Each script by its hash.
type Sources = HashMap<Bytes, Bytes>;

/// The scripts that this node has seen, and their size.
#[derive(Debug, Default)]
pub struct KnownScripts(Mutex<(Sources, usize)>);

impl KnownScripts {
    fn lock(&self) -> MutexGuard<'_, (Sources, usize)> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(in crate::resp) fn source(&self, hash: &[u8]) -> Option<Bytes> {
        self.lock().0.get(hash).cloned()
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
            known.0.insert(hash.clone(), Bytes::copy_from_slice(source));
        }
        Ok(hash)
    }
}
