//! The limits of time, with a paused clock and commands that take a minute.

use std::cell::Cell;
use std::future::pending;
use std::rc::Rc;

use tokio::io::{DuplexStream, duplex};
use tokio::sync::watch;
use tokio::time::Instant;

use super::*;
use crate::actors::requests::handle::Readiness;
use crate::clock::monotonic;
use crate::connections::Connections;
use crate::metrics::redis::RedisCounts;
use crate::resp::batch::CommandBatch;
use crate::resp::server::RespServer;
use crate::security::entrance::Entrance;

const WORK: Duration = Duration::from_mins(1);

/// A client that has sent these bytes, and its connection, which takes the only place.
struct ConnectionRig {
    client: DuplexStream,
    connections: Arc<Connections>,
    /// The number of commands that have run to their end.
    ran: Rc<Cell<usize>>,
    serving: Pin<Box<dyn Future<Output = CloseReason>>>,
}

async fn sent(bytes: &[u8], stopping: impl Future<Output = ()> + 'static) -> ConnectionRig {
    let (mut client, stream) = duplex(1024);
    client.write_all(bytes).await.unwrap();
    let (connections, ran) = (Connections::at_most(1), Rc::new(Cell::new(0)));
    let server = RespServer {
        address: ([127, 0, 0, 1], 6379).into(),
        entrance: Entrance::Plain,
        handshake_timeout: WORK,
        tokens: None,
        connections: connections.clone(),
        counts: Arc::new(RedisCounts::new([])),
        readiness: watch::channel(Readiness::Ready).1,
        started: monotonic(),
        appendfsync: "always",
    };
    let counted = ran.clone();
    let pipeline = CommandPipeline::new(Rc::new(move |batch: CommandBatch| {
        let counted = counted.clone();
        Box::pin(async move {
            sleep(WORK).await;
            counted.set(counted.get() + batch.commands.len());
            vec![RespReply::OK; batch.commands.len()]
        })
    }));
    let (permit, session) = (
        connections.admit().unwrap(),
        RespSession::new(server.into(), 1),
    );
    let serving = Box::pin(async move {
        RespConnection::new(stream, permit.activity(), session, pipeline)
            .serve(stopping)
            .await
    });
    ConnectionRig {
        client,
        connections,
        ran,
        serving,
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_that_keeps_the_connection_waiting_is_closed() {
    let rows = [
        (
            "*2\r\n$3\r\nGET\r\n",
            CloseReason::Unfinished,
            REDIS_TIMEOUT,
        ),
        ("GET", CloseReason::Unfinished, REDIS_TIMEOUT),
        (
            "GET k\r\nGET",
            CloseReason::Unfinished,
            WORK + REDIS_TIMEOUT,
        ),
        ("COMMAND\r\n", CloseReason::Unread, REDIS_TIMEOUT),
    ];
    for (text, reason, time) in rows {
        let (rig, start) = (sent(text.as_bytes(), pending()).await, Instant::now());
        assert_eq!(
            (rig.serving.await, start.elapsed()),
            (reason, time),
            "{text}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_connection_stays_until_it_is_idle_and_its_place_is_needed() {
    let mut rig = sent(b"GET k\r\nMULTI\r\n", pending()).await;
    assert!(timeout(WORK / 2, &mut rig.serving).await.is_err());
    assert!(rig.connections.admit().is_none(), "a command is running");
    assert!(timeout(1000 * WORK, &mut rig.serving).await.is_err());
    assert!(rig.connections.admit().is_some());
    assert_eq!(rig.serving.await, CloseReason::Evicted);
}

#[tokio::test(start_paused = true)]
async fn a_stopping_node_answers_what_it_has_read_and_runs_nothing_else() {
    let mut rig = sent(b"INCR k\r\nMGET a b\r\nINCR k\r\nINCR", sleep(WORK / 4)).await;
    assert!(timeout(WORK / 2, &mut rig.serving).await.is_err());
    rig.client.write_all(b" k\r\n").await.unwrap();
    assert_eq!(rig.serving.await, CloseReason::Stopping);
    let mut answers = String::new();
    rig.client.read_to_string(&mut answers).await.unwrap();
    assert_eq!((answers, rig.ran.get()), ("+OK\r\n".repeat(3), 3));
}

#[tokio::test(start_paused = true)]
async fn the_commands_of_a_client_that_has_left_run_to_their_end() {
    let rig = sent(b"PING\r\nINCR k\r\nINCR k\r\n", pending()).await;
    drop(rig.client);
    assert_eq!((rig.serving.await, rig.ran.get()), (CloseReason::Client, 2));
}
