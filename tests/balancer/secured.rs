//! Everything encrypted: clients to the balancer, the balancer to nodes, nodes to each other.

use std::fs::write;
use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

use crate::support::balancer::Balancer;
use crate::support::certificates::Authority;
use crate::support::consul::Consul;
use crate::support::tools::{this_build, tool};
use crate::support::{Client, Cluster, eventually, free_address};

const PATIENCE: Duration = Duration::from_mins(1);

fn quorate(words: &[&str]) -> Output {
    let mut command = Command::new(this_build());
    command.args(words).output().unwrap()
}

/// A Redis client, with TLS to the balancer.
fn counts_with_a_token_only(address: &str, files: &Path) {
    let increment = |shown: &[&str]| {
        let mut command = Command::new(tool("redis-cli"));
        command.args(["-u", &format!("rediss://{address}"), "--cacert"]);
        command.arg(files.join("ca.pem")).args(shown);
        let output = command.args(["incr", "visits"]).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    let refused = increment(&[]);
    assert!(refused.starts_with("NOAUTH"), "{refused}");
    let token = std::fs::read_to_string(files.join("shop")).unwrap();
    assert_eq!(increment(&["--pass", token.trim()]), "1\n");
}

#[test]
#[ignore = "make test-full, alone"]
fn clients_with_tokens_reach_nodes_behind_a_balancer_with_tls_all_the_way() {
    let (dir, consul) = (tempfile::tempdir().unwrap(), Consul::start());
    let file = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    Authority::new().certify(dir.path(), 2090);
    write(file("secret"), "a-secret-for-nodes-behind-a-balancer").unwrap();
    let words = [
        "token", "new", "shop", "--read", "--write", "cart/", "redis/",
    ];
    let made = quorate(&[&words[..], &["--file", &file("tokens")]].concat());
    write(file("shop"), made.stdout).unwrap();

    let mut cluster = Cluster::prepare_in(&consul, 3);
    for node in &mut cluster.nodes {
        for (flag, name) in [
            ("--cluster-secret-file", "secret"),
            ("--client-tokens-file", "tokens"),
            ("--tls-cert", "cert.pem"),
            ("--tls-key", "key.pem"),
        ] {
            node.extra.extend([flag.to_owned(), file(name)]);
        }
        node.extra.extend(["--redis".to_owned(), free_address()]);
    }
    cluster.spawn_all();
    // Wait so that nginx starts with all nodes. After a reload it may briefly keep using the
    // previous node list.
    eventually(PATIENCE, "Consul finds the nodes healthy", || {
        consul.passing().len() == 3
    });
    let balancer = Balancer::start_secured("nginx-1.22", &consul, dir.path());
    eventually(PATIENCE, "nginx has them", || {
        balancer.rotation().len() == 3
    });
    let at = format!("https://{}", balancer.address);
    let how = ["--endpoints", &at, "--ca-file", &file("ca.pem")];
    let shown = ["--token-file", &file("shop")];
    let ask = |words: &[&str]| quorate(&[words, &how, &shown].concat());
    eventually(PATIENCE, "a write is taken", || {
        ask(&["put", "cart/1", "7"]).status.success()
    });
    let without = quorate(&[&["get", "cart/1"], &how[..]].concat());
    assert_eq!(without.status.code(), Some(5), "{without:?}");
    let other = ask(&["get", "other"]);
    assert_eq!(other.status.code(), Some(5), "{other:?}");
    // Plain HTTP: the container's health check, and a client that uses `http` by mistake.
    let plain = |path: &str| Client::new().get(&format!("http://{}{path}", balancer.address));
    assert_eq!(plain("/readyz").status, 200);
    let refused = plain("/v1/cart%2F1");
    let says_why = refused.body.contains("https://");
    assert!(refused.status == 400 && says_why, "{refused:?}");
    counts_with_a_token_only(&balancer.redis, dir.path());
    cluster.nodes[0].kill();
    for _ in 0..10 {
        let read = ask(&["get", "cart/1"]);
        assert_eq!(read.stdout, b"7\n", "{read:?}");
    }
}
