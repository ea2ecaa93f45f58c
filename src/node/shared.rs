//! The state that a node's actors share, and their start.

use std::path::PathBuf;
use std::sync::Arc;

use actix::{Actor, Addr, Context, Recipient};
use arc_swap::ArcSwapOption;
use slog::{Logger, o};
use tokio::sync::{mpsc, watch};

use super::NodeError;
use crate::actors::channels::hub::ChannelHub;
use crate::actors::channels::relay::ChannelRelay;
use crate::actors::channels::sentinel::{SentinelBoard, SentinelKeeper};
use crate::actors::handles::admin_handle::AdminHandle;
use crate::actors::handles::cluster_query::ClusterQuery;
use crate::actors::handles::heartbeat::Heartbeat;
use crate::actors::handles::watcher::Watcher;
use crate::actors::moves::key_mover::KeyMover;
use crate::actors::peers::client::PeerClient;
use crate::actors::peers::peer::{Peer, PeerParts};
use crate::actors::peers::prober::Prober;
use crate::actors::replication::expiry::Expiry;
use crate::actors::replication::handoff::Handoff;
use crate::actors::replication::hint_keeper::HintKeeper;
use crate::actors::replication::last_uses::load_uses;
use crate::actors::replication::reaper::Reaper;
use crate::actors::replication::record_repair::RecordRepair;
use crate::actors::replication::recovery::Recovery;
use crate::actors::replication::remover::Remover;
use crate::actors::replication::retired_partitions::{QuarantineHistory, RetiredPartitions};
use crate::actors::replication::row_sweeper::RowSweeper;
use crate::actors::requests::action_log::KeyNames;
use crate::actors::requests::handle::Readiness;
use crate::actors::requests::read_counts::ReadCounts;
use crate::actors::requests::replica_router::{Quorums, ReplicaRouter, RouterShared};
use crate::actors::requests::shard_coordinator::ShardAccess;
use crate::actors::ring::lifecycle::{Lifecycle, LifecycleParts, MeetHandoff, StoredLifecycle};
use crate::actors::ring::node_context::NodeContext;
use crate::actors::ring::readiness_keeper::ReadinessKeeper;
use crate::actors::ring::ring_keeper::{RingChanged, RingKeeper, Subscribe};
use crate::actors::shard::handle::ShardHandle;
use crate::actors::store::key_scanner::KeyScanner;
use crate::actors::store::local_reader::{LocalReader, LocalRecords};
use crate::actors::store::store_keeper::StoreKeeper;
use crate::actors::view::background::Background;
use crate::actors::view::boards::NodeBoards;
use crate::actors::view::replica::Replica;
use crate::actors::view::ring_view::RingView;
use crate::actors::view::standing::{StandingPublisher, StandingView};
use crate::actors::watch::hub::WatchHub;
use crate::actors::watch::rounds::RoundReader;
use crate::actors::watch::subscriber::Subscriber;
use crate::config::Config;
use crate::discovery::{Consul, Discovery, Seeds};
use crate::dynamo::membership::lifecycle::{Me, Refusal};
use crate::dynamo::node_id::NodeId;
use crate::http::console_api::ConsoleApi;
use crate::limits::Traffic;
use crate::logging::LogControl;
use crate::security::peers::PeerIdentity;
use crate::storage::DataDirectory;
use crate::storage::Engine;
use crate::threads::ActorThread;
use crate::wire::clock::ClockCodec;

/// The state that a node's actors and workers share.
#[derive(Clone)]
pub(super) struct Shared {
    pub(super) view: RingView,
    pub(super) standing: StandingView,
    pub(super) boards: NodeBoards,
    pub(super) reads: ReadCounts,
    pub(super) background: Background,
    pub(super) watches: WatchHub,
    pub(super) channels: ChannelHub,
    pub(super) sentinel: Option<SentinelBoard>,
    pub(super) shard: Option<ShardHandle>,
    pub(super) traffic: Arc<Traffic>,
    /// The connections of one worker to other nodes.
    pub(super) peer_streams: usize,
    pub(super) quorums: Quorums,
    pub(super) records: LocalRecords,
    pub(super) store: Addr<StoreKeeper>,
    pub(super) scanner: Addr<KeyScanner>,
    pub(super) ring_keeper: Addr<RingKeeper>,
    pub(super) clocks: Arc<ArcSwapOption<ClockCodec>>,
    pub(super) is_ready: watch::Receiver<Readiness>,
    pub(super) proof: PeerIdentity,
    pub(super) log: Logger,
    pub(super) logs: LogControl,
    /// How log lines and the sample of requests name keys.
    pub(super) keys: KeyNames,
    /// The thread for short, urgent work.
    pub(super) control: ActorThread,
}

