//! Waits for a condition. A wait either guards against a hang, and then allows for a busy machine, or
//! it checks a deadline that users were promised.

use std::time::{Duration, Instant};

use super::process::pause;

/// The interval at which a wait measures progress.
const MEASURE_EVERY: Duration = Duration::from_secs(1);

/// Waits for a condition, and panics once the patience is used up. That takes longer while threads
/// queue for the processor.
#[track_caller]
pub fn eventually(patience: Duration, what: &str, is_true: impl FnMut() -> bool) {
    while_progressing(patience, what, || (), is_true);
}

/// Like `eventually`, for long work: each new value of `progress` renews the patience. It must have
/// finitely many values, such as the number of partitions that still move.
#[track_caller]
pub fn while_progressing<T: PartialEq>(
    patience: Duration,
    what: &str,
    mut progress: impl FnMut() -> T,
    mut is_true: impl FnMut() -> bool,
) {
    let (began, mut stall) = (Instant::now(), Stall::new());
    let mut measured = began;
    while !is_true() {
        let passed = measured.elapsed();
        if passed >= MEASURE_EVERY {
            measured = Instant::now();
            assert!(
                stall.after(passed.div_f64(crowding()), progress()) < patience,
                "waited {:.0?} in vain until {what}; there was no progress for {patience:?}",
                began.elapsed()
            );
        }
        pause();
    }
}

/// Requires a condition within a promised time, however busy the machine is.
#[track_caller]
pub fn within(limit: Duration, what: &str, mut is_true: impl FnMut() -> bool) {
    let began = stopwatch();
    while !is_true() {
        let is_in_time = began.elapsed() < limit;
        assert!(is_in_time, "waited {limit:?} in vain until {what}");
        pause();
    }
}

/// The start of a time that has a limit. Fails if `tests/gate.sh` runs other tests beside this one.
#[track_caller]
pub fn stopwatch() -> Instant {
    assert!(
        std::env::var_os("BESIDE_OTHER_TESTS").is_none(),
        "a test of a deadline must run alone: mark it #[ignore = \"make test, alone\"]"
    );
    Instant::now()
}

/// How many threads compete for each core at this moment; at least 1.
fn crowding() -> f64 {
    let load = std::fs::read_to_string("/proc/loadavg").unwrap();
    let cores = std::thread::available_parallelism().unwrap().get();
    threads_per_core(&load, cores.try_into().unwrap())
}

fn threads_per_core(load: &str, cores: u32) -> f64 {
    let runnable: f64 = load.split([' ', '/']).nth(3).unwrap().parse().unwrap();
    (runnable / f64::from(cores)).max(1.0)
}

/// The time for which work has reached no new state.
struct Stall<T> {
    seen: Vec<T>,
    length: Duration,
}

impl<T: PartialEq> Stall<T> {
    fn new() -> Self {
        Self {
            seen: Vec::new(),
            length: Duration::ZERO,
        }
    }

    /// Notes the state after some more time, and returns the length of the stall.
    fn after(&mut self, passed: Duration, state: T) -> Duration {
        self.length += passed;
        if !self.seen.contains(&state) {
            if !self.seen.is_empty() {
                self.length = Duration::ZERO;
            }
            self.seen.push(state);
        }
        self.length
    }
}

#[test]
fn only_a_new_state_ends_a_stall() {
    let mut stall = Stall::new();
    let lengths = [9, 9, 8, 8, 9, 8, 7].map(|left| stall.after(MEASURE_EVERY, left).as_secs());
    assert_eq!(lengths, [1, 2, 0, 1, 2, 3, 0]);
}

#[test]
fn patience_grows_only_when_threads_outnumber_the_cores() {
    let factors = [2, 8, 64].map(|cores| threads_per_core("1.99 0.67 0.24 8/163 6106\n", cores));
    assert_eq!(factors.map(|factor| factor.to_string()), ["4", "1", "1"]);
}

#[test]
#[should_panic(expected = "in vain until it moves")]
fn a_wait_without_progress_fails() {
    eventually(Duration::from_millis(1), "it moves", || false);
}
