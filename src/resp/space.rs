//! Decides which commands are refused when disks or caches are full, and which are still accepted.
//!
//! Commands that wait for the same key are combined into one write, and transactions on the same keys
//! share a commit. Refusing such a shared write would also fail the commands in it that need no space.
//! So each transaction is checked before its commit, against what this node knows about the disks and
//! the caches. If a shared write is still refused, its parts run separately.

use super::database::Database;
use super::workspace::Workspace;
use crate::actors::requests::request::{Applied, Failure};
use crate::actors::view::cache_board::rule_of;
use crate::commands::failures::failure_reply;
use crate::commands::reply::RespReply;
use crate::dynamo::eviction::CacheRefusal;
use crate::dynamo::key::Key;
use crate::dynamo::transaction::RunStop;

impl Database {
    /// Why the cache of a key refuses writes that add to it.
    pub(super) fn cache_refusal(&self, key: &Key) -> Option<CacheRefusal> {
        self.node.caches().refusal(&self.server.view.load(), key)
    }

    /// Whether the disks of so many members are known to be full that a write which needs space must fail.
    pub(super) fn are_disks_full(&self) -> bool {
        (self.node).are_disks_full(&self.server.view.load(), self.server.write_quorum)
    }

    /// Stops the transaction that has just run if it adds data to a key, and that key's cache or the disks are full.
    pub(super) fn check_space(&self, workspace: &Workspace) {
        let mut run = workspace.notes();
        let of_cache = run.growing_keys().find_map(|key| self.cache_refusal(key));
        let lacks_disks = || run.growing_keys().next().is_some() && self.are_disks_full();
        let of_disks = || lacks_disks().then_some(Failure::StorageFull(Applied::No));
        if let Some(refusal) = of_cache.map(Failure::CacheFull).or_else(of_disks) {
            run.stop(RunStop::Failed(failure_reply(&refusal)));
        }
    }

    /// A handle for one write that stores a value at `to` before the value is removed from `from`. Such
    /// a move needs no new space, so the write is allowed when space is short. The exception is a move
    /// into a different cache that is full.
    pub(super) fn for_move(&self, from: &Key, to: &Key) -> Self {
        let view = self.server.view.load();
        let is_free =
            rule_of(&view, from) == rule_of(&view, to) || self.cache_refusal(to).is_none();
        if let Some(workspace) = self.workspace().filter(|_| is_free) {
            workspace.notes().expect_move(from);
        }
        Self {
            has_allowance: self.has_allowance || is_free,
            ..self.clone()
        }
    }
}

/// Whether this error reports a full disk or a full cache, and has the outcome `applied`.
pub(super) fn is_refusal(error: &RespReply, applied: Applied) -> bool {
    let of_cache = [CacheRefusal::Overfull, CacheRefusal::Tombstones].map(Failure::CacheFull);
    let mut refusals = of_cache.into_iter().chain([Failure::StorageFull(applied)]);
    refusals.any(|it| it.applied() == applied && *error == failure_reply(&it))
}
