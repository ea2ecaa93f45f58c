//! `--memory`: real nodes stay within it under large values, and show its division.

use std::io::{BufRead, Write};
use std::net::TcpStream;
use std::thread;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;

use crate::support::connection::Connection;
use crate::support::redis::{Frame, RedisConnection, encode, start_cluster};
use crate::support::watch::{begin, status};
use crate::support::{Answer, Client, Cluster, Node, eventually};

const MIB: usize = 1 << 20;
pub(super) const MEMORY: [&str; 2] = ["--memory", "256MiB"];
const CLIENTS: usize = 200;
pub(super) const PATIENCE: Duration = Duration::from_mins(3);

/// Letters that cannot be compressed, and fill a value of the largest size.
pub(super) fn noise() -> String {
    let mut random = fastrand::Rng::with_seed(7);
    (0..MIB - 100).map(|_| random.alphanumeric()).collect()
}

#[track_caller]
pub(crate) fn assert_within_memory(node: &Node, load: &str) {
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.pid())).unwrap();
    let peak = status.split_once("VmHWM:").unwrap().1.split_whitespace();
    let peak = peak.take(1).collect::<String>().parse::<usize>().unwrap() / 1024;
    eprintln!("{}, {load}: {peak} MiB", node.name);
    assert!(peak <= 256, "{} took {peak} MiB for {load}", node.name);
}

/// Repeats a request until it succeeds. A busy machine may miss deadlines.
pub(super) fn succeed(connection: &mut Connection, head: &str, body: &str) -> Answer {
    let is_json = body.starts_with('{');
    let lines = if is_json {
        "content-type: application/json\r\n"
    } else {
        ""
    };
    let mut last = None;
    eventually(PATIENCE, head, || {
        last = connection.call(head, lines, body).ok();
        last.as_ref().is_some_and(|answer| answer.status < 500)
    });
    let answer = last.unwrap();
    // A write that was repeated may have left two values.
    let is_done = matches!(answer.status, 200 | 300);
    assert!(is_done, "{head}: {:.200}", answer.body);
    answer
}

/// Checks that a read has this value and no other. A write that was repeated may have left it twice.
#[track_caller]
pub(super) fn assert_only(read: &Answer, value: &str) {
    if read.status == 200 {
        return assert!(read.body == value, "another value: {:.200}", read.body);
    }
    let (siblings, encoded) = (read.values(), STANDARD.encode(value));
    let is_same = siblings.iter().all(|it| it["base64"] == encoded);
    assert!(is_same && !siblings.is_empty(), "{:.200}", read.body);
}

pub(super) fn on_many_threads(count: usize, client: impl Fn(usize) + Sync) {
    thread::scope(|scope| {
        for n in 0..count {
            let client = &client;
            scope.spawn(move || client(n));
        }
    });
}

pub(super) fn await_nothing_in_flight(node: &Node) {
    eventually(PATIENCE, "all bytes in flight are released", || {
        node.status()["queues"]["bytes"]["depth"] == 0
    });
}

#[test]
#[ignore = "make test-full, busy"]
fn a_node_stays_within_its_memory_under_large_values_of_three_times_its_size() {
    let (cluster, value) = (Cluster::start_with(1, &MEMORY), noise());
    let node = &cluster.nodes[0];
    on_many_threads(CLIENTS, |client| {
        let mut connection = Connection::to(&node.client);
        for n in 0..4 {
            succeed(&mut connection, &format!("PUT /kv/{client}-{n}"), &value);
        }
    });
    assert_within_memory(node, "writes");
    on_many_threads(CLIENTS, |client| {
        let mut connection = Connection::to(&node.client);
        assert!(succeed(&mut connection, &format!("GET /kv/{client}-0"), "").body == value);
    });
    assert_within_memory(node, "reads");
    on_many_threads(CLIENTS / 8, |client| {
        let keys: Vec<_> = (0..8).map(|n| format!("{}-3", 8 * client + n)).collect();
        let (mut connection, keys) = (Connection::to(&node.client), json!({"keys": keys}));
        succeed(&mut connection, "POST /v1/?many=read", &keys.to_string());
    });
    assert_within_memory(node, "reads of many keys");

    let unchanged = "if-none-match: *\r\n";
    let wait = |n| {
        begin(
            &node.client,
            &format!("/kv/{}-{}?wait=300", n / 2, n % 2),
            unchanged,
        )
    };
    let waiting: Vec<_> = (0..3 * CLIENTS / 2).map(wait).collect();
    // The reads of watchers run in order, so those of the others have begun when this one ends.
    eventually(PATIENCE, "a waiting request is answered", || {
        status(&mut begin(&node.client, "/kv/0-3?wait=1", unchanged)) == 304
    });
    assert_within_memory(node, "waiting requests");
    drop(waiting);

    let never_reads = |client| {
        let mut stream = TcpStream::connect(&node.client).unwrap();
        let get = |n| {
            format!(
                "GET /kv/{client}-{} HTTP/1.1\r\nhost: localhost\r\n\r\n",
                n % 4
            )
        };
        let gets: String = (0..15).map(get).collect();
        stream.write_all(gets.as_bytes()).unwrap();
        stream
    };
    let stuck: Vec<_> = (0..CLIENTS).map(never_reads).collect();
    eventually(PATIENCE, "large answers are held back", || {
        Client::new()
            .get(&format!("http://{}/kv/0-0", node.client))
            .status
            == 503
    });
    let mut small = Connection::to(&node.client);
    succeed(&mut small, "PUT /kv/small", "served");
    assert_eq!(succeed(&mut small, "GET /kv/small", "").body, "served");
    assert_within_memory(node, "clients that never read");
    drop(stuck);
    await_nothing_in_flight(node);
    assert!(succeed(&mut small, "GET /kv/0-0", "").body == value);
}

