//! Which fault happens when: the same seed gives the same schedule. Pure.

use std::time::Duration;

use quorate_check::random::Random;
use quorate_system::crash_point::CrashPoint;

use super::fault_kind::FaultKind;
use super::members::{Members, MembershipChange, MoveFault};
use crate::harness::simulator::{Disaster, MachineFault};
use crate::harness::treatment::Treatment;

/// How long the cluster is left alone before the first fault, and after the last one.
const LEAD: Duration = Duration::from_secs(2);

/// How long a fault lasts, in milliseconds.
pub(super) const FAULT_MS: (usize, usize) = (2_000, 7_000);

/// The pause between two faults, in milliseconds.
pub(super) const CALM_MS: (usize, usize) = (1_500, 4_000);

/// The spare nodes of a run with membership changes.
const SPARES: u16 = 2;

/// The spare nodes if several join at once: enough to replace all owners of a partition.
const RESHAPE_SPARES: u16 = 3;

/// The fewest members of a run in which only the members change.
const LEAST_MEMBERS: usize = 2;

/// One fault. Nodes are given by index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum InjectedFault {
    Kill(usize),
    Crash(usize, CrashPoint),
    Pause(usize),
    Wipe(usize),
    Restart(usize),
    Steer(usize),
    RestartStorm,
    Blackout,
    /// With the offset in days.
    Clock(usize, i8),
    Machine(usize, MachineFault),
    Disaster(Disaster),
    /// A treatment of directed links.
    Links(Vec<(usize, usize)>, Treatment),
    /// Members change, and perhaps something fails in the middle of it.
    Change(MembershipChange, Option<MoveFault>),
    /// Several changes in one commit.
    Reshape(Vec<MembershipChange>),
}

impl InjectedFault {
    /// Whether every node that clients use, and every link, stays up.
    pub(super) fn is_harmless(&self) -> bool {
        if let Self::Change(change, middle) = self {
            middle.is_none() && !matches!(change, MembershipChange::Forget(_))
        } else {
            matches!(self, Self::Reshape(_) | Self::Restart(_) | Self::Steer(_))
        }
    }

    /// Whether it only kills or pauses nodes, or cuts links.
    pub(super) fn is_outage(&self) -> bool {
        matches!(
            self,
            Self::Kill(_)
                | Self::Crash(..)
                | Self::Pause(_)
                | Self::Blackout
                | Self::Machine(_, MachineFault::PowerLoss)
                | Self::Links(_, Treatment::Cut)
        )
    }

    /// The members that it may stop or harm, or whose links to two or more others it disturbs.
    pub(super) fn failed_nodes(&self, members: &[usize]) -> Vec<usize> {
        #[expect(
            clippy::wildcard_enum_match_arm,
            reason = "all others hit one node, or any"
        )]
        let has_failed = |node: usize| match self {
            Self::Links(links, _) => {
                let is_apart = |other: &&usize| {
                    links.contains(&(node, **other)) || links.contains(&(**other, node))
                };
                members.iter().filter(is_apart).count() > 1
            }
            Self::Change(change, None) => change.departing() == Some(node),
            Self::Reshape(changes) => changes.iter().any(|it| it.departing() == Some(node)),
            _ => self.node().is_none_or(|hit| hit == node),
        };
        let members = members.iter().copied();
        members.filter(|node| has_failed(*node)).collect()
    }

    /// The node that it hits, if that is a single one.
    fn node(&self) -> Option<usize> {
        match *self {
            Self::Kill(node)
            | Self::Crash(node, _)
            | Self::Pause(node)
            | Self::Wipe(node)
            | Self::Restart(node)
            | Self::Steer(node)
            | Self::Machine(node, _)
            | Self::Clock(node, _) => Some(node),
            Self::RestartStorm
            | Self::Blackout
            | Self::Disaster(_)
            | Self::Links(..)
            | Self::Change(..)
            | Self::Reshape(_) => None,
        }
    }
}

/// A fault and its time, from the start of the run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ScheduledFault {
    pub(super) from: Duration,
    pub(super) until: Duration,
    pub(super) kind: FaultKind,
    pub(super) fault: InjectedFault,
}

impl ScheduledFault {
    pub(super) fn duration(&self) -> Duration {
        self.until.saturating_sub(self.from)
    }
}

