//! A node's replica of the shard. It runs Raft, and decides when the executor leads. One that is in no roster stays blank.

mod backups;
mod catching_up;
mod following;
mod members;
mod opening;
mod runs;
mod successors;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix::dev::channel::AddressReceiver;
use actix::{
    Actor, ActorFutureExt, Addr, AsyncContext, Context, Handler, Message, Recipient, SpawnHandle,
    WrapFuture,
};
use bytes::Bytes;
use futures_util::FutureExt;
use openraft::async_runtime::WatchReceiver;
use openraft::impls::ProgressResponder;
use openraft::vote::leader_id_std::CommittedLeaderId;
use openraft::{Instant, ReadPolicy};
use slog::{Logger, info, warn};
use tokio::sync::watch;
use tokio::task::unconstrained;

pub(super) use self::backups::ReadLatestRows;
use self::following::BackupReaders;
pub(super) use self::following::ReadEntries;
use self::opening::ReplicaRun;
pub(super) use self::runs::{AnswerVoter, RecoverShard};
use super::board::ShardBoard;
use super::entries::{Proposed, StoredRowsState, decode_place};
use super::links::RosterDial;
use super::log_store::LogStore;
use super::log_writer::OnFatal;
use super::messages::{ShardEvent, ToReplica};
use super::network::{ReplicaFloors, ShardRaft};
use super::saver::ShardSaver;
use crate::actors::peers::duplex::MAX_DUPLEX_BYTES;
use crate::actors::view::ring_view::RingView;
use crate::clock::{millis, monotonic};
use crate::dynamo::node_id::NodeId;
use crate::storage::ShardRows;

/// Raft's times, in milliseconds. A follower campaigns after `LEASE` and a random time from `ELECTION` to `LEASE` without
/// a message of its leader. A leader refuses proposals after `LEASE` without a majority.
const HEARTBEAT: u64 = 100;
const ELECTION: u64 = 300;
const LEASE: u64 = 550;

/// How often the replica checks its majority, its disk and its executor. Waits are counted in ticks, so a pause of the
/// whole process is only one.
const TICK: Duration = Duration::from_millis(100);
/// A disk hangs if it finishes no write for so many ticks, and for one more for each [`DISK_BYTES_PER_TICK`].
const DISK_TICKS: usize = 15;
const DISK_BYTES_PER_TICK: usize = 1 << 20;
/// The executor gets a probe after so many ticks.
const PROBE_TICKS: usize = 10;
/// It hangs if it has handled none for so many ticks. A script may take five seconds.
const EXECUTOR_TICKS: usize = 80;

/// What a replica is made of.
pub(super) struct ReplicaParts {
    pub(super) store: LogStore,
    pub(super) rows: Arc<dyn ShardRows>,
    pub(super) saver: Addr<ShardSaver>,
    pub(super) executor: Recipient<ShardEvent>,
    pub(super) board: ShardBoard,
    pub(super) view: RingView,
    pub(super) dial: RosterDial,
    pub(super) floors: ReplicaFloors,
    /// The bytes of the latest copy of rows.
    pub(super) copied_bytes: Cell<u64>,
    pub(super) fresh_id: fn() -> u64,
    pub(super) master_term: Box<dyn Fn() -> Option<u64> + Send>,
    pub(super) on_fatal: OnFatal,
    pub(super) logger: Logger,
}

#[expect(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub(super) struct ShardReplica {
    parts: Rc<ReplicaParts>,
    run: ReplicaRun,
    /// Whether Raft has stopped, and the next run is being opened.
    is_ending: bool,
    role: ReplicaRole,
    /// Rises with each change of the role, so that the late outcomes of an earlier one are ignored.
    turn: u64,
    ticks: usize,
    /// The ticks since the executor last handled a probe.
    unprobed: usize,
    disk_hangs: bool,
    is_stopping: bool,
    /// The voters that have opened a link since the start, and whether those are enough to vote.
    vouchers: BTreeSet<u64>,
    is_trusted: watch::Sender<bool>,
    is_changing_roster: bool,
    silent_since: BTreeMap<NodeId, std::time::Instant>,
    /// A recent moment, and the committed entries that the replica had then.
    earlier_kept: (std::time::Instant, u64),
    copying: Option<SpawnHandle>,
    failed_copies: usize,
    readers: BackupReaders,
    /// The latest choice of a master to which this replica has handed over.
    tried_master_term: Option<u64>,
}

