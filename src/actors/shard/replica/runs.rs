//! Ends a run of Raft and begins the next, and decides which links of other replicas a run answers.

use actix::{ActorFutureExt, AsyncContext, Context, Handler, Message, WrapFuture};
use openraft::async_runtime::WatchReceiver;
use slog::{info, warn};

use super::opening::RunEnd;
use super::{ReviewRole, ShardReplica};
use crate::actors::peers::duplex::AcceptedDuplex;
use crate::actors::shard::entries::StoredRowsState;
use crate::actors::shard::links::RaftGreeting;
use crate::actors::shard::network::{HistoryDiffers, RaftCallee, answer_calls};

/// After its start, a replica waits for so many ticks for the links of the other voters, which would show a rollback.
const DOUBT_TICKS: usize = 8;

/// Another replica has opened a link.
#[derive(Message)]
#[rtype(result = "()")]
pub(in crate::actors::shard) struct AnswerVoter {
    pub(in crate::actors::shard) greeting: RaftGreeting,
    pub(in crate::actors::shard) duplex: AcceptedDuplex,
}

/// Continues the shard from this replica alone, if it is still in this generation and hears no leader.
#[derive(Message)]
#[rtype(result = "()")]
pub(in crate::actors::shard) struct RecoverShard(pub(in crate::actors::shard) u64);

impl ShardReplica {
    pub(super) fn begin_run(&self, ctx: &Context<Self>) {
        let mut metrics = self.run.raft.server_metrics();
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
        let id = self.parts.store.replica();
        let mut voters = self.run.roster.voters.iter();
        if !self.run.roster.has(id) && voters.any(|(_, home)| home.node == self.parts.board.me) {
            warn!(self.parts.logger, "this node has lost its replica of the shard, and votes again once that is rebuilt";
                "event.action" => "replica-lost");
        }
    }

    pub(super) fn end_run(&mut self, end: RunEnd, ctx: &mut Context<Self>) {
        if std::mem::replace(&mut self.is_ending, true) {
            return;
        }
        self.step_down("its replica starts again", true);
        self.copying
            .take()
            .map(|copying| ctx.cancel_future(copying));
        self.run.marks.is_muted.set(true);
        self.run.open_links.send_replace(());
        self.parts.board.report(|own| {
            own.may_lead = false;
            own.saved = None;
        });
        let former = self.parts.store.replica();
        let parts = self.parts.clone();
        let raft = self.run.raft.clone();
        let opening = async move {
            raft.shutdown().await?;
            parts.suspend_executor().await;
            Box::pin(parts.open(Some(end))).await
        };
        ctx.spawn(opening.into_actor(self).map(move |opened, this, ctx| {
            match opened {
                Ok(run) => this.run = run,
                Err(why) => {
                    return (this.parts.on_fatal)(&format!(
                        "cannot start the shard's replica: {why}"
                    ));
                }
            }
            if this.parts.store.replica() != former {
                info!(this.parts.logger, "this node has removed its replica of the shard";
                    "event.action" => "replica-removed");
            }
            this.is_ending = false;
            this.begin_run(ctx);
        }));
    }

    /// Lets the replica vote once no other voter can be expected to show that it was rolled back.
    pub(super) fn end_doubt(&self) {
        let id = self.parts.store.replica();
        let mut others = self.run.roster.voters.keys().filter(|it| **it != id);
        if !*self.is_trusted.borrow()
            && (self.ticks > DOUBT_TICKS || others.all(|it| self.vouchers.contains(it)))
        {
            self.is_trusted.send_replace(true);
        }
    }
}

impl Handler<AnswerVoter> for ShardReplica {
    type Result = ();

    /// A replica takes part only under a roster that it has saved, so a later one without it means that it was removed.
    fn handle(&mut self, link: AnswerVoter, ctx: &mut Context<Self>) {
        let RaftGreeting {
            shard,
            generation,
            from,
            to,
            floor,
        } = link.greeting;
        let store = &self.parts.store;
        let is_listed = (self.parts.board.own_now().roster.as_ref()).is_some_and(|it| it.has(to));
        let is_meant = (shard, generation) == (self.run.roster.shard, self.run.roster.generation)
            && to == store.replica();
        if self.is_ending || !is_meant || !is_listed {
            return;
        } else if floor.is_above(store.term(), store.end()) {
            warn!(self.parts.logger, "the shard's replica lacks entries that it had synced, so its disk was rolled back";
                "event.action" => "replica-rolled-back");
            return self.end_run(RunEnd::RolledBack, ctx);
        }
        self.vouchers.insert(from);
        self.end_doubt();
        let callee = RaftCallee {
            raft: self.run.raft.clone(),
            replica: ctx.address().recipient(),
            on_difference: ctx.address().recipient(),
            history: self.run.history,
            is_trusted: self.is_trusted.subscribe(),
        };
        if let Some(duplex) = (link.duplex)() {
            let mut run = self.run.open_links.subscribe();
            actix::spawn(async move {
                tokio::select! {
                    biased;
                    _ended = run.changed() => {}
                    () = answer_calls(callee, duplex) => {}
                }
            });
        }
    }
}

impl Handler<HistoryDiffers> for ShardReplica {
    type Result = ();

    fn handle(&mut self, _: HistoryDiffers, ctx: &mut Context<Self>) {
        if !self.is_ending {
            warn!(self.parts.logger, "the shard goes on from an earlier state than this node's, so its replica is rebuilt";
                "event.action" => "replica-rolled-back");
            self.end_run(RunEnd::RolledBack, ctx);
        }
    }
}

impl Handler<RecoverShard> for ShardReplica {
    type Result = ();

    fn handle(&mut self, RecoverShard(generation): RecoverShard, ctx: &mut Context<Self>) {
        let store = &self.parts.store;
        if generation == self.run.roster.generation
            && store.rows() == StoredRowsState::Whole
            && store.end() > 0
            && self.parts.board.leadership().borrow().is_none()
        {
            self.end_run(RunEnd::Recovery, ctx);
        }
    }
}
