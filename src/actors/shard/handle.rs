//! Starts a node's part in the shard, and is the way to it from all threads.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix::dev::channel::channel;
use actix::{Addr, Recipient};
use bytes::Bytes;
use slog::Logger;
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;

use super::board::ShardBoard;
use super::entries::unpack;
pub use super::entries::{checkpoint_end, stored_effects};
use super::keeper::{ServeLink, ShardKeeper};
use super::links::{Dial, ExecutorDoor, LeaderLink, LinkPurpose, RosterDial};
use super::log_store::{LogStore, OpenedLog};
pub use super::log_writer::OnFatal;
use super::messages::{CallerEvent, Leadership, ShardEvent, ToReplica};
use super::replica::{
    AnswerVoter, GiveUpLead, ReadEntries, ReadLatestRows, RecoverShard, ReplicaParts, ShardReplica,
};
use super::report::ShardReport;
use super::saver::ShardSaver;
use crate::actors::peers::client::PeerClient;
use crate::actors::peers::duplex::{AcceptedDuplex, Duplex};
use crate::actors::store::store_keeper::SaveMeta;
use crate::actors::view::ring_view::RingView;
use crate::dynamo::node_id::NodeId;
use crate::shard::{LatestVote, ShardRoster, TOTALS, guest_notice};
use crate::storage::{EngineError, RowCursor, ShardLog, ShardRows};
use crate::threads::ActorThread;
use crate::wire::rounds::{CommittedEntries, EntriesQuery};

/// How long a stopping node waits for the next leader. It suffices for an election if the chosen voter does not answer.
const HAND_OVER_TIME: Duration = Duration::from_millis(1500);

/// What a node's part in the shard is made of.
pub struct ShardParts {
    pub log: Box<dyn ShardLog>,
    pub rows: Arc<dyn ShardRows>,
    pub saver: Addr<ShardSaver>,
    /// The store's metadata of the name [`META_SHARD`](crate::storage::META_SHARD).
    pub saved: Option<Bytes>,
    pub store: Recipient<SaveMeta>,
    /// Draws the id of a new replica.
    pub fresh_id: fn() -> u64,
    /// Tells the term of the choice that makes this node the master for Sentinel clients.
    pub master_term: Box<dyn Fn() -> Option<u64> + Send>,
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
    pub events: Recipient<ShardEvent>,
    pub callers: Recipient<CallerEvent>,
    pub thread: ActorThread,
}

/// A node's part in the shard. Cheap to clone.
#[derive(Debug, Clone)]
pub struct ShardHandle {
    pub(super) view: RingView,
    pub(super) board: ShardBoard,
    dial: RosterDial,
    door: ExecutorDoor,
    keeper: Addr<ShardKeeper>,
    /// It takes messages once the node knows the shard.
    replica: Addr<ShardReplica>,
}

impl ShardHandle {
    /// Starts the executor with its way to the replica, and then the rest.
    pub fn start(
        parts: ShardParts,
        executor: impl FnOnce(Recipient<ToReplica>) -> ExecutorEnds,
    ) -> Result<Self, EngineError> {
        let roster = parts.saved.as_deref().map(unpack).transpose();
        let roster = roster.map_err(|why| EngineError::Damaged(why.into()))?;
        let log = OpenedLog::new(
            parts.log,
            ((parts.fresh_id)(), parts.rows.get(TOTALS)?.is_some()),
            parts.recent_bytes,
            &parts.log_thread,
            parts.on_fatal.clone(),
        )?;
        let report = ShardReport {
            replica: log.note.replica,
            roster,
            ..ShardReport::default()
        };
        let board = ShardBoard::new(parts.view.load().me.clone(), report);
        let (address, mailbox) = channel(0);
        let replica = Addr::new(address);
        let executor = executor(replica.clone().recipient());
        let door = ExecutorDoor::new(executor.callers, executor.thread);
        let dial = RosterDial {
            dial: parts.dial,
            board: board.clone(),
        };
        let keeper = ShardKeeper {
            view: parts.view.clone(),
            store: parts.store,
            rows: parts.rows,
            board: board.clone(),
            dial: dial.clone(),
            listeners: BTreeMap::new(),
        };
        let keeper = parts.replica_thread.start(move || {
            let replica = ReplicaParts {
                store: LogStore::start(log, keeper.board.clone()),
                rows: keeper.rows.clone(),
                saver: parts.saver,
                executor: executor.events,
                board: keeper.board.clone(),
                view: keeper.view.clone(),
                dial: keeper.dial.clone(),
                floors: Rc::default(),
                copied_bytes: Cell::new(0),
                fresh_id: parts.fresh_id,
                master_term: parts.master_term,
                on_fatal: parts.on_fatal,
                logger: parts.logger,
            };
            actix::spawn(ShardReplica::serve(replica, mailbox));
            keeper
        });
        Ok(Self {
            view: parts.view,
            board,
            dial,
            door,
            keeper,
            replica,
        })
    }

    fn of_roster<T>(&self, read: impl FnOnce(&ShardRoster) -> T) -> Option<T> {
        self.board.own_now().roster.as_ref().map(read)
    }

