//! All that one node does for handovers: events in, commands out. Times are durations since its start.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use super::open_calls::CallTicket;
use super::pauses::GatePauses;
use super::round::{HandoverRound, RoundStage};
use super::{
    DeciderMode, HandoverCall, HandoverReply, HandoverReport, HandoverStep, PartitionSet,
    PlannedStep, WriteGate,
};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::Fault;
use crate::dynamo::replica_state::View;

/// A node counts as running for this long after it has asked to open its gate. By the end of this time, a probe has
/// told the failure detector that the node runs.
const CALLER_TIME: Duration = Duration::from_secs(3);

/// What the machine needs done.
#[derive(Debug)]
pub enum HandoverCommand {
    /// Send this call, even if its target is this node. [Report](HandoverMachine::replied) the outcome within a second.
    Call(NodeId, CallTicket, HandoverCall),
    /// The round of the oldest [planned](HandoverMachine::plan) step is complete. A start or a stop has now taken
    /// effect. For a new ring, the paused writes wait until [`HandoverMachine::release`].
    Done(PlannedStep, HandoverReport),
}

/// The state machine for one node's part in handovers. It holds the rounds for the node's own planned steps, and closes
/// the node's gate while a round requires that.
#[derive(Debug)]
pub struct HandoverMachine {
    gate: Arc<WriteGate>,
    mode: DeciderMode,
    /// `None` until the node has a ring. The gate is closed meanwhile.
    pauses: Option<GatePauses>,
    planned: VecDeque<PlannedStep>,
    round: Option<HandoverRound>,
    stopped: BTreeSet<NodeId>,
    /// When each node last asked whether it may open its gate. A round includes these nodes, so that it does not miss a
    /// node that has just started.
    asked: BTreeMap<NodeId, Duration>,
    last_ticket: CallTicket,
}

/// The nodes that may coordinate writes, this one included.
fn coordinators(view: &View, is_lost: impl Fn(&NodeId) -> bool) -> Vec<NodeId> {
    let all = view.coordinators().map(|member| &member.id);
    let others = all.filter(|id| **id != view.me && !is_lost(id));
    others.chain([&view.me]).cloned().collect()
}

impl HandoverMachine {
    /// The machine of a process that starts. It closes the gate.
    pub fn new(gate: Arc<WriteGate>) -> Self {
        gate.close_only(PartitionSet::ALL);
        gate.set_decides(false);
        Self {
            gate,
            mode: DeciderMode::Starting,
            pauses: None,
            planned: VecDeque::new(),
            round: None,
            stopped: BTreeSet::new(),
            asked: BTreeMap::new(),
            last_ticket: CallTicket::default(),
        }
    }

    /// Queues a step. The caller must not queue a start before the node is able to decide writes.
    pub fn plan(&mut self, step: PlannedStep) {
        self.planned.push_back(step);
    }

    /// Ends the round for a ring, once this node has that ring or has given up.
    pub fn release(&mut self) {
        self.round.take_if(|it| it.stage == RoundStage::Holding);
    }

    /// Whether the machine has unfinished work, and so needs another [`Self::poll`] soon.
    pub fn is_active(&self) -> bool {
        let has_pauses = self.pauses.as_ref().is_some_and(|it| !it.is_empty());
        has_pauses || self.round.is_some() || !self.planned.is_empty()
    }

    /// The nodes that are away after a handover. Any other owner that is passed over has failed.
    pub fn stopped(&self) -> &BTreeSet<NodeId> {
        &self.stopped
    }

    /// Does the work that is due, and returns the resulting commands. Call it after every call of another method.
    pub fn poll(
        &mut self,
        view: &View,
        is_lost: impl Fn(&NodeId) -> bool,
        now: Duration,
    ) -> Vec<HandoverCommand> {
        let (mut out, mut calls) = (Vec::new(), Vec::new());
        if view.ring.is_some() {
            self.pauses(view, now);
        }
        self.advance_rounds(view, is_lost, now, &mut out);
        if let Some(pauses) = &mut self.pauses {
            if pauses.expire(now) {
                pauses.apply_to(&self.gate);
            }
            let due = pauses.calls.due(now, &mut self.last_ticket).into_iter();
            calls.extend(due.map(|(node, ticket)| (node, ticket, HandoverStep::Ask)));
        }
        if let Some(round) = &mut self.round {
            for (node, ticket) in round.calls.due(now, &mut self.last_ticket) {
                calls.push((node.clone(), ticket, round.request_to(&node)));
            }
        }
        for (node, ticket, step) in calls {
            let from = view.me.clone();
            out.push(HandoverCommand::Call(
                node,
                ticket,
                HandoverCall { from, step },
            ));
        }
        out
    }

    /// The pauses of this node's gate. On first use, it plans to ask all other coordinators whether they hold a round
    /// that began without this node.
    fn pauses(&mut self, view: &View, now: Duration) -> &mut GatePauses {
        self.pauses.get_or_insert_with(|| {
            let mut pauses = GatePauses::default();
            let others = view.coordinators().filter(|it| it.id != view.me);
            others.for_each(|other| pauses.add(&other.id, PartitionSet::ALL, now));
            pauses.apply_to(&self.gate);
            pauses
        })
    }

