//! Rolling upgrades from the latest release to this build.

use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use serde_json::Value;

use super::{USERS, assert_unnoticed, await_rotation};
use crate::support::Cluster;
use crate::support::balancer::Balancer;
use crate::support::consul::Consul;
use crate::support::load::{Load, Stop};
use crate::support::tools::{release, this_build};

/// One node is temporarily rolled back, as a cautious operator might do.
#[test]
#[ignore = "make test-full, busy"]
fn nodes_with_a_secret_are_upgraded_one_by_one_under_load_and_nobody_notices() {
    let (old, new) = (release("0.7.0"), this_build());
    let mut upgrade = Upgrade::from(&old, Some("the-secret-of-a-cluster-that-is-upgraded"));
    let load = Load::at(&upgrade.balancer.address);
    load.during(USERS, || {
        for (n, program) in [(0, &new), (1, &new), (1, &old), (1, &new), (2, &new)] {
            upgrade.switch(n, program, &load);
        }
        upgrade.finish(&load);
    });
    for node in &upgrade.cluster.nodes {
        load.check(&node.client);
    }
}

#[test]
#[ignore = "make test, alone"]
fn an_upgrade_from_0_7_by_plain_restarts_under_verify_fails_no_request() {
    let mut upgrade = Upgrade::from(&release("0.7.0"), None);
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
            (0..3).for_each(|n| upgrade.switch(n, &new, &load));
            upgrade.finish(&load);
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
    _consul: Consul,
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
            _consul: consul,
        }
    }

    /// Waits until the level has risen, and the keys have moved to the shard.
    fn finish(&self, load: &Load) {
        self.cluster.nodes[0].wait_for_rules();
        load.after_requests(100);
        assert_unnoticed(load, "the upgrade has ended");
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
}