    /// The leader, while this node hears from one. A receiver may miss a short gap within one term.
    pub fn leadership(&self) -> watch::Receiver<Option<Leadership>> {
        self.board.leadership()
    }

    /// The random id of the shard's generation. It is known before the first event or leader.
    pub fn id(&self) -> Option<u64> {
        self.of_roster(|it| it.era)
    }

    /// The number of times that the shard was recovered or restored.
    pub fn generation(&self) -> u64 {
        self.of_roster(|it| it.generation).unwrap_or(0)
    }

    /// The number of voters that commit an entry. It is 1 until the shard is founded.
    pub fn majority(&self) -> usize {
        self.of_roster(ShardRoster::majority).unwrap_or(1)
    }

    /// The nodes that have a replica. `None` until this node knows the shard.
    pub fn replica_nodes(&self) -> Option<Vec<NodeId>> {
        self.of_roster(|it| it.replicas().map(|(_, home)| home.node.clone()).collect())
    }

    /// Opens a link to a node's executor, on the calling thread. A link to this node uses no socket and no further thread.
    pub async fn connect(&self, peers: &PeerClient, node: &NodeId) -> Option<LeaderLink> {
        if *node == self.board.me {
            return Some(self.door.open());
        }
        let duplex = LinkPurpose::Caller
            .open(peers, &self.view, node, self.board.address_of(node))
            .await?;
        Some(LeaderLink::to_executor(
            duplex,
            node.clone(),
            self.board.clone(),
        ))
    }

    /// Opens a link to the leader through one of the other nodes that this node hears. `turn` chooses among them.
    pub async fn connect_by_detour(&self, peers: &PeerClient, turn: usize) -> Option<LeaderLink> {
        let mut heard = Vec::from_iter(self.board.reports().keys().cloned());
        heard.retain(|node| *node != self.board.me);
        let node = heard.get(turn.checked_rem(heard.len())?)?;
        let duplex = LinkPurpose::Detour
            .open(peers, &self.view, node, self.board.address_of(node))
            .await?;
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
        let reports = self.board.reports();
        (reports.iter()).any(|(node, report)| report.is_full && self.is_voter(node))
    }

    pub fn is_voter(&self, node: &NodeId) -> bool {
        self.of_roster(|it| it.voters.values().any(|home| home.node == *node)) == Some(true)
    }

    fn recover(&self, generation: u64) {
        if self.board.measured.borrow().has_backup {
            self.board.is_backup_accepted.send_replace(true);
        } else {
            self.replica.do_send(RecoverShard(generation));
        }
    }

    /// Asks a node to continue the shard of this generation from its replica alone. Returns whether it was reached.
    pub async fn recover_at(&self, node: &NodeId, generation: u64) -> bool {
        if *node == self.board.me {
            self.recover(generation);
            return true;
        }
        self.dial
            .to(node, LinkPurpose::Recovery { generation })
            .await
            .is_some()
    }

    /// If this node leads, it will send rows that have every write which was acknowledged before this call, or give up.
    pub fn latest_rows(&self) -> Option<oneshot::Receiver<RowCursor>> {
        self.board.own_now().leads?;
        let (answer, rows) = oneshot::channel();
        self.replica.do_send(ReadLatestRows(answer));
        Some(rows)
    }

    /// The next entries for a following backup. `None` unless this node leads.
    pub async fn committed_entries(&self, query: EntriesQuery) -> Option<CommittedEntries> {
        self.board.own_now().leads?;
        self.replica.send(ReadEntries(query)).await.ok()?
    }

    /// Serves a link that another node has opened.
    pub fn accept(&self, purpose: LinkPurpose, duplex: AcceptedDuplex) {
        match purpose {
            LinkPurpose::Reports => self.keeper.do_send(ServeLink::Reports(duplex)),
            LinkPurpose::Caller => self.door.serve(duplex),
            LinkPurpose::Detour => self.keeper.do_send(ServeLink::Detour(duplex)),
            LinkPurpose::Rows { replica } => self.keeper.do_send(ServeLink::Rows(replica, duplex)),
            LinkPurpose::Raft(greeting) => self.replica.do_send(AnswerVoter { greeting, duplex }),
            LinkPurpose::Recovery { generation } => self.recover(generation),
        }
    }

    /// Connects a caller of another site with the leader, for as long as this node hears that leader. `count` gets the size
    /// of each reply.
    pub async fn serve_guest(&self, duplex: Duplex, count: impl Fn(usize)) {
        let mut leadership = self.leadership();
        let Some(Leadership { node: leader, .. }) = leadership.borrow_and_update().clone() else {
            return;
        };
        let serving = async {
            let onward = if leader == self.board.me {
                self.door.open()
            } else {
                let onward = self.dial.to(&leader, LinkPurpose::Caller).await?;
                LeaderLink::to_executor(onward, leader, self.board.clone())
            };
            onward.requests.send(guest_notice());
            onward.serve_counting(duplex, count).await;
            Some(())
        };
        tokio::select! {
            biased;
            _ = serving => {}
            _ = leadership.changed() => {}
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
