//! The round of the node that takes a planned step. Each stage calls all nodes that have answered so far.
//!
//! | stage | waits until |
//! |---|---|
//! | `Claiming` | no other round comes first. No write waits yet, so a silent node costs clients nothing |
//! | `Pausing` | all coordinators have drained |
//! | `Collecting`, `Keeping` | the new deciding owners have the remembered requests |
//! | `Holding` | the step is taken |
//!
//! Only one round runs at a time, so the mode that each node reports in its reply to the claim stays valid. If two
//! nodes claim at once, the one with the lower name goes first (after Ricart and Agrawala, 1981).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::open_calls::{OpenCalls, POLL_INTERVAL};
use super::pauses::LONGEST_PAUSE;
use super::{DeciderMode, HandoverReply, HandoverStep, PartitionSet};
use crate::dynamo::key::Partition;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::Fault;
use crate::dynamo::replica_state::View;
use crate::dynamo::ring::Ring;
use crate::dynamo::update::KeyedWrite;

/// How long a round waits for other rounds.
const CLAIM_TIME: Duration = Duration::from_secs(4);

/// How long a round waits for the writes under way. The writes that wait at the gate meanwhile must have enough of
/// their timeout left to complete.
const DRAIN_TIME: Duration = Duration::from_millis(1500);

/// A step that may give partitions another deciding owner.
#[derive(Debug, Clone)]
pub enum PlannedStep {
    /// This node begins to decide.
    Start,
    /// This node stops deciding.
    Stop,
    /// This ring is about to be agreed.
    Ring(Arc<Ring>),
}

/// How a round has gone.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HandoverReport {
    /// How many partitions get another deciding owner.
    pub partitions: usize,
    /// How long the writes to those partitions have waited so far.
    pub paused: Duration,
    /// The nodes that were silent or late, and may have writes under way.
    pub missed: BTreeSet<NodeId>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RoundStage {
    Claiming,
    Pausing,
    Collecting,
    Keeping,
    Holding,
}

/// The progress of the round that this node holds for one planned step.
#[derive(Debug)]
pub(super) struct HandoverRound {
    pub(super) step: PlannedStep,
    pub(super) stage: RoundStage,
    pub(super) calls: OpenCalls,
    /// The start of the stage `Claiming`. From the stage `Pausing` on, the start of the pause.
    since: Duration,
    modes: BTreeMap<NodeId, DeciderMode>,
    /// The partitions that change hands, each with its new deciding owner if there is one.
    moves: BTreeMap<Partition, Option<NodeId>>,
    /// The remembered requests to send to each new deciding owner.
    writes: BTreeMap<NodeId, Vec<KeyedWrite>>,
    missed: BTreeSet<NodeId>,
}

/// Whether keys become strong or ordinary. No write may then be under way, since it could not be retried exactly.
fn changes_strength(before: &Ring, after: &Ring) -> bool {
    before.membership.strong.spans != after.membership.strong.spans
}

impl PlannedStep {
    /// Whether this step needs a round. Most new rings need none, since they keep all owners and their order.
    pub(super) fn matters(&self, before: &Ring) -> bool {
        let Self::Ring(after) = self else { return true };
        let mut rows = before.placements.iter().zip(&after.placements);
        changes_strength(before, after)
            || rows.any(|(old, new)| before.deciders(&old.owners).ne(after.deciders(&new.owners)))
    }
}

impl HandoverRound {
    pub(super) fn new(step: PlannedStep, nodes: Vec<NodeId>, now: Duration) -> Self {
        Self {
            step,
            stage: RoundStage::Claiming,
            calls: OpenCalls::to(nodes),
            since: now,
            modes: BTreeMap::new(),
            moves: BTreeMap::new(),
            writes: BTreeMap::new(),
            missed: BTreeSet::new(),
        }
    }

    /// What the current stage asks of a node.
    pub(super) fn request_to(&self, node: &NodeId) -> HandoverStep {
        let partitions: PartitionSet = self.moves.keys().copied().collect();
        match self.stage {
            RoundStage::Claiming => HandoverStep::Claim,
            RoundStage::Pausing => HandoverStep::Pause(partitions),
            RoundStage::Collecting => HandoverStep::Collect {
                partitions,
                stops: matches!(self.step, PlannedStep::Stop) && self.missed.is_empty(),
            },
            RoundStage::Keeping | RoundStage::Holding => {
                HandoverStep::Keep(self.writes.get(node).cloned().unwrap_or_default())
            }
        }
    }

