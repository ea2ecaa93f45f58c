//! Three sites in one thread: the product's decisions, merges, lists and fences, on random schedules.
//! Messages are delayed, repeated, reordered and lost, and clocks differ. Sites are forgotten, added
//! again, and rolled back unnoticed.
//!
//! A site is one replica of one key here, and the steps of a removal are rewritten in short. Beside its
//! record, a site has the set of operations that it has heard of, which forgets nothing. After every
//! change the record must show what that set specifies.

mod large;
mod removal;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_core::dynamo::fixture::{Dice, id, seeds};
use quorate_core::dynamo::node_id::Incarnation;
use quorate_core::dynamo::record::{
    Body, Edit, Shape, SlotEdit, State, TimeAndLimits, ValueChange, ValueType, sync,
};
use quorate_core::dynamo::sites::{
    Envelope, Fence, Invitation, Linking, SharedPrefixes, SiteChange, SiteStage,
};
use quorate_core::dynamo::update::{DecideRequest, PriorRead, WriteOp, decide};
use quorate_core::dynamo::version::{Clock, RequestId, WriterId};

use large::LargeTraffic;
use removal::RemovalRound;

const NAMES: [&str; 3] = ["ap", "eu", "us"];
/// The length of a step, in milliseconds. It is far more than a clock may lead unnoticed.
const STEP: u64 = 10_000;

/// What the key holds in a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SiteWorkload {
    Counter,
    Set,
    /// A set that is stored in rows, and also travels in excerpts and patches.
    LargeSet,
    /// A plain value with a lifetime that is renewed.
    Session,
}

/// A record, and the operations that have led to it.
#[derive(Debug, Clone, Default)]
struct Heard {
    state: State,
    operations: BTreeSet<u64>,
}

#[derive(Debug, Clone)]
struct SimulatedSite {
    linking: Linking,
    fence: Fence,
    heard: Heard,
    writer: Option<WriterId>,
    lead: u64,
}

struct SiteWorld {
    dice: Dice,
    workload: SiteWorkload,
    now: u64,
    /// Numbers operations, values and writers.
    last: u64,
    sites: Vec<SimulatedSite>,
    /// The operations that each delete has seen.
    removals: BTreeMap<u64, BTreeSet<u64>>,
    flying: Vec<(usize, Envelope, Heard)>,
    backups: Vec<(usize, SimulatedSite)>,
    round: Option<RemovalRound>,
    large: LargeTraffic,
    /// How many tombstones were forgotten, and how many expired records removed.
    cleaned: [usize; 2],
    /// Whether each step is printed.
    is_traced: bool,
}

fn edit(of: ValueType, step: (Bytes, SlotEdit)) -> WriteOp {
    let steps = vec![step];
    WriteOp::Change(Box::new(ValueChange {
        edit: Some(Edit { of, steps }),
        ..ValueChange::default()
    }))
}

impl SiteWorld {
    fn new(workload: SiteWorkload, seed: u64) -> Self {
        let mut dice = Dice(seed);
        let sites = NAMES.map(|name| {
            let create = SiteChange::Create(id(name), SharedPrefixes::new(vec![String::new()]));
            let mut linking = create.after(None).unwrap();
            linking.list.sites.extend(NAMES.map(id));
            let lead = STEP * dice.below(12) as u64;
            SimulatedSite {
                linking,
                fence: Fence::default(),
                heard: Heard::default(),
                writer: None,
                lead,
            }
        });
        Self {
            dice,
            workload,
            now: STEP,
            last: 0,
            sites: sites.into(),
            removals: BTreeMap::new(),
            flying: Vec::new(),
            backups: Vec::new(),
            round: None,
            large: LargeTraffic::default(),
            cleaned: [0; 2],
            is_traced: std::env::var_os("SIMULATION_SEED").is_some(),
        }
    }

