//! A voter of the shard. It runs Raft, decides when the executor leads, and cuts the log.

use std::collections::BTreeSet;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use actix::{
    Actor, ActorFutureExt, AsyncContext, Context, Handler, Message, Recipient, WrapFuture,
};
use bytes::Bytes;
use futures_util::FutureExt;
use openraft::async_runtime::WatchReceiver;
use openraft::impls::ProgressResponder;
use openraft::vote::leader_id_std::CommittedLeaderId;
use openraft::{Config, Instant, LogIdOptionExt, ReadPolicy, SnapshotPolicy};
use slog::{Logger, info, warn};
use tokio::task::unconstrained;

use super::board::ShardBoard;
use super::entries::{Proposed, decode_place};
use super::feed::{EntryFeed, FeedMarks};
use super::founding::ShardVoters;
use super::links::Dial;
use super::log_store::{LogStore, OpenedLog};
use super::log_writer::OnFatal;
use super::messages::{ShardEvent, ToReplica};
use super::network::{ShardNetwork, ShardRaft, answer_calls};
use crate::actors::peers::duplex::{AcceptedDuplex, MAX_DUPLEX_BYTES};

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
    pub(super) log: OpenedLog,
    pub(super) checkpoint: Option<Bytes>,
    pub(super) executor: Recipient<ShardEvent>,
    pub(super) board: ShardBoard,
    pub(super) dial: Dial,
    pub(super) on_fatal: OnFatal,
    pub(super) logger: Logger,
}

pub(super) struct ShardReplica {
    raft: ShardRaft,
    voters: ShardVoters,
    store: LogStore,
    marks: FeedMarks,
    executor: Recipient<ShardEvent>,
    board: ShardBoard,
    role: ReplicaRole,
    /// Rises with each change of the role, so that the late outcomes of an earlier one are ignored.
    turn: u64,
    /// The ticks since the executor last handled a probe.
    unprobed: usize,
    disk_hangs: bool,
    is_stopping: bool,
    on_fatal: OnFatal,
    logger: Logger,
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

fn raft_config() -> Config {
    Config {
        heartbeat_interval: HEARTBEAT,
        // Entries serve as heartbeats.
        heartbeat_min_interval: Some(HEARTBEAT / 2),
        election_timeout_min: ELECTION,
        election_timeout_max: LEASE,
        enable_pre_vote: Some(true),
        enable_leader_restore: Some(false),
        backoff: Some("100ms 100ms 100ms".to_owned()),
        max_payload_entries: 4096,
        // Only `cut_log` cuts the log.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        // A full queue would stop Raft while the executor is busy. Its items are only ranges of indexes.
        state_machine_channel_size: Some(1 << 20),
        ..Config::default()
    }
}

impl ShardReplica {
    pub(super) async fn open(
        parts: ReplicaParts,
        voters: ShardVoters,
    ) -> Result<Self, Box<dyn Error>> {
        let id = parts.log.note.replica;
        let is_blank = parts.log.is_blank();
        let store = LogStore::start(parts.log, parts.board.clone());
        let checkpoint = parts.checkpoint.as_deref().map(decode_place).transpose()?;
        let checkpoint = checkpoint.unwrap_or_default();
        if checkpoint.last_log_id.next_index() > store.end() {
            return Err("its log ends before its checkpoint, so synced entries are lost".into());
        }
        let feed = EntryFeed::new(parts.executor.clone(), checkpoint, store.synced());
        let marks = feed.marks();
        let network = ShardNetwork::start(&parts.dial, &voters, &parts.board.me);
        let config = Arc::new(raft_config().validate()?);
        let raft = ShardRaft::new(id, config, network, store.clone(), feed).await?;
        if is_blank {
            // Every voter writes the same first entry.
            let ids: BTreeSet<u64> = voters.0.values().copied().collect();
            raft.initialize(ids).await?;
        }
        Ok(Self {
            raft,
            voters,
            store,
            marks,
            executor: parts.executor,
            board: parts.board,
            role: ReplicaRole::Following,
            turn: 0,
            unprobed: 0,
            disk_hangs: false,
            is_stopping: false,
            on_fatal: parts.on_fatal,
            logger: parts.logger,
        })
    }

    fn tick(&mut self, ctx: &mut Context<Self>) {
        if let Err(why) = &self.raft.metrics().borrow_watched().running_state {
            return (self.on_fatal)(&format!("the shard's replica has failed: {why}"));
        }
        self.disk_hangs = self.store.stall(DISK_BYTES_PER_TICK) > DISK_TICKS;
        self.unprobed += 1;
        if self.unprobed == PROBE_TICKS {
            let probe = self.executor.send(ShardEvent::Probe).into_actor(self);
            ctx.spawn(probe.map(|handled, this, _| {
                if handled.is_ok() {
                    this.unprobed = 0;
                }
            }));
        }
        self.board.report(|own| own.kept = self.marks.sent.get());
        self.review(ctx);
        self.cut_log();
        ctx.run_later(TICK, Self::tick);
    }

    /// Why this replica cannot serve.
    fn hang(&self) -> Option<&'static str> {
        if self.disk_hangs {
            return Some("the disk is full, or does not finish a write");
        }
        (self.unprobed > EXECUTOR_TICKS).then_some("the executor does not answer")
    }

