//! Connections that break while a write is under way.

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::*;
use crate::dynamo::update::RefusalKind;
use crate::testing::fake_node::CONTINUE;

impl Bench {
    async fn with_bare_listener() -> (Self, TcpListener) {
        let bench = Self::new().await;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut ring = ring_with(&listener.local_addr().unwrap().to_string());
        ring.epoch = 6;
        bench.node.install(ring).await;
        (bench, listener)
    }

    fn change(&self) -> Pending<DecideReply> {
        self.decide_on(WriteOp::Change(Box::default()), Ahead::No)
    }
}

/// Accepts a connection, and reads the head of its first request.
async fn after_head(listener: &TcpListener) -> BufReader<TcpStream> {
    let (accepted, mut head) = (listener.accept().await, String::new());
    let mut connection = BufReader::new(accepted.unwrap().0);
    while !head.ends_with("\r\n\r\n") {
        assert_ne!(connection.read_line(&mut head).await.unwrap(), 0);
    }
    connection
}

#[actix::test]
async fn p6_a_node_that_dies_before_its_answer_may_have_applied_the_write() {
    let (bench, listener) = Bench::with_bare_listener().await;
    let write = bench.decide_write();
    let mut connection = after_head(&listener).await;
    connection.write_all(CONTINUE).await.unwrap();
    connection.read_u8().await.unwrap();
    drop((listener, connection));
    assert_eq!(outcome(write).await, Err(Fault::Broken));
}

#[actix::test]
async fn a_node_that_stops_before_it_accepts_a_change_has_not_applied_it() {
    let (bench, listener) = Bench::with_bare_listener().await;
    let change = bench.change();
    for _ in 0..2 {
        let connection = after_head(&listener).await;
        assert!(connection.buffer().is_empty(), "the batch was sent unasked");
    }
    assert_eq!(outcome(change).await, Err(Fault::Unreachable));
}

#[actix::test]
async fn p6_the_refusal_of_a_second_delivery_says_nothing_about_the_first() {
    let refused = results(5, vec![Err(Fault::Overloaded)]);
    let judged = results(
        5,
        vec![Ok(Done::Decide(
            RefusalKind::ConditionFailed.of(State::default()).into(),
        ))],
    );
    for (status, body) in [(409, Vec::new()), (200, refused), (200, judged)] {
        let mut bench = Bench::new().await;
        let write = bench.decide_write();
        drop(bench.batch().await);
        bench.batch().await.1.answer(status, body);
        assert_eq!(outcome(write).await, Err(Fault::Broken), "{status}");
    }
}

#[actix::test]
async fn a_change_is_not_sent_again_after_its_connection_broke() {
    let mut bench = Bench::new().await;
    let change = bench.change();
    drop(bench.batch().await);
    assert_eq!(outcome(change).await, Err(Fault::Broken));
    let _next = bench.write("next", PATIENCE);
    assert_eq!(bench.batch().await.0.ops[0].key, key("next"));
}

#[actix::test]
async fn the_operations_beside_a_change_are_sent_again_and_get_their_own_results() {
    let mut bench = Bench::new().await;
    let (first, refused) = (bench.change(), bench.write("refused", PATIENCE));
    let (second, stored) = (bench.change(), bench.write("stored", PATIENCE));
    assert_eq!(bench.batch().await.0.ops.len(), 4);
    let (again, call) = bench.batch().await;
    let keys: Vec<_> = again.ops.iter().map(|op| op.key.clone()).collect();
    assert_eq!(keys, ["refused", "stored"].map(key));
    let mixed = vec![Err(Fault::Overloaded), Ok(Done::Written)];
    call.answer(200, results(5, mixed));
    assert_eq!(outcome(first).await, Err(Fault::Broken));
    assert_eq!(outcome(refused).await, Err(Fault::Overloaded));
    assert_eq!(outcome(second).await, Err(Fault::Broken));
    assert_eq!(outcome(stored).await, Ok(()));
    assert!(bench.health.is_reachable());
}

#[actix::test]
async fn a_write_that_was_refused_is_not_sent_again_beside_one_that_needed_the_ring() {
    let mut bench = Bench::new().await;
    let (refused, _behind) = (bench.decide_write(), bench.write("behind", PATIENCE));
    let mixed = vec![Err(Fault::Overloaded), Err(Fault::RingBehind)];
    bench.batch().await.1.answer(200, results(4, mixed));
    let ring = bench.wire.call("/peer/v1/ring").await;
    ring.answer(200, Vec::new());
    let (again, call) = bench.batch().await;
    assert_eq!((again.ops.len(), &again.ops[0].key), (1, &key("behind")));
    call.answer(200, all_written(&again));
    assert_eq!(outcome(refused).await, Err(Fault::Overloaded));
}

#[actix::test]
async fn a_connection_found_dead_is_replaced_once() {
    let mut bench = Bench::new().await;
    // Once a second, an attempt to open a stream uses up the kept connection.
    let mut pooled = 0;
    let (second, lost, call) = loop {
        let write = bench.write("1", PATIENCE);
        let (batch, call) = bench.batch().await;
        if call.connection == pooled {
            break (write, batch, call);
        }
        pooled = call.connection;
        assert!(pooled < 10, "connections are kept");
        call.answer(200, all_written(&batch));
        assert_eq!(outcome(write).await, Ok(()));
    };
    drop(call);
    let (again, call) = bench.batch().await;
    assert_eq!(lost.ops[0].key, again.ops[0].key);
    assert_ne!(call.connection, pooled);
    call.answer(200, all_written(&again));
    assert_eq!(outcome(second).await, Ok(()));

    let third = bench.write("3", PATIENCE);
    for _ in 0..2 {
        drop(bench.batch().await);
    }
    assert_eq!(outcome(third).await, Err(Fault::Broken));
    bench.wire.assert_quiet();
}
