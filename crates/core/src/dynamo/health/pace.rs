//! The smoothed latency of one node for one kind of call, compared with that of the other nodes.

use std::time::Duration;

/// A latency below this never counts as slow.
const SLOW_FLOOR: Duration = Duration::from_millis(100);
/// Older samples are ignored, so a node without calls does not stay slow.
const STALE_AFTER: Duration = Duration::from_secs(3);
/// A node is slow at this multiple of the others' latency.
const SLOW_TIMES: u32 = 5;

/// How fast a node answers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Pace {
    recent: Option<Duration>,
    /// Its own long-term latency, used when there are no other nodes to compare.
    usual: Option<Duration>,
    others: Option<Duration>,
    slow: bool,
    /// When the last answer came.
    noted: Duration,
}

impl Pace {
    /// Records how long an answer took. A slower answer has the weight 1/4, a faster one 1/2. Few
    /// answers change the average either way, but one fast answer does not cancel a slow one.
    pub(super) fn note(&mut self, now: Duration, took: Duration) {
        if self.is_stale(now) {
            self.recent = None;
            self.slow = false;
        }
        self.noted = now;
        self.recent = Some(match self.recent {
            None => took,
            Some(before) if took > before => before * 3 / 4 + took / 4,
            Some(before) => before / 2 + took / 2,
        });
        self.usual = Some(match self.usual {
            None => took,
            Some(before) if took > before => before * 255 / 256 + took / 256,
            Some(before) => before * 15 / 16 + took / 16,
        });
        self.decide();
    }

    pub(super) fn recent(&self) -> Option<Duration> {
        self.recent
    }

    pub(super) fn compare(&mut self, others: Option<Duration>) {
        self.others = others;
        self.decide();
    }

    pub(super) fn is_slow(&self, now: Duration) -> bool {
        self.slow && !self.is_stale(now)
    }

    fn is_stale(&self, now: Duration) -> bool {
        now.saturating_sub(self.noted) >= STALE_AFTER
    }

    /// A slow node counts as normal again at half the latency that made it slow.
    fn decide(&mut self) {
        let (Some(recent), Some(normal)) = (self.recent, self.others.or(self.usual)) else {
            return;
        };
        let bound = SLOW_FLOOR.max(normal * SLOW_TIMES);
        self.slow = recent > if self.slow { bound / 2 } else { bound };
    }
}
