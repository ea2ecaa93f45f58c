//! The actor that represents one other node as a replica. The number of batches in flight is limited. Operations that
//! arrive while the limit is reached are sent together as the next batch. Batching thus needs no timer, adds no wait
//! when the node is idle, and makes few calls when it is busy.
//!
//! A batch has a single reply, so operations that need not wait for a sync have their own lanes. Reads have one lane.
//! On a slow link, decisions that are answered before their sync have another.
//!
//! While batches are in flight, a periodic check fails operations at their deadline, sends further batches past a
//! stalled one, and gives up on a node that does not answer.

mod exchange;
mod lane;
mod load;
#[cfg(test)]
mod tests;

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::{
    Actor, ActorFutureExt, AsyncContext, Context, Handler, Message, Recipient, ResponseFuture,
    WrapFuture,
};
use slog::Logger;
use tokio::time::Instant;

use self::lane::{Lane, OutgoingBatch, Queued, ReplyTo};
use crate::actors::peers::client::PeerClient;
use crate::actors::view::deferred::Deferred;
use crate::actors::view::health::Health;
use crate::actors::view::replica::{
    Ahead, DecideReply, ReadReply, ReplicaDecide, ReplicaKeys, ReplicaRead, ReplicaWrite, UNBOUNDED,
};
use crate::actors::view::ring_view::{InstallRing, RingView};
use crate::actors::view::timely::is_belated;
use crate::dynamo::health::{Call, FlightWindow};
use crate::dynamo::listing::KeyReply;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::Fault;
use crate::limits::{MAX_PEER_QUEUE_BYTES, MAX_PEER_WINDOW, Traffic};
use crate::wire::peer::Action;
#[cfg(test)]
use crate::wire::peer::{Batch, Done};

/// The interval between checks of the batches in flight, and so the precision of their deadlines.
const CHECK_EVERY: Duration = Duration::from_millis(50);

/// How long confirmations of replies to decisions wait for a batch to travel with.
const CONFIRM_AFTER: Duration = Duration::from_millis(500);

/// Everything a peer needs besides its name.
#[derive(Debug, Clone)]
pub struct PeerParts {
    /// Where addresses and epochs come from.
    pub view: RingView,
    /// The node's memory.
    pub traffic: Arc<Traffic>,
    /// This thread's client.
    pub client: PeerClient,
    /// The limit on the batches that this thread has in flight to all other nodes together. Each batch takes a
    /// connection. The limit is divided among the nodes and lanes, but each lane may always send one batch.
    pub connections: usize,
    /// Receives newer rings from other nodes.
    pub ring_keeper: Recipient<InstallRing>,
    /// The parent of the peer's logger.
    pub log: Logger,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LaneKind {
    Reads,
    /// Decisions that are answered before their sync, or that need no sync.
    Decisions,
    Writes,
}

const LANES: [LaneKind; 3] = [LaneKind::Reads, LaneKind::Decisions, LaneKind::Writes];

/// Replaces the network in tests, because a real network does not follow virtual time.
#[cfg(test)]
pub(crate) type FakeLink = Rc<dyn Fn(Batch) -> ResponseFuture<Vec<Result<Done, Fault>>>>;

/// A remote replica; see [`crate::actors::view::replica`] for what it understands.
pub struct Peer {
    id: NodeId,
    parts: Rc<PeerParts>,
    health: Arc<Health>,
    reads: Lane,
    decisions: Lane,
    writes: Lane,
    flush_is_due: bool,
    check_is_due: bool,
    confirmation_is_due: bool,
    /// What this peer has added to [`Health::queued`].
    shown: usize,
    #[cfg(test)]
    pub(crate) link: Option<FakeLink>,
}

/// Sends the queued operations once the mailbox is empty.
#[derive(Message)]
#[rtype(result = "()")]
struct Flush;

impl Peer {
    /// A replica on the node of this name.
    pub fn new(id: NodeId, parts: PeerParts, health: Arc<Health>) -> Self {
        Self {
            id,
            parts: Rc::new(parts),
            health,
            reads: Lane::default(),
            decisions: Lane::default(),
            writes: Lane::default(),
            flush_is_due: false,
            check_is_due: false,
            confirmation_is_due: false,
            shown: 0,
            #[cfg(test)]
            link: None,
        }
    }

