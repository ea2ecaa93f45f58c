//! Takes the batches of one worker's clients to the leader, and to the next leader if that one fails.

use std::mem::take;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use actix::{
    Actor, ActorContext, ActorFutureExt, Addr, AsyncContext, Context, Handler, Message, WrapFuture,
};
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use tokio::sync::{oneshot, watch};
use tokio::time::sleep;

use super::handle::ShardHandle;
use super::links::{LeaderLink, LinkSender};
use super::messages::Leadership;
use crate::actors::peers::client::PeerClient;
use crate::clock::monotonic;
use crate::commands::reply::{HeldElements, RespReply};
use crate::crash_point::CrashPoint;
use crate::dynamo::node_id::NodeId;
use crate::limits::PatientWakes;
use crate::platform::simulated;
use crate::shard::{
    BatchAnswer, BatchOutcome, FILL_TIME, ShardBatch, ShardCaller, ShardMessage, ShardRequest,
    TrackedReport,
};

/// The pause before a link to the same leader is opened again.
const RELINK_PAUSE: Duration = Duration::from_millis(20);

/// The pause before each attempt to reach the leader through another node.
const DETOUR_PAUSE: Duration = Duration::from_millis(200);

/// How often batches without a leader are checked for their deadline, and the caller for its load.
const PATIENCE_CHECK: Duration = Duration::from_millis(250);

/// Publishes messages in this site.
pub type MessageSink = Rc<dyn Fn(Vec<ShardMessage>) -> LocalBoxFuture<'static, ()>>;

pub struct ShardForwarder {
    caller: ShardCaller<BatchReceiver>,
    /// `None` for the shard of another site. Its user then provides the links.
    shard: Option<(ShardHandle, PeerClient)>,
    messages: Option<MessageSink>,
    link: Option<LinkSender>,
    started: Instant,
    /// Has a receiver for each pop that is not settled yet.
    open_pops: watch::Sender<()>,
    settled: Vec<PopSettlement>,
    /// When a flush was queued, until it runs.
    flush_queued: Option<Duration>,
    /// Whether a timer will send the reads that wait for others.
    has_alarm: bool,
    /// Held while the caller is busy. Its reads then wait for each other, so no single one is worth a switch of threads.
    wakes: Option<PatientWakes>,
}

enum BatchReceiver {
    Client(oneshot::Sender<Forwarded>),
    /// These keep a stopping node serving until the log has them.
    Settlements(Vec<PopSettlement>),
}

/// What has become of a batch.
#[derive(Debug)]
pub enum Forwarded {
    Replies(ForwardedReplies),
    /// It has not run, since these nodes are silent.
    NoLeader(Vec<NodeId>),
    /// It may have run.
    Unknown,
}

/// The replies of a batch's first requests. The others have not run. See [`BatchAnswer`].
#[derive(Debug, Default)]
pub struct ForwardedReplies {
    pub replies: Vec<RespReply>,
    pub reports: Vec<TrackedReport>,
    pub flushed_at: Option<u64>,
}

/// The elements of a pop, which the shard holds until this is dropped.
#[derive(Debug)]
struct ShardPop {
    id: u64,
    is_confirmed: AtomicBool,
    forwarder: Addr<ShardForwarder>,
    open: watch::Receiver<()>,
}

impl Actor for ShardForwarder {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        if let Some((shard, peers)) = self.shard.clone() {
            actix::spawn(keep_linked(shard, peers, ctx.address()));
        }
        ctx.run_interval(PATIENCE_CHECK, |forwarder, ctx| {
            forwarder.caller.check_patience(forwarder.elapsed());
            forwarder.deliver(ctx);
            forwarder.choose_wakes();
        });
    }
}

/// Runs a batch on the shard.
#[derive(Message)]
#[rtype(result = "()")]
pub struct Forward {
    pub batch: Arc<ShardBatch>,
    pub done: oneshot::Sender<Forwarded>,
    /// For a blocking command. Its wait ends when the sender is dropped.
    pub waits_until: Option<oneshot::Receiver<()>>,
}

#[derive(Message)]
#[rtype(result = "()")]
struct PopSettlement {
    id: u64,
    is_confirmed: bool,
    _open: watch::Receiver<()>,
}

#[derive(Message)]
#[rtype(result = "()")]
enum LinkChange {
    Opened(LinkSender),
    Received(Bytes),
    Ended,
    /// No link follows. The unanswered batches end as unknown.
    Retired,
}

