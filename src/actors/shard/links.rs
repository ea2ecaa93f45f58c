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
use crate::actors::peers::client::{PeerClient, To};
use crate::actors::peers::duplex::{AcceptedDuplex, Duplex};
use crate::actors::view::ring_view::RingView;
use crate::dynamo::node_id::NodeId;
use crate::threads::ActorThread;

/// The pause before a broken link is opened again.
pub(super) const REDIAL_PAUSE: Duration = Duration::from_millis(200);

const PATH: &str = "/peer/v1/shard/";

/// Opens a link to a node, on the calling thread.
pub type Dial =
    Arc<dyn Fn(NodeId, LinkPurpose) -> LocalBoxFuture<'static, Option<Duplex>> + Send + Sync>;

/// What a link is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LinkPurpose {
    /// The called node sends its report whenever that changes.
    Reports,
    /// A worker calls the executor.
    Caller,
    /// A worker that hears no leader calls the one that the called node hears. Without one, that node closes the link.
    Detour,
    /// A voter calls the replica with this id. Any other replica closes the link.
    Raft { shard: u64, replica: u64 },
}

impl LinkPurpose {
    /// The purpose that the path of an upgrade names.
    pub fn of_path(path: &str) -> Option<Self> {
        match path.strip_prefix(PATH)? {
            "reports" => Some(Self::Reports),
            "caller" => Some(Self::Caller),
            "detour" => Some(Self::Detour),
            other => {
                let (shard, replica) = other.strip_prefix("raft/")?.split_once('/')?;
                Some(Self::Raft {
                    shard: shard.parse().ok()?,
                    replica: replica.parse().ok()?,
                })
            }
        }
    }

    fn path(self) -> String {
        match self {
            Self::Reports => format!("{PATH}reports"),
            Self::Caller => format!("{PATH}caller"),
            Self::Detour => format!("{PATH}detour"),
            Self::Raft { shard, replica } => format!("{PATH}raft/{shard}/{replica}"),
        }
    }

    /// Opens such a link to a member of the ring.
    pub async fn open(self, peers: &PeerClient, view: &RingView, node: &NodeId) -> Option<Duplex> {
        let ring = view.load().ring.clone()?;
        let address = &ring.member(node)?.addresses.peer;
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
    /// A link to another node's executor, which runs on the calling thread.
    pub(super) fn over(duplex: Duplex) -> Self {
        let (requests, outgoing) = mpsc::unbounded_channel();
        let (received, replies) = mpsc::unbounded_channel();
        let receive = move |reply| received.send(reply).unwrap_or_default();
        actix::spawn(relay(duplex, outgoing, receive));
        let requests = LinkSender(LinkTarget::Remote(requests));
        Self { requests, replies }
    }

    /// The same for a link straight to the executor. A busy one sends no keep-alive, but its node still sends reports.
    pub(super) fn to_executor(duplex: Duplex, node: NodeId, board: ShardBoard) -> Self {
        Self::over(duplex.excusing(move || board.reports().contains_key(&node)))
    }

    /// Connects a caller on another node with the executor, until either closes the link.
    pub(super) async fn serve(self, duplex: Duplex) {
        let Self { requests, replies } = self;
        relay(duplex, replies, |request| requests.send(request)).await;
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
    mut outgoing: mpsc::UnboundedReceiver<Bytes>,
    mut receive: impl FnMut(Bytes),
) {
    let mut outgoing = stream::poll_fn(|cx| outgoing.poll_recv(cx)).map(|message| vec![message]);
    duplex.run(&mut outgoing, &mut receive).await;
}