/// What the executor is to Raft's leader of a term.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReplicaRole {
    Following,
    /// Raft leads, and the executor has yet to get all earlier entries.
    Preparing(u64),
    Leading(u64),
    /// Raft has asked another voter to take over.
    Yielding(u64),
}

impl ShardReplica {
    /// Runs the replica once the node has saved a roster.
    pub(super) async fn serve(parts: ReplicaParts, mailbox: AddressReceiver<Self>) {
        let run = match Box::pin(parts.open(None)).await {
            Ok(run) => run,
            Err(why) => {
                return (parts.on_fatal)(&format!("cannot start the shard's replica: {why}"));
            }
        };
        let replica = Self {
            parts: parts.into(),
            run,
            is_ending: false,
            role: ReplicaRole::Following,
            turn: 0,
            ticks: 0,
            unprobed: 0,
            disk_hangs: false,
            is_stopping: false,
            vouchers: BTreeSet::new(),
            is_trusted: watch::Sender::new(false),
            is_changing_roster: false,
            silent_since: BTreeMap::new(),
            earlier_kept: (monotonic(), 0),
            copying: None,
            failed_copies: 0,
            readers: BackupReaders::default(),
            tried_master_term: None,
        };
        Context::with_receiver(mailbox).into_future(replica).await;
    }

    fn tick(&mut self, ctx: &mut Context<Self>) {
        ctx.run_later(TICK, Self::tick);
        if self.is_ending {
            return;
        } else if let Err(why) = &self.run.raft.metrics().borrow_watched().running_state {
            return (self.parts.on_fatal)(&format!("the shard's replica has failed: {why}"));
        }
        self.disk_hangs = self.parts.store.stall(DISK_BYTES_PER_TICK) > DISK_TICKS;
        self.ticks += 1;
        self.unprobed += 1;
        if self.unprobed == PROBE_TICKS {
            let probe = self.parts.executor.send(ShardEvent::Probe).into_actor(self);
            ctx.spawn(probe.map(|handled, this, _| {
                if handled.is_ok() {
                    this.unprobed = 0;
                }
            }));
        }
        self.report();
        self.end_doubt();
        self.review(ctx);
        self.share_readers();
        self.cut_log();
        self.copy_rows(0, ctx);
        self.change_roster(ctx);
        self.follow_roster(ctx);
    }

    fn report(&self) {
        let store = &self.parts.store;
        let is_whole = store.rows() == StoredRowsState::Whole;
        self.parts.board.report(|own| {
            own.kept = self.run.marks.sent.get();
            own.master_term = (self.parts.master_term)();
            own.saved = is_whole.then(|| self.checkpoint_end());
        });
        let last = self.run.raft.data_metrics().borrow_watched().last_log;
        self.parts.board.measured.send_modify(|figures| {
            figures.reach.generation = self.run.roster.generation;
            figures.reach.term = last.map_or(0, |it| it.leader_id.term);
            figures.reach.entries = store.end();
            figures.copied_bytes = (!is_whole).then(|| self.parts.copied_bytes.get());
            figures.stall_ms = millis(TICK) * self.unprobed.saturating_sub(PROBE_TICKS) as u64;
            figures.log_bytes = store.bytes();
        });
    }

