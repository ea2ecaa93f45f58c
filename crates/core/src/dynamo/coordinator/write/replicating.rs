//! The phases in which a state goes to all owners: until the answer, and after it.

use std::time::Duration;

use bytes::Bytes;

use super::slots::{OwnerSlots, ReplicaTarget};
use super::{DecideReply, MissedOwner, WriteCommand, WriteEvent, WritePhase, WriteStep};
use crate::dynamo::coordinator::{Applied, Failure, Knowledge, OWNERS_FIRST};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::{Decision, Fault, Objection};
use crate::dynamo::update::{AppliedWrite, Claim, RefusalKind, WriteOp};

/// What the deciding owner has decided.
#[derive(Debug)]
pub(super) enum Ruling {
    Applied(AppliedWrite),
    /// The answer, the judged state, and whether that is an excerpt.
    Refused(Failure, Bytes, bool),
}

/// A state on its way to the owners.
#[derive(Debug)]
pub(super) struct Replication {
    slots: OwnerSlots,
    ruling: Ruling,
    /// While this node's own store syncs: the outcomes of other replicas. They wait, so that a
    /// client with an answer finds the write on this node.
    held: Option<Vec<(ReplicaTarget, Result<(), Fault>)>>,
    /// Until when the owners' own acknowledgements are preferred to hints.
    owners_until: Duration,
    /// The number of pending calls.
    open: usize,
}

impl Replication {
    pub(super) fn new(slots: OwnerSlots, ruling: Ruling) -> Box<Self> {
        Box::new(Self {
            slots,
            ruling,
            held: None,
            owners_until: Duration::ZERO,
            open: 0,
        })
    }

    /// The same while this node's own store still syncs the state.
    pub(super) fn during_own_sync(mut self: Box<Self>) -> Box<Self> {
        self.held = Some(Vec::new());
        self
    }

    fn state(&self) -> &Bytes {
        match &self.ruling {
            Ruling::Applied(AppliedWrite { state, .. }) | Ruling::Refused(_, state, _) => state,
        }
    }

    fn is_excerpt(&self) -> bool {
        match self.ruling {
            Ruling::Applied(AppliedWrite { is_excerpt, .. }) | Ruling::Refused(.., is_excerpt) => {
                is_excerpt
            }
        }
    }

    fn claim(&self) -> Option<Claim> {
        match &self.ruling {
            Ruling::Applied(applied) => applied.claim,
            Ruling::Refused(..) => None,
        }
    }

    /// The outcome of the write if its quorum is not met.
    fn applied(&self) -> Applied {
        match self.ruling {
            Ruling::Applied(_) => Applied::Unknown,
            Ruling::Refused(..) => Applied::No,
        }
    }
}

