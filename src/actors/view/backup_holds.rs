//! Keeps data in place while the nodes of a cluster take their snapshots for a backup.
//!
//! The snapshots are not simultaneous. A hint could reach its target after the target's snapshot,
//! and be dropped before the holder's. So a backup first takes a hold on every node, and only then
//! asks for the snapshots. A node with a hold forgets nothing that it has handed over.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, sleep};

/// A hold ends after this time if no snapshot was taken.
pub const HOLD_TIME: Duration = Duration::from_secs(30);
/// The most holds at once.
const MAX_HOLDS: usize = 16;
/// The polling interval of waiting work.
const POLL: Duration = Duration::from_millis(50);

/// The end of each hold, by its id. The clones share them.
#[derive(Debug, Clone, Default)]
pub struct BackupHolds(Arc<Mutex<BTreeMap<u64, Instant>>>);

impl BackupHolds {
    /// Begins a hold that lasts at most for `time`, and returns its id; `None` if there are too many. The id is random, so that a
    /// hold is unknown after a restart.
    pub fn begin(&self, time: Duration) -> Option<u64> {
        let (mut holds, id) = (self.in_force(), fastrand::u64(..));
        (holds.len() < MAX_HOLDS).then(|| {
            holds.insert(id, Instant::now() + time);
            id
        })
    }

    /// Ends a hold, and returns whether it was in force until now.
    pub fn end(&self, id: u64) -> bool {
        self.in_force().remove(&id).is_some()
    }

    /// Waits until there is no hold. Call it after the receivers have acknowledged some data, and
    /// before forgetting that data.
    pub async fn released(&self) {
        while self.is_any() {
            sleep(POLL).await;
        }
    }

    pub fn is_any(&self) -> bool {
        !self.in_force().is_empty()
    }

    fn in_force(&self) -> MutexGuard<'_, BTreeMap<u64, Instant>> {
        let mut holds = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        holds.retain(|_, end| *end > Instant::now());
        holds
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn holds_are_limited_in_number_and_time_and_end_once() {
        let (holds, start) = (BackupHolds::default(), Instant::now());
        let ids: Vec<u64> = std::iter::from_fn(|| holds.begin(HOLD_TIME)).collect();
        assert_eq!(ids.len(), MAX_HOLDS);
        assert!(holds.end(ids[0]) && !holds.end(ids[0]));
        holds.released().await;
        assert_eq!(start.elapsed(), HOLD_TIME);
        assert!(!holds.end(ids[1]));
    }
}
