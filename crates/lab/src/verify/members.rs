//! A pure model of the members during a schedule, and the faults that can interrupt a change.

use std::time::Duration;

use quorate_check::history::{ChangeStage, MoveRole};
use quorate_check::random::Random;
use quorate_system::crash_point::CrashPoint;

/// How long a fault in the middle of a change lasts, in milliseconds.
const HOLD_MS: (usize, usize) = (1_000, 3_500);

/// The latest kill after a change is requested, in milliseconds.
const ASKED_MS: usize = 40;

/// Replicas of a key. With fewer members, a lost one cannot be replaced.
const REPLICAS: usize = 3;

/// A membership change. Nodes are given by index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MembershipChange {
    Join(usize),
    /// A node hands over its partitions and leaves.
    Leave(usize),
    /// A new node takes the place of one that leaves.
    Replace {
        old: usize,
        new: usize,
    },
    /// A node is killed permanently, and is forgotten.
    Forget(usize),
}

/// A fault in the middle of a change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct MoveFault {
    pub(super) when: ChangeStage,
    /// For [`ChangeStage::Asked`]: the delay after the request.
    pub(super) after: Duration,
    /// The node that is killed, and started again.
    pub(super) kill: Option<MoveRole>,
    /// The directed links that are cut.
    pub(super) cut: Vec<(usize, usize)>,
    pub(super) hold: Duration,
}

/// Kills cycle through the roles and the stages in this order.
const ROLES: [MoveRole; 3] = [MoveRole::Proposer, MoveRole::Source, MoveRole::Receiver];
const MOMENTS: [ChangeStage; 4] = [
    ChangeStage::Asked,
    ChangeStage::Begun,
    ChangeStage::Half,
    ChangeStage::Late,
];

/// Which of the nodes are members.
#[derive(Debug, Clone)]
pub(super) struct Members {
    pub(super) inside: Vec<usize>,
    outside: Vec<usize>,
    founders: usize,
    /// Kills in the middle of changes so far.
    kills: usize,
    /// Partitions in the middle of changes so far.
    cuts: usize,
    /// Kills in the middle of writes so far.
    crashes: usize,
}

impl Members {
    /// The founders, and spare nodes that may join.
    pub(super) fn new(founders: usize, spares: usize) -> Self {
        Self {
            inside: (0..founders).collect(),
            outside: (founders..founders + spares).collect(),
            founders,
            kills: 0,
            cuts: 0,
            crashes: 0,
        }
    }

    /// Any member.
    pub(super) fn pick(&self, random: &mut Random) -> usize {
        let place = random.below(self.inside.len());
        self.inside.get(place).copied().unwrap_or(0)
    }

    /// Whether the cluster can safely lose a member.
    pub(super) fn may_shrink(&self) -> bool {
        self.inside.len() > REPLICAS && self.inside.len() >= self.founders
    }

    pub(super) fn may_grow(&self) -> bool {
        !self.outside.is_empty()
    }

    pub(super) fn join(&mut self) -> Option<MembershipChange> {
        self.enter().map(MembershipChange::Join)
    }

    pub(super) fn leave(&mut self, random: &mut Random) -> MembershipChange {
        MembershipChange::Leave(self.exit(random))
    }

    pub(super) fn forget(&mut self, random: &mut Random) -> MembershipChange {
        MembershipChange::Forget(self.exit(random))
    }

    pub(super) fn replace(&mut self, random: &mut Random) -> Option<MembershipChange> {
        let old = self.may_grow().then(|| self.exit(random))?;
        self.enter()
            .map(|new| MembershipChange::Replace { old, new })
    }

    /// Any change.
    pub(super) fn any(&mut self, random: &mut Random) -> MembershipChange {
        let change = match random.below(4) {
            0 => self.join(),
            1 if self.may_shrink() => Some(self.leave(random)),
            2 if self.may_shrink() => Some(self.forget(random)),
            _ => self.replace(random),
        };
        change.unwrap_or_else(|| self.leave(random))
    }

    /// Several changes for one commit. A cluster that is not larger than at first takes all spare
    /// nodes. A larger one shrinks, to `least` members at the most, and may take a node as well.
    pub(super) fn several(&mut self, least: usize, random: &mut Random) -> Vec<MembershipChange> {
        if self.inside.len() <= self.founders {
            return std::iter::from_fn(|| self.join()).collect();
        }
        let has_spare = self.may_grow();
        let surplus = self.inside.len().saturating_sub(least);
        let leaves = (surplus - random.below(2).min(surplus)).max(1);
        let mut changes: Vec<_> = (0..leaves).map(|_| self.leave(random)).collect();
        if has_spare {
            changes.extend(self.join());
        }
        changes
    }