impl<K: Knowledge> WriteStep<'_, K> {
    pub(super) fn replicate(&mut self, mut replication: Box<Replication>) -> WritePhase {
        self.send_to_all(&mut replication);
        self.conclude(replication, false)
    }

    pub(super) fn while_replicating(
        &mut self,
        mut replication: Box<Replication>,
        event: WriteEvent,
        is_answered: bool,
    ) -> WritePhase {
        match event {
            WriteEvent::Replicated {
                target,
                epoch,
                outcome,
            } => match &mut replication.held {
                Some(held) => held.push((target, outcome)),
                None => self.count(&mut replication, (&target, epoch), outcome, is_answered),
            },
            WriteEvent::Decided(outcome) => {
                return self.own_sync_ended(replication, outcome.ok(), is_answered);
            }
            WriteEvent::Deadline => {
                if !is_answered {
                    self.fail(Failure::DeadlineExceeded(replication.applied()));
                }
                return self.finish(&replication);
            }
            WriteEvent::Woken
            | WriteEvent::Syncing(_)
            | WriteEvent::TimeAwaited
            | WriteEvent::Compared(_)
            | WriteEvent::Read(_) => {}
        }
        self.conclude(replication, is_answered)
    }

    /// Counts this node's own store, and then the outcomes that have waited for it. If the store
    /// does not hold the state, it receives it like any other owner.
    fn own_sync_ended(
        &mut self,
        mut replication: Box<Replication>,
        outcome: Option<DecideReply>,
        mut is_answered: bool,
    ) -> WritePhase {
        let (me, epoch) = (
            ReplicaTarget::home(self.write.view.me.clone()),
            self.write.view.epoch(),
        );
        let held = replication.held.take().unwrap_or_default();
        match (outcome, &replication.ruling) {
            (Some(DecideReply::Applied(synced)), Ruling::Applied(sent)) if synced == *sent => {
                replication.slots.record(&me, synced.confirmation());
            }
            _ => self.send(&mut replication, me),
        }
        for (target, outcome) in held {
            is_answered = is_answered || self.answer_if_decided(&replication);
            self.count(&mut replication, (&target, epoch), outcome, is_answered);
        }
        self.conclude(replication, is_answered)
    }

    /// Sends the state to every owner that lacks it, old and new, or to a fallback for it.
    fn send_to_all(&mut self, replication: &mut Replication) {
        replication.owners_until = self.node.elapsed() + OWNERS_FIRST;
        let ring = replication.slots.ring.clone();
        let partition = self.write.operation.key.hash().partition();
        for owner in ring.placement(partition).writers() {
            let slots = &replication.slots;
            if slots.quorum.is_filled(owner)
                || *owner == self.write.view.me && replication.held.is_some()
            {
                continue;
            }
            let is_silent =
                (slots.quorum.outcome(owner)).is_some_and(|o| o.is_err_and(Fault::is_silence));
            let is_away = is_silent || !self.node.reaches(owner);
            let fallback = is_away.then(|| self.fallback_for(replication, owner));
            let target = fallback
                .flatten()
                .unwrap_or_else(|| ReplicaTarget::home(owner.clone()));
            self.send(replication, target);
        }
    }

    /// A fallback would need all of a large record, so it is used only if the quorum depends on it.
    fn fallback_for(&self, replication: &mut Replication, owner: &NodeId) -> Option<ReplicaTarget> {
        let (is_excerpt, slots) = (replication.is_excerpt(), &mut replication.slots);
        let may_take = |id: &NodeId| {
            id != owner
                && self.node.reaches(id)
                && !matches!(slots.quorum.outcome(id), Some(Err(_)))
        };
        if is_excerpt && !matches!(slots.quorum.foresee(may_take), Decision::Failed(_)) {
            return None;
        }
        slots.fallback_for(owner, self.node)
    }

    /// A replica gets half of the remaining time if a fallback may need the rest.
    fn send(&mut self, replication: &mut Replication, target: ReplicaTarget) {
        let mut until = self.write.settings.deadline;
        if replication.slots.may_fall_back() {
            until = until.saturating_sub(until.saturating_sub(self.node.elapsed()) / 2);
        }
        replication.open += 1;
        let claim = replication
            .claim()
            .filter(|_| *target.owner() == target.node);
        self.out.push(WriteCommand::Replicate {
            claimant: claim.map(|claim| claim.writer),
            target,
            epoch: replication.slots.ring.epoch,
            state: replication.state().clone(),
            until,
        });
    }

    fn count(
        &mut self,
        replication: &mut Replication,
        (target, epoch): (&ReplicaTarget, u64),
        outcome: Result<(), Fault>,
        is_answered: bool,
    ) {
        replication.open -= 1;
        if epoch != replication.slots.ring.epoch {
            // All replicas were asked again under the newer ring. An acknowledgement under the older
            // one does not count, since reads under the newer one may miss it.
            return;
        }
        let fault = match outcome {
            Ok(()) | Err(Fault::Objects(_)) => return replication.slots.record(target, outcome),
            Err(fault) => fault,
        };
        if !is_answered
            && self.follow_ring()
            && let Some(ring) = self.write.view.ring.clone()
        {
            // The deciding owner is asked again too, since it must know the new ring.
            replication.slots = OwnerSlots::new(ring, self.write, self.node);
            return self.send_to_all(replication);
        }
        // The next fallback replaces the failed node. If none is left, the owner itself is asked,
        // unless it was tried already.
        let (slots, owner) = (&mut replication.slots, target.owner());
        slots.find_fallbacks(self.node);
        slots.record(target, outcome);
        if slots.quorum.is_filled(owner) || fault.is_about_the_ring() {
            return;
        }
        let untried = slots.quorum.outcome(owner).is_none();
        let next = self.fallback_for(replication, owner);
        if let Some(next) = next.or_else(|| untried.then(|| ReplicaTarget::home(owner.clone()))) {
            self.send(replication, next);
        }
    }

    fn conclude(&mut self, replication: Box<Replication>, is_answered: bool) -> WritePhase {
        if !is_answered && !self.answer_if_decided(&replication) {
            WritePhase::Replicating(replication)
        } else if replication.open > 0 {
            WritePhase::Draining(replication)
        } else {
            self.finish(&replication)
        }
    }

    /// Returns whether it has answered.
    fn answer_if_decided(&mut self, replication: &Replication) -> bool {
        let quorum = &replication.slots.quorum;
        if (replication.claim()).is_some_and(|it| it.objection == Some(Objection::Rival)) {
            self.fail(Failure::Contested(quorum.shortfall()));
            return true;
        }
        match quorum.decide() {
            Decision::Wait => return false,
            Decision::Failed(shortfall) => {
                self.fail(replication.slots.failure(shortfall, replication.applied()));
                return true;
            }
            Decision::Done => {}
        }
        // After its answer, a write must not replace anything. So the answer waits until an earlier
        // attempt that may still be under way has become harmless.
        let mut not_before = self.write.doubt.unwrap_or_default();
        if quorum.may_do_without_hints(|owner| self.node.reaches(owner)) {
            not_before = not_before.max(replication.owners_until);
        }
        if self.node.elapsed() < not_before {
            self.out.push(WriteCommand::Wake(not_before));
            return false;
        }
        let operation = &self.write.operation;
        if let (Ruling::Applied(applied), WriteOp::Delete) = (&replication.ruling, &operation.op)
            && !applied.returned.is_empty()
        {
            // Like any refusal, this is unknown if an earlier attempt may have deleted something.
            let kind = RefusalKind::NotFound(applied.answer.clone().into());
            self.fail(Failure::Refused(kind.into(), quorum.acks()));
            return true;
        }
        self.out
            .push(WriteCommand::Answer(match &replication.ruling {
                Ruling::Refused(failure, ..) => Err(failure.clone()),
                Ruling::Applied(applied) => Ok(operation.answer(
                    applied.clone(),
                    self.write.settings.anonymous,
                    quorum.acks(),
                )),
            }));
        true
    }

    /// Ends the write, with a hint for each owner that has missed it. Fallbacks are asked to keep it
    /// first, then this node, then the other owners.
    fn finish(&mut self, replication: &Replication) -> WritePhase {
        let (slots, me) = (&replication.slots, &self.write.view.me);
        let missing = slots.quorum.missing().into_iter();
        for owner in missing.filter(|_| replication.applied() == Applied::Unknown) {
            let (owners, fallbacks): (Vec<&NodeId>, Vec<&NodeId>) =
                (slots.quorum.keepers()).partition(|id| slots.placement().involves(id));
            let others = owners.into_iter().filter(|id| *id != me);
            let keepers = fallbacks.into_iter().chain([me]).chain(others);
            self.out.push(WriteCommand::Hint(MissedOwner {
                keepers: keepers.filter(|id| **id != owner).cloned().collect(),
                state: replication.state().clone(),
                owner,
            }));
        }
        WritePhase::Done
    }
}
