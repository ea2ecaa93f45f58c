//! What other machines, other users and web pages get from a node that is given few settings.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use quorate::actors::peers::client::{LEVEL_HEADER, PROOF_HEADER};
use quorate::dynamo::ring::Level;
use quorate::security::peers::{ClusterKeys, PeerIdentity};
use quorate::security::secret::Secret;
use quorate::security::watched::Watched;

use crate::support::connection::Connection;
use crate::support::netns::Network;
use crate::support::{Answer, Cluster, Node};

const SOON: Duration = Duration::from_secs(30);

/// Gives the node a token file with one token, and returns the header that shows the token.
fn add_token(node: &mut Node, flag: &str, grants: &[&str]) -> String {
    let file = node.data.with_extension("tokens").display().to_string();
    let new = [&["token", "new", "only", "--file", &file], grants].concat();
    let (_, token, _) = node.command_line(&new);
    node.extra.extend([flag.to_owned(), file]);
    format!("authorization: Bearer {}\r\n", token.trim())
}

/// The status of the answer to a browser's request under this host name.
fn browse(address: &str, target: &str, host: &str, headers: &str) -> String {
    let mut tcp = TcpStream::connect(address).unwrap();
    tcp.set_read_timeout(Some(SOON)).unwrap();
    let head = format!(
        "{target} HTTP/1.1\r\nhost: {host}\r\naccept-language: en\r\n{headers}content-length: 0\r\n\r\n"
    );
    tcp.write_all(head.as_bytes()).unwrap();
    let mut start = [0; 12];
    tcp.read_exact(&mut start).unwrap();
    String::from_utf8_lossy(&start[9..]).into_owned()
}

#[test]
#[ignore = "make test"]
fn a_client_listener_beyond_loopback_needs_tokens_or_the_flag_and_checks_the_host() {
    let network = Network::enter(1);
    let mut cluster = Cluster::prepare(1, &["--replicas", "1"]);
    let node = &mut cluster.nodes[0];
    node.before = network.inside(0);
    node.client = format!("{}:8080", Network::address(0));
    node.use_secret();
    node.spawn();
    assert_eq!(node.wait_exit(SOON).code(), Some(2));
    assert!(node.log_text().contains("--client-without-tokens"));
    let flags = ["--client-without-tokens", "--allowed-hosts=shop.example"];
    node.extra.extend(flags.map(str::to_owned));
    node.spawn();
    node.wait_ready(SOON);
    for (host, want) in [
        ("other.example:8080", "403"),
        ("shop.example", "200"),
        ("localhost:8080", "200"),
        (&node.client, "200"),
    ] {
        assert_eq!(browse(&node.client, "GET /v1/", host, ""), want, "{host}");
    }
}

#[test]
#[ignore = "make test"]
fn a_web_page_gets_nothing_from_the_peer_port_or_the_stop_probe() {
    let cluster = Cluster::start_with(1, &["--replicas", "1"]);
    let node = &cluster.nodes[0];
    let keys = Watched::fixed(ClusterKeys::plain(vec![Secret::development()]));
    let proof = PeerIdentity::new(keys).proof().unwrap();
    let level = Level::NEWEST.number();
    let headers = format!("{PROOF_HEADER}: {proof}\r\n{LEVEL_HEADER}: {level}\r\n");
    let ring = |host| browse(&node.peer, "POST /peer/v1/ring/get", host, &headers);
    assert_eq!([ring("localhost"), ring("other.example")], ["200", "403"]);
    let probe = |host| browse(&node.client, "GET /safe-to-stop", host, "") == "403";
    assert_eq!([probe("localhost"), probe("other.example")], [false, true]);
}

#[test]
#[ignore = "make test"]
fn client_tokens_cannot_be_bypassed_on_the_admin_port_or_the_peer_port() {
    let mut cluster = Cluster::prepare(1, &["--replicas", "1"]);
    let node = &mut cluster.nodes[0];
    let header = add_token(node, "--client-tokens-file", &["--read", "--write", "*"]);
    node.spawn();
    node.wait_ready(SOON);
    let written = Connection::to(&node.client).call("PUT /kv/ada", &header, "1");
    assert_eq!(written.unwrap().status, 200);
    let ask = |target| Connection::to(&node.admin).call(target, "", "").unwrap();
    for target in [
        "GET /v1/",
        "GET /kv/ada",
        "DELETE /v1/ada",
        "GET /replica/ada",
        "GET /explore?key=ada",
        "GET /usage",
        "POST /backup",
        "POST /cluster/commit",
        "PUT /log-level",
    ] {
        let Answer { status, body, .. } = ask(target);
        assert_eq!(status, 403, "{target}");
        assert!(body.contains("--admin-token-file"), "{target}: {body}");
    }
    for target in ["GET /status", "GET /metrics", "GET /top", "GET /timeline"] {
        let Answer { status, body, .. } = ask(target);
        assert_eq!((status, body.contains("\"ada\"")), (200, false), "{target}");
    }
    assert!(node.stop().success());
    node.extra.retain(|word| !word.starts_with("--secret-file"));
    let mut without_secret = node.command();
    // A node that starts all the same stops again, since its input is closed.
    let output = without_secret.arg("--exit-with-stdin").output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(said.contains("requires --cluster-secret-file"), "{said}");
}
