//! What other nodes may ask of this one, as `http` sees it.

use std::sync::Arc;

use actix::Addr;
use futures_util::{StreamExt, stream};
use slog::{Drain, Level, Logger, debug};
use tokio::time::Instant;

use crate::actors::channels::hub::ChannelHub;
use crate::actors::channels::sentinel::SentinelBoard;
use crate::actors::handles::cluster_query::ClusterQuery;
use crate::actors::moves::key_mover::KeyMover;
use crate::actors::replication::anti_entropy::AntiEntropy;
use crate::actors::replication::key_puller::KeyPuller;
use crate::actors::replication::reaper::Reaper;
use crate::actors::replication::remover::Remover;
use crate::actors::replication::transfer_source::{GiveDigest, TransferSource};
use crate::actors::requests::action_log::KeyNames;
use crate::actors::ring::lifecycle::{Lifecycle, Unrecognised};
use crate::actors::ring::ring_keeper::{Flip, RingKeeper};
use crate::actors::shard::handle::ShardHandle;
use crate::actors::store::key_scanner::KeyScanner;
use crate::actors::store::local_reader::LocalRecords;
use crate::actors::store::read_pool::PARALLEL_READS;
use crate::actors::store::store_keeper::{Apply, Settle, StoreKeeper, StoreOp};
use crate::actors::view::boards::NodeBoards;
use crate::actors::view::replica::{
    Ahead, ReplicaContext, ReplicaDecide, ReplicaRead, ReplicaWrite,
};
use crate::actors::view::ring_view::{KeeperError, RingView};
use crate::actors::view::standing::{GoingDown, StandingView};
use crate::dynamo::key::Partition;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::Fault;
use crate::dynamo::watch::{NoticeCall, Notices};
use crate::limits::{MAX_REPLY_BYTES, PoolCharge, Traffic};
use crate::security::peers::PeerIdentity;
use crate::wire::peer::{Action, Batch, BatchReply, Done, Op};
use crate::wire::ring::encode_ring;
use crate::wire::rounds::LogAnswer;
use crate::wire::transfer::{DigestReply, FlipCall, FlipReply, PartitionCall};

/// The peer side of a node; cheap to clone and to send to worker threads.
#[derive(Debug, Clone)]
pub struct PeerHandle {
    /// The identity that callers must prove.
    pub proof: PeerIdentity,
    /// The node's memory.
    pub traffic: Arc<Traffic>,
    /// The ring in force.
    pub view: RingView,
    /// The known process of each member.
    pub standing: StandingView,
    /// Tells whether the disk is full, what the caches hold, and which flushes have begun on this node.
    pub boards: NodeBoards,
    /// For reads, which do not queue behind writes.
    pub records: LocalRecords,
    /// For the subscribers of other nodes.
    pub channels: ChannelHub,
    /// The master for Sentinel clients, if this node serves them.
    pub sentinel: Option<SentinelBoard>,
    /// For the links of the shard, if this node has one.
    pub shard: Option<ShardHandle>,
    /// For lists.
    pub scanner: Addr<KeyScanner>,
    /// For writes.
    pub store: Addr<StoreKeeper>,
    /// For moves.
    pub transfer_source: Addr<TransferSource>,
    /// For changes of the ring.
    pub ring_keeper: Addr<RingKeeper>,
    /// For everything before a node is a member.
    pub lifecycle: Addr<Lifecycle>,
    /// For comparisons.
    pub entropy: Addr<AntiEntropy>,
    /// For the removal of tombstones.
    pub reaper: Addr<Reaper>,
    /// For flushes.
    pub remover: Addr<Remover>,
    /// For the moves of keys.
    pub mover: Option<Addr<KeyMover>>,
    /// For the pulls of huge keys.
    pub puller: Addr<KeyPuller>,
    /// For operators' queries of all members.
    pub cluster_query: Addr<ClusterQuery>,
    /// Logs each replica operation with its trace id, at debug level.
    pub log: Logger,
}

