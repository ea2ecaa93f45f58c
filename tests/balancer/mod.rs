//! The balancer of `docker/lb` in front of real nodes, with the real Consul, consul-template and
//! nginx, under continuous load.

mod changes;
mod contenders;
mod edges;
mod keys;
mod long;
mod plain;
mod planned;
mod redis;
mod refusals;
mod render;
mod secured;
mod srv;
mod upgrade;
mod watch;

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::support::balancer::Balancer;
use crate::support::consul::Consul;
use crate::support::load::Load;
use crate::support::wait::stopwatch;
use crate::support::{Client, Cluster, eventually};

pub(crate) const SOON: Duration = Duration::from_secs(40);
const USERS: usize = 3;

/// The client addresses of the nodes that run.
pub(crate) fn running(cluster: &Cluster) -> Vec<String> {
    let nodes = cluster.running();
    let mut all: Vec<String> = nodes.map(|node| node.client.clone()).collect();
    all.sort();
    all
}

fn await_rotation(balancer: &Balancer, cluster: &Cluster) {
    eventually(SOON, "every running node is in rotation", || {
        balancer.rotation() == running(cluster)
    });
    let ready = balancer.url("/readyz");
    // The old workers still accept connections for a tenth of a second after a reload. An old
    // worker without nodes refuses every request on them.
    let mut in_a_row = 0;
    eventually(SOON, "nginx has loaded that", || {
        let is_ready = Client::new().get(&ready).status == 200;
        in_a_row = if is_ready { in_a_row + 1 } else { 0 };
        in_a_row == 20
    });
}

/// Asserts that no request failed.
fn assert_unnoticed(load: &Load, what: &str) {
    let (done, wrong) = load.tally();
    eprintln!("{what}: {done} requests, {} failed", wrong.len());
    assert!(
        wrong.is_empty(),
        "{what}: {} of {done}: {wrong:#?}",
        wrong.len()
    );
    assert!(
        done > 50,
        "{what}: too little load to prove anything: {done}"
    );
}

/// A killed node loses its requests in flight. Asserts that fewer than one in a thousand failed.
fn assert_nearly_unnoticed(load: &Load, what: &str) {
    load.after_requests(2000);
    let (done, wrong) = load.tally();
    eprintln!("{what}: {done} requests, {} failed", wrong.len());
    assert!(
        wrong.len() * 1000 < done,
        "{what}: {} of {done}: {wrong:#?}",
        wrong.len()
    );
}

#[test]
#[ignore = "make test-full, alone"]
fn a_cluster_behind_a_balancer_changes_under_load_and_no_acknowledged_write_is_lost() {
    let consul = Consul::start();
    let mut cluster = Cluster::start_in(&consul, 3);
    let balancer = Balancer::start("nginx-1.31", &consul);
    await_rotation(&balancer, &cluster);
    let load = Load::at(&balancer.address);
    load.during(USERS, || {
        load.after_requests(300);
        assert_unnoticed(&load, "three nodes");
        lose_and_regain_a_node(&mut cluster, &balancer, &load);

        cluster.add_in_consul().spawn();
        cluster.wait_ready();
        await_rotation(&balancer, &cluster);
        assert_unnoticed(&load, "a fourth node joins");

        restart_one_by_one(&mut cluster, &balancer, &load);

        reload_often(&balancer, &load);
        forget_a_registration(&consul, &cluster, &load);
    });
    load.check(&cluster.nodes[0].client);
}

/// Before 1.27.4 nginx closes idle connections at a reload, possibly just as a client uses one. A
/// client that retries the request, as HTTP allows, sees no failure.
#[test]
#[ignore = "make test-full"]
fn with_an_older_nginx_nothing_fails_for_those_who_repeat_what_a_closed_connection_swallowed() {
    let consul = Consul::start();
    let mut cluster = Cluster::start_in(&consul, 3);
    let balancer = Balancer::start("nginx-1.22", &consul);
    await_rotation(&balancer, &cluster);
    let load = Load::that_repeats(&balancer.address);
    load.during(USERS, || {
        restart_one_by_one(&mut cluster, &balancer, &load);
        reload_often(&balancer, &load);
    });
    eprintln!("{} requests were repeated", load.repeated());
    load.check(&cluster.nodes[0].client);
}