    /// Takes the outcome of a call. `epoch` is that of this node's ring.
    pub(super) fn replied(
        &mut self,
        node: &NodeId,
        outcome: Result<HandoverReply, Fault>,
        (now, epoch): (Duration, u64),
    ) {
        let is_claiming = self.stage == RoundStage::Claiming;
        let may_repeat = is_claiming || self.stage == RoundStage::Pausing;
        let is_done = match outcome {
            Ok(reply) => {
                self.modes.insert(node.clone(), reply.mode);
                for write in reply.writes {
                    if let Some(Some(owner)) = self.moves.get(&write.partition()) {
                        self.writes.entry(owner.clone()).or_default().push(write);
                    }
                }
                reply.is_done && (!is_claiming || reply.epoch <= epoch)
            }
            Err(Fault::NotReady) => false,
            Err(fault) => {
                let has_exited = self.modes.remove(node) == Some(DeciderMode::Stopped);
                // A node that refuses the claim's connection has no writes under way, and asks the other nodes before
                // it begins a write. It therefore does not count as missed.
                if !is_claiming && !has_exited || fault == Fault::TimedOut {
                    self.missed.insert(node.clone());
                }
                return;
            }
        };
        if is_done {
            return;
        }
        if may_repeat {
            self.calls.plan(node, now + POLL_INTERVAL);
        } else {
            self.missed.insert(node.clone());
        }
    }

    /// Goes through the stages that are over. Returns a report when the step may be taken.
    pub(super) fn advance(&mut self, view: &View, now: Duration) -> Option<HandoverReport> {
        loop {
            let limit = match self.stage {
                RoundStage::Claiming => CLAIM_TIME,
                RoundStage::Pausing => DRAIN_TIME,
                RoundStage::Collecting | RoundStage::Keeping => LONGEST_PAUSE,
                RoundStage::Holding => return None,
            };
            if self.calls.nodes().next().is_some() && now < self.since + limit {
                return None;
            }
            self.missed.extend(self.calls.nodes().cloned());
            let mut nodes: Vec<NodeId> = self.modes.keys().cloned().collect();
            self.stage = match self.stage {
                RoundStage::Claiming => {
                    (self.moves, self.since) = (self.find_moves(view), now);
                    RoundStage::Pausing
                }
                RoundStage::Pausing => RoundStage::Collecting,
                RoundStage::Collecting => {
                    nodes.retain(|node| self.writes.contains_key(node));
                    RoundStage::Keeping
                }
                RoundStage::Keeping | RoundStage::Holding => {
                    (self.stage, self.calls) = (RoundStage::Holding, OpenCalls::default());
                    return Some(HandoverReport {
                        partitions: self.moves.len(),
                        paused: now.saturating_sub(self.since),
                        missed: std::mem::take(&mut self.missed),
                    });
                }
            };
            self.calls = OpenCalls::to(nodes);
        }
    }

    fn find_moves(&self, view: &View) -> BTreeMap<Partition, Option<NodeId>> {
        let Some(before) = view.ring.as_deref() else {
            return BTreeMap::new();
        };
        let was_deciding = |id: &NodeId| self.modes.get(id) == Some(&DeciderMode::Deciding);
        let decides = |id: &NodeId| match self.step {
            PlannedStep::Start | PlannedStep::Stop if *id == view.me => {
                matches!(self.step, PlannedStep::Start)
            }
            PlannedStep::Start | PlannedStep::Stop | PlannedStep::Ring(_) => was_deciding(id),
        };
        let after = match &self.step {
            PlannedStep::Ring(next) => &**next,
            PlannedStep::Start | PlannedStep::Stop => before,
        };
        let pauses_all = changes_strength(before, after);
        let moves = Partition::all().filter_map(|partition| {
            let [old, new] = [before, after].map(|it| it.deciders(&it.placement(partition).owners));
            let new = { new }.find(|id| decides(id));
            (pauses_all || { old }.find(|id| was_deciding(id)) != new)
                .then(|| (partition, new.cloned()))
        });
        moves.collect()
    }
}
