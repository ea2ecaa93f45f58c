//! What the failure of a shard's leader costs the clients of the other nodes, in real time (P20).

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::json;

use crate::support::connection::Connection;
use crate::support::load::{Stop, paced};
use crate::support::netns::Network;
use crate::support::redis::RedisConnection;
use crate::support::wait::stopwatch;
use crate::support::{Cluster, Node, eventually};

const NODES: usize = 3;
const PATIENCE: Duration = Duration::from_mins(1);

/// Each round hits the leader that the previous one has elected.
const ROUNDS: usize = 3;

/// The requests of all clients together before a fault, and after its election.
const REQUESTS: usize = 200;

/// The limits of every wait, and so also of the p99.
const AFTER_FAILURE: Duration = Duration::from_secs(2);
const AFTER_STOP: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Copy)]
enum LeaderFault {
    Killed,
    Frozen,
    CutOff,
    Stopped,
}

/// Adds 1 to a counter or reads it, and returns its value.
type CounterClient = Box<dyn FnMut(bool) -> i64 + Send>;

fn redis_address(node: usize) -> String {
    format!("{}:6379", Network::address(node))
}

fn redis_client(node: usize, key: String) -> CounterClient {
    let mut connection = RedisConnection::to(&redis_address(node));
    Box::new(move |adds| {
        let reply = connection.ask(&[if adds { "INCR" } else { "GET" }, &key]);
        let read = || str::from_utf8(reply.string()?).ok()?.parse().ok();
        (reply.integer().or_else(read)).unwrap_or_else(|| panic!("{}", reply.text()))
    })
}

fn http_client(node: &Node, key: String) -> CounterClient {
    let mut connection = Connection::to(&node.client);
    Box::new(move |adds| {
        let (method, body) = if adds {
            ("PATCH", json!({"add": 1}).to_string())
        } else {
            ("GET", String::new())
        };
        let head = format!("{method} /v1/redis/0/{key}");
        let answer = connection.call(&head, "content-type: application/json\r\n", &body);
        let answer = answer.unwrap();
        (answer.json()["value"][0].as_i64()).unwrap_or_else(|| panic!("{answer:?}"))
    })
}

/// Writes and reads in turn, and requires each write to count once. Returns the longest wait.
fn count(mut client: CounterClient, done: &AtomicUsize, stop: &AtomicBool) -> Duration {
    let waits = paced(stop).map(|round| {
        let began = stopwatch();
        assert_eq!(
            client(round % 2 == 0),
            i64::try_from(round / 2 + 1).unwrap()
        );
        done.fetch_add(1, Relaxed);
        began.elapsed()
    });
    waits.max().unwrap()
}

/// The node that has begun to lead last.
fn leader(cluster: &Cluster) -> Option<usize> {
    let began = |node: &Node| {
        let log = node.log_text();
        let line = log.lines().rfind(|it| it.contains("leadership-taken"))?;
        let line: serde_json::Value = serde_json::from_str(line).unwrap();
        Some(line["@timestamp"].as_str().unwrap().to_owned())
    };
    let times = cluster.nodes.iter().map(began).zip(0..);
    times.filter(|it| it.0.is_some()).max().map(|it| it.1)
}

/// Returns the longest wait of a client around one fault, and heals the cluster.
fn cost_of(fault: LeaderFault, round: usize, cluster: &mut Cluster, network: &Network) -> Duration {
    let old = leader(cluster).unwrap();
    let others = (0..NODES).filter(|it| *it != old);
    let clients = Vec::from_iter(others.clone().flat_map(|node| {
        let redis = redis_client(node, format!("redis-{round}-{node}"));
        let http = http_client(&cluster.nodes[node], format!("http-{round}-{node}"));
        [redis, http]
    }));
    let (done, stop) = (&AtomicUsize::new(0), &AtomicBool::new(false));
    let go_on = || {
        let enough = done.load(Relaxed) + REQUESTS;
        eventually(PATIENCE, "clients work", || done.load(Relaxed) > enough);
    };
    let longest = thread::scope(|scope| {
        let stopping = Stop(stop);
        let start = |client| scope.spawn(move || count(client, done, stop));
        let clients = Vec::from_iter(clients.into_iter().map(start));
        go_on();
        match fault {
            LeaderFault::Killed => cluster.nodes[old].kill(),
            LeaderFault::Frozen => cluster.nodes[old].signal(Signal::STOP),
            LeaderFault::CutOff => {
                network.drop_packets(&Vec::from_iter(
                    others.flat_map(|it| [(it, old), (old, it)]),
                ));
            }
            LeaderFault::Stopped => assert!(cluster.nodes[old].stop().success()),
        }
        eventually(PATIENCE, "an election", || leader(cluster) != Some(old));
        go_on();
        drop(stopping);
        clients.into_iter().map(|it| it.join().unwrap()).max()
    });
    network.heal();
    cluster.spawn_dead();
    cluster.nodes[old].signal(Signal::CONT);
    until_all_serve(cluster);
    longest.unwrap()
}

/// A node that has served a write has a link to the leader.
fn until_all_serve(cluster: &Cluster) {
    for (place, node) in cluster.nodes.iter().enumerate() {
        node.wait_ready(PATIENCE);
        redis_client(place, "served".to_owned())(true);
    }
    cluster.wait_in_contact();
}

fn costs_at_most(limit: Duration, fault: LeaderFault) {
    let network = Network::enter(NODES);
    let mut cluster = Cluster::prepare(NODES, &["--redis-without-tokens"]);
    network.host(&mut cluster);
    for (place, node) in cluster.nodes.iter_mut().enumerate() {
        (node.extra).extend(["--redis".to_owned(), redis_address(place)]);
    }
    cluster.spawn_all();
    until_all_serve(&cluster);
    let waits = Vec::from_iter((0..ROUNDS).map(|it| cost_of(fault, it, &mut cluster, &network)));
    println!("{fault:?}: the longest waits are {waits:.3?}");
    assert!(waits.iter().all(|it| *it <= limit), "{waits:.3?}");
}

#[test]
#[ignore = "make test-full, alone"]
fn p20_a_killed_leader_costs_the_clients_of_other_nodes_at_most_2_s() {
    costs_at_most(AFTER_FAILURE, LeaderFault::Killed);
}

#[test]
#[ignore = "make test-full, alone"]
fn p20_a_frozen_leader_costs_the_clients_of_other_nodes_at_most_2_s() {
    costs_at_most(AFTER_FAILURE, LeaderFault::Frozen);
}

#[test]
#[ignore = "make test-full, alone"]
fn p20_a_leader_that_is_cut_off_costs_the_clients_of_other_nodes_at_most_2_s() {
    costs_at_most(AFTER_FAILURE, LeaderFault::CutOff);
}

#[test]
#[ignore = "make test-full, alone"]
fn p20_a_stopping_leader_costs_the_clients_of_other_nodes_at_most_100_ms() {
    costs_at_most(AFTER_STOP, LeaderFault::Stopped);
}
