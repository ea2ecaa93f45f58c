//! The handle through which the admin API reaches a node's actors.

use std::sync::{Arc, Mutex};
use std::time::Instant;

use actix::Addr;
use slog::{Logger, info};

use super::past_figures::PastFigures;
use super::site_admin::SiteAdmin;
use crate::actors::handles::cluster_query::{ClusterQuery, RunQuery};
use crate::actors::replication::anti_entropy::{AntiEntropy, EntropyStatus, GetEntropyStatus};
use crate::actors::replication::reaper::{GetReapingStatus, Reaper, ReapingStatus};
use crate::actors::replication::retired_partitions::{
    GetQuarantineStatus, QuarantineStatus, RetiredPartitions,
};
use crate::actors::requests::action_log::KeyNames;
use crate::actors::requests::flush_log::KnownFields;
use crate::actors::requests::handle::Readiness;
use crate::actors::requests::in_flight::InFlight;
use crate::actors::requests::read_counts::{ReadCounts, ReadTotals};
use crate::actors::ring::lifecycle::{Lifecycle, ProposeChange};
use crate::actors::shard::handle::ShardHandle;
use crate::actors::store::local_reader::LocalRecords;
use crate::actors::store::store_keeper::{
    GetLeaves, GetRoots, GetStoreStatus, StoreKeeper, StoreStatus,
};
use crate::actors::view::background::Background;
use crate::actors::view::boards::NodeBoards;
use crate::actors::view::health::Health;
use crate::actors::view::ring_view::{RingView, View};
use crate::actors::view::standing::{GoingDown, Standing, StandingView};
use crate::dynamo::key::{Key, Partition};
use crate::dynamo::membership::lifecycle::NodeState;
use crate::dynamo::membership::promise::Loss;
use crate::dynamo::merkle::{Digest, LeafDigests};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::State;
use crate::dynamo::ring::{Change, Ring};
use crate::limits::Traffic;
use crate::logging::{LogControl, LogLevel};
use crate::metrics::redis::RedisCounts;
use crate::security::watched::Look;
use crate::wire::events::{ClusterEvent, Requester};
use crate::wire::state::decode_state_or_head;

/// The actors and snapshots that the admin API uses. Cheap to clone, and `Send`.
#[derive(Clone)]
pub struct AdminHandle {
    /// The current ring.
    pub view: RingView,
    /// The node's lifecycle state.
    pub standing: StandingView,
    /// Whether this node should get requests.
    pub readiness: tokio::sync::watch::Receiver<Readiness>,
    /// The health of the other nodes, the cluster's time, and the node's other boards.
    pub boards: NodeBoards,
    /// When the node started.
    pub started: Instant,
    /// What the node remembers of its earlier figures.
    pub past: Arc<Mutex<PastFigures>>,
    /// The bytes that its hints may take.
    pub hint_bytes: u64,
    /// Counters of read repairs, hedged reads and write-backs.
    pub reads: ReadCounts,
    /// The client requests in flight.
    pub in_flight: InFlight,
    /// The commands and connections of Redis clients.
    pub redis: Arc<RedisCounts>,
    /// How findings name keys.
    pub key_names: KeyNames,
    /// Paces background work.
    pub background: Background,
    /// The store keeper.
    pub store: Addr<StoreKeeper>,
    /// Reads local records.
    pub records: LocalRecords,
    /// Anti-entropy.
    pub entropy: Addr<AntiEntropy>,
    /// Removes tombstones.
    pub reaper: Addr<Reaper>,
    /// Keeps partitions that the node no longer owns.
    pub retired_partitions: Addr<RetiredPartitions>,
    /// Queries all members.
    pub cluster_query: Addr<ClusterQuery>,
    /// Proposes ring changes.
    pub lifecycle: Addr<Lifecycle>,
    pub shard: Option<ShardHandle>,
    /// The links to other sites.
    pub sites: SiteAdmin,
    /// The node's memory.
    pub traffic: Arc<Traffic>,
    /// The node's files of secrets, tokens and certificates.
    pub credentials: Vec<Arc<dyn Look>>,
    /// Controls the log level.
    pub logs: LogControl,
    /// Logs the changes that operators make.
    pub log: Logger,
}

impl std::fmt::Debug for AdminHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("AdminHandle").finish_non_exhaustive()
    }
}

impl AdminHandle {
    /// The ring and this node's part in it.
    pub fn view(&self) -> Arc<View> {
        self.view.load()
    }

    /// The node's lifecycle state.
    pub fn standing(&self) -> Arc<Standing> {
        self.standing.load()
    }

    /// The number of client requests in flight, and their limit.
    pub fn in_flight(&self) -> (usize, usize) {
        (self.in_flight.count(), self.in_flight.capacity())
    }