#[test]
#[ignore = "make test, busy"]
fn replicas_stay_within_their_memory_under_large_values() {
    let (cluster, value) = (Cluster::start_with(3, &MEMORY), noise());
    on_many_threads(CLIENTS / 2, |client| {
        let mut connection = Connection::to(&cluster.nodes[client % 3].client);
        succeed(&mut connection, &format!("PUT /kv/{client}"), &value);
        let read = succeed(&mut connection, &format!("GET /kv/{client}"), "");
        assert_only(&read, &value);
    });
    for node in &cluster.nodes {
        assert_within_memory(node, "a cluster");
        await_nothing_in_flight(node);
    }
}

#[test]
#[ignore = "make test-full, busy"]
fn redis_connections_stay_within_the_memory_of_their_node_together() {
    const KEYS: usize = 8;
    let ((cluster, addresses), value) = (start_cluster(1, &MEMORY), noise());
    on_many_threads(40, |client| {
        let mut connection = RedisConnection::to(&addresses[0]);
        connection
            .0
            .get_ref()
            .set_read_timeout(Some(PATIENCE))
            .unwrap();
        let keys: Vec<_> = (0..KEYS).map(|n| format!("{client}-{n}")).collect();
        // A busy machine may miss deadlines, and the pipeline is then sent again.
        let mut succeed = |commands: Vec<Vec<&str>>, bytes: usize| {
            eventually(PATIENCE, "a pipeline succeeds", || {
                for command in &commands {
                    connection.send_raw(&encode(command));
                }
                let answers = commands.iter().map(|_| connection.receive().bytes().len());
                answers
                    .filter(|length| !(bytes..=bytes * 101 / 100).contains(length))
                    .count()
                    == 0
            });
        };
        succeed(
            keys.iter().map(|key| vec!["SET", key, &value]).collect(),
            "+OK\r\n".len(),
        );
        succeed(
            keys.iter().map(|key| vec!["GET", key]).collect(),
            value.len(),
        );
        let mget = ["MGET"].into_iter().chain(keys.iter().map(String::as_str));
        succeed(vec![mget.collect()], KEYS * value.len());
    });
    assert_within_memory(&cluster.nodes[0], "Redis pipelines");
    await_nothing_in_flight(&cluster.nodes[0]);
}

/// Repeats commands until the last answer is accepted. A busy machine may miss deadlines, and a client
/// that it has not run for seconds may be closed.
pub(super) fn until_redis(address: &str, commands: &[Vec<u8>], accepts: impl Fn(&Frame) -> bool) {
    eventually(PATIENCE, "the commands succeed", || {
        let mut connection = RedisConnection::to(address);
        let socket = connection.0.get_mut();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        let is_sent = commands.iter().all(|one| socket.write_all(one).is_ok());
        let answers = commands.iter().map(|_| connection.try_receive());
        is_sent && answers.last().unwrap().is_ok_and(|last| accepts(&last))
    });
}