/// How many nodes there are beside those that found the cluster.
pub(super) fn spares(kinds: &[FaultKind]) -> u16 {
    if kinds.contains(&FaultKind::Reshape) {
        return RESHAPE_SPARES;
    }
    let changes = kinds.iter().any(|kind| kind.changes_members());
    if changes { SPARES } else { 0 }
}

/// Schedules faults in sequence: each kind once, then at random. One in three overlaps with a
/// second fault elsewhere, which ends with it. Sorted by start time.
pub(super) fn schedule(
    kinds: &[FaultKind],
    nodes: usize,
    seed: u64,
    time: Duration,
) -> Vec<ScheduledFault> {
    let mut random = Random::new(seed);
    let mut members = Members::new(nodes, usize::from(spares(kinds)));
    let mut out = Vec::new();
    let mut first = kinds.to_vec();
    let mut from = LEAD;
    while !kinds.is_empty() {
        let until = from + random.millis(FAULT_MS);
        if until + LEAD > time {
            break;
        }
        let kind = match first.len() {
            0 => kinds.get(random.below(kinds.len())).copied(),
            n => Some(first.swap_remove(random.below(n))),
        };
        let Some(wanted) = kind else { break };
        let before = members.inside.clone();
        let (kind, fault) = next_fault(wanted, kinds, &mut members, &mut random);
        // The wanted kind is scheduled again after a preparing change.
        first.extend((kind != wanted).then_some(wanted));
        let hit = fault.node();
        out.push(ScheduledFault {
            from,
            until,
            kind,
            fault,
        });
        let others = kinds
            .iter()
            .copied()
            .filter(|other| kind.may_overlap(*other));
        let others: Vec<FaultKind> = others.collect();
        let other = others.get(random.below(others.len() * 3)).copied();
        // Joining and departing nodes are left alone.
        let still = |node: &usize| members.inside.contains(node) && Some(*node) != hit;
        let elsewhere: Vec<usize> = before.iter().copied().filter(still).collect();
        let node = elsewhere.get(random.below(elsewhere.len())).copied();
        if let (Some(kind), Some(node)) = (other, node) {
            out.push(ScheduledFault {
                from: (from + until) / 2,
                until,
                kind,
                fault: single(kind, node, &before, &mut random),
            });
        }
        from = until + random.millis(CALM_MS);
    }
    out
}

/// A fault of this kind, or the join or leave that must precede it.
pub(super) fn next_fault(
    kind: FaultKind,
    kinds: &[FaultKind],
    members: &mut Members,
    random: &mut Random,
) -> (FaultKind, InjectedFault) {
    match make_room(kind, members, random) {
        Some((other, room)) => (other, InjectedFault::Change(room, None)),
        None if kind == FaultKind::Reshape => (kind, reshape(kinds, members, random)),
        None => (kind, fault(kind, members, random)),
    }
}

/// The join or leave that must precede a change of this kind.
fn make_room(
    kind: FaultKind,
    members: &mut Members,
    random: &mut Random,
) -> Option<(FaultKind, MembershipChange)> {
    let shrinks = matches!(kind, FaultKind::Leave | FaultKind::Forget);
    if shrinks && !members.may_shrink() {
        return members.join().map(|join| (FaultKind::Join, join));
    }
    let grows = kind.changes_members() && !shrinks && kind != FaultKind::Reshape;
    let full = grows && !members.may_grow();
    full.then(|| (FaultKind::Leave, members.leave(random)))
}

/// Several changes at once. Other kinds of faults need enough members to bear them.
fn reshape(kinds: &[FaultKind], members: &mut Members, random: &mut Random) -> InjectedFault {
    let least = if kinds.len() == 1 {
        LEAST_MEMBERS
    } else {
        members.safe_size()
    };
    InjectedFault::Reshape(members.several(least, random))
}

