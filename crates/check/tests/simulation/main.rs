//! Whole clusters in one thread: the product's coordinators, decisions, merges and replica states
//! on a simulated network, disks and clocks. The history checker judges each run, and a seed
//! repeats a run exactly.
//!
//! Hint delivery, the sweep for expired values and the steps of a move are rewritten here in short,
//! around the product's rules. Rings are handed out, not agreed: `tests/model` checks the agreement.
//! Transactions and handovers run only on whole nodes, in the program's `tests/whole_nodes`.

#![expect(
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::unwrap_used,
    reason = "a test that cannot go on has failed"
)]

mod background;
mod clients;
mod commands;
mod deltas;
mod exchange;
mod expiry;
mod knowledge;
mod network;
mod observer;
mod requests;
mod seeds;
mod sites;
mod store;

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use quorate_core::dynamo::fixture::{id, member, ring};
use quorate_core::dynamo::key::Key;
use quorate_core::dynamo::record::ValueType;
use quorate_core::dynamo::ring::{Change, MemberChange, Ring, plan};

use self::clients::Scenario;
use self::observer::Observer;
use self::requests::Request;
use self::seeds::check_seeds;
use self::store::{Address, SimulatedNode};
use quorate_check::history::{AllUp, History, RecordedFault};
use quorate_check::random::Random;
use quorate_check::workload::Workload;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The first four are the members at first. The others join, and the first one leaves.
const NAMES: [&str; 7] = ["n1", "n2", "n3", "n4", "n5", "n6", "n7"];
const FOUNDERS: usize = 4;

/// The last two bits of a seed say what happens to the cluster. The next ones vary the details.
const CALM: u64 = 0;
const CHANGE: u64 = 1;
const FAULTS: u64 = 2;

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
    /// Whether sets and maps count as large, so that only their changes travel.
    has_deltas: bool,
    /// The number of the ring that follows the change, in [`RINGS`].
    last_ring: usize,
    /// Whether the clients save most of their operations for the end of the change.
    awaits_change: bool,
    /// The directed links that are cut.
    cuts: Vec<(usize, usize)>,
    /// The nodes whose disks are full.
    full: Vec<usize>,
    /// How many calls in a hundred lose their connection.
    breaks: usize,
    /// The coordinators by their numbers; `None` for those that have ended.
    requests: Vec<Option<Request>>,
    /// The node that each write has last asked to decide.
    deciders: BTreeMap<usize, (usize, Address)>,
    /// The clients that still work.
    clients: usize,
    scenario: Scenario,
    /// The longest pause of clients, in milliseconds.
    pace: usize,
    /// How many writes clients have made to each key.
    writes: [usize; 2],
    history: History,
    observer: Observer,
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

    /// Makes concurrent changes that no later one overwrites, so that the final reads show their merge.
    fn change_during_last_cut(&mut self) {
        let side: Vec<usize> = (0..NAMES.len())
            .filter(|_| self.random.below(2) == 0)
            .collect();
        self.cut(&side, false);
        self.notice_cuts();
        self.run_clients(8, 1);
    }

    fn run_out(&mut self) {
        while let Some(((time, _), then)) = self.events.pop_first() {
            assert!(time < Duration::from_mins(10), "the run does not end");
            self.now = time;
            then(self, ());
        }
    }
}

/// The longest pause of a client, in ms. Faults take seconds, and so do the lives of sessions.
fn pace_of(scenario: Scenario, seed: u64) -> usize {
    match scenario {
        Scenario::Lifetimes(_) => 2400,
        Scenario::Changes(Workload::W11) if seed & 0x60 == 0 => 1200,
        Scenario::Plain
        | Scenario::Races
        | Scenario::Repeated
        | Scenario::Changes(_)
        | Scenario::Commands(_) => {
            if seed & FAULTS == 0 {
                8
            } else {
                400
            }
        }
    }
}

