//! A peer against a listener whose answers each test makes. Sockets do not know of paused time, so
//! it goes on here; every wait is for an event.

mod breaks;
mod far;
mod hot;
mod stalls;
mod streams;

use actix::MailboxError;
use actix::prelude::Addr;
use bytes::Bytes;

use super::*;
use crate::actors::view::health::HealthBoard;
use crate::actors::view::replica::ReplicaContext;
use crate::dynamo::fixture::id;
use crate::dynamo::record::{Body, State};
use crate::dynamo::ring::{OwnerSet, Ring};
use crate::dynamo::update::{DecideRequest, RefusalKind, WriteOp, WriteRefusal};
use crate::dynamo::version::{Clock, RequestId};
use crate::limits::{MAX_BATCH_OPS, MAX_PEER_FLIGHTS, MAX_PEER_QUEUE, MAX_PEER_STREAMS};
use crate::testing::fake::{applied, key, state};
use crate::testing::fake_node::{Call, FakeNode, PATIENCE, Wire, proof, ring_of};
use crate::wire::peer::{AppliedWrite, Batch, BatchReply, Done};
use crate::wire::ring::{decode_ring, encode_ring};
use crate::wire::state::encode_state;

const BATCH: &str = "/peer/v1/batch";

/// The window of a quick link.
const NEAR: FlightWindow = FlightWindow {
    flights: 1,
    late_after: Duration::ZERO,
};

/// Node `a` with a peer for `b`, which is what the test makes of it.
struct Bench {
    wire: Wire,
    node: FakeNode,
    peer: Addr<Peer>,
    board: HealthBoard,
    health: Arc<Health>,
}

fn ring_with(b: &str) -> Ring {
    ring_of(&[("a", "127.0.0.1:1"), ("b", b)], &["a", "b"], None)
}

fn parts_of(node: &FakeNode, connections: usize) -> PeerParts {
    PeerParts {
        traffic: Arc::default(),
        view: node.view.clone(),
        client: PeerClient::new(proof()),
        connections,
        ring_keeper: node.ring_keeper.clone().recipient(),
        log: crate::testing::fake::quiet(),
    }
}

impl Bench {
    async fn new() -> Self {
        let (wire, node) = (Wire::new().await, FakeNode::new("a"));
        node.install(ring_with(&wire.address)).await;
        let board = HealthBoard::default();
        let health = board.of(&id("b"));
        let parts = parts_of(&node, MAX_PEER_STREAMS);
        let peer = Peer::new(id("b"), parts, health.clone()).start();
        Self {
            wire,
            node,
            peer,
            board,
            health,
        }
    }

    /// Asks for a write on the way, as an operation that is polled by itself.
    fn write(&self, name: &str, time: Duration) -> Pending<()> {
        let write = ReplicaWrite {
            key: key(name),
            state: encode_state(&state(&[7])),
            context: context(time),
        };
        actix::spawn(self.peer.send(write))
    }

    fn decide_write(&self) -> Pending<DecideReply> {
        self.request_with(Ahead::No)
    }

    fn request_with(&self, ahead: Ahead) -> Pending<DecideReply> {
        self.decide_on(WriteOp::Put(Body::Value("1".into())), ahead)
    }

    fn decide_on(&self, op: WriteOp, ahead: Ahead) -> Pending<DecideReply> {
        let (id, fingerprint) = (1, 1);
        let write = DecideRequest::new(op, Clock::default(), RequestId { id, fingerprint }).into();
        let context = context(PATIENCE);
        let key = key("k");
        actix::spawn(self.peer.send(ReplicaDecide {
            key,
            write,
            context,
            ahead,
        }))
    }

    async fn batch(&mut self) -> (Batch, Call) {
        let call = self.wire.call(BATCH).await;
        (Batch::decode(&call.body).unwrap(), call)
    }
}

type Pending<T> = tokio::task::JoinHandle<Result<Result<T, Fault>, MailboxError>>;

async fn outcome<T>(pending: Pending<T>) -> Result<T, Fault> {
    let done = tokio::time::timeout(PATIENCE, pending).await;
    done.unwrap().unwrap().unwrap()
}

fn context(time: Duration) -> ReplicaContext {
    ReplicaContext {
        epoch: 5,
        set: OwnerSet::Current,
        deadline: Instant::now() + time,
        trace: None,
        room: None,
        has_allowance: false,
        claimant: None,
    }
}

fn results(epoch: u64, results: Vec<Result<Done, Fault>>) -> Vec<u8> {
    BatchReply { epoch, results }.encode()
}

fn all_written(batch: &Batch) -> Vec<u8> {
    results(5, batch.ops.iter().map(|_| Ok(Done::Written)).collect())
}

