//! A rolling upgrade from the first release to this build.

use std::path::PathBuf;

use serde_json::json;

use crate::support::balancer::Balancer;
use crate::support::consul::Consul;
use crate::support::load::Load;
use crate::support::tools::released;
use crate::support::{Client, Cluster, Node, eventually};
use crate::{SOON, USERS, after_requests, assert_unnoticed, await_rotation};

#[test]
fn nodes_of_the_first_release_are_upgraded_one_by_one_under_load_and_nobody_notices() {
    let cluster = upgraded(None);
    let sealed = |node: &Node| node.log_text().contains("\"sealed\"");
    assert!(
        !cluster.nodes.iter().any(sealed),
        "there is no secret to speak TLS with"
    );
}

#[test]
fn nodes_with_a_secret_speak_tls_once_all_are_upgraded_and_nobody_notices() {
    let cluster = upgraded(Some("the-secret-of-a-cluster-that-is-upgraded"));
    for node in &cluster.nodes {
        eventually(SOON, "only TLS is spoken", || {
            node.log_text().contains("\"sealed\"")
        });
    }
}

#[test]
fn what_the_first_release_cannot_keep_is_refused_until_its_last_node_is_upgraded() {
    let (mut cluster, client) = (Cluster::prepare(3, &[]), Client::new());
    let new = std::mem::replace(&mut cluster.nodes[2].program, released());
    cluster.spawn_all();
    cluster.wait_ready();
    let [list, key, expiring] = ["", "k", "k?ttl=60"].map(|path| cluster.nodes[0].url(path));
    for refused in [client.post(&expiring, &json!(1)), client.get(&list)] {
        assert_eq!(refused.status, 501, "{refused:?}");
        assert_eq!(refused.json()["member"], "n3");
    }
    assert_eq!(client.get(&key).status, 404);
    assert!(cluster.nodes[2].stop().success());
    cluster.nodes[2].program = new;
    cluster.nodes[2].spawn();
    eventually(SOON, "the write is taken", || {
        client.post(&expiring, &json!(1)).status == 201
    });
}

/// Upgrades a cluster. One node is temporarily rolled back, as a cautious operator might do.
fn upgraded(secret: Option<&str>) -> Cluster {
    let (old, new) = (released(), PathBuf::from(env!("CARGO_BIN_EXE_quorate")));
    let consul = Consul::start();
    let mut cluster = Cluster::prepare_in(&consul, 3);
    let file = cluster.dir.path().join("secret");
    std::fs::write(&file, secret.unwrap_or_default()).unwrap();
    for node in &mut cluster.nodes {
        node.program.clone_from(&old);
        let flag = ["--cluster-secret-file", file.to_str().unwrap()].map(str::to_owned);
        node.extra
            .extend(flag.into_iter().filter(|_| secret.is_some()));
    }
    cluster.spawn_all();
    cluster.wait_ready();
    let balancer = Balancer::start("nginx-1.31", &consul);
    await_rotation(&balancer, &cluster);
    let load = Load::at(&balancer.address);
    load.during(USERS, || {
        for (n, program) in [(0, &new), (1, &new), (1, &old), (1, &new), (2, &new)] {
            let node: &mut Node = &mut cluster.nodes[n];
            assert!(node.stop().success());
            node.program.clone_from(program);
            node.spawn();
            cluster.wait_ready();
            await_rotation(&balancer, &cluster);
            after_requests(&load, 100);
            assert_unnoticed(&load, &format!("n{} runs {}", n + 1, program.display()));
        }
    });
    for node in &cluster.nodes {
        load.check(&node.client);
    }
    cluster
}
