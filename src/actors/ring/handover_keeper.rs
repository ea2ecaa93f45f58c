//! Drives the [`HandoverMachine`]. The keeper makes the machine's calls, and answers the calls of other nodes. After
//! this node has started, the keeper takes the node's partitions back.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::{
    Actor, ActorFutureExt, Addr, AsyncContext, Context, Handler, Message, ResponseFuture,
    WrapFuture,
};
use slog::{info, warn};
use tokio::time::{Instant, sleep, timeout};

use crate::actors::peers::client::{PeerClientError, To};
use crate::actors::peers::prober::follow_ring;
use crate::actors::ring::node_context::NodeContext;
use crate::actors::store::store_keeper::{GetKeyedWrites, KeepKeyedWrites};
use crate::actors::view::deferred::{Deferred, Reply};
use crate::actors::view::health::Health;
use crate::actors::view::ring_view::InstallRing;
use crate::actors::view::standing::GoingDown;
use crate::dynamo::handover::{
    CallTicket, HandoverCall, HandoverCommand, HandoverMachine, HandoverReply, HandoverReport,
    HandoverStep, POLL_INTERVAL, PlannedStep,
};
use crate::dynamo::health::{DEAD_AFTER, SILENT_AFTER};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::Fault;
use crate::dynamo::ring::Member;
use crate::wire::ring::decode_ring;

/// The path of a [`HandoverCall`].
pub const HANDOVER_PATH: &str = "/peer/v1/handover";

/// How long a node that has just started waits for the cluster's time before it decides without it.
const TIME_PATIENCE: Duration = Duration::from_secs(2);

/// How often a node that has just started checks whether it is able to decide writes.
const START_INTERVAL: Duration = Duration::from_millis(20);

/// How often the keeper reviews the writes that have skipped an owner without a handover. `WARNING_INTERVAL` is the
/// minimum time between two warnings about the same owner.
const REVIEW_INTERVAL: Duration = Duration::from_secs(1);
const WARNING_INTERVAL: Duration = Duration::from_mins(1);

/// The actor that runs this node's handovers, and takes part in the handovers of other nodes.
pub struct HandoverKeeper {
    node: NodeContext,
    machine: HandoverMachine,
    started: Instant,
    start: OwnStart,
    /// The callers of the planned steps, in order. The step for this node's own start has no caller.
    callers: VecDeque<Option<Reply<PausedWrites>>>,
    /// Counts the steps whose round is done.
    steps_done: u64,
    is_poll_due: bool,
    /// For each owner that was passed over: the count in the last warning, and its time.
    warned: BTreeMap<NodeId, (u64, Instant)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum OwnStart {
    /// The node has no ring, or the other nodes have not yet checked its store.
    Unable,
    /// Since this instant the node has lacked only the cluster time. Without that time it would refuse
    /// some writes of a key.
    AwaitsTime(Instant),
    Planned,
}

/// Runs the handover round for a planned step.
#[derive(Debug, Message)]
#[rtype(result = "PausedWrites")]
pub struct HoldRound(pub PlannedStep);

/// A guard that pauses the writes which a new ring affects. They resume when the guard is dropped.
#[derive(Debug)]
pub struct PausedWrites(Addr<HandoverKeeper>, u64);

/// Asks the keeper to answer a [`HandoverCall`], which may come from this node or from another node.
#[derive(Debug, Message)]
#[rtype(result = "Result<HandoverReply, GoingDown>")]
pub struct AnswerHandover(pub HandoverCall);

#[derive(Message)]
#[rtype(result = "()")]
struct ResumeWrites(u64);

impl Drop for PausedWrites {
    fn drop(&mut self) {
        self.0.do_send(ResumeWrites(self.1));
    }
}

impl HandoverKeeper {
    /// Creates the keeper. `machine` has already closed the node's gate, before the first request arrived.
    pub fn new(node: NodeContext, machine: HandoverMachine) -> Self {
        Self {
            node,
            machine,
            started: Instant::now(),
            start: OwnStart::Unable,
            callers: VecDeque::new(),
            steps_done: 0,
            is_poll_due: false,
            warned: BTreeMap::new(),
        }
    }

    fn poll(&mut self, ctx: &mut Context<Self>) {
        self.plan_start();
        let (view, boards) = (self.node.view.load(), self.node.boards.clone());
        let is_lost = |id: &NodeId| boards.health().of(id).is_lost();
        for command in self.machine.poll(&view, is_lost, self.started.elapsed()) {
            match command {
                HandoverCommand::Call(to, ticket, call) => self.call(to, ticket, call, ctx),
                HandoverCommand::Done(step, report) => {
                    self.log_round(&step, &report);
                    self.steps_done += 1;
                    if let Some(Some(caller)) = self.callers.pop_front() {
                        caller.send(PausedWrites(ctx.address(), self.steps_done));
                    }
                }
            }
        }
        boards.handovers().set_stopped(self.machine.stopped());
        let pause = match self.start {
            _ if self.machine.is_active() => POLL_INTERVAL,
            OwnStart::Unable | OwnStart::AwaitsTime(_) => START_INTERVAL,
            OwnStart::Planned => return,
        };
        if !std::mem::replace(&mut self.is_poll_due, true) {
            ctx.run_later(pause, |act, ctx| {
                act.is_poll_due = false;
                act.poll(ctx);
            });
        }
    }

