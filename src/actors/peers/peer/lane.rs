//! The queue and the batches in flight for one node. On a fast link only one batch is in flight, since more would only
//! make the batches smaller. On a slow link several batches are in flight, and they share the size limit of one batch.
//! A long operation is sent in a batch of its own. A few extra batches may be sent while such a batch or a stalled
//! batch is in flight.
//!
//! Batches may overtake each other, so a decision or an excerpt waits for the batches in flight that contain its key.
//! Every operation is answered no later than its own deadline.

use std::collections::VecDeque;
use std::time::Duration;

use fnv::FnvHashSet;
use tokio::time::Instant;

use super::load::BatchLoad;
use crate::actors::view::deferred::Reply;
use crate::actors::view::replica::{DecideReply, ReadReply, ReplicaContext};
use crate::dynamo::health::{FlightWindow, STUCK_AFTER};
use crate::dynamo::key::{Key, KeyHash};
use crate::dynamo::quorum::Fault;
use crate::limits::{MAX_BATCH_BYTES, MAX_BATCH_OPS, MAX_PEER_FLIGHTS, MAX_PEER_QUEUE};
use crate::wire::peer::{Action, Batch, Done, Op};
use crate::wire::state::is_excerpt;

/// After this time in flight, a batch no longer blocks the next one.
const STALLED_AFTER: Duration = Duration::from_millis(250);

/// The timeout of a batch that holds only confirmations.
const CONFIRMATION_TIME: Duration = Duration::from_secs(1);

/// The operations of one kind for one node.
#[derive(Debug, Default)]
pub(super) struct Lane {
    queue: VecDeque<Queued>,
    /// The size of the queued operations.
    bytes: usize,
    flights: Vec<Flight>,
    next_number: u64,
    /// Replies to decisions, to confirm in the next batch.
    confirmed: Vec<u128>,
}

/// A queued operation and its reply channel.
#[derive(Debug)]
pub(super) struct Queued {
    pub(super) key: Key,
    pub(super) action: Action,
    pub(super) context: ReplicaContext,
    pub(super) reply: ReplyTo,
}

/// A batch in flight.
#[derive(Debug)]
struct Flight {
    number: u64,
    since: Instant,
    /// The key of its only operation, if that is long. Other keys do not wait for it.
    long: Option<Key>,
    /// The size of its operations.
    bytes: usize,
    waiting: Vec<AwaitedReply>,
}

/// The reply channel of an operation in flight.
#[derive(Debug)]
struct AwaitedReply {
    /// The place of its result in the reply.
    place: usize,
    key: KeyHash,
    context: ReplicaContext,
    reply: Option<ReplyTo>,
}

/// A batch to be sent.
#[derive(Debug)]
pub(super) struct OutgoingBatch {
    pub(super) number: u64,
    pub(super) batch: Batch,
    /// The latest deadline of its operations.
    pub(super) deadline: Instant,
}

/// The reply channel of an operation.
#[derive(Debug)]
pub(super) enum ReplyTo {
    Read(Reply<Result<ReadReply, Fault>>),
    Write(Reply<Result<(), Fault>>),
    Decide {
        reply: Reply<Result<DecideReply, Fault>>,
        /// Whether the decision may be answered before its sync, or needs no sync.
        ahead: bool,
    },
}

/// Whether an operation follows the long ones of its key. A short read need not.
fn is_ordered(op: &Op) -> bool {
    op.is_long() || !matches!(op.action, Action::Read(_))
}

/// Whether an operation must arrive after all earlier operations on its key. Whole states merge in any order.
fn builds_on_earlier(op: &Op) -> bool {
    match &op.action {
        Action::Read(_) | Action::Refused => false,
        Action::Write(state) => is_excerpt(state),
        Action::Decide(_) => true,
    }
}

impl Lane {
    /// Queues an operation, or refuses it if the queue would exceed `limit` bytes.
    pub(super) fn push(&mut self, queued: Queued, limit: usize) {
        let bytes = self.bytes + queued.action.size();
        let fits = bytes <= limit || self.queue.is_empty();
        if !fits || self.queue.len() >= MAX_PEER_QUEUE {
            queued.reply.answer(Err(Fault::Overloaded));
            return;
        }
        self.bytes = bytes;
        self.queue.push_back(queued);
    }

    /// The bytes of the operations that wait.
    pub(super) fn queued_bytes(&self) -> usize {
        self.bytes
    }

    /// Whether a batch has been in flight for too long.
    pub(super) fn is_stalled(&self, now: Instant) -> bool {
        self.flights.iter().any(|flight| flight.is_stalled(now))
    }

    /// Whether nothing is queued or in flight.
    pub(super) fn is_idle(&self) -> bool {
        self.queue.is_empty() && self.flights.is_empty()
    }

    /// The number of unanswered operations.
    pub(super) fn depth(&self) -> usize {
        let out = self.flights.iter().flat_map(|flight| &flight.waiting);
        self.queue.len() + out.filter(|waiting| waiting.reply.is_some()).count()
    }

