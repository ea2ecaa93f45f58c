//! Tests of the sample. Time is given in seconds after its start.

use super::*;
use crate::testing::fake::options;

#[derive(Default)]
struct SampleFixture {
    sample: RequestSample,
    number: u64,
}

impl SampleFixture {
    fn at(&self, second: u64) -> Instant {
        self.sample.started + Duration::from_secs(second)
    }

    fn send(&mut self, second: u64, operation: Operation, key: impl Into<Bytes>, took_us: u64) {
        let request = SampledRequest {
            began: self.at(second),
            ..SampledRequest::new(operation, &key.into(), &options())
        };
        self.number += 1;
        self.sample.arrived(&request, self.number);
        let took = Duration::from_micros(took_us);
        self.sample.ended(&request, Outcome::Done, took, None);
    }

    fn report(&self, second: u64) -> TopReport {
        self.sample.report(self.at(second))
    }

    fn hottest(&self, second: u64) -> Vec<Bytes> {
        let keys = self.report(second).keys.into_iter();
        keys.map(|hot| hot.key.name.unwrap()).collect()
    }

    fn slowest(&self, second: u64) -> Vec<u64> {
        let slowest = self.report(second).slowest.into_iter();
        slowest.map(|request| request.took_us).collect()
    }
}

#[test]
fn hot_keys_are_found_among_many_cold_ones_in_any_rhythm() {
    let mut node = SampleFixture::default();
    for n in 0..320_000 {
        match n % (2 * ONE_IN) {
            0 | 7 => node.send(0, Operation::Get, "read", 1),
            1 => node.send(0, Operation::Put, "written", 1),
            2..=5 => node.send(0, Operation::List, "listed", 1),
            _ => node.send(0, Operation::Get, format!("cold{n}"), 1),
        }
    }
    assert_eq!(node.hottest(1), ["read", "written"]);
    let keys = node.report(1).keys;
    assert_eq!((keys[0].writes, keys[1].reads), (0, 0));
    assert!(keys[0].reads.abs_diff(20_000) < 2000, "{keys:?}");
    assert!(keys[1].writes.abs_diff(10_000) < 1000, "{keys:?}");
}

#[test]
fn the_sample_is_bounded_and_keeps_no_request_alive() {
    let mut node = SampleFixture::default();
    let body: Bytes = (0..100_000_u32).flat_map(u32::to_be_bytes).collect();
    for (n, key) in (0..).zip(body.chunks(4)) {
        node.send(
            n / 500 + n / 50_000 * 1000,
            Operation::Put,
            body.slice_ref(key),
            n,
        );
        node.send(
            n / 500 + n / 50_000 * 1000,
            Operation::Put,
            n.to_string(),
            n,
        );
        node.send(
            n / 500 + n / 50_000 * 1000,
            Operation::Get,
            (!n).to_string(),
            n,
        );
        let periods = node.sample.periods.lock().unwrap();
        assert!(periods.len() as u64 <= PERIODS);
        for period in periods.values() {
            assert!(period.keys.len() <= COUNTED_KEYS && period.slowest.len() <= TOP_ROWS);
        }
    }
    assert!(body.is_unique());
}

#[test]
fn old_requests_leave_the_sample() {
    let mut node = SampleFixture::default();
    (0..2000).for_each(|_| node.send(0, Operation::Get, "old", 900));
    (0..500).for_each(|_| node.send(30, Operation::Get, "new", 5));
    assert_eq!(node.hottest(59), ["old", "new"]);
    assert_eq!(node.slowest(59), [900; TOP_ROWS]);
    assert_eq!(node.hottest(60), ["new"]);
    assert_eq!(node.slowest(60), [5; TOP_ROWS]);
    assert_eq!(node.report(60).slowest[0].age_ms, 29_999);
    assert_eq!(node.report(90), TopReport::default());
}

#[test]
fn the_slowest_requests_are_kept_and_a_faster_one_takes_no_lock() {
    let mut node = SampleFixture::default();
    (0..1000).for_each(|n| node.send(0, Operation::Get, "k", n * 7 % 1000));
    assert_eq!(node.slowest(1), (990..1000).rev().collect::<Vec<_>>());
    // Taking the lock would drop a period that is too old.
    let request = SampledRequest {
        began: node.at(PERIODS * PERIOD_SECONDS),
        ..SampledRequest::new(Operation::Get, &"k".into(), &options())
    };
    let ends = |took_us| {
        let took = Duration::from_micros(took_us);
        node.sample.ended(&request, Outcome::Done, took, None);
    };
    (0..TOP_ROWS).for_each(|_| ends(50));
    let has_old_period = || node.sample.periods.lock().unwrap().contains_key(&0);
    node.sample.lock(0).insert(0, SamplePeriod::default());
    ends(50);
    assert!(has_old_period());
    ends(51);
    assert!(!has_old_period());
}

#[test]
fn the_waits_before_the_admission_count_for_the_rank_and_in_their_parts() {
    let mut node = SampleFixture::default();
    (0..TOP_ROWS).for_each(|_| node.send(0, Operation::Get, "k", 500));
    let request = SampledRequest {
        earlier: Duration::from_micros(700),
        ..SampledRequest::new(Operation::Put, &"k".into(), &options())
    };
    (node.sample).ended(&request, Outcome::Done, Duration::from_micros(7), None);
    let slowest = node.report(1).slowest.remove(0);
    let waits = slowest.waits.unwrap();
    let parts = [waits.admission_us, waits.replicas_us];
    assert_eq!((slowest.took_us, parts), (707, [700, 7]));
}