    /// Why this replica cannot serve.
    fn hang(&self) -> Option<&'static str> {
        if self.disk_hangs {
            return Some("the disk is full, or does not finish a write");
        }
        if self.parts.store.rows() != StoredRowsState::Whole {
            return Some("its rows are incomplete");
        }
        (self.unprobed > EXECUTOR_TICKS).then_some("the executor does not answer")
    }

    /// Brings the role in line with Raft and with this node's health.
    fn review(&mut self, ctx: &mut Context<Self>) {
        if self.is_ending {
            return;
        }
        let stop = self.is_stopping.then_some("the node is stopping");
        let obstacle = self.hang().or(stop);
        let may_lead = obstacle.is_none() && *self.is_trusted.borrow();
        self.parts.board.report(|own| own.may_lead = may_lead);
        if self.run.raft.runtime_config().is_elect_enabled() != may_lead {
            self.run.raft.runtime_config().elect(may_lead);
        }
        let Ok(leader) = self.run.raft.as_leader() else {
            return self.follow("another election has begun");
        };
        let term = leader.term();
        if self.role == ReplicaRole::Yielding(term) {
            return;
        }
        if obstacle.is_some_and(|why| self.yield_lead(term, why)) {
            return;
        }
        if let Some(why) = self.hang() {
            self.follow(why);
        } else if self.role == ReplicaRole::Leading(term) {
            let silence = leader.last_quorum_acked().map(|at| at.elapsed());
            if self.run.raft.voter_ids().count() > 1
                && silence > Some(Duration::from_millis(LEASE + ELECTION))
            {
                self.follow("no majority answers");
            }
        } else if self.role != ReplicaRole::Preparing(term) {
            self.follow("another election has begun");
            self.prepare(term, ctx);
        }
    }

    fn follow(&mut self, why: &str) {
        self.step_down(why, self.is_stopping);
    }

    fn step_down(&mut self, why: &str, is_planned: bool) {
        self.turn += 1;
        self.is_changing_roster = false;
        if let ReplicaRole::Leading(term) =
            std::mem::replace(&mut self.role, ReplicaRole::Following)
        {
            self.parts.board.report(|own| {
                own.leads = None;
                own.witnesses.clear();
            });
            self.parts.executor.do_send(ShardEvent::Follows);
            if is_planned {
                info!(self.parts.logger, "this node no longer leads the shard";
                    "event.action" => "leadership-lost",
                    "quorate.shard.term" => term);
            } else {
                warn!(self.parts.logger, "this node no longer leads the shard";
                    "event.action" => "leadership-lost",
                    "quorate.shard.term" => term, "error.message" => why);
            }
        }
    }

    /// A blank entry reaches the executor after all accepted proposals. The probe shows that the executor has seen
    /// `Follows`, so its earlier proposals are in the mailbox before the outcome, and are dropped.
    fn prepare(&mut self, term: u64, ctx: &mut Context<Self>) {
        self.role = ReplicaRole::Preparing(term);
        let probe = self.parts.executor.send(ShardEvent::Probe);
        let raft = self.run.raft.clone();
        let is_prepared = async move {
            probe.await.is_ok()
                && is_confirmed(&raft, term).await
                && (raft.write_blank().await).is_ok_and(|it| it.log_id.leader_id.term == term)
        };
        let turn = self.turn;
        let address = ctx.address();
        actix::spawn(async move {
            let outcome = if is_prepared.await {
                TurnOutcome::Prepared(term)
            } else {
                TurnOutcome::Failed("no majority answers")
            };
            address.do_send(EndOfStep(turn, outcome));
        });
    }

    fn propose(&mut self, term: u64, payload: Bytes, ctx: &mut Context<Self>) {
        if payload.len() > MAX_DUPLEX_BYTES {
            return self.follow("an entry is too large");
        }
        let (responder, outcome) = ProgressResponder::complete_only();
        let write = self.run.raft.write(Proposed(payload)).responder(responder);
        let write = write.with_leader(CommittedLeaderId::new(term));
        // It enters Raft's queue now or never, which keeps the order.
        let is_queued = matches!(
            unconstrained(write.into_future()).now_or_never(),
            Some(Ok(()))
        );
        let failure = EndOfStep(self.turn, TurnOutcome::Failed("a proposal was refused"));
        let address = ctx.address();
        actix::spawn(async move {
            if !is_queued || !matches!(outcome.await, Ok(Ok(_))) {
                address.do_send(failure);
            }
        });
    }

    fn confirm(&self, term: u64, round: u64, ctx: &mut Context<Self>) {
        let raft = self.run.raft.clone();
        let turn = self.turn;
        let confirming = async move { is_confirmed(&raft, term).await }.into_actor(self);
        ctx.spawn(confirming.map(move |is_confirmed, this, _| {
            if this.turn == turn && is_confirmed {
                this.parts
                    .executor
                    .do_send(ShardEvent::Confirmed { term, round });
            } else if this.turn == turn {
                this.follow("no majority answers");
            }
        }));
    }
}