    /// The next batch, if one may be sent. It holds operations of one epoch whose deadlines have
    /// not passed.
    pub(super) fn next_batch(
        &mut self,
        now: Instant,
        window: FlightWindow,
    ) -> Option<OutgoingBatch> {
        let most = self.queue.len().min(MAX_BATCH_OPS);
        if most == 0 || !self.has_room(now, window) {
            return None;
        }
        let mut keys_in_flight = None;
        let mut load = BatchLoad::with_capacity(most);
        let mut waiting = Vec::<AwaitedReply>::with_capacity(most);
        let (mut long, mut held) = (None, Vec::<Queued>::new());
        while waiting.len() < MAX_BATCH_OPS
            && long.is_none()
            && let Some(Queued {
                key,
                action,
                context,
                reply,
            }) = self.pop()
        {
            if context.deadline <= now {
                reply.answer(Err(Fault::Overloaded));
                continue;
            }
            let op = Op {
                key,
                set: context.set,
                left: context.deadline.saturating_duration_since(now),
                trace: context.trace,
                room: context.room,
                has_allowance: context.has_allowance,
                claimant: context.claimant,
                action,
            };
            let is_long = op.is_long();
            let hash = op.key.hash();
            let is_held = self.must_wait(&op, now)
                || builds_on_earlier(&op)
                    && (keys_in_flight.get_or_insert_with(|| self.keys_in_flight(now)))
                        .contains(&hash)
                || is_ordered(&op) && held.iter().any(|it| it.key == op.key);
            let joins = |first: &AwaitedReply| first.context.epoch == context.epoch && !is_long;
            let fits = !is_held && waiting.first().is_none_or(joins);
            long = (fits && is_long).then(|| op.key.clone());
            match if fits { load.take(op) } else { Err(op) } {
                Ok(place) => waiting.push(AwaitedReply {
                    place,
                    key: hash,
                    context,
                    reply: Some(reply),
                }),
                Err(Op { key, action, .. }) => {
                    held.push(Queued {
                        key,
                        action,
                        context,
                        reply,
                    });
                    if !is_held || held.len() >= MAX_BATCH_OPS {
                        break;
                    }
                }
            }
        }
        held.into_iter().rev().for_each(|it| self.put_back(it));
        let epoch = waiting.first()?.context.epoch;
        let deadline = waiting.iter().map(|one| one.context.deadline).max()?;
        let outgoing = self.start_batch(epoch, (load.into_ops(), waiting), now, deadline);
        self.flights.last_mut()?.long = long;
        Some(outgoing)
    }

    /// The batches in flight that are neither stalled nor a long operation. A later batch may pass those two kinds.
    fn running(&self, now: Instant) -> impl Iterator<Item = &Flight> {
        (self.flights.iter()).filter(move |it| it.long.is_none() && !it.is_stalled(now))
    }

    fn keys_in_flight(&self, now: Instant) -> FnvHashSet<KeyHash> {
        let operations = self.running(now).flat_map(|flight| &flight.waiting);
        operations.map(|it| it.key).collect()
    }

    /// Whether one more batch may be sent. A late batch means that the node is busy or gone, so sending more batches
    /// would not help.
    fn has_room(&self, now: Instant, window: FlightWindow) -> bool {
        let (running, all) = (self.running(now).count(), self.flights.len());
        let short = || self.flights.iter().filter(|it| it.long.is_none());
        running == 0 && all < MAX_PEER_FLIGHTS
            || running < window.flights
                && all + 1 < window.flights + MAX_PEER_FLIGHTS
                && self
                    .running(now)
                    .all(|it| now < it.since + window.late_after)
                && short().map(|it| it.waiting.len()).sum::<usize>() < MAX_BATCH_OPS
                && short().map(|it| it.bytes).sum::<usize>() < MAX_BATCH_BYTES
    }

    /// Whether an operation stays in the queue while those of other keys pass it. Long ones leave a flight
    /// for the rest.
    fn must_wait(&self, op: &Op, now: Instant) -> bool {
        let long = || self.flights.iter().filter(|it| it.long.is_some());
        let holds_key = |it: &Flight| it.long.as_ref() == Some(&op.key) && !it.is_stalled(now);
        op.is_long() && long().count() + 1 >= MAX_PEER_FLIGHTS
            || is_ordered(op) && long().any(holds_key)
    }

    /// Whether replies to decisions are to be confirmed, and no batch is about to leave.
    pub(super) fn has_confirmations(&self) -> bool {
        !self.confirmed.is_empty() && self.is_idle()
    }

    /// A batch of confirmations only.
    pub(super) fn confirmation_batch(&mut self, epoch: u64, now: Instant) -> OutgoingBatch {
        self.start_batch(
            epoch,
            (Vec::new(), Vec::new()),
            now,
            now + CONFIRMATION_TIME,
        )
    }