#[derive(Message)]
#[rtype(result = "()")]
struct FlushBatches;

/// Keeps a link to the latest leader. One that this node no longer hears from keeps its link while that works. A node
/// that hears no leader tries the other voters in turn, since the fault may be only in its own way to the leader.
async fn keep_linked(shard: ShardHandle, peers: PeerClient, forwarder: Addr<ShardForwarder>) {
    let mut leadership = shard.leadership();
    for turn in 0.. {
        let leader = leadership.borrow_and_update().clone();
        let connecting = async {
            let Some(leader) = &leader else {
                sleep(DETOUR_PAUSE).await;
                return shard.connect_by_detour(&peers, turn).await;
            };
            shard.connect(&peers, &leader.node).await
        };
        let link = tokio::select! {
            biased;
            link = connecting => link,
            Ok(()) = leadership.changed() => continue,
        };
        let serving = async {
            if let Some(link) = link {
                relay_link(link, &forwarder, || true).await;
            }
            sleep(RELINK_PAUSE).await;
        };
        let is_replaced = |it: &Option<Leadership>| it.is_some() && *it != leader;
        tokio::select! {
            biased;
            () = serving => {}
            _ = leadership.wait_for(is_replaced) => forwarder.do_send(LinkChange::Ended),
        }
    }
}

/// Lets a forwarder use a link until that ends, or until a reply arrives when its replies no longer count.
pub async fn relay_link(
    mut link: LeaderLink,
    forwarder: &Addr<ShardForwarder>,
    replies_count: impl Fn() -> bool,
) {
    forwarder.do_send(LinkChange::Opened(link.requests));
    while let Some(message) = link.replies.recv().await.filter(|_| replies_count()) {
        forwarder.do_send(LinkChange::Received(message));
    }
    forwarder.do_send(LinkChange::Ended);
}

/// Runs a request that may run twice. `None` if it has had no leader for too long.
pub async fn reply_to(forwarder: &Addr<ShardForwarder>, request: ShardRequest) -> Option<Bytes> {
    let (done, outcome) = oneshot::channel();
    forwarder.do_send(Forward {
        batch: ShardBatch::of(request).into(),
        done,
        waits_until: None,
    });
    let Forwarded::Replies(mut answer) = outcome.await.ok()? else {
        return None;
    };
    let RespReply::Encoded(reply) = answer.replies.pop()? else {
        return None;
    };
    Some(reply)
}

impl ShardForwarder {
    pub fn new(shard: ShardHandle, peers: PeerClient, open_pops: watch::Sender<()>) -> Self {
        Self {
            shard: Some((shard, peers)),
            ..Self::of_guest(open_pops, None)
        }
    }

    /// A caller of another site's shard. It uses the links of [`relay_link`].
    pub fn of_guest(open_pops: watch::Sender<()>, messages: Option<MessageSink>) -> Self {
        Self {
            caller: ShardCaller::new(Duration::ZERO),
            shard: None,
            messages,
            link: None,
            started: monotonic(),
            open_pops,
            settled: Vec::new(),
            flush_queued: None,
            has_alarm: false,
            wakes: None,
        }
    }

    pub fn retire(forwarder: &Addr<Self>) {
        forwarder.do_send(LinkChange::Retired);
    }

    fn elapsed(&self) -> Duration {
        monotonic().saturating_duration_since(self.started)
    }

    fn choose_wakes(&mut self) {
        if !self.caller.is_busy(self.elapsed()) {
            self.wakes = None;
        } else if self.wakes.is_none() && simulated().is_none() {
            self.wakes = PatientWakes::begin();
        }
    }

    /// Sends one message for all batches that are waiting in the mailbox. Returns the time that those share.
    fn flush_soon(&mut self, ctx: &mut Context<Self>) -> Duration {
        let queued = self.flush_queued.unwrap_or_else(|| {
            ctx.notify(FlushBatches);
            self.elapsed()
        });
        *self.flush_queued.insert(queued)
    }

    fn deliver(&mut self, ctx: &mut Context<Self>) {
        for (receiver, outcome) in self.caller.take_ended() {
            match receiver {
                BatchReceiver::Settlements(settled) => drop(settled),
                // If the client has gone, dropping its replies returns its elements.
                BatchReceiver::Client(done) => drop(done.send(match outcome {
                    BatchOutcome::Answered(answer) => self.replies(answer, ctx),
                    BatchOutcome::NoLeader => {
                        Forwarded::NoLeader(self.shard.as_ref().map_or_default(|it| it.0.silent()))
                    }
                })),
            }
        }
    }