    /// The status of the store, with the keys and the bytes of the shard.
    pub async fn store(&self) -> Result<StoreStatus, GoingDown> {
        let mut store = self.store.send(GetStoreStatus).await.or(Err(GoingDown))?;
        store.keys += self.boards.shard().counts().keys;
        store.bytes += self.boards.shard().bytes();
        Ok(store)
    }

    /// The status of anti-entropy.
    pub async fn entropy(&self) -> Result<EntropyStatus, GoingDown> {
        self.entropy.send(GetEntropyStatus).await.or(Err(GoingDown))
    }

    /// The status of the retired partitions.
    pub async fn quarantine(&self) -> Result<QuarantineStatus, GoingDown> {
        let status = self.retired_partitions.send(GetQuarantineStatus).await;
        status.or(Err(GoingDown))
    }

    /// Runs a query of all members, such as [`ClusterQuery::burdens`].
    pub async fn survey<R: Future<Output: Send> + 'static>(
        &self,
        query: impl FnOnce(ClusterQuery) -> R + Send + 'static,
    ) -> Result<R::Output, GoingDown> {
        let answer = self.cluster_query.send(RunQuery(query)).await;
        answer.or(Err(GoingDown))
    }

    /// Proposes a change of the ring of this epoch. Returns the new epoch.
    pub async fn propose(
        &self,
        epoch: u64,
        change: Change,
    ) -> Result<Result<u64, Loss>, GoingDown> {
        let proposal = ProposeChange { epoch, change };
        self.lifecycle.send(proposal).await.or(Err(GoingDown))
    }

    /// The status of tombstone reaping.
    pub async fn reaping(&self) -> Result<ReapingStatus, GoingDown> {
        self.reaper.send(GetReapingStatus).await.or(Err(GoingDown))
    }

    /// The digests of the partitions that this node owns; `None` for one not built yet.
    pub async fn roots(&self) -> Result<Vec<(Partition, Option<Digest>)>, GoingDown> {
        let roots = self.store.send(GetRoots).await.or(Err(GoingDown))?;
        let view = self.view.load();
        let owned = Partition::all().zip(roots).filter(|(partition, _)| {
            let ring = view.ring.as_ref();
            ring.is_some_and(|ring| ring.placement(*partition).involves(&view.me))
        });
        Ok(owned.collect())
    }

    /// The digests of a partition's leaves; `None` if they are not built yet.
    pub async fn leaves(&self, partition: Partition) -> Result<Option<LeafDigests>, GoingDown> {
        let leaves = self.store.send(GetLeaves(partition)).await;
        leaves.or(Err(GoingDown))
    }

    /// The totals of read repairs, hedged reads and write-backs.
    pub fn reads(&self) -> ReadTotals {
        self.reads.totals()
    }

    /// Sets the log level. The change is logged under the more verbose of the two levels.
    pub fn set_log_level(&self, level: LogLevel) {
        let log_change = || {
            info!(self.log, "log level changed"; "event.action" => "log-level-set",
                "quorate.log.level" => level.as_str());
        };
        if level < self.logs.level() {
            log_change();
            self.logs.set_level(level);
        } else {
            self.logs.set_level(level);
            log_change();
        }
    }

    /// Logs the act of an operator, and records it as an event.
    pub fn record_act(&self, event: ClusterEvent, by: &Requester) {
        let known = [
            ("user.name", by.token.as_deref()),
            ("client.ip", by.address.as_deref()),
        ];
        info!(self.log, "an operator has made a change"; "event.action" => "operator-change",
            "quorate.change" => &event.text, KnownFields(&known, None));
        let by = Some(by.clone());
        self.boards.acts().post(ClusterEvent { by, ..event }.into());
    }

    /// The health of another node; `None` for this node.
    pub fn health_of(&self, id: &NodeId) -> Option<Arc<Health>> {
        (*id != self.view.load().me).then(|| self.boards.health().of(id))
    }

    /// A member's state, derived from the ring.
    pub fn state_of(&self, ring: &Ring, id: &NodeId) -> NodeState {
        let owns = || ring.placements.iter().any(|row| row.owners.contains(id));
        match ring.gains(id).next() {
            _ if ring.is_leaving(id) => NodeState::Leaving,
            _ if *id == self.view.load().me => self.standing.load().state,
            Some(_) if !owns() => NodeState::Pending,
            Some(_) | None => NodeState::Ready,
        }
    }

    /// This node's own state of a key; `None` if it holds nothing.
    pub fn replica(&self, key: &Key) -> Result<Option<State>, Fault> {
        let held = self.records.peek(key)?;
        held.map(|bytes| decode_state_or_head(&bytes).or(Err(Fault::Broken)))
            .transpose()
    }
}
