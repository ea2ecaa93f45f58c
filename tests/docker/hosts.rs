//! `host.yaml` on several hosts: the same file on each, with the same `.env` and the same secrets.

use std::io::ErrorKind;
use std::net::TcpStream;

use serde_json::{Value, json};

use super::{
    Host, SERVED, UP, has_a_newer_image, names_all_nodes_in_its_dns, runs_the_newer_image, serves,
};
use crate::support::certificates::{Authority, NAME};
use crate::support::netns::Network;
use crate::support::tools::this_build;
use crate::support::{Client, copy_tree, eventually};

pub(super) const FILE: &str = "host.yaml";

/// Writes the operator's `.env`. The name is needed only because these hosts share one machine.
pub(super) fn is_told(host: &Host, name: &str, first: &[usize]) {
    let first: Vec<_> = first.iter().map(|node| Network::address(*node)).collect();
    let env = format!("CONSUL_SERVERS={}\nQUORATE_NAME={name}\n", first.join(","));
    std::fs::write(host.folder.join(".env"), env).expect("a file");
}

pub(super) fn takes_the_secrets(host: &Host, first: &Host) {
    copy_tree(&first.folder.join("secrets"), &host.folder.join("secrets"));
}

fn members(host: &Host) -> usize {
    let members = host.compose(FILE, &["exec", "-T", "node", "quorate", "members"]);
    let names: Value = serde_json::from_str(&members).expect("JSON");
    names.as_array().map_or(0, Vec::len)
}

fn keeps_its_admin_port_to_itself(host: &Host) {
    let at = |port: u16| TcpStream::connect(format!("{}:{port}", host.engine.address));
    at(8082).expect("the peer port is for the other hosts");
    at(8083).expect_err("Redis clients are not admitted by default");
    let refused = at(8081).expect_err("the admin port is for the host alone");
    assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
}

/// The first host founds the cluster; the others have the same file, the same `.env`, and its
/// secrets.
#[test]
#[ignore = "make test-full, busy"]
fn p9_hosts_join_the_first_one_with_the_same_file_and_nothing_edited() {
    let network = Network::enter(3);
    let hosts = [0, 1, 2].map(|node| Host::start(&network, node));
    for (host, name) in hosts.iter().zip(["alpha", "beta", "gamma"]) {
        is_told(host, name, &[0]);
    }
    let [first, others @ ..] = &hosts;
    first.compose(FILE, &UP);
    let early = others[0]
        .command(FILE, &UP)
        .output()
        .expect("docker-compose");
    assert!(!early.status.success(), "without the first host's secrets");
    let said = others[0].compose(FILE, &["logs", "init"]);
    assert!(said.contains("copy the folder secrets from"), "{said}");

    for other in others {
        takes_the_secrets(other, first);
        other.compose(FILE, &UP);
    }
    for (i, host) in hosts.iter().enumerate() {
        serves(&host.with_token(), &format!("key-{i}"));
        assert_eq!(members(host), 3);
        names_all_nodes_in_its_dns(host, FILE, "127.0.0.1:8500");
        keeps_its_admin_port_to_itself(host);
    }
    // An open keep-alive connection would delay the balancer's shutdown.
    let made = Client::new().post(
        &format!("{}/v1/shared", hosts[1].with_token()),
        &json!("seen"),
    );
    assert_eq!(made.status, 201, "{made:?}");
    let client = Client::new();
    hosts[1].compose(FILE, &["kill", "node"]);
    let read = || client.get(&format!("{}/v1/shared", hosts[2].with_token()));
    eventually(SERVED, "another host serves it", || {
        read().values() == [json!("seen")]
    });
    is_away_for_a_while_and_comes_back_newer(&hosts[1]);
    leaves_for_good(&hosts[1], "beta", &hosts[2]);
    assert_eq!(read().values(), [json!("seen")]);
    for host in [&hosts[0], &hosts[2]] {
        host.compose(FILE, &["down", "--timeout", "0"]);
    }
}

fn is_away_for_a_while_and_comes_back_newer(host: &Host) {
    host.compose(FILE, &["stop"]);
    has_a_newer_image(host);
    host.compose(FILE, &UP);
    runs_the_newer_image(host, "quorate-host-node-1");
    serves(&host.with_token(), "back");
    assert_eq!(members(host), 3);
}

/// Removes the host with the commands in docker/README.md. The first two run on another host.
fn leaves_for_good(host: &Host, name: &str, other: &Host) {
    let quorate = ["exec", "-T", "node", "quorate", "cluster"];
    for said in [["leave", name], ["commit", "--wait"]] {
        other.compose(FILE, &[&quorate[..], &said[..]].concat());
    }
    host.compose(FILE, &["run", "--rm", "init", "leave"]);
    host.consul(FILE, &["consul", "leave"]);
    host.compose(FILE, &["down", "--volumes"]);
    assert_eq!(host.engine.docker(&["volume", "ls", "--quiet"]), "");
    assert_eq!(members(other), 2);
    serves(&other.with_token(), "without-it");
}

