//! The engine, the state derived from it, and writes of the node's metadata.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use slog::{Logger, warn};
use tokio::time::Instant;

use super::known_digests::KnownDigests;
use super::scripts::ScriptTime;
use crate::actors::store::local_reader::LocalRecords;
use crate::actors::view::boards::NodeBoards;
use crate::clock::monotonic;
use crate::dynamo::health::LeastDelay;
use crate::dynamo::key::Key;
use crate::dynamo::merkle::Tree;
use crate::dynamo::node_id::{Incarnation, NodeId};
use crate::dynamo::update::{RequestMemory, is_amnesia};
use crate::dynamo::version::{Context, WriterId};
use crate::metrics::histogram::Histogram;
use crate::storage::{
    Counts, Disk, Durability, Engine, EngineError, HintTally, Identity, Mutation, OrdinalLease,
    RewriteAllowance, Space, Sync, WriteBehind,
};

pub(super) struct Store {
    pub(super) engine: Arc<WriteBehind>,
    /// The records, including the changes that are not synced yet.
    pub(super) records: LocalRecords,
    pub(super) identity: Identity,
    pub(super) lease: OrdinalLease,
    pub(super) counts: Counts,
    pub(super) tree: Tree,
    pub(super) known_digests: KnownDigests,
    pub(super) hints: HintTally,
    /// Since when there have been hints for a node without a break.
    pub(super) hinted_since: BTreeMap<NodeId, Instant>,
    /// The size limit of all hints, in bytes.
    pub(super) hint_limit: u64,
    pub(super) requests: RequestMemory,
    pub(super) started: Instant,
    pub(super) boards: NodeBoards,
    /// Whether records or hints have changed since the boot number last rose.
    pub(super) has_written: bool,
    pub(super) random: Box<dyn FnMut() -> u64 + Send>,
    pub(super) scripts: ScriptTime,
    pub(super) log: Logger,
    pub(super) commits: u64,
    /// Those that changed more than metadata.
    pub(super) data_commits: u64,
    pub(super) syncs: u64,
    pub(super) times: Times,
    /// If every sync takes at least this long, other nodes get their replies before the sync.
    pub(super) replies_early_from: Duration,
    /// If every sync takes at least this long, syncs run on another thread.
    pub(super) syncs_apart_from: Duration,
    /// Whether something acknowledged may not be on the disk.
    pub(super) unsynced: bool,
    /// Whether the engine may differ from the state derived here. Nothing is written then.
    pub(super) outdated: bool,
    /// Writes refused for lack of space since the last disk check.
    pub(super) refused: u64,
    /// The result of the last disk check.
    pub(super) disk: Option<Disk>,
    pub(super) rewrites: RewriteAllowance,
    pub(super) generations: Generations,
}

/// How long the engine took.
pub(super) struct Times {
    /// For a batch.
    pub(super) commits: Histogram,
    /// For a sync, or a batch with one.
    pub(super) syncs: Histogram,
    /// The duration of the fastest recent batch with a sync.
    pub(super) least_sync: LeastDelay,
}

impl Default for Times {
    fn default() -> Self {
        let [commits, syncs] = [(); 2].map(|()| Histogram::of_durations());
        Self {
            commits,
            syncs,
            least_sync: LeastDelay::default(),
        }
    }
}

/// Where a state is kept.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum Destination {
    /// With this node's own records.
    Record,
    /// Among the hints for this node.
    Hint(NodeId),
}

impl Destination {
    pub(super) fn hint_target(&self) -> Option<&NodeId> {
        match self {
            Self::Record => None,
            Self::Hint(target) => Some(target),
        }
    }
}

/// What the store knows of its generations only while it runs.
pub(super) struct Generations {
    /// The running copies, each with its key.
    pub(super) copies: BTreeMap<u64, Key>,
    pub(super) may_have_garbage: bool,
    /// The bytes that were swept since the last compaction.
    pub(super) swept: u64,
}

impl Default for Generations {
    fn default() -> Self {
        Self {
            copies: BTreeMap::new(),
            may_have_garbage: true,
            swept: 0,
        }
    }
}

impl Generations {
    /// Drops the copies of some keys. That is always safe.
    pub(super) fn drop_copies(&mut self, is_dropped: impl Fn(&Key) -> bool) {
        self.may_have_garbage |= self.copies.extract_if(.., |_, key| is_dropped(key)).count() > 0;
    }
}

impl Store {
    /// The time from the store's start to a moment.
    pub(super) fn age(&self, at: Instant) -> Duration {
        at.saturating_duration_since(self.started)
    }

