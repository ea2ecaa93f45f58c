//! Whole clusters in one thread: the product's coordinators, decisions, merges and replica states
//! on a simulated network, disks and clocks. The history checker judges each run, and a seed
//! repeats a run exactly.
//!
//! Hint delivery and the steps of a move are rewritten here in short, around the product's rules.
//! Rings are handed out, not agreed: `tests/model` checks the agreement.

mod background;
mod clients;
mod network;
mod requests;
mod store;

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use self::requests::Request;
use self::store::SimulatedNode;
use super::check::{Verdict, check};
use super::history::{AllUp, History, RecordedFault};
use crate::dynamo::key::Key;
use crate::dynamo::membership::fixture::{id, member, ring};
use crate::dynamo::ring::{Change, MemberChange, Ring, plan};
use crate::lab::random::Random;

/// The first four are the members at first. The others join, and the first one leaves.
const NAMES: [&str; 7] = ["n1", "n2", "n3", "n4", "n5", "n6", "n7"];
const FOUNDERS: usize = 4;

/// The ring before the change, during it, after it, and after its cancellation.
static RINGS: LazyLock<[Arc<Ring>; 4]> = LazyLock::new(|| {
    let before = ring(&NAMES[..FOUNDERS]);
    let mut changes = ["n5", "n6", "n7"]
        .map(|name| MemberChange::Join(member(name)))
        .to_vec();
    changes.push(MemberChange::Leave(id("n1")));
    let during = plan(Some(&before), &Change::Commit(changes)).unwrap();
    let after = plan(Some(&during), &Change::Retire).unwrap();
    let cancelled = plan(Some(&during), &Change::Cancel).unwrap();
    [before, during, after, cancelled].map(Arc::new)
});

/// Two keys, of which one gets one new owner and the other three.
static KEYS: LazyLock<[Key; 2]> = LazyLock::new(|| {
    [1, 3].map(|receivers| {
        let mut keys = (0..9999).map(|n: u32| Key::new(format!("key{n}").into()).unwrap());
        let fits = |key: &Key| {
            let row = RINGS[1].placement(key.hash().partition());
            row.writers().count() == row.owners.len() + receivers
        };
        keys.find(fits).unwrap()
    })
});

/// What happens next in a run.
type Then<T> = Box<dyn FnOnce(&mut Simulation, T)>;

/// One run.
struct Simulation {
    now: Duration,
    random: Random,
    /// The future, by time and order of planning.
    events: BTreeMap<(Duration, u64), Then<()>>,
    planned: u64,
    nodes: Vec<SimulatedNode>,
    /// Whether nodes crash, disks stall, and messages are lost, late or repeated.
    has_faults: bool,
    /// The number of the ring that follows the change, in [`RINGS`].
    last_ring: usize,
    /// The directed links that are cut.
    cuts: Vec<(usize, usize)>,
    /// The coordinators by their numbers; `None` for those that have ended.
    requests: Vec<Option<Request>>,
    /// The clients that still work.
    clients: usize,
    history: History,
}

impl Simulation {
    fn at(&mut self, time: Duration, then: impl FnOnce(&mut Self) + 'static) {
        self.planned += 1;
        let then = Box::new(move |simulation: &mut Self, ()| then(simulation));
        self.events.insert((time.max(self.now), self.planned), then);
    }

    /// Plans an event for a random time within so many milliseconds.
    fn within(&mut self, millis: usize, then: impl FnOnce(&mut Self) + 'static) {
        let time = self.now + self.up_to(millis);
        self.at(time, then);
    }

    fn up_to(&mut self, millis: usize) -> Duration {
        Duration::from_micros(1 + self.random.below(millis * 1000) as u64)
    }

    /// Whether a fault of this likelihood strikes now.
    fn strikes(&mut self, percent: usize) -> bool {
        self.has_faults && self.random.below(100) < percent
    }

    fn run_out(&mut self) {
        while let Some(((time, _), then)) = self.events.pop_first() {
            self.now = time;
            then(self, ());
        }
    }
}

/// Runs a seed. A quarter of them each has nothing, a change of members, faults, or both.
fn simulate(seed: u64) -> History {
    let (changes, has_faults) = (seed & 1 != 0, seed & 2 != 0);
    let mut simulation = Simulation {
        now: Duration::ZERO,
        random: Random::new(seed),
        events: BTreeMap::new(),
        planned: 0,
        nodes: (0..NAMES.len()).map(SimulatedNode::new).collect(),
        has_faults,
        last_ring: if seed.is_multiple_of(3) { 3 } else { 2 },
        cuts: Vec::new(),
        requests: Vec::new(),
        clients: 0,
        history: History::default(),
    };
    let (from, until) = (0, u64::MAX);
    if has_faults {
        simulation.plan_faults();
    } else {
        simulation.history.all_up.push(AllUp { from, until });
    }
    if changes {
        simulation.plan_change();
        let change = RecordedFault {
            from,
            until,
            ..RecordedFault::default()
        };
        simulation.history.faults.push(change);
    }
    simulation.start_clients();
    simulation.work_in_background();
    simulation.run_out();
    simulation.repair_everything();
    simulation.read_finally();
    simulation.history
}

/// Checks these seeds. Returns how many operations succeeded, and how many keys had one order.
fn check_seeds(seeds: impl Iterator<Item = u64>) -> (usize, usize) {
    let (mut ok, mut ordered) = (0, 0);
    for seed in seeds {
        let report = check(&simulate(seed)).unwrap();
        let found: Vec<String> = report.violations.iter().map(ToString::to_string).collect();
        assert!(
            report.verdict != Verdict::Violated,
            "seed {seed}:\n{}",
            found.join("\n")
        );
        ok += report.counts.ok;
        ordered += report.counts.ordered_keys;
    }
    (ok, ordered)
}

/// The seeds of one kind; `make soak` and `make mutants` run more.
fn seeds_of(kind: u64) -> impl Iterator<Item = u64> + Clone {
    let all = if cfg!(feature = "extra") {
        25_000
    } else {
        4_000
    };
    crate::dynamo::seeds(all).map(move |n| n * 4 + kind)
}

#[test]
fn p14_without_faults_writes_without_a_clock_take_effect_as_on_a_single_server() {
    let (_, ordered) = check_seeds(seeds_of(0));
    assert!(ordered >= seeds_of(0).count(), "{ordered}");
}

#[test]
fn p9_a_change_of_members_fails_no_request_and_loses_nothing() {
    let (ok, _) = check_seeds(seeds_of(1));
    assert!(ok > 20 * seeds_of(1).count(), "{ok}");
}

#[test]
fn p1_p2_p3_p4_p6_p7_hold_under_faults() {
    let (ok, _) = check_seeds(seeds_of(2));
    assert!(ok > 20 * seeds_of(2).count(), "{ok}");
}

#[test]
fn p1_p2_p3_p4_p6_p7_hold_under_faults_while_members_change() {
    let (ok, _) = check_seeds(seeds_of(3));
    assert!(ok > 20 * seeds_of(3).count(), "{ok}");
}

#[test]
fn a_seed_repeats_its_run_and_another_seed_does_not() {
    assert_eq!(simulate(3), simulate(3));
    assert_ne!(simulate(3), simulate(7));
}
