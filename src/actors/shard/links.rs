//! The purposes of a shard's links between nodes, and a caller's link to an executor.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use actix::Recipient;
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use futures_util::{StreamExt, stream};
use tokio::sync::mpsc;

use super::board::ShardBoard;
use super::messages::CallerEvent;
use super::report::ReplicaFloor;
use crate::actors::peers::client::{PeerClient, To};
use crate::actors::peers::duplex::{AcceptedDuplex, Duplex};
use crate::actors::view::ring_view::RingView;
use crate::dynamo::node_id::NodeId;
use crate::threads::ActorThread;

/// The pause before a broken link is opened again.
pub(super) const REDIAL_PAUSE: Duration = Duration::from_millis(200);

const PATH: &str = "/peer/v1/shard/";

/// Opens a link to a node, on the calling thread. The address is for a node that is no member of the ring.
pub type Dial = Arc<
    dyn Fn(NodeId, Option<String>, LinkPurpose) -> LocalBoxFuture<'static, Option<Duplex>>
        + Send
        + Sync,
>;

/// Also reaches the former members that still have a replica.
#[derive(Clone)]
pub(super) struct RosterDial {
    pub(super) dial: Dial,
    pub(super) board: ShardBoard,
}

impl RosterDial {
    pub(super) fn to(
        &self,
        node: &NodeId,
        purpose: LinkPurpose,
    ) -> LocalBoxFuture<'static, Option<Duplex>> {
        (self.dial)(node.clone(), self.board.address_of(node), purpose)
    }
}

impl std::fmt::Debug for RosterDial {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("RosterDial")
    }
}

/// What one replica tells another when it opens a link for Raft's calls.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RaftGreeting {
    pub(super) shard: u64,
    pub(super) generation: u64,
    pub(super) from: u64,
    /// Any other replica closes the link.
    pub(super) to: u64,
    pub(super) floor: ReplicaFloor,
}

/// What a link is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LinkPurpose {
    /// The called node sends its report whenever that changes.
    Reports,
    /// A worker calls the executor.
    Caller,
    /// A worker that hears no leader calls the one that the called node hears. Without one, that node closes the link.
    Detour,
    Raft(RaftGreeting),
    /// A replica copies the rows of the one with this id.
    Rows {
        replica: u64,
    },
    /// An operator continues the shard from the called node's replica, unless that has left this generation.
    Recovery {
        generation: u64,
    },
}

impl LinkPurpose {
    /// The purpose that the path of an upgrade names.
    pub fn of_path(path: &str) -> Option<Self> {
        let mut parts = path.strip_prefix(PATH)?.split('/');
        let name = parts.next()?;
        let numbers: Vec<u64> = parts.map(|it| it.parse().ok()).collect::<Option<_>>()?;
        Some(match (name, &numbers[..]) {
            ("reports", []) => Self::Reports,
            ("caller", []) => Self::Caller,
            ("detour", []) => Self::Detour,
            ("rows", &[replica]) => Self::Rows { replica },
            ("recovery", &[generation]) => Self::Recovery { generation },
            ("raft", &[shard, generation, from, to, term, end, kept]) => Self::Raft(RaftGreeting {
                shard,
                generation,
                from,
                to,
                floor: ReplicaFloor {
                    acknowledged: (term, end),
                    kept,
                },
            }),
            _ => return None,
        })
    }

    fn path(self) -> String {
        match self {
            Self::Reports => format!("{PATH}reports"),
            Self::Caller => format!("{PATH}caller"),
            Self::Detour => format!("{PATH}detour"),
            Self::Rows { replica } => format!("{PATH}rows/{replica}"),
            Self::Recovery { generation } => format!("{PATH}recovery/{generation}"),
            Self::Raft(RaftGreeting {
                shard,
                generation,
                from,
                to,
                floor,
            }) => {
                let ReplicaFloor {
                    acknowledged: (term, end),
                    kept,
                } = floor;
                format!("{PATH}raft/{shard}/{generation}/{from}/{to}/{term}/{end}/{kept}")
            }
        }
    }

    /// Opens such a link to a node. `former` is its address if this node knows it neither as a member nor as a parting one.
    pub async fn open(
        self,
        peers: &PeerClient,
        view: &RingView,
        node: &NodeId,
        former: Option<String>,
    ) -> Option<Duplex> {
        let view = view.load();
        let ring = view.ring.as_ref()?;
        let mut known = ring.members.iter().chain(&view.parting);
        let member = known.find(|member| member.id == *node);
        let address = member.map(|it| &it.addresses.peer).or(former.as_ref())?;
        let to = To::node(Some(ring.cluster), node);
        Duplex::open(peers, address, &self.path(), to).await
    }
}

