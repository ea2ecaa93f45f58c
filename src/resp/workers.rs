//! The strong prefixes from which clients of this node take jobs.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::clock::monotonic;

/// How long a prefix counts as worked after the last connection that has popped there has closed.
const WORKED_TIME: Duration = Duration::from_hours(1);

/// A connection's share in a worked prefix.
pub(super) type WorkerMark = Arc<str>;

/// The worked prefixes. Each is shared with the open connections that have popped there.
#[derive(Debug, Default)]
pub struct WorkedPrefixes {
    /// Each with the time at which the last of them has closed.
    prefixes: Mutex<BTreeMap<WorkerMark, Instant>>,
    has_any: AtomicBool,
}

impl WorkedPrefixes {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<WorkerMark, Instant>> {
        self.prefixes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes a pop of the connection that has these marks.
    pub(super) fn note(&self, prefix: &str, marks: &mut Vec<WorkerMark>) {
        if !marks.iter().any(|mark| **mark == *prefix) {
            let mut prefixes = self.lock();
            let entry = prefixes.entry(prefix.into()).insert_entry(monotonic());
            marks.push(entry.key().clone());
            self.has_any.store(true, Relaxed);
        }
    }

    /// Notes that a connection with these marks has closed.
    pub(super) fn release(&self, marks: Vec<WorkerMark>) {
        for mark in marks {
            self.lock().insert(mark, monotonic());
        }
    }

    /// Whether no client has ever popped.
    pub(super) fn is_empty(&self) -> bool {
        !self.has_any.load(Relaxed)
    }

    pub(super) fn has(&self, prefix: &str) -> bool {
        self.lock()
            .get_key_value(prefix)
            .is_some_and(|(mark, closed)| {
                Arc::strong_count(mark) > 1 || monotonic() < *closed + WORKED_TIME
            })
    }
}
