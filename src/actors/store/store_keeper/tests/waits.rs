//! How many round trips and syncs a command waits for under load. Coordinators, peers and stores are the real
//! ones. Links and disks only take virtual time.

use std::rc::Rc;

use futures_util::future::join_all;
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::fixture::{parts, run_apart};
use super::*;
use crate::actors::handles::peer_handle::PeerHandle;
use crate::actors::peers::client::PeerClient;
use crate::actors::peers::peer::{Peer, PeerParts};
use crate::actors::requests::coordinator::KeyOperation;
use crate::actors::requests::read_coordinator::KeyRead;
use crate::actors::requests::replica_router::{Quorums, ReplicaRouter, RouterShared};
use crate::actors::requests::request::{Read, Write, WriteOperation};
use crate::actors::requests::write_coordinator::KeyWrite;
use crate::actors::store::local_reader::LocalReader;
use crate::actors::view::background::tests::background;
use crate::actors::view::replica::Replica;
use crate::dynamo::fixture::ring;
use crate::dynamo::node_id::Incarnation;
use crate::dynamo::version::RequestId;
use crate::limits::{BytePool, MAX_PEER_STREAMS};
use crate::testing::fake::{options, quiet};
use crate::testing::fake_node::{FakeNode, proof};

/// The time of a round trip, and that of a sync.
const DELAY: Duration = Duration::from_millis(50);
const COMMANDS_OF_A_CLIENT: u32 = 12;

struct DelayedNode {
    handle: PeerHandle,
    engine: Arc<FakeEngine>,
    /// The number of batches that were delayed by the time of a sync.
    delayed: Rc<std::cell::Cell<usize>>,
    _run: fixture::Run,
}

fn start_node(names: &[&str], number: usize, others: &PeerHandle) -> DelayedNode {
    let engine = Arc::new(FakeEngine::default());
    let (mut parts, around) = parts(engine.clone(), Durability::Always);
    parts.identity.incarnation = Incarnation(100 + number as u64);
    let run = run_apart((parts, around));
    let mut view = View::without_ring(id(names[number]));
    view.ring = Some(Arc::new(ring(names)));
    run.publisher.publish(view);
    let (disk, delayed) = (run.behind.clone(), Rc::new(std::cell::Cell::new(0)));
    let counted = delayed.clone();
    actix::spawn(async move {
        loop {
            if disk.seal() {
                let batch = disk.last_batch();
                sleep(DELAY).await;
                counted.update(|count| count + usize::from(disk.write_next(batch)));
            } else {
                sleep(Duration::from_millis(1)).await;
            }
        }
    });
    let handle = PeerHandle {
        view: run.publisher.view(),
        records: run.records.clone(),
        store: run.keeper.clone(),
        ..others.clone()
    };
    DelayedNode {
        handle,
        engine,
        delayed,
        _run: run,
    }
}

fn router(own: &PeerHandle, all: Vec<PeerHandle>) -> ReplicaRouter {
    let (boards, own) = (NodeBoards::default(), own.clone());
    boards.health().note_sync(DELAY);
    let shared = RouterShared {
        boards: boards.clone(),
        standing: own.standing.clone(),
        counts: crate::actors::requests::read_counts::ReadCounts::default(),
        background: background(),
        operations: BytePool::new(1 << 24),
    };
    let (view, quorums) = (own.view.clone(), Quorums { read: 2, write: 2 });
    let connect = move |node: &NodeId| {
        if *node == own.view.load().me {
            return Replica {
                read: LocalReader::new(own.records.clone(), own.view.clone())
                    .start()
                    .recipient(),
                write: own.store.clone().recipient(),
                decide: own.store.clone().recipient(),
                keys: own.scanner.clone().recipient(),
            };
        }
        let parts = PeerParts {
            view: own.view.clone(),
            traffic: own.traffic.clone(),
            client: PeerClient::new(proof()),
            connections: MAX_PEER_STREAMS,
            ring_keeper: own.ring_keeper.clone().recipient(),
            log: quiet(),
        };
        let mut peer = Peer::new(node.clone(), parts, boards.health().of(node));
        let other = all
            .iter()
            .find(|it| it.view.load().me == *node)
            .unwrap()
            .clone();
        peer.link = Some(Rc::new(move |batch| {
            let other = other.clone();
            Box::pin(async move {
                sleep(DELAY / 2).await;
                let reply = other.batch(batch).await.unwrap();
                sleep(DELAY / 2).await;
                reply.results
            })
        }));
        let peer = peer.start();
        Replica {
            read: peer.clone().recipient(),
            write: peer.clone().recipient(),
            decide: peer.clone().recipient(),
            keys: peer.recipient(),
        }
    };
    ReplicaRouter::new(view, quorums, shared, Box::new(connect), quiet())
}