/// A result up to this size is returned even if the reply is full.
const SMALL_REPLY: usize = 32 * 1024;

/// A reply takes reads up to this size however little memory is free, so every batch makes progress.
const LEAST_REPLY: usize = 256 * 1024;

/// The size of a reply so far.
#[derive(Debug)]
struct ReplySize<'a> {
    traffic: &'a Traffic,
    taken: usize,
    charge: PoolCharge,
}

impl<'a> ReplySize<'a> {
    fn new(traffic: &'a Traffic) -> Self {
        Self {
            traffic,
            taken: 0,
            charge: traffic.batch_replies.charge(0),
        }
    }

    /// The bytes that reads may add. Later ones are postponed.
    fn room(&self) -> usize {
        // Replies to posted batches count as answers while they are sent.
        let pools = [&self.traffic.batch_replies, &self.traffic.answers.pool];
        let free = pools.map(|pool| self.taken + pool.room()).into_iter().min();
        let limit = free.unwrap_or(0).clamp(LEAST_REPLY, MAX_REPLY_BYTES);
        limit.saturating_sub(self.taken)
    }

    fn takes_reads(&self) -> bool {
        self.taken < LEAST_REPLY || self.room() > 0
    }

    fn is_full(&self) -> bool {
        self.taken >= MAX_REPLY_BYTES
    }

    fn add(&mut self, done: Result<Done, Fault>) -> Result<Done, Fault> {
        self.taken += done.as_ref().map_or(0, Done::size);
        self.charge.resize(self.taken);
        done
    }
}

impl PeerHandle {
    /// Whether the caller is the process that this node knows under that name. If not, a greeting
    /// is still due, or the caller runs on a copied data directory and must be refused.
    pub fn recognises(&self, name: &str, process_id: Option<u64>) -> bool {
        let known = self.standing.load();
        let by_name = |id: &&NodeId| id.as_str() == name;
        let Some(member) = known.processes.keys().find(by_name) else {
            return true;
        };
        let is_known = known.processes.get(member) == process_id.as_ref();
        if !is_known {
            self.lifecycle.do_send(Unrecognised);
        }
        is_known
    }

    /// Applies a batch, and returns one result per operation. Reads that do not fit into the reply
    /// are [`Fault::Postponed`].
    pub async fn batch(&self, batch: Batch) -> Result<BatchReply, GoingDown> {
        let (now, view) = (Instant::now(), self.view.load());
        let mut results: Vec<Option<Result<Done, Fault>>> = Vec::with_capacity(batch.ops.len());
        let (mut ops, mut cold) = (Vec::new(), Vec::new());
        let mut reply_size = ReplySize::new(&self.traffic);
        if self.log.is_enabled(Level::Debug) {
            batch.ops.iter().for_each(|op| self.log_operation(op));
        }
        for op in batch.ops {
            let context = ReplicaContext {
                epoch: batch.epoch,
                set: op.set,
                deadline: now + op.left,
                trace: op.trace,
                room: op.room,
                has_allowance: op.has_allowance,
                claimant: op.claimant,
            };
            let Op { key, action, .. } = op;
            results.push(match action {
                Action::Refused => Some(Err(Fault::Overloaded)),
                Action::Read(_) if !reply_size.takes_reads() => Some(Err(Fault::Postponed)),
                Action::Read(wanted) => {
                    let read = ReplicaRead {
                        key,
                        wanted,
                        context,
                    };
                    if let Some(reply) = self.records.read_at_once(&view, &read) {
                        Some(reply_size.add(reply.map(Done::Read)))
                    } else {
                        cold.push((results.len(), read));
                        Some(Err(Fault::Postponed))
                    }
                }
                Action::Write(state) => {
                    let write = ReplicaWrite {
                        key,
                        state,
                        context,
                    };
                    ops.push(StoreOp::Write(write.into()));
                    None
                }
                Action::Decide(write) => {
                    ops.push(StoreOp::Decide(ReplicaDecide {
                        key,
                        write,
                        context,
                        ahead: if batch.ahead { Ahead::Reply } else { Ahead::No },
                    }));
                    None
                }
            });
        }
        self.read_cold(cold, &mut results, &mut reply_size).await;
        let stored = self.apply(ops, batch.confirmed).await?;
        // Unlike a read, an applied write cannot be postponed. Its coordinator treats it as
        // doubtful.
        let mut stored = stored.into_iter().map(|done| match done {
            Ok(done) if reply_size.is_full() && done.size() > SMALL_REPLY => Err(Fault::Broken),
            done => reply_size.add(done),
        });
        let results = results
            .into_iter()
            .map(|read| read.or_else(|| stored.next()).unwrap_or(Err(Fault::Broken)));
        Ok(BatchReply {
            results: results.collect(),
            epoch: self.view.load().epoch(),
        })
    }

