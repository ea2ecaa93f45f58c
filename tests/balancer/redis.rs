//! Connections of Redis clients through the balancer.

use std::io::Read;
use std::net::{Shutdown, TcpListener};
use std::process::Command;

use serde_json::json;

use super::{SOON, await_rotation};
use crate::support::balancer::Balancer;
use crate::support::consul::Consul;
use crate::support::redis::{RedisConnection, encode};
use crate::support::tools::this_build;
use crate::support::{Cluster, Node, eventually, free_address};

const INCREMENT: [&str; 2] = ["INCR", "visits"];

/// Starts nodes, of which the first ones listen for Redis clients at the returned addresses.
fn start(consul: &Consul, nodes: usize, listening: usize) -> (Cluster, Vec<String>) {
    let mut cluster = Cluster::prepare_in(consul, nodes);
    let addresses: Vec<String> = (0..listening).map(|_| free_address()).collect();
    for (node, address) in cluster.nodes.iter_mut().zip(&addresses) {
        node.extra.extend(["--redis".to_owned(), address.clone()]);
    }
    cluster.spawn_all();
    cluster.wait_ready();
    (cluster, addresses)
}

/// Registers a service that Consul does not check, with this text as its address for Redis clients.
fn register(consul: &Consul, id: &str, redis: &str) {
    let service = json!({"ID": id, "Name": "quorate", "Tags": ["production"],
        "Address": "127.0.0.1", "Port": 1, "Meta": {"redis": redis}});
    consul.put("/v1/agent/service/register", &service);
}

/// Waits until the balancer has these nodes, and asserts that `quorate lb render` has the same.
fn await_upstream(balancer: &Balancer, consul: &Consul, addresses: &[String]) {
    let line = |address: &String| format!("server {address} max_fails=2 fail_timeout=5s;\n");
    let want: String = addresses.iter().map(line).collect();
    eventually(SOON, "the balancer has the nodes for Redis clients", || {
        let text = std::fs::read_to_string(balancer.dir.join("redis-upstream.conf")).unwrap();
        let lines = text.split_inclusive('\n');
        let lines: String = lines.filter(|line| line.contains("fail_timeout")).collect();
        lines == want
    });
    let mut render = Command::new(this_build());
    render.args(["lb", "render", "--redis", "--consul", &consul.address]);
    let rendered = render.output().unwrap().stdout;
    assert_eq!(String::from_utf8(rendered).unwrap(), want);
}

/// Connects again until a node answers.
fn served(balancer: &Balancer) -> RedisConnection {
    let mut connection = None;
    eventually(SOON, "a node answers a Redis client", || {
        let connection = connection.insert(RedisConnection::to(&balancer.redis));
        connection.send(&["PING"]);
        connection.try_receive().is_ok()
    });
    connection.unwrap()
}

/// Asserts that an idle client does not keep the balancer from ending.
fn ends_despite(balancer: &Balancer, mut idle: RedisConnection) {
    balancer.terminate();
    let end = idle.try_receive().unwrap_err();
    assert_eq!(end.kind(), std::io::ErrorKind::UnexpectedEof);
}

#[test]
#[ignore = "make test-full"]
fn redis_clients_keep_their_connections_through_reloads_and_new_ones_avoid_a_dead_node() {
    let mut consul = Consul::start();
    let (mut cluster, addresses) = start(&consul, 3, 2);
    let balancer = Balancer::start_for_redis("nginx-1.22", "consul-template", &consul, "");
    await_rotation(&balancer, &cluster);
    await_upstream(&balancer, &consul, &addresses);

    let mut early = served(&balancer);
    assert_eq!(early.ask(&INCREMENT).integer(), Some(1));
    balancer.reload_meanwhile();
    assert_eq!(early.ask(&INCREMENT).integer(), Some(2));
    let settings = std::fs::read_to_string(balancer.dir.join("nginx.conf")).unwrap();
    assert!(!settings.contains("worker_shutdown_timeout"), "it ends it");
    early.send(&INCREMENT);
    early.0.get_ref().shutdown(Shutdown::Write).unwrap();
    assert_eq!(early.receive().integer(), Some(3), "after its last command");

    // Without Consul the dead node stays in the upstream.
    consul.kill();
    cluster.nodes[0].kill();
    for _ in 0..6 {
        let read = RedisConnection::to(&balancer.redis).ask(&["GET", "visits"]);
        assert_eq!(read.string(), Some(&b"3"[..]), "{}", read.text());
    }
    assert!(balancer.log_text().contains("\"Redis connection 200\""));
    ends_despite(&balancer, served(&balancer));
}

