//! Hedged reads: a read asks one more replica after the 95th percentile of reply times. At most one
//! read in twenty does so.

use std::time::Duration;

use super::allowance::CallAllowance;

/// Replies that are remembered.
const WINDOW: usize = 128;
/// Replies between two updates of the delay.
const REFRESH: usize = 32;
/// The budget that a hedge uses. Each read adds one.
const COST: u32 = 20;
/// The most hedges that the budget can hold.
const MAX_SAVED: u32 = 16;
/// The shortest delay. An earlier hedge would cost more than waiting.
const MIN_DELAY: Duration = Duration::from_millis(2);
/// The longest delay.
const MAX_DELAY: Duration = Duration::from_millis(200);

/// Recent latencies, and the remaining budget for hedged reads.
#[derive(Debug, Clone)]
pub struct Hedge {
    replies: Vec<Duration>,
    next: usize,
    fresh: usize,
    delay: Duration,
    allowance: CallAllowance<COST, MAX_SAVED>,
}

impl Default for Hedge {
    fn default() -> Self {
        Self {
            replies: Vec::with_capacity(WINDOW),
            next: 0,
            fresh: 0,
            delay: MAX_DELAY,
            allowance: CallAllowance::default(),
        }
    }
}

impl Hedge {
    /// Adds one read's share to the budget.
    pub fn earn(&mut self) {
        self.allowance.earn();
    }

    /// Whether a read may ask an extra replica. If so, the budget is charged.
    pub fn spend(&mut self) -> bool {
        self.allowance.spend()
    }

    /// Records the reply time of a remote replica.
    pub fn note(&mut self, took: Duration) {
        match self.replies.get_mut(self.next) {
            Some(oldest) => *oldest = took,
            None => self.replies.push(took),
        }
        self.next = (self.next + 1) % WINDOW;
        self.fresh += 1;
        if self.fresh >= REFRESH {
            self.fresh = 0;
            self.delay = self.percentile().clamp(MIN_DELAY, MAX_DELAY);
        }
    }

    /// How long to wait for a reply before asking one replica more.
    pub fn delay(&self) -> Duration {
        self.delay
    }

    /// The 95th percentile of the recent reply times.
    fn percentile(&self) -> Duration {
        let mut sorted = self.replies.clone();
        let at = sorted.len() * 95 / 100;
        if at < sorted.len() {
            sorted.select_nth_unstable(at);
        }
        sorted.get(at).copied().unwrap_or(MAX_DELAY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MILLI: Duration = Duration::from_millis(1);

    #[test]
    fn the_delay_is_the_95th_percentile_of_recent_replies_within_its_bounds() {
        let rows = [
            ("nothing is known", 0, MILLI, 0, MAX_DELAY),
            ("all are fast", 128, MILLI / 10, 0, MIN_DELAY),
            ("all take 30 ms", 128, MILLI * 30, 0, MILLI * 30),
            ("four of a hundred are lost", 123, MILLI * 9, 5, MILLI * 9),
            ("a tenth is lost", 115, MILLI * 9, 13, MAX_DELAY),
            (
                "what is long ago is forgotten",
                1000,
                MILLI * 9,
                128,
                MAX_DELAY,
            ),
        ];
        for (row, usual, took, late, expected) in rows {
            let mut hedge = Hedge::default();
            (0..usual).for_each(|_| hedge.note(took));
            (0..late).for_each(|_| hedge.note(MILLI * 1500));
            assert_eq!(hedge.delay(), expected, "{row}");
        }
    }

    #[test]
    fn hedges_are_at_most_one_read_in_twenty_beyond_the_savings() {
        let mut hedge = Hedge::default();
        let mut hedged = 0;
        for _ in 0..10_000 {
            hedge.earn();
            hedged += u32::from(hedge.spend());
        }
        assert_eq!(
            hedged,
            MAX_SAVED + (10_000 - 1) / COST,
            "the first earns nothing"
        );
    }
}
