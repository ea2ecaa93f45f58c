//! When a write may be sent to the other owners while its deciding owner still syncs it.
//!
//! The write then takes the time of one sync instead of two. But a deciding owner that crashes forgets a
//! dot that others have, and must not use it again, so it continues under a new writer. Each writer
//! stays in the record's clock permanently. So a record with many writers is synced first, and keeps
//! its writer after a crash.

use super::State;
use crate::dynamo::version::WriterId;

/// Crashes add writers to a record only up to this number.
pub const MAX_WRITERS_UNSYNCED: usize = 16;

impl State {
    /// Whether this state may leave its deciding owner before it is durable there. A record never loses a writer,
    /// so the same is true of all its earlier states.
    pub fn may_send_before_sync(&self) -> bool {
        self.context.vector().len() <= MAX_WRITERS_UNSYNCED
    }

    /// The writer that this stored record keeps, if any. Ordinals below `since_crash` were opened
    /// before the node's last crash. Call it before the record changes in any way.
    pub fn writer_after_crash(
        &self,
        own_writer: Option<WriterId>,
        since_crash: u64,
    ) -> Option<WriterId> {
        let is_whole =
            |writer: &WriterId| writer.ordinal >= since_crash || !self.may_send_before_sync();
        own_writer.filter(is_whole)
    }
}
