//! When a write may be sent to the other owners while its deciding owner still syncs it.
//!
//! The write then takes the time of one sync instead of two. But a deciding owner that crashes forgets a
//! dot that others have, and must not use it again, so it continues under a new actor. Each actor
//! stays in the record's clock permanently. So a record with many actors is synced first, and keeps
//! its actor after a crash.

use super::{Actor, State};

/// Crashes add actors to a record only up to this number.
pub const MAX_ACTORS_UNSYNCED: usize = 16;

impl State {
    /// Whether this state may leave its deciding owner before it is durable there. A record never loses an actor,
    /// so the same is true of all its earlier states.
    #[must_use]
    pub fn may_send_before_sync(&self) -> bool {
        self.context.vector().len() <= MAX_ACTORS_UNSYNCED
    }

    /// The actor that this stored record keeps, if any. Epochs below `since_crash` were opened
    /// before the node's last crash. Call it before the record changes in any way.
    #[must_use]
    pub fn actor_after_crash(&self, own_actor: Option<Actor>, since_crash: u64) -> Option<Actor> {
        let is_whole = |actor: &Actor| actor.epoch >= since_crash || !self.may_send_before_sync();
        own_actor.filter(is_whole)
    }
}