fn lose_and_regain_a_node(cluster: &mut Cluster, balancer: &Balancer, load: &Load) {
    let killed = stopwatch();
    cluster.nodes[1].kill();
    eventually(SOON, "the dead node is out of rotation", || {
        balancer.rotation() == running(cluster)
    });
    let took = killed.elapsed();
    eprintln!("out of rotation after {took:?}");
    assert!(
        took < Duration::from_secs(3),
        "out of rotation after {took:?}"
    );
    answers_503_and_keeps_all_nodes(balancer);
    assert_nearly_unnoticed(load, "a node is killed");
    cluster.nodes[1].spawn();
    cluster.wait_ready();
    await_rotation(balancer, cluster);
    assert_unnoticed(load, "it comes back");
}

/// Requests a quorum that needs a dead replica. The nodes that refuse must stay in rotation.
fn answers_503_and_keeps_all_nodes(balancer: &Balancer) {
    let url = balancer.url("/v1/key?mode=strict&quorum=3");
    for _ in 0..10 {
        let refused = Client::new().get(&url);
        let seen = (refused.status, refused.json()["code"].clone());
        assert_eq!(seen, (503, json!("quorum_not_met")), "{refused:?}");
    }
}

/// Restarts each node with SIGTERM, once the previous one is back in rotation.
fn restart_one_by_one(cluster: &mut Cluster, balancer: &Balancer, load: &Load) {
    for n in 0..cluster.nodes.len() {
        assert!(cluster.nodes[n].stop().success());
        cluster.nodes[n].spawn();
        cluster.wait_ready();
        await_rotation(balancer, cluster);
    }
    assert_unnoticed(load, "every node is restarted, one by one");
}

fn reload_often(balancer: &Balancer, load: &Load) {
    for _ in 0..5 {
        balancer.reload();
        load.after_requests(50);
    }
    assert_unnoticed(load, "the balancer is reloaded five times");
}

fn forget_a_registration(consul: &Consul, cluster: &Cluster, load: &Load) {
    consul.put("/v1/agent/service/deregister/quorate-n1", &Value::Null);
    let gone = stopwatch();
    eventually(SOON, "the node is registered again", || {
        consul.passing() == running(cluster)
    });
    let took = gone.elapsed();
    eprintln!("registered again after {took:?}");
    assert!(
        took < Duration::from_secs(3),
        "registered again after {took:?}"
    );
    load.after_requests(100);
    assert_unnoticed(load, "a registration is deleted");
}

/// Seed defect 20: an empty or reset Consul made every node remove its peers and exit. Here it is
/// stopped for a minute, while a node waits to join, and comes back empty.
#[test]
#[ignore = "make test-full"]
fn seed_defect_20_consul_stops_for_a_minute_and_comes_back_empty_unnoticed() {
    let mut consul = Consul::start();
    let mut cluster = Cluster::start_in(&consul, 3);
    let balancer = Balancer::start("nginx-1.31", &consul);
    await_rotation(&balancer, &cluster);
    let before = cluster.nodes[0].status()["ring"].clone();
    let load = Load::at(&balancer.address);
    load.during(USERS, || {
        consul.kill();
        let gone = Instant::now();
        let fourth = cluster.add();
        fourth.spawn();
        let waits = "waiting for the join lock";
        eventually(SOON, "the fourth node waits", || {
            let url = format!("http://{}/status", fourth.admin);
            Client::new()
                .try_get(&url)
                .is_some_and(|a| a.body.contains(waits))
        });
        eventually(2 * SOON, "a minute passes", || {
            gone.elapsed().as_secs() >= 60
        });
        assert_unnoticed(&load, "Consul is gone for a minute");
        assert_eq!(balancer.rotation().len(), 3, "the last nodes stay");
        assert_eq!(cluster.nodes[0].status()["ring"], before);

        consul.spawn();
        cluster.wait_ready();
        await_rotation(&balancer, &cluster);
        load.after_requests(100);
        assert_unnoticed(&load, "Consul comes back empty, and the fourth node joins");
    });
    assert_eq!(
        cluster.nodes[0].status()["members"]
            .as_array()
            .unwrap()
            .len(),
        4
    );
    load.check(&cluster.nodes[3].client);
}
