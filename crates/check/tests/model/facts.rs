//! The properties of a ring that the model uses, as sets of bits.

use quorate_core::dynamo::key::Partition;
use quorate_core::dynamo::node_id::NodeId;
use quorate_core::dynamo::ring::{Pulls, Ring};

use super::tables::{Bits, READ, WRITE, bits, id};

/// Partitions that have the same owners now and later, and so move alike.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Row {
    pub(crate) owners: Bits,
    /// The incoming owners; 0 if the partitions are not moving.
    pub(crate) incoming: Bits,
    pub(crate) gained_by: Bits,
    /// The sets of owners that together hold every acknowledged write, one bit per set.
    whole_with: u16,
    /// The sets of owners whose flips complete the handover.
    handed_over_with: u16,
}

impl Row {
    pub(crate) fn is_whole_with(self, pulled: Bits) -> bool {
        self.whole_with & 1 << (pulled & self.owners) != 0
    }

    pub(crate) fn is_handed_over_with(self, flipped: Bits) -> bool {
        self.handed_over_with & 1 << (flipped & self.owners) != 0
    }
}

/// The sets of nodes that satisfy the predicate, one bit per set.
fn sets(is_true: impl Fn(Bits) -> bool) -> u16 {
    let sets = (0..16).filter(|set| is_true(*set));
    sets.map(|set| 1 << set).sum()
}

/// The properties of a ring that the model uses.
pub(crate) struct Facts {
    pub(crate) epoch: u64,
    pub(crate) is_moving: bool,
    pub(crate) voters: Bits,
    pub(crate) gainers: Bits,
    /// For each node, the other receivers that it waits for before it makes an owner flip.
    pub(crate) awaited: [Bits; 4],
    pub(crate) rows: Vec<Row>,
    /// The row of the key that is written.
    pub(crate) key: Row,
}

pub(crate) fn facts(ring: &Ring, key: Partition) -> Facts {
    let rows = rows(ring, Partition::all());
    Facts {
        epoch: ring.epoch,
        is_moving: ring.is_moving(),
        voters: bits(ring.voters().map(|m| &m.id)),
        gainers: rows.iter().fold(0, |all, row| all | row.gained_by),
        awaited: [0, 1, 2, 3].map(|node| awaited(ring, &id(node))),
        rows,
        key: row(ring, key),
    }
}

/// The rows of the ring `was` whose move ends with the ring `is`.
pub(crate) fn arrived(was: &Ring, is: &Ring) -> Vec<Row> {
    let has_arrived = |partition: &Partition| {
        let (old, new) = (was.placement(*partition), is.placement(*partition));
        old.incoming.as_ref() == Some(&new.owners) && new.incoming.is_none()
    };
    rows(was, Partition::all().filter(has_arrived))
}

fn rows(ring: &Ring, partitions: impl Iterator<Item = Partition>) -> Vec<Row> {
    let mut rows: Vec<Row> = partitions.map(|partition| row(ring, partition)).collect();
    rows.sort_unstable();
    rows.dedup();
    rows
}

fn row(ring: &Ring, partition: Partition) -> Row {
    let row = ring.placement(partition);
    let owners = bits(&row.owners);
    let of = |set: Bits| (set & owners).count_ones() as usize;
    let pulls = |set| Pulls {
        from: of(set),
        whole: of(set),
    };
    let incoming = || row.incoming.iter().flatten();
    Row {
        owners,
        incoming: bits(incoming()),
        gained_by: bits(incoming().filter(|id| row.is_gained_by(id))),
        whole_with: sets(|set| row.is_whole_with(ring.replicas, WRITE, pulls(set))),
        handed_over_with: sets(|set| row.is_handed_over_with(READ, of(set))),
    }
}

fn awaited(ring: &Ring, node: &NodeId) -> Bits {
    let rows = ring.gains(node).map(|partition| ring.placement(partition));
    rows.fold(0, |all, row| all | bits(row.awaited_by(node)))
}
