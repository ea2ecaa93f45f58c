//! Cuts the log, and brings a replica back that lacks entries which were cut.

use actix::{ActorFutureExt, AsyncContext, Context, Handler, WrapFuture};
use openraft::LogIdOptionExt;
use openraft::async_runtime::WatchReceiver;
use slog::info;

use super::ShardReplica;
use super::opening::RunEnd;
use crate::actors::shard::entries::StoredRowsState;
use crate::actors::shard::links::LinkPurpose;
use crate::actors::shard::network::EntriesAreCut;
use crate::actors::shard::row_copy::fetch_rows;
use crate::dynamo::node_id::NodeId;
use crate::shard::ShardRoster;

/// The log is kept for a silent replica up to this size, or that of the rows if it is larger. Beyond that, a copy of the
/// rows costs less.
const KEPT_LOG_BYTES: u64 = 256 << 20;

/// It grows so many times as large for a replica that is catching up, and for a following backup.
const CATCH_UP_FACTOR: u64 = 4;

impl ShardReplica {
    pub(super) fn checkpoint_end(&self) -> u64 {
        self.run.marks.checkpoint.borrow().last_log_id.next_index()
    }

    /// The first entry that another replica or a following backup may need, unless the log is too large to keep it.
    fn first_needed(&self) -> u64 {
        let bytes = self.parts.store.bytes();
        let is_within = |factor: u64| {
            bytes <= factor * KEPT_LOG_BYTES || bytes <= factor * self.parts.rows.bytes()
        };
        let own = self.parts.board.own_now().clone();
        let floors = self.parts.floors.borrow();
        let reports = self.parts.board.reports();
        let replicas = own.roster.iter().flat_map(ShardRoster::replicas);
        let needs = replicas.filter_map(|(id, home)| match reports.get(&home.node) {
            Some(report) if report.replica != id => None,
            Some(report) => is_within(CATCH_UP_FACTOR).then_some(report.kept),
            None => (!own.is_full && is_within(1)).then(|| floors.get(&id).map_or(0, |it| it.kept)),
        });
        let followed = self.readers.first_needed();
        let followed = followed.filter(|_| !own.is_full && is_within(CATCH_UP_FACTOR));
        needs.chain(followed).min().unwrap_or(u64::MAX)
    }

    pub(super) fn cut_log(&self) {
        let checkpoint = self.run.marks.checkpoint.borrow().last_log_id;
        let end = self.first_needed().min(checkpoint.next_index());
        let metrics = self.run.raft.metrics();
        let metrics = metrics.borrow_watched();
        let raft = self.run.raft.clone();
        if metrics.snapshot < checkpoint {
            actix::spawn(async move { raft.trigger().snapshot().await });
        } else if metrics.purged.next_index() < end {
            actix::spawn(async move { raft.trigger().purge_log(end - 1).await });
        }
    }

    /// A replica whose rows have the entries below `end`. The first attempt spares the leader, and later ones take turns.
    fn source_of_rows(&self, end: u64) -> Option<(NodeId, u64)> {
        let own = self.parts.board.own_now().clone();
        let reports = self.parts.board.reports();
        let mut sources = Vec::from_iter(reports.iter().filter(|(_, report)| {
            report.saved >= Some(end.max(1))
                && report.lineage() == own.lineage()
                && own.roster.as_ref().is_some_and(|it| it.has(report.replica))
        }));
        sources.sort_by_key(|(_, report)| report.leads.is_some());
        let (node, report) = sources.get(self.failed_copies.checked_rem(sources.len())?)?;
        Some(((*node).clone(), report.replica))
    }

    /// Begins to copy the rows, if they are incomplete and no copy is under way. Meanwhile the replica keeps its log, goes
    /// on voting, and never campaigns.
    pub(super) fn copy_rows(&mut self, needed: u64, ctx: &mut Context<Self>) {
        if self.parts.store.rows() != StoredRowsState::Partial || self.copying.is_some() {
            return;
        }
        let Some((node, replica)) = self.source_of_rows(needed.max(self.checkpoint_end())) else {
            return;
        };
        let parts = self.parts.clone();
        let copying = async move {
            let duplex = parts.dial.to(&node, LinkPurpose::Rows { replica }).await?;
            info!(parts.logger, "the shard's replica copies the rows of another one";
                "event.action" => "replica-copy-started", "quorate.peer" => %node);
            parts.suspend_executor().await;
            // The log must say that the rows are incomplete before any of them changes.
            parts.store.flush().await.ok()?;
            fetch_rows(duplex, &parts.saver, &parts.copied_bytes).await
        };
        self.copying = Some(ctx.spawn(copying.into_actor(self).map(|copied, this, ctx| {
            this.copying = None;
            if copied.is_some() {
                this.failed_copies = 0;
                info!(this.parts.logger, "the shard's replica has copied all rows";
                    "event.action" => "replica-copy-finished");
                this.end_run(RunEnd::RowsCopied, ctx);
            } else {
                this.failed_copies += 1;
            }
        })));
    }
}

impl Handler<EntriesAreCut> for ShardReplica {
    type Result = bool;

    fn handle(&mut self, cut: EntriesAreCut, ctx: &mut Context<Self>) -> bool {
        let store = &self.parts.store;
        if self.is_ending || cut.replica != store.replica() || cut.term < store.term() {
            return false;
        } else if self.run.marks.sent.get() >= cut.end {
            return true;
        }
        if store.rows() == StoredRowsState::Whole {
            drop(store.set_rows(StoredRowsState::Partial));
            self.parts.board.report(|own| own.saved = None);
            self.run.marks.is_muted.set(true);
            self.review(ctx);
        }
        self.copy_rows(cut.end, ctx);
        false
    }
}