    fn advance_rounds(
        &mut self,
        view: &View,
        is_lost: impl Fn(&NodeId) -> bool,
        now: Duration,
        out: &mut Vec<HandoverCommand>,
    ) {
        loop {
            let (step, report) = if let Some(round) = &mut self.round {
                let Some(report) = round.advance(view, now) else {
                    return;
                };
                (round.step.clone(), report)
            } else if let Some(step) = self.planned.pop_front() {
                let ring = view.ring.as_deref();
                if ring.is_some_and(|it| step.matters(it)) {
                    // The proposer of a ring may not be a member, and then does not learn that a lost node is back. The
                    // round for a ring therefore calls lost nodes too.
                    let calls_all = matches!(step, PlannedStep::Ring(_));
                    self.asked.retain(|_, at| now < *at + CALLER_TIME);
                    let is_away = |id: &NodeId| is_lost(id) && !self.asked.contains_key(id);
                    let nodes = coordinators(view, |id| !calls_all && is_away(id));
                    self.round = Some(HandoverRound::new(step, nodes, now));
                    continue;
                }
                (step, HandoverReport::default())
            } else {
                return;
            };
            match step {
                PlannedStep::Start if self.mode == DeciderMode::Stopped => self.release(),
                PlannedStep::Start => self.enter(DeciderMode::Deciding),
                PlannedStep::Stop => self.enter(DeciderMode::Stopped),
                PlannedStep::Ring(_) => {}
            }
            out.push(HandoverCommand::Done(step, report));
        }
    }

    fn enter(&mut self, mode: DeciderMode) {
        self.mode = mode;
        self.gate.set_decides(mode == DeciderMode::Deciding);
        self.release();
    }

    /// Answers a handover call. This method does not touch the store: for `Collect` and `Keep`, the code that calls it
    /// must read or store the remembered requests.
    pub fn answer(&mut self, call: &HandoverCall, view: &View, now: Duration) -> HandoverReply {
        let from = &call.from;
        if call.step == HandoverStep::Ask {
            self.asked.insert(from.clone(), now);
        }
        let is_done = match &call.step {
            HandoverStep::Ask | HandoverStep::Claim => self.lets_pass(call, &view.me, now),
            HandoverStep::Pause(partitions) => {
                let gate = self.gate.clone();
                let pauses = self.pauses(view, now);
                pauses.add(from, *partitions, now);
                pauses.apply_to(&gate);
                gate.is_drained(*partitions)
            }
            HandoverStep::Collect { .. } | HandoverStep::Keep(_) => {
                self.pauses(view, now).has(from)
            }
        };
        if let HandoverStep::Collect { stops: true, .. } = call.step {
            self.stopped.insert(from.clone());
        }
        HandoverReply {
            is_done,
            mode: self.mode,
            epoch: view.epoch(),
            stopped: self.stopped.clone(),
            writes: Vec::new(),
        }
    }

    /// Whether the calling node may open its gate or hold its own round. If so, and this node's round is still in the
    /// stage `Claiming`, that round sends its claim to the calling node again.
    fn lets_pass(&mut self, call: &HandoverCall, me: &NodeId, now: Duration) -> bool {
        let is_claim = call.step == HandoverStep::Claim;
        let round = self.round.as_mut();
        let Some(round) = round.filter(|_| !is_claim || call.from != *me) else {
            return true;
        };
        let passes = round.stage == RoundStage::Claiming && (!is_claim || call.from < *me);
        if passes {
            round.calls.plan(&call.from, now);
        }
        passes
    }

    /// Takes the outcome of a call. [`Fault::NotReady`] says that the two nodes have yet to greet each other.
    pub fn replied(
        &mut self,
        (node, ticket): (&NodeId, CallTicket),
        outcome: Result<HandoverReply, Fault>,
        view: &View,
        now: Duration,
    ) {
        let is_over = match &outcome {
            Ok(reply) => reply.is_done && reply.epoch <= view.epoch(),
            Err(fault) => *fault != Fault::NotReady,
        };
        if let Some(pauses) = &mut self.pauses
            && pauses.asked((node, ticket), is_over, now)
        {
            pauses.apply_to(&self.gate);
            if let Ok(reply) = outcome {
                self.note_stops(node, reply);
            }
        } else if let Some(round) = &mut self.round
            && round.calls.end(node, ticket)
        {
            round.replied(node, outcome, (now, view.epoch()));
        }
    }

    /// A node that starts learns from the others which nodes have stopped before.
    fn note_stops(&mut self, node: &NodeId, reply: HandoverReply) {
        if self.mode == DeciderMode::Starting {
            self.stopped.extend(reply.stopped);
        }
        if reply.mode == DeciderMode::Deciding {
            self.stopped.remove(node);
        }
    }
}
