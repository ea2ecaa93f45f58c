//! Joins this node to a cluster and takes it out again. The actor carries out the effects of
//! `dynamo::membership::lifecycle`, and reports their outcomes as events.

mod changes;
mod greetings;
mod membership_calls;
#[cfg(test)]
mod tests;
mod waiting;

pub use changes::ProposeChange;
pub use greetings::Unrecognised;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::{
    Actor, ActorFutureExt, AsyncContext, Context, Handler, Message, Recipient, ResponseFuture,
    WrapFuture,
};
use slog::{Logger, debug, error, info, warn};
use tokio::sync::mpsc::{self, error::TrySendError};
use tokio::sync::oneshot;
use tokio::time::Instant;

use self::waiting::{WaitLog, ignored_setting};
use crate::actors::ring::node_context::NodeContext;
use crate::actors::ring::proposal::{Ballots, propose};
use crate::actors::ring::ring_keeper::{RingChanged, Vouched};
use crate::actors::ring::rollback_detection::RollbackDetector;
use crate::actors::shard::handle::ShardHandle;
use crate::actors::store::store_keeper::{SaveMeta, Settle};
use crate::actors::view::standing::StandingPublisher;
use crate::discovery::{PeersFound, Permitted};
use crate::dynamo::membership::lifecycle::{
    Copied, Effect, FoundRefusal, Founding, LifecycleEvent, LifecycleMachine, Me, OwnVote,
    Permission, Refusal,
};
use crate::dynamo::membership::promise::Loss;
use crate::dynamo::membership::rollback_detection::Boot;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::{Change, Level, Member, Ring, plan};
use crate::storage::{Engine, EngineError, META_FOUNDING};
use crate::wire::hello::{FoundReply, HelloCall, HelloReply};

/// The tick of the state machine.
const TICK: Duration = Duration::from_millis(100);
/// How long a node may take to answer a greeting.
const HELLO_TIME: Duration = Duration::from_secs(1);

/// The dependencies of the lifecycle besides the [`NodeContext`].
#[derive(Debug, Clone)]
pub struct LifecycleParts {
    /// Peer addresses to start from.
    pub seeds: Vec<String>,
    /// The initial permission to found or join a cluster.
    pub permitted: Permission,
    /// Random numbers.
    pub dice: fn() -> u64,
    /// Receives the reason if this node cannot join.
    pub exit: mpsc::Sender<Refusal>,
    pub shard: Option<ShardHandle>,
}

/// Drives the [`LifecycleMachine`].
#[derive(Debug)]
pub struct Lifecycle {
    machine: LifecycleMachine,
    node: NodeContext,
    parts: LifecycleParts,
    publisher: StandingPublisher,
    wait_log: WaitLog,
    handoff: Option<Recipient<StartTransfers>>,
    /// The last request for transfers. It is repeated when the handoff actor registers.
    transfers: Option<StartTransfers>,
    ring: Option<Arc<Ring>>,
    me: Member,
    started: Instant,
    ballots: Ballots,
    founder: Option<oneshot::Sender<FoundReply>>,
    rollback: RollbackDetector,
    versions: BTreeMap<NodeId, String>,
    /// The known process number of each other node.
    processes: BTreeMap<NodeId, u64>,
    /// The effects to carry out when the actor starts.
    first: Vec<Effect>,
}

/// A greeting from another node.
#[derive(Debug, Clone, Message)]
#[rtype(result = "HelloReply")]
pub struct Greet(pub HelloCall);

/// A founder asks for a promise.
#[derive(Debug, Clone, Message)]
#[rtype(result = "FoundReply")]
pub struct FoundCluster(pub Founding);

/// Starts to pull the partitions that this node gains. A repeated request is ignored.
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "()")]
pub struct StartTransfers {
    /// The epoch of the ring that moves them.
    pub epoch: u64,
}

/// This node has pulled every partition that it gains, and the previous owners refuse reads.
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "()")]
pub struct TransfersDone {
    /// The epoch in which the move began.
    pub epoch: u64,
}

/// Registers the handoff actor, which starts after the lifecycle.
#[derive(Debug, Clone, Message)]
#[rtype(result = "()")]
pub struct MeetHandoff(pub Recipient<StartTransfers>);

/// The operator stops this node: it is no longer ready.
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "()")]
pub struct Drain;

/// The outcome of an effect.
#[derive(Debug, Message)]
#[rtype(result = "()")]
struct EffectOutcome(LifecycleEvent);