#[actix::test]
async fn operations_that_arrive_while_a_batch_is_out_travel_in_one() {
    let mut bench = Bench::new().await;
    let mut pending = vec![bench.write("1", PATIENCE)];
    let (first, one) = bench.batch().await;
    assert_eq!(first.ops.len(), 1);
    for n in 2..9 {
        pending.push(bench.write(&n.to_string(), PATIENCE));
    }
    crate::testing::fake::settle().await;
    one.answer(200, all_written(&first));
    let (second, two) = bench.batch().await;
    let names: Vec<_> = second.ops.iter().map(|op| op.key.clone()).collect();
    assert_eq!(names, ["2", "3", "4", "5", "6", "7", "8"].map(key));
    two.answer(200, all_written(&second));
    for pending in pending {
        assert_eq!(outcome(pending).await, Ok(()));
    }
    bench.wire.assert_quiet();
    assert!(bench.health.is_reachable());
}

#[actix::test]
async fn a_read_does_not_wait_for_the_writes_before_it() {
    let mut bench = Bench::new().await;
    let write = bench.write("k", PATIENCE);
    let (batch, writes) = bench.batch().await;
    let context = context(PATIENCE);
    let read = actix::spawn(bench.peer.send(ReplicaRead {
        wanted: crate::dynamo::record::Wanted::Whole,
        key: key("k"),
        context,
    }));
    let (asked, reads) = bench.batch().await;
    assert_eq!(asked.ops.len(), 1);
    let held = Bytes::from_static(b"held");
    reads.answer(200, results(5, vec![Ok(Done::Read(Some(held.clone())))]));
    assert_eq!(outcome(read).await, Ok(Some(held)));
    writes.answer(200, all_written(&batch));
    assert_eq!(outcome(write).await, Ok(()));
}

#[actix::test]
async fn each_operation_gets_its_own_result() {
    let mut bench = Bench::new().await;
    let (write, to_decide) = (bench.write("k", PATIENCE), bench.decide_write());
    let (batch, call) = bench.batch().await;
    assert_eq!(batch.ops.len(), 2, "all that was in the mailbox");
    let Action::Decide(asked) = batch.ops[1].action.clone() else {
        panic!("not a decision: {batch:?}")
    };
    let asked = ReplicaDecide {
        ahead: Ahead::No,
        key: key("k"),
        write: asked,
        context: context(PATIENCE),
    };
    let DecideReply::Applied(done) = applied(&State::default(), &asked) else {
        panic!("a put on nothing is decided")
    };
    let replies = vec![
        Err(Fault::StorageFull),
        Ok(Done::Decide(DecideReply::Applied(AppliedWrite {
            state: done.state.clone(),
            answer: done.answer.clone(),
            siblings: 1,
            wraps: false,
            is_excerpt: false,
            returned: Vec::new(),
            claim: None,
        }))),
    ];
    call.answer(200, results(5, replies));
    assert_eq!(outcome(write).await, Err(Fault::StorageFull));
    assert_eq!(outcome(to_decide).await, Ok(DecideReply::Applied(done)));
}

#[actix::test]
async fn a_batch_may_be_answered_before_its_sync_only_if_all_its_operations_may() {
    for (other, is_ahead) in [
        (Some(Ahead::Reply), true),
        (Some(Ahead::No), false),
        (None, false),
    ] {
        let mut bench = Bench::new().await;
        let _first = bench.request_with(Ahead::Reply);
        let _write = other.is_none().then(|| bench.write("k", PATIENCE));
        let _second = other.map(|ahead| bench.request_with(ahead));
        let (batch, _call) = bench.batch().await;
        assert_eq!((batch.ops.len(), batch.ahead), (2, is_ahead));
    }
}

/// The deciding owner must know, for as long as it may be asked by the next coordinator.
#[actix::test]
async fn the_next_batch_tells_which_decisions_were_confirmed() {
    let mut bench = Bench::new().await;
    let to_decide = bench.decide_write();
    let (first, one) = bench.batch().await;
    assert!(first.confirmed.is_empty());
    let write = bench.write("w", PATIENCE);
    crate::testing::fake::settle().await;
    one.answer(
        200,
        results(
            5,
            vec![Ok(Done::Decide(
                WriteRefusal::from(RefusalKind::RequestReused).into(),
            ))],
        ),
    );
    assert_eq!(
        outcome(to_decide).await,
        Ok(WriteRefusal::from(RefusalKind::RequestReused).into())
    );
    let (second, two) = bench.batch().await;
    assert_eq!((second.ops.len(), second.confirmed), (1, vec![1]));
    // Neither a fault nor a reply without a waiting coordinator is confirmed.
    let (failed, gone) = (bench.decide_write(), bench.decide_write());
    crate::testing::fake::settle().await;
    two.answer(200, results(5, vec![Ok(Done::Written)]));
    assert_eq!(outcome(write).await, Ok(()));
    let (third, three) = bench.batch().await;
    assert_eq!((third.ops.len(), third.confirmed), (2, Vec::new()));
    gone.abort();
    let last = bench.write("w", PATIENCE);
    crate::testing::fake::settle().await;
    three.answer(
        200,
        results(
            5,
            vec![
                Err(Fault::TimedOut),
                Ok(Done::Decide(
                    WriteRefusal::from(RefusalKind::RequestReused).into(),
                )),
            ],
        ),
    );
    assert_eq!(outcome(failed).await, Err(Fault::TimedOut));
    let (fourth, four) = bench.batch().await;
    assert_eq!((fourth.ops.len(), fourth.confirmed), (1, Vec::new()));
    four.answer(200, results(5, vec![Ok(Done::Written)]));
    assert_eq!(outcome(last).await, Ok(()));
}

