//! The removal of expired values. Unlike in the product, every owner may do it, and at once.

use std::time::Duration;

use quorate_core::dynamo::record::State;
use quorate_core::dynamo::ring::OwnerSet;

use super::background::{numbers, partition};
use super::network::Outcome;
use super::store::{Address, DecideCall, EarlyReport};
use super::{KEYS, NAMES, Simulation};
use quorate_check::history::RunPhase;

impl Simulation {
    /// Waits until the short lives have ended, and reads the keys while they are removed.
    pub(super) fn let_expire(&mut self) {
        self.now += Duration::from_secs(5);
        for key in 0..KEYS.len() {
            self.read_once((1, key), RunPhase::Calm);
            (0..NAMES.len()).for_each(|node| self.remove_expired(node, key));
        }
        self.run_out();
    }

    /// If the key has expired at this owner, reads it from most owners, and removes what has still
    /// expired then.
    pub(super) fn remove_expired(&mut self, node: usize, key: usize) {
        let (view, now) = (self.nodes[node].view.clone(), self.cluster_time(node));
        let record = self.nodes[node].records.get(&(key, None));
        if record.is_none_or(|it| it.state.expiry_times().all(|end| end > now)) {
            return;
        }
        let owners = numbers(&view.ring.as_ref().unwrap().placement(partition(key)).owners);
        if !owners.contains(&node) {
            return;
        }
        let (epoch, set) = (view.epoch(), OwnerSet::Current);
        let (address, quorum) = (Address { key, epoch, set }, owners.len() / 2 + 1);
        let work =
            move |it: &mut Self, to, reply: Outcome<State>| it.read_replica(to, address, reply);
        self.call_all((node, &owners), work, move |it, outcomes| {
            let states: Vec<State> = outcomes.into_iter().flatten().collect();
            if states.len() >= quorum {
                it.remove_after_read(node, address, states, now);
            }
        });
    }

    fn remove_after_read(&mut self, node: usize, address: Address, read: Vec<State>, now: u64) {
        self.planned += 1;
        let (request, place) = (u128::from(self.planned), (address.key, None));
        self.store(node, move |it| {
            for state in &read {
                it.nodes[node].merge(place.clone(), state);
            }
            let write = it.nodes[node]
                .load(&place)
                .state
                .removal_of_expired(now, request);
            let admitted =
                it.nodes[node]
                    .view
                    .admit_decision(address.partition(), address.epoch, address.set);
            let (Some(write), Ok(())) = (write, admitted) else {
                return Box::new(|_, ()| {});
            };
            let call = DecideCall {
                address,
                write,
                early: EarlyReport::Nowhere,
                until: Duration::MAX,
                is_local: true,
            };
            it.decide(
                node,
                call,
                Box::new(move |it, _| it.send_to_owners(node, address)),
            )
        });
    }

    fn send_to_owners(&mut self, node: usize, address: Address) {
        let state = self.nodes[node].load(&(address.key, None)).state;
        let ring = self.nodes[node].view.ring.clone().unwrap();
        let owners = numbers(ring.placement(address.partition()).writers());
        let work = move |it: &mut Self, to, reply| {
            it.write_replica(to, address, state.clone(), None, reply);
        };
        self.call_all((node, &owners), work, |_, _| {});
    }
}