    /// The fewest members with which the cluster can bear further faults.
    pub(super) fn safe_size(&self) -> usize {
        (self.founders - 1).max(REPLICAS)
    }

    fn enter(&mut self) -> Option<usize> {
        let new = self.may_grow().then(|| self.outside.remove(0))?;
        self.inside.push(new);
        self.inside.sort_unstable();
        Some(new)
    }

    fn exit(&mut self, random: &mut Random) -> usize {
        let place = random.below(self.inside.len());
        let old = self.inside.remove(place.min(self.inside.len() - 1));
        self.outside.push(old);
        old
    }

    /// A kill during a change. Twelve consecutive kills cover every role at every stage.
    pub(super) fn kill(&mut self, random: &mut Random) -> MoveFault {
        let n = self.kills;
        self.kills += 1;
        MoveFault {
            after: random.millis((0, ASKED_MS)),
            when: nth(&MOMENTS, n),
            kill: Some(nth(&ROLES, n)),
            cut: Vec::new(),
            hold: random.millis(HOLD_MS),
        }
    }

    /// Each step of a write in turn.
    pub(super) fn next_crash_point(&mut self) -> CrashPoint {
        self.crashes += 1;
        nth(&CrashPoint::ALL, self.crashes - 1)
    }

    /// A partition during a change. Every second one, starting with the first, also kills a node.
    pub(super) fn cut(&mut self, cut: Vec<(usize, usize)>, random: &mut Random) -> MoveFault {
        let n = self.cuts;
        self.cuts += 1;
        MoveFault {
            after: Duration::ZERO,
            when: nth(&MOMENTS, 1 + random.below(3)),
            kill: n.is_multiple_of(2).then(|| nth(&ROLES, n / 2)),
            cut,
            hold: random.millis(HOLD_MS),
        }
    }
}

#[expect(clippy::indexing_slicing, reason = "the rest is below the length")]
fn nth<T: Copy, const LEN: usize>(of: &[T; LEN], n: usize) -> T {
    of[n % LEN]
}

impl MembershipChange {
    /// The joining node.
    pub(super) fn joining(self) -> Option<usize> {
        match self {
            Self::Join(new) | Self::Replace { new, .. } => Some(new),
            Self::Leave(_) | Self::Forget(_) => None,
        }
    }

    /// The departing node.
    pub(super) fn departing(self) -> Option<usize> {
        match self {
            Self::Leave(old) | Self::Replace { old, .. } | Self::Forget(old) => Some(old),
            Self::Join(_) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn whatever_changes_everybody_is_in_or_out_and_enough_are_in() {
        for seed in 0..200 {
            let mut random = Random::new(seed);
            let mut members = Members::new(5, 2);
            for _ in 0..30 {
                let before: BTreeSet<usize> = members.inside.iter().copied().collect();
                let change = members.any(&mut random);
                let after: BTreeSet<usize> = members.inside.iter().copied().collect();
                let came: Vec<usize> = after.difference(&before).copied().collect();
                let went: Vec<usize> = before.difference(&after).copied().collect();
                assert_eq!(change.joining().into_iter().collect::<Vec<_>>(), came);
                assert_eq!(change.departing().into_iter().collect::<Vec<_>>(), went);
                assert!((4..=7).contains(&after.len()), "{seed}: {after:?}");
                assert_eq!(members.inside.len() + members.outside.len(), 7);
            }
        }
    }

    #[test]
    fn every_role_is_killed_at_every_moment_before_one_is_again() {
        let mut random = Random::new(3);
        let mut members = Members::new(5, 2);
        let mut kill = || {
            let fault = members.kill(&mut random);
            (fault.kill.unwrap(), fault.when)
        };
        let first: Vec<_> = (0..12).map(|_| kill()).collect();
        let all: BTreeSet<_> = first.iter().collect();
        assert_eq!(all.len(), 12, "three roles at four moments: {first:?}");
        for two in first.windows(2) {
            assert!(two[0].0 != two[1].0 && two[0].1 != two[1].1, "{two:?}");
        }
        let again: Vec<_> = (0..12).map(|_| kill()).collect();
        assert_eq!(again, first);
    }

    #[test]
    fn any_change_is_each_of_the_four() {
        let mut random = Random::new(5);
        let mut members = Members::new(5, 2);
        let mut met = [false; 4];
        for _ in 0..60 {
            let kind = match members.any(&mut random) {
                MembershipChange::Join(_) => 0,
                MembershipChange::Leave(_) => 1,
                MembershipChange::Replace { .. } => 2,
                MembershipChange::Forget(_) => 3,
            };
            met[kind] = true;
        }
        assert_eq!(met, [true; 4]);
    }
}