#[actix::test]
async fn a_confirmation_travels_alone_when_nothing_follows() {
    let mut bench = Bench::new().await;
    let to_decide = bench.decide_write();
    let (_, call) = bench.batch().await;
    call.answer(
        200,
        results(
            5,
            vec![Ok(Done::Decide(
                WriteRefusal::from(RefusalKind::RequestReused).into(),
            ))],
        ),
    );
    assert_eq!(
        outcome(to_decide).await,
        Ok(WriteRefusal::from(RefusalKind::RequestReused).into())
    );
    let (batch, call) = bench.batch().await;
    assert_eq!((batch.ops.len(), batch.confirmed), (0, vec![1]));
    call.answer(200, results(5, Vec::new()));
    let write = bench.write("w", PATIENCE);
    let (batch, call) = bench.batch().await;
    assert_eq!((batch.ops.len(), batch.confirmed), (1, Vec::new()));
    call.answer(200, results(5, vec![Ok(Done::Written)]));
    assert_eq!(outcome(write).await, Ok(()));
}

#[actix::test]
async fn what_does_not_fit_the_queue_is_refused() {
    let mut bench = Bench::new().await;
    let _first = bench.write("1", PATIENCE);
    let _one = bench.wire.call(BATCH).await;
    for n in 0..MAX_PEER_QUEUE + MAX_PEER_FLIGHTS * MAX_BATCH_OPS {
        bench.peer.do_send(ReplicaWrite {
            key: key(&n.to_string()),
            state: Bytes::new(),
            context: context(PATIENCE),
        });
    }
    let refused = outcome(bench.write("3", PATIENCE)).await;
    assert_eq!(refused, Err(Fault::Overloaded));
    assert!(bench.health.queued() >= MAX_PEER_QUEUE);
}

#[actix::test]
async fn an_operation_that_expired_while_it_waited_is_not_sent() {
    let mut bench = Bench::new().await;
    let held = bench.write("1", PATIENCE);
    let (first, one) = bench.batch().await;
    let expiry = Instant::now() + Duration::from_millis(50);
    let brief = bench.write("brief", Duration::from_millis(50));
    let live = bench.write("live", PATIENCE);
    while Instant::now() <= expiry {
        tokio::task::yield_now().await;
    }
    one.answer(200, all_written(&first));
    let (next, call) = bench.batch().await;
    assert_eq!((next.ops.len(), &next.ops[0].key), (1, &key("live")));
    call.answer(200, all_written(&next));
    assert_eq!(outcome(brief).await, Err(Fault::Overloaded), "never sent");
    assert_eq!(outcome(live).await, Ok(()));
    assert_eq!(outcome(held).await, Ok(()));
}

#[actix::test]
async fn a_newer_ring_is_in_force_before_the_refusal_for_the_older_is_told() {
    let mut bench = Bench::new().await;
    let write = bench.write("1", PATIENCE);
    let (_, call) = bench.batch().await;
    call.answer(200, results(6, vec![Err(Fault::StaleRing)]));
    let call = bench.wire.call("/peer/v1/ring/get").await;
    assert_eq!(bench.node.view.load().epoch(), 5);
    let mut newer = ring_with(&bench.wire.address);
    newer.epoch = 6;
    call.answer(200, encode_ring(&newer).unwrap());
    assert_eq!(outcome(write).await, Err(Fault::StaleRing));
    assert_eq!(bench.node.view.load().epoch(), 6);
}

