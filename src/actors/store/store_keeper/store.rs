//! The engine, the state derived from it, and writes of the node's metadata.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use slog::{Logger, warn};
use tokio::time::Instant;

use crate::actors::store::local_reader::{LocalRecords, Stored};
use crate::actors::view::health::HealthBoard;
use crate::clock::monotonic;
use crate::dynamo::key::Key;
use crate::dynamo::merkle::{Mark, Tree, record_digest};
use crate::dynamo::node_id::{Incarnation, NodeId};
use crate::dynamo::quorum::Fault;
use crate::dynamo::version::{Actor, Context, RequestMemory, State, is_amnesia};
use crate::metrics::histogram::Histogram;
use crate::storage::{
    Counts, Disk, Durability, Engine, EngineError, EpochLease, HintTally, Identity, Mutation,
    Presence, Space, Sync, hint_bytes,
};
use crate::wire::record::{encode_record, encode_state_record};
use crate::wire::state::decode_state;

pub(super) struct Store {
    pub(super) engine: Arc<dyn Engine>,
    pub(super) records: LocalRecords,
    pub(super) identity: Identity,
    pub(super) lease: EpochLease,
    pub(super) counts: Counts,
    pub(super) tree: Tree,
    pub(super) hints: HintTally,
    /// Since when there have been hints for a node without a break.
    pub(super) hinted_since: BTreeMap<NodeId, Instant>,
    /// The size limit of all hints, in bytes.
    pub(super) hint_limit: u64,
    pub(super) requests: RequestMemory,
    pub(super) started: Instant,
    pub(super) health: HealthBoard,
    /// Whether records or hints have changed since the boot number last rose.
    pub(super) has_written: bool,
    pub(super) random: Box<dyn FnMut() -> u64 + Send>,
    pub(super) log: Logger,
    pub(super) commits: u64,
    pub(super) syncs: u64,
    pub(super) times: Times,
    /// After a sync this long, other nodes get replies before the next one.
    pub(super) slow_sync: Duration,
    /// Whether something acknowledged may not be on the disk.
    pub(super) unsynced: bool,
    /// Whether the engine may differ from the state derived here. Nothing is written then.
    pub(super) outdated: bool,
    /// Commits refused for lack of space since the last disk check.
    pub(super) refused: u64,
    /// The result of the last disk check.
    pub(super) disk: Option<Disk>,
}

/// How long the engine took.
pub(super) struct Times {
    /// For a batch.
    pub(super) commits: Histogram,
    /// For a sync, or a batch with one.
    pub(super) syncs: Histogram,
    /// For the last batch with a sync.
    pub(super) last_sync: Duration,
}

impl Default for Times {
    fn default() -> Self {
        let [commits, syncs] = [(); 2].map(|()| Histogram::of_durations());
        Self {
            commits,
            syncs,
            last_sync: Duration::ZERO,
        }
    }
}

/// Where a state is kept.
pub(super) enum Destination {
    /// With this node's own records.
    Record,
    /// Among the hints for this node.
    Hint(NodeId),
}

