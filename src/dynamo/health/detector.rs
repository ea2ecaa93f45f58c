//! The failure detector for one node, fed by the calls to it.

use std::time::Duration;

use super::pace::Pace;
use super::{CALM, Call, DEAD_AFTER, LONGEST_CALM, Reachability, SILENT_AFTER, STUCK_AFTER};

/// How long a node must have been well for its troubles to be forgotten.
const FORGIVEN_AFTER: Duration = Duration::from_mins(1);

/// Judges one node.
#[derive(Debug, Clone)]
pub struct Detector {
    light: CallHistory,
    durable: CallHistory,
    /// The last word was that no call can be made.
    failed: bool,
    /// The last moment of trouble.
    troubled: Option<Duration>,
    /// For how long there must be none.
    calm: Duration,
    condition: Reachability,
    /// Since when it has been out of reach.
    lost: Option<Duration>,
}

/// The calls of one kind.
#[derive(Debug, Clone, Copy, Default)]
struct CallHistory {
    out: usize,
    /// Since when an answer has been waited for without any other coming in.
    waiting: Option<Duration>,
    pace: Pace,
}

impl Default for Detector {
    fn default() -> Self {
        Self {
            light: CallHistory::default(),
            durable: CallHistory::default(),
            failed: false,
            troubled: None,
            calm: CALM,
            condition: Reachability::Preferred,
            lost: None,
        }
    }
}

impl Detector {
    /// A call was made.
    pub fn sent(&mut self, call: Call, now: Duration) {
        let line = self.line(call);
        line.out += 1;
        line.waiting.get_or_insert(now);
        self.judge(now);
    }

    /// Records the end of a call. Its outcome is recorded separately.
    pub fn ended(&mut self, call: Call, now: Duration) {
        let line = self.line(call);
        line.out = line.out.saturating_sub(1);
        // A call that is abandoned early proves nothing. Otherwise the silence lasts until an
        // answer.
        let brief = line
            .waiting
            .is_some_and(|t| now.saturating_sub(t) < SILENT_AFTER);
        if line.out == 0 && brief {
            line.waiting = None;
        }
        self.judge(now);
    }

    /// Records an answer. It ends the silence of every kind of call.
    pub fn answered(&mut self, call: Call, now: Duration, took: Duration) {
        self.failed = false;
        self.line(call).pace.note(now, took);
        for line in [&mut self.light, &mut self.durable] {
            line.waiting = line.waiting.filter(|_| line.out > 0).map(|_| now);
        }
        self.judge(now);
    }

    /// No connection, or a broken one.
    pub fn failed(&mut self, now: Duration) {
        self.failed = true;
        self.judge(now);
    }

    /// Forgets the silence so far, because this node itself was stalled.
    pub fn excuse(&mut self, now: Duration) {
        for line in [&mut self.light, &mut self.durable] {
            line.waiting = line.waiting.map(|_| now);
        }
    }

    /// How the node does.
    #[must_use]
    pub fn condition(&self) -> Reachability {
        self.condition
    }

    /// Since when the node has been out of reach, if it is.
    #[must_use]
    pub fn lost_since(&self) -> Option<Duration> {
        self.lost
    }

    /// The smoothed time of recent answers; none before the first.
    #[must_use]
    pub fn pace(&self, call: Call) -> Option<Duration> {
        match call {
            Call::Light => self.light.pace.recent(),
            Call::Durable => self.durable.pace.recent(),
        }
    }

    /// Sets the typical latency of the other nodes.
    pub fn compare(&mut self, call: Call, fellows: Option<Duration>) {
        self.line(call).pace.compare(fellows);
    }

    /// Rates the node by its recent calls and its silence.
    pub fn judge(&mut self, now: Duration) {
        let silence = |line: &CallHistory| {
            line.waiting
                .map_or(Duration::ZERO, |t| now.saturating_sub(t))
        };
        let (light, durable) = (silence(&self.light), silence(&self.durable));
        let late = light >= SILENT_AFTER || durable >= STUCK_AFTER;
        let slow = self.light.pace.is_slow(now) || self.durable.pace.is_slow(now);
        self.condition = if self.failed || light >= DEAD_AFTER {
            self.trouble(now);
            Reachability::Unreachable
        } else if late || slow {
            self.trouble(now);
            Reachability::Slow
        } else if self.is_recovering(now) {
            Reachability::Slow
        } else {
            Reachability::Preferred
        };
        let is_lost = self.condition == Reachability::Unreachable;
        self.lost = is_lost.then(|| self.lost.unwrap_or(now));
    }

    /// Trouble that comes back soon asks for a longer calm the next time.
    fn trouble(&mut self, now: Duration) {
        if self.condition == Reachability::Preferred {
            let well = self.troubled.map(|t| now.saturating_sub(t));
            self.calm = match well {
                Some(well) if well < FORGIVEN_AFTER => LONGEST_CALM.min(self.calm * 2),
                Some(_) | None => CALM,
            };
        }
        self.troubled = Some(now);
    }

    fn is_recovering(&self, now: Duration) -> bool {
        let since = self.troubled.map(|t| now.saturating_sub(t));
        since.is_some_and(|since| since < self.calm)
    }

    fn line(&mut self, call: Call) -> &mut CallHistory {
        match call {
            Call::Light => &mut self.light,
            Call::Durable => &mut self.durable,
        }
    }
}
