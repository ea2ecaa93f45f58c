//! The keys whose local records may have an intent or a verdict. The set is kept only in memory: each commit adds to it,
//! and so does the scan of all records at a start.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::dynamo::key::Key;

/// Cheap to clone; the clones share their keys.
#[derive(Debug, Clone, Default)]
pub struct OpenKeys(Arc<Mutex<BTreeSet<Key>>>);

impl OpenKeys {
    /// The record must be readable already, or a look after [`Self::take`] could miss it.
    pub fn note(&self, key: &Key) {
        self.lock().insert(key.detached());
    }

    /// Removes and returns the keys that were noted since the last call.
    pub fn take(&self) -> BTreeSet<Key> {
        std::mem::take(&mut self.lock())
    }

    fn lock(&self) -> MutexGuard<'_, BTreeSet<Key>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
