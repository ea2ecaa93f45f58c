//! The limits of time, with a paused clock and commands that take a minute.

use std::cell::Cell;
use std::future::pending;
use std::rc::Rc;

use tokio::io::{DuplexStream, duplex};
use tokio::sync::watch;
use tokio::time::Instant;

use super::*;
use crate::actors::requests::handle::{CUT_OFF_TIME, Readiness};
use crate::connections::Connections;
use crate::limits::PRESSURE_BYTES;
use crate::resp::server::RespServer;

const WORK: Duration = Duration::from_mins(1);

/// A client that has sent these bytes, and its connection, which takes the only place.
struct ConnectionRig {
    client: DuplexStream,
    connections: Arc<Connections>,
    readiness: watch::Sender<Readiness>,
    /// The number of commands that have run to their end.
    ran: Rc<Cell<usize>>,
    serving: Pin<Box<dyn Future<Output = CloseReason>>>,
}

async fn sent(bytes: &[u8], stopping: impl Future<Output = ()> + 'static) -> ConnectionRig {
    let (mut client, stream) = duplex(1024);
    client.write_all(bytes).await.unwrap();
    let (connections, ran) = (Connections::at_most(1), Rc::new(Cell::new(0)));
    let readiness = watch::Sender::new(Readiness::Ready);
    let mut server = RespServer::for_tests(connections.clone());
    server.readiness = readiness.subscribe();
    let counted = ran.clone();
    let alone = Rc::new(|_| Box::pin(async { RespReply::OK }) as _);
    let pipeline = CommandPipeline::new(
        alone,
        Rc::new(move |works| {
            let counted = counted.clone();
            Box::pin(async move {
                sleep(WORK).await;
                let commands = works.iter().map(|it| it.commands.len()).sum::<usize>();
                let verdicts = works.iter().filter(|it| it.watched.is_some()).count();
                counted.set(counted.get() + commands);
                (Ok(vec![RespReply::OK; commands + verdicts]), [].into())
            })
        }),
    );
    let (permit, session) = (
        connections.admit().unwrap(),
        RespSession::new(server.into(), crate::resp::client::RespClient::default()),
    );
    let serving = Box::pin(async move {
        RespConnection::new(stream, permit.activity(), session, pipeline)
            .serve(stopping)
            .await
    });
    ConnectionRig {
        client,
        connections,
        readiness,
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

/// The answers that arrive until the connection has been quiet for this time.
async fn answers(rig: &mut ConnectionRig, time: Duration) -> String {
    let mut text = Vec::new();
    tokio::select! {
        reason = &mut rig.serving => text.extend(format!("{reason:?}").bytes()),
        () = async { while timeout(time, rig.client.read_buf(&mut text)).await.is_ok() {} } => {}
    }
    String::from_utf8(text).unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_large_transaction_waits_for_its_turn_and_loses_it_if_it_idles_while_others_wait() {
    const COMMANDS: usize = 120;
    let text = format!("MULTI\r\n{}", "INCR k\r\n".repeat(COMMANDS));
    let mut rig = sent(text.as_bytes(), pending()).await;
    let pool = rig.connections.traffic().transactions.clone();
    let (_others, turn) = (pool.charge(1 << 30), pool.overdraft().await);
    let early = answers(&mut rig, WORK).await.matches("QUEUED").count();
    assert!((1..COMMANDS).contains(&early), "{early}");
    drop(turn);
    let late = answers(&mut rig, WORK).await;
    assert_eq!(late, "+QUEUED\r\n".repeat(COMMANDS - early));
    assert!(pool.used() > 1 << 30, "nobody waits, so it may idle");

    let (_turn, _) = tokio::join!(pool.overdraft(), answers(&mut rig, WORK));
    assert_eq!(pool.used(), 1 << 30);
    rig.client.write_all(b"EXEC\r\n").await.unwrap();
    let refusal = answers(&mut rig, 2 * WORK).await;
    assert!(refusal.contains("because it stayed open"), "{refusal}");
    assert_eq!(rig.ran.get(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_does_not_read_is_closed_sooner_if_its_memory_is_needed() {
    let mut rig = sent(&b"COMMAND\r\n".repeat(20), pending()).await;
    assert!(timeout(QUIET, &mut rig.serving).await.is_err());
    let (answers, start) = (rig.connections.traffic().answers.clone(), Instant::now());
    let _others = answers.pool.charge(1 << 30);
    let waiting = timeout(REDIS_FULL_TIMEOUT, answers.reserve(1 << 20));
    let serving = async { (rig.serving.await, start.elapsed() < REDIS_FULL_TIMEOUT) };
    assert_eq!(
        tokio::join!(serving, waiting).0,
        (CloseReason::Unread, true)
    );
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
async fn a_node_that_is_cut_off_answers_what_it_has_read_and_runs_nothing_else() {
    let mut rig = sent(b"INCR k\r\nINCR k\r\n", pending()).await;
    rig.readiness.send_replace(Readiness::NoQuorum);
    assert!(timeout(WORK / 2, &mut rig.serving).await.is_err());
    rig.client.write_all(b"INCR k\r\n").await.unwrap();
    let closed = timeout(4 * WORK, rig.serving).await;
    assert_eq!(closed, Ok(CloseReason::NoQuorum));
    let mut answers = String::new();
    rig.client.read_to_string(&mut answers).await.unwrap();
    assert_eq!((answers, rig.ran.get()), ("+OK\r\n".repeat(2), 2));
}

#[tokio::test(start_paused = true)]
async fn only_a_lasting_loss_of_the_quorum_closes_an_idle_connection() {
    let mut rig = sent(b"", pending()).await;
    for serving in [Readiness::New, Readiness::Pending, Readiness::Leaving] {
        rig.readiness.send_replace(Readiness::NoQuorum);
        rig.client.write_all(b"PING\r\n").await.unwrap();
        let refusal = answers(&mut rig, CUT_OFF_TIME * 3 / 4).await;
        assert!(refusal.starts_with("-TRYAGAIN"), "{refusal}");
        rig.readiness.send_replace(serving);
        rig.client.write_all(b"PING\r\n").await.unwrap();
        assert_eq!(answers(&mut rig, WORK).await, "+PONG\r\n");
    }
    rig.readiness.send_replace(Readiness::NoQuorum);
    let closed = timeout(CUT_OFF_TIME + LINGER, rig.serving).await;
    assert_eq!(closed, Ok(CloseReason::NoQuorum));
}

#[tokio::test(start_paused = true)]
async fn the_commands_of_a_client_that_has_left_run_to_their_end() {
    let rig = sent(b"PING\r\nINCR k\r\nINCR k\r\n", pending()).await;
    drop(rig.client);
    assert_eq!((rig.serving.await, rig.ran.get()), (CloseReason::Client, 2));
}

#[tokio::test(start_paused = true)]
async fn under_pressure_a_large_echo_is_refused() {
    let text = "e".repeat(PRESSURE_BYTES + 1);
    let echo = format!("*2\r\n$4\r\nECHO\r\n${}\r\n{text}\r\n", text.len());
    for (is_short, start) in [(false, b"$4194305"), (true, b"-TRYAGAI")] {
        let mut rig = sent(b"", pending()).await;
        let traffic = rig.connections.traffic();
        traffic.saw_resident(u64::from(is_short) * traffic.room());
        let asking = async {
            rig.client.write_all(echo.as_bytes()).await.unwrap();
            rig.client.read_u64().await.unwrap().to_be_bytes()
        };
        tokio::select! {
            reason = rig.serving => panic!("closed: {reason:?}"),
            answer = asking => assert_eq!(&answer, start),
        }
    }
}
