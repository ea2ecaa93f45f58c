//! Third-party balancers: a stock nginx with no Quorate configuration. Nodes are restarted one by
//! one behind a balancer that polls `/readyz`, and behind one without health checks.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use tempfile::TempDir;

use super::{SOON, assert_unnoticed, running};
use crate::support::balancer::Nginx;
use crate::support::load::{Load, Stop};
use crate::support::process::pause;
use crate::support::{Client, Cluster, eventually, free_address};

/// Longer than two readiness checks and a reload, even on a busy machine.
const DRAIN_DELAY: [&str; 2] = ["--drain-delay", "4"];
const LOOK_EVERY: Duration = Duration::from_secs(1);

const CONFIGURATION: &str = "
error_log stderr;
pid nginx.pid;
events {}
http {
    access_log off;
    client_body_temp_path tmp;
    proxy_temp_path tmp;
    fastcgi_temp_path tmp;
    uwsgi_temp_path tmp;
    scgi_temp_path tmp;
    keepalive_min_timeout 10s;
    upstream nodes { include nodes.conf; }
    server {
        listen @LISTEN@;
        add_header x-node $upstream_addr always;
        location / {
            proxy_pass http://nodes;
            @MORE@
        }
    }
}
";

struct Plain {
    address: String,
    // Dropped before its working directory.
    nginx: Nginx,
    dir: TempDir,
}

impl Plain {
    fn start(nodes: &[String], more: &str) -> Self {
        let (address, dir) = (free_address(), tempfile::tempdir().unwrap());
        let conf = CONFIGURATION.replace("@LISTEN@", &address);
        std::fs::write(dir.path().join("nginx.conf"), conf.replace("@MORE@", more)).unwrap();
        name_nodes(dir.path(), nodes);
        let nginx = Nginx::start("nginx-1.31", dir.path());
        let plain = Self {
            address,
            nginx,
            dir,
        };
        eventually(SOON, "nginx answers", || plain.asked().is_some());
        plain
    }

    /// The node that answers the next request.
    fn asked(&self) -> Option<String> {
        let answer = Client::new().try_get(&format!("http://{}/livez", self.address))?;
        Some(answer.header("x-node").to_owned())
    }

    /// Keeps nginx configured with the ready nodes until `is_over` is set.
    fn look(&self, nodes: &[String], is_over: &AtomicBool) {
        let mut used = nodes.to_vec();
        while !is_over.load(Ordering::Relaxed) {
            let begun = Instant::now();
            let is_ready = |node: &&String| {
                let answer = Client::new().try_get(&format!("http://{node}/readyz"));
                answer.is_some_and(|answer| answer.status == 200)
            };
            let ready: Vec<String> = nodes.iter().filter(is_ready).cloned().collect();
            if ready != used {
                name_nodes(self.dir.path(), &ready);
                self.nginx.signal(Signal::HUP);
                used = ready;
            }
            while begun.elapsed() < LOOK_EVERY {
                pause();
            }
        }
    }

    /// Restarts each node once nginx uses the previous one again.
    fn outlives_restarts(&self, cluster: &mut Cluster, what: &str) {
        let load = Load::at(&self.address);
        load.during(2, || {
            for n in 0..cluster.nodes.len() {
                assert!(cluster.nodes[n].stop().success());
                cluster.nodes[n].spawn();
                cluster.wait_ready();
                let restarted = Some(cluster.nodes[n].client.clone());
                eventually(SOON, "it is used again", || self.asked() == restarted);
            }
        });
        assert_unnoticed(&load, what);
        load.check(&cluster.nodes[0].client);
    }
}

fn name_nodes(dir: &Path, nodes: &[String]) {
    let line = |node: &String| format!("server {node} fail_timeout=1s;\n");
    let lines: String = nodes.iter().map(line).collect();
    std::fs::write(dir.join("nodes.conf"), lines).unwrap();
}

#[test]
#[ignore = "make test-full"]
fn a_rolling_restart_is_not_noticed_behind_a_balancer_that_only_asks_whether_nodes_are_ready() {
    let mut cluster = Cluster::start_with(3, &DRAIN_DELAY);
    let nodes = running(&cluster);
    // nginx does not retry a failed request on another node.
    let plain = Plain::start(&nodes, "proxy_next_upstream off;");
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| plain.look(&nodes, &is_over));
        let _stop = Stop(&is_over);
        plain.outlives_restarts(&mut cluster, "a balancer that asks /readyz");
    });
}

/// The balancer detects a stopped node by its refused connections, and then tries another node.
#[test]
#[ignore = "make test-full"]
fn a_rolling_restart_is_not_noticed_behind_a_balancer_that_asks_nothing() {
    let mut cluster = Cluster::start_with(3, &DRAIN_DELAY);
    let plain = Plain::start(&running(&cluster), "");
    plain.outlives_restarts(&mut cluster, "a balancer that asks nothing");
}
