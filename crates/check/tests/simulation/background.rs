//! What nodes do by themselves: probes, the delivery of hints, and the steps of a move.

use std::sync::Arc;

use quorate_core::dynamo::key::Partition;
use quorate_core::dynamo::node_id::NodeId;
use quorate_core::dynamo::record::{State, sync};
use quorate_core::dynamo::replica_state::ReplicaEvent;
use quorate_core::dynamo::ring::{OwnerSet, Pulls};

use super::requests::{QUORUM, number_of};
use super::store::{Address, Place};
use super::{FOUNDERS, KEYS, NAMES, RINGS, Simulation};
use quorate_check::history::RunPhase;

pub(super) fn numbers<'a>(nodes: impl IntoIterator<Item = &'a NodeId>) -> Vec<usize> {
    nodes.into_iter().map(number_of).collect()
}

pub(super) fn partition(key: usize) -> Partition {
    KEYS[key].hash().partition()
}

impl Simulation {
    /// Lets one member learn of the change while the clients work.
    pub(super) fn plan_change(&mut self) {
        let node = self.random.below(FOUNDERS);
        self.within(4 * self.pace, move |it| it.nodes[node].install(&RINGS[1]));
    }

    /// Takes one round of background work, and plans the next one while anything is left to do.
    pub(super) fn work_in_background(&mut self) {
        self.has_faults &= self.clients > 0;
        for node in 0..NAMES.len() {
            if !self.nodes[node].is_up {
                continue;
            }
            let other = self.random.below(NAMES.len());
            let is_linked = self.are_linked(node, other);
            self.rate((node, other), !is_linked);
            if is_linked {
                let view = self.nodes[other].view.clone();
                self.nodes[node].learn(&view);
            }
            let hints = self.nodes[node]
                .records
                .keys()
                .filter(|place| place.1.is_some());
            for place in hints.cloned().collect::<Vec<_>>() {
                self.deliver_hint(node, place);
            }
            // The other key keeps what has expired until the end, so that requests meet it.
            self.remove_expired(node, 0);
            // One receiver is done long before the others.
            let rounds = if node > FOUNDERS { 8 } else { 1 };
            if self.nodes[node].view.epoch() == RINGS[1].epoch && self.random.below(rounds) == 0 {
                (0..KEYS.len()).for_each(|key| self.receive(node, key));
                let may_end = node < FOUNDERS && self.newest_epoch() == RINGS[1].epoch;
                if may_end && self.is_handed_over() {
                    self.end_change(node);
                }
            }
        }
        if self.clients > 0 {
            // A move must end while the clients still work.
            let is_moving = self.newest_epoch() == RINGS[1].epoch;
            let pause = if is_moving {
                self.pace / 4
            } else {
                2 * self.pace
            };
            self.within(pause, Self::work_in_background);
        } else if !self.is_at_rest() {
            self.within(500, Self::work_in_background);
        }
    }

    pub(super) fn newest_epoch(&self) -> u64 {
        self.nodes.iter().map(|it| it.view.epoch()).max().unwrap()
    }

    /// Gives a node the ring that ends the change. The receivers and another old member are often
    /// cut off just then, and are read while they still have the ring before.
    fn end_change(&mut self, node: usize) {
        let ring = &RINGS[self.last_ring];
        self.nodes[node].install(ring);
        if !self.strikes(70) {
            return;
        }
        let other = (node + 1 + self.random.below(FOUNDERS - 1)) % FOUNDERS;
        let side: Vec<usize> = (FOUNDERS..NAMES.len()).chain([other]).collect();
        self.cut(&side, false);
        for told in (0..FOUNDERS).filter(|it| *it != other) {
            self.nodes[told].install(ring);
        }
        for key in [0, 1, 0, 1] {
            self.within(1500, move |it| it.read_once((other, key), RunPhase::Faults));
        }
    }

    fn is_at_rest(&self) -> bool {
        let has_hints = self
            .nodes
            .iter()
            .flat_map(|it| it.records.keys())
            .any(|p| p.1.is_some());
        let epochs = self.nodes.iter().map(|it| it.view.epoch());
        let is_agreed = epochs
            .clone()
            .all(|epoch| epoch >= RINGS[2].epoch.max(self.newest_epoch()))
            || epochs.clone().all(|epoch| epoch <= RINGS[0].epoch);
        !has_hints && is_agreed && self.events.is_empty()
    }

