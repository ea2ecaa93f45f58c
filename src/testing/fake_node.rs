//! The parts of a node over an engine in memory.

mod wire;

pub(crate) use wire::{CONTINUE, Call, Wire};

use crate::dynamo::membership::rollback_detection::Boot;
use std::sync::Arc;
use std::time::Duration;

use actix::{Actor, Addr};
use actix_web::{App, HttpServer, dev::ServerHandle, web};
use bytes::Bytes;
use tokio::sync::mpsc;

use crate::actors::handles::cluster_query::ClusterQuery;
use crate::actors::handles::peer_handle::PeerHandle;
use crate::actors::peers::client::PeerClient;
use crate::actors::replication::anti_entropy::AntiEntropy;
use crate::actors::replication::handoff::Handoff;
use crate::actors::replication::key_puller::KeyPuller;
use crate::actors::replication::reaper::Reaper;
use crate::actors::replication::remover::Remover;
use crate::actors::replication::retired_partitions::{self, RetiredPartitions};
use crate::actors::replication::transfer_source::TransferSource;
use crate::actors::requests::replica_router::Quorums;
use crate::actors::ring::lifecycle::{Lifecycle, LifecycleParts, StoredLifecycle};
use crate::actors::ring::node_context::NodeContext;
use crate::actors::ring::ring_keeper::RingKeeper;
use crate::actors::store::key_scanner::KeyScanner;
use crate::actors::store::local_reader::LocalRecords;
use crate::actors::store::store_keeper::{StoreKeeper, StoreParts};
use crate::actors::view::background::tests::background;
use crate::actors::view::boards::NodeBoards;
use crate::actors::view::cluster_time::ClusterTime;
use crate::actors::view::replica::{ReplicaContext, ReplicaWrite};
use crate::actors::view::ring_view::{InstallRing, RingPublisher, RingView, View};
use crate::actors::view::standing::StandingPublisher;
use crate::dynamo::fixture::{id, owned_by};
use crate::dynamo::key::Key;
use crate::dynamo::membership::lifecycle::{Expect, Me, Permission, Refusal};
use crate::dynamo::record::State;
use crate::dynamo::ring::{ClusterId, MemberNumber, OwnerSet, Ring};
use crate::http::peer_api;
use crate::security::peers::{ClusterKeys, PeerIdentity};
use crate::security::secret::Secret;
use crate::security::watched::Watched;
use crate::storage::{Durability, Engine, Identity, MemoryEngine, Place};
use crate::testing::fake::{member, quiet};
use crate::testing::fake_engine::FakeEngine;
use crate::wire::state::{decode_state, encode_state};

/// The timeout for an event that must happen.
pub(crate) const PATIENCE: Duration = Duration::from_secs(10);

pub(crate) fn proof() -> PeerIdentity {
    let secret = Secret::from(b"the secret of the tests".as_slice());
    PeerIdentity::new(Watched::fixed(ClusterKeys::plain(vec![secret])))
}

/// A ring at epoch 5 in which every partition has these owners; members by name, with addresses.
pub(crate) fn ring_of(
    members: &[(&str, &str)],
    owners: &[&str],
    incoming: Option<&[&str]>,
) -> Ring {
    let mut ring = owned_by(owners, incoming);
    ring.members = members.iter().map(|(n, peer)| member(n, peer)).collect();
    ring
}

/// A node without its client API.
pub(crate) struct FakeNode {
    pub(crate) engine: Arc<MemoryEngine>,
    pub(crate) records: LocalRecords,
    pub(crate) view: RingView,
    pub(crate) store: Addr<StoreKeeper>,
    pub(crate) ring_keeper: Addr<RingKeeper>,
    lifecycle: Addr<Lifecycle>,
    /// Receives the lifecycle's reason to exit.
    pub(crate) exit: mpsc::Receiver<Refusal>,
}

fn start_store(
    over: &Arc<dyn Engine>,
    records: &LocalRecords,
    view: &RingView,
) -> (Identity, Addr<StoreKeeper>) {
    let mut random = 7;
    let mut random = move || {
        random += 1;
        random
    };
    let (identity, _) =
        Identity::begin(&**over, Durability::Always, Place::default(), &mut random).unwrap();
    let store = StoreKeeper::start(StoreParts {
        engine: over.clone(),
        records: records.clone(),
        view: view.clone(),
        boards: NodeBoards::default(),
        identity,
        hint_bytes: 1 << 20,
        random: Box::new(random),
        run_script: |_, _, _| Ok(bytes::Bytes::new()),
        on_fatal: Box::new(|why| panic!("{why}")),
        log: quiet(),
    });
    (identity, store.unwrap())
}

