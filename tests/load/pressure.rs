//! `--memory` under loads that no single pool bounds: several extremes at once, and thousands of
//! connections that each hold a little.

use std::io::{BufRead, Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::{Value, json};

use super::memory::{
    MEMORY, PATIENCE, assert_only, assert_within_memory, await_nothing_in_flight, noise,
    on_many_threads, succeed, until_redis,
};
use crate::support::connection::Connection;
use crate::support::distance::relay_to;
use crate::support::redis::{Frame, encode, start_behind, start_cluster};
use crate::support::watch::{begin, status};
use crate::support::{Cluster, Node, eventually};

/// More than the usual limit of open files, which the test raises.
const CONNECTIONS: usize = 2500;

/// Sends bytes on a new connection, which the node may close at any time.
fn send(address: &str, bytes: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(address).unwrap();
    let pause = Some(Duration::from_secs(2));
    stream.set_write_timeout(pause).unwrap();
    stream.set_read_timeout(pause).unwrap();
    let _sent_or_closed = stream.write_all(bytes);
    stream
}

fn request(head: &str, lines: &str, body: &str) -> Vec<u8> {
    let length = body.len();
    format!("{head} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {length}\r\n{lines}\r\n{body}")
        .into_bytes()
}

fn await_recovery(node: &Node) {
    await_nothing_in_flight(node);
    eventually(PATIENCE, "the pressure ends", || {
        node.status()["memory_pressure"] == "none"
    });
}

/// The largest Redis commands and HTTP requests on these keys. The first command reads them all.
fn extreme_loads(keys: &[String], value: &str) -> ([Vec<u8>; 5], [Vec<u8>; 4]) {
    let (mget, set) = ([&["MGET".to_owned()], keys].concat(), ["SET", "x", value]);
    let (multi, exec) = (encode(&["MULTI"]), encode(&["EXEC"]));
    let commands = [
        encode(&mget),
        [multi, encode(&mget), encode(&set).repeat(15), exec].concat(),
        encode(&["ECHO", &value.repeat(15)]),
        encode(&[&["MSET"][..], &["y", value].repeat(15)].concat()),
        encode(&["HRANDFIELD", "h", "-4000", "WITHVALUES"]),
    ];
    let records: Vec<_> = keys.iter().map(|key| format!("redis/0/{key}")).collect();
    let (records, is_json) = (
        json!({"keys": records}),
        "content-type: application/json\r\n",
    );
    let requests = [
        request("PUT /kv/written", "", value).repeat(8),
        request("POST /v1/?many=read", is_json, &records.to_string()),
        request("GET /v1/?prefix=redis/0/k&values=true", "", "").repeat(8),
        request("GET /v1/?watch=true&prefix=redis/0/k", "", ""),
    ];
    (commands, requests)
}

#[test]
#[ignore = "make test-full, busy"]
fn all_extreme_loads_at_once_stay_within_the_memory_and_small_requests_are_served() {
    bear_all_loads(1);
}

#[test]
#[ignore = "make test-full, busy"]
fn so_they_do_on_a_coordinator_of_four_nodes_of_which_one_is_frozen() {
    bear_all_loads(4);
}

/// Sends all extreme loads to the first node, while the fourth, if there is one, is frozen.
fn bear_all_loads(nodes: usize) {
    const KEYS: usize = 56;
    let flags = [MEMORY, ["--workers", "2"]].concat();
    let ((cluster, addresses), value) = (start_cluster(nodes, &flags), noise());
    let (node, redis) = (&cluster.nodes[0], &addresses[0]);
    let keys: Vec<_> = (0..KEYS).map(|n| format!("k{n}")).collect();
    for key in &keys {
        until_redis(redis, &[encode(&["SET", key, &value])], |ok| !ok.is_error());
    }
    let field = encode(&["HSET", "h", "f", &value[..15_000]]);
    until_redis(redis, &[field], |answer| !answer.is_error());
    let signal = |signal| cluster.nodes.get(3).map(|fourth| fourth.signal(signal));
    signal(Signal::STOP);

    let (commands, requests) = extreme_loads(&keys, &value);
    let mut loads: Vec<_> = commands.iter().map(|bytes| (redis, bytes)).collect();
    loads.extend(requests.iter().map(|bytes| (&node.client, bytes)));

    let (is_over, unread) = (AtomicBool::new(false), Mutex::new(Vec::new()));
    thread::scope(|scope| {
        scope.spawn(|| {
            on_many_threads(6 * loads.len(), |client| {
                let ((address, bytes), reads) = (loads[client / 6], client % 2 == 0);
                for _ in 0..6 {
                    let stream = send(address, bytes);
                    if reads {
                        let mut answers = (&stream).take(60 << 20);
                        let _read_or_closed = std::io::copy(&mut answers, &mut std::io::sink());
                    } else {
                        unread.lock().unwrap().push(stream);
                    }
                }
            });
            is_over.store(true, SeqCst);
        });
        let mut small = Connection::to(&node.client);
        eventually(PATIENCE, "the load ends", || {
            succeed(&mut small, "PUT /kv/small", "served");
            is_over.load(SeqCst)
        });
    });
    signal(Signal::CONT);
    for node in &cluster.nodes {
        assert_within_memory(node, &format!("all loads at once on {nodes}"));
    }
    drop(unread);
    await_recovery(node);
    until_redis(redis, &commands[..1], |answer| {
        let values = answer.items.iter().filter_map(Frame::string);
        values.filter(|one| *one == value.as_bytes()).count() == KEYS
    });
}

// Beside another load its writes miss their deadlines, and the retries keep the cluster overloaded.
#[test]
#[ignore = "make test-full, alone"]
fn a_small_replica_stays_within_its_memory_beside_nodes_with_much_memory_and_many_workers() {
    let (mut cluster, value) = (Cluster::prepare(3, &[]), noise());
    let large = ["--memory", "4GiB", "--workers", "16"];
    for (node, flags) in cluster.nodes.iter_mut().zip([&MEMORY[..], &large, &large]) {
        node.extra.extend(flags.iter().map(ToString::to_string));
    }
    cluster.spawn_all();
    cluster.wait_ready();
    for (method, body) in [("PUT", &*value), ("GET", "")] {
        on_many_threads(96, |client| {
            let mut connection = Connection::to(&cluster.nodes[1 + client % 2].client);
            for n in 0..2 {
                let head = format!("{method} /kv/{client}-{n}?quorum=3");
                let answer = succeed(&mut connection, &head, body);
                if method == "GET" {
                    assert_only(&answer, &value);
                }
            }
        });
        assert_within_memory(&cluster.nodes[0], &format!("{method}s of large nodes"));
    }
    await_recovery(&cluster.nodes[0]);
}

#[test]
#[ignore = "make test-full, busy"]
fn nodes_stay_within_their_memory_while_slow_links_have_many_batches_in_flight() {
    let (mut cluster, value) = (Cluster::prepare(3, &MEMORY), noise());
    let one_way = Duration::from_millis(25);
    let far = |node: &Node| relay_to(node.peer.clone(), one_way, Arc::default());
    let peers = cluster.nodes.iter().map(far).collect::<Vec<_>>();
    start_behind(&mut cluster, &peers);
    on_many_threads(192, |client| {
        let mut connection = Connection::to(&cluster.nodes[client % 3].client);
        for (n, bytes) in [value.len(), 60_000, 2000, value.len(), 60_000]
            .into_iter()
            .enumerate()
        {
            succeed(
                &mut connection,
                &format!("PUT /kv/{client}-{n}"),
                &value[..bytes],
            );
        }
    });
    for node in &cluster.nodes {
        assert_within_memory(node, "PUTs over slow links");
        await_recovery(node);
    }
}

#[test]
#[ignore = "make test-full, busy"]
fn values_of_mixed_sizes_leave_no_pressure_behind() {
    const CLIENTS: usize = 32;
    let flags = [MEMORY, ["--workers", "4"]].concat();
    let (cluster, value) = (Cluster::start_with(1, &flags), noise());
    let node = &cluster.nodes[0];
    on_many_threads(CLIENTS, |client| {
        let mut random = fastrand::Rng::with_seed(client as u64);
        let mut connection = Connection::to(&node.client);
        for n in 0..80 {
            let least = 8192 << random.usize(0..6);
            let body = &value[..random.usize(least..2 * least)];
            succeed(&mut connection, &format!("PUT /kv/{client}-{n}"), body);
            let earlier = format!("GET /kv/{client}-{}", random.usize(0..=n));
            succeed(&mut connection, &earlier, "");
        }
    });
    assert_within_memory(node, "mixed sizes");
    await_recovery(node);
}

#[test]
#[ignore = "make test-full, busy"]
fn connections_with_large_unfinished_requests_are_closed_and_others_stay() {
    quorate::limits::open_files();
    let (cluster, value) = (Cluster::start_with(1, &MEMORY), noise());
    let node = &cluster.nodes[0];
    let mut waiting = begin(&node.client, "/kv/awaited?wait=300", "");
    let head = request("GET /kv/a", &format!("x: {}", &value[..120_000]), "");
    let large = format!("x: {}\r\n", &value[..100_000]);
    let body = request("PUT /kv/a", &large, &value[..16_000]);
    for (load, bytes) in [("unfinished heads", head), ("unfinished bodies", body)] {
        let unfinished = |_| send(&node.client, &bytes[..bytes.len() - 9]);
        let _open: Vec<_> = (0..CONNECTIONS).map(unfinished).collect();
        succeed(&mut Connection::to(&node.client), "PUT /kv/small", "served");
        eventually(PATIENCE, "the node warns", || {
            node.log_text().contains("memory-pressure")
        });
        assert_within_memory(node, load);
    }
    succeed(&mut Connection::to(&node.client), "PUT /kv/awaited", "here");
    assert_eq!(status(&mut waiting), 200);
    await_recovery(node);
}

#[test]
#[ignore = "make test-full, busy"]
fn watchers_of_many_long_expiring_keys_stay_within_the_memory_and_a_reader_gets_all() {
    const ROUNDS: usize = 10;
    const KEYS: usize = 300;
    let cluster = Cluster::start_with(1, &MEMORY);
    let (node, long) = (&cluster.nodes[0], "k".repeat(900));
    let watch = |_| begin(&node.client, "/v1/?watch=true&prefix=k", "");
    let mut unread: Vec<_> = (0..200).map(watch).collect();
    assert!(unread.iter_mut().map(status).any(|status| status == 200));
    let mut client = Connection::to(&node.client);
    for round in 0..ROUNDS {
        let key = |n| format!("{long}{round}-{n}");
        let write =
            |n| json!({"method": "PUT", "key": key(n), "value": 1, "ttl": 999, "clock": "latest"});
        let mut left: Vec<_> = (0..KEYS).map(write).collect();
        // Each write is read by every watcher, so repeating them all could overload a slow machine for ever.
        eventually(PATIENCE, "all writes are applied", || {
            let writes = json!({"writes": left}).to_string();
            let answer = succeed(&mut client, "PATCH /v1/?many=write", &writes);
            let answer: Value = serde_json::from_str(&answer.body).unwrap();
            let mut results = answer["results"].as_array().unwrap().iter();
            left.retain(|_| !matches!(results.next().unwrap()["status"].as_u64(), Some(200..300)));
            left.is_empty()
        });
    }
    eventually(PATIENCE, "a new watcher gets all keys", || {
        let lines = watch(0).lines().map_while(Result::ok);
        let listed = lines.take_while(|line| line != "event: ready");
        listed.filter(|line| line == "event: put").count() == ROUNDS * KEYS
    });
    assert_within_memory(node, "watchers of expiring keys");
    drop(unread);
    await_recovery(node);
}
