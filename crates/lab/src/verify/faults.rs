//! Injects the scheduled faults, and records whether each had an effect.

use std::cell::RefCell;
use std::time::Duration;

use quorate_check::history::RecordedFault;
use rustix::process::Signal;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until};

use super::fault_kind::FaultKind;
use super::final_reads::converge;
use super::members::MembershipChange;
use super::move_fault::{inject, link_names, throttle};
use super::operator::{
    Operator, are_all_up, describe, is_shard_unsettled, status, steer, until_agreed,
};
use super::recorder::Recorder;
use super::schedule::{InjectedFault, ScheduledFault};
use crate::Error;
use crate::harness::node::NodeProcess;
use crate::harness::simulator::MachineFault;
use crate::harness::treatment::Treatment;
use crate::harness::{Cluster, fake_time};
use crate::terminal::Streams;

/// The pause between two nodes of a restart storm.
const STORM_EVERY: Duration = Duration::from_millis(400);

/// How often the nodes are asked whether all is repaired.
const ASK_EVERY: Duration = Duration::from_millis(200);

/// How long the first fault of its kind waits for a repair. Without that fault the run is void.
const REPAIR_TIME: Duration = Duration::from_mins(1);

/// The transfer rate of the slow receiver of a reshape, in bytes a second.
const SLOW_RATE: u64 = 100_000;

/// No fault begins later than this after the planned end of the last one.
const OVERTIME: Duration = Duration::from_mins(5);

/// How long after a planned step the nodes may still differ on the first owner of a key.
const AFTER_STEP: Duration = Duration::from_secs(1);

/// The fault injector of a run.
pub(super) struct Faults<'a, 'b> {
    pub(super) cluster: &'a mut Cluster,
    pub(super) recorder: &'a RefCell<Recorder>,
    pub(super) streams: &'a mut Streams<'b>,
    /// The kinds of faults that have taken a disk. A further loss must wait for the repair.
    pub(super) disks_lost_by: &'a mut Vec<FaultKind>,
    /// Whether all faults of the run are planned steps.
    pub(super) are_planned: bool,
}

/// A fault that has begun.
struct ActiveFault {
    fault: InjectedFault,
    record: RecordedFault,
    /// When it really began, which is later than scheduled on a busy machine.
    began: Instant,
    /// The relay's count of disturbed reads when the fault began.
    disturbed: u64,
    /// One for each of the fault's membership changes.
    operators: Vec<Operator>,
    /// The repair of a disaster.
    rescue: Option<JoinHandle<()>>,
}

impl Faults<'_, '_> {
    /// Runs the schedule. After a delay, faults and the pauses between them still last as planned. A
    /// membership change that does not finish ends the schedule, and its description is returned.
    pub(super) async fn run(
        mut self,
        steps: &[ScheduledFault],
        start: Instant,
    ) -> Result<Option<String>, Error> {
        let latest = start + steps.last().map_or(Duration::ZERO, |last| last.until) + OVERTIME;
        let (mut steps, mut planned_end) = (steps.iter().peekable(), Duration::ZERO);
        let mut ended = start;
        while let Some(step) = steps.next_if(|_| Instant::now() < latest) {
            sleep_until(ended + step.from.saturating_sub(planned_end)).await;
            planned_end = step.until;
            let first = self.begin(step).await?;
            let began = first.began;
            let (mut open, mut end) = (vec![first], began + step.duration());
            if let Some(next) = steps.next_if(|next| next.from < step.until) {
                sleep_until(began + next.from.saturating_sub(step.from)).await;
                let second = self.begin(next).await?;
                end = end.max(second.began + next.duration());
                planned_end = planned_end.max(next.until);
                open.push(second);
            }
            sleep_until(end).await;
            while let Some(active) = open.pop() {
                let stuck = self.end(active).await?;
                if stuck.is_some() {
                    return Ok(stuck);
                }
            }
            ended = Instant::now();
        }
        Ok(None)
    }

