//! A summary of a change's effects, for operators.

use std::collections::BTreeSet;

use super::{NodeId, Partition, Placement, Ring};

/// A step from one ring to the next, in numbers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outline {
    /// Partitions whose owners change.
    pub moving: usize,
    /// Every member before or after, by name.
    pub loads: Vec<Load>,
    /// Partitions that will have fewer distinct zones among their owners than there could be.
    pub crowded: Vec<Partition>,
    /// Partitions left with fewer owners that hold data than before: until they have moved, or
    /// for good if too few members stay.
    pub short: Vec<Partition>,
}

/// The partitions of one member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Load {
    /// The member.
    pub node: NodeId,
    /// Partitions that it owns before.
    pub before: usize,
    /// Partitions that it is to own.
    pub after: usize,
    /// The partitions that it must pull, each with its possible sources.
    pub gains: Vec<(Partition, Vec<NodeId>)>,
}

impl Outline {
    /// Summarises the step from `before` to `next`, which may be moving.
    pub fn of(before: &Ring, next: &Ring) -> Self {
        let members = before.members.iter().chain(&next.members);
        let names: BTreeSet<&NodeId> = members.map(|m| &m.id).collect();
        let rows = || before.placements.iter().zip(&next.placements);
        let load = |node: &NodeId| Load {
            node: node.clone(),
            before: rows().filter(|(row, _)| row.owners.contains(node)).count(),
            after: rows()
                .filter(|(_, row)| row.future_owners().contains(node))
                .count(),
            gains: next
                .gains(node)
                .map(|p| (p, next.placement(p).owners.clone()))
                .collect(),
        };
        let for_a_while = left_below(before, next, usize::MAX, |_| true);
        let is_short = |p: &Partition| {
            for_a_while.contains(p)
                || next.placement(*p).future_owners().len() < before.placement(*p).owners.len()
        };
        Self {
            moving: next.moving(),
            loads: names.into_iter().map(load).collect(),
            crowded: next.crowded().collect(),
            short: Partition::all().filter(is_short).collect(),
        }
    }
}

impl Placement {
    /// The owners after the move.
    fn future_owners(&self) -> &[NodeId] {
        self.incoming.as_deref().unwrap_or(&self.owners)
    }
}

impl Ring {
    /// The partitions whose owners, after the move, span fewer zones than they could.
    pub fn crowded(&self) -> impl Iterator<Item = Partition> {
        let zones: BTreeSet<&str> = self.voters().map(|m| m.zone.as_str()).collect();
        Partition::all().filter(move |p| {
            let owners = self.placement(*p).future_owners();
            let members = owners.iter().filter_map(|id| self.member(id));
            let used: BTreeSet<&str> = members.map(|m| m.zone.as_str()).collect();
            used.len() < zones.len().min(owners.len())
        })
    }
}

/// Partitions left with fewer than `count` owners that hold data, and with fewer than before, until
/// they have moved. Owners that are away, or have lost their records, do not count.
pub fn left_below(
    before: &Ring,
    next: &Ring,
    count: usize,
    holds_data: impl Fn(&NodeId) -> bool,
) -> Vec<Partition> {
    let is_short = |p: &Partition| {
        let owners = &before.placement(*p).owners;
        let stay = owners.iter().filter(|id| next.member(id).is_some());
        let left = stay.clone().filter(|id| holds_data(id)).count();
        stay.count() < owners.len() && left < count.min(owners.len())
    };
    Partition::all().filter(is_short).collect()
}
