//! Writes without a clock that race at different nodes of a healthy cluster (P14).

use std::sync::Barrier;
use std::time::Duration;

use crate::support::connection::Connection;
use crate::support::membership::{TIME, operator};
use crate::support::{Answer, Cluster, eventually};

/// A request for any key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Request<'a> {
    pub(crate) method: &'a str,
    /// The header lines.
    pub(crate) lines: &'a str,
    pub(crate) body: &'a str,
}

pub(crate) const fn request<'a>(method: &'a str, lines: &'a str, body: &'a str) -> Request<'a> {
    Request {
        method,
        lines,
        body,
    }
}

/// Three nodes that have compared their clocks.
pub(crate) fn three() -> Cluster {
    let cluster = Cluster::start(3);
    eventually(Duration::from_secs(30), "all know the time", || {
        let mut statuses = cluster.running().map(crate::support::Node::status);
        statuses.all(|status| status.get("clock_correction_ms").unwrap().is_i64())
    });
    cluster
}

pub(crate) fn connections(cluster: &Cluster) -> Vec<Connection> {
    cluster
        .nodes
        .iter()
        .map(|node| Connection::to(&node.client))
        .collect()
}

/// Sends a request to `/kv/`, or a change to `/v1/`. The change `{}` renews for ten minutes.
pub(crate) fn send(to: &mut Connection, key: &str, request: Request<'_>) -> Answer {
    let Request {
        method,
        lines,
        body,
    } = request;
    if method == "PATCH" {
        let lines = format!("content-type: application/json\r\n{lines}");
        let renewal = if body == "{}" { "?ttl=600" } else { "" };
        return to
            .call(&format!("PATCH /v1/{key}{renewal}"), &lines, body)
            .unwrap();
    }
    to.call(&format!("{method} /kv/{key}"), lines, body)
        .unwrap()
}

/// Sends the requests at the same moment, each to another node. Returns their statuses.
pub(crate) fn race(nodes: &mut [Connection], key: &str, requests: [Request<'_>; 2]) -> Vec<u16> {
    let start = &Barrier::new(requests.len());
    std::thread::scope(|scope| {
        let clients = nodes.iter_mut().zip(requests).map(|(node, request)| {
            scope.spawn(move || {
                start.wait();
                send(node, key, request).status
            })
        });
        let clients: Vec<_> = clients.collect();
        clients
            .into_iter()
            .map(|client| client.join().unwrap())
            .collect()
    })
}

#[test]
#[ignore = "make test"]
fn p14_racing_writes_take_effect_one_at_a_time() {
    let cluster = three();
    let mut nodes = connections(&cluster);
    let (read, delete) = (request("GET", "", ""), request("DELETE", "", ""));
    for round in 0..100 {
        nodes.rotate_left(1);
        let key = &format!("session{round}");
        let write = |nodes: &mut [Connection]| send(&mut nodes[2], key, request("PUT", "", "old"));

        let same = &format!("if-match: {}\r\n", write(&mut nodes).header("etag"));
        let statuses = race(
            &mut nodes,
            key,
            [request("DELETE", same, ""), request("PUT", same, "new")],
        );
        let then = send(&mut nodes[2], key, read).status;
        assert!(
            matches!((&statuses[..], then), ([200, 412], 404) | ([412, 200], 200)),
            "{statuses:?}, then {then}"
        );

        write(&mut nodes);
        let statuses = race(
            &mut nodes,
            key,
            [delete, request("PUT", "if-match: *\r\n", "new")],
        );
        assert!(matches!(statuses[..], [200, 200 | 412]), "{statuses:?}");
        assert_eq!(send(&mut nodes[2], key, read).status, 404, "a logout wins");

        let statuses = race(
            &mut nodes,
            key,
            [request("PUT", "", "a"), request("PUT", "", "b")],
        );
        assert_eq!(statuses, [200, 200]);
        assert_eq!(send(&mut nodes[2], key, read).status, 200, "no conflict");
    }
}

#[test]
#[ignore = "make test"]
fn p14_a_member_that_is_marked_down_keeps_the_order_of_the_others() {
    let cluster = three();
    operator(&cluster, &["down", "n1"]);
    eventually(TIME, "all know the mark", || {
        let mut statuses = cluster.running().map(crate::support::Node::status);
        statuses.all(|status| status.pointer("/ring/down/0").is_some())
    });
    let mut nodes = connections(&cluster);
    let create = |owner| request("PUT", "if-none-match: *\r\n", owner);
    for key in (0..100).map(|n| format!("lock{n}")) {
        let mut statuses = race(&mut nodes, &key, [create("n1"), create("n2")]);
        statuses.sort_unstable();
        assert!(matches!(statuses[..], [200 | 201, 412]), "{statuses:?}");
    }
}

#[test]
#[ignore = "make test"]
fn p2_a_request_that_is_repeated_after_twelve_others_destroys_nothing() {
    let cluster = three();
    let mut nodes = connections(&cluster);
    for key in (0..20).map(|n| format!("key{n}")) {
        for n in (0..=12).chain([0]) {
            nodes.rotate_left(1);
            let (name, value) = (format!("idempotency-key: write{n}\r\n"), n.to_string());
            assert_eq!(
                send(&mut nodes[0], &key, request("PUT", &name, &value)).status,
                200
            );
        }
        assert_eq!(send(&mut nodes[0], &key, request("GET", "", "")).body, "12");
    }
}
