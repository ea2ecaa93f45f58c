//! Remembers that the disks, or a full cache, have refused a write.
//!
//! Commands that wait for the same key are one write, and transactions on the same keys share a commit.
//! A refusal would fail all of them, also those that need no space. So after one they run separately.

use std::cell::Cell;
use std::time::Duration;

use tokio::time::Instant;

use super::protocol::failures::failure_reply;
use super::protocol::reply::RespReply;
use crate::actors::requests::request::{Applied, Failure};
use crate::dynamo::eviction::CacheRefusal;

/// How long after the last refusal they do.
const SEPARATE_FOR: Duration = Duration::from_secs(10);

thread_local! {
    /// The time of the last refusal on this worker.
    static REFUSED: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Remembers a failure, if a lack of space has caused it.
pub(super) fn note_failure(failure: &Failure) {
    if matches!(failure, Failure::StorageFull(_) | Failure::CacheFull(_)) {
        REFUSED.set(Some(Instant::now()));
    }
}

/// Whether the disks have refused a write recently.
pub(super) fn is_short() -> bool {
    REFUSED.get().is_some_and(|at| at.elapsed() < SEPARATE_FOR)
}

/// Whether this error says that space is short, and with this outcome.
pub(super) fn is_refusal(error: &RespReply, applied: Applied) -> bool {
    let of_cache = [CacheRefusal::Overfull, CacheRefusal::Tombstones].map(Failure::CacheFull);
    let mut refusals = of_cache.into_iter().chain([Failure::StorageFull(applied)]);
    refusals.any(|it| it.applied() == applied && *error == failure_reply(&it))
}
