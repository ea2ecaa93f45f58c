//! Raft's state machine, which hands the committed entries to the executor.
//!
//! Raft cuts a log only below a snapshot. The executor's checkpoint stands in for one. Raft never sends it: a replica
//! that is behind the cut [copies the rows](super::row_copy) itself.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::rc::Rc;

use actix::Recipient;
use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::{SnapshotOf, StoredMembershipOf};
use openraft::{EntryPayload, LogIdOptionExt, RaftSnapshotBuilder, StoredMembership};
use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::{oneshot, watch};

use super::entries::{
    EntryId, LogPlace, Proposed, RaftTypes, StoredRowsState, encode_place, weight,
};
use super::log_store::LogStore;
use super::messages::{CommittedEntry, ShardEvent};

/// No further event is sent while the executor has this many bytes of entries to apply. It applies them even if its
/// checkpoint is late, and entries with random names change pages of sixty times their size.
const UNAPPLIED_BYTES: usize = 256 << 10;

/// An event ends at this size, since a checkpoint can begin only between two events.
const EVENT_BYTES: usize = UNAPPLIED_BYTES / 2;

type RaftSnapshot = SnapshotOf<RaftTypes, ()>;

/// How far the executor has come.
#[derive(Clone)]
pub(super) struct FeedMarks {
    /// The entries below this index have been sent to it.
    pub(super) sent: Rc<Cell<u64>>,
    pub(super) checkpoint: Rc<RefCell<LogPlace>>,
    /// Whether entries only count as sent, because the rows cannot take them.
    pub(super) is_muted: Rc<Cell<bool>>,
}

pub(super) struct EntryFeed {
    executor: Recipient<ShardEvent>,
    place: LogPlace,
    marks: FeedMarks,
    store: LogStore,
    synced: watch::Receiver<u64>,
    /// The events that the executor may still be applying, with their sizes.
    unapplied: VecDeque<(oneshot::Receiver<()>, usize)>,
}

impl EntryFeed {
    pub(super) fn new(
        executor: Recipient<ShardEvent>,
        checkpoint: LogPlace,
        store: LogStore,
    ) -> Self {
        Self {
            executor,
            marks: FeedMarks {
                sent: Rc::new(Cell::new(checkpoint.last_log_id.next_index())),
                checkpoint: Rc::new(RefCell::new(checkpoint.clone())),
                is_muted: Rc::new(Cell::new(store.rows() != StoredRowsState::Whole)),
            },
            place: checkpoint,
            synced: store.synced(),
            store,
            unapplied: VecDeque::new(),
        }
    }

    pub(super) fn marks(&self) -> FeedMarks {
        self.marks.clone()
    }

    /// Sends the entries up to `self.place`. They must be synced here first: after a crash, a log that is behind its own
    /// checkpoint would lack entries that a follower needs.
    async fn send(&mut self, entries: Vec<CommittedEntry>, bytes: usize) -> io::Result<()> {
        let end = self.place.last_log_id.next_index();
        let synced = self.synced.wait_for(|synced| *synced >= end);
        synced.await.map_err(io::Error::other)?;
        (self.unapplied).retain_mut(|(done, _)| done.try_recv() == Err(TryRecvError::Empty));
        while self.unapplied.iter().map(|it| it.1).sum::<usize>() >= UNAPPLIED_BYTES
            && let Some((done, _)) = self.unapplied.pop_front()
        {
            done.await.unwrap_or_default();
        }
        self.marks.sent.set(end);
        if self.marks.is_muted.get() {
            return Ok(());
        }
        let (applied, done) = oneshot::channel();
        self.unapplied
            .push_back((done, bytes.max(UNAPPLIED_BYTES / 256)));
        self.executor.do_send(ShardEvent::Committed {
            entries,
            place: encode_place(&self.place),
            applied,
        });
        Ok(())
    }
}

#[expect(
    clippy::unused_async_trait_impl,
    reason = "the trait has async methods"
)]
impl RaftStateMachine<RaftTypes> for EntryFeed {
    type SnapshotData = ();
    type SnapshotBuilder = FeedMarks;

    async fn applied_state(
        &mut self,
    ) -> io::Result<(Option<EntryId>, StoredMembershipOf<RaftTypes>)> {
        Ok((self.place.last_log_id, self.place.last_membership.clone()))
    }

    async fn apply<S>(&mut self, mut committed: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<RaftTypes>>> + Unpin,
    {
        let mut entries = Vec::new();
        let mut bytes = 0;
        let mut responders = Vec::new();
        while let Some((entry, responder)) = committed.try_next().await? {
            if bytes >= EVENT_BYTES {
                let batch = std::mem::take(&mut entries);
                self.send(batch, std::mem::take(&mut bytes)).await?;
            }
            bytes += weight(&entry);
            let id = entry.log_id;
            let payload = match entry.payload {
                EntryPayload::Normal(Proposed(payload)) => Some(payload),
                EntryPayload::Blank => None,
                EntryPayload::Membership(voters) => {
                    self.place.last_membership = StoredMembership::new(Some(id), voters);
                    None
                }
            };
            self.place.last_log_id = Some(id);
            let index = id.index;
            entries.push(CommittedEntry { index, payload });
            responders.extend(responder);
        }
        if !entries.is_empty() {
            self.send(entries, bytes).await?;
        }
        for responder in responders {
            responder.send(());
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> FeedMarks {
        self.marks()
    }

    async fn install_snapshot(&mut self, _: &LogPlace, (): ()) -> io::Result<()> {
        Err(io::Error::other("a shard has no snapshots"))
    }

    /// It ends at the cut, so a replica needs no more than the entries that the log no longer has.
    async fn get_current_snapshot(&mut self) -> io::Result<Option<RaftSnapshot>> {
        let mut snapshot = self.marks.build_snapshot().await?;
        // Raft may ask before its first cut has reached the store, and fails without a snapshot.
        snapshot.meta.last_log_id = self.store.cut().or(snapshot.meta.last_log_id);
        Ok(snapshot.meta.last_log_id.is_some().then_some(snapshot))
    }
}

#[expect(
    clippy::unused_async_trait_impl,
    reason = "the trait has async methods"
)]
impl RaftSnapshotBuilder<RaftTypes> for FeedMarks {
    type SnapshotData = ();

    async fn build_snapshot(&mut self) -> io::Result<RaftSnapshot> {
        let meta = self.checkpoint.borrow().clone();
        Ok(RaftSnapshot { meta, snapshot: () })
    }
}
