//! Gives the leader's rows to a backup, and decides at a start whether the shard continues from restored rows.

use std::time::Duration;

use actix::{Context, Handler, Message};
use openraft::{LogIdOptionExt, ReadPolicy};
use slog::info;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::opening::OpeningError;
use super::{ReplicaParts, ShardReplica, TICK};
use crate::actors::shard::entries::StoredRowsState;
use crate::actors::shard::founding::{RestoredRowsFate, restored_rows_fate};
use crate::actors::shard::messages::ShardEvent;
use crate::actors::shard::row_copy::whole_rows;
use crate::storage::RowCursor;

/// How long a backup waits for its checkpoint.
const CHECKPOINT_PATIENCE: Duration = Duration::from_mins(1);

/// Asks the leader for a checkpoint with all entries that are committed by now.
#[derive(Message)]
#[rtype(result = "()")]
pub(in crate::actors::shard) struct ReadLatestRows(
    pub(in crate::actors::shard) oneshot::Sender<RowCursor>,
);

impl Handler<ReadLatestRows> for ShardReplica {
    type Result = ();

    fn handle(&mut self, ReadLatestRows(answer): ReadLatestRows, _: &mut Context<Self>) {
        let parts = self.parts.clone();
        let raft = self.run.raft.clone();
        let checkpoint = self.run.marks.checkpoint.clone();
        let replica = parts.store.replica();
        let reading = async move {
            let confirmed = raft.get_read_linearizer(ReadPolicy::ReadIndex).await.ok()?;
            let committed = confirmed.read_log_id().index();
            while checkpoint.borrow().last_log_id.next_index() <= committed {
                parts.executor.do_send(ShardEvent::Save);
                sleep(TICK).await;
            }
            let rows = whole_rows(parts.rows.clone(), &parts.board, replica).await?;
            answer.send(rows).ok()
        };
        actix::spawn(timeout(CHECKPOINT_PATIENCE, reading));
    }
}

impl ReplicaParts {
    /// Returns once the rows of a backup are either the shard's or void. A crash may interrupt it.
    pub(super) async fn settle_restored_rows(&self) -> Result<(), OpeningError> {
        info!(self.logger, "this node has a backup of the shard, and waits for the other members";
            "event.action" => "shard-restoring");
        self.board.measured.send_modify(|it| it.has_backup = true);
        while self.store.rows() == StoredRowsState::Restored {
            self.review_restored_rows().await?;
        }
        self.board.measured.send_modify(|it| it.has_backup = false);
        Ok(())
    }

    async fn review_restored_rows(&self) -> Result<(), OpeningError> {
        let roster = self.saved_roster(|_| true).await?;
        if roster.voters.contains_key(&self.store.replica()) {
            let last = self.reload_executor().await?.last_log_id;
            self.store.continue_after(last).await?;
            info!(self.logger, "the shard continues from this node's backup";
                "event.action" => "shard-restored");
            return Ok(self.store.set_rows(StoredRowsState::Whole).await?);
        }
        let ring = self.view.load().ring.clone();
        let is_accepted = *self.board.is_backup_accepted.borrow();
        let me = &self.board.me;
        match ring.and_then(|it| restored_rows_fate(&it, me, &self.board.reports(), is_accepted)) {
            Some(RestoredRowsFate::OnlyCopy(home)) => {
                let since = self.reload_executor().await?.last_log_id.next_index();
                self.begin_generation(&roster, home, since).await?;
            }
            Some(RestoredRowsFate::Outdated) => {
                info!(self.logger, "another member has a replica of the shard, so this node removes the rows of its backup";
                    "event.action" => "replica-removed");
                self.store.set_rows(StoredRowsState::Void).await?;
            }
            None => sleep(TICK).await,
        }
        Ok(())
    }
}