    /// Brings the role in line with Raft and with this node's health.
    fn review(&mut self, ctx: &mut Context<Self>) {
        let stop = self.is_stopping.then_some("the node is stopping");
        let obstacle = self.hang().or(stop);
        self.board.report(|own| own.may_lead = obstacle.is_none());
        if self.raft.runtime_config().is_elect_enabled() != obstacle.is_none() {
            self.raft.runtime_config().elect(obstacle.is_none());
        }
        let Ok(leader) = self.raft.as_leader() else {
            return self.follow("another election has begun");
        };
        let term = leader.term();
        if self.role == ReplicaRole::Yielding(term) {
            return;
        }
        if let Some(why) = obstacle
            && let Some(successor) = self.successor()
        {
            self.follow(why);
            self.role = ReplicaRole::Yielding(term);
            let raft = self.raft.clone();
            actix::spawn(async move { raft.trigger().transfer_leader(successor).await });
        } else if let Some(why) = self.hang() {
            self.follow(why);
        } else if self.role == ReplicaRole::Leading(term) {
            let silence = leader.last_quorum_acked().map(|at| at.elapsed());
            if self.voters.0.len() > 1 && silence > Some(Duration::from_millis(LEASE + ELECTION)) {
                self.follow("no majority answers");
            }
        } else if self.role != ReplicaRole::Preparing(term) {
            self.follow("another election has begun");
            self.prepare(term, ctx);
        }
    }

    /// The voter that can take over, has the longest log, and has answered last.
    fn successor(&self) -> Option<u64> {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let reports = self.board.reports();
        let able = reports.values().filter(|report| report.may_lead);
        let progress = able.filter_map(|report| {
            let id = report.replica;
            let synced = *metrics.replication.as_ref()?.get(&id)?;
            let answered = *metrics.heartbeat.as_ref()?.get(&id)?;
            Some((synced, answered?.into_inner(), id))
        });
        progress.max().map(|(.., id)| id)
    }

    fn follow(&mut self, why: &str) {
        self.turn += 1;
        if let ReplicaRole::Leading(term) =
            std::mem::replace(&mut self.role, ReplicaRole::Following)
        {
            self.board.report(|own| own.leads = None);
            self.executor.do_send(ShardEvent::Follows);
            if self.is_stopping {
                info!(self.logger, "this node no longer leads the shard";
                    "event.action" => "leadership-lost",
                    "quorate.shard.term" => term);
            } else {
                warn!(self.logger, "this node no longer leads the shard";
                    "event.action" => "leadership-lost",
                    "quorate.shard.term" => term, "error.message" => why);
            }
        }
    }

    /// A blank entry reaches the executor after all accepted proposals. The probe shows that the executor has seen
    /// `Follows`, so its earlier proposals are in the mailbox before the outcome, and are dropped.
    fn prepare(&mut self, term: u64, ctx: &mut Context<Self>) {
        self.role = ReplicaRole::Preparing(term);
        let probe = self.executor.send(ShardEvent::Probe);
        let raft = self.raft.clone();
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
        let write = self.raft.write(Proposed(payload)).responder(responder);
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
        let raft = self.raft.clone();
        let turn = self.turn;
        let confirming = async move { is_confirmed(&raft, term).await }.into_actor(self);
        ctx.spawn(confirming.map(move |is_confirmed, this, _| {
            if this.turn == turn && is_confirmed {
                this.executor.do_send(ShardEvent::Confirmed { term, round });
            } else if this.turn == turn {
                this.follow("no majority answers");
            }
        }));
    }

    /// No snapshot can replace a cut entry, so the log keeps all that some voter has not reported as kept.
    fn cut_log(&self) {
        let checkpoint = self.marks.checkpoint.borrow().last_log_id;
        let reports = self.board.reports();
        let kept = |(node, replica)| {
            let report = reports.get(node).filter(|it| it.replica == replica);
            report.map_or(0, |report| report.kept)
        };
        let voters = self.voters.0.iter().map(|(node, replica)| (node, *replica));
        let end = voters.map(kept).fold(checkpoint.next_index(), u64::min);
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let raft = self.raft.clone();
        if metrics.snapshot < checkpoint {
            actix::spawn(async move { raft.trigger().snapshot().await });
        } else if metrics.purged.next_index() < end {
            actix::spawn(async move { raft.trigger().purge_log(end - 1).await });
        }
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
        let mut metrics = self.raft.server_metrics();
        let address = ctx.address();
        actix::spawn(async move {
            let mut known = None;
            while metrics.changed().await.is_ok() {
                let now = metrics.borrow_watched();
                if known.replace((now.vote, now.state)) != Some((now.vote, now.state)) {
                    address.do_send(ReviewRole);
                }
            }
        });
        self.tick(ctx);
    }
}

/// Another voter has opened a link for the replica with this id.
#[derive(Message)]
#[rtype(result = "()")]
pub(super) struct AnswerVoter {
    pub(super) shard: u64,
    pub(super) replica: u64,
    pub(super) duplex: AcceptedDuplex,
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
            ToReplica::DiskFull(is_full) => self.board.report(|own| own.is_full = is_full),
            ToReplica::Checkpointed { place } => match decode_place(&place) {
                Ok(place) => *self.marks.checkpoint.borrow_mut() = place,
                Err(why) => (self.on_fatal)(&format!("the shard's checkpoint is damaged: {why}")),
            },
        }
    }
}

impl Handler<AnswerVoter> for ShardReplica {
    type Result = ();

    fn handle(&mut self, link: AnswerVoter, _: &mut Context<Self>) {
        if link.shard == self.voters.id()
            && link.replica == *self.raft.node_id()
            && let Some(duplex) = (link.duplex)()
        {
            actix::spawn(answer_calls(self.raft.clone(), duplex));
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
                self.executor.do_send(ShardEvent::Leads(term));
                self.board.report(|own| own.leads = Some(term));
                info!(self.logger, "this node leads the shard";
                    "event.action" => "leadership-taken", "quorate.shard.term" => term);
            }
        }
    }
}
