//! Assembles and runs a node. No other module knows all its parts.

mod client_worker;
mod discovery;
mod machine;
mod memory_monitor;
mod panic;
mod redis;
mod serving;
mod shard;
mod shared;
mod signals;
mod sites;
mod stopping;
mod surroundings;
mod unused;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use actix::Addr;
use arc_swap::ArcSwapOption;
use slog::{Logger, crit, info};
use tokio::sync::{mpsc, watch};

use self::machine::RealMachine;
pub use self::machine::{DRAIN_TIME, Machine, OpenedStore};
use self::shared::{Shared, named, random_u64};
pub(crate) use self::signals::is_hang_up_ignored;
use self::stopping::Ending;
use crate::actors::channels::hub::ChannelHub;
use crate::actors::handles::cluster_query::ClusterQuery;
use crate::actors::handles::site_admin::SiteAdmin;
use crate::actors::moves::key_mover::KeyMover;
use crate::actors::replication::anti_entropy::AntiEntropy;
use crate::actors::replication::key_puller::KeyPuller;
use crate::actors::replication::reaper::Reaper;
use crate::actors::replication::remover::Remover;
use crate::actors::replication::retired_partitions::RetiredPartitions;
use crate::actors::replication::transfer_source::TransferSource;
use crate::actors::requests::action_log::KeyNames;
use crate::actors::requests::handle::Readiness;
use crate::actors::requests::read_counts::ReadCounts;
use crate::actors::requests::replica_router::Quorums;
use crate::actors::ring::lifecycle::{Lifecycle, StoredLifecycle};
use crate::actors::ring::readiness_keeper::ReadinessKeeper;
use crate::actors::ring::ring_keeper::{RestoreError, RingKeeper};
use crate::actors::store::key_scanner::KeyScanner;
use crate::actors::store::local_reader::LocalRecords;
use crate::actors::store::store_keeper::{StoreKeeper, StoreParts};
use crate::actors::view::background::Background;
use crate::actors::view::boards::NodeBoards;
use crate::actors::view::cluster_time::ClusterTime;
use crate::actors::view::ring_view::{RingPublisher, RingView, View};
use crate::actors::view::standing::StandingPublisher;
use crate::actors::watch::hub::WatchHub;
use crate::config::{Config, FoundingRule};
use crate::discovery::DiscoveryHandle;
use crate::dynamo::membership::lifecycle::{Expect, Me, Refusal};
use crate::dynamo::membership::rollback_detection::Boot;
use crate::dynamo::ring::{ClusterId, Member};
use crate::limits::{Traffic, lower_thread_priority, peer_streams};
use crate::logging::{LogControl, hide_keys_with};
use crate::platform;
use crate::security::peers::PeerIdentity;
use crate::storage::{
    Counts, DataDirectory, DirectoryError, Engine, EngineError, Identity, IdentityError, Place,
};
use crate::threads::ActorThread;
use crate::wire::split::RowSizes;

/// The exit code after a fatal store error or a panic.
const EXIT_FATAL: i32 = 70;

/// Why a node ended.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// An address cannot be listened on.
    #[error("cannot listen on {address}: {source}")]
    Listen {
        address: SocketAddr,
        /// The cause.
        source: io::Error,
    },
    /// A listener failed.
    #[error("a listener failed: {0}")]
    Serve(#[from] io::Error),
    /// This node may not use the data directory.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// The storage engine does not open.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// The stored identity is unreadable.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The stored ring is unreadable.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// The other nodes refuse this one.
    #[error("this node cannot join the cluster: {0}")]
    Refused(Refusal),
}

/// Serves until SIGTERM or Ctrl-C, then drains; must run in an actix `System`.
pub async fn run(config: Config, log: Logger, logs: LogControl) -> Result<(), NodeError> {
    panic::exit_on_panic(log.clone());
    let mut machine = RealMachine::new(&config, &log, &logs)?;
    run_on(&mut machine, &config, &log, &logs).await
}

