//! Starts a node's part in the shard, and is the way to it from all threads.

use std::time::Duration;

use actix::dev::channel::channel;
use actix::{Addr, Recipient};
use bytes::Bytes;
use slog::Logger;
use tokio::sync::watch;
use tokio::time::timeout;

use super::board::ShardBoard;
use super::entries::unpack;
use super::founding::{ShardReport, ShardVoters};
use super::keeper::{ServeLink, ShardKeeper};
use super::links::{Dial, ExecutorDoor, LeaderLink, LinkPurpose};
use super::log_store::OpenedLog;
pub use super::log_writer::OnFatal;
use super::messages::{CallerEvent, Leadership, ShardEvent, ToReplica};
use super::replica::{AnswerVoter, GiveUpLead, ReplicaParts, ShardReplica};
use crate::actors::peers::client::PeerClient;
use crate::actors::peers::duplex::AcceptedDuplex;
use crate::actors::store::store_keeper::SaveMeta;
use crate::actors::view::ring_view::RingView;
use crate::dynamo::node_id::NodeId;
use crate::shard::LatestVote;
use crate::storage::{EngineError, ShardLog};
use crate::threads::ActorThread;

/// How long a stopping node waits for the next leader. It suffices for an election if the chosen voter does not answer.
const HAND_OVER_TIME: Duration = Duration::from_millis(1500);

/// What a node's part in the shard is made of.
pub struct ShardParts {
    pub log: Box<dyn ShardLog>,
    /// The store's metadata of the name [`META_SHARD`](crate::storage::META_SHARD).
    pub saved: Option<Bytes>,
    pub store: Recipient<SaveMeta>,
    /// A random number, which becomes the id of a new log.
    pub fresh_id: u64,
    /// The memory for the latest entries.
    pub recent_bytes: usize,
    pub view: RingView,
    pub dial: Dial,
    /// The thread of Raft and of the links between voters.
    pub replica_thread: ActorThread,
    /// The thread that waits for the disk.
    pub log_thread: ActorThread,
    pub on_fatal: OnFatal,
    pub logger: Logger,
}

/// A started executor.
pub struct ExecutorEnds {
    /// The place of its checkpoint. Its first entry is the one after it.
    pub checkpoint: Option<Bytes>,
    pub events: Recipient<ShardEvent>,
    pub callers: Recipient<CallerEvent>,
    pub thread: ActorThread,
}

/// A node's part in the shard. Cheap to clone.
#[derive(Debug, Clone)]
pub struct ShardHandle {
    view: RingView,
    board: ShardBoard,
    door: ExecutorDoor,
    keeper: Addr<ShardKeeper>,
    /// Its mailbox is closed on a node that is no voter.
    replica: Addr<ShardReplica>,
}

impl ShardHandle {
    /// Starts the executor with its way to the replica, and then the rest.
    pub fn start(
        parts: ShardParts,
        executor: impl FnOnce(Recipient<ToReplica>) -> ExecutorEnds,
    ) -> Result<Self, EngineError> {
        let voters = parts.saved.as_deref().map(unpack).transpose();
        let voters = voters.map_err(|why| EngineError::Damaged(why.into()))?;
        let log = OpenedLog::new(
            parts.log,
            parts.fresh_id,
            parts.recent_bytes,
            &parts.log_thread,
            parts.on_fatal.clone(),
        )?;
        let report = ShardReport {
            replica: log.note.replica,
            voters,
            ..ShardReport::default()
        };
        let board = ShardBoard::new(parts.view.load().me.clone(), report);
        let (address, mailbox) = channel(0);
        let replica = Addr::new(address);
        let executor = executor(replica.clone().recipient());
        let door = ExecutorDoor::new(executor.callers, executor.thread);
        let unstarted = ReplicaParts {
            log,
            checkpoint: executor.checkpoint,
            executor: executor.events,
            board: board.clone(),
            dial: parts.dial,
            on_fatal: parts.on_fatal,
            logger: parts.logger,
        };
        let view = parts.view.clone();
        let keeper = || ShardKeeper::new(view, parts.store, unstarted, mailbox);
        Ok(Self {
            keeper: parts.replica_thread.start(keeper),
            view: parts.view,
            board,
            door,
            replica,
        })
    }