/// A proposal has ended.
#[derive(Debug, Message)]
#[rtype(result = "()")]
struct ProposalEnded(Result<(), Loss>);

/// The stored part of the lifecycle.
#[derive(Debug)]
pub struct StoredLifecycle {
    founding: Option<Founding>,
    rollback: RollbackDetector,
}

impl StoredLifecycle {
    /// Loads the stored state. `own` identifies the current start.
    pub fn restore(engine: &dyn Engine, own: Boot, log: Logger) -> Result<Self, EngineError> {
        Ok(Self {
            founding: engine.note(META_FOUNDING)?,
            rollback: RollbackDetector::restore(engine, own, log)?,
        })
    }

    /// Whether the other nodes have yet to check this start for a rollback.
    pub fn is_doubtful(&self) -> bool {
        self.rollback.is_doubtful()
    }
}

impl Lifecycle {
    /// Resumes from the stored state.
    pub fn new(
        node: NodeContext,
        me: Me,
        ring: Option<Arc<Ring>>,
        past: StoredLifecycle,
        publisher: StandingPublisher,
        parts: LifecycleParts,
    ) -> Self {
        let member = me.member.clone();
        let members = ring.iter().flat_map(|ring| &ring.members);
        let processes = members.filter_map(|member| {
            let last = past.rollback.last_of(member.data_id)?;
            Some((member.id.clone(), last.process_id))
        });
        let processes = processes.collect();
        let known = ring.as_ref().and_then(|ring| ring.member(&member.id));
        if let Some(why) = known.and_then(|known| ignored_setting(&member, known)) {
            warn!(node.log, "setting ignored"; "error.message" => why);
        }
        let (mut machine, mut first) = LifecycleMachine::start(me, ring.clone(), past.founding);
        first.extend(machine.handle(LifecycleEvent::Permitted(parts.permitted)));
        let seeds = PeersFound::at(&parts.seeds).0;
        first.extend(machine.handle(LifecycleEvent::SeedsFound(seeds)));
        Self {
            machine,
            node,
            parts,
            publisher,
            wait_log: WaitLog::default(),
            handoff: None,
            transfers: None,
            ring,
            me: member,
            started: Instant::now(),
            ballots: Ballots::default(),
            founder: None,
            rollback: past.rollback,
            versions: BTreeMap::new(),
            processes,
            first,
        }
    }

    fn handle_event(&mut self, event: LifecycleEvent, ctx: &mut Context<Self>) {
        let effects = self.machine.handle(event);
        self.perform(effects, ctx);
        self.publish_state();
    }

    /// Carries out the effects in order. Effects after a founding wait until it is stored.
    fn perform(&mut self, effects: Vec<Effect>, ctx: &mut Context<Self>) {
        let mut effects = effects.into_iter();
        while let Some(effect) = effects.next() {
            let Effect::KeepFounding(founding) = effect else {
                self.carry_out(effect, ctx);
                continue;
            };
            let rest: Vec<Effect> = effects.collect();
            let store = self.node.store.clone();
            let storing = async move {
                let value = rmp_serde::to_vec_named(&founding).ok()?;
                let save = SaveMeta(vec![(META_FOUNDING, value.into())]);
                store.send(save).await.ok()?.ok()
            };
            ctx.wait(storing.into_actor(self).map(|stored, act, ctx| {
                if stored.is_some() {
                    act.perform(rest, ctx);
                } else {
                    error!(act.node.log, "saving the founding promise failed; waiting");
                }
            }));
            return;
        }
    }

