//! One read. It asks as many owners as the quorum needs, and one more for each that fails or is
//! slow.
//!
//! | phase | waits for |
//! |---|---|
//! | `Asking` | R replies |
//! | `WritingBack` | a quorum that holds the result, if the read is strict or monotonic and its replies differ |
//! | `Draining` | the remaining replies, after the answer. Stale replicas are then repaired |

mod fallbacks;
mod messages;
mod repair;

pub use messages::{ReadCommand, ReadEvent, ReadPurpose, ReadResult, ReadSettings, ReplicaCall};

use std::sync::Arc;
use std::time::Duration;

use self::fallbacks::Fallbacks;
use super::{Applied, Failure, Knowledge, OWNERS_FIRST, ReadAnswer};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::{Acks, Decision, Fault, ReadQuorum, Shortfall, WriteBack};
use crate::dynamo::record::State;
use crate::dynamo::replica_state::View;
use crate::dynamo::ring::{OwnerSet, Placement};

/// The most restarts of one read after a change of the ring or a flip of its partition.
pub const MAX_RESTARTS: u32 = 8;

/// The coordinator of one read.
#[derive(Debug)]
pub struct ReadMachine {
    settings: ReadSettings,
    phase: ReadPhase,
    view: Arc<View>,
    set: OwnerSet,
    /// Counts the restarts.
    round: u32,
    quorum: ReadQuorum,
    fallbacks: Fallbacks,
    /// The nodes that may still be asked, the preferred one last.
    unasked: Vec<NodeId>,
    /// The nodes whose replies are pending in this round.
    awaited: Vec<NodeId>,
    /// The number of pending calls of all rounds.
    open: usize,
    /// The pause before the next hedge; `None` once the timer is set for the deadline.
    hedge_after: Option<Duration>,
}

#[derive(Debug)]
enum ReadPhase {
    Asking,
    /// With the acknowledgements of the read. Later replies do not change the state.
    WritingBack(Box<WriteBack>, Acks),
    /// With the write-back, if there was one.
    Draining(Option<Box<WriteBack>>),
    Done,
}

/// The handling of one event.
struct ReadStep<'a, K> {
    read: &'a mut ReadMachine,
    node: &'a K,
    out: &'a mut Vec<ReadCommand>,
}

impl ReadMachine {
    /// Begins a read.
    pub fn start(
        settings: ReadSettings,
        node: &impl Knowledge,
        out: &mut Vec<ReadCommand>,
    ) -> Self {
        let view = node.view();
        let is_flipped = node.reads_incoming(&view, settings.partition);
        let mut machine = Self {
            settings,
            phase: ReadPhase::Asking,
            view,
            set: if is_flipped {
                OwnerSet::Incoming
            } else {
                OwnerSet::Current
            },
            round: 0,
            quorum: ReadQuorum::default(),
            fallbacks: Fallbacks::new(settings.is_strict),
            unasked: Vec::new(),
            awaited: Vec::new(),
            open: 0,
            hedge_after: None,
        };
        let read = &mut machine;
        let mut step = ReadStep { read, node, out };
        step.ask_anew();
        step.set_timer(node.hedge_delay());
        step.finish_if_drained();
        machine
    }

    /// Whether the read has ended. Further events are ignored.
    pub fn is_done(&self) -> bool {
        matches!(self.phase, ReadPhase::Done)
    }

    /// The ring that the read follows.
    pub fn view(&self) -> &View {
        &self.view
    }

    /// Handles an event, and appends the commands that follow from it.
    pub fn handle(&mut self, event: ReadEvent, node: &impl Knowledge, out: &mut Vec<ReadCommand>) {
        if self.is_done() {
            return;
        }
        let round = self.round;
        self.open -= usize::from(!matches!(event, ReadEvent::Woken));
        let mut step = ReadStep {
            read: self,
            node,
            out,
        };
        match event {
            ReadEvent::Replied(call, outcome) if call.round == round => {
                step.replied(&call.node, outcome);
            }
            ReadEvent::WrittenBack(call, outcome) if call.round == round => {
                if let ReadPhase::WritingBack(back, _) = &mut step.read.phase {
                    back.quorum.record(&call.node, outcome);
                    step.decide_write_back();
                }
            }
            ReadEvent::Replied(..) | ReadEvent::WrittenBack(..) => {}
            ReadEvent::Woken => step.woken(),
        }
        step.finish_if_drained();
    }