    /// The leader, while this node hears from one. A receiver may miss a short gap within one term.
    pub fn leadership(&self) -> watch::Receiver<Option<Leadership>> {
        self.board.leadership()
    }

    /// The shard's random id. It is known before the first event or leader.
    pub fn id(&self) -> Option<u64> {
        let own = self.board.own_now();
        own.voters.as_ref().map(ShardVoters::id)
    }

    /// The number of voters that commit an entry. It is 1 until the shard is founded.
    pub fn majority(&self) -> usize {
        let own = self.board.own_now();
        own.voters.as_ref().map_or(0, |it| it.0.len()) / 2 + 1
    }

    /// Opens a link to a node's executor, on the calling thread. A link to this node uses no socket and no further thread.
    pub async fn connect(&self, peers: &PeerClient, node: &NodeId) -> Option<LeaderLink> {
        if *node == self.board.me {
            return Some(self.door.open());
        }
        let duplex = LinkPurpose::Caller.open(peers, &self.view, node).await?;
        Some(LeaderLink::to_executor(
            duplex,
            node.clone(),
            self.board.clone(),
        ))
    }

    /// Opens a link to the leader through one of the other voters that this node hears. `turn` chooses among them.
    pub async fn connect_by_detour(&self, peers: &PeerClient, turn: usize) -> Option<LeaderLink> {
        let mut heard = Vec::from_iter(self.board.reports().keys().cloned());
        heard.retain(|node| *node != self.board.me);
        let node = heard.get(turn.checked_rem(heard.len())?)?;
        let duplex = LinkPurpose::Detour.open(peers, &self.view, node).await?;
        Some(LeaderLink::over(duplex))
    }

    /// This node's vote, if it is a voter.
    pub fn vote(&self) -> Option<LatestVote> {
        self.board.own_now().vote()
    }

    /// Whether this replica and that voter are a majority, and neither has voted after this term.
    pub fn is_majority_with(&self, other: LatestVote, term: u64) -> bool {
        self.board.own_now().is_majority_with(other, term)
    }

    /// Whether a voter has reported a full disk.
    pub fn is_full(&self) -> bool {
        self.board.reports().values().any(|report| report.is_full)
    }

    pub fn is_voter(&self, node: &NodeId) -> bool {
        let own = self.board.own_now();
        (own.voters.as_ref()).is_some_and(|it| it.0.contains_key(node))
    }

    /// The voters that are silent or have lost their replicas. Before the shard is founded, the silent members.
    pub fn silent(&self) -> Vec<NodeId> {
        let voters = self.board.own_now().voters.clone();
        let reports = self.board.reports();
        let Some(ShardVoters(mut voters)) = voters else {
            let view = self.view.load();
            let members = view.ring.iter().flat_map(|ring| &ring.members);
            let silent = members.filter(|member| !reports.contains_key(&member.id));
            return silent.map(|member| member.id.clone()).collect();
        };
        voters.retain(|node, replica| reports.get(node).is_none_or(|it| it.replica != *replica));
        voters.into_keys().collect()
    }

    /// Serves a link that another node has opened.
    pub fn accept(&self, purpose: LinkPurpose, duplex: AcceptedDuplex) {
        match purpose {
            LinkPurpose::Reports => self.keeper.do_send(ServeLink::Reports(duplex)),
            LinkPurpose::Caller => self.door.serve(duplex),
            LinkPurpose::Detour => self.keeper.do_send(ServeLink::Detour(duplex)),
            LinkPurpose::Raft { shard, replica } => self.replica.do_send(AnswerVoter {
                shard,
                replica,
                duplex,
            }),
        }
    }

    /// Makes another voter the leader, if this node leads and one can take over. This node goes on voting and forwarding.
    pub async fn hand_over(&self) {
        let mut leadership = self.leadership();
        let is_other =
            |it: &Option<Leadership>| it.as_ref().is_some_and(|it| it.node != self.board.me);
        let handing_over = async {
            if self.id().is_some() && self.replica.send(GiveUpLead).await == Ok(true) {
                let _closed = leadership.wait_for(is_other).await;
            }
        };
        (timeout(HAND_OVER_TIME, handing_over).await).unwrap_or_default();
    }
}
