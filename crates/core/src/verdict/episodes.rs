//! A member's memory of its symptoms: when each began, and which ones have ended a short time ago.
//!
//! Times are milliseconds since the member's start.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::reports::SymptomTopic;
use super::vitals::RecentCounts;
use crate::wire::findings::{FindingKind as Kind, Severity, Symptom};

/// The time over which failed and slow requests are counted.
pub const REQUEST_WINDOW: Duration = Duration::from_millis(WINDOW);
const WINDOW: u64 = 10 * SECOND;
const STALL: u64 = 3 * SECOND;
const SECOND: u64 = 1000;
const MINUTE: u64 = 60 * SECOND;

/// How a symptom that comes and goes is smoothed. Any other symptom counts exactly while it is observed.
#[derive(Debug, Clone, Copy)]
struct Smoothing {
    /// Until the symptom has been observed over this time, its severity is at most `early`.
    delay: u64,
    early: Severity,
    /// The symptom ends only when it has not been observed for this long.
    pause: u64,
    /// It is a notice for this long after its end, since its alert may still fire.
    kept: u64,
}

const EXACT: Smoothing = Smoothing {
    delay: 0,
    early: Severity::Evidence,
    pause: 0,
    kept: 0,
};
const PASSING: Smoothing = Smoothing {
    delay: 3 * SECOND,
    ..EXACT
};
const REMEMBERED: Smoothing = Smoothing {
    kept: 5 * MINUTE,
    ..EXACT
};
const FLICKERING: Smoothing = Smoothing {
    pause: 3 * SECOND,
    ..REMEMBERED
};
/// For symptoms that are counted over `WINDOW`. One burst stays in that count for a whole window, so the symptom is
/// only a notice until it has lasted longer than that.
const COUNTED: Smoothing = Smoothing {
    delay: WINDOW + 2 * SECOND,
    early: Severity::Notice,
    ..REMEMBERED
};

const SMOOTHED: [(Kind, Smoothing); 12] = [
    // One late answer makes the failure detector rate a member as slow for three seconds.
    (
        Kind::Slow,
        Smoothing {
            delay: 4 * SECOND,
            pause: 5 * SECOND,
            ..EXACT
        },
    ),
    (
        Kind::Memory,
        Smoothing {
            kept: 10 * MINUTE,
            ..FLICKERING
        },
    ),
    (
        Kind::Mended,
        Smoothing {
            kept: 60 * MINUTE,
            ..EXACT
        },
    ),
    // Every change of a strong rule is pending for a moment.
    (
        Kind::StrongPending,
        Smoothing {
            delay: MINUTE,
            ..EXACT
        },
    ),
    // An election takes about a second, and a restarted replica catches up as quickly.
    (Kind::ShardUnavailable, PASSING),
    (Kind::ShardBehind, PASSING),
    (Kind::ShardStalled, FLICKERING),
    (Kind::CacheFull, FLICKERING),
    (Kind::OrdersDisplaced, COUNTED),
    (Kind::Overloaded, COUNTED),
    (Kind::RequestsFail, COUNTED),
    (
        Kind::RequestsSlow,
        Smoothing {
            delay: 3 * WINDOW,
            ..REMEMBERED
        },
    ),
];

/// The symptoms of one member over time.
#[derive(Debug, Default)]
pub struct Episodes {
    open: BTreeMap<SymptomTopic, Episode>,
    /// The member's counters at about each second of the last window, and at one time before it.
    counts: VecDeque<(u64, RecentCounts)>,
}

#[derive(Debug)]
struct Episode {
    latest: Symptom,
    began: u64,
    /// When the symptom was last observed.
    seen: u64,
    is_over: bool,
}

impl Episodes {
    /// Forgets the symptoms that have not lasted long enough to count, if the member has observed nothing for some time,
    /// as when it was frozen. Two observations around that time do not show that a symptom has lasted.
    pub fn allow_for_stall(&mut self, now: u64) {
        if self.counts.back().is_some_and(|(at, _)| at + STALL <= now) {
            (self.open).retain(|_, it| it.seen >= it.began + it.smoothing().delay);
        }
    }

    /// Notes the member's counters, and returns their increase within the last [`REQUEST_WINDOW`].
    pub fn increase(&mut self, now: u64, totals: RecentCounts) -> RecentCounts {
        if self.counts.back().is_none_or(|(at, _)| at + SECOND <= now) {
            self.counts.push_back((now, totals));
        }
        while self.counts.get(1).is_some_and(|(at, _)| at + WINDOW <= now) {
            self.counts.pop_front();
        }
        totals.since(self.counts.front().map_or(totals, |(_, counts)| *counts))
    }

    /// Records the symptoms that the member has now. Returns these symptoms and those that have recently ended, each
    /// with its age.
    pub fn update(&mut self, now: u64, symptoms: Vec<Symptom>) -> Vec<Symptom> {
        let mut absent = std::mem::take(&mut self.open);
        for latest in symptoms {
            let topic = SymptomTopic::of(&latest);
            let going_on = absent.remove(&topic).filter(|it| !it.is_over);
            let episode = Episode {
                latest,
                began: going_on.map_or(now, |it| it.began),
                seen: now,
                is_over: false,
            };
            self.open.insert(topic, episode);
        }
        for (topic, mut episode) in absent {
            let rule = episode.smoothing();
            episode.is_over = episode.seen + rule.pause <= now;
            if !episode.is_over || now < episode.seen + rule.kept {
                self.open.insert(topic, episode);
            }
        }
        self.open.values().map(|it| it.dated(now)).collect()
    }
}

impl Episode {
    fn smoothing(&self) -> Smoothing {
        let row = SMOOTHED.iter().find(|(kind, _)| *kind == self.latest.kind);
        row.map_or(EXACT, |(_, rule)| *rule)
    }

    fn dated(&self, now: u64) -> Symptom {
        let rule = self.smoothing();
        let mut symptom = self.latest.clone();
        symptom.age_ms = symptom.age_ms.max(Some(now.saturating_sub(self.began)));
        if self.seen < self.began + rule.delay {
            symptom.severity = symptom.severity.max(rule.early);
        }
        if self.is_over {
            symptom.severity = symptom.severity.max(Severity::Notice);
            symptom.ended_ms_ago = Some(now.saturating_sub(self.seen));
        }
        symptom
    }
}