    /// Commits changes of records with the configured durability.
    pub(super) fn commit(&mut self, changes: Vec<Mutation>) -> Result<(), EngineError> {
        match self.identity.durability {
            Durability::Always => self.commit_synced(changes),
            Durability::Interval | Durability::Os => {
                self.commit_to(changes, Sync::Os)?;
                self.unsynced = true;
                Ok(())
            }
        }
    }

    /// Commits and syncs changes, whatever the configured durability.
    pub(super) fn commit_synced(&mut self, changes: Vec<Mutation>) -> Result<(), EngineError> {
        self.commit_to(changes, Sync::Disk)
    }

    pub(super) fn commit_to(
        &mut self,
        changes: Vec<Mutation>,
        sync: Sync,
    ) -> Result<(), EngineError> {
        if self.outdated {
            return Err(EngineError::Full);
        }
        self.engine.flush()?;
        let (began, is_meta) = (monotonic(), |it: &_| matches!(it, Mutation::Meta(..)));
        let has_data = !changes.iter().all(is_meta);
        match self.engine.commit(changes, sync) {
            Ok(()) => {
                self.data_commits += u64::from(has_data);
                self.note_commit(began.elapsed(), sync);
                Ok(())
            }
            Err(error) => {
                self.refused += u64::from(matches!(error, EngineError::Full));
                Err(error)
            }
        }
    }

    /// Counts a batch that the engine has stored.
    pub(super) fn note_commit(&mut self, took: Duration, sync: Sync) {
        self.commits += 1;
        self.times.commits.took(took);
        if sync == Sync::Disk {
            self.syncs += 1;
            self.times.syncs.took(took);
            self.times.least_sync.note(self.started.elapsed(), took);
            if self.identity.durability == Durability::Always {
                self.boards.health().note_sync(self.times.least_sync.get());
            }
        }
    }

    /// Whether another thread syncs the next commit. That is not done if the disk has just refused a commit, since the
    /// next commit would fail too. A commit can be refused as not applied only if the keeper waits for it.
    pub(super) fn syncs_apart(&self) -> bool {
        self.times.least_sync.get() >= self.syncs_apart_from
            && self.syncs_next_commit()
            && self.refused == 0
            && self.disk.is_none_or(|disk| disk.space == Space::Ample)
    }

    pub(super) fn syncs_next_commit(&self) -> bool {
        self.identity.durability == Durability::Always && !self.outdated
    }

    pub(super) fn sync(&mut self) -> Result<(), EngineError> {
        let began = monotonic();
        self.engine.sync()?;
        self.times.syncs.took(began.elapsed());
        self.syncs += 1;
        self.unsynced = false;
        Ok(())
    }

    pub(super) fn save_identity(
        &mut self,
        change: impl FnOnce(&mut Identity),
    ) -> Result<(), EngineError> {
        let mut identity = self.identity;
        change(&mut identity);
        self.commit_synced(vec![identity.change()])?;
        self.identity = identity;
        Ok(())
    }

    /// Begins a new incarnation if a context knows writes of this node that the node does not.
    pub(super) fn renew_after_rollback(
        &mut self,
        (known, own_writer): (&Context, Option<WriterId>),
        incoming: &Context,
    ) -> Result<(), EngineError> {
        let me = self.identity.incarnation;
        if !is_amnesia(me, self.lease.next_ordinal(), own_writer, known, incoming) {
            return Ok(());
        }
        self.renew(self.identity.boot)
    }

    /// Begins a new incarnation, with a boot number of at least `boot`.
    pub(super) fn renew(&mut self, boot: u64) -> Result<(), EngineError> {
        let (old, renewed) = (self.identity.incarnation, Incarnation((self.random)()));
        self.save_identity(|identity| {
            identity.incarnation = renewed;
            identity.boot = identity.boot.max(boot);
        })?;
        warn!(self.log, "store rollback detected; continuing under a new incarnation";
            "event.action" => "incarnation-renewed",
            "quorate.incarnation_old" => %old, "quorate.incarnation" => %renewed);
        Ok(())
    }

    /// The next unused epoch, covered by a durable lease.
    pub(super) fn lease_ordinal(&mut self) -> Result<u64, EngineError> {
        if self.lease.is_used_up() {
            let (longer, change) = self.lease.renewed();
            self.commit_synced(vec![change])?;
            self.lease = longer;
        }
        Ok(self.lease.next_ordinal())
    }

    /// Adopts and publishes the hint totals after a batch.
    pub(super) fn note_hints(&mut self, hints: HintTally, now: Instant) {
        self.records.publish_hint_targets(&hints);
        let since = std::mem::take(&mut self.hinted_since);
        let begun = |id: &NodeId| since.get(id).copied().unwrap_or(now);
        self.hinted_since = hints
            .iter()
            .map(|(id, _)| (id.clone(), begun(id)))
            .collect();
        self.hints = hints;
    }
}
