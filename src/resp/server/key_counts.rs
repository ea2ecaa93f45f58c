//! The latest count of the keys, for INFO.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::clock::monotonic;

/// Many clients send INFO when they connect, so keys are counted at most this often.
const KEPT_FOR: Duration = Duration::from_secs(2);

/// The line of each database that has keys.
pub(in crate::resp) type DatabaseLines = Vec<(u8, String)>;

/// The last count, if one has succeeded, and when the last attempt began.
#[derive(Debug, Default)]
pub struct KeyCounts(Mutex<(Option<DatabaseLines>, Option<Instant>)>);

impl KeyCounts {
    pub(in crate::resp) fn lock(&self) -> MutexGuard<'_, (Option<DatabaseLines>, Option<Instant>)> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the caller is to count anew.
    pub(in crate::resp) fn take_turn(&self) -> bool {
        let (began, now) = (&mut self.lock().1, monotonic());
        began.take_if(|began| now >= *began + KEPT_FOR);
        *began.get_or_insert(now) == now
    }
}
