//! The phases in which the holder decides, and a majority accepts its state.

use std::time::Duration;

use super::{
    CHECK_EVERY, CopyDetail, FencedState, HolderVisit, StrongCommand, StrongGoal, StrongKnowledge,
    StrongPhase, StrongStep, acks_of,
};
use crate::dynamo::command::Returned;
use crate::dynamo::coordinator::{Applied, DecideReply, Failure};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::{Acks, Fault, LockRefusal};
use crate::dynamo::record::State;
use crate::dynamo::ring::{MemberNumber, Ring};
use crate::dynamo::update::{AppliedWrite, LockStep, PriorRead, StrongCall, WriteRefusal};
use crate::dynamo::version::{Context, Term, WriteStamp, receipt_id};

/// A call to the holder that is under way.
#[derive(Debug)]
pub(super) struct HolderCall {
    term: Term,
    holder: NodeId,
    /// The node that was called: the holder, or an owner that passes the call on.
    to: NodeId,
    /// Whether the holder may answer without a state of its term.
    may_be_settled: bool,
}

/// What the request is answered with once a majority has the state.
#[derive(Debug)]
enum PendingAnswer {
    Applied(AppliedWrite),
    Refused(WriteRefusal),
    Read(State),
}

/// A state on its way to a majority.
#[derive(Debug)]
pub(super) struct FencedWrite {
    answer: PendingAnswer,
    /// The holder, or for a read the owner that has shown the state.
    source: NodeId,
    accepted: Vec<NodeId>,
    awaited: Vec<NodeId>,
    /// The number of open calls to store it.
    open: usize,
}

impl FencedWrite {
    pub(super) fn is_applied(&self) -> bool {
        matches!(self.answer, PendingAnswer::Applied(_))
    }
}

