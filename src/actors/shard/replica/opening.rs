//! Begins a run of Raft on what the disk has. A new run begins whenever something other than Raft has changed the disk.

use std::collections::BTreeMap;
use std::error::Error;
use std::rc::Rc;
use std::sync::Arc;

use openraft::{Config, LogIdOptionExt, RaftLogReader, SnapshotPolicy};
use slog::warn;
use tokio::sync::{oneshot, watch};

use super::{ELECTION, HEARTBEAT, LEASE, ReplicaParts};
use crate::actors::shard::entries::{LogPlace, StoredRowsState, decode_place, membership_of};
use crate::actors::shard::feed::{EntryFeed, FeedMarks};
use crate::actors::shard::history::KnownHistory;
use crate::actors::shard::links::{LinkPurpose, RaftGreeting};
use crate::actors::shard::messages::ShardEvent;
use crate::actors::shard::network::{ShardNetwork, ShardRaft, VoterDial};
use crate::actors::shard::row_copy::remove_all_rows;
use crate::shard::{ReplicaHome, ShardRoster};

pub(super) type OpeningError = Box<dyn Error>;

/// Why a run ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RunEnd {
    /// The saved roster has another generation, or no longer has this replica.
    Outdated,
    RolledBack,
    RowsCopied,
    /// An operator continues the shard from this replica alone.
    Recovery,
}

pub(super) struct ReplicaRun {
    pub(super) raft: ShardRaft,
    pub(super) marks: FeedMarks,
    pub(super) history: KnownHistory,
    pub(super) network: ShardNetwork,
    /// A change closes the links of other replicas. Their first call would otherwise fail, and that may be a vote.
    pub(super) open_links: watch::Sender<()>,
    /// The saved roster at its beginning.
    pub(super) roster: ShardRoster,
}

