//! The budget for asking another node in place of a busy one. When all nodes are busy, such retries only add
//! to their load. So a crowded coordinator makes one for every ten requests, and any other as many as it needs.

/// A retry costs as much as so many requests earn.
const COST: u32 = 10;
/// The most retries that can be saved up.
const MAX_SAVED: u32 = 100;

/// See the module.
#[derive(Debug, Clone)]
pub struct RetryBudget {
    tokens: u32,
    is_crowded: bool,
}

impl Default for RetryBudget {
    fn default() -> Self {
        Self {
            tokens: MAX_SAVED * COST,
            is_crowded: false,
        }
    }
}

impl RetryBudget {
    /// Notes a new request.
    pub fn earn(&mut self, is_crowded: bool) {
        (self.tokens, self.is_crowded) = ((self.tokens + 1).min(MAX_SAVED * COST), is_crowded);
    }

    /// Returns whether a retry may be made, and charges it.
    pub fn spend(&mut self) -> bool {
        let rest = self
            .tokens
            .checked_sub(if self.is_crowded { COST } else { 0 });
        self.tokens = rest.unwrap_or(self.tokens);
        rest.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_crowded_node_is_limited_to_one_retry_in_ten_beyond_its_savings() {
        let mut budget = RetryBudget::default();
        let mut retries = |is_crowded| {
            let request = |_: &u32| {
                budget.earn(is_crowded);
                budget.spend()
            };
            (0..10_000).filter(request).count()
        };
        assert_eq!([true, true, false].map(&mut retries), [1099, 1000, 10_000]);
    }
}