    fn is_answered(&self) -> bool {
        matches!(self.phase, ReadPhase::Draining(_) | ReadPhase::Done)
    }

    fn writes_back(&self) -> bool {
        match self.settings.purpose {
            ReadPurpose::Client => self.settings.is_strict,
            ReadPurpose::Monotonic => self.quorum.acks().hinted == 0,
            ReadPurpose::Write { .. } => false,
        }
    }

    /// Whether the replies are equal, and no move gives the key other owners.
    fn is_agreed(&self) -> bool {
        self.placement().is_some_and(|row| row.incoming.is_none()) && !self.quorum.differs()
    }

    /// Whether the read needs an owner's reply, and only fallbacks have answered. They know only what was written
    /// while the owners were away, so they cannot say that a key or one of its entries is absent.
    fn lacks_owner(&self, now: Option<u64>) -> bool {
        let shows_absence = || {
            let hints = self.quorum.merged();
            hints.lacks_value(now) || self.settings.takes_excerpt && !hints.entries.is_empty()
        };
        !self.quorum.has_owner()
            && match self.settings.purpose {
                ReadPurpose::Write { needs_owner, .. } => needs_owner,
                ReadPurpose::Client | ReadPurpose::Monotonic => {
                    self.quorum.has_busy_owner() || shows_absence()
                }
            }
    }

    /// Whether a reachable owner has yet to reply, and may be the only one left with the last write.
    fn awaits_owner(&self, node: &impl Knowledge) -> bool {
        let is_owner = |id: &NodeId| self.fallbacks.role(id).is_none() && node.reaches(id);
        self.settings.purpose != ReadPurpose::Client
            && node.elapsed() < OWNERS_FIRST
            && self.awaited.iter().any(is_owner)
    }

    fn placement(&self) -> Option<&Placement> {
        Some(self.view.ring.as_ref()?.placement(self.settings.partition))
    }

    fn call(&self, node: NodeId, set: OwnerSet) -> ReplicaCall {
        ReplicaCall {
            node,
            set,
            epoch: self.view.epoch(),
            round: self.round,
        }
    }
}

