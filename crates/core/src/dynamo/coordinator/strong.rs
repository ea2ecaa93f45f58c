//! One read or write of a strong key (P20). It consists of attempts, which follow each other until one succeeds or the
//! deadline has passed. So the failure of another node delays a request, and causes no error.
//!
//! | phase | waits for | file |
//! |---|---|---|
//! | `Pausing` | a holder, a majority, the gate or the cluster's time | this one |
//! | `Looking` | the copies of a majority: for a read, or for the holder to compare | `looking.rs` |
//! | `Deciding` | the holder | `writing.rs` |
//! | `Storing` | a majority that accepts a state as a fenced write | `writing.rs` |
//! | `Resolving` | the end of an abandoned intent that the holder has met | `writing.rs` |
//! | `Draining` | the other owners, after the answer | `writing.rs` |
//!
//! Fallbacks never count, and no hint is kept. Anti-entropy and later reads bring an owner what it has missed.

mod looking;
mod messages;
#[cfg(test)]
mod tests;
mod writing;

use std::sync::Arc;
use std::time::Duration;

use looking::CopySurvey;
pub use messages::{
    CopyHeader, FencedState, StrongCommand, StrongEvent, StrongGoal, StrongKnowledge,
};
use writing::{FencedWrite, HolderCall};

use super::{Applied, Failure, WriteOperation};
use crate::dynamo::handover::GatePass;
use crate::dynamo::key::Partition;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::{Acks, Shortfall};
use crate::dynamo::record::Wanted;
use crate::dynamo::replica_state::View;
use crate::dynamo::ring::{Placement, Ring};
use crate::dynamo::sites::KeyUse;
use crate::dynamo::update::{IntentStep, LockStep};
use crate::dynamo::version::{RequestId, WriteStamp, receipt_id};

/// The pause before another attempt grows with the wait, within these bounds.
const SHORTEST_PAUSE: Duration = Duration::from_millis(1);
const LONGEST_PAUSE: Duration = Duration::from_millis(50);

/// How often a request that waits for a reply checks whether the node is lost, or the term has ended.
const CHECK_EVERY: Duration = Duration::from_millis(50);

/// A request that has had no effect waits this long for a majority, or for the cluster's time.
const PATIENCE: Duration = Duration::from_secs(1);

/// The coordinator of one request on a strong key.
#[derive(Debug)]
pub struct StrongMachine {
    request: StrongRequest,
    phase: StrongPhase,
}

#[derive(Debug)]
enum StrongPhase {
    Pausing,
    Looking(CopySurvey),
    Deciding(HolderCall),
    Storing(Box<FencedWrite>),
    Resolving,
    /// With the number of open calls.
    Draining(usize),
    Done,
}

/// How much of the other owners' copies the next attempt fetches.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum CopyDetail {
    /// As little as will probably do.
    Least,
    /// The copies of a majority, of a large record only an excerpt.
    Brief,
    /// All that the request needs, from each owner.
    Full,
}

/// Where a read stands with the holder.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum HolderVisit {
    Unneeded,
    Due,
    Made,
}

/// What a request keeps through all its attempts.
#[derive(Debug)]
struct StrongRequest {
    /// For a read, a write without commands, which has the holder settle the key.
    operation: WriteOperation,
    goal: StrongGoal,
    anonymous: RequestId,
    deadline: Duration,
    view: Arc<View>,
    /// Counts all attempts.
    round: u32,
    /// The id of its receipt; 0 until it first goes to a holder.
    id: u128,
    /// The attempts that a holder may have stored.
    doubts: u32,
    detail: CopyDetail,
    visit: HolderVisit,
    /// The first intent that a read has met.
    met_intent: Option<u128>,
    /// Whether an owner has lacked the base of an excerpt, and could not be caught up.
    sends_whole: bool,
    /// The cluster's time from which a relative lifetime was counted.
    counted_from: Option<u64>,
    /// The owners whose latest call has failed, or is still open.
    unanswered: Vec<NodeId>,
    /// When the timer fires next.
    wakes_at: Option<Duration>,
    pass: Option<GatePass>,
}