#[test]
#[ignore = "make test-full"]
fn a_command_whose_node_breaks_off_goes_to_no_other_node() {
    let consul = Consul::start();
    let nodes = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let addresses = nodes.each_ref().map(|node| {
        node.set_nonblocking(true).unwrap();
        node.local_addr().unwrap().to_string()
    });
    register(&consul, "a", &addresses[0]);
    register(&consul, "b", &addresses[1]);
    register(&consul, "c", "127.0.0.1:1;\nno address");
    let balancer = Balancer::start_for_redis("nginx-1.31", "consul-template", &consul, "");
    await_upstream(&balancer, &consul, &addresses);

    let accept = || nodes.iter().find_map(|node| node.accept().ok());
    let mut client = RedisConnection::to(&balancer.redis);
    client.send(&INCREMENT);
    let mut accepted = None;
    eventually(SOON, "a node gets the connection", || {
        accepted = accept();
        accepted.is_some()
    });
    // Unread bytes make the end a reset, as when a node is killed.
    let mut first = vec![0; encode(&INCREMENT).len() - 1];
    accepted.unwrap().0.read_exact(&mut first).unwrap();
    let end = client.try_receive().unwrap_err();
    assert_ne!(end.kind(), std::io::ErrorKind::WouldBlock, "it stays open");
    assert!(accept().is_none(), "the other node got the command too");
}

#[test]
#[ignore = "make test-full"]
fn redis_clients_reach_a_node_that_dns_names() {
    let consul = Consul::start();
    let (_cluster, addresses) = start(&consul, 1, 1);
    let (_, port) = addresses[0].rsplit_once(':').unwrap();
    let balancer = Balancer::start_for_redis("nginx-1.31", "srv", &consul, port);
    let mut client = served(&balancer);
    assert_eq!(client.ask(&INCREMENT).integer(), Some(1));
    ends_despite(&balancer, client);
}

#[test]
#[ignore = "make test-full"]
fn the_clients_of_a_node_that_is_cut_off_move_to_a_working_one() {
    let consul = Consul::start();
    let mut cluster = Cluster::prepare_in(&consul, 3);
    let addresses = [(); 3].map(|()| free_address());
    let secret = |node: &Node| node.data.with_extension("secret");
    for (node, address) in cluster.nodes.iter_mut().zip(&addresses) {
        let file = secret(node).display().to_string();
        std::fs::write(&file, "the-secret-of-this-cluster").unwrap();
        let flags = ["--redis", address, "--cluster-secret-file", &file];
        node.extra.extend(flags.map(str::to_owned));
    }
    cluster.spawn_all();
    cluster.wait_ready();
    let balancer = Balancer::start_for_redis("nginx-1.31", "consul-template", &consul, "");
    await_rotation(&balancer, &cluster);
    let mut client = served(&balancer);
    let info = client.ask(&["INFO", "server"]).text();
    let is_its = |node: &&Node| info.contains(&format!("process_id:{}\r", node.pid()));
    let node = cluster.nodes.iter().find(is_its).unwrap();
    // The node keeps running, but no other node talks to it.
    std::fs::write(secret(node), "the-secret-of-another-cluster").unwrap();
    let end = client.try_receive().unwrap_err();
    assert_eq!(end.kind(), std::io::ErrorKind::UnexpectedEof);
    eventually(SOON, "a new connection is served", || {
        served(&balancer).ask(&INCREMENT).integer().is_some()
    });
}