#[test]
#[ignore = "make test-full, busy"]
fn transactions_large_replies_and_stalled_watchers_stay_within_the_memory() {
    const KEYS: usize = 48;
    let ((cluster, addresses), value) = (start_cluster(1, &MEMORY), noise());
    let (node, redis) = (&cluster.nodes[0], &addresses[0]);
    let is_ok = |answer: &Frame| answer.text() == "+OK\r\n";
    let between = |commands: Vec<Vec<u8>>, end| {
        [vec![encode(&["MULTI"])], commands, vec![encode(&[end])]].concat()
    };

    let queued = between(vec![encode(&["SET", "k", &value]); 15], "DISCARD");
    on_many_threads(24, |_| until_redis(redis, &queued, is_ok));
    assert_within_memory(node, "queued commands");

    let keys: Vec<_> = (0..KEYS).map(|n| format!("k{n}")).collect();
    for key in &keys {
        until_redis(redis, &[encode(&["SET", key, &value])], is_ok);
    }
    let gets = between(
        keys.iter().map(|key| encode(&["GET", key])).collect(),
        "EXEC",
    );
    let mget = [encode(&[&["MGET".to_owned()], &*keys].concat())];
    on_many_threads(6, |client| {
        until_redis(redis, if client < 2 { &mget } else { &gets }, |answer| {
            let values = answer.items.iter().filter_map(Frame::string);
            values.filter(|one| *one == value.as_bytes()).count() == KEYS
        });
    });
    assert_within_memory(node, "large replies");

    // A value with a line break is copied when it is decoded.
    let field = encode(&["HSET", "h", "f", &format!("{}\n", &value[..MIB / 2])]);
    until_redis(redis, &[field], |answer| !answer.is_error());
    let repeated = vec![encode(&[&["HMGET", "h"][..], &["f"; 600]].concat())];
    let drawn = vec![encode(&["HRANDFIELD", "h", "-100000", "WITHVALUES"]); 32];
    for commands in [repeated, between(drawn, "EXEC")] {
        until_redis(redis, &commands, |answer| answer.text().contains("exceeds"));
    }
    assert_within_memory(node, "replies beyond the limit");

    let watch = |_| begin(&node.client, "/v1/?watch=true&prefix=redis/0/k", "");
    let mut stalled: Vec<_> = (0..40).map(watch).collect();
    assert!(
        stalled
            .iter_mut()
            .map(status)
            .filter(|it| *it == 200)
            .count()
            > 0
    );
    succeed(&mut Connection::to(&node.client), "GET /kv/redis/0/k0", "");
    assert_within_memory(node, "watchers that do not read");
    drop(stalled);
    await_nothing_in_flight(node);
}

#[test]
#[ignore = "make test-full, busy"]
fn watchers_that_wait_for_memory_get_every_large_value() {
    const KEYS: usize = 8;
    let (cluster, value) = (Cluster::start_with(1, &MEMORY), noise());
    let node = &cluster.nodes[0];
    let put = |n| {
        succeed(
            &mut Connection::to(&node.client),
            &format!("PUT /kv/k{n}"),
            &value,
        )
    };
    (0..KEYS / 2).for_each(|n| drop(put(n)));
    let count_events = |_| {
        eventually(PATIENCE, "a watcher gets all keys", || {
            let lines = begin(&node.client, "/v1/?watch=true", "").lines();
            let mut missing: Vec<_> = (0..KEYS).map(|n| format!("\"key\":\"k{n}\"")).collect();
            lines.map_while(Result::ok).take(200).any(|line| {
                missing.retain(|key| !line.get(..100).unwrap_or(&line).contains(key));
                missing.is_empty()
            })
        });
    };
    thread::scope(|scope| {
        scope.spawn(|| on_many_threads(16, count_events));
        (KEYS / 2..KEYS).for_each(|n| drop(put(n)));
    });
    await_nothing_in_flight(node);
}

#[test]
#[ignore = "make test, busy"]
fn status_and_doctor_show_the_division() {
    let cluster = Cluster::start_with(1, &["--memory", "0.5 gb"]);
    let node = &cluster.nodes[0];
    let parts = json!({
        "total": 512 * MIB, "block_cache": 79 * MIB / 3, "row_cache": 13 * MIB / 3,
        "memtables": 52 * MIB, "in_flight": 104 * MIB, "other": 160 * MIB,
        "shard": (2 * 248 * MIB).div_ceil(3),
    });
    assert_eq!(node.status()["memory"], parts);
    let (_, table, _) = node.command_line(&["status", "-o", "table"]);
    assert!(table.contains("memory.block_cache"), "{table}");
    let mut doctor = std::process::Command::new(&node.program);
    doctor.args(["doctor", "--client", &node.client, "--data-dir"]);
    let doctor = doctor.arg(&node.data).env("QUORATE_MEMORY", "512Mi");
    let report = String::from_utf8(doctor.output().unwrap().stdout).unwrap();
    let division = "512 MiB of memory: 26 for the block cache, 4 for the row cache, 52 for";
    assert!(report.contains(division), "{report}");
    assert!(report.contains("165 for the shard"), "{report}");
}