async fn command(router: &ReplicaRouter, number: u64, is_write: bool) {
    let (key, deadline) = (
        key(&format!("k{number}")),
        Instant::now() + Duration::from_secs(4),
    );
    if is_write {
        let operation = WriteOperation::new(key, WriteOp::Put(Body::Value("1".into())));
        let (write, (reply, answer)) = (
            Write {
                operation,
                options: options(),
            },
            oneshot::channel(),
        );
        let request = RequestId {
            id: number.into(),
            fingerprint: 0,
        };
        KeyWrite::new(router.clone(), write, request, deadline, reply).start();
        answer.await.unwrap().unwrap();
    } else {
        let (reply, answer) = oneshot::channel();
        KeyRead::new(router.clone(), Read::whole(key, options()), deadline, reply).start();
        answer.await.unwrap().unwrap();
    }
}

/// The mean wait of these clients, as a multiple of the shortest possible wait: one round trip, plus one sync for a
/// write. The clients start at different moments.
async fn mean_wait(
    routers: &[ReplicaRouter],
    clients: std::ops::Range<u32>,
    is_write: bool,
) -> f64 {
    let client = async |(number, router): (u32, &ReplicaRouter)| {
        sleep(Duration::from_millis(u64::from(number) * 37 % 100)).await;
        let began = Instant::now();
        for turn in 0..COMMANDS_OF_A_CLIENT {
            command(
                router,
                (number * COMMANDS_OF_A_CLIENT + turn).into(),
                is_write,
            )
            .await;
        }
        began.elapsed() / COMMANDS_OF_A_CLIENT
    };
    let count = clients.end - clients.start;
    let waits = join_all(clients.zip(routers.iter().cycle()).map(client)).await;
    let limit = DELAY * (1 + u32::from(is_write));
    (waits.iter().sum::<Duration>() / count).div_duration_f64(limit)
}

#[actix::test]
async fn a_loaded_cluster_waits_for_few_round_trips_and_syncs() {
    let spare = FakeNode::new("spare");
    let others = spare.peer_handle();
    tokio::time::pause();
    // The limits on the mean wait with 1, 24 and 200 clients. Each pair is the limit for writes and that for reads.
    for (names, limits) in [
        (&["a", "b", "c"][..], [[1.4, 1.1], [1.8, 1.1], [2.1, 1.15]]),
        (
            &["a", "b", "c", "d", "e"],
            [[1.9, 1.1], [2.0, 1.1], [2.2, 1.15]],
        ),
    ] {
        let nodes: Vec<_> = (0..names.len())
            .map(|n| start_node(names, n, &others))
            .collect();
        let handles: Vec<_> = nodes.iter().map(|node| node.handle.clone()).collect();
        let routers: Vec<_> = handles
            .iter()
            .map(|own| router(own, handles.clone()))
            .collect();
        // This warm-up lets the nodes measure their round trips to each other.
        mean_wait(&routers, 1000..1010, true).await;
        for (clients, limits) in [0..1, 1..25, 25..225].into_iter().zip(limits) {
            for (is_write, limit) in [true, false].into_iter().zip(limits) {
                let wait = mean_wait(&routers, clients.clone(), is_write).await;
                assert!(
                    wait <= limit,
                    "{names:?}, {clients:?}, writes {is_write}: {wait:.2}"
                );
            }
        }
        for node in nodes {
            // A sync on the keeper's own thread takes no virtual time. Only the keeper's periodic check
            // may make such syncs.
            let (all, delayed) = (node.engine.counted().0, node.delayed.get());
            assert!(5 * (all - delayed) < all, "{delayed} of {all} syncs");
        }
    }
}