    async fn begin(&mut self, step: &ScheduledFault) -> Result<ActiveFault, Error> {
        self.cluster.check()?;
        let (kind, fault) = self.avoid_second_disk_loss(step).await?;
        if let InjectedFault::Wipe(_)
        | InjectedFault::Disaster(_)
        | InjectedFault::Machine(_, MachineFault::OldDisk)
        | InjectedFault::Change(MembershipChange::Forget(_), _) = fault
        {
            self.disks_lost_by.push(kind);
        }
        let were_up = self.recorder.borrow().are_all_up();
        let are_up = fault.is_harmless() && (were_up || are_all_up(self.cluster).await);
        self.recorder.borrow_mut().set_all_up(are_up);
        let (kind, target) = (kind.name(), target(self.cluster, &fault));
        let (from, until) = (step.from.as_secs_f32(), step.until.as_secs_f32());
        let stderr = &mut self.streams.stderr;
        writeln!(stderr, "{from:>6.1} to {until:>6.1} s: {kind} {target}")?;
        let mut active = ActiveFault {
            fault,
            record: self.recorder.borrow_mut().fault_begins(kind, target),
            began: Instant::now(),
            disturbed: self.cluster.disturbed(),
            operators: Vec::new(),
            rescue: None,
        };
        active.record.planned = self.are_planned;
        active.record.outage = active.fault.is_outage();
        let failed = active.fault.failed_nodes(&self.cluster.members());
        let nodes = failed
            .iter()
            .filter_map(|it| self.cluster.all_nodes().get(*it));
        active.record.failed = nodes.map(NodeProcess::client).collect();
        active.inject(self.cluster).await?;
        Ok(active)
    }

    async fn end(&mut self, mut active: ActiveFault) -> Result<Option<String>, Error> {
        self.cluster.check()?;
        if let InjectedFault::Reshape(changes) = &active.fault {
            throttle(self.cluster, slow_receiver(self.cluster, changes), None).await;
        }
        if let Some(rescue) = active.rescue.take() {
            rescue.await.map_err(std::io::Error::other)?;
        }
        let mut stuck = None;
        while let Some(operator) = active.operators.pop().filter(|_| stuck.is_none()) {
            stuck = operator.until_over(self.cluster).await?;
        }
        active.record.had_effect &= stuck.is_none() && active.repair(self.cluster).await?;
        if active.fault.is_harmless() {
            sleep(AFTER_STEP).await;
        }
        self.recorder.borrow_mut().fault_ends(active.record);
        Ok(stuck)
    }

    /// Replaces a disk wipe if the previous one is not repaired in time. Two lost disks may hold
    /// all W copies of a write.
    async fn avoid_second_disk_loss(
        &mut self,
        step: &ScheduledFault,
    ) -> Result<(FaultKind, InjectedFault), Error> {
        let asked = (step.kind, step.fault.clone());
        let (node, milder) = if let InjectedFault::Wipe(node)
        | InjectedFault::Machine(node, MachineFault::OldDisk) = step.fault
        {
            (node, (FaultKind::Kill, InjectedFault::Kill(node)))
        } else if let InjectedFault::Change(MembershipChange::Forget(node), middle) = &step.fault {
            let kind = middle.as_ref().map_or(FaultKind::Leave, |_| step.kind);
            let leave = InjectedFault::Change(MembershipChange::Leave(*node), middle.clone());
            (*node, (kind, leave))
        } else {
            return Ok(asked);
        };
        let is_needed = matches!(
            step.kind,
            FaultKind::Wipe | FaultKind::Forget | FaultKind::OldDisk
        ) && !self.disks_lost_by.contains(&step.kind);
        let within = if is_needed {
            REPAIR_TIME
        } else {
            step.duration() / 2
        };
        if self.disks_lost_by.is_empty() || self.is_repaired(within).await {
            return Ok(asked);
        }
        writeln!(
            self.streams.stderr,
            "{} keeps its disk: the previous loss is not fully repaired yet",
            self.cluster.name(node)
        )?;
        Ok(milder)
    }