/// Serves until the machine asks the node to stop, or the other nodes refuse it.
pub async fn run_on(
    machine: &mut dyn Machine,
    config: &Config,
    log: &Logger,
    logs: &LogControl,
) -> Result<(), NodeError> {
    let mut node = Node::assemble(machine, config, log, logs)?;
    let serving = node.serve(config, machine)?;
    info!(log, "listening"; "event.action" => "started",
        "quorate.address.client" => %config.listen.client,
        "quorate.address.admin" => %config.listen.admin,
        "quorate.address.peer" => %config.listen.peer);
    let end = tokio::select! {
        () = machine.stop_request() => Ok(()),
        refusal = node.refused.recv() => refusal.map_or(Ok(()), |why| Err(NodeError::Refused(why))),
    };
    let ending = match &end {
        Ok(()) => Ending::Signal,
        Err(NodeError::Refused(why)) if why.is_farewell() => Ending::Farewell,
        Err(_) => Ending::Refusal,
    };
    // A second signal skips the delay.
    let skip = machine.stop_request();
    node.retire(ending, config.drain_delay, skip).await;
    node.stop(ending, serving, machine).await;
    let end = match (end, &node.directory) {
        (Err(NodeError::Refused(why)), Some(directory)) if why.is_farewell() => {
            let kept = directory.retire(&why.to_string())?;
            info!(log, "this node is no longer a member; its data was moved aside";
                "event.action" => "left", "quorate.kept" => %kept.display());
            Ok(())
        }
        (Err(NodeError::Refused(why)), Some(directory)) if why.is_of_copy() => {
            Err(directory.refuse_copy(&why.to_string()).into())
        }
        (end, _) => end,
    };
    info!(log, "stopped"; "event.action" => "stopped");
    end
}

/// The actors that exist once per node.
struct Node {
    /// Holds the lock on the data directory.
    directory: Option<DataDirectory>,
    shared: Shared,
    lifecycle: Addr<Lifecycle>,
    transfer_source: Addr<TransferSource>,
    entropy: Addr<AntiEntropy>,
    reaper: Addr<Reaper>,
    remover: Addr<Remover>,
    mover: Addr<KeyMover>,

    puller: Addr<KeyPuller>,
    retired_partitions: Addr<RetiredPartitions>,
    cluster_query: Addr<ClusterQuery>,
    readiness: Addr<ReadinessKeeper>,
    sites: SiteAdmin,
    presence: DiscoveryHandle,
    refused: mpsc::Receiver<Refusal>,
}