/// A worker's link to an executor. Messages are ordered, and have up to 160 MiB. Dropping it closes the link.
#[derive(Debug)]
pub struct LeaderLink {
    pub requests: LinkSender,
    /// It ends when the link breaks.
    pub replies: mpsc::UnboundedReceiver<Bytes>,
}

/// The sending half of a [`LeaderLink`].
#[derive(Debug)]
pub struct LinkSender(LinkTarget);

#[derive(Debug)]
enum LinkTarget {
    Local(u64, Recipient<CallerEvent>),
    Remote(mpsc::UnboundedSender<Bytes>),
}

impl LinkSender {
    /// Never waits. A broken link drops the message.
    pub fn send(&self, message: Bytes) {
        match &self.0 {
            LinkTarget::Local(link, executor) => {
                let link = *link;
                executor.do_send(CallerEvent::Received { link, message });
            }
            LinkTarget::Remote(requests) => requests.send(message).unwrap_or_default(),
        }
    }
}

impl Drop for LinkSender {
    fn drop(&mut self) {
        if let LinkTarget::Local(link, executor) = &self.0 {
            executor.do_send(CallerEvent::Closed { link: *link });
        }
    }
}

impl LeaderLink {
    /// A link to another node, which runs on the calling thread.
    pub fn over(duplex: Duplex) -> Self {
        let (requests, outgoing) = mpsc::unbounded_channel();
        let (received, replies) = mpsc::unbounded_channel();
        let receive = move |reply| received.send(reply).unwrap_or_default();
        actix::spawn(relay(duplex, (outgoing, drop), receive));
        let requests = LinkSender(LinkTarget::Remote(requests));
        Self { requests, replies }
    }

    /// The same for a link straight to the executor. A busy one sends no keep-alive, but its node still sends reports.
    pub(super) fn to_executor(duplex: Duplex, node: NodeId, board: ShardBoard) -> Self {
        Self::over(duplex.excusing(move || board.reports().contains_key(&node)))
    }

    /// Connects a caller on another node with the executor, until either closes the link.
    pub(super) async fn serve(self, duplex: Duplex) {
        self.serve_counting(duplex, drop).await;
    }

    /// The same, and gives `count` the size of each reply.
    pub(super) async fn serve_counting(self, duplex: Duplex, count: impl Fn(usize)) {
        let Self { requests, replies } = self;
        relay(duplex, (replies, count), |request| requests.send(request)).await;
    }
}

/// Opens links to this node's executor.
#[derive(Debug, Clone)]
pub(super) struct ExecutorDoor {
    executor: Recipient<CallerEvent>,
    thread: ActorThread,
    links: Arc<AtomicU64>,
}

impl ExecutorDoor {
    pub(super) fn new(executor: Recipient<CallerEvent>, thread: ActorThread) -> Self {
        Self {
            executor,
            thread,
            links: Arc::default(),
        }
    }

    /// Serves another node's caller on the executor's thread, so that its messages wake no further thread.
    pub(super) fn serve(&self, accepted: AcceptedDuplex) {
        let door = self.clone();
        self.thread.run(move || {
            if let Some(duplex) = accepted() {
                actix::spawn(door.open().serve(duplex));
            }
        });
    }

    pub(super) fn open(&self) -> LeaderLink {
        let link = self.links.fetch_add(1, Ordering::Relaxed);
        let (sender, replies) = mpsc::unbounded_channel();
        self.executor.do_send(CallerEvent::Opened {
            link,
            replies: sender,
        });
        let requests = LinkSender(LinkTarget::Local(link, self.executor.clone()));
        LeaderLink { requests, replies }
    }
}

async fn relay(
    duplex: Duplex,
    (mut outgoing, count): (mpsc::UnboundedReceiver<Bytes>, impl Fn(usize)),
    mut receive: impl FnMut(Bytes),
) {
    let mut outgoing = stream::poll_fn(|cx| outgoing.poll_recv(cx))
        .inspect(|it| count(it.len()))
        .map(|message| vec![message]);
    duplex.run(&mut outgoing, &mut receive).await;
}
