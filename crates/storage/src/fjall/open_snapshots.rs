//! Ends the snapshots of a database when it closes. A cursor deletes the files of merged tables
//! when it is dropped, which must not happen under a reopened database.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use super::closed;
use crate::EngineError;

type Cursors<T> = Box<dyn Iterator<Item = Result<T, EngineError>> + Send>;

/// The cursors of one snapshot, whatever their items.
trait OpenCursors: Send + Sync {
    fn close(&self);
}

impl<T> OpenCursors for Mutex<Option<Cursors<T>>> {
    fn close(&self) {
        *locked(self) = None;
    }
}

/// The snapshots of an open database. Dropping this ends them.
#[derive(Default)]
pub(super) struct OpenSnapshots(Mutex<Vec<Weak<dyn OpenCursors>>>);

impl OpenSnapshots {
    /// Wraps a snapshot, so that it fails once the database has closed.
    pub(super) fn register<T: 'static>(&self, snapshot: Cursors<T>) -> Cursors<T> {
        let (cursors, mut open) = (Arc::new(Mutex::new(Some(snapshot))), locked(&self.0));
        open.retain(|cursors| cursors.strong_count() > 0);
        open.push(Arc::<Mutex<_>>::downgrade(&cursors));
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
            cursors.close();
        }
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
