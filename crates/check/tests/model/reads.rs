//! Reads and writes of the key: which requests the product's views admit, and when its read quorum
//! is met. Each result is computed once and cached.

use quorate_core::dynamo::key::Partition;
use quorate_core::dynamo::quorum::{Decision, Fault, ReadQuorum};
use quorate_core::dynamo::record::State;
use quorate_core::dynamo::replica_state::{ReplicaEvent, View};
use quorate_core::dynamo::ring::OwnerSet;

use super::Fault as Planted;
use super::tables::{Bits, READ, Tables, each, id};

/// A node's answer to a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Says {
    /// The node refuses, is unreachable, or its answer is lost.
    Nothing,
    /// The node returns its state, which lacks the write.
    Blind,
    /// The node reports that it has flipped.
    Flipped,
}

/// Whether a node serves a read and takes a write of the key, as an owner before and after the move.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Admitted {
    pub(crate) reads: [Result<(), Refusal>; 2],
    pub(crate) writes: [bool; 2],
}

/// Why a read is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Refusal {
    Flipped,
    Otherwise,
}

impl Tables {
    /// Whether a node admits reads and writes of the key under its own ring, as an owner before and
    /// after the move. `verified` says whether the partitions it gains are verified. `flips` holds
    /// the receivers it has flipped for.
    pub(crate) fn admits(&mut self, node: u8, ring: u8, verified: bool, flips: Bits) -> Admitted {
        let place = (node, ring, verified, flips);
        if let Some(known) = self.admitted.get(&place) {
            return *known;
        }
        let key = self.key;
        let ring = self.ring(ring).clone();
        let epoch = ring.epoch;
        let data_id = ring.member(&id(node)).map_or(0, |member| member.data_id);
        let mut view = View::without_ring(id(node)).under(ring.clone(), data_id);
        for partition in Partition::all() {
            let row = ring.placement(partition);
            let mut happen = |event| view = view.after(event, partition).expect("it may happen");
            if verified && row.is_gained_by(&id(node)) {
                happen(ReplicaEvent::Pulled);
            }
            if row.owners.contains(&id(node)) && each(flips).any(|r| row.is_gained_by(&id(r))) {
                happen(ReplicaEvent::ReadsEnd { handed_over: false });
            }
        }
        let sets = [OwnerSet::Current, OwnerSet::Incoming];
        let refusal = |fault| match fault {
            Fault::Flipped => Refusal::Flipped,
            _ => Refusal::Otherwise,
        };
        let admitted = Admitted {
            reads: sets.map(|set| view.admit_read(key, epoch, set).map_err(refusal)),
            writes: sets.map(|set| view.admit_write(key, epoch, set).is_ok()),
        };
        self.admitted.insert(place, admitted);
        admitted
    }

    /// Whether these answers complete a read of the key under this ring. `incoming` selects the
    /// owners after the move instead of those before it.
    pub(crate) fn is_answered(&mut self, ring: u8, incoming: bool, said: [Says; 4]) -> bool {
        let place = (ring, incoming, said);
        if let Some(known) = self.answers.get(&place) {
            return *known;
        }
        let set = if incoming {
            OwnerSet::Incoming
        } else {
            OwnerSet::Current
        };
        let mut placement = self.ring(ring).placement(self.key).clone();
        if let (Planted::AsksNobodyBefore, true) = (self.fault, incoming) {
            placement.owners = placement.incoming.clone().unwrap_or_default();
        }
        let mut quorum = ReadQuorum::new(&placement, set, READ);
        for (node, says) in (0..).zip(said) {
            match says {
                Says::Nothing => continue,
                Says::Blind => quorum.record(&id(node), Ok(State::default())),
                Says::Flipped => quorum.record(&id(node), Err(Fault::Flipped)),
            };
        }
        let is_answered = quorum.decide() == Decision::Done;
        self.answers.insert(place, is_answered);
        is_answered
    }
}