impl Node {
    fn assemble(
        machine: &dyn Machine,
        config: &Config,
        log: &Logger,
        logs: &LogControl,
    ) -> Result<Self, NodeError> {
        let opened = machine.open_store(config, log)?;
        let (engine, directory) = (opened.engine, opened.directory);
        let identity = begin(config, opened.place, &*engine, log)?;
        let me = member(config, &identity, &Counts::read(&*engine)?);
        let start = this_start(&identity);
        let past = StoredLifecycle::restore(&*engine, start, named(log, "lifecycle"))?;
        let publisher = publisher(config, &past, identity.data_id);
        let (view, boards) = (publisher.view(), NodeBoards::new(ClusterTime::unknown()));
        let records = local_records((&engine, opened.sizes), config, start, log)?;
        let store = start_store(&engine, &records, &view, &boards, identity, config, log)?;
        let (control, background) = (ActorThread::spawn(), low_priority_thread());
        let stored = (&*engine, directory.as_ref());
        let ring_keeper = start_ring_keeper(&control, stored, &identity, publisher, &store, log)?;
        let (standing, (exit, refused)) = (StandingPublisher::default(), mpsc::channel(1));
        let (ready, is_ready) = watch::channel(Readiness::New);
        let mut shared = Shared {
            scanner: start_scanner(&records, &view, &boards),
            view,
            standing: standing.view(),
            boards,
            reads: ReadCounts::default(),
            background: Background::start(&control),
            watches: WatchHub::default(),
            channels: ChannelHub::new(config.memory.channels()),
            sentinel: redis::sentinel_board(config),
            shard: None,
            traffic: Arc::new(Traffic::new(config.memory)),
            peer_streams: peer_streams(config.workers.get()),
            quorums: quorums(config),
            records,
            store,
            ring_keeper,
            clocks: Arc::new(ArcSwapOption::empty()),
            is_ready,
            proof: peer_identity(config, start, log),
            log: log.clone(),
            logs: logs.clone(),
            keys: KeyNames::shown_if(config.log_keys),
            control: control.clone(),
        };
        shared.shard = Some(shard::start(machine, config, &*engine, &shared)?);
        let lifecycle = shared.start_membership(&control, config, me, past, standing, exit);
        let readiness = shared.start_readiness(&control, ready);
        shared.start_periodic(&control, &background);
        let handoff = shared.start_handoff(&background, &lifecycle);

        let (reaper, remover) = shared.start_removals(config, directory.as_ref());
        let retired_partitions = shared.start_custodian(&background, config, &*engine)?;
        let sites = sites::start(&shared, &control, &lifecycle, &reaper);
        shared.send_rings_to([readiness.clone().recipient(), lifecycle.clone().recipient()]);
        Ok(Self {
            cluster_query: shared.start_queries(handoff, retired_partitions.clone()),
            presence: discovery::start(&control, config, &shared, &lifecycle),
            transfer_source: shared.start(&background, "transfer_source", TransferSource),
            mover: shared.start_mover(&lifecycle),
            entropy: shared.start(&background, "anti_entropy", AntiEntropy::new),
            puller: shared.start(&ActorThread::spawn(), "strong", KeyPuller::new),
            sites,
            directory,
            shared,
            lifecycle,
            reaper,
            remover,
            retired_partitions,
            readiness,
            refused,
        })
    }
}

/// Gives the hashes of keys their secret. Without a cluster secret, it is the random id of the first
/// member's data, which all members know and none shows.
fn hide_keys(config: &Config, view: RingView, own_id: u64) {
    let keys = config.trust.cluster.clone();
    hide_keys_with(move || {
        keys.now().for_key_hashes().unwrap_or_else(|| {
            let view = view.load();
            let first = view.ring.as_ref().and_then(|ring| ring.members.first());
            [first.map_or(own_id, |member| member.data_id), 0]
        })
    });
}

fn local_records(
    (engine, sizes): (&Arc<dyn Engine>, RowSizes),
    config: &Config,
    start: Boot,
    log: &Logger,
) -> Result<LocalRecords, EngineError> {
    let records = LocalRecords::new(engine.clone(), named(log, "local_reader"));
    sites::restore(&records, &**engine, config, start.process_id)?;
    Ok(records.with_large_records(config.memory.rankings(), sizes))
}

/// A low-priority thread, for work that no client waits for.
fn low_priority_thread() -> ActorThread {
    const NICE: i32 = 10;
    let thread = ActorThread::spawn();
    thread.configure(|| lower_thread_priority(NICE));
    thread
}

/// Ends the node with the reason for which it cannot go on.
fn fatal_exit(log: &Logger) -> impl Fn(&str) + Send + Sync + use<> {
    let log = log.clone();
    move |reason| {
        crit!(log, "the node is exiting"; "error.message" => reason);
        platform::exit(EXIT_FATAL);
    }
}

fn start_store(
    engine: &Arc<dyn Engine>,
    records: &LocalRecords,
    view: &RingView,
    boards: &NodeBoards,
    identity: Identity,
    config: &Config,
    log: &Logger,
) -> Result<Addr<StoreKeeper>, IdentityError> {
    StoreKeeper::start(StoreParts {
        engine: engine.clone(),
        records: records.clone(),
        view: view.clone(),
        boards: boards.clone(),
        identity,
        hint_bytes: config.hint_bytes,
        random: Box::new(random_u64),
        run_script: crate::commands::scripts::host::run_in_store,
        on_fatal: Box::new(fatal_exit(log)),
        log: named(log, "store_keeper"),
    })
}