impl FakeNode {
    /// Starts on what the engine holds.
    pub(crate) fn start(name: &str, engine: Arc<MemoryEngine>) -> Self {
        Self::start_as(View::without_ring(id(name)), engine)
    }

    /// Starts with this initial view, on what the engine holds.
    pub(crate) fn start_as(first: View, engine: Arc<MemoryEngine>) -> Self {
        Self::start_over(first, engine.clone(), engine)
    }

    /// The same, but the actors reach the engine through a wrapper.
    #[expect(
        clippy::needless_pass_by_value,
        reason = "callers make it for this alone"
    )]
    pub(crate) fn start_over(
        first: View,
        engine: Arc<MemoryEngine>,
        over: Arc<dyn Engine>,
    ) -> Self {
        let name = first.me.to_string();
        let publisher = RingPublisher::new(first);
        let view = publisher.view();
        let records = LocalRecords::new(over.clone(), quiet());
        let (identity, store) = start_store(&over, &records, &view);
        let keeper = RingKeeper::restore(
            &*over,
            identity.cluster,
            publisher,
            1,
            store.clone(),
            quiet(),
        )
        .unwrap();
        let ring_keeper = keeper.start();
        let (exit, refusals) = mpsc::channel(1);
        let around = || context((&view, &records), &store, &ring_keeper);
        let parts = LifecycleParts {
            shard: None,
            seeds: Vec::new(),
            permitted: Permission::ALL,
            dice: || 4,
            exit,
        };
        let me = Me {
            member: member(&name, "127.0.0.1:1"),
            seeds: 0,
            expect: Expect::JoinOnly,
            replicas: 3,
            cluster: ClusterId(1),
            fresh: false,
            auto_commit: true,
            newest: crate::dynamo::ring::Level::NEWEST,
        };
        let own = Boot {
            number: identity.boot,
            process_id: 1,
        };
        let past = StoredLifecycle::restore(&*over, own, quiet()).unwrap();
        let standing = Lifecycle::new(
            around(),
            me,
            None,
            past,
            StandingPublisher::default(),
            parts,
        );
        Self {
            engine,
            records,
            view,
            store,
            ring_keeper,
            lifecycle: standing.start(),
            exit: refusals,
        }
    }

    /// A new node.
    pub(crate) fn new(name: &str) -> Self {
        Self::start(name, Arc::default())
    }

    /// A new node whose commits can be held up.
    pub(crate) fn over(name: &str, engine: &Arc<FakeEngine>) -> Self {
        let first = View::without_ring(id(name));
        Self::start_over(first, engine.inner.clone(), engine.clone())
    }

    pub(crate) async fn install(&self, ring: Ring) {
        let epoch = ring.epoch;
        let installed = self.ring_keeper.send(InstallRing(ring)).await.unwrap();
        assert_eq!(installed, Ok(epoch));
    }

    /// Merges a state into the record, durably.
    pub(crate) async fn write(&self, key: &Key, state: &State) {
        self.merge(OwnerSet::Current, key, state).await;
    }

    /// Merges a state into the hint for the member of this number, durably.
    pub(crate) async fn keep(&self, number: u16, key: &Key, state: &State) {
        let set = OwnerSet::Fallback(MemberNumber(number));
        self.merge(set, key, state).await;
    }

    /// Like [`Self::keep`], but returns in the middle of the commit. Dropping the result ends it.
    pub(crate) async fn begin_to_keep(
        &self,
        engine: &FakeEngine,
        number: u16,
        (key, state): (&Key, &State),
    ) -> impl Sized + use<> {
        let (mut commits, let_on) = engine.hold_commits();
        let set = OwnerSet::Fallback(MemberNumber(number));
        let reply = self.store.send(self.replica_write(set, key, state));
        // The lifecycle commits its boot number at any time.
        while commits.recv().await == Some(0) {
            let_on.send(()).unwrap();
        }
        (let_on, reply)
    }

    async fn merge(&self, set: OwnerSet, key: &Key, state: &State) {
        let written = self.store.send(self.replica_write(set, key, state)).await;
        assert_eq!(written.unwrap(), Ok(()));
    }

    fn replica_write(&self, set: OwnerSet, key: &Key, state: &State) -> ReplicaWrite {
        let context = ReplicaContext {
            epoch: self.view.load().epoch(),
            set,
            deadline: tokio::time::Instant::now() + PATIENCE,
            trace: None,
            room: None,
            has_allowance: false,
            claimant: None,
        };
        let (key, state) = (key.clone(), encode_state(state));
        ReplicaWrite {
            key,
            state,
            context,
        }
    }

    /// What the node holds of a key.
    pub(crate) fn state(&self, key: &Key) -> Option<State> {
        let held = self.records.peek(key).unwrap();
        held.map(|bytes| decode_state(&bytes).unwrap())
    }

    /// What the engine holds under a name.
    pub(crate) fn meta(&self, name: &'static str) -> Option<Bytes> {
        self.engine.meta(name).unwrap()
    }

    /// What its background actors work with.
    pub(crate) fn context(&self) -> NodeContext {
        context((&self.view, &self.records), &self.store, &self.ring_keeper)
    }

    /// An anti-entropy actor with this pause between rounds.
    pub(crate) fn entropy(&self, pause: Duration) -> AntiEntropy {
        AntiEntropy::new(self.context()).every(pause)
    }

    /// A reaper that answers and does not sweep by itself.
    pub(crate) fn reaper(&self, grace: Duration) -> Reaper {
        Reaper::new(self.context(), grace).every(PATIENCE * 100)
    }

    pub(crate) fn peer_handle(&self) -> PeerHandle {
        self.peer_handle_with(PATIENCE * 100)
    }

    fn peer_handle_with(&self, grace: Duration) -> PeerHandle {
        let time = ClusterTime::default();
        PeerHandle {
            channels: crate::actors::channels::hub::ChannelHub::new(0),
            sentinel: None,
            shard: None,
            boards: self.context().boards,
            traffic: std::sync::Arc::default(),
            reaper: self.reaper(grace).start(),
            entropy: self.entropy(PATIENCE * 100).start(),
            proof: proof(),
            view: self.view.clone(),
            standing: StandingPublisher::default().view(),
            records: self.records.clone(),
            scanner: KeyScanner::new(self.records.clone(), self.view.clone(), time).start(),
            store: self.store.clone(),
            transfer_source: TransferSource(self.context()).start(),
            ring_keeper: self.ring_keeper.clone(),
            lifecycle: self.lifecycle.clone(),
            mover: None,
            remover: Remover(self.context()).start(),
            puller: KeyPuller::new(self.context()).start(),
            cluster_query: self.cluster_query(),
            log: quiet(),
        }
    }

    /// The actor for operators' queries of all members.
    pub(crate) fn cluster_query(&self) -> Addr<ClusterQuery> {
        let past = retired_partitions::QuarantineHistory::default();
        // Its rounds must not remove what a slow test still looks at.
        let old_copies = RetiredPartitions::new(self.context(), PATIENCE * 100, past);
        let handoff = Handoff::new(self.context(), self.lifecycle.clone().recipient());
        ClusterQuery::new(self.context(), (handoff.start(), old_copies.start())).start()
    }

    /// Its part in changes of the ring.
    pub(crate) fn lifecycle(&self) -> Addr<Lifecycle> {
        self.lifecycle.clone()
    }

    /// Serves the peer API on a socket.
    pub(crate) fn serve(&self, socket: std::net::TcpListener) -> ServerHandle {
        self.serve_with_grace(socket, PATIENCE * 100)
    }

    /// The same, with a reaper of this grace.
    pub(crate) fn serve_with_grace(
        &self,
        socket: std::net::TcpListener,
        grace: Duration,
    ) -> ServerHandle {
        let handle = self.peer_handle_with(grace);
        let app = move || {
            App::new()
                .app_data(web::Data::new(handle.clone()))
                .configure(peer_api::configure)
        };
        let server = HttpServer::new(app).workers(1).disable_signals();
        let server = server.listen(socket).unwrap().run();
        let handle = server.handle();
        actix::spawn(server);
        handle
    }
}

fn context(
    (view, records): (&RingView, &LocalRecords),
    store: &Addr<StoreKeeper>,
    ring_keeper: &Addr<RingKeeper>,
) -> NodeContext {
    NodeContext {
        view: view.clone(),
        standing: StandingPublisher::default().view(),
        peers: PeerClient::new(proof()),
        boards: NodeBoards::default(),
        records: records.clone(),
        store: store.clone(),
        ring_keeper: ring_keeper.clone(),
        quorums: Quorums { read: 2, write: 2 },
        background: background(),
        log: quiet(),
    }
}

/// A socket on a free port, and its address.
pub(crate) fn socket() -> (std::net::TcpListener, String) {
    let socket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = socket.local_addr().unwrap().to_string();
    (socket, address)
}