/// Picks a fault on a member, or a membership change.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "all others are done to a single member"
)]
fn fault(kind: FaultKind, members: &mut Members, random: &mut Random) -> InjectedFault {
    let change = match kind {
        FaultKind::Join => members.join(),
        FaultKind::Leave => Some(members.leave(random)),
        FaultKind::Replace => members.replace(random),
        FaultKind::Forget => Some(members.forget(random)),
        FaultKind::KillDuringWrite => {
            return InjectedFault::Crash(members.pick(random), members.next_crash_point());
        }
        FaultKind::KillDuringMove => {
            let change = members.any(random);
            return InjectedFault::Change(change, Some(members.kill(random)));
        }
        FaultKind::PartitionDuringMove => {
            let mut all = members.inside.clone();
            let change = members.any(random);
            all.extend(change.joining());
            let node = random.below(all.len());
            let links = partition(&all, node, random);
            return InjectedFault::Change(change, Some(members.cut(links, random)));
        }
        _ => None,
    };
    match change {
        Some(change) => InjectedFault::Change(change, None),
        None => single(kind, members.pick(random), &members.inside, random),
    }
}

/// A fault on one of these nodes, or on its links.
#[expect(clippy::wildcard_enum_match_arm, reason = "all others are kills")]
fn single(kind: FaultKind, node: usize, nodes: &[usize], random: &mut Random) -> InjectedFault {
    let touching = || {
        let links = links(nodes).into_iter();
        links.filter(|(a, b)| *a == node || *b == node).collect()
    };
    if let Some(fault) = kind.of_machine() {
        return InjectedFault::Machine(node, fault);
    }
    match kind {
        FaultKind::OneLink => {
            let mut links: Vec<_> = touching();
            let link = links.swap_remove(random.below(links.len()));
            let treatment = match random.below(4) {
                0 => Treatment::Slow,
                1 => Treatment::Lossy,
                _ => Treatment::Cut,
            };
            InjectedFault::Links(vec![link], treatment)
        }
        FaultKind::Pause => InjectedFault::Pause(node),
        FaultKind::Wipe => InjectedFault::Wipe(node),
        FaultKind::Restart => InjectedFault::Restart(node),
        FaultKind::Steer => InjectedFault::Steer(node),
        FaultKind::RestartStorm => InjectedFault::RestartStorm,
        FaultKind::Blackout => InjectedFault::Blackout,
        FaultKind::LostMajority => InjectedFault::Disaster(Disaster::LostMajority),
        FaultKind::LostCluster => InjectedFault::Disaster(Disaster::LostCluster),
        FaultKind::Clock => InjectedFault::Clock(node, if random.below(2) == 0 { -1 } else { 1 }),
        FaultKind::Partition => {
            let place = nodes.iter().position(|n| *n == node).unwrap_or(0);
            InjectedFault::Links(partition(nodes, place, random), Treatment::Cut)
        }
        FaultKind::Split => {
            let others: Vec<usize> = nodes.iter().copied().filter(|n| *n != node).collect();
            let second = others.get(random.below(others.len())).copied();
            let is_inside = |n: usize| n == node || Some(n) == second && others.len() > 1;
            let mut cut = links(nodes);
            cut.retain(|(a, b)| is_inside(*a) != is_inside(*b));
            InjectedFault::Links(cut, Treatment::Cut)
        }
        FaultKind::Slow => InjectedFault::Links(touching(), Treatment::Slow),
        FaultKind::Lossy => InjectedFault::Links(touching(), Treatment::Lossy),
        _ => InjectedFault::Kill(node),
    }
}

fn links(nodes: &[usize]) -> Vec<(usize, usize)> {
    let all = nodes.iter().flat_map(|a| nodes.iter().map(|b| (*a, *b)));
    all.filter(|(a, b)| a != b).collect()
}

/// The directed links that a partition cuts. `from` is the index of its first node.
fn partition(nodes: &[usize], from: usize, random: &mut Random) -> Vec<(usize, usize)> {
    let (shape, count) = (random.below(4), nodes.len());
    // Positions on a circle that starts at `from`. The first `side` of them form one half.
    let place = |node: usize| {
        let place = nodes.iter().position(|n| *n == node).unwrap_or(0);
        (place + count - from) % count
    };
    let side = count.div_ceil(2);
    let apart = |a: usize, b: usize| {
        let (a, b) = (place(a), place(b));
        match shape {
            0 => (a < side) != (b < side),
            1 => a < side && b >= side,
            2 => (a == 0) != (b == 0),
            // Each node reaches its neighbours on the ring, so each sees a different majority.
            _ => {
                let distance = a.abs_diff(b);
                distance.min(count - distance) > count / 4
            }
        }
    };
    let all = links(nodes).into_iter();
    all.filter(|(a, b)| apart(*a, *b)).collect()
}

#[cfg(test)]
mod tests;
