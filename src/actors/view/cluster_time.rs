//! The time by which values expire: this node's clock, corrected by the other members' clocks. The
//! prober measures the correction, and [`crate::dynamo::time`] decides it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use tokio::time::{Instant, sleep};

use crate::clock::{Reading, reading, stamp, wall_micros};
use crate::commands::scripts::host::ScriptStart;
use crate::decision::DecisionClock;
use crate::dynamo::time::{is_plausible_script_time, next_script_time};

/// How long a request waits for the time to become known.
const WAIT_TIME: Duration = Duration::from_secs(1);
/// The interval at which a waiting request looks again.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// The cluster's time as this node knows it. Cheap to clone. The default is this node's own clock.
#[derive(Debug, Clone)]
pub struct ClusterTime(Arc<TimeKnowledge>);

#[derive(Debug)]
struct TimeKnowledge {
    correction: ArcSwapOption<Correction>,
    /// Whether the time was needed while it was unknown.
    is_missed: AtomicBool,
    /// The latest `TIME` of a script that this node has run or heard of, in microseconds.
    script_time: AtomicU64,
}

/// How far the cluster's time is ahead of this node's clock.
#[derive(Debug)]
struct Correction {
    millis: i64,
    /// The correction is void if this node's clock has jumped since.
    at: Reading,
}

impl Default for ClusterTime {
    fn default() -> Self {
        let time = Self::unknown();
        time.correct(Some(0), reading());
        time
    }
}

impl DecisionClock for ClusterTime {
    fn now(&self) -> Option<u64> {
        self.now()
    }

    fn estimate(&self) -> u64 {
        self.estimate()
    }

    fn exchange_script_time(&self, theirs: u64) -> u64 {
        let latest = &self.0.script_time;
        match latest.load(Ordering::Relaxed) {
            own if own >= theirs || !is_plausible_script_time(theirs, self.micros()) => own,
            _ => latest.fetch_max(theirs, Ordering::Relaxed).max(theirs),
        }
    }
}

impl ClusterTime {
    /// The time of a node that has not compared its clock yet.
    pub fn unknown() -> Self {
        Self(Arc::new(TimeKnowledge {
            correction: ArcSwapOption::empty(),
            is_missed: AtomicBool::new(false),
            script_time: AtomicU64::new(0),
        }))
    }

    /// The time by the last correction, or by this node's clock alone. Nothing may expire by it.
    pub fn estimate(&self) -> u64 {
        let correction = self.0.correction.load();
        let millis = correction.as_ref().map_or(0, |c| c.millis);
        stamp().0.saturating_add_signed(millis)
    }

    /// The estimate in microseconds.
    fn micros(&self) -> u64 {
        wall_micros().saturating_add_signed(self.correction().unwrap_or(0).saturating_mul(1000))
    }

    /// The answer to `TIME` for a script or a client, in microseconds. This node never gives the same answer twice.
    /// `not_before` is the time in milliseconds against which the script checks whether keys have expired.
    pub fn next_script_time(&self, not_before: u64) -> u64 {
        let clock = self.micros().max(not_before.saturating_mul(1000));
        let next = |latest| next_script_time(latest, clock);
        next((self.0.script_time).update(Ordering::Relaxed, Ordering::Relaxed, next))
    }

    /// The start time of a script that checks the expiry of keys against the time `now`.
    pub fn start_script(&self, now: u64) -> ScriptStart {
        let micros = self.next_script_time(now);
        ScriptStart { now, micros }
    }

    /// Milliseconds since 1970; `None` if this node cannot know the time.
    pub fn now(&self) -> Option<u64> {
        let (correction, own) = (self.0.correction.load(), reading());
        let valid = correction.as_ref().filter(|c| !own.has_jumped_since(c.at));
        if valid.is_none() {
            self.0.is_missed.store(true, Ordering::Relaxed);
        }
        valid.map(|correction| own.wall.0.saturating_add_signed(correction.millis))
    }

    /// Like [`Self::now`], but waits briefly for the time to become known.
    pub async fn wait(&self) -> Option<u64> {
        let until = Instant::now() + WAIT_TIME;
        loop {
            match self.now() {
                None if Instant::now() < until => sleep(LOOK_EVERY).await,
                now => return now,
            }
        }
    }

    /// How far the cluster's time is ahead of this node's clock, in milliseconds, if known.
    pub fn correction(&self) -> Option<i64> {
        self.0.correction.load().as_ref().map(|known| known.millis)
    }

    /// Sets the correction that holds at this reading of the node's clock.
    pub fn correct(&self, millis: Option<i64>, at: Reading) {
        let correction = millis.map(|millis| Arc::new(Correction { millis, at }));
        self.0.correction.store(correction);
    }

    /// Whether the time was needed and unknown since the last call.
    pub fn take_missed(&self) -> bool {
        self.0.is_missed.swap(false, Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::pause;

    use super::*;
    use crate::clock::{Stamp, stamp};

    const HOUR: u64 = 3_600_000;

    #[actix::test]
    async fn a_request_waits_for_the_time_and_gives_up_after_a_second() {
        pause();
        let (time, began) = (ClusterTime::unknown(), Instant::now());
        assert_eq!(time.wait().await, None);
        assert!((WAIT_TIME..2 * WAIT_TIME).contains(&began.elapsed()));
        assert!(time.take_missed() && !time.take_missed());
        let (later, before) = (time.clone(), stamp().0);
        actix::spawn(async move { later.correct(Some(HOUR.cast_signed()), reading()) });
        let now = time.wait().await.unwrap();
        assert!((before..=stamp().0).contains(&(now - HOUR)));
    }

    #[test]
    fn p18_a_script_gets_a_later_time_than_one_that_a_node_with_a_faster_clock_has_run() {
        let (fast, slow) = (ClusterTime::default(), ClusterTime::default());
        fast.correct(Some(500), reading());
        let earlier = fast.next_script_time(0);
        slow.exchange_script_time(fast.exchange_script_time(0));
        assert!(slow.next_script_time(0) > earlier);
        slow.exchange_script_time(earlier + 1000 * HOUR);
        assert!(slow.next_script_time(0) < earlier + 1000 * HOUR);
    }

    #[test]
    fn p12_a_jump_of_the_own_clock_voids_the_correction() {
        let (time, now) = (ClusterTime::default(), reading());
        assert!(time.now().is_some());
        for wall in [now.wall.0 - HOUR, now.wall.0 + HOUR].map(Stamp) {
            time.correct(Some(0), Reading { wall, ..now });
            assert_eq!(time.now(), None);
        }
    }
}