    fn carry_out(&mut self, effect: Effect, ctx: &mut Context<Self>) {
        match effect {
            Effect::SayHello { known } => self.raise_boot_and_greet(known, ctx),
            Effect::FetchRing { from } => self.fetch_ring(from),
            // `perform` stores it before the effects that follow.
            Effect::KeepFounding(_) => {}
            Effect::AskToFound { founding, of } => {
                for node in of {
                    self.ask_to_found(&founding, node, ctx);
                }
            }
            Effect::AnswerFounder(answer) => {
                let reply = answer.map_or_else(FoundReply::Refused, |()| FoundReply::Promised);
                let founder = self.founder.take();
                if founder.is_some_and(|founder| founder.send(reply).is_err()) {
                    debug!(
                        self.node.log,
                        "the founding node stopped waiting for the reply"
                    );
                }
            }
            Effect::InstallFirstRing(change, level) => self.install_first(&change, level),
            Effect::MarkDirectory(level) => self.mark_directory(level, ctx),
            Effect::Propose { epoch, change } => self.propose(epoch, change, ctx),
            Effect::StartTransfers { epoch } => {
                self.transfers = Some(StartTransfers { epoch });
                self.start_transfers();
            }
            Effect::EnterState(state) => info!(self.node.log, "state changed";
                "event.action" => "state-changed", "service.state" => %state),
            Effect::Exit(refusal) => {
                if refusal.is_of_copy() {
                    let refused = Some(Copied::Refused);
                    self.rollback.note_copied(refused, &self.node.store);
                }
                let (why, is_planned) = (refusal.to_string(), refusal.is_farewell());
                match self.parts.exit.try_send(refusal) {
                    Ok(()) if is_planned => info!(self.node.log, "this node is no longer a member";
                        "error.message" => why),
                    Ok(()) => error!(self.node.log, "this node cannot join the cluster";
                        "error.message" => why),
                    // The channel already holds an earlier reason.
                    Err(TrySendError::Full(_)) => {}
                    Err(TrySendError::Closed(_)) => {
                        debug!(self.node.log, "the node is already shutting down");
                    }
                }
            }
        }
    }

    /// Lets a restarted node write again, once the rollback check of its start has ended.
    fn finish_rollback_check(&mut self) {
        let Some(ring) = &self.ring else { return };
        if self.rollback.copied().is_some() && self.rollback.is_known_to_all(&self.me.id, ring) {
            self.rollback.note_copied(None, &self.node.store);
        }
        // The verdict of a distant member takes longer, as its greeting does.
        let addresses = ring.members.iter().map(|member| &member.addresses.peer);
        let allowance = addresses.map(|at| self.node.peers.allowance(at)).max();
        let waited = (self.started.elapsed()).saturating_sub(allowance.unwrap_or_default());
        if self.rollback.is_settled(&self.me.id, ring, waited) {
            // The other nodes know the new addresses. They are saved for the next start too.
            self.announce(&self.me);
            self.node.ring_keeper.do_send(Vouched);
        }
    }

    /// A former member exits once its hints are handed over.
    fn report_hints(&mut self, ctx: &mut Context<Self>) {
        let is_member = |ring: &Arc<Ring>| ring.member(&self.me.id).is_some();
        if self.ring.as_ref().is_some_and(is_member) {
            return;
        }
        let keeps = self.node.records.holds_hints();
        self.handle_event(LifecycleEvent::KeepsForOthers(keeps), ctx);
    }

    /// Until this node knows the shard, any member may have a replica.
    fn report_replicas(&mut self, ctx: &mut Context<Self>) {
        if let Some(shard) = &self.parts.shard
            && self.ring.as_ref().is_none_or(|it| it.has_shard())
        {
            let members = self.ring.iter().flat_map(|ring| &ring.members);
            let nodes = (shard.replica_nodes())
                .unwrap_or_else(|| members.map(|it| it.id.clone()).collect());
            self.handle_event(LifecycleEvent::ShardReplicas(nodes), ctx);
        }
    }

    fn start_transfers(&self) {
        if let (Some(handoff), Some(transfers)) = (&self.handoff, self.transfers) {
            handoff.do_send(transfers);
        }
    }

    fn install_first(&self, change: &Change, level: Level) {
        match plan(None, change) {
            Ok(ring) => {
                let (node, ring) = (self.node.clone(), ring.at_level(level));
                actix::spawn(async move { membership_calls::install(&node, ring).await });
            }
            Err(why) => {
                error!(self.node.log, "creating the first ring failed"; "error.message" => ?why);
            }
        }
    }

    fn propose(&mut self, epoch: u64, change: Change, ctx: &mut Context<Self>) {
        let me = ctx.address();
        let Some(ring) = self.ring.clone().filter(|ring| ring.epoch + 1 == epoch) else {
            let current = self.ring.as_ref().map_or(0, |ring| ring.epoch);
            return me.do_send(ProposalEnded(Err(Loss::WrongEpoch { current })));
        };
        info!(self.node.log, "proposing a ring change"; "quorate.ring.epoch" => epoch);
        let (node, ballots) = (self.node.clone(), self.ballots.clone());
        actix::spawn(async move {
            let end = propose(&node, ring, &ballots, change).await;
            me.do_send(ProposalEnded(end));
        });
    }

