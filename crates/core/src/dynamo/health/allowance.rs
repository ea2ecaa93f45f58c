//! A budget for extra calls, which ordinary requests earn.

/// One extra call for every `COST` requests. Up to `MOST` can be saved, and it begins with those.
#[derive(Debug, Clone, Default)]
pub(super) struct CallAllowance<const COST: u32, const MOST: u32> {
    /// The requests that it takes to be full again.
    owed: u32,
}

impl<const COST: u32, const MOST: u32> CallAllowance<COST, MOST> {
    pub(super) fn earn(&mut self) {
        self.owed = self.owed.saturating_sub(1);
    }

    /// Returns whether a call may be made, and charges it.
    pub(super) fn spend(&mut self) -> bool {
        let is_covered = self.owed + COST <= MOST * COST;
        if is_covered {
            self.owed += COST;
        }
        is_covered
    }
}