    fn plan_start(&mut self) {
        let view = self.node.view.load();
        if self.start == OwnStart::Unable && view.ring.is_some() && !view.doubtful && !view.stranger
        {
            self.start = OwnStart::AwaitsTime(Instant::now());
        }
        if let OwnStart::AwaitsTime(since) = self.start
            && (self.node.boards.time().now().is_some() || since.elapsed() >= TIME_PATIENCE)
        {
            self.start = OwnStart::Planned;
            self.machine.plan(PlannedStep::Start);
            self.callers.push_back(None);
        }
    }

    fn call(&self, to: NodeId, ticket: CallTicket, call: HandoverCall, ctx: &mut Context<Self>) {
        let (node, own) = (self.node.clone(), ctx.address());
        let calling = async move {
            let outcome = if to == call.from {
                let answer = timeout(DEAD_AFTER, own.send(AnswerHandover(call))).await;
                let answer = answer.ok().and_then(|it| it.ok()?.ok());
                answer.ok_or(Fault::TimedOut)
            } else {
                call_other(&node, &to, &call).await
            };
            (to, outcome)
        };
        ctx.spawn(
            calling
                .into_actor(self)
                .map(move |(to, outcome), act, ctx| {
                    // This reply may open the gate, and the waiting writes must then find the owners of
                    // the current ring.
                    let view = act.node.view.load();
                    follow_ring(&view, act.node.boards.health(), &act.node.log);
                    let now = act.started.elapsed();
                    act.machine.replied((&to, ticket), outcome, &view, now);
                    act.poll(ctx);
                }),
        );
    }

    fn log_round(&self, step: &PlannedStep, report: &HandoverReport) {
        let step = match step {
            PlannedStep::Start => "start",
            PlannedStep::Stop => "stop",
            PlannedStep::Ring(_) => "ring",
        };
        let log = self.node.log.new(slog::o!("quorate.step" => step,
            "quorate.partitions" => report.partitions,
            "event.duration" => u64::try_from(report.paused.as_nanos()).unwrap_or(u64::MAX)));
        if report.partitions == 0 {
            return;
        }
        if report.missed.is_empty() {
            info!(log, "handover finished"; "event.action" => "handover");
        }
        for node in &report.missed {
            warn!(log, "handover finished without a node; its writes may merge as after a failure";
                "event.action" => "handover-incomplete", "quorate.peer" => %node);
        }
    }

    fn warn_of_passed_over(&mut self) {
        for (owner, count) in self.node.boards.handovers().passed_over() {
            let is_due = |(writes, at): &(u64, Instant)| {
                *writes < count.writes && at.elapsed() >= WARNING_INTERVAL
            };
            if self.warned.get(&owner).is_none_or(is_due) {
                warn!(self.node.log, "writes were decided in place of an owner without a handover; \
                    two Redis clients may both have won a lock, which quorate strong set PREFIX prevents";
                    "event.action" => "no-handover", "quorate.peer" => %owner,
                    "quorate.writes" => count.writes);
                self.warned.insert(owner, (count.writes, Instant::now()));
            }
        }
    }
}

/// Calls another node, and fetches its ring if that is newer.
async fn call_other(
    node: &NodeContext,
    to: &NodeId,
    call: &HandoverCall,
) -> Result<HandoverReply, Fault> {
    let (view, began) = (node.view.load(), Instant::now());
    let member = view.coordinators().find(|member| member.id == *to);
    let member = member.ok_or(Fault::Unreachable)?;
    let body = rmp_serde::to_vec_named(call).or(Err(Fault::Broken))?;
    let reply = match post(node, member, HANDOVER_PATH, body).await {
        Ok(reply) => rmp_serde::from_slice::<HandoverReply>(&reply).or(Err(Fault::Broken))?,
        // One of the two nodes has just started, and the other node does not know the new process yet.
        Err(PeerClientError::Refused { status: 409, .. }) => return Err(Fault::NotReady),
        Err(PeerClientError::TimedOut) if call.step == HandoverStep::Ask => {
            await_verdict(&node.boards.health().of(to), began.elapsed()).await;
            return Err(Fault::TimedOut);
        }
        Err(error) => return Err(Fault::from(&error)),
    };
    if call.step == HandoverStep::Ask && reply.is_done {
        node.boards.health().of(to).has_returned(began.elapsed());
    }
    if reply.epoch > node.view.load().epoch()
        && let Ok(ring) = post(node, member, "/peer/v1/ring/get", Vec::new()).await
        && let Ok(ring) = decode_ring(&ring)
    {
        // The result can be ignored, because the machine repeats its call until the ring is installed.
        let _installed = node.ring_keeper.send(InstallRing(ring)).await;
    }
    Ok(reply)
}

/// Keeps the gate closed a little longer, until the failure detector also considers a silent node lost. Otherwise the
/// writes that wait at the gate would go to that node, and wait a second time.
async fn await_verdict(health: &Arc<Health>, waited: Duration) {
    let (_silence, until) = (health.overdue(waited), Instant::now() + SILENT_AFTER);
    while !health.is_lost() && Instant::now() < until {
        sleep(POLL_INTERVAL).await;
    }
}

async fn post(
    node: &NodeContext,
    member: &Member,
    path: &str,
    body: Vec<u8>,
) -> Result<bytes::Bytes, PeerClientError> {
    let cluster = node.view.load().ring.as_ref().map(|ring| ring.cluster);
    let (address, to) = (&member.addresses.peer, To::node(cluster, &member.id));
    node.peers.post(address, path, body, to, DEAD_AFTER).await
}

impl Actor for HandoverKeeper {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.poll(ctx);
        ctx.run_interval(REVIEW_INTERVAL, |act, _| act.warn_of_passed_over());
    }
}