/// Any of the three founding hosts may leave. Consul still has a leader, and a new host can join.
#[test]
#[ignore = "make test-full, busy"]
fn p9_three_first_hosts_found_together_and_without_one_of_them_another_joins() {
    let network = Network::enter(4);
    let hosts = [0, 1, 2, 3].map(|node| Host::start(&network, node));
    for (host, name) in hosts.iter().zip(["alpha", "beta", "gamma", "delta"]) {
        is_told(host, name, &[0, 1, 2]);
    }
    let [first, second, third, fourth] = &hosts;
    let without_waiting = ["up", "--detach", "--no-build"];
    first.compose(FILE, &without_waiting);
    for other in [second, third, fourth] {
        takes_the_secrets(other, first);
    }
    second.compose(FILE, &without_waiting);
    for host in [third, second, first] {
        host.compose(FILE, &UP);
        serves(&host.with_token(), &host.engine.address);
        assert_eq!(members(host), 3);
    }
    let client = Client::new();
    let at = |host: &Host| format!("{}/v1/shared", host.with_token());
    let made = client.post(&at(second), &json!("seen"));
    assert_eq!(made.status, 201, "{made:?}");

    first.compose(FILE, &["kill"]);
    eventually(SERVED, "another host serves it", || {
        client.get(&at(third)).values() == [json!("seen")]
    });
    fourth.compose(FILE, &UP);
    assert_eq!(client.get(&at(fourth)).values(), [json!("seen")]);
    serves(&fourth.with_token(), "late");
    assert_eq!(members(fourth), 4);

    first.compose(FILE, &UP);
    serves(&first.with_token(), "back");
    assert_eq!(members(first), 4);
    for host in &hosts {
        host.compose(FILE, &["down", "--timeout", "0"]);
    }
}

/// The agent address and service address of a healthy node, according to the first host's Consul.
pub(super) fn registered(first: &Host, name: &str) -> Vec<[String; 2]> {
    let url = "http://127.0.0.1:8500/v1/health/service/quorate?passing";
    let entries = first.engine.on_host("curl", &["-sSf", url]);
    let entries: Value = serde_json::from_str(&entries).expect("JSON");
    let entries = entries.as_array().expect("a list").iter();
    let own = entries.filter(|entry| entry["Service"]["Meta"]["name"] == name);
    let addresses = own.map(|entry| {
        [&entry["Node"]["Address"], &entry["Service"]["Address"]]
            .map(|address| address.as_str().expect("an address").to_owned())
    });
    addresses.collect()
}

/// Simulates a reboot in a network that leases addresses. No file is edited and no command is run.
#[test]
#[ignore = "make test-full, busy"]
fn a_host_that_comes_up_with_another_address_is_registered_there_and_serves() {
    let network = Network::enter(2);
    let [first, mut other] = [0, 1].map(|node| Host::start(&network, node));
    is_told(&first, "alpha", &[0]);
    is_told(&other, "beta", &[0]);
    first.compose(FILE, &UP);
    takes_the_secrets(&other, &first);
    other.compose(FILE, &UP);
    let before = [[Network::address(1), Network::address(1)]];
    eventually(SERVED, "the node passes", || {
        registered(&first, "beta") == before
    });

    let moved = "10.213.0.77";
    other.engine.reboot_at(moved);
    eventually(2 * SERVED, "it passes at its new address alone", || {
        registered(&first, "beta") == [[moved, moved]]
    });
    // With two members every request needs both, and Consul does not show when they reach each
    // other.
    let url = format!("{}/v1/moved", other.with_token());
    eventually(SERVED, "the members reach each other", || {
        let answer = crate::support::Client::new().try_get(&url);
        answer.is_some_and(|answer| answer.status == 404)
    });
    serves(&other.with_token(), "moved");
    assert_eq!(members(&first), 2);
    for host in [&first, &other] {
        host.compose(FILE, &["down", "--timeout", "0"]);
    }
}

/// Needs only the operator's files in the secrets folder and two lines in `.env`.
#[test]
#[ignore = "make test, busy"]
fn clients_with_tokens_are_served_over_https() {
    let network = Network::enter(1);
    let host = Host::start(&network, 0);
    is_told(&host, "alpha", &[0]);
    let (env, secrets) = (host.folder.join(".env"), host.folder.join("secrets"));
    let more = format!("QUORATE_TLS_NAME={NAME}\n");
    let more = more + "QUORATE_LB_REDIS_PORT=6379\n";
    let told = std::fs::read_to_string(&env).expect("a file");
    std::fs::write(&env, told + &more).expect("a file");
    std::fs::create_dir_all(&secrets).expect("a folder");
    Authority::new().certify(&secrets, 2090);
    let mut made = std::process::Command::new(this_build());
    made.args(["token", "new", "shop", "--read", "--write", "*", "--file"]);
    let made = made.arg(secrets.join("client.tokens")).output();
    let token = String::from_utf8(made.expect("a token").stdout).expect("text");
    host.compose(FILE, &UP);

    let bearer = format!("authorization: Bearer {}", token.trim());
    let authority = secrets.join("ca.pem").display().to_string();
    let url = "https://127.0.0.1:8000/kv/cart";
    let ask = |more: &[&str]| {
        let how = ["-sS", "--cacert", &authority, url];
        host.engine.on_host("curl", &[&how, more].concat())
    };
    let written = ask(&["-H", &bearer, "-X", "PUT", "-d", "milk"]);
    assert!(written.contains("Updated"), "{written}");
    assert_eq!(ask(&["-H", &bearer]), "milk");
    assert!(ask(&[]).contains("unauthorized"));
    let increment = |shown: &[&str]| {
        let how = ["--tls", "--cacert", &authority];
        let words = [&how, shown, &["incr", "visits"]].concat();
        host.engine.on_host("redis-cli", &words)
    };
    assert!(increment(&[]).starts_with("NOAUTH"));
    assert_eq!(increment(&["--pass", token.trim()]), "1");
    host.compose(FILE, &["down", "--timeout", "0"]);
}