/// The handling of one event.
struct StrongStep<'a, K> {
    request: &'a mut StrongRequest,
    node: &'a K,
    out: &'a mut Vec<StrongCommand>,
}

impl StrongMachine {
    /// Begins a request. Of a read's operation only the key counts, and it must have no commands.
    pub fn start(
        (operation, mut goal): (WriteOperation, StrongGoal),
        anonymous: RequestId,
        deadline: Duration,
        node: &impl StrongKnowledge,
        out: &mut Vec<StrongCommand>,
    ) -> Self {
        if checked_version(&operation).is_some() {
            goal = StrongGoal::Read(Wanted::Entries(Vec::new()));
        }
        let mut request = StrongRequest {
            operation: operation.with_clock_as_condition(),
            goal,
            anonymous,
            deadline,
            view: node.view(),
            round: 0,
            id: 0,
            doubts: 0,
            detail: CopyDetail::Least,
            visit: HolderVisit::Unneeded,
            met_intent: None,
            sends_whole: false,
            counted_from: None,
            unanswered: Vec::new(),
            wakes_at: None,
            pass: None,
        };
        let phase = StrongStep {
            request: &mut request,
            node,
            out,
        }
        .attempt();
        Self { request, phase }
    }

    /// Whether the request has ended. Further events are ignored.
    pub fn is_done(&self) -> bool {
        matches!(self.phase, StrongPhase::Done)
    }

    /// The ring of the present attempt.
    pub fn view(&self) -> &View {
        &self.request.view
    }

    /// Whether the state of a copy with this stamp must be decoded.
    pub fn needs_state(&self, stamp: WriteStamp) -> bool {
        matches!(&self.phase, StrongPhase::Looking(survey) if survey.needs_state(stamp))
    }

    /// Handles an event, and appends the commands that follow from it.
    pub fn handle(
        &mut self,
        event: StrongEvent,
        node: &impl StrongKnowledge,
        out: &mut Vec<StrongCommand>,
    ) {
        use StrongEvent::{Decided, Looked, Resolved, Stored, Woken};
        use StrongPhase::{Deciding, Done, Draining, Looking, Pausing, Resolving, Storing};
        let request = &mut self.request;
        match &event {
            Looked { round, .. } | Decided { round, .. } | Stored { round, .. }
                if *round != request.round =>
            {
                return;
            }
            Looked {
                owner,
                outcome: Ok(_),
                ..
            }
            | Stored {
                owner,
                outcome: Ok(()),
                ..
            } => {
                request.unanswered.retain(|it| it != owner);
            }
            Woken
                if request
                    .wakes_at
                    .take_if(|at| *at <= node.elapsed())
                    .is_none() =>
            {
                return;
            }
            Looked { .. } | Decided { .. } | Stored { .. } | Resolved(_) | Woken => {}
        }
        let is_late = matches!(event, Woken) && node.elapsed() >= request.deadline;
        let mut step = StrongStep { request, node, out };
        self.phase = match (std::mem::replace(&mut self.phase, Done), event) {
            (Done | Draining(1), Stored { .. }) => Done,
            (Draining(open), Stored { .. }) => Draining(open - 1),
            (Draining(_), Woken) if is_late => Done,
            (Draining(open), Woken) => step.waiting(Draining(open), Duration::MAX),
            (phase @ (Pausing | Resolving | Looking(_) | Deciding(_) | Storing(_)), Woken)
                if is_late =>
            {
                step.time_out(&phase)
            }
            (Pausing, Woken) => step.attempt(),
            (Looking(survey), Looked { owner, outcome, .. }) => step.looked(survey, owner, outcome),
            (Looking(survey), Woken) => step.hedge(survey),
            (Deciding(call), Decided { outcome, .. }) => step.decided(call, outcome),
            (Deciding(call), Woken) => step.check_holder(call),
            (Storing(write), Decided { outcome, .. }) => {
                step.own_sync_ended(write, outcome.map(drop))
            }
            (Storing(write), Stored { owner, outcome, .. }) => step.stored(write, &owner, outcome),
            (Storing(write), Woken) => step.count(write),
            (Resolving, Woken) => step.waiting(Resolving, Duration::MAX),
            (Resolving, Resolved(Ok(()))) => step.pause(),
            (Resolving, Resolved(Err(failure))) => step.pause_or_fail(|_| failure.without_effect()),
            (phase, Looked { .. } | Decided { .. } | Stored { .. } | Resolved(_) | Woken) => phase,
        };
    }
}

