//! Planned steps under clients that compete for their keys (P19).

use super::await_rotation;
use super::contenders::Contenders;
use crate::support::balancer::Balancer;
use crate::support::consul::Consul;
use crate::support::membership::{change, operator};
use crate::support::{Cluster, Node, free_address};

/// Nodes behind nginx with the shipped configuration. The nodes also answer as Sentinels.
struct Deployment {
    balancer: Balancer,
    cluster: Cluster,
    _consul: Consul,
}

impl Deployment {
    /// Starts `nodes` nodes, and runs `act` under load. `spare` additional nodes are prepared, but not started.
    fn under_load(nodes: usize, spare: usize, act: impl FnOnce(&mut Self, &Contenders)) {
        let consul = Consul::start();
        let mut cluster = Cluster::prepare_in(&consul, nodes);
        for _ in 0..spare {
            cluster.add_in_consul();
        }
        let sentinels: Vec<String> = cluster.nodes.iter().map(|_| free_address()).collect();
        for (node, address) in cluster.nodes.iter_mut().zip(&sentinels) {
            let flags = ["--redis", address, "--sentinel-name", "m"];
            node.extra.extend(flags.map(str::to_owned));
        }
        cluster.nodes[..nodes].iter_mut().for_each(Node::spawn);
        cluster.wait_ready();
        let balancer = Balancer::start("nginx-1.31", &consul);
        await_rotation(&balancer, &cluster);
        let address = balancer.address.clone();
        let mut deployment = Self {
            balancer,
            cluster,
            _consul: consul,
        };
        Contenders::during(&address, &sentinels, |load| act(&mut deployment, load));
    }

    /// Restarts a node as the manual says.
    fn restart(&mut self, n: usize, load: &Contenders) {
        let node = &mut self.cluster.nodes[n];
        let check = [
            "health",
            "--safe-to-stop",
            "--wait=90",
            "--client",
            &node.client,
        ];
        let (code, out, err) = node.command_line(&check);
        assert_eq!((code, &*out), (0, "safe to stop\n"), "{err}");
        assert!(node.stop().success());
        load.after_rounds(&format!("{} has stopped", node.name));
        node.spawn();
        self.settle(load, &format!("n{} has started", n + 1));
    }

    fn settle(&self, load: &Contenders, step: &str) {
        self.cluster.wait_ready();
        await_rotation(&self.balancer, &self.cluster);
        load.after_rounds(step);
    }
}

fn restart_in_turn(nodes: usize, restarts: usize) {
    Deployment::under_load(nodes, 0, |deployment, load| {
        (0..restarts).for_each(|turn| deployment.restart(turn % nodes, load));
    });
}

#[test]
#[ignore = "make test, alone"]
fn p19_a_rolling_restart_loses_no_update_and_fails_no_request() {
    restart_in_turn(3, 3);
}

#[test]
#[ignore = "make test-full, alone"]
fn p19_fifty_restarts_of_three_nodes_lose_no_update_and_fail_no_request() {
    restart_in_turn(3, 50);
}

#[test]
#[ignore = "make test-full, alone"]
fn p19_fifty_restarts_of_five_nodes_lose_no_update_and_fail_no_request() {
    restart_in_turn(5, 50);
}

#[test]
#[ignore = "make test-full, alone"]
fn p19_changes_of_the_ring_lose_no_update_and_fail_no_request() {
    Deployment::under_load(3, 2, |deployment, load| {
        for verb in ["down", "up"] {
            operator(&deployment.cluster, &[verb, "n1"]);
            load.after_rounds(verb);
        }
        deployment.cluster.nodes[3].spawn();
        deployment.settle(load, "n4 has joined");

        let newcomer = &mut deployment.cluster.nodes[4];
        newcomer
            .extra
            .extend(["--auto-commit", "false"].map(str::to_owned));
        newcomer.spawn();
        crate::support::eventually(super::SOON, "n5 is staged", || {
            let plan = operator(&deployment.cluster, &["plan"]);
            plan.to_string().contains("join n5")
        });
        for (n, words) in [&["replace", "n1", "n5"][..], &["leave", "n2"]]
            .into_iter()
            .enumerate()
        {
            change(&deployment.cluster, words);
            assert!(deployment.cluster.nodes[n].wait_exit(super::SOON).success());
            deployment.settle(load, words[0]);
        }
    });
}