/// Plans the run of a seed. A quarter of them each has nothing, a change of members, faults, or both.
fn prepare(scenario: Scenario, seed: u64) -> Simulation {
    let (changes, has_faults) = (seed & CHANGE != 0, seed & FAULTS != 0);
    let has_deltas =
        seed & 0x80 != 0 || matches!(scenario, Scenario::Commands(_)) && seed & 0x40 != 0;
    let mut simulation = Simulation {
        now: Duration::ZERO,
        random: Random::new(seed),
        events: BTreeMap::new(),
        planned: 0,
        nodes: (0..NAMES.len())
            .map(|node| SimulatedNode::new(node, scenario.members(), has_deltas))
            .collect(),
        has_faults,
        has_deltas,
        last_ring: if seed & 4 == 0 { 3 } else { 2 },
        awaits_change: changes && seed & 16 == 0,
        cuts: Vec::new(),
        full: Vec::new(),
        breaks: if seed & 8 == 0 { 3 } else { 12 },
        requests: Vec::new(),
        deciders: BTreeMap::new(),
        clients: 0,
        scenario,
        pace: pace_of(scenario, seed),
        writes: [0; 2],
        history: History::default(),
        observer: Observer::default(),
    };
    let (from, until) = (0, u64::MAX);
    if let Scenario::Lifetimes(_) = scenario {
        // In half of the runs the cuts are the only faults.
        simulation.has_faults = seed & 4 == 0;
        simulation.plan_long_cuts();
    } else if has_faults {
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
    simulation
}

fn simulate(scenario: Scenario, seed: u64) -> Simulation {
    let (mut simulation, has_faults) = (prepare(scenario, seed), seed & FAULTS != 0);
    match scenario {
        Scenario::Plain | Scenario::Races | Scenario::Changes(_) | Scenario::Commands(_) => {
            simulation.run_clients(5, 10);
        }
        Scenario::Repeated => simulation.run_clients(2, 60),
        Scenario::Lifetimes(_) => simulation.run_clients(5, if seed & 8 == 0 { 5 } else { 10 }),
    }
    if matches!(scenario, Scenario::Changes(_) | Scenario::Commands(_)) && has_faults {
        simulation.change_during_last_cut();
    }
    if let Scenario::Changes(_) | Scenario::Lifetimes(_) = scenario {
        simulation.let_expire();
    }
    simulation.repair_everything();
    simulation.read_finally();
    simulation.note_decisions();
    simulation
}

#[test]
fn p14_without_faults_writes_without_a_clock_take_effect_as_on_a_single_server() {
    assert!(check_seeds(Scenario::Plain, &[CALM], 500) >= 1);
}

#[test]
fn p9_a_change_of_members_fails_no_request_and_loses_nothing() {
    check_seeds(Scenario::Plain, &[CHANGE], 500);
}

#[test]
fn p1_p2_p3_p4_p6_p7_hold_under_faults() {
    check_seeds(Scenario::Plain, &[FAULTS], 500);
}

#[test]
fn p1_p2_p3_p4_p6_p7_hold_under_faults_while_members_change() {
    check_seeds(Scenario::Plain, &[FAULTS | CHANGE], 500);
}

#[test]
fn p14_of_racing_creates_and_conditional_writes_and_their_retries_at_most_one_succeeds() {
    check_seeds(Scenario::Races, &[FAULTS, FAULTS | CHANGE], 500);
}

#[test]
fn p3_a_write_that_a_balancer_repeats_counts_once() {
    check_seeds(Scenario::Repeated, &[FAULTS], 100);
}

/// Three seeds in four have faults.
fn check_changes(workload: Workload) {
    let scenario = Scenario::Changes(workload);
    check_seeds(scenario, &[FAULTS, FAULTS | CHANGE], 300);
    assert_eq!(check_seeds(scenario, &[CALM, CHANGE], 100), KEYS.len());
}

#[test]
fn p14_an_addition_counts_once_and_a_reset_is_not_undone() {
    check_changes(Workload::W8);
}

#[test]
fn p14_an_inserted_member_stays_and_a_removed_one_stays_away() {
    check_changes(Workload::W9);
}

#[test]
fn p14_changes_of_different_fields_all_stay() {
    check_changes(Workload::W10);
}

#[test]
fn p14_a_renewal_brings_nothing_back_and_nothing_expires_early() {
    check_changes(Workload::W11);
}

fn check_commands(of: ValueType) {
    check_seeds(Scenario::Commands(of), &[FAULTS, FAULTS | CHANGE], 200);
    check_seeds(Scenario::Commands(of), &[CALM, CHANGE], 100);
}

#[test]
fn p14_an_incr_counts_once() {
    check_commands(ValueType::Counter);
}

#[test]
fn p14_the_commands_of_a_set_hold_also_on_rows() {
    check_commands(ValueType::Set);
}

#[test]
fn p14_the_commands_of_a_hash_hold_also_on_rows() {
    check_commands(ValueType::Map);
}

#[test]
fn p14_the_commands_of_a_sorted_set_hold_also_on_rows() {
    check_commands(ValueType::SortedSet);
}

#[test]
fn p16_a_session_keeps_its_lifetime_and_stays_expired() {
    check_seeds(Scenario::Lifetimes(Workload::W13), &[FAULTS], 400);
}

#[test]
fn p16_the_window_of_a_limiter_ends_whole() {
    check_seeds(Scenario::Lifetimes(Workload::W14), &[FAULTS], 400);
}

#[test]
fn p16_renewals_of_any_length_hold_in_long_cuts() {
    check_seeds(Scenario::Lifetimes(Workload::W11), &[FAULTS], 300);
}

#[test]
fn a_seed_repeats_its_run_and_another_seed_does_not() {
    let history = |seed| simulate(Scenario::Plain, seed).history;
    assert_eq!(history(3), history(3));
    assert_ne!(history(3), history(7));
}
