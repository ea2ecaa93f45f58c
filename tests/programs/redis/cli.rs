//! `redis-cli` over TLS.

use std::io::{BufRead, BufReader, Read};
use std::net::TcpListener;
use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use crate::redis::node::{RedisNode, SOON, talk};
use crate::support::certificates::Authority;
use crate::support::eventually;
use crate::support::ports::free_ports;
use crate::support::tools::this_build;

#[test]
#[ignore = "make test"]
fn the_certificate_for_clients_applies() {
    let dir = tempfile::tempdir().unwrap();
    Authority::new().certify(dir.path(), 2100);
    let [ca, cert, key] =
        ["ca.pem", "cert.pem", "key.pem"].map(|name| dir.path().join(name).display().to_string());
    let mut node = RedisNode::prepare(&["--tls-cert", &cert, "--tls-key", &key]);
    node.process().spawn();
    let ask = |words: &[&str]| {
        let mut cli = Command::new("redis-cli");
        cli.args(["-u", &format!("rediss://{}", node.address), "--cacert", &ca]);
        cli.args(words).output().unwrap().stdout
    };
    eventually(SOON, "a write succeeds", || {
        ask(&["setrange", "k", "999999", "x"]) == b"1000000\n"
    });
    // An answer of many TLS records.
    assert_eq!(ask(&["get", "k"]).len(), 1_000_001);
    let refusal = talk(&node.address, "get k");
    assert!(
        refusal.starts_with("-ERR this port speaks TLS"),
        "{refusal}"
    );
    node.has_closed_one("handshake");
}

#[test]
#[ignore = "make test"]
fn a_development_cluster_prints_a_line_that_works_and_goes_on_without_a_taken_port() {
    let base = free_ports(2);
    let _taken = TcpListener::bind(("127.0.0.1", base + 3)).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let mut dev = Command::new(this_build());
    dev.args([
        "dev",
        "--secure",
        "--nodes",
        "2",
        "--base-port",
        &base.to_string(),
        "--dir",
    ]);
    let mut dev = dev
        .arg(dir.path())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut printed = BufReader::new(dev.stdout.take().unwrap()).lines();
    let line = printed
        .by_ref()
        .map(Result::unwrap)
        .find(|line| line.contains("redis-cli"))
        .unwrap_or_default();
    let tried = Command::new("sh").args(["-c", &line]).output();
    kill_process(Pid::from_child(&dev), Signal::TERM).unwrap();
    let mut said = String::new();
    dev.stderr
        .take()
        .unwrap()
        .read_to_string(&mut said)
        .unwrap();
    assert!(dev.wait().unwrap().success(), "{said}");
    assert!(said.contains("n1 serves no Redis clients"), "{said}");
    assert!(line.contains(&format!("-p {} --tls", base + 13)), "{line}");
    assert_eq!(tried.unwrap().stdout, b"1\n", "{line}");
}