impl Shared {
    /// Starts an actor on a thread, with the context that it needs there.
    pub(super) fn start<A: Actor<Context = Context<A>>>(
        &self,
        thread: &ActorThread,
        logger: &'static str,
        make: impl FnOnce(NodeContext) -> A + Send + 'static,
    ) -> Addr<A> {
        let shared = self.clone();
        thread.start(move || make(shared.context(logger)))
    }

    /// A client for other nodes on the calling thread.
    pub(super) fn peers(&self) -> PeerClient {
        PeerClient::new(self.proof.clone()).under(self.view.clone())
    }

    /// The context of a background actor on the calling thread.
    pub(super) fn context(self, logger: &'static str) -> NodeContext {
        NodeContext {
            peers: self.peers(),
            view: self.view,
            standing: self.standing,
            boards: self.boards,
            records: self.records,
            store: self.store,
            ring_keeper: self.ring_keeper,
            quorums: self.quorums,
            background: self.background,
            log: named(&self.log, logger),
        }
    }

    /// Starts the actors that take this node into the cluster and out of it.
    pub(super) fn start_membership(
        &self,
        thread: &ActorThread,
        config: &Config,
        me: Me,
        past: StoredLifecycle,
        publisher: StandingPublisher,
        exit: mpsc::Sender<Refusal>,
    ) -> Addr<Lifecycle> {
        let parts = LifecycleParts {
            shard: self.shard.clone(),
            seeds: config.seeds.clone(),
            permitted: match config.consul {
                Some(_) => Consul::AT_FIRST,
                None => Seeds::AT_FIRST,
            },
            dice: random_u64,
            exit,
        };
        self.start(thread, "lifecycle", move |node| {
            let ring = node.view.load().ring.clone();
            Lifecycle::new(node, me, ring, past, publisher, parts)
        })
    }

    /// Starts the actor that moves partitions, and introduces it to the lifecycle.
    pub(super) fn start_handoff(
        &self,
        thread: &ActorThread,
        lifecycle: &Addr<Lifecycle>,
    ) -> Addr<Handoff> {
        let to = lifecycle.clone().recipient();
        let handoff = self.start(thread, "handoff", |node| Handoff::new(node, to));
        lifecycle.do_send(MeetHandoff(handoff.clone().recipient()));
        handoff
    }

    pub(super) fn start_readiness(
        &self,
        thread: &ActorThread,
        readiness: watch::Sender<Readiness>,
    ) -> Addr<ReadinessKeeper> {
        let (identity, clocks) = (self.proof.clone(), self.clocks.clone());
        self.start(thread, "readiness", |node| {
            ReadinessKeeper::new(node, identity, clocks, readiness)
        })
    }

    /// Starts the actors that receive no messages.
    pub(super) fn start_periodic(&self, control: &ActorThread, background: &ActorThread) {
        self.start(control, "prober", |node| {
            Prober::new(node.view, node.boards, node.peers, node.log)
        });
        let (hub, traffic) = (self.watches.clone(), self.traffic.clone());
        let (listening, channels) = (ActorThread::spawn(), self.channels.clone());
        let shared = self.clone();
        self.start(&listening, "subscriber", move |node| {
            Subscriber::new(node, shared.shard_access(), hub, traffic)
        });
        self.start(&listening, "subscriber", |node| {
            ChannelRelay::new(node, channels)
        });
        if let Some(board) = self.sentinel.clone() {
            let (channels, readiness) = (self.channels.clone(), self.is_ready.clone());
            self.start(control, "redis", |node| {
                SentinelKeeper::new(node, board, channels, readiness)
            });
        }
        self.start(background, "recovery", Recovery::new);
        self.start(background, "mender", RecordRepair);
        self.start(background, "strong", RowSweeper);
        self.start(background, "expiry", Expiry);
        let shared = self.clone();
        self.start(background, "hint_keeper", move |node| {
            HintKeeper::new(node, shared.router("hint_keeper"))
        });
        let (logs, keys) = (self.logs.clone(), self.keys);
        self.start(background, "pulse", move |node| {
            Heartbeat::new(node, logs, keys)
        });
    }

    /// Starts the actors that remove tombstones and keys. Their threads have ordinary priority since clients wait for a flush.
    /// The reaper has its own thread, so that no flush waits for its scans.
    pub(super) fn start_removals(
        &self,
        config: &Config,
        directory: Option<&DataDirectory>,
    ) -> (Addr<Reaper>, Addr<Remover>) {
        let (grace, memory) = (config.tombstone_grace, config.memory);
        let reaper = move |node| Reaper::new(node, grace).with_memory(memory.tombstones());
        let removals = ActorThread::spawn();
        self.boards.caches().set_memory(memory.caches());
        if let Some(directory) = directory {
            load_uses(self.boards.caches(), &directory.uses(), &self.log);
        }
        let remover = self.start(&removals, "remover", Remover);
        (self.start(&ActorThread::spawn(), "reaper", reaper), remover)
    }

