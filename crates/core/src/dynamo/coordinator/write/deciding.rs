//! The phase in which one owner decides a write. If that owner fails, the next one is asked, except
//! for a change that may have been applied.
//!
//! A write without a clock replaces the owner's values only until the attempt's deadline, in
//! cluster time. Later it replaces only what a quorum read has found, so a node that does not know
//! the time can still write. A fallback decides each hint under its own writer, so dots never
//! collide.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::replicating::{Replication, Ruling};
use super::slots::{OwnerSlots, ReplicaTarget};
use super::{DecideReply, WriteCommand, WriteEvent, WritePhase, WriteStep};
use crate::dynamo::coordinator::{Applied, Failure, Knowledge};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::{Acks, Decision, Fault};
use crate::dynamo::record::{State, TimeAndLimits};
use crate::dynamo::update::{DecideRequest, PriorRead, RefusalKind, WriteRefusal, judge};
use crate::dynamo::version::Reason;

/// How far two nodes' ideas of the cluster's time may differ.
const TIME_MARGIN: Duration = Duration::from_millis(100);

/// An attempt that is under way.
#[derive(Debug)]
pub(super) struct Deciding {
    candidates: Deciders,
    decider: ReplicaTarget,
    /// Until when the attempt could replace values that its coordinator has not read.
    replaces_until: Duration,
}

/// The nodes that may still be asked to decide.
#[derive(Debug)]
pub(super) struct Deciders {
    slots: OwnerSlots,
    /// The reachable owners, the preferred one last.
    untried: Vec<NodeId>,
    /// Owners that seem unreachable. They are tried when no fallback is left.
    last_resort: Vec<NodeId>,
    /// Whether an owner was too busy to decide.
    has_busy_owner: bool,
}

impl Deciders {
    /// Picks the next node to decide the write.
    ///
    /// The order is: a reachable owner,  a fallback, an owner that seems unreachable.
    /// `lacks_value` means that a fallback would decide as if the key were absent. In that case no fallback replaces an
    /// owner that is merely busy.
    fn next(&mut self, node: &impl Knowledge, lacks_value: bool) -> Option<ReplicaTarget> {
        if let Some(owner) = self.untried.pop() {
            return Some(ReplicaTarget::home(owner));
        }
        let vacant = self.slots.quorum.vacancy().cloned();
        let vacant = vacant.filter(|_| !(lacks_value && self.has_busy_owner));
        let fallback = vacant.and_then(|owner| self.slots.fallback_for(&owner, node));
        fallback.or_else(|| self.last_resort.pop().map(ReplicaTarget::home))
    }

    /// One candidate's share of the time. A silent node must not use up that of the others.
    fn share(&self, left: Duration) -> Duration {
        let others = self.untried.len() + self.slots.quorum.spare() + self.last_resort.len();
        left / u32::try_from(others + 1).unwrap_or(u32::MAX)
    }
}