    fn lane(&mut self, kind: LaneKind) -> &mut Lane {
        match kind {
            LaneKind::Reads => &mut self.reads,
            LaneKind::Decisions => &mut self.decisions,
            LaneKind::Writes => &mut self.writes,
        }
    }

    fn window(&self, kind: LaneKind) -> FlightWindow {
        let delays = self.health.delays();
        let mut window = delays.window(kind == LaneKind::Writes, MAX_PEER_WINDOW);
        if window.flights > 1 {
            let members = (self.parts.view.load().ring.as_ref()).map_or(0, |it| it.members.len());
            let share = self.parts.connections / LANES.len() / members.saturating_sub(1).max(1);
            window.flights = window.flights.min(share).max(1);
        }
        window
    }

    fn enqueue(&mut self, kind: LaneKind, queued: Queued, ctx: &mut Context<Self>) {
        let is_lost = self.health.is_lost();
        // The lanes for decisions and for writes share one limit, so a slow link takes no more memory than a fast one.
        let beside = match kind {
            LaneKind::Reads => 0,
            LaneKind::Decisions => self.writes.queued_bytes(),
            LaneKind::Writes => self.decisions.queued_bytes(),
        };
        let limit = (self.parts.traffic.tightened(MAX_PEER_QUEUE_BYTES)).saturating_sub(beside);
        let lane = self.lane(kind);
        // The stalled batch will show whether the node is back.
        if is_lost && lane.is_stalled(Instant::now()) {
            queued.reply.answer(Err(Fault::Unreachable));
            return;
        }
        lane.push(queued, limit);
        if !self.flush_is_due {
            self.flush_is_due = true;
            ctx.notify(Flush);
        }
    }

    fn send_next(&mut self, kind: LaneKind, ctx: &mut Context<Self>) {
        if self.lane(kind).is_idle() {
            return;
        }
        let window = self.window(kind);
        while let Some(outgoing) = self.lane(kind).next_batch(Instant::now(), window) {
            self.send(kind, outgoing, ctx);
        }
    }

    fn send(&mut self, kind: LaneKind, outgoing: OutgoingBatch, ctx: &mut Context<Self>) {
        let call = match kind {
            LaneKind::Reads => Call::Light,
            LaneKind::Decisions | LaneKind::Writes => Call::Durable,
        };
        #[cfg(test)]
        let link = self.link.clone();
        let (parts, id, attempt) = (
            self.parts.clone(),
            self.id.clone(),
            self.health.attempt(call),
        );
        let (number, batch, deadline) = (outgoing.number, outgoing.batch, outgoing.deadline);
        let sent = async move {
            #[cfg(test)]
            if let Some(link) = link {
                let results = link(batch.clone()).await;
                attempt.answered();
                return (batch, results);
            }
            let results = parts.exchange(&id, &batch, deadline, attempt).await;
            (batch, results)
        };
        let finished = sent
            .into_actor(self)
            .map(move |(batch, results), act, ctx| {
                act.lane(kind).finish_batch(number, &batch, &results);
                act.send_next(kind, ctx);
                act.publish_depth();
                act.confirm_later(ctx);
            });
        ctx.spawn(finished);
        self.check_later(ctx);
    }

    /// Confirms replies to decisions in a batch of their own, if no other one leaves in time.
    fn confirm_later(&mut self, ctx: &mut Context<Self>) {
        let has_some = self.decisions.has_confirmations() || self.writes.has_confirmations();
        if has_some && !self.confirmation_is_due {
            self.confirmation_is_due = true;
            ctx.run_later(CONFIRM_AFTER, |act, ctx| {
                act.confirmation_is_due = false;
                let epoch = act.parts.view.load().epoch();
                for kind in LANES {
                    if act.lane(kind).has_confirmations() {
                        let outgoing = act.lane(kind).confirmation_batch(epoch, Instant::now());
                        act.send(kind, outgoing, ctx);
                    }
                }
            });
        }
    }

