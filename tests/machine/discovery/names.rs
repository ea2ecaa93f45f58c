//! Nodes that are addressed by name, and a name server that stops answering. The test runs the name
//! server, and gives the nodes their own `/etc/hosts` and `/etc/resolv.conf`.

use std::fs::Permissions;
use std::io;
use std::net::UdpSocket;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};

use super::SOON;
use crate::support::load::Stop;
use crate::support::netns::Network;
use crate::support::{Client, Cluster, Node, eventually};

const SERVER: &str = "127.0.0.53";
/// Two nodes have names that need no server.
const HOSTS: &str = "127.0.0.1 localhost n1.test n2.test\n";
/// Long enough for a hanging system lookup to time out and be retried.
const ANSWERED_AGAIN: Duration = Duration::from_mins(1);

/// Resolves every name to this machine, unless `is_silent` is set.
fn answer_names(socket: &UdpSocket, is_silent: &AtomicBool, is_over: &AtomicBool) {
    const ADDRESS: [u8; 2] = [0, 1];
    let mut question = [0; 512];
    while !is_over.load(Ordering::Relaxed) {
        let (length, from) = match socket.recv_from(&mut question) {
            Ok(received) => received,
            Err(why) if why.kind() == io::ErrorKind::WouldBlock => continue,
            Err(why) => panic!("{why}"),
        };
        if is_silent.load(Ordering::Relaxed) {
            continue;
        }
        // After 12 bytes: the name, which ends with a zero, its type, and its class.
        let end = 12 + question[12..length].iter().position(|b| *b == 0).unwrap() + 5;
        let has_address = question[end - 4..end - 2] == ADDRESS;
        let counts = [0, 1, 0, u8::from(has_address), 0, 0, 0, 0];
        let mut answer = [&question[..2], &[0x81, 0x80], &counts, &question[12..end]].concat();
        if has_address {
            answer.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4, 127, 0, 0, 1]);
        }
        socket.send_to(&answer, from).unwrap();
    }
}

/// The command prefix that makes a program see these files.
fn seeing(dir: &Path) -> Vec<String> {
    std::fs::write(dir.join("hosts"), HOSTS).unwrap();
    std::fs::write(dir.join("resolv.conf"), format!("nameserver {SERVER}\n")).unwrap();
    let script = "mount --bind \"$0/hosts\" /etc/hosts && \
                  mount --bind \"$0/resolv.conf\" /etc/resolv.conf && exec \"$@\"";
    let words = ["unshare", "--mount", "sh", "-c", script];
    let words = words.map(str::to_owned).into_iter();
    words.chain([dir.display().to_string()]).collect()
}

fn start() -> Cluster {
    let mut cluster = Cluster::prepare(3, &[]);
    let secret = cluster.dir.path().join("secret");
    std::fs::write(&secret, "one-secret-of-one-cluster\n").unwrap();
    std::fs::set_permissions(&secret, Permissions::from_mode(0o600)).unwrap();
    let before = seeing(cluster.dir.path());
    let named = |node: &Node| {
        node.peer
            .replace("127.0.0.1", &format!("{}.test", node.name))
    };
    let seeds: Vec<String> = cluster.nodes.iter().map(named).collect();
    for (node, name) in cluster.nodes.iter_mut().zip(&seeds) {
        node.before.clone_from(&before);
        node.seeds.clone_from(&seeds);
        let secret = secret.display().to_string();
        let flags = ["--advertise-peer", name, "--cluster-secret-file", &secret];
        node.extra.extend(flags.map(str::to_owned));
    }
    cluster.spawn_all();
    cluster.wait_ready();
    cluster
}

fn reaches(node: &Node, other: &str) -> bool {
    let status = node.status();
    let members = status["members"].as_array().unwrap();
    let other = members.iter().find(|member| member["name"] == other);
    other.is_some_and(|member| member["reachable"] == true)
}

#[test]
#[ignore = "make test"]
fn p13_a_silent_name_server_costs_no_request_and_the_last_known_addresses_stay_in_use() {
    let _network = Network::enter(0);
    let socket = UdpSocket::bind((SERVER, 53)).unwrap();
    let look = Duration::from_millis(100);
    socket.set_read_timeout(Some(look)).unwrap();
    let (is_silent, is_over) = (AtomicBool::new(false), AtomicBool::new(false));
    thread::scope(|scope| {
        scope.spawn(|| answer_names(&socket, &is_silent, &is_over));
        let _stop = Stop(&is_over);
        let mut cluster = start();
        let made = Client::new().post(&cluster.nodes[0].url("key"), &json!("value"));
        assert_eq!(made.status, 201, "{made:?}");

        is_silent.store(true, Ordering::Relaxed);
        cluster.nodes[2].kill();
        cluster.nodes[1].kill();
        cluster.nodes[1].spawn();
        cluster.nodes[1].wait_ready(SOON);
        two_nodes_serve(&cluster);

        // Of the other two nodes, only the first has resolved this node's name before.
        cluster.nodes[2].spawn();
        cluster.nodes[2].wait_ready(SOON);
        eventually(SOON, "the last known address is used", || {
            reaches(&cluster.nodes[0], "n3")
        });
        is_silent.store(false, Ordering::Relaxed);
        eventually(ANSWERED_AGAIN, "the name is looked up again", || {
            reaches(&cluster.nodes[1], "n3")
        });
    });
}

/// With the third one dead, each needs the other for a quorum.
fn two_nodes_serve(cluster: &Cluster) {
    let client = Client::new();
    for node in &cluster.nodes[..2] {
        let mut in_a_row = 0;
        eventually(SOON, "a hundred reads succeed in a row", || {
            let read = client.get(&node.url("key"));
            let is_right = read.status == 200 && read.values() == [Value::from("value")];
            in_a_row = if is_right { in_a_row + 1 } else { 0 };
            in_a_row == 100
        });
    }
}
