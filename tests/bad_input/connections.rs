//! Table tests of how long a connection stays open, and when it is closed to make room for another.

use std::time::Duration;

use quorate::limits::Limits;

use crate::client::{Call, Client};
use crate::node::Node;
use crate::{ask, get};

const LONG: Duration = Duration::from_mins(1);
const SHORT: Duration = Duration::from_millis(200);

fn live() -> Call {
    Call::new("GET", "/livez")
}

/// A node that waits only briefly for a client to disconnect after the last answer. The wait cannot
/// be shorter, because the framework's clock may lag by half a second.
fn brisk(body: Duration) -> Node {
    Node::within(Limits {
        body_timeout: body,
        linger: Duration::from_secs(2),
        ..Limits::default()
    })
}

/// A create with a chunked body, of which only these bytes are sent.
fn chunked(target: &str, sent: &str) -> Call {
    Call::new("POST", target)
        .header("transfer-encoding: chunked")
        .json(sent)
}

#[test]
fn a_body_without_end_ends_its_connection() {
    let node = brisk(SHORT);
    let endless = "8\r\n{\"value\"\r\n";
    let never_read = Call {
        body: endless.into(),
        ..live().header("transfer-encoding: chunked")
    };
    for (call, status) in [(chunked("/v1/k", endless), 408), (never_read, 200)] {
        let mut client = Client::connect(node.address);
        let answer = client.call(&call);
        assert_eq!(answer.status, status, "{call:?}");
        assert_eq!(answer.header("connection"), Some("close"), "{call:?}");
        assert!(client.ended(), "{call:?}");
    }
}

#[test]
fn a_body_in_chunks_that_ends_leaves_its_connection_open() {
    let node = Node::patient();
    let mut client = Client::connect(node.address);
    for (target, status) in [("/v1/a", 201), ("/v1/a", 409), ("/nowhere", 404)] {
        let body = "8\r\n{\"value\"\r\n3\r\n:1}\r\n0\r\n\r\n";
        let answer = client.call(&chunked(target, body));
        assert_eq!(answer.status, status, "{target}");
        assert_eq!(answer.header("connection"), None, "{target}");
    }
    assert_eq!(client.call(&live()).status, 200);
}

#[test]
fn a_request_for_another_protocol_is_answered_in_this_one() {
    let node = brisk(LONG);
    let upgrade = |method: &str, target: &str, to: &str| {
        let call = Call::new(method, target).header("connection: upgrade");
        call.header(&format!("upgrade: {to}"))
    };
    let rows = [
        (
            upgrade("POST", "/v1/k", "websocket").json("{\"value\":1}"),
            201,
        ),
        (upgrade("GET", "/v1/k", "WebSocket"), 200),
        (upgrade("GET", "/v1/k", "h2c"), 200),
        (upgrade("GET", "/nowhere", "websocket"), 404),
        (Call::new("CONNECT", "/v1/k"), 405),
        (Call::new("CONNECT", "quorate:80"), 404),
    ];
    for (call, status) in rows {
        let mut client = Client::connect(node.address);
        let answer = client.call(&call);
        assert_eq!(answer.status, status, "{call:?}");
        assert_eq!(answer.header("connection"), Some("close"), "{call:?}");
        assert!(client.ended(), "{call:?}");
    }
    assert_eq!(get(&node, "/v1/k").json()["value"], serde_json::json!([1]));
}

#[test]
fn a_new_client_takes_the_place_of_the_one_that_was_idle_longest() {
    let node = Node::within(Limits {
        client_connections: 3,
        ..Limits::default()
    });
    let mut clients: Vec<Client> = Vec::new();
    for _ in 0..3 {
        let mut client = Client::connect(node.address);
        assert_eq!(client.call(&live()).status, 200);
        clients.push(client);
    }
    assert_eq!(clients[0].call(&live()).status, 200);
    assert_eq!(ask(&node, &live()).status, 200);
    assert!(clients[1].ended());
    for kept in [0, 2] {
        assert_eq!(clients[kept].call(&live()).status, 200, "{kept}");
    }
}