/// A record or hint as a batch will leave it.
#[derive(Clone, Default)]
pub(super) struct StagedRecord {
    pub(super) state: State,
    pub(super) own_actor: Option<Actor>,
    /// Its presence before the batch.
    pub(super) was: Presence,
    /// Its size as a hint; `None` for a record or a missing hint.
    pub(super) hint_size: Option<u64>,
    /// Whether the batch changes it.
    pub(super) changed: bool,
    /// Whether the engine's record is unreadable. It can then only be replaced.
    pub(super) damaged: bool,
    /// Whether it could not be read before the batch, so that its digest is not known.
    pub(super) was_damaged: bool,
    /// The encoded record and the encoded state in it, if an answer already needed them.
    pub(super) encoded: Option<(Bytes, Bytes)>,
    /// The encoded state and its entry in the digests, while it is exactly what a replica has sent.
    pub(super) received: Option<(Bytes, Mark)>,
    /// Its entry in the digests before the batch.
    pub(super) mark: Mark,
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
        self.commit_to(changes, Sync::Disk)?;
        self.syncs += 1;
        Ok(())
    }

    fn commit_to(&mut self, changes: Vec<Mutation>, sync: Sync) -> Result<(), EngineError> {
        if self.outdated {
            return Err(EngineError::Full);
        }
        let began = monotonic();
        match self.engine.commit(changes, sync) {
            Ok(()) => {
                self.commits += 1;
                let took = began.elapsed();
                self.times.commits.took(took);
                if sync == Sync::Disk {
                    self.times.syncs.took(took);
                    self.times.last_sync = took;
                }
                Ok(())
            }
            Err(error) => {
                self.refused += u64::from(matches!(error, EngineError::Full));
                Err(error)
            }
        }
    }

    /// Whether the next commit is synced, and the disk surely has space for it.
    pub(super) fn syncs_with_free_space(&self) -> bool {
        self.identity.durability == Durability::Always
            && !self.outdated
            && self
                .engine
                .disk()
                .is_none_or(|disk| disk.space == Space::Ample)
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
        entry: &StagedRecord,
        incoming: &Context,
    ) -> Result<(), EngineError> {
        let me = self.identity.incarnation;
        let known = &entry.state.context;
        if !is_amnesia(
            me,
            self.lease.next_epoch(),
            entry.own_actor,
            known,
            incoming,
        ) {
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
    pub(super) fn lease_epoch(&mut self) -> Result<u64, EngineError> {
        if self.lease.is_used_up() {
            let (longer, change) = self.lease.renewed();
            self.commit_synced(vec![change])?;
            self.lease = longer;
        }
        Ok(self.lease.next_epoch())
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

    /// The state of a key as the engine has it. A damaged hint counts as missing.
    pub(super) fn load(&self, place: &Destination, key: &Key) -> Result<StagedRecord, EngineError> {
        let mut entry = StagedRecord::default();
        let stored = match place {
            Destination::Record => self.records.record(key.hash().partition(), key)?,
            Destination::Hint(target) => {
                let stored = match self.engine.hint(target, key) {
                    Err(EngineError::Damaged(_)) => Some(Bytes::new()),
                    other => other?,
                };
                entry.hint_size = stored.as_deref().map(|record| hint_bytes(key, record));
                let hint = stored.and_then(|record| self.records.readable_hint(key, record));
                hint.map_or(Stored::Absent, Stored::Whole)
            }
        };
        let record = match stored {
            Stored::Absent => return Ok(entry),
            Stored::Whole(record) => record,
            Stored::Damaged => {
                (entry.damaged, entry.was_damaged) = (true, true);
                return Ok(entry);
            }
        };
        match decode_state(&record.state) {
            Ok(state) => {
                entry.was = presence(&state);
                entry.own_actor = match place {
                    Destination::Record => {
                        state.actor_after_crash(record.own_actor, self.lease.since_crash())
                    }
                    Destination::Hint(_) => record.own_actor,
                };
                entry.state = state;
                entry.mark = mark(key, entry.was, &record.state);
            }
            Err(why) => {
                self.records.note_damage(key, &why);
                (entry.damaged, entry.was_damaged) = (true, true);
            }
        }
        Ok(entry)
    }
}

impl StagedRecord {
    /// Removes the record, even a damaged one.
    pub(super) fn remove(&mut self) {
        self.set_state(State::default(), None);
        self.changed = true;
    }

    /// The encoded record, and the encoded state in it.
    pub(super) fn encode(&mut self) -> &(Bytes, Bytes) {
        let (state, own_actor) = (&self.state, self.own_actor);
        self.encoded.get_or_insert_with(|| match &self.received {
            Some((state, _)) => (encode_record(state, own_actor), state.clone()),
            None => encode_state_record(state, own_actor),
        })
    }

    /// A damaged record is neither merged nor written to: its values and its context are unknown.
    pub(super) fn check_undamaged(&self) -> Result<(), Fault> {
        if self.damaged {
            Err(Fault::Damaged)
        } else {
            Ok(())
        }
    }

    /// Replaces a damaged record by the state of the other owners.
    pub(super) fn recover(&mut self, state: State) {
        self.damaged = false;
        self.changed = true;
        // The counts include the damaged record, most likely with the same presence.
        self.was = presence(&state);
        self.state = state;
        (self.encoded, self.received) = (None, None);
    }

    pub(super) fn set_state(&mut self, state: State, own_actor: Option<Actor>) {
        if state != self.state || own_actor != self.own_actor {
            self.state = state;
            self.own_actor = own_actor;
            self.changed = true;
            (self.encoded, self.received) = (None, None);
        }
    }
}

/// Whether a state is live, deleted or absent.
pub(super) fn presence(state: &State) -> Presence {
    if state.is_live() {
        Presence::Live
    } else if state.is_empty() {
        Presence::Absent
    } else {
        Presence::Deleted
    }
}

/// A record's entry in the digests.
pub(super) fn mark(key: &Key, presence: Presence, state: &Bytes) -> Mark {
    match presence {
        Presence::Absent => Mark::NOTHING,
        Presence::Live | Presence::Deleted => Mark {
            digest: record_digest(key.as_bytes(), state),
            has_value: presence == Presence::Live,
        },
    }
}