fn start_ring_keeper(
    thread: &ActorThread,
    (engine, directory): (&dyn Engine, Option<&DataDirectory>),
    identity: &Identity,
    publisher: RingPublisher,
    store: &Addr<StoreKeeper>,
    log: &Logger,
) -> Result<Addr<RingKeeper>, NodeError> {
    let (cluster, data_id) = (identity.cluster, identity.data_id);
    let (store, log) = (store.clone(), named(log, "ring_keeper"));
    let view = publisher.view();
    let keeper = RingKeeper::restore(engine, cluster, publisher, data_id, store, log)?;
    let marker = directory.map_or_default(DataDirectory::marker);
    // The records may have been restored into a directory of an earlier format.
    marker.mark(view.load().level())?;
    let keeper = keeper.with_marker(marker);
    Ok(thread.start(|| keeper))
}

fn start_scanner(records: &LocalRecords, view: &RingView, boards: &NodeBoards) -> Addr<KeyScanner> {
    let scanner = KeyScanner::new(records.clone(), view.clone(), boards.time().clone());
    ActorThread::spawn().start(|| scanner)
}

/// Publishes the first view, which the hashes of keys then follow.
fn publisher(config: &Config, past: &StoredLifecycle, data_id: u64) -> RingPublisher {
    let mut view = View::without_ring(config.name.clone());
    view.doubtful = past.is_doubtful();
    let publisher = RingPublisher::new(view);
    hide_keys(config, publisher.view(), data_id);
    publisher
}

/// Begins a run of the store. The way that the last run ended decides the incarnation.
fn begin(
    config: &Config,
    place: Place,
    engine: &dyn Engine,
    log: &Logger,
) -> Result<Identity, NodeError> {
    let (identity, found) = Identity::begin(engine, config.durability, place, random_u64)?;
    info!(log, "store opened"; "quorate.incarnation" => %identity.incarnation,
        "quorate.boot" => identity.boot, "quorate.found" => ?found);
    Ok(identity)
}

fn peer_identity(config: &Config, start: Boot, log: &Logger) -> PeerIdentity {
    let identity = PeerIdentity::new(config.trust.cluster.clone());
    if identity.server().is_some() {
        info!(log, "peer calls without TLS are refused"; "event.action" => "sealed");
    }
    identity.shown_by(config.name.clone(), start.process_id)
}

fn this_start(identity: &Identity) -> Boot {
    Boot {
        number: identity.boot,
        process_id: random_u64(),
    }
}

fn member(config: &Config, identity: &Identity, counts: &Counts) -> Me {
    Me {
        member: Member {
            id: config.name.clone(),
            data_id: identity.data_id,
            zone: config.zone.clone(),
            weight: config.weight.get(),
            addresses: config.advertise.clone(),
        },
        // Consul counts as at least one seed.
        seeds: config.seeds.len().max(usize::from(config.consul.is_some())),
        expect: match config.founding {
            FoundingRule::Expect(nodes) => Expect::Nodes(nodes.get()),
            FoundingRule::JoinOnly if config.consul.is_some() => Expect::JoinOnly,
            FoundingRule::JoinOnly => Expect::IfSeed(config.seeds.len()),
        },
        replicas: config.replicas.get(),
        newest: crate::dynamo::ring::Level::NEWEST,
        cluster: ClusterId(random_u64()),
        fresh: *counts == Counts::default(),
        auto_commit: config.auto_commit,
    }
}

fn quorums(config: &Config) -> Quorums {
    Quorums {
        read: config.read_quorum.get(),
        write: config.write_quorum.get(),
    }
}