fn raft_config() -> Config {
    Config {
        heartbeat_interval: HEARTBEAT,
        // Entries serve as heartbeats.
        heartbeat_min_interval: Some(HEARTBEAT / 2),
        election_timeout_min: ELECTION,
        election_timeout_max: LEASE,
        enable_elect: false,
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

impl ReplicaParts {
    /// Returns when the executor no longer reads or writes the stored rows.
    pub(super) async fn suspend_executor(&self) {
        let (done, is_done) = oneshot::channel();
        self.executor.do_send(ShardEvent::Suspend(done));
        is_done.await.unwrap_or_default();
    }

    /// Returns the place of the stored rows.
    pub(super) async fn reload_executor(&self) -> Result<LogPlace, OpeningError> {
        let (done, place) = oneshot::channel();
        self.executor.do_send(ShardEvent::Reload(done));
        let place = place.await?.as_deref().map(decode_place).transpose()?;
        Ok(place.unwrap_or_default())
    }

    /// Waits until the keeper has saved such a roster.
    pub(super) async fn saved_roster(
        &self,
        is_wanted: impl Fn(&ShardRoster) -> bool,
    ) -> Result<ShardRoster, OpeningError> {
        let mut own = self.board.own();
        let own = own.wait_for(|it| it.roster.as_ref().is_some_and(&is_wanted));
        Ok(own.await?.roster.clone().ok_or("it has no roster")?)
    }

    /// Saves a roster of the next generation, whose only voter is this replica. Its entry will have the index `since`.
    pub(super) async fn begin_generation(
        &self,
        former: &ShardRoster,
        home: ReplicaHome,
        since: u64,
    ) -> Result<ShardRoster, OpeningError> {
        let generation = former.generation + 1;
        self.board.commit_roster(ShardRoster {
            shard: former.shard,
            generation,
            era: (self.fresh_id)(),
            since,
            voters: [(self.store.replica(), home)].into(),
            learners: BTreeMap::new(),
        });
        self.saved_roster(|it| it.generation >= generation).await
    }

    async fn recover(&self, former: ShardRoster) -> Result<ShardRoster, OpeningError> {
        self.store.flush().await?;
        let own = (former.replicas()).find(|(id, _)| *id == self.store.replica());
        let Some((_, home)) = own else {
            return Ok(former);
        };
        warn!(self.logger, "the shard continues from this replica alone, and writes that only others had are lost";
            "event.action" => "shard-recovered");
        (self.begin_generation(&former, home.clone(), self.store.end())).await
    }

    /// Gives the replica a new id and no data if it must not go on under its id, or finishes that after a crash.
    async fn retire(&self, roster: &ShardRoster, end: Option<RunEnd>) -> Result<(), OpeningError> {
        let is_removed = !self.store.is_blank() && !roster.has(self.store.replica());
        if self.store.rows() != StoredRowsState::Void
            && (is_removed || end == Some(RunEnd::RolledBack))
        {
            self.store.take_id((self.fresh_id)()).await?;
        }
        if self.store.rows() == StoredRowsState::Void {
            self.store.empty().await?;
            remove_all_rows(&self.saver)
                .await
                .ok_or("its rows have no writer")?;
            self.store.set_rows(StoredRowsState::Whole).await?;
        }
        Ok(())
    }

    /// Each link tells the called replica what it is known to have synced.
    fn voter_dial(&self, roster: &ShardRoster) -> VoterDial {
        let greeting = RaftGreeting {
            shard: roster.shard,
            generation: roster.generation,
            from: self.store.replica(),
            ..RaftGreeting::default()
        };
        let dial = self.dial.clone();
        let floors = self.floors.clone();
        Rc::new(move |node, to| {
            let floor = floors.borrow().get(&to).copied().unwrap_or_default();
            dial.to(
                node,
                LinkPurpose::Raft(RaftGreeting {
                    to,
                    floor,
                    ..greeting
                }),
            )
        })
    }

    /// `end` is that of the previous run, whose executor is suspended.
    pub(super) async fn open(&self, end: Option<RunEnd>) -> Result<ReplicaRun, OpeningError> {
        if self.store.rows() == StoredRowsState::Restored {
            self.settle_restored_rows().await?;
        }
        let mut roster = self.saved_roster(|_| true).await?;
        if end == Some(RunEnd::Recovery) {
            roster = self.recover(roster).await?;
        }
        self.retire(&roster, end).await?;
        let checkpoint = self.reload_executor().await?;
        if self.store.rows() == StoredRowsState::Partial {
            self.store.continue_after(checkpoint.last_log_id).await?;
            if end == Some(RunEnd::RowsCopied) {
                self.store.set_rows(StoredRowsState::Whole).await?;
            }
        }
        if checkpoint.last_log_id.next_index() > self.store.end() {
            return Err("its log ends before its checkpoint, so synced entries are lost".into());
        }
        let id = self.store.replica();
        // A roster that no entry has yet is the first of its generation.
        let begins = roster.voters.contains_key(&id) && roster.since == self.store.end();
        if begins && roster.generation > 0 {
            self.store.impose(membership_of(&roster)?).await?;
        }
        let history = KnownHistory {
            vote: self.store.clone().read_vote().await?,
            checkpoint: checkpoint.last_log_id,
        };
        let feed = EntryFeed::new(self.executor.clone(), checkpoint, self.store.clone());
        let marks = feed.marks();
        let network = ShardNetwork::new(self.voter_dial(&roster), self.floors.clone());
        let config = Arc::new(raft_config().validate()?);
        let raft = ShardRaft::new(id, config, network.clone(), self.store.clone(), feed).await?;
        if roster.since == 0 && roster.has(id) && self.store.is_blank() {
            // Every founder writes the same first entry.
            raft.initialize(roster.voters.clone()).await?;
        }
        Ok(ReplicaRun {
            raft,
            marks,
            history,
            network,
            open_links: watch::Sender::default(),
            roster,
        })
    }
}
