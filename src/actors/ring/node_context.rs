//! The dependencies of background actors. It is defined here because the rooms above may not import
//! the ring keeper.

use std::collections::BTreeMap;
use std::time::Duration;

use actix::Addr;
use bytes::Bytes;
use futures_util::future::join_all;
use serde::Serialize;
use serde::de::DeserializeOwned;
use slog::Logger;
use tokio::time::Instant;

use crate::actors::peers::call::{AskError, ask};
use crate::actors::peers::client::PeerClient;
use crate::actors::peers::client::To;
use crate::actors::peers::prober::PING_PATH;
use crate::actors::requests::replica_router::Quorums;
use crate::actors::ring::ring_keeper::{CopyChanged, RingKeeper};
use crate::actors::store::local_reader::LocalRecords;
use crate::actors::store::merging::{MergeError, Merged, merge};
use crate::actors::store::store_keeper::StoreKeeper;
use crate::actors::view::background::Background;
use crate::actors::view::boards::NodeBoards;
use crate::actors::view::replica::ReplicaContext;
use crate::actors::view::ring_view::{KeeperError, RingView, View};
use crate::actors::view::standing::StandingView;
use crate::dynamo::key::{Key, Partition};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::replica_state::ReplicaEvent;
use crate::dynamo::ring::Departure;
use crate::dynamo::ring::Member;
use crate::dynamo::ring::{OwnerSet, Ring};

/// The timeout for the ping of a former member.
const PING_TIME: Duration = Duration::from_secs(1);

/// The parts of a node that every background actor needs. Its connections belong to the thread on
/// which it was made.
#[derive(Debug, Clone)]
pub struct NodeContext {
    /// The current ring, and this node's state of each partition.
    pub view: RingView,
    /// Calls other nodes.
    pub peers: PeerClient,
    /// This node's lifecycle state.
    pub standing: StandingView,
    /// The health of the other nodes, the cluster's time, and the node's other boards.
    pub boards: NodeBoards,
    /// Reads this node's records.
    pub records: LocalRecords,
    /// Writes this node's records.
    pub store: Addr<StoreKeeper>,
    /// Replaces the view.
    pub ring_keeper: Addr<RingKeeper>,
    /// How many owners a read and a write need.
    pub quorums: Quorums,
    /// Paces background work.
    pub background: Background,
    /// The actor's own log.
    pub log: Logger,
}

impl NodeContext {
    /// This node's name.
    pub(crate) fn me(&self) -> NodeId {
        self.view.load().me.clone()
    }

    /// Whether the node is this one, or is reachable.
    pub(crate) fn reaches(&self, id: &NodeId) -> bool {
        *id == self.view.load().me || self.boards.health().of(id).is_reachable()
    }

    /// Finds the [owner that decides the writes](View::leader) of a partition, by the members' health at this moment.
    /// An owner leaves the writes to the next owner if its disk is full, if it distrusts its records of the partition, or
    /// if `lacks_more` returns true for it.
    pub(crate) fn leaders<'a>(
        &self,
        view: &'a View,
        lacks_more: impl Fn(&NodeId) -> bool,
    ) -> impl Fn(Partition) -> Option<&'a NodeId> {
        let members = || view.ring.iter().flat_map(|it| &it.members).map(|it| &it.id);
        let away: Vec<_> = members().filter(|id| !self.reaches(id)).collect();
        let lacks_writes = |id: &&NodeId| self.boards.health().of(id).is_full() || lacks_more(id);
        let lacking: Vec<_> = members().filter(lacks_writes).collect();
        let distrusted = |id: &'a NodeId| (id, self.boards.health().of(id).distrusted().clone());
        let distrusted: BTreeMap<_, _> = members().map(distrusted).collect();
        move |it| {
            let distrusts = |id: &NodeId| {
                let is_reported = distrusted.get(id).is_some_and(|all| all.contains(&it));
                is_reported || *id == view.me && !view.may_count(it)
            };
            let declines = |id: &NodeId| lacking.contains(&id) || distrusts(id);
            view.leader(it, |id| !away.contains(&id), declines)
        }
    }

    /// Calls another member of the ring, with a timeout.
    pub(crate) async fn ask<Q: Serialize, A: DeserializeOwned>(
        &self,
        to: (&Ring, &NodeId),
        path: &str,
        question: &Q,
        time: Duration,
    ) -> Result<A, AskError> {
        ask(&self.peers, to, path, question, time).await
    }

    /// The members that have left, and still answer. They may have hints.
    pub(crate) async fn still_parting(&self) -> Vec<NodeId> {
        let view = self.view.load();
        let Some(ring) = view.ring.as_deref() else {
            return Vec::new();
        };
        let went = [Departure::Left, Departure::Replaced];
        let is_gone = |member: &&Member| went.iter().any(|how| ring.is_gone(&member.id, *how));
        let asked = view.parting.iter().filter(is_gone).map(async |member| {
            let peer = &member.addresses.peer;
            let to = To::node(Some(ring.cluster), &member.id);
            let answer = self.peers.post(peer, PING_PATH, Vec::new(), to, PING_TIME);
            answer.await.is_ok().then(|| member.id.clone())
        });
        join_all(asked).await.into_iter().flatten().collect()
    }

    /// Merges another owner's states into this node's records.
    pub(crate) async fn merge(
        &self,
        epoch: u64,
        given: Vec<(Key, Option<Bytes>)>,
        time: Duration,
    ) -> Result<Merged, MergeError> {
        let context = as_owner(epoch, time);
        merge(
            &self.records,
            &self.store,
            &self.view.load(),
            given,
            context,
        )
        .await
    }

    /// Stores an event of this node's replica of a partition.
    pub(crate) async fn note(
        &self,
        epoch: u64,
        partition: Partition,
        event: ReplicaEvent<'static>,
    ) -> Result<(), KeeperError> {
        let changed = CopyChanged {
            epoch,
            partition,
            event,
        };
        let noted = self.ring_keeper.send(changed).await;
        noted.unwrap_or(Err(KeeperError::NotStored))
    }
}

/// The context of a background request to a current or incoming owner.
pub(crate) fn as_owner(epoch: u64, time: Duration) -> ReplicaContext {
    ReplicaContext {
        epoch,
        set: OwnerSet::Current,
        deadline: Instant::now() + time,
        trace: None,
        room: None,
        has_allowance: false,
        claimant: None,
    }
}

/// Gives each of these members a task, and returns the tasks of all others.
pub(crate) fn follow_members<'a, T>(
    tasks: &mut BTreeMap<NodeId, T>,
    members: impl Iterator<Item = &'a NodeId>,
    mut start: impl FnMut(&NodeId) -> T,
) -> BTreeMap<NodeId, T> {
    let mut left = std::mem::take(tasks);
    for id in members {
        let task = left.remove_entry(id);
        tasks.extend([task.unwrap_or_else(|| (id.clone(), start(id)))]);
    }
    left
}