    fn report_recovery(&mut self, ctx: &mut Context<Self>) {
        let view = self.node.view.load();
        self.handle_event(LifecycleEvent::Recovering(view.recovering().count()), ctx);
        let vote = match (view.forgetful, view.is_vote_suspended) {
            (_, true) => OwnVote::Suspended,
            (true, false) => OwnVote::Tolerated,
            (false, false) => OwnVote::Intact,
        };
        self.handle_event(LifecycleEvent::Vote(vote), ctx);
    }

    fn begin(&mut self, ctx: &mut Context<Self>) {
        let first = std::mem::take(&mut self.first);
        self.perform(first, ctx);
        ctx.run_interval(TICK, |act, ctx| {
            let (now, dice) = (act.started.elapsed(), (act.parts.dice)());
            act.report_recovery(ctx);
            act.report_replicas(ctx);
            act.report_hints(ctx);
            act.handle_event(LifecycleEvent::Tick { now, dice }, ctx);
            act.finish_rollback_check();
            if act.rollback.is_doubtful() {
                act.machine.greet_soon();
            }
        });
    }
}

impl Actor for Lifecycle {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.check_for_original(ctx);
    }
}

impl Handler<EffectOutcome> for Lifecycle {
    type Result = ();

    fn handle(&mut self, EffectOutcome(event): EffectOutcome, ctx: &mut Self::Context) {
        self.handle_event(event, ctx);
    }
}

impl Handler<ProposalEnded> for Lifecycle {
    type Result = ();

    fn handle(&mut self, ProposalEnded(end): ProposalEnded, ctx: &mut Self::Context) {
        if let Err(loss) = &end {
            info!(self.node.log, "ring proposal rejected"; "error.message" => %loss);
        }
        self.handle_event(LifecycleEvent::ProposalEnded(end), ctx);
    }
}

impl Handler<FoundCluster> for Lifecycle {
    type Result = ResponseFuture<FoundReply>;

    fn handle(
        &mut self,
        FoundCluster(founding): FoundCluster,
        ctx: &mut Self::Context,
    ) -> Self::Result {
        let (founder, answer) = oneshot::channel();
        self.founder = Some(founder);
        self.handle_event(LifecycleEvent::FoundAsked(founding), ctx);
        Box::pin(async move {
            // An unsaved promise counts as a refusal. The founder asks again.
            answer
                .await
                .unwrap_or(FoundReply::Refused(FoundRefusal::NotNamed))
        })
    }
}

impl Handler<RingChanged> for Lifecycle {
    type Result = ();

    fn handle(&mut self, RingChanged(ring): RingChanged, ctx: &mut Self::Context) {
        self.ring = Some(ring.clone());
        if ring.member(&self.me.id).is_none() {
            // A commit that began under an earlier ring may still add a hint, which delays the exit.
            let settling = self.node.store.send(Settle).into_actor(self);
            ctx.wait(settling.map(|_, _, _| ()));
        }
        // Reported first: the ring may make this node a member whose records are lost.
        self.report_recovery(ctx);
        self.handle_event(LifecycleEvent::RingChanged(ring), ctx);
    }
}

impl Handler<TransfersDone> for Lifecycle {
    type Result = ();

    fn handle(&mut self, TransfersDone { epoch }: TransfersDone, ctx: &mut Self::Context) {
        self.handle_event(LifecycleEvent::TransfersDone { epoch }, ctx);
    }
}

impl Handler<MeetHandoff> for Lifecycle {
    type Result = ();

    fn handle(&mut self, MeetHandoff(handoff): MeetHandoff, _ctx: &mut Self::Context) {
        self.handoff = Some(handoff);
        self.start_transfers();
    }
}

/// Adds addresses to greet. The greeting identifies the node at each.
impl Handler<PeersFound> for Lifecycle {
    type Result = ();

    fn handle(&mut self, found: PeersFound, ctx: &mut Self::Context) {
        self.parts.seeds = found.addresses();
        self.handle_event(LifecycleEvent::SeedsFound(found.0), ctx);
    }
}

impl Handler<Permitted> for Lifecycle {
    type Result = ();

    fn handle(&mut self, Permitted(permission): Permitted, ctx: &mut Self::Context) {
        self.handle_event(LifecycleEvent::Permitted(permission), ctx);
    }
}

impl Handler<Drain> for Lifecycle {
    type Result = ();

    fn handle(&mut self, _: Drain, ctx: &mut Self::Context) {
        self.handle_event(LifecycleEvent::Drain, ctx);
    }
}
