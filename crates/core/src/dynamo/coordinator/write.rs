//! One write, from the client's request to the last replica's reply.
//!
//! | phase | waits for | file |
//! |---|---|---|
//! | `Timing` | the cluster's time, if an expiry matters and the time is unknown | this one |
//! | `Comparing` | the contexts of other owners, before an unconditional write without a clock | `comparing.rs` |
//! | `Reading` | a quorum read, if not `Comparing`; none for a put with a clock, no condition and no retry | this one |
//! | `Deciding` | one owner, which applies or refuses the write | `deciding.rs` |
//! | `Replicating` | a quorum that holds the new state, or the state on which a refusal was based | `replicating.rs` |
//! | `Draining` | the remaining replicas, after the answer | `replicating.rs` |
//!
//! Unless the write is strict or has a condition, a fallback replaces an owner that is away. A ring
//! that changes in between is followed.

mod comparing;
mod deciding;
mod messages;
mod operation;
mod replicating;
mod slots;

pub use messages::{DecideReply, MissedOwner, WriteCommand, WriteEvent};
pub use operation::{FOREVER, WriteOperation};
pub use slots::ReplicaTarget;

use std::sync::Arc;
use std::time::Duration;

use self::comparing::ComparedOwners;
use self::deciding::{Deciders, Deciding};
use self::replicating::Replication;
use super::{Applied, Failure, Knowledge, ReadAnswer};
use crate::dynamo::command::KeyCommand;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::Shortfall;
use crate::dynamo::record::Condition;
use crate::dynamo::replica_state::View;
use crate::dynamo::update::WriteKind;
use crate::dynamo::version::RequestId;

/// The most changes of the ring that one write follows.
pub const MAX_RING_CHANGES: u32 = 8;

/// How a write is coordinated.
#[derive(Debug, Clone, Copy)]
pub struct WriteSettings {
    /// Identifies all attempts of a write that has no id from its client.
    pub anonymous: RequestId,
    /// W.
    pub needed: usize,
    /// R, for the read before the write.
    pub read_quorum: usize,
    /// Whether only owners count.
    pub is_strict: bool,
    /// When the write must be answered.
    pub deadline: Duration,
}

/// The coordinator of one write.
#[derive(Debug)]
pub struct WriteMachine {
    progress: Box<WriteProgress>,
    phase: WritePhase,
}

#[derive(Debug)]
enum WritePhase {
    /// With the result of the read, if that came first.
    Timing(Option<Box<ReadAnswer>>),
    /// With the number of missing replies.
    Comparing(usize),
    /// With the remaining candidates, if an owner has failed to decide.
    Reading(Option<Box<Deciders>>),
    Deciding(Box<Deciding>),
    Replicating(Box<Replication>),
    Draining(Box<Replication>),
    Done,
}

/// What a write keeps through all its phases.
#[derive(Debug)]
struct WriteProgress {
    operation: WriteOperation,
    settings: WriteSettings,
    view: Arc<View>,
    ring_changes: u32,
    /// The result of the read before the write, if there was one.
    read: Option<ReadAnswer>,
    /// Or that of the comparison.
    comparison: Option<ComparedOwners>,
    /// Whether the deciding owner has lacked writes, which an excerpt would only name.
    needs_whole: bool,
    /// Set once an attempt may have been applied unseen: until when it could replace newer values.
    doubt: Option<Duration>,
    /// The cluster's time from which a relative lifetime was counted.
    counted_from: Option<u64>,
}

/// The handling of one event.
struct WriteStep<'a, K> {
    write: &'a mut WriteProgress,
    node: &'a K,
    out: &'a mut Vec<WriteCommand>,
}

impl WriteMachine {
    /// Begins a write.
    pub fn start(
        operation: WriteOperation,
        settings: WriteSettings,
        node: &impl Knowledge,
        out: &mut Vec<WriteCommand>,
    ) -> Self {
        let operation = operation.with_clock_as_condition();
        let settings = WriteSettings {
            is_strict: settings.is_strict || operation.needs_owners(),
            ..settings
        };
        let mut progress = Box::new(WriteProgress {
            operation,
            settings,
            view: node.view(),
            ring_changes: 0,
            read: None,
            comparison: None,
            needs_whole: false,
            doubt: None,
            counted_from: None,
        });
        let write = &mut progress;
        let phase = WriteStep { write, node, out }.begin();
        Self { progress, phase }
    }

    /// Whether the write has ended. Further events are ignored.
    pub fn is_done(&self) -> bool {
        matches!(self.phase, WritePhase::Done)
    }

