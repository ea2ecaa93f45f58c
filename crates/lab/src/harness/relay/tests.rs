//! Real connections between one caller and one node that answers every call with the same.

use std::time::Duration;

use tokio::task::{LocalSet, spawn_local};
use tokio::time::{Instant, timeout};

use super::*;
use crate::client::connection::Broken;
use crate::client::{Client, Request};

const LONG: Duration = Duration::from_secs(10);
const SHORT: Duration = Duration::from_millis(100);

/// A server that answers each request on each connection.
async fn node() -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    spawn_local(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            spawn_local(async move {
                let mut request = Vec::new();
                while stream.read_buf(&mut request).await.is_ok_and(|n| n > 0) {
                    if request.ends_with(b"\r\n\r\n") {
                        request.clear();
                        let answer = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok";
                        assert_eq!(stream.try_write(answer).unwrap(), answer.len());
                    }
                }
            });
        }
    });
    port
}

/// A relay before one node, b, which a calls; and a's connection.
async fn relay() -> (Relay, Client) {
    let behind = node().await;
    let free = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = free.local_addr().unwrap().port();
    drop(free);
    // The first node of the pair is never called here.
    let ports = [(0, behind), (at, behind)].into_iter();
    let names = ["a", "b"].map(str::to_owned).to_vec();
    let relay = Relay::between(names, ports).await.unwrap();
    (relay, Client::new(format!("127.0.0.1:{at}")))
}

async fn call(client: &mut Client, from: &str, time: Duration) -> Result<u16, Broken> {
    let request = Request {
        fields: format!("{FROM_HEADER}: {from}\r\n"),
        ..Request::get("/")
    };
    client.ask(&request, time).await.map(|reply| reply.status)
}

#[tokio::test]
async fn a_cut_holds_back_one_direction_until_it_heals() {
    let test = async {
        let (relay, mut client) = relay().await;
        assert_eq!(call(&mut client, "a", LONG).await.unwrap(), 200);
        assert_eq!(relay.disturbed(), 0);
        for pair in [(0, 1), (1, 0)] {
            relay.treat(&[pair], Treatment::Cut);
            let cut = call(&mut client, "a", SHORT).await;
            assert!(matches!(cut, Err(Broken::TimedOut)), "{pair:?}: {cut:?}");
            let mut open = Client::new(client.endpoint.clone());
            let mut held = spawn_local(async move { call(&mut open, "a", LONG).await });
            assert!(timeout(SHORT, &mut held).await.is_err(), "{pair:?}");
            relay.treat(&[], Treatment::Cut);
            assert_eq!(held.await.unwrap().unwrap(), 200, "{pair:?}");
        }
        assert!(relay.disturbed() > 0);
    };
    LocalSet::new().run_until(test).await;
}

#[tokio::test]
async fn a_pair_that_is_not_meant_is_not_harmed() {
    let test = async {
        let (relay, mut client) = relay().await;
        relay.treat(&[(0, 1), (1, 0)], Treatment::Cut);
        assert_eq!(call(&mut client, "b", LONG).await.unwrap(), 200);
        assert_eq!(relay.disturbed(), 0);
    };
    LocalSet::new().run_until(test).await;
}

#[tokio::test]
async fn slow_links_are_late_and_lossy_links_break() {
    let test = async {
        let (relay, mut client) = relay().await;
        relay.treat(&[(0, 1), (1, 0)], Treatment::Slow);
        let begin = Instant::now();
        assert_eq!(call(&mut client, "a", LONG).await.unwrap(), 200);
        assert!(begin.elapsed() >= 2 * SLOW.0, "{:?}", begin.elapsed());
        relay.treat(&[(0, 1)], Treatment::Lossy);
        let broken = loop {
            let answer = call(&mut client, "a", LONG).await;
            if answer.is_err() {
                break answer;
            }
        };
        assert!(
            matches!(broken, Err(Broken::Closed | Broken::Io(_))),
            "{broken:?}"
        );
    };
    LocalSet::new().run_until(test).await;
}

#[tokio::test]
async fn a_caller_without_a_name_is_not_passed_on() {
    let test = async {
        let (_relay, mut client) = relay().await;
        let unknown = call(&mut client, "c", LONG).await;
        assert!(
            matches!(unknown, Err(Broken::Closed | Broken::Io(_))),
            "{unknown:?}"
        );
    };
    LocalSet::new().run_until(test).await;
}