impl<K: StrongKnowledge> StrongStep<'_, K> {
    pub(super) fn go_to_holder(&mut self, ring: &Ring) -> StrongPhase {
        let (request, node) = (&*self.request, self.node);
        let needs_room = request.doubts == 0
            && !request.operation.has_allowance
            && request.operation.op.may_grow();
        let has_room = |id: &NodeId| !node.is_full(id) && !node.has_lost(id);
        // The other owners store what the holder has decided even in their reserve.
        if needs_room && !ring.placement(request.partition()).has_majority(has_room) {
            return self.fail(Failure::StorageFull(Applied::No));
        }
        let term = node.term(request.partition());
        match ring.numbered(MemberNumber(term.holder())) {
            Some(holder) if term.era == ring.era() => {
                self.compare_for(ring, term, holder.id.clone())
            }
            Some(_) | None => self.pause(),
        }
    }

    /// Calls the holder. `compared` is the highest state of the other owners, and whether they all have it at first hand.
    pub(super) fn decide(
        &mut self,
        ring: &Ring,
        (term, holder): (Term, NodeId),
        compared: Option<(State, bool)>,
    ) -> StrongPhase {
        let (request, node) = (&mut *self.request, self.node);
        let (operation, placement) = (&request.operation, ring.placement(request.partition()));
        let mut to = holder.clone();
        if node.has_lost(&holder) {
            // Only the link to it may be cut. The other owners then keep its term alive.
            let others = placement
                .writers()
                .filter(|id| **id != request.view.me && !node.has_lost(id));
            let others: Vec<_> = others.collect();
            match others.get(request.round as usize / 2 % others.len().max(1)) {
                Some(other) => to = (*other).clone(),
                None => return self.pause(),
            }
        }
        // A write without a clock replaces every value, and one with a clock is refused unless that covers them all.
        let read = match operation.clock {
            Some(_) => PriorRead::Skipped,
            None => PriorRead::Compared(Context::empty()),
        };
        let mut write = operation.to_decide(request.anonymous, read, 0);
        write.exact |= operation.clock.is_some();
        write.takes_excerpt &= !request.sends_whole;
        write.terms.counted_from = request.counted_from;
        let is_settled = compared.as_ref().is_some_and(|(_, is_settled)| *is_settled);
        let may_be_settled =
            is_settled || operation.lock_step().is_some_and(LockStep::is_tentative);
        write.terms.strong = Some(Box::new(StrongCall {
            term,
            id: request.id,
            attempt: request.doubts,
            is_settled,
            compared: compared.map(|(state, _)| state),
            confirmed: Vec::new(),
            relay_to: (to != holder).then(|| holder.clone()),
        }));
        let writes =
            request.goal == StrongGoal::Write && operation.lock_step().is_none_or(LockStep::writes);
        let is_early = to == holder && placement.owners.len() > 1 && writes;
        request.note_call(&holder);
        self.out.push(StrongCommand::Decide {
            round: request.round,
            to: to.clone(),
            write: write.into(),
            is_early,
        });
        let call = HolderCall {
            term,
            holder,
            to,
            may_be_settled,
        };
        self.waiting(StrongPhase::Deciding(call), CHECK_EVERY)
    }

    /// Gives up a call to a node that is lost, or whose term has ended.
    pub(super) fn check_holder(&mut self, call: HolderCall) -> StrongPhase {
        let has_ended = self.node.term(self.request.partition()) != call.term;
        if has_ended || self.node.has_lost(&call.to) {
            self.request.doubt();
            return self.attempt();
        }
        self.waiting(StrongPhase::Deciding(call), CHECK_EVERY)
    }

    pub(super) fn decided(
        &mut self,
        HolderCall {
            term,
            holder,
            may_be_settled,
            ..
        }: HolderCall,
        outcome: Result<(DecideReply, WriteStamp), Fault>,
    ) -> StrongPhase {
        if !outcome
            .as_ref()
            .is_err_and(|it| it.is_silence() || *it == Fault::NotReady)
        {
            self.request.unanswered.retain(|it| *it != holder);
        }
        let ((reply, stamp), ring) = match (outcome, self.ring()) {
            (Ok(decided), Some(ring)) => (decided, ring),
            (Err(fault), _) => return self.holder_failed(fault),
            (_, None) => return self.pause(),
        };
        let is_synced = !matches!(reply, DecideReply::Unsynced(_));
        let (state, answer) = match reply {
            DecideReply::Applied(it) | DecideReply::Unsynced(it) => {
                (it.state.clone(), PendingAnswer::Applied(it))
            }
            DecideReply::Refused(refusal, state) => (state, PendingAnswer::Refused(refusal)),
        };
        let mut write = Box::new(FencedWrite {
            answer,
            source: holder.clone(),
            accepted: Vec::new(),
            awaited: Vec::new(),
            open: 0,
        });
        if stamp.term != term && !may_be_settled {
            return self.holder_failed(Fault::Broken);
        } else if stamp.term != term {
            // The reply is tentative, or the holder has changed nothing and has found that a majority has its state.
            let owners = ring.placement(self.request.partition()).owners.len();
            let home = owners / 2 + 1;
            return self.conclude(
                *write,
                Acks {
                    home,
                    ..Acks::default()
                },
            );
        } else if is_synced {
            write.accepted.push(holder);
        } else if holder == self.request.view.me {
            write.awaited.push(holder);
        }
        self.store(&ring, write, FencedState::Decided(state))
    }

    fn holder_failed(&mut self, fault: Fault) -> StrongPhase {
        let request = &mut *self.request;
        let has_waited = 2 * self.node.elapsed() >= request.deadline;
        let may_fail = request.doubts == 0;
        if fault == Fault::Uncompared && request.detail == CopyDetail::Least {
            request.detail = CopyDetail::Brief;
            return self.attempt();
        } else if fault == Fault::Behind && request.detail < CopyDetail::Full {
            request.detail = CopyDetail::Full;
            return self.attempt();
        } else if let Fault::Huge(of) = fault {
            if !std::mem::take(&mut request.sends_whole) {
                return self.fail(Failure::Huge(of));
            }
        } else if let Fault::Forgotten(second) = fault {
            if !may_fail {
                return self.fail(Failure::DeadlineExceeded(Applied::Unknown));
            }
            request.id = receipt_id(u64::from(second) * 1000, request.anonymous.id);
        } else if fault == Fault::Abandoned {
            self.out.push(StrongCommand::Resolve);
            return self.waiting(StrongPhase::Resolving, Duration::MAX);
        } else if matches!(fault, Fault::Locked(_))
            && request.goal != StrongGoal::Write
            && 8 * self.node.elapsed() < 7 * request.deadline
        {
            // The transaction's own writes probably settle the key.
            request.visit = HolderVisit::Unneeded;
        } else if let Fault::Locked(why) = fault
            && may_fail
            && (has_waited || request.operation.lock_step().is_some())
        {
            return self.fail(Failure::Locked(why));
        } else if fault == Fault::StorageFull {
            // An owner with room may take the term.
            return self.pause_or_fail(|_| Failure::StorageFull(Applied::No));
        } else if fault.may_have_applied() {
            request.doubt();
        }
        self.pause()
    }

    /// Has a majority accept a state that a read has found. `holders` have it at first hand already.
    pub(super) fn write_back(
        &mut self,
        ring: &Ring,
        state: State,
        source: NodeId,
        holders: Vec<NodeId>,
    ) -> StrongPhase {
        let sent = FencedState::Read(state.clone().into());
        let write = FencedWrite {
            answer: PendingAnswer::Read(state),
            source,
            accepted: holders,
            awaited: Vec::new(),
            open: 0,
        };
        self.store(ring, write.into(), sent)
    }

    fn store(
        &mut self,
        ring: &Ring,
        mut write: Box<FencedWrite>,
        state: FencedState,
    ) -> StrongPhase {
        let lacks_it = |id: &&NodeId| {
            !write.accepted.contains(id) && !write.awaited.contains(id) && !self.node.has_lost(id)
        };
        let placement = ring.placement(self.request.partition());
        let owners: Vec<_> = placement.writers().filter(lacks_it).cloned().collect();
        for owner in &owners {
            self.request.note_call(owner);
        }
        write.awaited.extend_from_slice(&owners);
        write.open = owners.len();
        self.out.push(StrongCommand::Store {
            round: self.request.round,
            owners,
            state,
            source: write.source.clone(),
        });
        self.count(write)
    }

    pub(super) fn own_sync_ended(
        &mut self,
        write: Box<FencedWrite>,
        outcome: Result<(), Fault>,
    ) -> StrongPhase {
        let me = self.request.view.me.clone();
        self.note_outcome(write, &me, outcome)
    }

    pub(super) fn stored(
        &mut self,
        mut write: Box<FencedWrite>,
        owner: &NodeId,
        outcome: Result<(), Fault>,
    ) -> StrongPhase {
        write.open -= 1;
        self.note_outcome(write, owner, outcome)
    }

    fn note_outcome(
        &mut self,
        mut write: Box<FencedWrite>,
        owner: &NodeId,
        outcome: Result<(), Fault>,
    ) -> StrongPhase {
        write.awaited.retain(|id| id != owner);
        write
            .accepted
            .extend(outcome.is_ok().then(|| owner.clone()));
        self.request.sends_whole |= outcome == Err(Fault::Behind);
        self.count(write)
    }

    /// Answers if a majority has the state, and tries again if it cannot get one.
    pub(super) fn count(&mut self, write: Box<FencedWrite>) -> StrongPhase {
        let Some(ring) = self.ring() else {
            return self.pause();
        };
        let placement = ring.placement(self.request.partition());
        let has_it = |id: &NodeId| write.accepted.contains(id);
        if placement.has_majority(has_it) {
            let acks = acks_of(placement, has_it);
            return self.conclude(*write, acks);
        }
        let may_get_it = |id: &NodeId| write.awaited.contains(id) && !self.node.has_lost(id);
        if placement.has_majority(|id| has_it(id) || may_get_it(id)) {
            return self.waiting(StrongPhase::Storing(write), CHECK_EVERY);
        }
        match write.answer {
            PendingAnswer::Applied(_) => self.request.doubt(),
            PendingAnswer::Refused(_) => {}
            PendingAnswer::Read(_) => self.request.visit = HolderVisit::Due,
        }
        // A retry that was refused has left a receipt, which stops a repetition of the same attempt.
        if self.request.doubts > 0 {
            self.request.doubt();
        }
        self.pause()
    }

    fn conclude(&mut self, write: FencedWrite, acks: Acks) -> StrongPhase {
        let request = &mut *self.request;
        let operation = &request.operation;
        if write.is_applied() && request.doubts == 0 && request.may_write() {
            self.out
                .push(StrongCommand::Confirm(write.source, request.id));
        }
        match write.answer {
            PendingAnswer::Read(state) => {
                if let Some(next) = self.answer_read(state, acks) {
                    return next;
                }
            }
            _ if request.goal != StrongGoal::Write => {
                request.visit = HolderVisit::Made;
                return self.attempt();
            }
            PendingAnswer::Applied(mut applied) => {
                // The state may be a later one, if this is the reply of an earlier attempt.
                let is_shown = |it: &mut Returned| {
                    operation.op.change().is_some() && matches!(it, Returned::Encoded(_))
                };
                if let Some(Returned::Encoded(shown)) = applied.returned.pop_if(is_shown) {
                    applied.state = shown;
                }
                let answer = operation.answer(applied, request.anonymous, acks);
                self.out.push(StrongCommand::AnswerWrite(answer));
            }
            // The key has changed since the transaction has read it, so the transaction runs again.
            PendingAnswer::Refused(_) if operation.lock_step().is_some_and(LockStep::writes) => {
                self.out
                    .push(StrongCommand::Fail(Failure::Locked(LockRefusal::Lost)));
            }
            PendingAnswer::Refused(refusal) => {
                self.out
                    .push(StrongCommand::Fail(operation.refusal(refusal, acks, 0)));
            }
        }
        self.request.pass = None;
        if write.open > 0 {
            StrongPhase::Draining(write.open)
        } else {
            StrongPhase::Done
        }
    }
}