    /// Waits for a full repair: all nodes are ready and may vote, no hints are left, and all owners agree. A
    /// write survives the loss of more than W − 1 nodes only with a repair in between.
    async fn is_repaired(&self, within: Duration) -> bool {
        let deadline = Instant::now() + within;
        let admins = self.cluster.admins();
        while !(self.cluster.not_ready().await.is_empty() && have_caught_up(&admins).await) {
            if Instant::now() > deadline {
                return false;
            }
            sleep(ASK_EVERY).await;
        }
        let keys = self.recorder.borrow().all_keys();
        let left = deadline.saturating_duration_since(Instant::now());
        converge(&keys, &admins, left).await.differing.is_empty()
    }
}

async fn have_caught_up(admins: &[(String, String)]) -> bool {
    for (_, admin) in admins {
        let status = status(admin).await;
        if status.is_none_or(|status| !status.hints.is_empty() || status.vote_suspended)
            || is_shard_unsettled(admin).await
        {
            return false;
        }
    }
    true
}

/// Describes the target of a fault.
fn target(cluster: &Cluster, fault: &InjectedFault) -> String {
    match fault {
        InjectedFault::Kill(node)
        | InjectedFault::Pause(node)
        | InjectedFault::Wipe(node)
        | InjectedFault::Restart(node)
        | InjectedFault::Machine(node, _)
        | InjectedFault::Steer(node) => cluster.name(*node).to_owned(),
        InjectedFault::Crash(node, at) => format!("{} at {}", cluster.name(*node), at.name()),
        InjectedFault::Clock(node, days) => format!("{} by {days} days", cluster.name(*node)),
        InjectedFault::RestartStorm | InjectedFault::Blackout | InjectedFault::Disaster(_) => {
            "all nodes".to_owned()
        }
        InjectedFault::Links(links, _) => link_names(cluster, links),
        InjectedFault::Change(change, _) => {
            let both = change.departing().into_iter().chain(change.joining());
            let names: Vec<&str> = both.map(|node| cluster.name(node)).collect();
            names.join(" ")
        }
        InjectedFault::Reshape(changes) => {
            let changes = changes.iter().map(|change| describe(cluster, *change));
            changes.collect::<Vec<_>>().join(", ")
        }
    }
}

/// The first joining node, or else the first member that stays.
fn slow_receiver(cluster: &Cluster, changes: &[MembershipChange]) -> usize {
    let joining = changes.iter().find_map(|change| change.joining());
    joining.or(cluster.members().first().copied()).unwrap_or(0)
}

impl ActiveFault {
    /// Injects the fault, and records whether it had an effect.
    async fn inject(&mut self, cluster: &mut Cluster) -> Result<(), Error> {
        self.record.had_effect = match &self.fault {
            InjectedFault::Kill(node) => cluster.kill(*node)?,
            InjectedFault::Restart(node) => cluster.stop(*node).await?,
            InjectedFault::Steer(node) => steer(cluster, *node, true).await,
            InjectedFault::Crash(node, at) => cluster.crash(*node, *at).await?,
            InjectedFault::Pause(node) => cluster.process(*node).signal(Signal::STOP)?,
            InjectedFault::Wipe(node) => cluster.kill(*node)? && cluster.process(*node).wipe()?,
            InjectedFault::Machine(node, fault) => cluster.harm(*node, *fault, true),
            InjectedFault::Disaster(disaster) => {
                self.rescue = cluster.strike(*disaster);
                self.rescue.is_some()
            }
            InjectedFault::Clock(node, days) => {
                let killed = cluster.kill(*node)?;
                cluster.start_node_with(*node, &[], &fake_time(*days)?)?;
                killed
            }
            InjectedFault::RestartStorm => {
                let mut all = true;
                for node in cluster.members() {
                    all &= cluster.kill(node)?;
                    cluster.start_node(node)?;
                    sleep(STORM_EVERY).await;
                }
                all
            }
            InjectedFault::Blackout => {
                let mut all = true;
                for node in cluster.members() {
                    all &=
                        cluster.harm(node, MachineFault::PowerLoss, true) || cluster.kill(node)?;
                }
                all
            }
            InjectedFault::Links(links, treatment) => {
                cluster.treat(links, *treatment);
                true
            }
            InjectedFault::Change(change, middle) => {
                let mut operator = Operator::begin(cluster, *change, middle.is_some())?;
                let had_effect = match middle {
                    None => until_agreed(std::slice::from_mut(&mut operator), cluster).await?,
                    Some(fault) => inject(cluster, &mut operator, fault, &mut self.record).await?,
                };
                self.operators.push(operator);
                had_effect
            }
            InjectedFault::Reshape(changes) => {
                for change in changes {
                    self.operators
                        .push(Operator::begin(cluster, *change, true)?);
                }
                throttle(cluster, slow_receiver(cluster, changes), Some(SLOW_RATE)).await;
                until_agreed(&mut self.operators, cluster).await?
            }
        };
        Ok(())
    }

