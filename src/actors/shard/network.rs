//! Raft's calls between replicas. A replica has two links to each other one, so that no heartbeat or vote waits behind a
//! large entry. The calls on a link are answered in their order.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::rc::Rc;
use std::task::{Poll, ready};

use actix::{Message, Recipient};
use bytes::{Buf, Bytes};
use futures_util::future::{LocalBoxFuture, ready};
use futures_util::stream::{self, LocalBoxStream};
use futures_util::{FutureExt, Stream, StreamExt};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, ConflictHint, SnapshotResponse,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::SnapshotOf;
use openraft::{LogIdOptionExt, Raft, RaftNetworkFactory, RaftNetworkV2};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::unconstrained;
use tokio::time::sleep;

use super::entries::{EntryId, EntryParts, RaftTypes, RaftVote, unpack};
use super::feed::EntryFeed;
use super::history::KnownHistory;
use super::links::REDIAL_PAUSE;
use super::report::ReplicaFloor;
use crate::actors::peers::duplex::Duplex;
use crate::dynamo::node_id::NodeId;
use crate::shard::{ReplicaHome, ShardRoster, encoded};

/// A follower gets no further entries while it has this many calls or bytes to acknowledge.
const WINDOW_CALLS: usize = 64;
const WINDOW_BYTES: usize = 8 << 20;

pub(super) type ShardRaft = Raft<RaftTypes, EntryFeed>;
type AppendCall = AppendEntriesRequest<RaftTypes>;
type RaftAnswer<T> = Result<T, RPCError<RaftTypes>>;

/// What this process knows that the other replicas have synced, by their ids.
pub(super) type ReplicaFloors = Rc<RefCell<BTreeMap<u64, ReplicaFloor>>>;

/// Opens a link to the replica with this id on a node.
pub(super) type VoterDial = Rc<dyn Fn(&NodeId, u64) -> LocalBoxFuture<'static, Option<Duplex>>>;

/// The leader of a term no longer has the entries below `end`. The answer is whether this replica has them.
#[derive(Message, Serialize, Deserialize)]
#[rtype(result = "bool")]
pub(super) struct EntriesAreCut {
    pub(super) replica: u64,
    pub(super) term: u64,
    pub(super) end: u64,
}

#[derive(Serialize, Deserialize)]
enum RaftCall {
    /// The bodies of the entries follow it.
    Append {
        vote: RaftVote,
        after: Option<EntryId>,
        committed: Option<EntryId>,
        entries: Vec<EntryHead>,
    },
    PreVote(VoteRequest<RaftTypes>),
    Vote(VoteRequest<RaftTypes>),
    Transfer(TransferLeaderRequest<RaftTypes>),
    Cut(EntriesAreCut),
}

#[derive(Serialize, Deserialize)]
struct EntryHead {
    term: u64,
    kind: u8,
    bytes: usize,
}

#[derive(Serialize, Deserialize)]
enum AppendAnswer {
    Synced(Option<EntryId>),
    /// The follower lacks this entry. The others describe its log.
    Conflict(EntryId, Option<Vec<EntryId>>),
    HigherVote(RaftVote),
}