    async fn apply(
        &self,
        ops: Vec<StoreOp>,
        confirmed: Vec<u128>,
    ) -> Result<Vec<Result<Done, Fault>>, GoingDown> {
        if ops.is_empty() && confirmed.is_empty() {
            return Ok(Vec::new());
        }
        let applied = self.store.send(Apply { ops, confirmed }).await;
        applied.or(Err(GoingDown))
    }

    /// Reads keys from the disk side by side, each into its place in `results`, until the reply is full.
    async fn read_cold(
        &self,
        reads: Vec<(usize, ReplicaRead)>,
        results: &mut [Option<Result<Done, Fault>>],
        reply_size: &mut ReplySize<'_>,
    ) {
        if reads.is_empty() {
            return;
        }
        let largest = reads.iter().filter_map(|(_, read)| read.context.room).max();
        let largest = largest.unwrap_or_else(|| self.traffic.recent_record());
        let reads = stream::iter(reads)
            .map(async |(at, read)| (at, self.records.read_cold(&self.view, read).await));
        let fitting = reply_size.room() / largest.max(1);
        let mut reads = reads.buffer_unordered(fitting.clamp(1, PARALLEL_READS));
        while reply_size.takes_reads()
            && let Some((at, state)) = reads.next().await
            && let Some(result) = results.get_mut(at)
        {
            let done = state.map(Done::Read);
            self.traffic.saw_record(done.as_ref().map_or(0, Done::size));
            *result = Some(reply_size.add(done));
        }
    }

    /// Logs an operation of a client. Background work has no trace id and is skipped.
    fn log_operation(&self, op: &Op) {
        let Some(trace) = &op.trace else { return };
        let action = match &op.action {
            Action::Read(_) => "replica-read",
            Action::Write(_) => "replica-write",
            Action::Decide(_) | Action::Refused => "replica-mint",
        };
        debug!(self.log, "replica request received"; "event.action" => action,
            "trace.id" => trace.as_str(),
            "quorate.key.hash" => KeyNames::Hashed.show(&op.key));
    }

    /// Waits for commits of the keys that another node watches.
    pub async fn notices(&self, call: &NoticeCall) -> Result<Notices, GoingDown> {
        let settle = async || self.store.send(Settle).await;
        self.records.commits().poll(call, settle).await
    }

    /// The next entries of this node's commit log, and its latest flushes.
    pub async fn log_page(&self, call: &NoticeCall) -> Result<LogAnswer, GoingDown> {
        let settle = async || self.store.send(Settle).await;
        let page = self.records.commits().page(call, settle).await?;
        Ok(LogAnswer::new(page, self.boards.flushes().latest()))
    }

    /// The ring in force, encoded.
    pub fn ring(&self) -> Result<Vec<u8>, KeeperError> {
        let view = self.view.load();
        let ring = view.ring.as_ref().ok_or(KeeperError::NoRing)?;
        encode_ring(ring).or(Err(KeeperError::NoRing))
    }