    /// Sends a hint to its target and to the incoming owners, or else to the owners of now.
    fn deliver_hint(&mut self, node: usize, place: Place) {
        if !self.nodes[node].under_way.insert(place.clone()) {
            return;
        }
        let (view, state) = (
            self.nodes[node].view.clone(),
            self.nodes[node].load(&place).state,
        );
        let (key, target) = (place.0, place.1.as_ref().unwrap());
        let row = view.ring.as_ref().unwrap().placement(partition(key));
        let receivers = if row.involves(target) {
            numbers(row.incoming.iter().flatten().chain([target]))
        } else {
            numbers(row.writers())
        };
        let (address, sent) = (
            Address {
                key,
                epoch: view.epoch(),
                set: OwnerSet::Current,
            },
            state.clone(),
        );
        let work = move |it: &mut Self, to, reply| {
            it.write_replica(to, address, sent.clone(), None, reply);
        };
        self.call_all((node, &receivers), work, move |it, outcomes| {
            it.after_commits(node, move |it| {
                let keeper = &mut it.nodes[node];
                if outcomes.iter().all(Result::is_ok) && keeper.load(&place).state == state {
                    keeper.records.remove(&place);
                }
                keeper.under_way.remove(&place);
            });
        });
    }

    /// Runs an operation after those that the node's store has already.
    fn after_commits(&mut self, node: usize, then: impl FnOnce(&mut Self) + 'static) {
        self.store(node, |_| Box::new(|it, ()| then(it)));
    }

    /// Takes the next step of a move at a receiver: it pulls the key, or ends the old owners' reads.
    fn receive(&mut self, node: usize, key: usize) {
        let (view, row) = (
            self.nodes[node].view.clone(),
            RINGS[1].placement(partition(key)),
        );
        let owners = numbers(&row.owners);
        if !row.is_gained_by(&view.me) {
            return;
        }
        if view.is_complete(partition(key)) {
            let has_it = |other| {
                self.nodes[number_of(other)]
                    .view
                    .is_complete(partition(key))
            };
            if row.awaited_by(&view.me).all(has_it) {
                let event = ReplicaEvent::ReadsEnd { handed_over: true };
                let work = move |it: &mut Self, to, _| it.note(to, key, event);
                self.call_all::<()>((node, &owners), work, |_, _| {});
            }
            return;
        }
        if !self.nodes[node].under_way.insert((key, None)) {
            return;
        }
        let work = move |it: &mut Self, to: usize, reply: super::network::Outcome<State>| {
            let admitted = it.nodes[to].view.check_epoch(RINGS[1].epoch);
            it.after_commits(to, move |it| {
                let state = admitted.map(|()| it.nodes[to].load(&(key, None)).state);
                reply(it, state);
            });
        };
        self.call_all((node, &owners), work, move |it, outcomes| {
            it.nodes[node].under_way.remove(&(key, None));
            let states: Vec<State> = outcomes.into_iter().flatten().collect();
            let (from, whole) = (states.len(), states.len());
            if row.is_whole_with(RINGS[1].replicas, QUORUM, Pulls { from, whole }) {
                it.after_commits(node, move |it| {
                    for state in &states {
                        it.nodes[node].merge((key, None), state);
                    }
                    it.note(node, key, ReplicaEvent::Pulled);
                });
            }
        });
    }

    fn note(&mut self, node: usize, key: usize, event: ReplicaEvent<'_>) {
        let view = &mut self.nodes[node].view;
        if let Some(next) = view
            .after(event, partition(key))
            .filter(|_| view.epoch() == RINGS[1].epoch)
        {
            *view = Arc::new(next);
        }
    }

    /// Whether every receiver has both keys, and enough old owners refuse to read them.
    fn is_handed_over(&self) -> bool {
        (0..KEYS.len()).map(partition).all(|partition| {
            let (row, view) = (RINGS[1].placement(partition), |id| {
                &self.nodes[number_of(id)].view
            });
            let flipped = row
                .owners
                .iter()
                .filter(|id| view(*id).is_flipped(partition));
            let mut receivers = row.writers().filter(|id| row.is_gained_by(id));
            row.is_handed_over_with(QUORUM, flipped.count())
                && receivers.all(|id| view(id).is_complete(partition))
        })
    }

    /// Anti-entropy: makes the owners of each key equal.
    pub(super) fn repair_everything(&mut self) {
        let ring = self.nodes[1].view.ring.clone().unwrap();
        for key in 0..KEYS.len() {
            let owners = numbers(&ring.placement(partition(key)).owners);
            let states = owners
                .iter()
                .map(|node| self.nodes[*node].load(&(key, None)).state);
            let merged = states.fold(State::default(), |all, state| sync(&all, &state));
            for node in owners {
                self.nodes[node].merge((key, None), &merged);
            }
        }
        self.forget_silence();
    }
}
