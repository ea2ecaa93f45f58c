//! Sends an operator's query or setting to all members in parallel.

mod shard_space;
mod space;

pub use space::USAGE_PATH;

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::rc::Rc;
use std::time::Duration;

use actix::Addr;
use actix::prelude::{Actor, Context, Handler, Message, ResponseFuture};
use futures_util::future::join_all;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::actors::replication::handoff::{GetTransfers, Handoff, SetAtOnce};
use crate::actors::replication::retired_partitions::{GetQuarantineStatus, RetiredPartitions};
use crate::actors::requests::shard_coordinator::ShardAccess;
use crate::actors::ring::node_context::NodeContext;
use crate::actors::shard::handle::ShardHandle;
use crate::actors::store::store_keeper::GetStoreStatus;
use crate::actors::view::background::{SetLimits, WorkKind};
use crate::dynamo::key::Partition;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::Ring;
use crate::wire::transfers::{Burden, LimitCall, OldCopies, Transfer};

/// How long a member may take to answer.
const ASK_TIME: Duration = Duration::from_secs(2);

/// Answers for this node, and asks the other members. Send it a [`RunQuery`].
#[derive(Debug, Clone)]
pub struct ClusterQuery {
    node: NodeContext,
    handoff: Addr<Handoff>,
    retired_partitions: Addr<RetiredPartitions>,
    shard: Option<Rc<ShardAccess>>,
}

/// A member, and its answer if it gave one.
pub type Answers<T> = Vec<(NodeId, Option<T>)>;

/// Runs a method of [`ClusterQuery`] on the actor's thread, which owns its connections.
#[derive(Debug)]
pub struct RunQuery<F>(pub F);

impl<F: FnOnce(ClusterQuery) -> R, R: Future<Output: 'static>> Message for RunQuery<F> {
    type Result = R::Output;
}

/// All transfers of the move, including those to nodes that did not answer.
pub fn every_transfer(ring: &Ring, answers: &Answers<Vec<Transfer>>) -> Vec<Transfer> {
    let known = answers
        .iter()
        .filter_map(|(node, t)| Some((node, t.as_ref()?)));
    let known: BTreeMap<&NodeId, &Vec<Transfer>> = known.collect();
    let of = |node: &NodeId, partition: Partition| match known.get(node) {
        None => Transfer::unknown(partition, node),
        Some(all) => {
            let told = all.iter().find(|t| t.partition == partition.number());
            told.map_or_else(|| Transfer::of(partition, node), Transfer::clone)
        }
    };
    let mut all: Vec<Transfer> = ring
        .gainers()
        .into_iter()
        .flat_map(|node| ring.gains(node).map(move |partition| of(node, partition)))
        .collect();
    all.sort_by(|a, b| (a.partition, &a.to).cmp(&(b.partition, &b.to)));
    all
}

impl ClusterQuery {
    /// Queries the members of the current ring, and this node's own actors.
    pub fn new(
        node: NodeContext,
        (handoff, retired_partitions): (Addr<Handoff>, Addr<RetiredPartitions>),
    ) -> Self {
        Self {
            node,
            handoff,
            retired_partitions,
            shard: None,
        }
    }

    /// Adds the way to the shard, if the node has one.
    #[must_use]
    pub fn with_shard(mut self, shard: Option<ShardHandle>) -> Self {
        self.shard = shard.map(|it| ShardAccess::new(it, self.node.peers.clone()).into());
        self
    }

    /// The progress of the partitions that this node gains.
    pub async fn own_transfers(self) -> Vec<Transfer> {
        self.handoff.send(GetTransfers).await.unwrap_or_default()
    }

    /// How much data this node holds.
    pub async fn own_burden(self) -> Burden {
        let store = self.node.store.send(GetStoreStatus).await;
        let background = self.node.background.status().await;
        let kept = self.retired_partitions.send(GetQuarantineStatus).await;
        let (kept, view) = (kept.unwrap_or_default(), self.node.view.load());
        let transfers = background
            .ok()
            .and_then(|s| s.get(WorkKind::Transfers.as_str()).copied());
        Burden {
            keys: store.as_ref().map_or(0, |store| store.keys),
            bytes: store.as_ref().map_or(0, |store| store.bytes),
            rate_bytes_s: transfers.map_or(0, |kind| kind.rate_bytes_s),
            kept: OldCopies {
                partitions: kept.partitions as u64,
                keys: kept.keys,
                seconds_left: kept.seconds_left,
            },
            flipped: Partition::all().filter(|p| view.is_flipped(*p)).count() as u64,
            recovering: view.recovering().count() as u64,
            damaged: store.map_or(0, |store| store.damaged.saturating_sub(store.mended)),
        }
    }

    /// Limits this node's transfers.
    pub async fn limit_own(self, limits: LimitCall) {
        if let Some(at_once) = limits.at_once {
            self.handoff.do_send(SetAtOnce(at_once));
        }
        let rate = limits.bytes_s.and_then(NonZeroU64::new);
        let limit = vec![(WorkKind::Transfers, rate)];
        // This fails only while the node shuts down.
        drop(self.node.background.limit(SetLimits(limit)).await);
    }

    /// The progress of the partitions that each member gains.
    pub async fn transfers(self) -> Answers<Vec<Transfer>> {
        let mut all = self.ask_others("/peer/v1/transfers", &()).await;
        all.push((self.node.me(), Some(self.own_transfers().await)));
        all
    }

    /// How much data each member holds.
    pub async fn burdens(self) -> Answers<Burden> {
        let mut all = self.ask_others("/peer/v1/burden", &()).await;
        all.push((self.node.me(), Some(self.own_burden().await)));
        all
    }

    /// Limits the transfers of all members.
    pub async fn limit(self, limits: LimitCall) -> Answers<()> {
        let mut all = self.ask_others("/peer/v1/limit", &limits).await;
        all.push((self.node.me(), Some(())));
        self.limit_own(limits).await;
        all
    }

    /// Sends one query to all other members.
    pub(super) async fn ask_others<Q: Serialize, A: DeserializeOwned>(
        &self,
        path: &str,
        question: &Q,
    ) -> Answers<A> {
        self.ask_others_within(path, question, ASK_TIME).await
    }

    async fn ask_others_within<Q: Serialize, A: DeserializeOwned>(
        &self,
        path: &str,
        question: &Q,
        time: Duration,
    ) -> Answers<A> {
        let view = self.node.view.load();
        let Some(ring) = view.ring.as_deref() else {
            return Vec::new();
        };
        let others = ring.members.iter().filter(|member| member.id != view.me);
        let asked = others.map(async |member| {
            let answer = self.node.ask((ring, &member.id), path, question, time);
            (member.id.clone(), answer.await.ok())
        });
        join_all(asked).await
    }

    /// The former members that still run, to hand over their hints. A new node with the same name
    /// does not count.
    pub async fn still_parting(self) -> Vec<NodeId> {
        self.node.still_parting().await
    }
}

impl Actor for ClusterQuery {
    type Context = Context<Self>;
}

impl<F: FnOnce(Self) -> R, R: Future + 'static> Handler<RunQuery<F>> for ClusterQuery {
    type Result = ResponseFuture<R::Output>;

    fn handle(&mut self, RunQuery(query): RunQuery<F>, _ctx: &mut Self::Context) -> Self::Result {
        Box::pin(query(self.clone()))
    }
}