impl Handler<HoldRound> for HandoverKeeper {
    type Result = Deferred<PausedWrites>;

    fn handle(&mut self, HoldRound(step): HoldRound, ctx: &mut Context<Self>) -> Self::Result {
        let (reply, deferred) = Deferred::new();
        self.machine.plan(step);
        self.callers.push_back(Some(reply));
        self.poll(ctx);
        deferred
    }
}

impl Handler<ResumeWrites> for HandoverKeeper {
    type Result = ();

    fn handle(&mut self, ResumeWrites(step): ResumeWrites, ctx: &mut Context<Self>) {
        if step == self.steps_done {
            self.machine.release();
            self.poll(ctx);
        }
    }
}

impl Handler<AnswerHandover> for HandoverKeeper {
    type Result = ResponseFuture<Result<HandoverReply, GoingDown>>;

    fn handle(
        &mut self,
        AnswerHandover(call): AnswerHandover,
        ctx: &mut Context<Self>,
    ) -> Self::Result {
        let (view, store) = (self.node.view.load(), self.node.store.clone());
        let mut reply = self.machine.answer(&call, &view, self.started.elapsed());
        self.poll(ctx);
        Box::pin(async move {
            match call.step {
                HandoverStep::Collect { partitions, .. } => {
                    let writes = store.send(GetKeyedWrites(partitions)).await;
                    reply.writes = writes.or(Err(GoingDown))?;
                }
                HandoverStep::Keep(writes) => {
                    let kept = store.send(KeepKeyedWrites(writes)).await;
                    kept.or(Err(GoingDown))?;
                }
                HandoverStep::Ask | HandoverStep::Claim | HandoverStep::Pause(_) => {}
            }
            Ok(reply)
        })
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::interval;

    use super::*;
    use crate::actors::view::health::HealthBoard;
    use crate::dynamo::fixture::id;
    use crate::testing::fake_node::{FakeNode, Wire, ring_of};

    /// Reviews the board as the prober does.
    fn review_often(board: HealthBoard) {
        actix::spawn(async move {
            let mut ticks = interval(Duration::from_millis(10));
            loop {
                ticks.tick().await;
                board.review();
            }
        });
    }

    #[actix::test]
    async fn p19_a_holder_of_the_gate_that_does_not_answer_counts_as_lost_when_the_call_ends() {
        let (node, frozen) = (FakeNode::new("a"), Wire::new().await);
        let members = [("a", "127.0.0.1:1"), ("b", frozen.address.as_str())];
        node.install(ring_of(&members, &["a", "b"], None)).await;
        let (context, from, step) = (node.context(), id("a"), HandoverStep::Ask);
        let outcome = call_other(&context, &id("b"), &HandoverCall { from, step }).await;
        assert_eq!(outcome.err(), Some(Fault::TimedOut));
        assert!(context.boards.health().of(&id("b")).is_lost());
    }

    #[actix::test]
    async fn p19_the_gate_waits_for_the_verdict_on_a_silent_node_but_not_long() {
        tokio::time::pause();
        // Each case has the time into the call at which the node answers a different call, and the time that the gate
        // then waits. Both are in milliseconds.
        for (answered, waits, is_lost) in [(0, 0, true), (200, 200, true), (700, 300, false)] {
            let [answered, waits] = [answered, waits].map(Duration::from_millis);
            let board = HealthBoard::default();
            let health = board.of(&id("b"));
            review_often(board);
            sleep(answered).await;
            health.answered(Duration::from_millis(1));
            sleep(DEAD_AFTER.saturating_sub(answered)).await;
            let began = Instant::now();
            await_verdict(&health, DEAD_AFTER).await;
            assert_eq!(health.is_lost(), is_lost, "{answered:?}");
            let error = began.elapsed().abs_diff(waits);
            assert!(
                error <= Duration::from_millis(20),
                "{answered:?}: {error:?}"
            );
        }
    }
}