impl AppendAnswer {
    fn of(result: AppendResult<RaftTypes>) -> Self {
        match result {
            Ok(last) => Self::Synced(last),
            Err(AppendError::Conflict { log_id, hint }) => {
                Self::Conflict(log_id, hint.map(|hint| hint.log_ids))
            }
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }

    fn into_result(self) -> AppendResult<RaftTypes> {
        match self {
            Self::Synced(last) => Ok(last),
            Self::Conflict(log_id, known) => {
                let hint = known.map(ConflictHint::new);
                Err(AppendError::Conflict { log_id, hint })
            }
            Self::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
        }
    }
}

fn encode_append(call: &AppendCall) -> Vec<Bytes> {
    let parts: Vec<_> = call.entries.iter().map(EntryParts::of).collect();
    let heads = parts.iter().map(|entry| EntryHead {
        term: entry.term,
        kind: entry.kind,
        bytes: entry.body.len(),
    });
    let head = encoded(&RaftCall::Append {
        vote: call.vote,
        after: call.prev_log_id,
        committed: call.leader_commit,
        entries: heads.collect(),
    });
    let bodies = parts.into_iter().map(|entry| entry.body);
    std::iter::once(head).chain(bodies).collect()
}

/// A leader continues a history that this replica's rows are no part of.
#[derive(Message)]
#[rtype(result = "()")]
pub(super) struct HistoryDiffers;

/// The called end of the links of other replicas.
pub(super) struct RaftCallee {
    pub(super) raft: ShardRaft,
    pub(super) replica: Recipient<EntriesAreCut>,
    pub(super) on_difference: Recipient<HistoryDiffers>,
    pub(super) history: KnownHistory,
    /// Calls wait until it is true.
    pub(super) is_trusted: watch::Receiver<bool>,
}

/// Answers the calls of another replica until its link breaks.
pub(super) async fn answer_calls(callee: RaftCallee, duplex: Duplex) {
    let (received, mut calls) = mpsc::unbounded_channel();
    // Without a budget of Tokio's, each call reaches Raft when it is first polled, and so in its order.
    let answers = stream::poll_fn(|cx| calls.poll_recv(cx))
        .map(|call| unconstrained(answer(&callee, call)))
        .buffered(WINDOW_CALLS);
    let answers = answers.scan((), |(), answer| ready(answer.map(|it| vec![it])));
    let mut is_trusted = callee.is_trusted.clone();
    let trusted = is_trusted.wait_for(|it| *it).map(|_| answers);
    let mut receive = |call| received.send(call).unwrap_or_default();
    duplex
        .run(&mut std::pin::pin!(trusted.flatten_stream()), &mut receive)
        .await;
}

/// `None` closes the link.
async fn answer(callee: &RaftCallee, mut message: Bytes) -> Option<Bytes> {
    let raft = &callee.raft;
    Some(match rmp_serde::from_read((&mut message).reader()).ok()? {
        RaftCall::Cut(cut) => encoded(&callee.replica.send(cut).await.ok()?),
        RaftCall::Append {
            vote,
            after,
            committed,
            entries,
        } => {
            let entry = |(EntryHead { term, kind, bytes }, index)| {
                let body = (bytes <= message.len()).then(|| message.split_to(bytes))?;
                EntryParts { term, kind, body }.at(index).ok()
            };
            let entries = entries.into_iter().zip(after.next_index()..).map(entry);
            let call = AppendCall {
                vote,
                prev_log_id: after,
                leader_commit: committed,
                entries: entries.collect::<Option<_>>()?,
            };
            let log = after
                .into_iter()
                .chain(call.entries.iter().map(|it| it.log_id));
            if callee.history.excludes(vote, log) {
                callee.on_difference.do_send(HistoryDiffers);
                return None;
            }
            encoded(&AppendAnswer::of(raft.append_entries(call).await.ok()?))
        }
        RaftCall::PreVote(call) => encoded(&raft.pre_vote(call).await.ok()?),
        RaftCall::Vote(call) => encoded(&raft.vote(call).await.ok()?),
        RaftCall::Transfer(call) => encoded(&raft.handle_transfer_leader(call).await.ok()?),
    })
}

/// A link that is kept open. While it is broken, its calls fail.
#[derive(Clone)]
struct CallLink(mpsc::UnboundedSender<(Vec<Bytes>, oneshot::Sender<Bytes>)>);

impl CallLink {
    fn start(dial: VoterDial, node: NodeId, replica: u64) -> Self {
        let (link, mut calls) = mpsc::unbounded_channel();
        actix::spawn(async move {
            while !calls.is_closed() {
                if let Some(duplex) = dial(&node, replica).await {
                    let waiting = RefCell::new(VecDeque::<oneshot::Sender<Bytes>>::new());
                    let outgoing = stream::poll_fn(|cx| calls.poll_recv(cx));
                    let mut outgoing = outgoing.map(|(call, caller)| {
                        waiting.borrow_mut().push_back(caller);
                        call
                    });
                    let mut receive = |answer| {
                        if let Some(caller) = waiting.borrow_mut().pop_front() {
                            caller.send(answer).unwrap_or_default();
                        }
                    };
                    duplex.run(&mut outgoing, &mut receive).await;
                }
                let refused = stream::poll_fn(|cx| calls.poll_recv(cx));
                refused.take_until(sleep(REDIAL_PAUSE)).count().await;
            }
        });
        Self(link)
    }

    /// Sends the call at once.
    fn call<T: DeserializeOwned>(
        &self,
        call: Vec<Bytes>,
    ) -> impl Future<Output = RaftAnswer<T>> + Unpin + use<T> {
        let (caller, answer) = oneshot::channel();
        self.0.send((call, caller)).unwrap_or_default();
        answer.map(|answer| {
            let answer = answer.map_err(io::Error::other).and_then(|it| unpack(&it));
            answer.map_err(|why| RPCError::Unreachable(Unreachable::new(&why)))
        })
    }
}

/// The links to one replica.
#[derive(Clone)]
pub(super) struct VoterLinks {
    replica: u64,
    entries: CallLink,
    urgent: CallLink,
    floors: ReplicaFloors,
}

/// The links to the other replicas, by their ids.
#[derive(Clone)]
pub(super) struct ShardNetwork {
    dial: VoterDial,
    floors: ReplicaFloors,
    links: Rc<RefCell<BTreeMap<u64, VoterLinks>>>,
}

impl ShardNetwork {
    pub(super) fn new(dial: VoterDial, floors: ReplicaFloors) -> Self {
        let links = Rc::default();
        Self {
            dial,
            floors,
            links,
        }
    }

    fn links_to(&self, replica: u64, home: &ReplicaHome) -> VoterLinks {
        let link = || CallLink::start(self.dial.clone(), home.node.clone(), replica);
        let mut links = self.links.borrow_mut();
        let links = links.entry(replica).or_insert_with(|| VoterLinks {
            replica,
            entries: link(),
            urgent: link(),
            floors: self.floors.clone(),
        });
        links.clone()
    }