    fn check_later(&mut self, ctx: &mut Context<Self>) {
        if !self.check_is_due {
            self.check_is_due = true;
            let due = Instant::now() + CHECK_EVERY;
            ctx.run_later(CHECK_EVERY, move |act, ctx| {
                act.check_is_due = false;
                if is_belated(due) {
                    // This process was stalled: read the replies that have arrived before any times out.
                    act.check_later(ctx);
                } else {
                    act.check(ctx);
                }
            });
        }
    }

    /// Fails operations at their deadline, and sends past a stalled batch.
    fn check(&mut self, ctx: &mut Context<Self>) {
        let (now, is_lost) = (Instant::now(), self.health.is_lost());
        let may_be_stopping = is_lost && self.health.has_failed();
        for kind in LANES {
            let lane = self.lane(kind);
            lane.expire(now);
            if is_lost && lane.is_stalled(now) {
                lane.give_up(now, may_be_stopping);
            }
            self.send_next(kind, ctx);
        }
        self.publish_depth();
        if LANES.into_iter().any(|kind| !self.lane(kind).is_idle()) {
            self.check_later(ctx);
        }
    }

    fn publish_depth(&mut self) {
        let depth = self.reads.depth() + self.decisions.depth() + self.writes.depth();
        self.health.requeued(self.shown, depth);
        self.shown = depth;
    }
}

impl Actor for Peer {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.set_mailbox_capacity(UNBOUNDED);
    }
}

impl Handler<Flush> for Peer {
    type Result = ();

    fn handle(&mut self, _: Flush, ctx: &mut Self::Context) {
        self.flush_is_due = false;
        for kind in LANES {
            self.send_next(kind, ctx);
        }
        self.publish_depth();
    }
}

impl Handler<ReplicaRead> for Peer {
    type Result = Deferred<Result<ReadReply, Fault>>;

    fn handle(&mut self, msg: ReplicaRead, ctx: &mut Self::Context) -> Self::Result {
        let (reply, deferred) = Deferred::new();
        let queued = Queued {
            key: msg.key,
            action: Action::Read(msg.wanted),
            context: msg.context,
            reply: ReplyTo::Read(reply),
        };
        self.enqueue(LaneKind::Reads, queued, ctx);
        deferred
    }
}

impl Handler<ReplicaWrite> for Peer {
    type Result = Deferred<Result<(), Fault>>;

    fn handle(&mut self, msg: ReplicaWrite, ctx: &mut Self::Context) -> Self::Result {
        let (reply, deferred) = Deferred::new();
        let queued = Queued {
            key: msg.key,
            action: Action::Write(msg.state),
            context: msg.context,
            reply: ReplyTo::Write(reply),
        };
        self.enqueue(LaneKind::Writes, queued, ctx);
        deferred
    }
}

impl Handler<ReplicaDecide> for Peer {
    type Result = Deferred<Result<DecideReply, Fault>>;

    fn handle(&mut self, msg: ReplicaDecide, ctx: &mut Self::Context) -> Self::Result {
        let (reply, deferred) = Deferred::new();
        let ahead = matches!(msg.ahead, Ahead::Reply);
        // On a fast link, decisions travel in the same batches as writes. They then wait longer, but sending fewer
        // batches outweighs that cost.
        let kind = if ahead && self.window(LaneKind::Writes).flights > 1 {
            LaneKind::Decisions
        } else {
            LaneKind::Writes
        };
        let queued = Queued {
            key: msg.key,
            action: Action::Decide(msg.write),
            context: msg.context,
            reply: ReplyTo::Decide { reply, ahead },
        };
        self.enqueue(kind, queued, ctx);
        deferred
    }
}

/// A list is a separate call: it may take longer than a batch, and says nothing about the node's
/// health.
impl Handler<ReplicaKeys> for Peer {
    type Result = ResponseFuture<Result<KeyReply, Fault>>;

    fn handle(&mut self, asked: ReplicaKeys, _: &mut Self::Context) -> Self::Result {
        let (parts, id) = (self.parts.clone(), self.id.clone());
        Box::pin(async move { parts.keys(&id, &asked).await })
    }
}
