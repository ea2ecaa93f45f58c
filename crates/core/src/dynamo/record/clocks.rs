//! The clock that stands for a state.

use super::State;
use crate::dynamo::version::{Clock, Reason, Remembered};

/// The most entries of a clock, unless its key has more concurrent values.
///
/// A record's context has no such limit: it gains a writer with a lost disk, a new owner, a write
/// that a fallback applies, or a crash that may have lost writes. A clock then leaves out writes
/// that were replaced already. The record still covers them, so a merge removes any stale copy.
const MAX_ENTRIES: usize = 256;

impl Clock {
    /// The clock for a reader of this state. It names the requests of shown values that may have
    /// been tried elsewhere, and all that certainly were.
    pub fn of(state: &State) -> Self {
        let held = |r: &Remembered| {
            let mut siblings = state.siblings.iter();
            siblings.any(|s| s.dot == r.dot && s.body.value().is_some())
        };
        let named = state.remembered.iter();
        let mut clock = Self::from(state.context.clone());
        clock.tag = (!state.entries.items.is_empty()).then(|| state.tag());
        clock.name(named.filter(|r| match r.reason {
            Reason::Keyed | Reason::Late | Reason::Remote => held(r),
            // Only owners need this entry, and they learn it from each other.
            Reason::Retried => false,
            Reason::Doubtful => true,
        }));
        clock.limit(state);
        clock
    }

    /// Limits its entries, and keeps those that cover the values of the state.
    pub(in crate::dynamo) fn limit(&mut self, state: &State) {
        if self.seen.entries() > MAX_ENTRIES {
            self.shorten(MAX_ENTRIES, &state.dots().collect::<Vec<_>>());
        }
    }
}