    /// Keeps links between the replicas of a roster open before Raft needs them. Others last while Raft uses them.
    pub(super) fn follow(&self, roster: &ShardRoster, me: u64) {
        self.links.borrow_mut().retain(|id, _| roster.has(*id));
        for (replica, home) in roster.replicas().filter(|it| roster.has(me) && it.0 != me) {
            self.links_to(replica, home);
        }
    }
}

#[expect(
    clippy::unused_async_trait_impl,
    reason = "the trait has async methods"
)]
impl RaftNetworkFactory<RaftTypes> for ShardNetwork {
    type Network = VoterLinks;

    async fn new_client(&mut self, replica: u64, home: &ReplicaHome) -> VoterLinks {
        self.links_to(replica, home)
    }

    async fn new_heartbeat_client(&mut self, replica: u64, home: &ReplicaHome) -> VoterLinks {
        let links = self.links_to(replica, home);
        let entries = links.urgent.clone();
        VoterLinks { entries, ..links }
    }
}

impl RaftNetworkV2<RaftTypes> for VoterLinks {
    type SnapshotData = ();

    async fn append_entries(
        &mut self,
        call: AppendCall,
        _: RPCOption,
    ) -> RaftAnswer<AppendResult<RaftTypes>> {
        let answer = self.entries.call(encode_append(&call)).await;
        answer.map(AppendAnswer::into_result)
    }

    /// Leaves out the calls that only announce a commit. The next entry or heartbeat announces it too.
    fn stream_append<S: Stream<Item = AppendCall> + Unpin + 'static>(
        &mut self,
        calls: S,
        _: RPCOption,
    ) -> LocalBoxFuture<'_, RaftAnswer<LocalBoxStream<'_, RaftAnswer<AppendResult<RaftTypes>>>>>
    {
        let mut calls = calls.fuse();
        let mut last_sent = None;
        let mut waiting = VecDeque::new();
        let mut bytes = 0;
        let answers = stream::poll_fn(move |cx| {
            while waiting.len() < WINDOW_CALLS
                && bytes < WINDOW_BYTES
                && let Poll::Ready(Some(call)) = calls.poll_next_unpin(cx)
            {
                let last = call.last_log_id();
                if last_sent.replace(last) != Some(last) {
                    let message = encode_append(&call);
                    let size: usize = message.iter().map(Bytes::len).sum();
                    bytes += size;
                    let term = call.vote.leader_id.term;
                    waiting.push_back((self.entries.call::<AppendAnswer>(message), size, term));
                }
            }
            let Some((answer, size, term)) = waiting.front_mut() else {
                return if calls.is_done() {
                    Poll::Ready(None)
                } else {
                    Poll::Pending
                };
            };
            let answer = ready!(answer.poll_unpin(cx));
            if let Ok(AppendAnswer::Synced(last)) = &answer {
                let mut floors = self.floors.borrow_mut();
                let floor = floors.entry(self.replica).or_default();
                floor.acknowledged = floor.acknowledged.max((*term, last.next_index()));
            }
            bytes -= *size;
            waiting.pop_front();
            Poll::Ready(Some(answer.map(AppendAnswer::into_result)))
        });
        ready(Ok(answers.boxed_local())).boxed_local()
    }

    async fn pre_vote(
        &mut self,
        call: VoteRequest<RaftTypes>,
        _: RPCOption,
    ) -> RaftAnswer<VoteResponse<RaftTypes>> {
        self.urgent
            .call(vec![encoded(&RaftCall::PreVote(call))])
            .await
    }

    async fn vote(
        &mut self,
        call: VoteRequest<RaftTypes>,
        _: RPCOption,
    ) -> RaftAnswer<VoteResponse<RaftTypes>> {
        self.urgent.call(vec![encoded(&RaftCall::Vote(call))]).await
    }

    async fn transfer_leader(
        &mut self,
        call: TransferLeaderRequest<RaftTypes>,
        _: RPCOption,
    ) -> RaftAnswer<TransferLeaderResponse<RaftTypes>> {
        self.urgent
            .call(vec![encoded(&RaftCall::Transfer(call))])
            .await
    }

    /// Sends no data. Raft repeats the call until the replica has copied the rows.
    async fn full_snapshot(
        &mut self,
        vote: RaftVote,
        snapshot: SnapshotOf<RaftTypes, ()>,
        _: impl Future<Output = ReplicationClosed> + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<RaftTypes>, StreamingError<RaftTypes>> {
        let cut = RaftCall::Cut(EntriesAreCut {
            replica: self.replica,
            term: vote.leader_id.term,
            end: snapshot.meta.last_log_id.next_index(),
        });
        if matches!(self.entries.call(vec![encoded(&cut)]).await, Ok(true)) {
            return Ok(SnapshotResponse::new(vote));
        }
        let why = io::Error::other("the replica lacks entries that were cut");
        Err(StreamingError::Unreachable(Unreachable::new(&why)))
    }
}
