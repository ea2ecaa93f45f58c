//! Who gets in through the Compose files with their default settings.

use std::io::{Read, Write};
use std::net::TcpStream;

use serde_json::{Value, json};

use super::hosts::{FILE, is_told};
use super::{Host, ONE_HOST, SERVED, UP, answers_what_the_readme_says, serves, up_alone};
use crate::support::netns::Network;
use crate::support::{Client, eventually};

/// The HTTP status that curl gets on the host.
fn status(host: &Host, args: &[&str]) -> String {
    let how = ["-sS", "-o", "/dev/null", "-w", "%{http_code}"];
    host.engine.on_host("curl", &[&how, args].concat())
}

/// Without Consul's token, nobody adds a node to the balancer or takes one out.
pub(super) fn consul_wants_its_token(host: &Host, consul: &str, node: &str) {
    let service = json!({"Name": "quorate", "Tags": ["production"], "Port": 1});
    let entry = json!({"Node": "other", "Address": "127.0.0.1", "Service": {"Service": "quorate"}});
    let maintenance = format!("agent/service/maintenance/quorate-{node}?enable=true");
    for (path, body) in [
        ("agent/service/register", service),
        ("catalog/register", entry),
        ("kv/quorate/join", Value::Null),
        (maintenance.as_str(), Value::Null),
    ] {
        let url = format!("http://{consul}:8500/v1/{path}");
        let put = ["-X", "PUT", "--data", &body.to_string(), &url];
        assert_eq!(status(host, &put), "403", "{path}");
    }
}

/// Consul's servers check no token on a Raft connection, so they must close one that lacks TLS.
fn raft_wants_tls(server: &str) {
    const RAFT: u8 = 1;
    let mut stream = TcpStream::connect((server, 8300)).expect("the servers' port");
    stream.set_read_timeout(Some(SERVED)).expect("a timeout");
    stream.write_all(&[RAFT]).expect("a byte");
    assert_eq!(stream.read(&mut [0]).expect("the server closes it"), 0);
}

fn wants_a_token(host: &Host, port: u16) {
    // The balancer takes the nodes in turn.
    for _ in 0..6 {
        let list = Client::new().get(&format!("{}/v1/", host.base(port)));
        assert_eq!(list.status, 401, "{list:?}");
    }
}

#[test]
#[ignore = "make test-full, busy"]
fn one_machine_serves_programs_on_loopback_and_wants_a_token_once_it_is_published() {
    let network = Network::enter(1);
    let mut host = Host::start(&network, 0);
    host.compose(ONE_HOST, &UP);
    answers_what_the_readme_says(&host);
    let browser = |name: &str| {
        let header = format!("host: {name}:8080");
        let url = "http://127.0.0.1:8080/v1/";
        status(&host, &["-A", "Mozilla/5.0", "-H", &header, url])
    };
    assert_eq!(browser("other.example"), "403");
    assert_eq!(browser("localhost"), "200");
    consul_wants_its_token(&host, "172.28.80.10", "n1");

    host.environment = vec![
        ("QUORATE_PUBLISH", host.engine.address.clone()),
        ("LB_DISCOVERY", "srv".to_owned()),
    ];
    host.compose(ONE_HOST, &up_alone("lb"));
    wants_a_token(&host, 8080);
    host.environment.clear();
    host.compose(ONE_HOST, &up_alone("n1"));
    let direct = status(&host, &["http://172.28.80.11:8080/v1/"]);
    assert_eq!(direct, "401", "the balancer is still published");
    let token = ["exec", "-T", "n1", "cat", "/secrets/client.token"];
    let token = host.compose(ONE_HOST, &token);
    let base = format!("http://client:{token}@{}:8080", host.engine.address);
    eventually(SERVED, "the token is accepted", || {
        Client::new().get(&format!("{base}/v1/hello")).status == 200
    });
    host.compose(ONE_HOST, &["down", "--timeout", "0"]);
}

#[test]
#[ignore = "make test-full, busy"]
fn a_host_wants_tokens_from_clients_and_for_consul_unless_it_is_told_otherwise() {
    let network = Network::enter(1);
    let mut host = Host::start(&network, 0);
    is_told(&host, "alpha", &[0]);
    host.compose(FILE, &UP);
    wants_a_token(&host, 8000);
    wants_a_token(&host, 8080);
    serves(&host.with_token(), "key");
    consul_wants_its_token(&host, "127.0.0.1", "alpha");
    raft_wants_tls(&host.engine.address);
    let folders = ["/secrets", "/consul-config", "/node-config"];
    let find = ["exec", "-T", "consul", "find"];
    let readable = [&find[..], &folders, &["-type", "f", "-perm", "+077"]];
    assert_eq!(host.compose(FILE, &readable.concat()), "");

    host.environment = vec![("QUORATE_CLIENT_WITHOUT_TOKENS", "true".to_owned())];
    host.compose(FILE, &UP);
    serves(&host.base(8000), "open");
    host.compose(FILE, &["down", "--timeout", "0"]);
}
