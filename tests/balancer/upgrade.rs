//! Rolling upgrades from earlier releases to this build.

use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use serde_json::Value;

use super::{SOON, USERS, assert_unnoticed, await_rotation};
use crate::support::balancer::Balancer;
use crate::support::consul::Consul;
use crate::support::load::{Load, Stop};
use crate::support::tools::{release, this_build};
use crate::support::{Cluster, Node, eventually};

#[test]
#[ignore = "make test-full, busy"]
fn nodes_of_0_4_with_a_secret_are_upgraded_one_by_one_under_load_and_nobody_notices() {
    upgrade_with_a_secret("0.4.0");
}

#[test]
#[ignore = "make test-full, busy"]
fn nodes_of_0_3_with_a_secret_are_upgraded_one_by_one_under_load_and_nobody_notices() {
    upgrade_with_a_secret("0.3.3");
}

/// One node is temporarily rolled back, as a cautious operator might do.
fn upgrade_with_a_secret(from: &str) {
    let (old, new) = (release(from), this_build());
    let mut upgrade = Upgrade::from(&old, Some("the-secret-of-a-cluster-that-is-upgraded"));
    let load = Load::at(&upgrade.balancer.address);
    load.during(USERS, || {
        for (n, program) in [(0, &new), (1, &new), (1, &old), (1, &new), (2, &new)] {
            upgrade.switch(n, program, &load);
        }
        upgrade.reaches_the_level(&load);
    });
    for node in &upgrade.cluster.nodes {
        load.check(&node.client);
    }
}

/// It runs alone, because 0.3.3 gives up the writes that an overloaded node keeps waiting.
#[test]
#[ignore = "make test-full, alone"]
fn an_upgrade_from_0_3_under_verify_fails_no_request_and_raises_the_level() {
    upgrade_under_verify("0.3.3", Upgrade::steer_around);
}

#[test]
#[ignore = "make test-full, alone"]
fn an_upgrade_from_0_4_by_plain_restarts_under_verify_fails_no_request() {
    upgrade_under_verify("0.4.0", Upgrade::switch);
}

#[test]
#[ignore = "make test-full, alone"]
fn an_upgrade_from_0_5_by_plain_restarts_under_verify_fails_no_request() {
    upgrade_under_verify("0.5.0", Upgrade::switch);
}

#[test]
#[ignore = "make test, alone"]
fn an_upgrade_from_0_6_by_plain_restarts_under_verify_fails_no_request() {
    upgrade_under_verify("0.6.0", Upgrade::switch);
}

fn upgrade_under_verify(from: &str, upgrade_node: fn(&mut Upgrade, usize, &Path, &Load)) {
    let mut upgrade = Upgrade::from(&release(from), None);
    let (address, new) = (upgrade.balancer.address.clone(), this_build());
    let history = upgrade.cluster.dir.path().join("history.jsonl");
    let (load, is_over) = (Load::at(&address), AtomicBool::new(false));
    let mut failed = Vec::new();
    thread::scope(|scope| {
        let _stop = Stop(&is_over);
        scope.spawn(|| {
            while !is_over.load(Ordering::SeqCst) {
                failed.extend(verify(&address, &history));
            }
        });
        load.during(1, || {
            (0..3).for_each(|n| upgrade_node(&mut upgrade, n, &new, &load));
            upgrade.reaches_the_level(&load);
        });
    });
    load.check(&address);
    assert!(failed.is_empty(), "{failed:#?}");
}

/// Runs the history checker for some seconds. It must find no violation. Returns the failed requests.
fn verify(address: &str, history: &Path) -> Vec<Value> {
    let mut command = Command::new(this_build());
    command.args(["verify", "--endpoints", address, "--sessions", "14"]);
    command.args(["--workloads", "w7,w1,w2,w3,w4,w5,w6,w8,w10,w11,w13,w14"]);
    command.args(["--seconds", "8", "--settle", "0.1", "--history"]);
    let ended = command.arg(history).output().unwrap();
    assert!(ended.status.success(), "{ended:?}");
    let is_decided = |answer: &str| {
        let mut decided = ["20", "404", "409", "412", "listed"].into_iter();
        decided.any(|status| answer.starts_with(status))
    };
    let history = std::fs::read_to_string(history).unwrap();
    let lines = (history.lines()).map(|line| serde_json::from_str::<Value>(line).unwrap());
    lines
        .filter(|line| !line["answer"].as_str().is_none_or(is_decided))
        .collect()
}

/// Three nodes behind the balancer.
struct Upgrade {
    balancer: Balancer,
    cluster: Cluster,
    consul: Consul,
}

impl Upgrade {
    fn from(old: &Path, secret: Option<&str>) -> Self {
        let consul = Consul::start();
        let mut cluster = Cluster::prepare_in(&consul, 3);
        let file = cluster.dir.path().join("secret");
        std::fs::write(&file, secret.unwrap_or_default()).unwrap();
        for node in &mut cluster.nodes {
            old.clone_into(&mut node.program);
            let flag = ["--cluster-secret-file", file.to_str().unwrap()].map(str::to_owned);
            node.extra
                .extend(flag.into_iter().filter(|_| secret.is_some()));
        }
        cluster.spawn_all();
        cluster.wait_ready();
        let balancer = Balancer::start("nginx-1.31", &consul);
        await_rotation(&balancer, &cluster);
        Self {
            balancer,
            cluster,
            consul,
        }
    }

    /// Restarts a node with another program.
    fn switch(&mut self, n: usize, program: &Path, load: &Load) {
        let node = &mut self.cluster.nodes[n];
        assert!(node.stop().success());
        program.clone_into(&mut node.program);
        node.spawn();
        self.cluster.wait_ready();
        await_rotation(&self.balancer, &self.cluster);
        load.after_requests(100);
        assert_unnoticed(load, &format!("n{} runs {}", n + 1, program.display()));
    }

    /// Upgrades a node by all steps of the manual. Its start ends the maintenance.
    fn steer_around(&mut self, n: usize, program: &Path, load: &Load) {
        let Node { name, client, .. } = &self.cluster.nodes[n];
        self.consul.maintain(name, true);
        eventually(SOON, "it is out of rotation", || {
            !self.balancer.rotation().contains(client)
        });
        self.mark(n, "down");
        self.switch(n, program, load);
        self.mark(n, "up");
    }

    fn mark(&self, n: usize, verb: &str) {
        let node = &self.cluster.nodes[n];
        let (code, out, err) = node.command_line(&["cluster", verb, &node.name]);
        assert_eq!(code, 0, "{verb} {}: {out}{err}", node.name);
    }

    fn reaches_the_level(&self, load: &Load) {
        for node in &self.cluster.nodes {
            eventually(SOON, "the level has risen", || {
                node.status()["level"]["name"] == "strong"
            });
        }
        load.after_requests(100);
        assert_unnoticed(load, "the level rises");
    }
}
