//! P13: idle or never-ending connections do not affect other clients.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use crate::support::{Client, Cluster, Node, eventually};
use quorate::limits::open_files;
use serde_json::json;

const IDLE_CLIENTS: usize = 3000;
/// Idle connections on each of the other two listeners.
const IDLE_OTHERS: usize = 300;
/// The usual limit on open files. Nearly half of it is for clients.
const FILES: usize = 1024;

const DEADLINE: Duration = Duration::from_secs(20);

/// Sends a request and returns everything received until the connection closes.
fn exchange(address: &str, request: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(DEADLINE)).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    let mut answer = String::new();
    let ended = stream.read_to_string(&mut answer);
    ended.unwrap_or_else(|error| panic!("{request:?} at {address}: {error} after {answer:?}"));
    answer
}

/// Opens connections that receive one answer and then stay open.
fn idle(address: &str, path: &str, count: usize) -> Vec<TcpStream> {
    let request = format!("GET {path} HTTP/1.1\r\nhost: localhost\r\n\r\n");
    let connect = |_| {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(DEADLINE)).unwrap();
        stream.write_all(request.as_bytes()).unwrap();
        let mut begin = [0; 9];
        stream.read_exact(&mut begin).unwrap();
        assert_eq!(&begin, b"HTTP/1.1 ");
        stream
    };
    (0..count).map(connect).collect()
}

/// Each value makes the engine write, and some of them make it open new files.
fn use_every_node(nodes: &[Node], round: &str) {
    let value = json!("x".repeat(1_000_000));
    for i in 0..12 {
        let node = &nodes[i % nodes.len()];
        let url = node.url(&format!("{round}{i}"));
        let made = Client::new().post(&url, &value);
        assert_eq!(made.status, 201, "{} {made:?}", node.name);
        let read = Client::new().get(&url);
        assert_eq!(read.status, 200, "{}", node.name);
    }
}

#[test]
#[ignore = "make test, busy"]
fn thousands_of_idle_clients_leave_every_node_serving() {
    let mut cluster = Cluster::prepare(3, &[]);
    assert!(
        open_files() >= 14_000,
        "this test needs 14000 open files: raise `ulimit -Hn`"
    );
    for node in &mut cluster.nodes {
        let limited = format!("ulimit -n {FILES}; exec \"$0\" \"$@\"");
        node.before = vec!["sh".to_owned(), "-c".to_owned(), limited];
    }
    cluster.spawn_all();
    cluster.wait_ready();
    let mut all = Vec::new();
    for node in &cluster.nodes {
        all.extend(idle(&node.client, "/livez", IDLE_CLIENTS));
        all.extend(idle(&node.admin, "/ring", IDLE_OTHERS));
        all.extend(idle(&node.peer, "/nowhere", IDLE_OTHERS));
    }
    // On a busy machine, the first nodes have closed their idle connections by now.
    for node in &cluster.nodes {
        all.extend(idle(&node.client, "/livez", FILES / 2));
    }
    use_every_node(&cluster.nodes, "a");
    for node in &mut cluster.nodes {
        assert!(node.is_running(), "{}", node.name);
        let connections = node.status()["queues"]["connections"].clone();
        let open = connections["depth"].as_u64().unwrap();
        let most = connections["capacity"].as_u64().unwrap();
        assert!(open <= most && open > FILES as u64 / 3, "{connections}");
        let files = std::fs::read_dir(format!("/proc/{}/fd", node.pid())).unwrap();
        assert!(files.count() < FILES * 9 / 10, "{}", node.name);
        assert!(node.log_text().contains("the open file limit is low"));
    }
    drop(all);
    use_every_node(&cluster.nodes, "b");
}

#[test]
#[ignore = "make test-full"]
fn every_listener_ends_what_its_client_does_not() {
    let mut cluster = Cluster::prepare(1, &[]);
    cluster.spawn_all();
    let node = &cluster.nodes[0];
    let is_live = || Client::new().try_get(&format!("http://{}/livez", node.client));
    eventually(DEADLINE, "the node listens", || is_live().is_some());
    let rows = [
        (&node.client, "GET /livez", "200"),
        (&node.admin, "GET /log-level", "200"),
        (&node.peer, "POST /peer/v1/batch", "401"),
    ];
    let ways = [
        "transfer-encoding: chunked\r\n\r\n5\r\nhello\r\n",
        "content-length: 100000000\r\n\r\nhello",
        "content-length: 5\r\nexpect: 100-continue\r\n\r\n",
        "connection: upgrade\r\nupgrade: websocket\r\n\r\n",
    ];
    std::thread::scope(|scope| {
        for (address, call, status) in rows {
            let check = |request: String, status: &'static str| {
                scope.spawn(move || {
                    let answer = exchange(address, &request);
                    let answer = answer.trim_start_matches("HTTP/1.1 100 Continue\r\n\r\n");
                    let due = format!("HTTP/1.1 {status}");
                    assert!(answer.starts_with(&due), "{request:?}: {answer}");
                });
            };
            for way in ways {
                check(
                    format!("{call} HTTP/1.1\r\nhost: localhost\r\n{way}"),
                    status,
                );
            }
            let tunnel = "CONNECT localhost:80 HTTP/1.1\r\nhost: localhost\r\n\r\n";
            check(tunnel.to_owned(), "404");
        }
    });
}