    fn start_batch(
        &mut self,
        epoch: u64,
        (ops, waiting): (Vec<Op>, Vec<AwaitedReply>),
        now: Instant,
        deadline: Instant,
    ) -> OutgoingBatch {
        let confirmed = std::mem::take(&mut self.confirmed);
        // A batch has one reply, which must wait for the sync if any operation does.
        let may_send_before_sync =
            |w: &AwaitedReply| matches!(w.reply, Some(ReplyTo::Decide { ahead: true, .. }));
        let ahead = !waiting.is_empty() && waiting.iter().all(may_send_before_sync);
        self.next_number += 1;
        let number = self.next_number;
        self.flights.push(Flight {
            number,
            since: now,
            long: None,
            bytes: ops.iter().map(|op| op.action.size()).sum(),
            waiting,
        });
        OutgoingBatch {
            number,
            batch: Batch {
                epoch,
                ops,
                confirmed,
                ahead,
            },
            deadline,
        }
    }

    fn put_back(&mut self, queued: Queued) {
        self.bytes += queued.action.size();
        self.queue.push_front(queued);
    }

    fn pop(&mut self) -> Option<Queued> {
        let next = self.queue.pop_front()?;
        self.bytes = self.bytes.saturating_sub(next.action.size());
        Some(next)
    }

    /// Answers the operations of a finished batch, and queues the postponed ones again.
    pub(super) fn finish_batch(
        &mut self,
        number: u64,
        batch: &Batch,
        results: &[Result<Done, Fault>],
    ) {
        let Some(at) = self.flights.iter().position(|f| f.number == number) else {
            return;
        };
        let waiting = self.flights.swap_remove(at).waiting;
        let mut again = Vec::new();
        for AwaitedReply {
            place,
            context,
            reply,
            ..
        } in waiting
        {
            let (Some(reply), Some(op), Some(result)) =
                (reply, batch.ops.get(place), results.get(place))
            else {
                continue;
            };
            if *result == Err(Fault::Postponed) {
                let (key, action) = (op.key.clone(), op.action.clone());
                again.push(Queued {
                    key,
                    action,
                    context,
                    reply,
                });
            } else if reply.answer(result.clone())
                && let Action::Decide(write) = &op.action
            {
                self.confirmed.push(write.request.id);
            }
        }
        for queued in again.into_iter().rev() {
            self.put_back(queued);
        }
    }

    /// Fails the operations whose deadline has passed. Unsent ones count as not applied.
    pub(super) fn expire(&mut self, now: Instant) {
        for waiting in self.flights.iter_mut().flat_map(|f| &mut f.waiting) {
            if waiting.context.deadline <= now
                && let Some(reply) = waiting.reply.take()
            {
                reply.answer(Err(Fault::TimedOut));
            }
        }
        if self
            .queue
            .iter()
            .any(|queued| queued.context.deadline <= now)
        {
            for _ in 0..self.queue.len() {
                let Some(queued) = self.pop() else { break };
                if queued.context.deadline <= now {
                    queued.reply.answer(Err(Fault::Overloaded));
                } else {
                    self.bytes += queued.action.size();
                    self.queue.push_back(queued);
                }
            }
        }
    }

    /// Fails the stalled and the queued operations of an unreachable node. One that is stopping refuses
    /// new calls but finishes the old ones, so its decisions get the time of a slow sync.
    pub(super) fn give_up(&mut self, now: Instant, may_be_stopping: bool) {
        for flight in self.flights.iter_mut().filter(|f| f.is_stalled(now)) {
            let may_finish = may_be_stopping && now < flight.since + STUCK_AFTER;
            let is_lost = |it: &mut ReplyTo| !(may_finish && matches!(it, ReplyTo::Decide { .. }));
            for reply in (flight.waiting.iter_mut()).filter_map(|w| w.reply.take_if(is_lost)) {
                reply.answer(Err(Fault::TimedOut));
            }
        }
        while let Some(queued) = self.pop() {
            queued.reply.answer(Err(Fault::Unreachable));
        }
    }
}

impl Flight {
    fn is_stalled(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.since) >= STALLED_AFTER
    }
}

impl ReplyTo {
    /// A result of the wrong type counts as a fault. Returns whether the node's reply has reached the
    /// coordinator.
    pub(super) fn answer(self, outcome: Result<Done, Fault>) -> bool {
        let has_replied = outcome.is_ok();
        let is_delivered = match (self, outcome) {
            (Self::Read(reply), Ok(Done::Read(state))) => reply.deliver(Ok(state)).is_ok(),
            (Self::Write(reply), Ok(Done::Written)) => reply.deliver(Ok(())).is_ok(),
            (Self::Decide { reply, .. }, Ok(Done::Decide(applied))) => {
                reply.deliver(Ok(applied)).is_ok()
            }
            (reply, other) => {
                let fault = other.err().unwrap_or(Fault::Broken);
                match reply {
                    Self::Read(reply) => reply.deliver(Err(fault)).is_ok(),
                    Self::Write(reply) => reply.deliver(Err(fault)).is_ok(),
                    Self::Decide { reply, .. } => reply.deliver(Err(fault)).is_ok(),
                }
            }
        };
        has_replied && is_delivered
    }
}
