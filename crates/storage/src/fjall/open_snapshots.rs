//! Ends the snapshots of a database when it closes. A cursor deletes the files of merged tables
//! when it is dropped, which must not happen under a reopened database.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use super::closed;
use crate::EngineSnapshot;

/// The cursors of one snapshot; `None` once the database is closed.
type Cursors = Mutex<Option<EngineSnapshot>>;

/// The snapshots of an open database. Dropping this ends them.
#[derive(Default)]
pub(super) struct OpenSnapshots(Mutex<Vec<Weak<Cursors>>>);

impl OpenSnapshots {
    /// Wraps a snapshot, so that it fails once the database has closed.
    pub(super) fn register(&self, snapshot: EngineSnapshot) -> EngineSnapshot {
        let (cursors, mut open) = (Arc::new(Mutex::new(Some(snapshot))), locked(&self.0));
        open.retain(|cursors| cursors.strong_count() > 0);
        open.push(Arc::downgrade(&cursors));
        Box::new(std::iter::from_fn(move || {
            match locked(&cursors).as_mut() {
                Some(snapshot) => snapshot.next(),
                None => Some(Err(closed())),
            }
        }))
    }
}

impl Drop for OpenSnapshots {
    fn drop(&mut self) {
        for cursors in locked(&self.0).iter().filter_map(Weak::upgrade) {
            *locked(&cursors) = None;
        }
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