impl<K: Knowledge> WriteStep<'_, K> {
    /// Starts, or starts over under a newer ring, at the first owner that is likely to answer.
    pub(super) fn plan(&mut self) -> WritePhase {
        self.write.view = self.node.view();
        let Some(ring) = self.write.view.ring_to_serve().cloned() else {
            return self.fail(Failure::NotServing);
        };
        if ring.has_given_up(self.write.operation.key.as_bytes()) {
            return self.fail(Failure::Moved);
        }
        let (operation, node) = (&self.write.operation, self.node);
        let mut slots = OwnerSlots::new(ring, self.write, node);
        let owners = &slots.placement().owners;
        let order = if operation.is_ordered() {
            slots.ring.deciders(owners).cloned().collect()
        } else {
            node.by_preference(owners)
        };
        let (untried, last_resort): (Vec<_>, Vec<_>) =
            order.into_iter().rev().partition(|id| node.reaches(id));
        let first = (untried.last(), slots.ring.epoch);
        let mut counted = self.write.comparison.iter().map(|it| &it.decider);
        if counted.any(|(decider, epoch)| (Some(decider), *epoch) != first) {
            return self.read(None);
        }
        if !last_resort.is_empty() {
            slots.find_fallbacks(node);
        }
        self.ask_next(Deciders {
            slots,
            untried,
            last_resort,
            has_busy_owner: false,
        })
    }

    pub(super) fn ask_next(&mut self, mut candidates: Deciders) -> WritePhase {
        let lacks_value = self.write.operation.depends_on_value()
            && self.write.read.iter().all(|found| found.acks.home == 0);
        let (node, decider) = (self.node, candidates.next(self.node, lacks_value));
        let mut write = self.decide_request();
        if let Some(refused) = self.refusal_by_read(&write) {
            let failure = self.refusal(refused);
            return self.fail(failure);
        }
        let slots = &candidates.slots;
        let needs_owners = self.write.settings.is_strict
            || self.write.operation.is_exclusive() && !slots.may_fall_back();
        let outlook = if needs_owners {
            slots.quorum.foresee(|id| node.reaches(id))
        } else {
            slots.quorum.decide()
        };
        let decider = match (outlook, decider) {
            (Decision::Failed(shortfall), _) => {
                return self.fail(slots.failure(shortfall, Applied::No));
            }
            (_, None) => return self.fail(slots.failure(slots.quorum.shortfall(), Applied::No)),
            (_, Some(decider)) => decider,
        };
        let now = node.elapsed();
        let left = self.write.settings.deadline.saturating_sub(now);
        // After a silent node no other is asked for a change. The rest of its time is for replication.
        let share = if write.op.may_be_repeated() {
            candidates.share(left)
        } else {
            left * 3 / 4
        };
        let lasts = u64::try_from(share.saturating_sub(TIME_MARGIN).as_millis()).unwrap_or(0);
        let end = || node.cluster_time().map(|time| time + lasts);
        if self.write.operation.replaces_all() {
            write.terms.replaces_until = end();
        } else if !write.op.may_be_repeated() {
            write.terms.deadline = end();
        }
        let limit = write.terms.replaces_until.or(write.terms.deadline);
        write.terms.counted_from = limit.and(self.write.counted_from);
        let replaces_until = write
            .terms
            .replaces_until
            .map_or(Duration::ZERO, |_| now + share);
        self.out.push(WriteCommand::Decide {
            target: decider.clone(),
            epoch: slots.ring.epoch,
            write: Arc::new(write),
            // A quorum of one would gain nothing, and a hint is synced first.
            is_early: self.write.settings.needed > 1 && *decider.owner() == decider.node,
            until: now + share,
        });
        WritePhase::Deciding(Box::new(Deciding {
            candidates,
            decider,
            replaces_until,
        }))
    }

    fn decide_request(&self) -> DecideRequest {
        let read = match (&self.write.comparison, &self.write.read) {
            (Some(comparison), _) => PriorRead::Compared(comparison.known.clone()),
            (None, Some(found)) => PriorRead::Merged(Box::new(found.state.clone())),
            (None, None) => PriorRead::Skipped,
        };
        let has_expiry = read.state().is_some_and(State::has_expiry);
        let now = has_expiry.then(|| self.node.cluster_time()).flatten();
        let (operation, anonymous) = (&self.write.operation, self.write.settings.anonymous);
        let mut write = operation.to_decide(anonymous, read, now.unwrap_or(0));
        write.terms.is_exclusive = operation.is_exclusive();
        if self.write.doubt.is_some() {
            write.remember = Some(Reason::Doubtful);
        }
        write
    }

    /// Judges the write against its read, where that may stand for the deciding owner's verdict. A state
    /// that a quorum holds is the key's state for a moment, as in a strict read.
    fn refusal_by_read(&self, write: &DecideRequest) -> Option<WriteRefusal> {
        let (found, operation) = (self.write.read.as_ref()?, &self.write.operation);
        // The deciding owner remembers more repetitions than the record does.
        let is_final = found.is_settled && !operation.is_remembered() || !operation.is_ordered();
        let is_repetition = found.state.written_by(write.request.id).is_some();
        if is_repetition || !is_final {
            return None;
        }
        let now = found.state.has_expiry().then(|| self.node.cluster_time());
        let bounds = TimeAndLimits {
            now: now.flatten().unwrap_or(0),
            ..TimeAndLimits::NONE
        };
        judge(&found.state, write, bounds.after(&found.state)).err()
    }

    /// The replicas that the read before the write has heard.
    pub(super) fn read_acks(&self) -> Acks {
        let compared = self.write.comparison.as_ref().map(|it| Acks {
            home: it.owners,
            ..Acks::default()
        });
        let acks = compared.or(self.write.read.as_ref().map(|found| found.acks));
        acks.unwrap_or_default()
    }

    fn refusal(&self, refused: WriteRefusal) -> Failure {
        let now = self.node.cluster_time().unwrap_or(0);
        (self.write.operation).refusal(refused, self.read_acks(), now)
    }

    pub(super) fn while_deciding(
        &mut self,
        deciding: Box<Deciding>,
        event: WriteEvent,
    ) -> WritePhase {
        let is_own = deciding.decider.node == self.write.view.me;
        match event {
            WriteEvent::Decided(Ok(DecideReply::Applied(applied))) => {
                let mut slots = deciding.candidates.slots;
                slots.record(&deciding.decider, applied.confirmation());
                self.replicate(Replication::new(slots, Ruling::Applied(applied)))
            }
            // Until it has synced, the deciding owner does not count for the quorum.
            WriteEvent::Decided(Ok(DecideReply::Unsynced(applied))) => {
                let slots = deciding.candidates.slots;
                self.replicate(Replication::new(slots, Ruling::Applied(applied)))
            }
            WriteEvent::Syncing(applied) if is_own => {
                let replication =
                    Replication::new(deciding.candidates.slots, Ruling::Applied(applied));
                self.replicate(replication.during_own_sync())
            }
            // It came too late to replace them all, which its client cannot mend by a merge.
            WriteEvent::Decided(Ok(DecideReply::Refused(refused, _)))
                if refused.kind == RefusalKind::TooManySiblings
                    && self.write.operation.replaces_all() =>
            {
                self.decider_failed(*deciding, Fault::Overloaded)
            }
            WriteEvent::Decided(Ok(DecideReply::Refused(refused, state))) => {
                self.refused(deciding.candidates.slots, refused, state)
            }
            // The deciding owner is stale, and gets the whole state of a quorum.
            WriteEvent::Decided(Err(Fault::Behind)) => {
                (self.write.operation.accepts_excerpt, self.write.needs_whole) = (false, true);
                self.read(None)
            }
            WriteEvent::Decided(Err(fault)) => self.decider_failed(*deciding, fault),
            // The attempt may yet be applied.
            WriteEvent::Deadline => self.fail(Failure::DeadlineExceeded(Applied::Unknown)),
            WriteEvent::Syncing(_)
            | WriteEvent::TimeAwaited
            | WriteEvent::Compared(_)
            | WriteEvent::Read(_)
            | WriteEvent::Replicated { .. }
            | WriteEvent::Woken => WritePhase::Deciding(deciding),
        }
    }

    /// A refusal waits until a quorum holds the state that it judged, so that no client is refused
    /// for a value that later reads do not show.
    fn refused(&mut self, slots: OwnerSlots, refused: WriteRefusal, state: Bytes) -> WritePhase {
        let is_crowded = refused.kind == RefusalKind::TooManySiblings;
        // That refusal shows the values to merge, which takes a quorum read.
        if is_crowded && self.write.read.is_none() {
            return self.read(None);
        }
        let (judged, mut read) = (&*refused.state, self.write.read.iter());
        let is_settled = read.any(|found| found.is_settled && found.state == *judged);
        let waits = !is_crowded && !judged.is_empty() && !is_settled;
        let is_excerpt = judged.is_excerpt();
        let failure = self.refusal(refused);
        if waits && self.write.doubt.is_none() {
            self.replicate(Replication::new(
                slots,
                Ruling::Refused(failure, state, is_excerpt),
            ))
        } else {
            self.fail(failure)
        }
    }

    fn decider_failed(&mut self, deciding: Deciding, fault: Fault) -> WritePhase {
        if fault.may_have_applied() {
            self.write.doubt = self.write.doubt.max(Some(deciding.replaces_until));
            if !self.write.operation.op.may_be_repeated() {
                let shortfall = deciding.candidates.slots.quorum.shortfall();
                return self.fail(Failure::short_of(shortfall, Applied::Unknown));
            }
        } else if self.follow_ring() {
            // This includes an owner that has left: it does not refuse, it is unreachable.
            return self.plan();
        }
        let is_busy = matches!(fault, Fault::Overloaded | Fault::TimedOut);
        if is_busy && !self.may_replace(std::slice::from_ref(&deciding.decider.node)) {
            let shortfall = deciding.candidates.slots.quorum.shortfall();
            return self.fail(Failure::short_of(shortfall, Applied::No));
        }
        let mut candidates = deciding.candidates;
        let is_owner = *deciding.decider.owner() == deciding.decider.node;
        candidates.has_busy_owner |= is_owner && fault.is_busy();
        candidates.slots.find_fallbacks(self.node);
        candidates.slots.record(&deciding.decider, Err(fault));
        if self.write.comparison.is_some() {
            return self.read(Some(candidates));
        }
        self.ask_next(candidates)
    }
}