    fn replies(&self, answer: BatchAnswer, ctx: &Context<Self>) -> Forwarded {
        let is_known = answer.replies.is_some();
        let encoded = answer.replies.into_iter().flatten();
        let mut replies = Vec::from_iter(encoded.map(RespReply::Encoded));
        for (place, id) in answer.pops {
            let pop = Arc::new(ShardPop {
                id,
                is_confirmed: AtomicBool::new(false),
                forwarder: ctx.address(),
                open: self.open_pops.subscribe(),
            });
            if let Some(reply) = replies.get_mut(place) {
                *reply = RespReply::Taken(std::mem::replace(reply, RespReply::Null).into(), pop);
            }
        }
        if is_known {
            Forwarded::Replies(ForwardedReplies {
                replies,
                reports: answer.reports,
                flushed_at: answer.flushed_at,
            })
        } else {
            Forwarded::Unknown
        }
    }
}

impl HeldElements for ShardPop {
    fn confirm(&self) {
        self.is_confirmed.store(true, Relaxed);
    }
}

impl Drop for ShardPop {
    fn drop(&mut self) {
        self.forwarder.do_send(PopSettlement {
            id: self.id,
            is_confirmed: *self.is_confirmed.get_mut(),
            _open: self.open.clone(),
        });
    }
}

impl Handler<Forward> for ShardForwarder {
    type Result = ();

    fn handle(&mut self, forward: Forward, ctx: &mut Context<Self>) {
        let receiver = BatchReceiver::Client(forward.done);
        let now = self.flush_soon(ctx);
        let name = self.caller.submit(forward.batch, receiver, now);
        if let Some(end) = forward.waits_until {
            ctx.spawn(end.into_actor(self).map(move |_, forwarder, ctx| {
                forwarder.caller.cancel(name, forwarder.elapsed());
                forwarder.flush_soon(ctx);
            }));
        }
    }
}

impl Handler<PopSettlement> for ShardForwarder {
    type Result = ();

    fn handle(&mut self, settlement: PopSettlement, ctx: &mut Context<Self>) {
        CrashPoint::Answered.pass();
        self.settled.push(settlement);
        self.flush_soon(ctx);
    }
}

impl Handler<LinkChange> for ShardForwarder {
    type Result = ();

    fn handle(&mut self, change: LinkChange, ctx: &mut Context<Self>) {
        let now = self.elapsed();
        self.link = match change {
            LinkChange::Received(message) if self.caller.receive(&message, now) => {
                CrashPoint::QuorumMet.pass();
                let published = take(&mut self.caller.published);
                if let Some(publish) = self.messages.as_ref().filter(|_| !published.is_empty()) {
                    // The replies wait meanwhile, which bounds the messages.
                    ctx.wait(publish(published).into_actor(self));
                }
                self.flush_soon(ctx);
                return;
            }
            LinkChange::Retired => return ctx.stop(),
            LinkChange::Opened(link) => Some(link),
            LinkChange::Received(_) | LinkChange::Ended => None,
        };
        self.caller.relink(now);
        self.flush_soon(ctx);
    }
}

impl Handler<FlushBatches> for ShardForwarder {
    type Result = ();

    fn handle(&mut self, _: FlushBatches, ctx: &mut Context<Self>) {
        self.flush_queued = None;
        if !self.settled.is_empty() {
            let pops = self.settled.iter().map(|it| (it.id, it.is_confirmed));
            let batch = ShardBatch::of(ShardRequest::Settle(pops.collect())).into();
            let receiver = BatchReceiver::Settlements(take(&mut self.settled));
            self.caller.submit(batch, receiver, self.elapsed());
        }
        while let Some(link) = &self.link
            && let Some(message) = self.caller.take_message(
                self.shard.as_ref().and_then(|it| it.0.vote()),
                self.elapsed(),
            )
        {
            CrashPoint::Decided.pass();
            link.send(message);
            CrashPoint::SentAhead.pass();
        }
        if self.caller.is_gathering() && !std::mem::replace(&mut self.has_alarm, true) {
            ctx.run_later(FILL_TIME, |forwarder, ctx| {
                forwarder.has_alarm = false;
                forwarder.flush_soon(ctx);
            });
        }
        self.deliver(ctx);
    }
}
