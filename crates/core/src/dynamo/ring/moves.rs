//! The conditions of a move: when a new owner has the whole partition, when the previous owners no
//! longer serve it, and how long recorded progress stays valid.

use super::{NodeId, Placement, Ring};

/// Counts the previous owners whose records a node has pulled. A previous owner counts itself.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Pulls {
    /// The number of owners pulled from.
    pub from: usize,
    /// How many of them are intact.
    pub whole: usize,
}

impl Placement {
    /// Whether these pulls cover every write that `write` of `replicas` nodes acknowledged. Pulling
    /// from all owners is always enough, since no other node can have more.
    pub fn is_whole_with(&self, replicas: usize, write: usize, pulls: Pulls) -> bool {
        pulls.whole >= self.whole_from(replicas, write) || pulls.from == self.owners.len()
    }

    /// The other receivers that must have the partition before `me` ends the reads of the old
    /// owners. Until then the new owners may be too few to answer in their place.
    pub fn awaited_by<'a>(&'a self, me: &'a NodeId) -> impl Iterator<Item = &'a NodeId> {
        let incoming = self.incoming.iter().flatten();
        incoming.filter(move |id| *id != me && self.is_gained_by(id))
    }

    /// Whether enough old owners refuse reads that the rest cannot form a quorum of `read`.
    pub fn is_handed_over_with(&self, read: usize, flipped: usize) -> bool {
        let owners = self.owners.len();
        flipped + read.clamp(1, owners.max(1)) > owners
    }
}

impl Ring {
    /// Whether this ring continues the same move as an earlier one, so that the nodes' progress
    /// stays valid.
    pub fn goes_on_from(&self, before: &Ring) -> bool {
        self.move_epoch() == before.move_epoch()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dynamo::fixture::{id, join, ring};
    use crate::dynamo::ring::{Change, plan};

    #[test]
    fn a_partition_is_whole_with_as_many_owners_as_a_write_cannot_have_missed() {
        let row = |owners: &[&str]| Placement {
            owners: owners.iter().map(|name| id(name)).collect(),
            incoming: None,
        };
        let (three, two) = (row(&["a", "b", "c"]), row(&["a", "b"]));
        let rows = [
            // of, W, from, whole, enough
            (&three, 2, 1, 1, false),
            (&three, 2, 2, 2, true),
            (&three, 2, 2, 1, false),
            (&three, 2, 3, 0, true),
            (&three, 3, 1, 1, true),
            (&three, 1, 2, 2, false),
            // One of three was forgotten: it may have been one of the two.
            (&two, 2, 1, 1, false),
            (&two, 2, 2, 2, true),
        ];
        for (at, (row, write, from, whole, enough)) in rows.into_iter().enumerate() {
            let pulls = Pulls { from, whole };
            assert_eq!(row.is_whole_with(3, write, pulls), enough, "row {at}");
        }
    }

    #[test]
    fn a_partition_is_handed_over_when_too_few_owners_are_left_for_a_read() {
        let row = Placement {
            owners: ["a", "b", "c"].map(id).to_vec(),
            incoming: None,
        };
        for (read, flipped, over) in [
            (2, 1, false),
            (2, 2, true),
            (1, 2, false),
            (1, 3, true),
            (3, 1, true),
            (3, 0, false),
        ] {
            let what = format!("R = {read}, {flipped} flipped");
            assert_eq!(row.is_handed_over_with(read, flipped), over, "{what}");
        }
    }

    #[test]
    fn what_is_noted_of_a_move_holds_until_it_ends() {
        let after = |ring: &Ring, change| plan(Some(ring), &change).unwrap();
        let rest = ring(&["n1", "n2", "n3"]);
        let moving = after(&rest, join("n4"));
        let (node, down) = (id("n1"), true);
        let steered = after(&moving, Change::Steer { node, down });
        assert!(steered.goes_on_from(&moving) && !moving.goes_on_from(&rest));
        assert!(!after(&steered, Change::Retire).goes_on_from(&steered));
    }
}