    /// Starts the actor that moves keys. Its thread has ordinary priority, since clients wait
    /// for the end of a move.
    pub(super) fn start_mover(&self, lifecycle: &Addr<Lifecycle>) -> Addr<KeyMover> {
        let (shared, handle) = (self.clone(), self.shard());
        let lifecycle = lifecycle.clone().recipient();
        self.start(&ActorThread::spawn(), "mover", move |node| KeyMover {
            rounds: RoundReader(node, shared.router("mover"), None),
            shard: ShardAccess::new(handle, shared.peers()).into(),
            lifecycle,
        })
    }

    /// Starts the actor that keeps and removes the records of partitions that this node no longer owns.
    pub(super) fn start_custodian(
        &self,
        thread: &ActorThread,
        config: &Config,
        engine: &dyn Engine,
    ) -> Result<Addr<RetiredPartitions>, NodeError> {
        let past = QuarantineHistory::restore(engine)?;
        let quarantine = config.quarantine;
        Ok(self.start(thread, "custodian", move |node| {
            RetiredPartitions::new(node, quarantine, past)
        }))
    }

    /// Starts the actor for operators' queries of all members.
    pub(super) fn start_queries(
        &self,
        handoff: Addr<Handoff>,
        retired: Addr<RetiredPartitions>,
    ) -> Addr<ClusterQuery> {
        let shard = self.shard.clone();
        self.start(&self.control, "cluster_query", |node| {
            ClusterQuery::new(node, (handoff, retired)).with_shard(shard)
        })
    }

    /// Tells these actors of every new ring.
    pub(super) fn send_rings_to(&self, actors: [Recipient<RingChanged>; 2]) {
        for actor in actors {
            self.ring_keeper.do_send(Subscribe(actor));
        }
    }

    /// Ends the requests of clients and other nodes that wait for changes.
    pub(super) async fn end_watches(&self) {
        self.watches.close();
        self.records.commits().close();
        self.channels.close().await;
    }

    pub(super) fn start_watcher(&self, node: AdminHandle, file: Option<PathBuf>) -> Addr<Watcher> {
        self.control.start(|| Watcher::new(node, file))
    }

    /// The console's dependencies on the calling thread.
    pub(super) fn console(&self, watcher: Addr<Watcher>) -> ConsoleApi {
        ConsoleApi {
            client: self.peers(),
            router: self.router("console"),
            watcher,
        }
    }

    /// A router for the calling thread, with its own connections to the other nodes.
    pub(super) fn router(&self, logger: &'static str) -> ReplicaRouter {
        let reader = LocalReader::new(self.records.clone(), self.view.clone()).start();
        let local = Replica {
            read: reader.recipient(),
            write: self.store.clone().recipient(),
            decide: self.store.clone().recipient(),
            keys: self.scanner.clone().recipient(),
        };
        let log = named(&self.log, logger);
        let parts = PeerParts {
            traffic: self.traffic.clone(),
            view: self.view.clone(),
            client: self.peers(),
            connections: self.peer_streams,
            ring_keeper: self.ring_keeper.clone().recipient(),
            log: log.clone(),
        };
        let (me, boards) = (self.view.load().me.clone(), self.boards.clone());
        let connect = move |id: &NodeId| {
            if *id == me {
                return local.clone();
            }
            let peer = Peer::new(id.clone(), parts.clone(), boards.health().of(id)).start();
            Replica {
                read: peer.clone().recipient(),
                write: peer.clone().recipient(),
                decide: peer.clone().recipient(),
                keys: peer.recipient(),
            }
        };
        let view = self.view.clone();
        let shared = RouterShared {
            boards: self.boards.clone(),
            standing: self.standing.clone(),
            counts: self.reads.clone(),
            background: self.background.clone(),
            operations: self.traffic.operations.clone(),
        };
        ReplicaRouter::new(view, self.quorums, shared, Box::new(connect), log)
    }
}

pub(super) fn named(log: &Logger, logger: &'static str) -> Logger {
    log.new(o!("log.logger" => logger))
}

/// A random number from the operating system. A node cannot run without one.
#[expect(
    clippy::expect_used,
    reason = "without randomness no incarnation is unique"
)]
pub(super) fn random_u64() -> u64 {
    getrandom::u64().expect("the operating system's random numbers")
}