/// Whether a majority confirms, after this call, that this replica leads in the term.
async fn is_confirmed(raft: &ShardRaft, term: u64) -> bool {
    let confirmed = raft.get_read_linearizer(ReadPolicy::ReadIndex).await;
    confirmed.is_ok_and(|it| it.read_log_id().committed_leader_id().term == term)
}

impl Actor for ShardReplica {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        self.begin_run(ctx);
        self.tick(ctx);
    }
}

/// The node is stopping. Answers whether another voter was asked to take over.
#[derive(Message)]
#[rtype(result = "bool")]
pub(super) struct GiveUpLead;

#[derive(Message)]
#[rtype(result = "()")]
struct ReviewRole;

/// The outcome of a step that began in this turn.
#[derive(Message)]
#[rtype(result = "()")]
struct EndOfStep(u64, TurnOutcome);

enum TurnOutcome {
    Prepared(u64),
    Failed(&'static str),
}

impl Handler<ToReplica> for ShardReplica {
    type Result = ();

    fn handle(&mut self, message: ToReplica, ctx: &mut Context<Self>) {
        match message {
            ToReplica::Propose { term, .. } | ToReplica::Confirm { term, .. }
                if self.role != ReplicaRole::Leading(term) => {}
            ToReplica::Propose { term, payload } => self.propose(term, payload, ctx),
            ToReplica::Confirm { term, round } => self.confirm(term, round, ctx),
            ToReplica::DiskFull(is_full) => self.parts.board.report(|own| own.is_full = is_full),
            ToReplica::Checkpointed { place } => match decode_place(&place) {
                Ok(place) => *self.run.marks.checkpoint.borrow_mut() = place,
                Err(why) => {
                    (self.parts.on_fatal)(&format!("the shard's checkpoint is damaged: {why}"));
                }
            },
        }
    }
}

impl Handler<GiveUpLead> for ShardReplica {
    type Result = bool;

    fn handle(&mut self, GiveUpLead: GiveUpLead, ctx: &mut Context<Self>) -> bool {
        self.is_stopping = true;
        self.review(ctx);
        matches!(self.role, ReplicaRole::Yielding(_))
    }
}

impl Handler<ReviewRole> for ShardReplica {
    type Result = ();

    fn handle(&mut self, ReviewRole: ReviewRole, ctx: &mut Context<Self>) {
        self.review(ctx);
    }
}

impl Handler<EndOfStep> for ShardReplica {
    type Result = ();

    fn handle(&mut self, EndOfStep(turn, outcome): EndOfStep, _: &mut Context<Self>) {
        match outcome {
            _ if turn != self.turn => {}
            TurnOutcome::Failed(why) => self.follow(why),
            TurnOutcome::Prepared(term) => {
                self.role = ReplicaRole::Leading(term);
                self.earlier_kept = (monotonic(), self.run.marks.sent.get());
                self.parts.executor.do_send(ShardEvent::Leads(term));
                self.parts.board.report(|own| own.leads = Some(term));
                info!(self.parts.logger, "this node leads the shard";
                    "event.action" => "leadership-taken", "quorate.shard.term" => term);
            }
        }
    }
}