/// An acknowledgement stays valid even if the other node's newer ring cannot be fetched.
#[actix::test]
async fn an_acknowledgement_outlives_a_ring_that_could_not_be_fetched() {
    for status in [409, 503] {
        let mut bench = Bench::new().await;
        let (write, to_decide) = (bench.write("1", PATIENCE), bench.decide_write());
        let (_, call) = bench.batch().await;
        let done = vec![
            Ok(Done::Written),
            Ok(Done::Decide(
                WriteRefusal::from(RefusalKind::RequestReused).into(),
            )),
        ];
        call.answer(200, results(6, done));
        let call = bench.wire.call("/peer/v1/ring/get").await;
        call.answer(status, Vec::new());
        assert_eq!(outcome(write).await, Ok(()), "{status}");
        assert_eq!(
            outcome(to_decide).await,
            Ok(WriteRefusal::from(RefusalKind::RequestReused).into())
        );
    }
}

#[actix::test]
async fn a_node_that_is_behind_is_given_the_ring_and_asked_again() {
    let mut bench = Bench::new().await;
    let write = bench.write("1", PATIENCE);
    let (first, call) = bench.batch().await;
    call.answer(200, results(4, vec![Err(Fault::RingBehind)]));
    let call = bench.wire.call("/peer/v1/ring").await;
    assert_eq!(decode_ring(&call.body).unwrap().epoch, 5);
    call.answer(200, Vec::new());
    let (again, call) = bench.batch().await;
    assert_eq!(again.ops[0].key, first.ops[0].key);
    call.answer(200, all_written(&again));
    assert_eq!(outcome(write).await, Ok(()));
}

#[actix::test]
async fn a_node_that_stays_behind_leaves_what_it_did_and_refused_as_it_said() {
    let mut bench = Bench::new().await;
    let (done, refused) = (bench.write("1", PATIENCE), bench.write("2", PATIENCE));
    let (_, call) = bench.batch().await;
    let mixed = vec![Ok(Done::Written), Err(Fault::RingBehind)];
    call.answer(200, results(4, mixed));
    let call = bench.wire.call("/peer/v1/ring").await;
    call.answer(409, Vec::new());
    assert_eq!(outcome(done).await, Ok(()));
    assert_eq!(outcome(refused).await, Err(Fault::RingBehind));

    let (done, lost) = (bench.write("1", PATIENCE), bench.write("2", PATIENCE));
    let (_, call) = bench.batch().await;
    let mixed = vec![Ok(Done::Written), Err(Fault::RingBehind)];
    call.answer(200, results(4, mixed));
    bench
        .wire
        .call("/peer/v1/ring")
        .await
        .answer(200, Vec::new());
    for _ in 0..2 {
        drop(bench.batch().await);
    }
    assert_eq!(outcome(done).await, Ok(()));
    assert_eq!(outcome(lost).await, Err(Fault::Broken), "asked twice");
}

/// Only a refusal that cannot follow an attempt says that nothing was applied.
#[actix::test]
async fn a_status_tells_whether_the_operation_may_have_been_applied() {
    let rows = [
        (400, Fault::Unreachable),
        (401, Fault::Unreachable),
        (421, Fault::Unreachable),
        (426, Fault::Unreachable),
        (500, Fault::Broken),
        (503, Fault::Broken),
    ];
    for (status, fault) in rows {
        let mut bench = Bench::new().await;
        let write = bench.decide_write();
        let call = bench.wire.call(BATCH).await;
        call.answer(status, Vec::new());
        assert_eq!(outcome(write).await, Err(fault), "{status}");
    }
}

#[actix::test]
async fn an_answer_that_is_none_leaves_the_outcome_open() {
    let two = vec![Ok(Done::Written), Ok(Done::Written)];
    let rows = [
        ("noise", b"\xc1".to_vec()),
        ("too many results", results(5, two)),
        ("no result", results(5, Vec::new())),
        ("another kind", results(5, vec![Ok(Done::Read(None))])),
    ];
    for (name, body) in rows {
        let mut bench = Bench::new().await;
        let write = bench.write("1", PATIENCE);
        bench.wire.call(BATCH).await.answer(200, body);
        assert_eq!(outcome(write).await, Err(Fault::Broken), "{name}");
    }
}

#[actix::test]
async fn a_node_without_address_or_listener_is_unreachable() {
    let bench = Bench::new().await;
    let mut alone = ring_of(&[("a", "127.0.0.1:1")], &["a"], None);
    alone.epoch = 6;
    bench.node.install(alone).await;
    let unknown = outcome(bench.write("1", PATIENCE)).await;
    assert_eq!(unknown, Err(Fault::Unreachable));
    let (socket, closed) = crate::testing::fake_node::socket();
    drop(socket);
    let mut elsewhere = ring_with(&closed);
    elsewhere.epoch = 7;
    bench.node.install(elsewhere).await;
    let dead = outcome(bench.write("1", PATIENCE)).await;
    assert_eq!(dead, Err(Fault::Unreachable));
    assert!(!bench.health.is_reachable());
}