impl StrongRequest {
    fn partition(&self) -> Partition {
        self.operation.key.hash().partition()
    }

    /// Whether it matters to its caller whether a holder has stored it.
    fn may_write(&self) -> bool {
        self.goal == StrongGoal::Write
            && self
                .operation
                .lock_step()
                .is_none_or(LockStep::needs_receipt)
    }

    /// Notes an attempt that a holder may have stored.
    fn doubt(&mut self) {
        self.doubts += u32::from(self.may_write());
    }

    fn note_call(&mut self, owner: &NodeId) {
        if !self.unanswered.contains(owner) {
            self.unanswered.push(owner.clone());
        }
    }
}

/// The version that a transaction expects, if this is its check of a key. A check runs as a read.
fn checked_version(operation: &WriteOperation) -> Option<u64> {
    let IntentStep::Check { version } = operation.lock_step()?.intent_step()? else {
        return None;
    };
    Some(*version)
}

/// The acknowledgements of these owners.
fn acks_of(placement: &Placement, counts: impl Fn(&NodeId) -> bool) -> Acks {
    let count = |owners: &Vec<NodeId>| owners.iter().filter(|id| counts(id)).count();
    Acks {
        home: count(&placement.owners),
        incoming: placement.incoming.as_ref().map(count),
        hinted: 0,
    }
}

