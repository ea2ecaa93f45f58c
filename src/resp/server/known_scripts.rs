//! The scripts that a node knows by their hashes.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use crate::limits::SCRIPT_BYTES;
use crate::resp::lua;
use crate::resp::protocol::arguments::Parsed;
use crate::resp::protocol::reply::RespReply;

/// At this size a node forgets the scripts that it has seen. Clients of EVAL then send theirs again.
const KEPT_BYTES: usize = 2 * 1024 * 1024;

/// Each source by its hash, with the result of [`KnownScripts::passes`].
type Sources = HashMap<Bytes, (Bytes, Option<bool>)>;

/// The scripts that this node has seen, and their size.
#[derive(Debug, Default)]
pub struct KnownScripts(Mutex<(Sources, usize)>);

impl KnownScripts {
    fn lock(&self) -> MutexGuard<'_, (Sources, usize)> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(in crate::resp) fn source(&self, hash: &[u8]) -> Option<Bytes> {
        self.lock().0.get(hash).map(|(source, _)| source.clone())
    }

    /// Whether a script is known and passes a check of its source, which must always be the same one.
    pub(in crate::resp) fn passes(&self, hash: &[u8], check: fn(&[u8]) -> bool) -> bool {
        let sources = &mut self.lock().0;
        let script = sources.get_mut(hash);
        script.is_some_and(|(source, result)| *result.get_or_insert_with(|| check(source)))
    }

    pub(in crate::resp) fn forget_all(&self) {
        *self.lock() = Default::default();
    }

    /// Keeps a script if it compiles, and returns its hash.
    pub(in crate::resp) fn remember(&self, source: &[u8]) -> Parsed<Bytes> {
        if source.len() > SCRIPT_BYTES {
            let bytes = source.len();
            return Err(RespReply::error(format!(
                "UNSUPPORTED the script has {bytes} bytes; the limit is {SCRIPT_BYTES}"
            )));
        }
        let hash = Bytes::from(lua::sha1_hex(source));
        if !self.lock().0.contains_key(&hash) {
            lua::check(source)?;
            let mut known = self.lock();
            if known.1 > KEPT_BYTES {
                *known = Default::default();
            }
            known.1 += 160 + source.len();
            known
                .0
                .insert(hash.clone(), (Bytes::copy_from_slice(source), None));
        }
        Ok(hash)
    }
}