    /// Handles an event, and appends the commands that follow from it.
    pub fn handle(
        &mut self,
        event: WriteEvent,
        node: &impl Knowledge,
        out: &mut Vec<WriteCommand>,
    ) {
        use WritePhase::{Comparing, Deciding, Done, Draining, Reading, Replicating, Timing};
        let write = &mut self.progress;
        let mut step = WriteStep { write, node, out };
        self.phase = match (std::mem::replace(&mut self.phase, Done), event) {
            (Timing(_), WriteEvent::TimeAwaited) if node.cluster_time().is_none() => {
                step.fail(Failure::TimeUnknown)
            }
            (Timing(None), WriteEvent::TimeAwaited) => step.begin(),
            (Timing(Some(found)), WriteEvent::TimeAwaited) => step.after_read(*found, None),
            (Comparing(missing), event) => step.while_comparing(missing, event),
            (Reading(left), WriteEvent::Read(Ok(found))) => {
                step.after_read(found, left.map(|it| *it))
            }
            (Reading(_), WriteEvent::Read(Err(failure))) => step.fail(failure),
            (Timing(_) | Reading(_), WriteEvent::Deadline) => {
                step.fail(Failure::DeadlineExceeded(Applied::No))
            }
            (Deciding(deciding), event) => step.while_deciding(deciding, event),
            (Replicating(replication), event) => step.while_replicating(replication, event, false),
            (Draining(replication), event) => step.while_replicating(replication, event, true),
            (phase @ (Timing(_) | Reading(_) | Done), _) => phase,
        };
    }
}

impl<K: Knowledge> WriteStep<'_, K> {
    /// Computes the time at which the value expires, and then begins with what the write must know of its key.
    fn begin(&mut self) -> WritePhase {
        let WriteProgress {
            operation, view, ..
        } = &mut *self.write;
        if view.awaits_level() {
            return self.fail(Failure::AwaitsLevel(self.node.holding_level_back()));
        }
        let ring = view.ring.as_ref();
        if let Some(ring) = ring.filter(|ring| operation.needs_time(ring)) {
            let Some(now) = self.node.cluster_time() else {
                return self.await_time(None);
            };
            self.write.counted_from = operation.fix_expiry(ring, now);
        }
        if self.write.operation.reads_first() {
            self.compare().unwrap_or_else(|| self.read(None))
        } else {
            self.plan()
        }
    }

    fn await_time(&mut self, found: Option<ReadAnswer>) -> WritePhase {
        self.out.push(WriteCommand::AwaitTime);
        WritePhase::Timing(found.map(Box::new))
    }

    fn read(&mut self, candidates: Option<Deciders>) -> WritePhase {
        self.write.comparison = None;
        let operation = &self.write.operation;
        let has_time = operation.op.commands().iter().any(KeyCommand::has_time);
        let now = has_time.then(|| self.node.cluster_time()).flatten();
        let needs_owner = operation.deletes_all(now.unwrap_or(0));
        let takes_excerpt = operation.takes_excerpt() && operation.op.names().is_some()
            || operation.replaces_all()
                && operation.condition == Condition::Any
                && !self.write.needs_whole;
        self.out.push(WriteCommand::Read {
            needs_owner,
            takes_excerpt,
        });
        WritePhase::Reading(candidates.map(Box::new))
    }

    fn after_read(&mut self, found: ReadAnswer, candidates: Option<Deciders>) -> WritePhase {
        let operation = &self.write.operation;
        // A put without a condition replaces values whether they have expired or not.
        let is_blind =
            operation.op.kind() == WriteKind::Put && operation.condition == Condition::Any;
        if !is_blind && found.state.has_expiry() && self.node.cluster_time().is_none() {
            return self.await_time(Some(found));
        }
        // Fallbacks know only what was written while the owners were away.
        let is_absent = || (found.state).lacks_value(self.node.cluster_time());
        if !found.acks.has_owner() && operation.reports_absence() && is_absent() {
            return self.fail(Failure::short_of(Shortfall::NO_OWNER, Applied::No));
        }
        self.write.read = Some(found);
        match candidates {
            Some(candidates) => self.ask_next(candidates),
            None => self.plan(),
        }
    }

    /// Whether to ask elsewhere while these nodes are busy. That is free if one of them is this node or slower
    /// than the rest, since the others then have room.
    fn may_replace(&self, busy: &[NodeId]) -> bool {
        let stands_out = |id: &NodeId| *id == self.write.view.me || !self.node.prefers(id);
        busy.iter().any(stands_out) || self.node.may_retry()
    }

    /// Switches to a newer ring, and returns whether there was one.
    fn follow_ring(&mut self) -> bool {
        let (newer, write) = (self.node.view(), &mut *self.write);
        if newer.epoch() <= write.view.epoch() || write.ring_changes >= MAX_RING_CHANGES {
            return false;
        }
        write.ring_changes += 1;
        write.view = newer;
        true
    }

    /// Answers with a failure. After an attempt that may have been applied, its outcome is unknown.
    fn fail(&mut self, failure: Failure) -> WritePhase {
        let failure = if self.write.doubt.is_none() || failure.applied() == Applied::Unknown {
            failure
        } else if let Failure::StorageFull(_) = failure {
            Failure::StorageFull(Applied::Unknown)
        } else if let Failure::QuorumNotMet(shortfall, _, silent) = failure {
            Failure::QuorumNotMet(shortfall, Applied::Unknown, silent)
        } else {
            let needed = self.write.settings.needed;
            Failure::short_of(Shortfall { needed, got: 0 }, Applied::Unknown)
        };
        self.out.push(WriteCommand::Answer(Err(failure)));
        WritePhase::Done
    }
}