    fn number(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    /// The values that no known delete has seen. Each is the number of its operation.
    fn alive(&self, operations: &BTreeSet<u64>) -> BTreeSet<u64> {
        let removed: BTreeSet<&u64> = operations
            .iter()
            .filter_map(|it| self.removals.get(it))
            .flatten()
            .collect();
        let is_alive = |it: &&u64| !self.removals.contains_key(it) && !removed.contains(it);
        operations.iter().filter(is_alive).copied().collect()
    }

    fn check(&self, Heard { state, operations }: &Heard) {
        let number = |text: &[u8]| str::from_utf8(text).unwrap().parse::<u64>().unwrap();
        let (wanted, values) = (self.alive(operations), state.values());
        if self.workload == SiteWorkload::Counter {
            let sum = values.iter().map(|it| {
                if let Shape::Counter(sum) = it.shape {
                    sum
                } else {
                    0
                }
            });
            return assert_eq!(
                sum.sum::<i128>(),
                wanted.iter().sum::<u64>().into(),
                "a counter is wrong"
            );
        }
        let plain = state.live().into_iter().map(|(_, value)| number(value));
        let shown: BTreeSet<u64> = plain
            .chain(state.entries.members().map(|it| number(it)))
            .collect();
        assert!(shown.is_subset(&wanted), "a deleted value came back");
        assert_eq!(shown, wanted, "a write was lost");
    }

    /// Returns whether the write was applied.
    fn decide(&mut self, at: usize, write: &DecideRequest) -> bool {
        let (writer, site) = (self.number(), &mut self.sites[at]);
        let now = self.now + site.lead;
        let bounds = TimeAndLimits {
            now,
            written: now,
            ..TimeAndLimits::NONE
        };
        let open = || WriterId {
            incarnation: Incarnation(writer),
            ordinal: 1,
        };
        let decided = decide(&site.heard.state, site.writer, write, bounds, open);
        let Ok(decided) = decided else {
            return false;
        };
        if self.workload == SiteWorkload::LargeSet {
            self.note_decision(at, &decided);
        }
        let site = &mut self.sites[at];
        site.heard.state = decided.state;
        site.writer = decided.own_writer;
        true
    }

    fn write(&mut self, at: usize, is_delete: bool) {
        let (number, site) = (self.number(), self.sites[at].clone());
        let (now, text) = (self.now + site.lead, number.to_string().into());
        let expires = Some(now + STEP * (2 + self.dice.below(12) as u64));
        let is_renewal = self.workload == SiteWorkload::Session && !is_delete && self.dice.hits(60);
        let op = match self.workload {
            _ if is_delete => WriteOp::Delete,
            _ if is_renewal => WriteOp::Change(
                ValueChange {
                    expires,
                    renews: true,
                    ..ValueChange::default()
                }
                .into(),
            ),
            SiteWorkload::Counter => edit(
                ValueType::Counter,
                ("".into(), SlotEdit::Add(number.cast_signed())),
            ),
            SiteWorkload::Set | SiteWorkload::LargeSet => {
                edit(ValueType::Set, (text, SlotEdit::Put("".into())))
            }
            SiteWorkload::Session => WriteOp::Put(Body::of(Some(text), expires)),
        };
        let replaces = op.change().is_none();
        let seen = if replaces {
            site.heard.state.context.clone().into()
        } else {
            Clock::default()
        };
        let mut write = DecideRequest::new(
            op,
            seen,
            RequestId {
                id: number.into(),
                fingerprint: 0,
            },
        );
        write.read = PriorRead::Merged(site.heard.state.clone().into());
        let is_applied = self.decide(at, &write);
        // A delete that finds nothing has still told its client that the key is gone.
        if replaces {
            self.note_removal(at, site.heard.operations);
        } else if is_applied && is_renewal {
            // A change replaces the values that have expired beside the one that it renews.
            let live = self.sites[at].heard.state.live();
            let kept: BTreeSet<Vec<u8>> = live.iter().map(|(_, value)| value.to_vec()).collect();
            assert_eq!(kept.len(), site.heard.state.at(now).live().len());
            let gone = site.heard.operations.into_iter().filter(|it| {
                !self.removals.contains_key(it) && !kept.contains(it.to_string().as_bytes())
            });
            self.note_removal(at, gone.collect());
        }
        if is_applied && !is_delete && !is_renewal {
            self.sites[at].heard.operations.insert(number);
        }
        self.check(&self.sites[at].heard);
    }

    fn note_removal(&mut self, at: usize, seen: BTreeSet<u64>) {
        let number = self.number();
        self.removals.insert(number, seen);
        self.sites[at].heard.operations.insert(number);
    }

    fn envelope(&self, from: usize, to: usize) -> Envelope {
        self.sites[from]
            .fence
            .envelope(&self.sites[from].linking, &id(NAMES[to]))
    }

    fn admits(&self, at: usize, call: &Envelope) -> bool {
        self.sites[at]
            .fence
            .admit(&self.sites[at].linking, call)
            .is_ok()
    }

    fn merge(&mut self, at: usize, given: &Heard) {
        if self.workload == SiteWorkload::LargeSet {
            self.edit_record(at, |it| it.merge(&given.state).unwrap());
        }
        let own = &mut self.sites[at].heard;
        own.state = sync(&own.state, &given.state);
        own.operations.extend(&given.operations);
        self.check(&self.sites[at].heard);
    }

    /// One site runs a command. The others may run it much later, or never.
    fn change_list(&mut self, at: usize, other: usize) {
        let (site, name) = (&mut self.sites[at], id(NAMES[other]));
        let change = if site.linking.list.sites.contains(&name) {
            SiteChange::Forget(name)
        } else {
            SiteChange::Add(name, Vec::new())
        };
        site.linking = change.after(Some(&site.linking)).unwrap();
        site.linking.renew(self.last + 1000 * self.now);
        site.fence.follow(&site.linking);
    }

    /// The site discards its key, and takes the list of another one.
    fn rejoin(&mut self, at: usize, from: usize) {
        self.now += STEP;
        let Linking {
            name, stage, list, ..
        } = self.sites[from].linking.clone();
        let mut fence = self.sites[from].fence.clone();
        for other in (0..3).filter(|it| *it != at && list.sites.contains(&id(NAMES[*it]))) {
            fence.join(&self.sites[other].fence);
        }
        let invitation = Invitation {
            answering: std::collections::BTreeSet::new(),
            opening: [].into(),
            from: name,
            stage,
            list,
            addresses: BTreeMap::new(),
            fence: fence.anew(&id(NAMES[at]), self.now + self.sites[at].lead),
        };
        let site = &mut self.sites[at];
        let closed = SiteChange::Close.after(Some(&site.linking)).unwrap();
        if let Ok(linking) = SiteChange::Rejoin(invitation).after(Some(&closed)) {
            site.fence.follow(&linking);
            site.linking = Linking {
                stage: SiteStage::Linked,
                ..linking
            };
            (site.heard, site.writer) = Default::default();
        }
    }

    fn step(&mut self) {
        let (roll, at) = (self.dice.below(1000), self.dice.below(3));
        let other = (at + 1 + self.dice.below(2)) % 3;
        self.now += STEP * u64::from(self.dice.hits(30));
        if self.is_traced {
            let sites = self
                .sites
                .iter()
                .map(|it| (it.heard.state.values().len(), &it.fence));
            eprintln!(
                "{roll} at {at} with {other}: {:?}",
                sites.collect::<Vec<_>>()
            );
        }
        match roll {
            0..70 => self.write(at, roll < 30),
            70..240 => self.flying.push((
                other,
                self.envelope(at, other),
                self.sites[at].heard.clone(),
            )),
            240..450 if !self.flying.is_empty() => {
                let oldest = if self.dice.hits(60) {
                    self.flying.len().saturating_sub(3)
                } else {
                    0
                };
                let (to, envelope, heard) =
                    self.flying[oldest + self.dice.below(self.flying.len() - oldest)].clone();
                if self.admits(to, &envelope) {
                    self.merge(to, &heard);
                }
            }
            450..550 => self.begin_round(at),
            550..970 => {
                self.round = self
                    .round
                    .take()
                    .and_then(|mut it| self.advance(&mut it).then_some(it));
            }
            970..985 => self.backups.push((at, self.sites[at].clone())),
            985..988 if !self.backups.is_empty() => {
                let (at, backup) = self.backups[self.dice.below(self.backups.len())].clone();
                self.now += STEP;
                // A restart ends the round: the site is no longer steady, and its store takes a new writer.
                (self.sites[at], self.round) = (
                    SimulatedSite {
                        writer: None,
                        ..backup
                    },
                    None,
                );
            }
            988..993 => (0..3)
                .filter(|it| *it != other)
                .for_each(|it| self.change_list(it, other)),
            993..998 => self.rejoin(at, other),
            998 => self.change_list(at, other),
            _ => {}
        }
    }

    /// The sites that still accept each other become equal.
    fn converge(&mut self) {
        let pairs = || (0..9).map(|it| (it / 3, it % 3));
        let talk = |it: &Self, (a, b): (usize, usize)| {
            it.admits(b, &it.envelope(a, b)) && it.admits(a, &it.envelope(b, a))
        };
        for (from, to) in pairs().chain(pairs()) {
            if talk(self, (from, to)) {
                self.merge(to, &self.sites[from].heard.clone());
            }
        }
        for (a, b) in pairs().filter(|pair| talk(self, *pair)) {
            assert_eq!(
                self.sites[a].heard.state, self.sites[b].heard.state,
                "the sites differ"
            );
        }
    }
}

/// Returns how many tombstones were forgotten, and how many expired records removed. `SIMULATION_SEED`
/// selects a single seed, and prints its steps.
fn check_sites(workload: SiteWorkload) -> [usize; 2] {
    let chosen = std::env::var("SIMULATION_SEED").map(|seed| seed.parse::<u64>().unwrap());
    chosen
        .map_or(seeds(2400), |seed| seed..seed + 1)
        .fold([0; 2], |sum, seed| {
            let run = std::panic::catch_unwind(|| {
                let mut world = SiteWorld::new(workload, seed);
                for _ in 0..300 {
                    world.step();
                }
                world.converge();
                world.cleaned
            });
            let cleaned = run.unwrap_or_else(|_| panic!("seed {seed}"));
            [sum[0] + cleaned[0], sum[1] + cleaned[1]]
        })
}

#[test]
fn p17_every_addition_counts_once() {
    assert!(check_sites(SiteWorkload::Counter)[0] > 30);
}

#[test]
fn p17_a_deleted_member_stays_deleted_and_no_other_is_lost() {
    assert!(check_sites(SiteWorkload::Set)[0] > 30);
}

#[test]
fn p17_a_session_that_one_site_renews_is_not_removed_by_another() {
    assert!(
        check_sites(SiteWorkload::Session)
            .iter()
            .all(|cleaned| *cleaned > 30)
    );
}