    /// Stops serving reads of a moving partition as its previous owner.
    pub async fn flip(&self, call: FlipCall) -> Result<Result<FlipReply, KeeperError>, GoingDown> {
        let Some(partition) = Partition::new(call.partition) else {
            return Ok(Ok(FlipReply::NotMoving));
        };
        let flip = Flip {
            epoch: call.epoch,
            partition,
            pulled: call.pulled,
        };
        self.ring_keeper.send(flip).await.or(Err(GoingDown))
    }

    /// A partition's digest.
    pub async fn digest(
        &self,
        call: PartitionCall,
    ) -> Result<Result<DigestReply, Fault>, GoingDown> {
        let Some(partition) = Partition::new(call.partition) else {
            return Ok(Err(Fault::NotOwner));
        };
        self.transfer_source
            .send(GiveDigest {
                epoch: call.epoch,
                partition,
            })
            .await
            .or(Err(GoingDown))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::actors::view::standing::{Standing, StandingPublisher};
    use crate::dynamo::fixture::id;
    use crate::dynamo::record::{Body, State, Wanted};
    use crate::dynamo::ring::OwnerSet;
    use crate::testing::fake::{key, state};
    use crate::testing::fake_node::{FakeNode, ring_of};

    /// 256 reads of a mebibyte each were more than a message may hold, and all of them failed.
    #[actix::test]
    async fn an_answer_holds_so_many_bytes_and_postpones_the_rest() {
        let node = FakeNode::new("a");
        node.install(ring_of(&[("a", "127.0.0.1:1")], &["a"], None))
            .await;
        let mut large: State = state(&[7]);
        let value = format!("\"{}\"", "x".repeat(MAX_REPLY_BYTES / 4));
        large.siblings[0].body = Body::Value(value.into());
        let names = ["1", "2", "3", "4", "5", "6"];
        for name in names {
            node.write(&key(name), &large).await;
        }
        let ops = names.map(|name| Op {
            key: key(name),
            set: OwnerSet::Current,
            left: Duration::from_secs(9),
            trace: None,
            room: None,
            has_allowance: false,
            claimant: None,
            action: Action::Read(Wanted::Whole),
        });
        let handle = node.peer_handle();
        let free = handle.traffic.batch_replies.room();
        for (unsent, fitting) in [(0, 4), (free - MAX_REPLY_BYTES / 2, 2), (free, 1)] {
            let _others = handle.traffic.batch_replies.charge(unsent);
            let batch = Batch {
                ahead: false,
                epoch: 5,
                ops: ops.to_vec(),
                confirmed: Vec::new(),
            };
            let reply = handle.batch(batch).await.unwrap();
            let (held, rest) = reply.results.split_at(fitting);
            assert!(
                held.iter()
                    .all(|one| matches!(one, Ok(Done::Read(Some(_)))))
            );
            assert!(rest.iter().all(|one| *one == Err(Fault::Postponed)));
        }
    }

    /// A copy of b's data directory has b's name, and all that b knows.
    #[actix::test]
    async fn a_caller_is_a_member_only_if_it_is_the_process_known_as_that() {
        let node = FakeNode::new("a");
        let members = [("a", "127.0.0.1:1"), ("b", "127.0.0.1:2")];
        node.install(ring_of(&members, &["a", "b"], None)).await;
        let (mut handle, standing) = (node.peer_handle(), StandingPublisher::default());
        handle.standing = standing.view();
        assert!(handle.recognises("b", Some(7)), "b was not heard yet");
        let mut confirmed = Standing::clone(&handle.standing.load());
        confirmed.processes.insert(id("b"), 7);
        standing.publish(confirmed);
        let rows = [
            ("b", Some(7), true),
            ("b", Some(8), false),
            ("b", None, false),
            ("new", Some(8), true),
        ];
        for (name, process_id, expected) in rows {
            assert_eq!(
                handle.recognises(name, process_id),
                expected,
                "{name}, {process_id:?}"
            );
        }
    }
}
