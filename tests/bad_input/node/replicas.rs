//! Three replicas in one process. They keep their records in memory, and are called without a network.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use actix::{Actor, Addr};
use quorate::actors::requests::action_log::ActionLog;
use quorate::actors::requests::admission::{Admission, Deadlines};
use quorate::actors::requests::in_flight::InFlight;
use quorate::actors::requests::read_counts::ReadCounts;
use quorate::actors::requests::replica_router::{Quorums, ReplicaRouter, RouterShared};
use quorate::actors::ring::ring_keeper::RingKeeper;
use quorate::actors::store::key_scanner::KeyScanner;
use quorate::actors::store::local_reader::{LocalReader, LocalRecords};
use quorate::actors::store::store_keeper::{StoreKeeper, StoreParts};
use quorate::actors::view::background::Background;
use quorate::actors::view::boards::NodeBoards;
use quorate::actors::view::replica::Replica;
use quorate::actors::view::ring_view::{InstallRing, RingPublisher, RingView, View};
use quorate::actors::view::standing::StandingPublisher;
use quorate::commands::scripts::host::run_in_store;
use quorate::dynamo::fixture::{id, member, ring};
use quorate::dynamo::node_id::NodeId;
use quorate::dynamo::ring::Ring;
use quorate::storage::{Durability, Engine, Identity, MemoryEngine, Place};
use quorate::threads::ActorThread;
use slog::Logger;

const NAMES: [&str; 3] = ["n1", "n2", "n3"];
/// No test reaches this deadline.
const DEADLINE: Duration = Duration::from_secs(30);

/// Starts the replicas, and returns the admission of the first node.
pub(super) async fn start() -> Addr<Admission> {
    let ring = ring(&NAMES);
    let boards = NodeBoards::default();
    let mut nodes = HashMap::new();
    for name in NAMES {
        nodes.insert(id(name), start_replica(name, ring.clone(), &boards).await);
    }
    let view = nodes[&id(NAMES[0])].0.clone();
    let in_flight = InFlight::at_most(usize::MAX);
    let background = Background::start(&ActorThread::current());
    let shared = RouterShared {
        boards,
        standing: StandingPublisher::default().view(),
        counts: ReadCounts::default(),
        background: background.clone(),
        operations: in_flight.traffic().operations.clone(),
    };
    let connect = Box::new(move |id: &NodeId| nodes[id].1.clone());
    let quorums = Quorums { read: 2, write: 2 };
    let router = ReplicaRouter::new(view, quorums, shared, connect, quiet());
    let deadlines = Deadlines {
        read: DEADLINE,
        write: DEADLINE,
    };
    let reports = (background, ActionLog::off());
    Admission::new(router, in_flight, deadlines, reports, random().into()).start()
}

async fn start_replica(name: &str, ring: Ring, boards: &NodeBoards) -> (RingView, Replica) {
    let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::default());
    let begun = Identity::begin(&*engine, Durability::Always, Place::default(), random);
    let publisher = RingPublisher::new(View::without_ring(id(name)));
    let view = publisher.view();
    let records = LocalRecords::new(engine.clone(), quiet());
    let parts = StoreParts {
        engine: engine.clone(),
        records: records.clone(),
        view: view.clone(),
        boards: boards.clone(),
        identity: begun.unwrap().0,
        hint_bytes: u64::MAX,
        random: Box::new(random),
        run_script: run_in_store,
        on_fatal: Box::new(|why| panic!("{why}")),
        log: quiet(),
    };
    let store = StoreKeeper::start(parts).unwrap();
    let data_id = member(name).data_id;
    let keeper = RingKeeper::restore(&*engine, None, publisher, data_id, store.clone(), quiet());
    let keeper = keeper.unwrap().start();
    keeper.send(InstallRing(ring)).await.unwrap().unwrap();
    let scanner = KeyScanner::new(records.clone(), view.clone(), boards.time().clone());
    let replica = Replica {
        read: LocalReader::new(records, view.clone()).start().recipient(),
        write: store.clone().recipient(),
        decide: store.recipient(),
        keys: scanner.start().recipient(),
    };
    (view, replica)
}

fn quiet() -> Logger {
    Logger::root(slog::Discard, slog::o!())
}

fn random() -> u64 {
    getrandom::u64().unwrap()
}