impl<K: Knowledge> ReadStep<'_, K> {
    /// Asks the owners, from the start.
    fn ask_anew(&mut self) {
        let (read, node) = (&mut *self.read, self.node);
        let Some(ring) = read.view.ring_to_serve() else {
            return self.answer(Err(Failure::NotServing));
        };
        let placement = ring.placement(read.settings.partition);
        read.quorum = ReadQuorum::new(placement, read.set, read.settings.needed);
        let mut order = if read.set == OwnerSet::Current {
            node.for_reading(&read.quorum.owners())
        } else {
            // The incoming owners stay in front, since some of them count for both quorums.
            node.by_preference(&read.quorum.owners())
        };
        if read.writes_back() {
            // Nodes that stay owners go first: their replies need no write-back before the answer.
            order.sort_by_key(|id| !(placement.keeps(id) && node.reaches(id)));
        }
        read.phase = ReadPhase::Asking;
        read.fallbacks.forget();
        read.awaited.clear();
        self.insert_fallbacks(&mut order);
        if node.asks_all() {
            // Fallbacks are skipped: their empty reply does not prove that the key is absent.
            let is_near = |id: &NodeId| self.read.fallbacks.role(id).is_none() && node.reaches(id);
            let (near, far): (Vec<_>, Vec<_>) = order.into_iter().partition(is_near);
            order = far;
            for owner in near {
                self.ask(owner);
            }
        }
        order.reverse();
        self.read.unasked = order;
        self.ask_needed();
        self.decide();
    }

    /// Asks the nodes that a quorum still needs, in order. During a move there are two quorums.
    fn ask_needed(&mut self) {
        let next = |read: &ReadMachine| {
            let mut unasked = read.unasked.iter();
            unasked.rposition(|node| read.quorum.wants(read.fallbacks.owner(node)))
        };
        while let Some(place) = next(self.read) {
            let node = self.read.unasked.remove(place);
            self.ask(node);
        }
    }

    fn ask(&mut self, node: NodeId) {
        let read = &mut *self.read;
        read.quorum.ask(read.fallbacks.owner(&node));
        // While a partition moves, the previous owners only confirm the ring.
        let as_owner = if read.quorum.reads(&node) {
            read.set
        } else {
            OwnerSet::Current
        };
        let set = read.fallbacks.role(&node).unwrap_or(as_owner);
        read.awaited.push(node.clone());
        read.open += 1;
        let takes_excerpt = read.settings.takes_excerpt;
        self.out
            .push(ReadCommand::Ask(read.call(node, set), takes_excerpt));
    }

    /// Sets the timer: for the next hedge while a replica is left to ask, otherwise for the deadline.
    fn set_timer(&mut self, hedge_after: Duration) {
        let (at, deadline) = (
            self.node.elapsed() + hedge_after,
            self.read.settings.deadline,
        );
        let hedges = !self.read.unasked.is_empty() && at < deadline;
        self.read.hedge_after = hedges.then_some(hedge_after);
        self.out
            .push(ReadCommand::Wake(if hedges { at } else { deadline }));
    }

    fn woken(&mut self) {
        if let Some(pause) = self.read.hedge_after {
            self.hedge();
            return self.set_timer(pause * 2);
        }
        if !self.read.is_answered() && !self.answer_without_write_back() {
            self.answer(Err(Failure::DeadlineExceeded(Applied::No)));
        }
        self.read.open = 0;
    }

    /// Asks one more replica if the budget for hedges allows it, or if an awaited node is slow and the
    /// next one is not.
    fn hedge(&mut self) {
        let (read, node) = (&mut *self.read, self.node);
        let could_use = |id: &NodeId| read.quorum.could_use(read.fallbacks.owner(id));
        let next = read
            .unasked
            .iter()
            .rposition(could_use)
            .filter(|_| !read.is_answered());
        let Some((place, next)) = next.and_then(|at| Some((at, read.unasked.get(at)?))) else {
            return;
        };
        if read.fallbacks.role(next).is_some() && read.awaits_owner(node) {
            return;
        }
        let is_stuck = || read.awaited.iter().any(|id| !node.prefers(id));
        if node.prefers(next) && is_stuck() || !node.avoids(next) && node.may_hedge() {
            let next = read.unasked.remove(place);
            self.out.push(ReadCommand::Hedge);
            self.ask(next);
        }
    }

    fn replied(&mut self, node: &NodeId, outcome: Result<State, Fault>) {
        self.read.awaited.retain(|id| id != node);
        if let Err(fault) = &outcome {
            self.replace_failed(node, *fault);
        }
        let read = &mut *self.read;
        let decision = match read.fallbacks.role(node) {
            None => read.quorum.record(node, outcome),
            Some(_) => read.quorum.record_hint(read.fallbacks.owner(node), outcome),
        };
        if decision == Decision::Wait {
            self.ask_needed();
        }
        self.decide();
    }

    fn decide(&mut self) {
        if !matches!(self.read.phase, ReadPhase::Asking) {
            return;
        }
        let (quorum, is_last) = (&self.read.quorum, self.read.awaited.is_empty());
        // Only one replica sends a large record whole. The others confirm it by an excerpt.
        let lacks_whole = quorum.has_only_excerpt()
            && !self.read.settings.takes_excerpt
            && quorum.decide() == Decision::Done;
        if lacks_whole && !is_last {
            return;
        } else if lacks_whole || quorum.is_torn() {
            self.read.settings.takes_excerpt = false;
            self.read.round += 1;
            return self.ask_anew();
        }
        match self.read.quorum.decide() {
            Decision::Done if self.read.lacks_owner(self.node.cluster_time()) => self.await_owner(),
            Decision::Done if self.read.writes_back() && !self.read.is_agreed() => {
                self.write_back();
            }
            Decision::Done => self.answer_with_replies(),
            Decision::Failed(shortfall) => self.fall_short(shortfall),
            Decision::Wait => {}
        }
    }

    /// Fails unless an owner may still reply. Every reachable owner is asked before any fallback.
    fn await_owner(&mut self) {
        let (read, node) = (&*self.read, self.node);
        let is_owner = |id: &NodeId| read.fallbacks.role(id).is_none() && node.reaches(id);
        if !read.awaited.iter().any(is_owner) {
            self.fall_short(Shortfall::NO_OWNER);
        }
    }

    /// Answers a monotonic read whose write-back has failed. Returns whether it is one.
    fn answer_without_write_back(&mut self) -> bool {
        let (ReadPhase::WritingBack(back, acks), ReadPurpose::Monotonic) =
            (&self.read.phase, self.read.settings.purpose)
        else {
            return false;
        };
        self.answer(Ok(ReadAnswer::of(back.merged.clone(), *acks)));
        true
    }

    fn answer_with_replies(&mut self) {
        let read = &mut *self.read;
        if read.set == OwnerSet::Incoming {
            self.out.push(ReadCommand::NoteIncoming);
        }
        let (acks, settings) = (read.quorum.acks(), read.settings);
        let is_settled = matches!(settings.purpose, ReadPurpose::Write { .. })
            && acks.home >= settings.write_quorum
            && read.is_agreed();
        let state = if read.open == 0 && !read.quorum.differs() {
            read.quorum.take_merged()
        } else {
            read.quorum.merged()
        };
        self.answer(Ok(ReadAnswer {
            state,
            acks,
            is_settled,
        }));
    }

    /// Answers if enough owners hold the merged state, and otherwise writes it back first.
    fn write_back(&mut self) {
        let read = &mut *self.read;
        let Some(placement) = read.placement() else {
            return self.answer(Err(Failure::NotServing));
        };
        let back = read
            .quorum
            .write_back(placement, read.settings.write_quorum);
        let acks = read.quorum.acks();
        if !back.is_owed {
            return self.answer_with_replies();
        }
        let calls = back
            .missing
            .iter()
            .map(|node| read.call(node.clone(), read.set));
        let (state, holder) = (back.merged.clone(), read.quorum.holder().cloned());
        self.out.push(ReadCommand::WriteBack(
            calls.collect(),
            ReadResult { state, holder },
        ));
        read.open += back.missing.len();
        read.phase = ReadPhase::WritingBack(Box::new(back), acks);
        self.decide_write_back();
    }

    fn decide_write_back(&mut self) {
        let ReadPhase::WritingBack(back, acks) = &self.read.phase else {
            return;
        };
        match back.quorum.decide() {
            Decision::Done => self.answer(Ok(ReadAnswer::of(back.merged.clone(), *acks))),
            Decision::Failed(shortfall) => self.fall_short(shortfall),
            Decision::Wait => {}
        }
    }

    /// Tries other owners, or a smaller quorum, before the read fails.
    fn fall_short(&mut self, shortfall: Shortfall) {
        if self.find_other_owners() {
            return self.ask_anew();
        }
        if self.answer_without_write_back() {
            return;
        }
        if let ReadPurpose::Write { least, .. } = self.read.settings.purpose
            && self.read.quorum.settle_for(least)
        {
            self.ask_needed();
            return self.decide();
        }
        self.answer(Err(Failure::short_of(shortfall, Applied::No)));
    }

    /// Switches to a newer ring, or after a refusal about the ring to the other owner set. Returns
    /// whether a retry makes sense. Owners that have left do not refuse: they are unreachable.
    fn find_other_owners(&mut self) -> bool {
        let (read, newer) = (&mut *self.read, self.node.view());
        let mut is_refused = read
            .quorum
            .faults()
            .iter()
            .any(|fault| fault.is_about_the_ring());
        if let ReadPhase::WritingBack(back, _) = &read.phase {
            is_refused |= back.quorum.faults().any(Fault::is_about_the_ring);
        }
        let is_newer = newer.epoch() > read.view.epoch();
        let has_other_set = is_refused && newer.is_moving(read.settings.partition);
        if !(is_newer || has_other_set) || read.round >= MAX_RESTARTS {
            return false;
        }
        read.set = match read.set {
            OwnerSet::Current if !is_newer => OwnerSet::Incoming,
            OwnerSet::Current | OwnerSet::Incoming | OwnerSet::Fallback(_) => OwnerSet::Current,
        };
        read.view = newer;
        read.round += 1;
        true
    }

    fn answer(&mut self, answer: Result<ReadAnswer, Failure>) {
        self.out.push(ReadCommand::Answer(answer));
        self.read.phase = match std::mem::replace(&mut self.read.phase, ReadPhase::Done) {
            ReadPhase::WritingBack(back, _) => ReadPhase::Draining(Some(back)),
            ReadPhase::Asking | ReadPhase::Draining(_) | ReadPhase::Done => {
                ReadPhase::Draining(None)
            }
        };
    }
}
