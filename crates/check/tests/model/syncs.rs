//! The order of syncs in a write, with a crash between any two steps. The model drives the product's
//! `decide`, `sync`, `may_send_before_sync` and `writer_after_crash`.
//!
//! Two owners decide three writes of one key, each with or without the clock of a read. A sent state
//! arrives at any time, repeatedly, or never, and a third owner may keep it permanently. So every
//! state that has left the node that decided it counts as acknowledged. There are two crashes. The
//! record starts near the limit on writers.

use std::collections::BTreeSet;

use quorate_core::dynamo::node_id::Incarnation;
use quorate_core::dynamo::record::{Body, MAX_WRITERS_UNSYNCED, State, TimeAndLimits, sync};
use quorate_core::dynamo::update::{DecideRequest, WriteOp, decide};
use quorate_core::dynamo::version::{Clock, Dot, RequestId, WriterId};
use stateright::{Checker, Model, Property};

const NO_LOSS: &str = "a write that was sent stays unless its successor has seen it";
const WRITES: usize = 3;
const CRASHES: u8 = 2;

#[derive(Clone, Copy, PartialEq)]
enum Rule {
    Product,
    /// Faulty rule: a node keeps its writer after a crash.
    KeepsActor,
    /// Faulty rule: a node sends every state before it is synced.
    AlwaysAhead,
}

struct Syncs(Rule);

/// A state, and the node's own writer for it.
type Record = (State, Option<WriterId>);

#[derive(Debug, Clone, Default, PartialEq, Hash)]
struct Owner {
    disk: Record,
    /// The batch that is not synced yet.
    batch: Option<Record>,
    next_epoch: u64,
    since_crash: u64,
}

#[derive(Debug, Clone, PartialEq, Hash)]
struct Replicas {
    owners: [Owner; 2],
    /// The states that were sent before they were synced.
    sent: Vec<State>,
    /// For each write: the writes that its client had read, and the writes that those had replaced.
    seen: Vec<BTreeSet<u128>>,
    crashes: u8,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Step {
    Decide {
        has_read: bool,
    },
    /// One of [`Replicas::visible`].
    Merge(usize),
    Sync,
    Crash,
}

impl Replicas {
    fn visible(&self) -> impl Iterator<Item = &State> {
        self.owners
            .iter()
            .map(|owner| &owner.disk.0)
            .chain(&self.sent)
    }

    fn merged(&self) -> State {
        self.visible()
            .fold(State::default(), |all, one| sync(&all, one))
    }

    fn values(&self) -> BTreeSet<u128> {
        let siblings = self.visible().flat_map(|state| &state.siblings);
        siblings.map(|sibling| sibling.request.id).collect()
    }

    fn loses_nothing(&self) -> bool {
        let left = self.merged().siblings;
        let stands_for = |id: u128, write: u128| {
            id == write || self.seen[usize::try_from(id).expect("a few")].contains(&write)
        };
        self.values()
            .into_iter()
            .all(|write| left.iter().any(|s| stands_for(s.request.id, write)))
    }
}

impl Syncs {
    /// Loads the record as the store does.
    fn load(&self, owner: &Owner) -> Record {
        owner.batch.clone().unwrap_or_else(|| {
            let (state, own_writer) = owner.disk.clone();
            let since_crash = if self.0 == Rule::KeepsActor {
                0
            } else {
                owner.since_crash
            };
            let own_writer = state.writer_after_crash(own_writer, since_crash);
            (state, own_writer)
        })
    }

    fn decide_write(&self, world: &mut Replicas, node: usize, has_read: bool) {
        let read = has_read.then(|| (Clock::of(&world.merged()), world.values()));
        let (seen, values) = read.unwrap_or_default();
        let id = world.seen.len() as u128;
        let before = (0..)
            .zip(&world.seen)
            .filter(|(write, _)| values.contains(write));
        let all = before
            .flat_map(|(_, seen)| seen)
            .chain(&values)
            .copied()
            .collect();
        world.seen.push(all);
        let op = WriteOp::Put(Body::Value("1".into()));
        let to_decide = DecideRequest::new(op, seen, RequestId { id, fingerprint: 0 });
        let owner = &mut world.owners[node];
        let (state, own_writer) = self.load(owner);
        let open = || {
            owner.next_epoch += 1;
            writer(node, owner.next_epoch - 1)
        };
        let decided =
            decide(&state, own_writer, &to_decide, TimeAndLimits::NONE, open).expect("a put");
        if decided.state.may_send_before_sync() || self.0 == Rule::AlwaysAhead {
            world.sent.push(decided.state.clone());
        }
        owner.batch = Some((decided.state, decided.own_writer));
    }
}

fn writer(node: usize, ordinal: u64) -> WriterId {
    let incarnation = Incarnation(node as u64);
    WriterId {
        incarnation,
        ordinal,
    }
}

impl Model for Syncs {
    type State = Replicas;
    type Action = (usize, Step);

    /// The first owner and some former nodes have already written the key.
    fn init_states(&self) -> Vec<Replicas> {
        let with = |writers| {
            let mut owners = <[Owner; 2]>::default();
            for node in (0..=writers).filter(|node| *node != 1) {
                let dot = Dot {
                    writer: writer(node, 0),
                    n: 1,
                };
                for owner in &mut owners {
                    owner.disk.0.context.add(dot);
                }
            }
            (owners[0].disk.1, owners[0].next_epoch) = (Some(writer(0, 0)), 1);
            Replicas {
                owners,
                sent: Vec::new(),
                seen: Vec::new(),
                crashes: 0,
            }
        };
        (MAX_WRITERS_UNSYNCED - 2..=MAX_WRITERS_UNSYNCED)
            .map(with)
            .collect()
    }

    fn actions(&self, world: &Replicas, actions: &mut Vec<Self::Action>) {
        let mut steps = vec![Step::Sync];
        if world.seen.len() < WRITES {
            steps.extend([true, false].map(|has_read| Step::Decide { has_read }));
            steps.extend((0..world.visible().count()).map(Step::Merge));
            steps.extend((world.crashes < CRASHES).then_some(Step::Crash));
        }
        actions.extend(steps.into_iter().flat_map(|step| [(0, step), (1, step)]));
    }

    fn next_state(&self, before: &Replicas, (node, step): Self::Action) -> Option<Replicas> {
        let mut world = before.clone();
        let owner = &mut world.owners[node];
        match step {
            Step::Decide { has_read } => self.decide_write(&mut world, node, has_read),
            Step::Merge(which) => {
                let (state, own_writer) = self.load(owner);
                let merged = Some(sync(&state, before.visible().nth(which)?));
                owner.batch = Some((merged.filter(|merged| *merged != state)?, own_writer));
            }
            Step::Sync => owner.disk = owner.batch.take()?,
            Step::Crash => {
                (owner.batch, owner.since_crash) = (None, owner.next_epoch);
                world.crashes += 1;
            }
        }
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::always(NO_LOSS, |_, world: &Replicas| {
            world.loses_nothing()
        })]
    }
}

#[test]
fn no_crash_between_two_steps_of_a_write_loses_one() {
    let checked = Syncs(Rule::Product).checker().spawn_dfs().join();
    println!("{} states", checked.unique_state_count());
    checked.assert_properties();
}

#[test]
fn either_half_of_the_rule_alone_loses_a_write() {
    for rule in [Rule::KeepsActor, Rule::AlwaysAhead] {
        Syncs(rule)
            .checker()
            .spawn_dfs()
            .join()
            .assert_any_discovery(NO_LOSS);
    }
}
