//! The kinds of faults, and what each one needs and allows.

use clap::ValueEnum;

use crate::harness::simulator::MachineFault;

/// What can be done to a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum FaultKind {
    /// No faults
    None,
    /// SIGKILL to one node, which is restarted later
    Kill,
    /// SIGSTOP to one node, SIGCONT later
    Pause,
    /// SIGKILL to one node, which is restarted under its name with an empty data directory
    Wipe,
    /// SIGTERM to one node, which is started again later
    Restart,
    /// One node is marked down, and up again later
    Steer,
    /// SIGKILL to every node in turn, each restarted immediately
    RestartStorm,
    /// One node runs with its wall clock a day off (needs libfaketime)
    Clock,
    /// A network partition: two halves, one-way, one isolated node, or a ring of overlapping
    /// majorities
    Partition,
    /// The links of one node are slow
    Slow,
    /// The links of one node drop their connections
    Lossy,
    /// A new node joins
    Join,
    /// One node hands over its partitions and leaves
    Leave,
    /// A new node replaces one that leaves
    Replace,
    /// SIGKILL to one node, which is then removed permanently
    Forget,
    /// SIGKILL to a sending, receiving or proposing node during a membership change; it is
    /// restarted later
    KillDuringMove,
    /// A network partition during a membership change; every second time a participating node is
    /// also killed
    PartitionDuringMove,
    /// One node crashes at a step of a write, a different step each time, and is restarted later
    KillDuringWrite,
    /// Several nodes join or leave in one commit, and one of the receivers is slow
    Reshape,
    /// Two nodes are cut off from the others; for some keys, that side has only fallbacks
    Split,
    /// With --sites: one site is cut off from the others
    Cut,
    /// With --sites 3: the link of two sites is cut, and both reach the third
    CutPair,
    /// With --sites: a site is restored from a backup, and rejoins
    Restore,
    /// With --sites: a site is cut off and forgotten, and rejoins
    Rejoin,
    /// SIGKILL to all nodes at once, which are restarted later. Simulated machines also lose power
    #[value(hide = true)]
    Blackout,
    /// In a simulation: one direction of one link is cut, slow or lossy
    #[value(hide = true)]
    OneLink,
    /// In a simulation: one machine loses power, and with it the writes that were not synced
    #[value(hide = true)]
    PowerLoss,
    /// In a simulation: one node is killed, and started from an earlier copy of its disk
    #[value(hide = true)]
    OldDisk,
    /// In a simulation: another program fills one disk
    #[value(hide = true)]
    FullDisk,
    /// In a simulation: one disk is slow
    #[value(hide = true)]
    SlowDisk,
    /// In a simulation: the wall clock of a running node jumps
    #[value(hide = true)]
    ClockJump,
    /// In a simulation: the shard loses its majority, and is recovered
    #[value(hide = true)]
    LostMajority,
    /// In a simulation: all disks are lost, and a backup is restored
    #[value(hide = true)]
    LostCluster,
}

impl FaultKind {
    /// The name on the command line and in histories.
    pub fn name(self) -> String {
        let value = self.to_possible_value();
        value.map_or_else(String::new, |v| v.get_name().to_owned())
    }

    /// Whether it is an operator's step, which P19 covers.
    pub fn is_planned(self) -> bool {
        use FaultKind::{Join, Leave, Replace, Reshape, Restart, Steer};
        matches!(self, Restart | Steer | Join | Leave | Replace | Reshape)
    }

    /// Whether it is done to the links between the nodes.
    pub(super) fn needs_relay(self) -> bool {
        use FaultKind::{Lossy, OneLink, Partition, PartitionDuringMove, Slow, Split};
        matches!(
            self,
            Partition | Slow | Lossy | PartitionDuringMove | Split | OneLink
        )
    }

    /// What it does to a simulated machine, if no real process can suffer it.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "processes can suffer all others"
    )]
    pub(super) fn of_machine(self) -> Option<MachineFault> {
        match self {
            Self::PowerLoss => Some(MachineFault::PowerLoss),
            Self::OldDisk => Some(MachineFault::OldDisk),
            Self::FullDisk => Some(MachineFault::FullDisk),
            Self::SlowDisk => Some(MachineFault::SlowDisk),
            Self::ClockJump => Some(MachineFault::ClockJump),
            _ => None,
        }
    }

    /// Whether only a simulation can cause it.
    pub(super) fn is_simulated(self) -> bool {
        matches!(self, Self::OneLink | Self::LostMajority | Self::LostCluster)
            || self.of_machine().is_some()
    }

    /// Whether it is done to whole sites, or to their links.
    pub(super) fn needs_sites(self) -> bool {
        matches!(
            self,
            Self::Cut | Self::CutPair | Self::Restore | Self::Rejoin
        )
    }

    /// Whether something fails in the middle of a change.
    fn interrupts_change(self) -> bool {
        matches!(self, Self::KillDuringMove | Self::PartitionDuringMove)
    }

    /// Whether members change.
    pub(super) fn changes_members(self) -> bool {
        matches!(
            self,
            Self::Join | Self::Leave | Self::Replace | Self::Forget | Self::Reshape
        ) || self.interrupts_change()
    }

    /// Whether `other` may begin during this fault. The relay applies one treatment at a time, a
    /// storm or a blackout hits every node, and an interrupted change already has a second fault.
    pub(super) fn may_overlap(self, other: Self) -> bool {
        let keeps_disk = other.of_machine().is_some() && other != Self::OldDisk;
        let is_single =
            matches!(other, Self::Kill | Self::Pause) || other.needs_relay() || keeps_disk;
        let stays_alone =
            matches!(self, Self::RestartStorm | Self::Blackout) || self.interrupts_change();
        let share_relay = self.needs_relay() && other.needs_relay();
        is_single && !(self == other || stays_alone || share_relay || other.changes_members())
    }
}
