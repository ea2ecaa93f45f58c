//! The time at which a write is decided, and the limits that it must keep.

use super::State;

/// A timestamp that is further ahead than this is from a wrong clock, and moves no decision's time.
const MAX_LEAD_MS: u64 = 500;

/// The time of a client's write, and the limits on its record's values. Merges are unlimited, since
/// their values were acknowledged already.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimeAndLimits {
    /// How many live values there may be.
    pub values: usize,
    /// How many bytes they may have together.
    pub bytes: usize,
    /// The cluster's time in milliseconds since 1970; 0 if unknown. Expired values do not count.
    pub now: u64,
    /// How many members or fields there may be.
    pub entries: usize,
    /// How many bytes they may have together.
    pub entry_bytes: usize,
    /// The time of writing for new values.
    pub written: u64,
}

impl TimeAndLimits {
    /// No limits, at a time when nothing has expired.
    pub const NONE: Self = Self {
        values: usize::MAX,
        bytes: usize::MAX,
        now: 0,
        entries: usize::MAX,
        entry_bytes: usize::MAX,
        written: 0,
    };

    /// The same, with the time moved up to the record's latest write. Otherwise a node whose clock is slow could
    /// set an expiry that lies before an entry's birth, or take a life for running that another node has ended.
    #[must_use]
    pub fn after(mut self, state: &State) -> Self {
        let items = state.entries.items.iter().map(|item| item.written);
        let siblings = state.siblings.iter().map(|sibling| sibling.written);
        let lifetimes = state.entries.lifetimes.iter().map(|one| one.since);
        let stamps = items.chain(siblings).chain(lifetimes);
        if self.now > 0 {
            let is_credible = |stamp: &u64| *stamp <= self.now.saturating_add(MAX_LEAD_MS);
            self.now = stamps.filter(is_credible).fold(self.now, u64::max);
            self.written = if self.written > 0 { self.now } else { 0 };
        } else if self.written > 0 {
            self.written = stamps.fold(self.written, u64::max);
        }
        self
    }
}