impl<K: StrongKnowledge> StrongStep<'_, K> {
    /// Begins the next attempt, under the newest ring.
    fn attempt(&mut self) -> StrongPhase {
        let (request, node) = (&mut *self.request, self.node);
        if request.round > 0 {
            let key = &request.operation.key;
            let before = std::mem::replace(&mut request.view, node.view());
            // Receipts count only as long as their stamps do.
            if request.doubts > 0 && before.strong_since(key) != request.view.strong_since(key) {
                return self.fail(Failure::NotServing);
            }
        }
        request.round += 1;
        let Some(ring) = request.view.ring_to_serve().cloned() else {
            return self.fail(Failure::NotServing);
        };
        if !ring.is_strong(request.operation.key.as_bytes()) {
            return self.reroute();
        }
        match ring.route(request.operation.key.as_bytes(), KeyUse::FreshRead) {
            Ok(None) => {}
            Ok(Some(_)) => return self.fail(Failure::NotServing),
            Err(why) => return self.fail(Failure::Site(why)),
        }
        let placement = ring.placement(request.partition());
        if !placement.has_majority(|owner| !node.has_lost(owner)) {
            return self.pause_or_fail(Self::no_majority);
        }
        if request.goal != StrongGoal::Write && request.visit != HolderVisit::Due {
            return self.read(&ring);
        }
        // The epoch that makes the key ordinary waits for its writes. A transaction has a pass of its own.
        let needs_pass =
            request.goal == StrongGoal::Write && request.operation.lock_step().is_none();
        if needs_pass && request.pass.is_none() {
            request.pass = node.gate().enter(request.partition());
            if request.pass.is_none() && 2 * node.elapsed() < request.deadline {
                return self.pause();
            }
        }
        if request.id == 0 {
            if request.operation.needs_time(&ring) {
                let Some(now) = node.cluster_time() else {
                    return self.pause_or_fail(|_| Failure::TimeUnknown);
                };
                request.counted_from = request.operation.fix_expiry(&ring, now);
            }
            request.id = receipt_id(node.estimated_time(), request.anonymous.id);
        }
        self.go_to_holder(&ring)
    }

    /// The ring of the present attempt, which has one.
    fn ring(&self) -> Option<Arc<Ring>> {
        self.request.view.ring.clone()
    }

    /// Stays in a phase, and is woken after `pause` at the latest.
    fn waiting(&mut self, phase: StrongPhase, pause: Duration) -> StrongPhase {
        let at = (self.node.elapsed().saturating_add(pause)).min(self.request.deadline);
        if self.request.wakes_at.is_none_or(|earlier| at < earlier) {
            self.request.wakes_at = Some(at);
            self.out.push(StrongCommand::Wake(at));
        }
        phase
    }

    /// Ends the attempt. The next one follows soon.
    fn pause(&mut self) -> StrongPhase {
        self.request.round += 1;
        let pause = (self.node.elapsed() / 8).clamp(SHORTEST_PAUSE, LONGEST_PAUSE);
        self.waiting(StrongPhase::Pausing, pause)
    }

    /// Waits for an obstacle to go, but only briefly if the client can still be told that nothing was applied.
    fn pause_or_fail(&mut self, failure: impl FnOnce(&Self) -> Failure) -> StrongPhase {
        if self.request.doubts > 0 || self.node.elapsed() < PATIENCE {
            return self.pause();
        }
        let failure = failure(self);
        self.fail(failure)
    }

    fn time_out(&mut self, phase: &StrongPhase) -> StrongPhase {
        match phase {
            StrongPhase::Deciding(_) => self.request.doubt(),
            StrongPhase::Storing(write) if write.is_applied() => self.request.doubt(),
            StrongPhase::Pausing
            | StrongPhase::Resolving
            | StrongPhase::Looking(_)
            | StrongPhase::Storing(_)
            | StrongPhase::Draining(_)
            | StrongPhase::Done => {}
        }
        let failure = self.no_majority();
        self.fail(failure)
    }

    /// The failure that names the silent owners, if there are any.
    fn no_majority(&self) -> Failure {
        let applied = if self.request.doubts > 0 {
            Applied::Unknown
        } else {
            Applied::No
        };
        let Some(ring) = self.ring() else {
            return Failure::DeadlineExceeded(applied);
        };
        let placement = ring.placement(self.request.partition());
        let is_silent =
            |id: &NodeId| self.node.has_lost(id) || self.request.unanswered.contains(id);
        let mut silent: Vec<_> = placement
            .writers()
            .filter(|id| is_silent(id))
            .cloned()
            .collect();
        if silent.is_empty() {
            return Failure::DeadlineExceeded(applied);
        }
        silent.sort();
        let shortfall = Shortfall {
            needed: placement.owners.len() / 2 + 1,
            got: acks_of(placement, |id| !is_silent(id)).home,
        };
        Failure::NoMajority(shortfall, applied, silent)
    }

    fn reroute(&mut self) -> StrongPhase {
        if self.request.doubts > 0 {
            return self.fail(Failure::NotServing);
        }
        let StrongRequest {
            operation, goal, ..
        } = &*self.request;
        (self.out).push(StrongCommand::Reroute(
            operation.clone().into(),
            goal.clone(),
        ));
        self.request.pass = None;
        StrongPhase::Done
    }

    /// Answers with a failure. After an attempt that a holder may have stored, the outcome is unknown.
    fn fail(&mut self, mut failure: Failure) -> StrongPhase {
        if self.request.doubts > 0 && failure.applied() == Applied::No {
            failure = Failure::DeadlineExceeded(Applied::Unknown);
        }
        self.out.push(StrongCommand::Fail(failure));
        self.request.pass = None;
        StrongPhase::Done
    }
}