    /// Ends the fault. Returns `false` if it had no effect.
    async fn repair(&self, cluster: &mut Cluster) -> Result<bool, Error> {
        match &self.fault {
            InjectedFault::Kill(node)
            | InjectedFault::Crash(node, _)
            | InjectedFault::Wipe(node) => {
                cluster.start_node(*node)?;
                Ok(true)
            }
            InjectedFault::Restart(node) => cluster.resume(*node).await.map(|()| true),
            InjectedFault::Steer(node) => Ok(steer(cluster, *node, false).await),
            InjectedFault::Pause(node) => Ok(cluster.process(*node).signal(Signal::CONT)?),
            InjectedFault::Machine(node, fault) => {
                cluster.harm(*node, *fault, false);
                if fault.ends_node() {
                    cluster.start_node(*node)?;
                }
                Ok(true)
            }
            InjectedFault::Blackout => {
                for node in cluster.members() {
                    cluster.harm(node, MachineFault::PowerLoss, false);
                    cluster.start_node(node)?;
                }
                Ok(true)
            }
            InjectedFault::Clock(node, _) => {
                let ran = cluster.kill(*node)?;
                cluster.start_node(*node)?;
                Ok(ran)
            }
            InjectedFault::Links(..) => {
                cluster.treat(&[], Treatment::Cut);
                Ok(cluster.disturbed() > self.disturbed)
            }
            // The operator has waited for the end of a change.
            InjectedFault::RestartStorm
            | InjectedFault::Disaster(_)
            | InjectedFault::Change(..)
            | InjectedFault::Reshape(_) => Ok(true),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::node::Wiring;

    #[tokio::test(start_paused = true)]
    async fn late_faults_last_as_planned_and_none_begins_after_the_overtime() {
        let partition = |from, until| ScheduledFault {
            from: Duration::from_secs(from),
            until: Duration::from_secs(until),
            kind: FaultKind::Partition,
            fault: InjectedFault::Links(Vec::new(), Treatment::Cut),
        };
        // The second overlaps the first, and is recorded before it.
        let steps = [partition(2, 6), partition(4, 6), partition(8, 11)];
        let all: &[u64] = &[2, 4, 3];
        for (late, lasted) in [(0, all), (3, all), (60, all), (310, &[2, 4]), (311, &[])] {
            let dir = tempfile::tempdir().unwrap();
            let recorder = RefCell::new(Recorder::create(&dir.path().join("h")).unwrap());
            let without_members = Cluster::start((0, 1), Wiring::Direct, dir.path(), &[], None);
            let faults = Faults {
                cluster: &mut without_members.await.unwrap(),
                recorder: &recorder,
                streams: &mut Streams {
                    data: &mut Vec::new(),
                    stderr: &mut Vec::new(),
                    is_terminal: false,
                },
                disks_lost_by: &mut Vec::new(),
                are_planned: false,
            };
            let begin = Instant::now();
            tokio::time::advance(Duration::from_secs(late)).await;
            assert_eq!(faults.run(&steps, begin).await.unwrap(), None);
            let history = recorder.into_inner().history;
            let seconds = history
                .faults
                .iter()
                .map(|f| (f.until - f.from) / 1_000_000);
            assert_eq!(seconds.collect::<Vec<_>>(), lasted, "{late} s late");
            if let [_, first, last] = &history.faults[..] {
                let pause = (last.from - first.until) / 1_000_000;
                assert_eq!(pause, 2, "the pause, {late} s late");
            }
        }
    }
}
