//! One other node, as a replica. Operations that arrive while a batch is in flight are sent
//! together as the next one: no timer, no added wait when idle, few calls when busy.
//!
//! Reads have their own lane, because a batch of writes is answered only after a sync. While batches are
//! in flight, a periodic check fails operations at their deadline, sends past a stalled batch, and gives
//! up on a node that does not answer.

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
use crate::dynamo::health::Call;
use crate::dynamo::listing::KeyReply;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::Fault;
use crate::limits::{MAX_PEER_QUEUE_BYTES, Traffic};
use crate::wire::peer::Action;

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
    /// Receives newer rings from other nodes.
    pub ring_keeper: Recipient<InstallRing>,
    /// The parent of the peer's logger.
    pub log: Logger,
}

/// A remote replica; see [`crate::actors::view::replica`] for what it understands.
#[derive(Debug)]
pub struct Peer {
    id: NodeId,
    parts: Rc<PeerParts>,
    health: Arc<Health>,
    reads: Lane,
    writes: Lane,
    flush_is_due: bool,
    check_is_due: bool,
    confirmation_is_due: bool,
    /// What this peer has added to [`Health::queued`].
    shown: usize,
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
            writes: Lane::default(),
            flush_is_due: false,
            check_is_due: false,
            confirmation_is_due: false,
            shown: 0,
        }
    }

    fn lane(&mut self, call: Call) -> &mut Lane {
        match call {
            Call::Light => &mut self.reads,
            Call::Durable => &mut self.writes,
        }
    }

    fn enqueue(&mut self, call: Call, queued: Queued, ctx: &mut Context<Self>) {
        let is_lost = self.health.is_lost();
        let limit = self.parts.traffic.tightened(MAX_PEER_QUEUE_BYTES);
        let lane = self.lane(call);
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

    fn send_next(&mut self, call: Call, ctx: &mut Context<Self>) {
        while let Some(outgoing) = self.lane(call).next_batch(Instant::now()) {
            self.send(call, outgoing, ctx);
        }
    }

    fn send(&mut self, call: Call, outgoing: OutgoingBatch, ctx: &mut Context<Self>) {
        let (parts, id, attempt) = (
            self.parts.clone(),
            self.id.clone(),
            self.health.attempt(call),
        );
        let (number, batch, deadline) = (outgoing.number, outgoing.batch, outgoing.deadline);
        let sent = async move {
            let results = parts.exchange(&id, &batch, deadline, attempt).await;
            (batch, results)
        };
        let finished = sent
            .into_actor(self)
            .map(move |(batch, results), act, ctx| {
                act.lane(call).finish_batch(number, &batch, &results);
                act.send_next(call, ctx);
                act.publish_depth();
                act.confirm_later(ctx);
            });
        ctx.spawn(finished);
        self.check_later(ctx);
    }

    /// Confirms replies to decisions in a batch of their own, if no other one leaves in time.
    fn confirm_later(&mut self, ctx: &mut Context<Self>) {
        if self.writes.has_confirmations() && !self.confirmation_is_due {
            self.confirmation_is_due = true;
            ctx.run_later(CONFIRM_AFTER, |act, ctx| {
                act.confirmation_is_due = false;
                if act.writes.has_confirmations() {
                    let epoch = act.parts.view.load().epoch();
                    let outgoing = act.writes.confirmation_batch(epoch, Instant::now());
                    act.send(Call::Durable, outgoing, ctx);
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
        for call in [Call::Light, Call::Durable] {
            let lane = self.lane(call);
            lane.expire(now);
            if is_lost && lane.is_stalled(now) {
                lane.give_up(now, may_be_stopping);
            }
            self.send_next(call, ctx);
        }
        self.publish_depth();
        if !self.reads.is_idle() || !self.writes.is_idle() {
            self.check_later(ctx);
        }
    }

    fn publish_depth(&mut self) {
        let depth = self.reads.depth() + self.writes.depth();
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
        self.send_next(Call::Light, ctx);
        self.send_next(Call::Durable, ctx);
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
        self.enqueue(Call::Light, queued, ctx);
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
        self.enqueue(Call::Durable, queued, ctx);
        deferred
    }
}

impl Handler<ReplicaDecide> for Peer {
    type Result = Deferred<Result<DecideReply, Fault>>;

    fn handle(&mut self, msg: ReplicaDecide, ctx: &mut Self::Context) -> Self::Result {
        let (reply, deferred) = Deferred::new();
        let queued = Queued {
            key: msg.key,
            action: Action::Decide(msg.write),
            context: msg.context,
            reply: ReplyTo::Decide {
                reply,
                ahead: matches!(msg.ahead, Ahead::Reply),
            },
        };
        self.enqueue(Call::Durable, queued, ctx);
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
