//! A Consul client agent in addition to the server, as every machine runs in a deployment.

use std::process::{Child, Command, Stdio};

use serde_json::Value;
use tempfile::TempDir;

use super::SOON;
use crate::support::consul::Consul;
use crate::support::tools::tool;
use crate::support::{Cluster, eventually, free_address};

struct Agent {
    address: String,
    gossip: String,
    process: Child,
    data: TempDir,
}

fn port(address: &str) -> &str {
    address.rsplit_once(':').unwrap().1
}

/// Starts the agent with an empty directory, which gives it a new id.
fn run(address: &str, gossip: &str, server: &Consul) -> (Child, TempDir) {
    let data = tempfile::tempdir().unwrap();
    let mut command = Command::new(tool("consul"));
    command.args(["agent", "-node", "machine", "-bind", "127.0.0.1"]);
    command.args(["-http-port", port(address), "-serf-lan-port", port(gossip)]);
    command.args(["-dns-port", "-1", "-grpc-port", "-1"]);
    command.args(["-retry-join", server.gossip(), "-retry-interval", "1s"]);
    command.arg("-data-dir").arg(data.path());
    command.stdin(Stdio::null()).stdout(Stdio::null());
    let process = command.spawn().unwrap();
    let path = format!("http://{address}/v1/agent/self");
    eventually(SOON, "the agent answers", || {
        ureq::get(&path).call().is_ok()
    });
    (process, data)
}

impl Agent {
    fn start(server: &Consul) -> Self {
        let (address, gossip) = (free_address(), free_address());
        let (process, data) = run(&address, &gossip, server);
        Self {
            address,
            gossip,
            process,
            data,
        }
    }

    /// Restarts the agent immediately, before the server notices that it is gone.
    fn is_killed_and_started_again(&mut self, server: &Consul) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
        (self.process, self.data) = run(&self.address, &self.gossip, server);
    }

    fn id(&self) -> Value {
        let own = ureq::get(format!("http://{}/v1/agent/self", self.address));
        let text = own.call().unwrap().body_mut().read_to_string().unwrap();
        let own: Value = serde_json::from_str(&text).unwrap();
        own["Config"]["NodeID"].clone()
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

#[test]
#[ignore = "make test-full"]
fn a_node_is_registered_again_after_its_agent_has_lost_its_data() {
    let server = Consul::start();
    let mut agent = Agent::start(&server);
    let mut cluster = Cluster::prepare_in(&server, 1);
    let node = &mut cluster.nodes[0];
    let consul = node.extra.iter_mut().find(|word| **word == server.address);
    consul.unwrap().clone_from(&agent.address);
    node.spawn();
    node.wait_ready(SOON);
    // The catalogue shows the id of the agent that it currently accepts.
    let is_known_by = |agent: &Agent| {
        let entries = server.get("/v1/health/service/quorate?passing");
        entries[0]["Node"]["ID"] == agent.id()
    };
    eventually(SOON, "it passes", || is_known_by(&agent));
    agent.is_killed_and_started_again(&server);
    eventually(2 * SOON, "it passes by the new agent", || {
        is_known_by(&agent)
    });
}
